//! The JSON form of policies, and how it is read from the state.

use std::collections::BTreeMap;

use policy::{EffectivePolicy, Policies, PolicySettings, Setting, TeamSettings};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::{Resource, View, rows};

use crate::{Context, Error};

const TEAMS_LISTED_MAX: usize = 1_000;

/// The values of `durability`, `sparse` and `immutable_tags` that come from a parent. A GET always fills in those three
/// fields, so a PUT treats each as null while it equals the value here.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct InheritedValues {
    pub durability: Option<String>,
    pub sparse: Option<bool>,
    pub immutable_tags: Option<Vec<String>>,
}

impl InheritedValues {
    pub fn remove_from(&self, settings: PolicySettings) -> PolicySettings {
        PolicySettings {
            durability: settings.durability.filter(|value| Some(value) != self.durability.as_ref()),
            sparse: settings.sparse.filter(|value| Some(*value) != self.sparse),
            immutable_tags: settings.immutable_tags.filter(|value| Some(value) != self.immutable_tags.as_ref()),
            ..settings
        }
    }
}

/// What counts against a quota.
#[derive(Clone, Copy, Debug, Serialize, JsonSchema)]
pub struct PolicyUsage {
    pub bytes: u64,
    pub manifests: u64,
    pub tags: u64,
    pub repositories: u64,
    /// Content from before the quota was set is still being counted.
    pub counting: bool,
    /// The size of the trash. `bytes` includes only the part that counts for the quota.
    pub trash_bytes: u64,
}

impl PolicyUsage {
    pub(crate) fn read(context: &Context, prefix: &str, row: &rows::QuotaRow) -> Result<Self, Error> {
        let rows::Usage { bytes, manifests, tags, repositories } = row.used;
        let trash_bytes = context.visible_trash_bytes(prefix)?;
        Ok(PolicyUsage { bytes, manifests, tags, repositories, counting: row.cursor.is_some(), trash_bytes })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SetBy {
    Operator,
    Team,
}

/// The immutable tags, trash period, retention and expiry that operators, or a team, have set on one prefix.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct PolicyLayer {
    pub prefix: String,
    pub set_by: SetBy,
    #[serde(flatten)]
    pub settings: TeamSettings,
}

impl From<rows::PolicyLayer> for PolicyLayer {
    fn from(layer: rows::PolicyLayer) -> Self {
        PolicyLayer {
            prefix: layer.prefix,
            set_by: if layer.is_team { SetBy::Team } else { SetBy::Operator },
            settings: crate::policies::policy::team::to_settings(layer.settings),
        }
    }
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Policy {
    /// Empty for the registry's default policy.
    pub prefix: String,
    #[serde(flatten)]
    pub settings: PolicySettings,
    pub inherited: InheritedValues,
    pub effective: EffectivePolicy,
    /// The prefix that decides each setting. A setting that is absent has its default.
    pub sources: BTreeMap<String, String>,
    /// Null without a quota.
    pub usage: Option<PolicyUsage>,
    /// A change of this placement is still being applied.
    pub moving: bool,
    /// Up to 1,000 team policies at or under the prefix, except under a longer prefix that has a policy. They apply in
    /// addition to `effective`.
    pub teams: Vec<PolicyLayer>,
    pub etag: Option<String>,
}

/// The team policies for which `prefix` is the nearest with a policy of the operators.
fn teams_of(view: &View, prefix: &str) -> Result<Vec<PolicyLayer>, Error> {
    let mut teams = Vec::new();
    for layer in view.related_team_policies(prefix)? {
        if teams.len() < TEAMS_LISTED_MAX && view.policy_prefix_of(&layer.prefix)? == prefix {
            teams.push(layer.into());
        }
    }
    Ok(teams)
}

/// `policies` has at least the prefix and its parents.
pub(super) fn describe(context: &Context, policies: &Policies, prefix: &str) -> Result<Policy, Error> {
    let unknown =
        || Error::not_found(format!("`{prefix}` has no policy of its own"), "list the policies to see its parents");
    let own = policies.own.get(prefix).ok_or_else(unknown)?;
    let parent = policies.inherited(prefix);
    let mut settings = own.clone();
    settings.fill(Setting::COPIED, &parent);
    if prefix.is_empty() {
        settings.fill([Setting::Placement, Setting::Retention, Setting::Expire], &parent);
    }
    let quota = context.view().stored_policy(prefix)?.and_then(|stored| stored.quota);
    Ok(Policy {
        prefix: prefix.to_owned(),
        settings,
        inherited: InheritedValues {
            durability: parent.durability.filter(|_| own.durability.is_none()),
            sparse: parent.sparse.filter(|_| own.sparse.is_none()),
            immutable_tags: parent.immutable_tags.filter(|_| own.immutable_tags.is_none()),
        },
        effective: policies.effective(prefix),
        sources: policies.sources(prefix),
        usage: quota.map(|row| PolicyUsage::read(context, prefix, &row)).transpose()?,
        moving: context.view().placement_move()?.is_some_and(|moving| moving.prefix == prefix),
        teams: teams_of(context.view(), prefix)?,
        etag: context.etag(&Resource::Policy(prefix.to_owned()))?,
    })
}
