//! Gates and their verdicts. A caller without a role sees the gates that can apply to their repositories.

pub mod overrides;

use boxed::boxed;
use itertools::Itertools as _;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::Resource;
use state::rows::{self, GateRow};

use super::namespaces::NamespaceName;
use crate::supply_chain::gates::settings;
use crate::syntax::{NAME, POLICY_GLOB, PREFIX, REPOSITORY};
use crate::types::{self, GatePreview, GateSettings, SetGateRequest};
use crate::{Change, Context, Error, Listing, Operation, Page};

pub use crate::supply_chain::gates::check::check as verdict;

/// A gate needs `signed_by`, `deny` or both.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct GateRules {
    /// Globs of the tags that can only move to an image that passes. The default is `*`, or none with `pulls`.
    #[serde(default)]
    #[schemars(inner(pattern(POLICY_GLOB.pattern)))]
    pub tags: Vec<String>,
    /// An image needs a signature by any one of these signers.
    #[serde(default)]
    #[schemars(inner(pattern(NAME.pattern)))]
    pub signed_by: Vec<String>,
    /// Refuses findings of this severity or a higher one.
    #[schemars(extend("enum" = ["critical", "high", "medium", "low", "unknown", null]))]
    pub deny: Option<String>,
    /// `deny` counts only the findings that have a fix.
    #[serde(default)]
    pub fixable: bool,
    /// `deny` accepts an image whose scan ended without a result, and a stale database.
    #[serde(default)]
    pub allow_unscanned: bool,
    /// `deny` accepts Helm charts and other artifacts that are not container images.
    #[serde(default)]
    pub allow_artifacts: bool,
    /// Also refuses pulls of every image under the prefix that does not pass.
    #[serde(default)]
    pub pulls: bool,
    /// Only reports what it would refuse.
    #[serde(default)]
    pub observe: bool,
}

impl From<GateSettings> for GateRules {
    fn from(settings: GateSettings) -> GateRules {
        let GateSettings { tags, signed_by, deny, fixable, allow_unscanned, allow_artifacts, pulls, observe } =
            settings;
        let deny = (!deny.is_empty()).then_some(deny);
        GateRules { tags, signed_by, deny, fixable, allow_unscanned, allow_artifacts, pulls, observe }
    }
}

impl From<GateRules> for GateSettings {
    fn from(rules: GateRules) -> GateSettings {
        let GateRules { tags, signed_by, deny, fixable, allow_unscanned, allow_artifacts, pulls, observe } = rules;
        let deny = deny.unwrap_or_default();
        GateSettings { tags, signed_by, deny, fixable, allow_unscanned, allow_artifacts, pulls, observe }
    }
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
#[schemars(rename = "PrefixGate")]
pub struct Gate {
    /// Empty for all repositories.
    pub prefix: String,
    #[serde(flatten)]
    pub rules: GateRules,
    /// `enforcing`, `observing`, or `preparing` while it guards tags but does not refuse all pulls yet.
    pub state: String,
    /// The signers in `signed_by` that have been removed.
    pub missing_signers: Vec<String>,
    /// The gate is a team's, and is changed at `/namespaces/{namespace}/gate`.
    pub team: bool,
    pub etag: Option<String>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct GateName {
    pub prefix: String,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct PutGate {
    pub prefix: String,
    #[serde(flatten)]
    pub rules: GateRules,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct PutTeamGate {
    pub namespace: String,
    #[serde(flatten)]
    pub rules: GateRules,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct GateEffect {
    /// Only in a dry run.
    pub preview: Option<GatePreview>,
}

/// A hidden gate gets the same answer as a missing one.
fn find(context: &Context, id: &str) -> Result<Gate, Error> {
    let message = format!("there is no {}", rows::Gate::label(id));
    let row = context.view().gate(id)?.filter(|_| settings::is_visible(context.visibility(), id));
    let row = row.ok_or_else(|| Error::not_found(message, "list the gates; one on a shorter prefix may apply"))?;
    describe(context, id, row)
}

fn describe(context: &Context, id: &str, row: GateRow) -> Result<Gate, Error> {
    let etag = context.etag(&Resource::Gate(id.to_owned()))?;
    let types::Gate { prefix, settings, state, missing_signers, team } = settings::describe(context.view(), id, row)?;
    Ok(Gate { prefix, rules: settings.unwrap_or_default().into(), state, missing_signers, team, etag })
}

#[boxed]
pub async fn list(context: &Context, input: Listing) -> Result<Page<Gate>, Error> {
    let scan = move |context: &Context| {
        let gates = settings::following(context.view(), input.start())?;
        let visible = gates.filter_ok(|(id, _)| settings::is_visible(context.visibility(), id));
        let page = visible.process_results(|all| input.page(all, |(id, _)| settings::cursor(id)))?;
        page.try_map(|(id, row)| describe(context, &id, row))
    };
    context.blocking(scan).await
}

#[boxed]
pub async fn get(context: &Context, GateName { prefix }: GateName) -> Result<Gate, Error> {
    PREFIX.check(&prefix)?;
    find(context, &prefix)
}

#[boxed]
pub async fn put(context: &Context, PutGate { prefix, rules }: PutGate) -> Result<Change<GateEffect>, Error> {
    PREFIX.check(&prefix)?;
    let request = SetGateRequest { prefix, settings: Some(rules.into()), ..Default::default() };
    Ok(context.run(&request).await?.map(|response| GateEffect { preview: response.preview }))
}

#[boxed]
pub async fn delete(context: &Context, GateName { prefix }: GateName) -> Result<Change, Error> {
    PREFIX.check(&prefix)?;
    Ok(context.run(&SetGateRequest { prefix, remove: true, ..Default::default() }).await?.map(drop))
}

#[boxed]
pub async fn get_of_team(context: &Context, NamespaceName { namespace }: NamespaceName) -> Result<Gate, Error> {
    context.authorize_namespace(&namespace, Operation::ListGates)?;
    find(context, &rows::Gate::id(&namespace, true))
}

#[boxed]
pub async fn put_of_team(context: &Context, input: PutTeamGate) -> Result<Change<GateEffect>, Error> {
    REPOSITORY.check(&input.namespace)?;
    let settings = Some(input.rules.into());
    let request = SetGateRequest { prefix: input.namespace, settings, team: true, ..Default::default() };
    Ok(context.run(&request).await?.map(|response| GateEffect { preview: response.preview }))
}

#[boxed]
pub async fn delete_of_team(context: &Context, NamespaceName { namespace }: NamespaceName) -> Result<Change, Error> {
    REPOSITORY.check(&namespace)?;
    let request = SetGateRequest { prefix: namespace, remove: true, team: true, ..Default::default() };
    Ok(context.run(&request).await?.map(drop))
}
