//! The caller's own identity and rights.

use boxed::boxed;
use schemars::JsonSchema;
use serde::Serialize;

use crate::accounts::access::groups_of;
use crate::{Context, Error, NoInput};

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Identity {
    /// Null for an anonymous caller.
    pub name: Option<String>,
    /// `user`, `robot` or `anonymous`.
    pub kind: &'static str,
    /// `view` or `operate`.
    pub role: Option<String>,
    /// Includes team groups, which are named `NAMESPACE/NAME`.
    pub groups: Vec<String>,
    /// The prefixes under which the caller may pull. The empty prefix covers all repositories.
    pub may_pull: Vec<String>,
    /// The prefixes on which the caller has `admin`.
    pub administers: Vec<String>,
    /// If false, everyone may pull, push and delete.
    pub login_required: bool,
}

#[boxed]
pub async fn get(context: &Context, _: NoInput) -> Result<Identity, Error> {
    let viewer = context.viewer();
    let name = viewer.name();
    let may_pull = if viewer.is_registry_open() { [String::new()].into() } else { context.readable_prefixes() };
    let groups = name.and_then(|name| context.access().principal(name)).into_iter().flat_map(groups_of);
    Ok(Identity {
        name: name.map(str::to_owned),
        kind: name.map_or("anonymous", |_| if viewer.is_user() { "user" } else { "robot" }),
        role: viewer.role().map(|role| role.to_string()),
        groups: groups.map(ToString::to_string).collect(),
        may_pull: Vec::from_iter(may_pull),
        administers: context.administered_prefixes().iter().cloned().collect(),
        login_required: !viewer.is_registry_open(),
    })
}
