//! The immutable tags, trash period and retention that a team sets, beside what operators have set.

use admin::operation::Operation;
use admin::policy::team;
use admin::visibility::Visibility;
use boxed::boxed;
pub use policy::TeamSettings;
use policy::{PolicySettings, QuotaLimits};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::Resource;
use state::rows::{Placement, Policy, Quota, QuotaRow};

use super::NamespaceName;
use crate::change::{Change, Write};
use crate::cli_command::CliCommand;
use crate::context::Context;
use crate::error::Error;
use crate::resources::policies::{PolicyLayer, PolicyUsage, to_options};
use crate::route::{Access, Route};

pub(super) fn routes() -> Vec<Route> {
    let path = "/namespaces/{namespace}/policy";
    vec![
        Route::get(path, "getTeamPolicy", "Show the policy of a team", get).needs(Access::Account),
        Route::put(path, "putTeamPolicy", "Create or replace the policy of a team", put).needs(Access::Account),
        Route::delete(path, "deleteTeamPolicy", "Remove the policy of a team", delete).needs(Access::Account),
    ]
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct TeamPolicy {
    pub namespace: String,
    #[serde(flatten)]
    pub settings: TeamSettings,
    /// What applies in the namespace, from all policies together.
    pub effective: TeamSettings,
    /// What operators and the teams of parent namespaces have set. Only an admin of a parent can override its
    /// team's settings, and nobody those of operators.
    pub inherited: Vec<PolicyLayer>,
    /// The settings of longer prefixes: up to 100 of operators, and 100 of teams.
    pub below: Vec<PolicyLayer>,
    /// Where the team's settings do not take effect.
    pub warnings: Vec<String>,
    pub storage: OperatorStorage,
    /// Null if the team has set nothing.
    pub etag: Option<String>,
}

/// The settings that only operators can change.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct OperatorStorage {
    pub durability: String,
    /// Empty means all regions.
    pub placement: Vec<String>,
    pub strict_residency: bool,
    /// The quotas of the namespace and of its parents.
    pub quotas: Vec<AppliedQuota>,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct AppliedQuota {
    pub prefix: String,
    /// Null, like `usage`, unless the caller may pull everything under the prefix.
    pub limits: Option<QuotaLimits>,
    pub usage: Option<PolicyUsage>,
}

/// Replaces all settings of the team. An absent field counts as not set.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
pub struct PutTeamPolicy {
    pub namespace: String,
    #[serde(flatten)]
    pub settings: TeamSettings,
}

#[boxed]
pub async fn get(context: &Context, NamespaceName { namespace }: NamespaceName) -> Result<TeamPolicy, Error> {
    context.authorize_namespace(&namespace, Operation::ShowPolicies)?;
    context.blocking(move |context| describe(context, namespace)).await
}

fn describe(context: &Context, namespace: String) -> Result<TeamPolicy, Error> {
    let view = context.view();
    let settings = team::own(view, &namespace)?;
    Ok(TeamPolicy {
        effective: team::effective(view, &namespace)?,
        inherited: team::inherited(view, &namespace)?.into_iter().map(PolicyLayer::from).collect(),
        below: team::below(view, &namespace)?.into_iter().map(PolicyLayer::from).collect(),
        warnings: team::overruled(view, &namespace)?,
        storage: storage(context, &namespace)?,
        etag: context.etag(&Resource::TeamPolicy(namespace.clone()))?,
        settings,
        namespace,
    })
}

fn storage(context: &Context, namespace: &str) -> Result<OperatorStorage, Error> {
    let view = context.view();
    let name = admin::parse::parse_repository(namespace)?;
    let (_, placement) = view.placement(&name)?;
    let mut regions = view.regions()?;
    regions.retain(|region| placement != Placement::Everywhere && placement.includes(region.id));
    let quotas = view.quotas_of(&name)?.into_iter();
    Ok(OperatorStorage {
        durability: view.policy(&name)?.1.durability.to_string(),
        placement: regions.iter().map(|region| region.name.to_string()).collect(),
        strict_residency: view.resident_regions(namespace)?.is_some(),
        quotas: quotas.map(|(prefix, row)| applied_quota(context.visibility(), prefix, &row)).collect(),
    })
}

fn applied_quota(visibility: &Visibility, prefix: String, row: &QuotaRow) -> AppliedQuota {
    // Security control: shared-quota-hidden
    if !visibility.covers(&prefix) {
        return AppliedQuota { prefix, limits: None, usage: None };
    }
    let Quota { bytes, manifests, tags, repositories } = row.allowed;
    let limits = QuotaLimits { bytes, manifests, tags, repositories };
    AppliedQuota { prefix, limits: Some(limits), usage: Some(PolicyUsage::from(row)) }
}

#[boxed]
pub async fn put(context: &Context, PutTeamPolicy { namespace, settings }: PutTeamPolicy) -> Result<Change, Error> {
    let write = begin(context, &namespace).await?;
    replace(&write, &namespace, settings).await
}

#[boxed]
pub async fn delete(context: &Context, NamespaceName { namespace }: NamespaceName) -> Result<Change, Error> {
    let write = begin(context, &namespace).await?;
    if write.view().team_policy(&namespace)?.is_none() {
        return Err(Error::not_found(format!("`{namespace}` has no team policy"), "there is nothing to remove"));
    }
    replace(&write, &namespace, TeamSettings::default()).await
}

async fn begin(context: &Context, namespace: &str) -> Result<Write, Error> {
    context.authorize_namespace(namespace, Operation::SetPolicy)?;
    let write = context.begin(Some(Resource::TeamPolicy(namespace.to_owned()))).await?;
    write.authorize_namespace(namespace, Operation::SetPolicy)?;
    Ok(write)
}

async fn replace(write: &Write, namespace: &str, settings: TeamSettings) -> Result<Change, Error> {
    let subject = format!("the team policy of {namespace}");
    let stored = team::own(write.view(), namespace)?;
    let [old, new] = [&stored, &settings].map(|settings| to_options(&PolicySettings::from(settings.clone())));
    // No command makes this change.
    let placeholder = CliCommand::new("policy show");
    if new.diff(Some(&old)).is_empty() {
        return Ok(Change { command: String::new(), ..write.kept(&subject, placeholder) });
    }
    let is_administered = |prefix: &&str| write.may_in_namespace(prefix, Operation::SetPolicy);
    let administered = Policy::prefixes(namespace).take_while(is_administered).last().unwrap_or(namespace);
    team::check(write.view(), namespace, &settings, administered).map_err(|error| write.refused(error))?;
    write.count_access_change()?;
    let visibility = write.visibility().clone();
    let preview = admin::preview::team_policy(write.services(), namespace, settings.clone(), visibility).await;
    let preview = preview.map_err(|error| write.refused(error))?;
    let is_removal = settings == TeamSettings::default();
    let revision = team::set(write.services(), write.pinned_origin(), namespace, settings).await;
    let revision = revision.map_err(|error| write.refused(error))?;
    let change = if is_removal {
        write.changed(revision, format!("Remove {subject}"), placeholder)?
    } else {
        write.stored(revision, &subject, placeholder)?
    };
    let mut details = new.diff((stored != TeamSettings::default()).then_some(&old));
    details.extend(preview.details);
    Ok(Change { command: String::new(), details, warnings: preview.warnings, ..change })
}
