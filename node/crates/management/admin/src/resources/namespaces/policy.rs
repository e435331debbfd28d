//! The immutable tags, trash period and retention that a team sets, beside what operators have set.

pub use crate::policies::policy_changes::PutTeamPolicy;
use boxed::boxed;
use policy::QuotaLimits;
use schemars::JsonSchema;
use serde::Serialize;
use state::Resource;
use state::rows::{Placement, Quota, QuotaRow};

use super::NamespaceName;
use crate::policies::policy::team;
use crate::resources::policies::{PolicyLayer, PolicyUsage};
use crate::{Change, Context, Error, Operation};
pub use policy::TeamSettings;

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

#[boxed]
pub async fn get(context: &Context, NamespaceName { namespace }: NamespaceName) -> Result<TeamPolicy, Error> {
    context.authorize_namespace(&namespace, Operation::ShowPolicies)?;
    context.blocking(move |context| describe(context, namespace)).await
}

fn describe(context: &Context, namespace: String) -> Result<TeamPolicy, Error> {
    let view = context.view();
    let settings = team::own(view, &namespace)?;
    let mut below = team::below(view, &namespace)?;
    below.retain(|layer| !context.visibility().is_removed(&layer.prefix));
    Ok(TeamPolicy {
        effective: team::effective(view, &namespace)?,
        inherited: team::inherited(view, &namespace)?.into_iter().map(PolicyLayer::from).collect(),
        below: below.into_iter().map(PolicyLayer::from).collect(),
        warnings: team::overruled(view, &namespace)?,
        storage: storage(context, &namespace)?,
        etag: context.etag(&Resource::TeamPolicy(namespace.clone()))?,
        settings,
        namespace,
    })
}

fn storage(context: &Context, namespace: &str) -> Result<OperatorStorage, Error> {
    let view = context.view();
    let name = crate::parse::parse_repository(namespace)?;
    let (_, placement) = view.placement(&name)?;
    let mut regions = view.regions()?;
    regions.retain(|region| placement != Placement::Everywhere && placement.includes(region.id));
    let quotas = view.quotas_of(&name)?.into_iter();
    Ok(OperatorStorage {
        durability: view.policy(&name)?.1.durability.to_string(),
        placement: regions.iter().map(|region| region.name.to_string()).collect(),
        strict_residency: view.resident_regions(namespace)?.is_some(),
        quotas: quotas.map(|(prefix, row)| applied_quota(context, prefix, &row)).collect::<Result<_, _>>()?,
    })
}

fn applied_quota(context: &Context, prefix: String, row: &QuotaRow) -> Result<AppliedQuota, Error> {
    let visibility = context.visibility();
    // Security control: shared-quota-hidden
    if !visibility.covers(&prefix) {
        return Ok(AppliedQuota { prefix, limits: None, usage: None });
    }
    let Quota { bytes, manifests, tags, repositories } = row.allowed;
    let limits = QuotaLimits { bytes, manifests, tags, repositories };
    Ok(AppliedQuota { limits: Some(limits), usage: Some(PolicyUsage::read(context, &prefix, row)?), prefix })
}

#[boxed]
pub async fn put(context: &Context, input: PutTeamPolicy) -> Result<Change, Error> {
    context.run(&input).await
}

#[boxed]
pub async fn delete(context: &Context, NamespaceName { namespace }: NamespaceName) -> Result<Change, Error> {
    let missing = Error::not_found(format!("`{namespace}` has no team policy"), "there is nothing to remove");
    let removal = PutTeamPolicy { namespace, settings: TeamSettings::default() };
    let change = context.run(&removal).await?;
    if change.changed { Ok(change) } else { team::check_removable(context, &removal.namespace).and(Err(missing)) }
}
