//! Admin API calls for `policy`.

use std::collections::BTreeMap;
use std::time::Duration;

use domain::RepositoryName;
use policy::{Policies, Setting};
use proto::admin::{
    ListForeignSettingsRequest, ListTrashRequest, Policy as WirePolicy, PreviewChangeRequest, QuotaInForce, Retention,
    SetPolicyRequest, ShowMirrorsRequest, ShowPoliciesRequest, ShowScanDatabaseRequest, TeamPolicy,
};
use serde::Serialize;
use tokio::time::Instant;

use crate::output::errln;
use crate::{Client, Endpoints, Failure, READ, WRITE};

const PLACEMENT_POLL_INTERVAL: Duration = Duration::from_millis(500);
const PLACEMENT_WAIT_MAX: Duration = Duration::from_secs(600);

/// The policy of a repository prefix, as `policy show --json` prints it.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Policy {
    pub(crate) prefix: String,
    pub(crate) durability: String,
    pub(crate) sparse: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) schema1: Option<bool>,
    pub(crate) immutable_tags: Vec<String>,
    /// A registry-wide setting, present only on the policy of the empty prefix.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) gc_grace_ms: Option<u64>,
    /// Regions that store the blobs. Empty means all regions.
    pub(crate) placement: Vec<String>,
    /// This prefix's quota or, if the request named a repository, all quotas that apply to it.
    pub(crate) quotas: Vec<QuotaInForce>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) retention: Option<Retention>,
    /// The prefix that defines the retention rules.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) retention_prefix: Option<String>,
    /// The effective trash period, where 0 means off.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) trash_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) trash_prefix: Option<String>,
    pub(crate) strict_residency: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) scan: Option<bool>,
    /// The prefix that decides each setting. A setting that is absent has its default.
    pub(crate) sources: BTreeMap<String, String>,
    /// The team policies for which this is the nearest policy or, if the request named a repository, all that apply.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) teams: Vec<TeamPolicy>,
    /// What applies to the named repository, if team policies or gates add to this policy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) effective: Option<TeamPolicy>,
}

fn policy_from_wire(policy: WirePolicy) -> Policy {
    Policy {
        prefix: policy.prefix,
        durability: policy.durability,
        schema1: policy.schema1,
        sparse: policy.sparse,
        immutable_tags: policy.immutable_tags,
        gc_grace_ms: policy.gc_grace_ms,
        placement: policy.regions,
        quotas: policy.quotas,
        retention_prefix: policy.retention.is_some().then_some(policy.retention_prefix),
        trash_ms: policy.trash_ms,
        trash_prefix: policy.trash_ms.map(|_| policy.trash_prefix),
        retention: policy.retention,
        strict_residency: policy.strict_residency.unwrap_or_default(),
        scan: policy.scan,
        sources: policy.sources,
        teams: Vec::new(),
        effective: None,
    }
}

/// `policies` is sorted by prefix. The first takes the teams that are under none of them.
fn attach_teams(policies: &mut [Policy], teams: Vec<TeamPolicy>) {
    for team in teams {
        let position = |above: &str| policies.binary_search_by(|policy| policy.prefix.as_str().cmp(above)).ok();
        let nearest = policy::ancestors(&team.prefix).find_map(position).unwrap_or(0);
        if let Some(policy) = policies.get_mut(nearest) {
            policy.teams.push(team);
        }
    }
}

/// Applies a partial policy update and returns the revision.
pub(crate) async fn set_policy(endpoints: &Endpoints, request: &SetPolicyRequest) -> Result<u64, Failure> {
    let send = async |client: &Client, request: SetPolicyRequest| {
        if request.team {
            probe_team(client).await?;
        }
        if endpoints.is_registry() {
            return client.set_policy(request).await;
        }
        if request.trash_ms.is_some() || !request.inherit.is_empty() {
            // An older node would ignore these fields and report success, but it rejects this call.
            client.list_trash(ListTrashRequest { limit: 1, ..Default::default() }).await?;
        }
        if request.schema1.is_some() {
            client.show_mirrors(ShowMirrorsRequest::default()).await?;
        }
        if request.strict_residency == Some(true) {
            client.preview_change(PreviewChangeRequest::default()).await?;
        }
        if request.scan == Some(true) {
            client.show_scan_database(ShowScanDatabaseRequest {}).await?;
        }
        client.set_policy(request).await
    };
    Ok(endpoints.call(WRITE, request, send).await?.revision)
}

/// True for a namespace's admin without the role `operate`. Fails on an older node, which would ignore `team` in a
/// request and change the operators' settings.
pub(crate) async fn probe_team(client: &Client) -> Result<bool, tonic::Status> {
    let request = ListForeignSettingsRequest { limit: 1, ..Default::default() };
    Ok(client.list_foreign_settings(request).await?.acts_for_team)
}

pub(crate) async fn acts_for_team(endpoints: &Endpoints) -> Result<bool, Failure> {
    let probe = async |client: &Client, ()| probe_team(client).await;
    Ok(endpoints.is_registry() && endpoints.call(READ, &(), probe).await?)
}

pub(crate) struct PolicyList {
    pub(crate) policies: Vec<Policy>,
    /// Complete only if no repository was named.
    pub(crate) model: Policies,
    /// The prefix whose placement change is still in progress, if any.
    pub(crate) moving_prefix: Option<String>,
    pub(crate) next_run_ms: Option<u64>,
}

/// Returns all policies, or the effective policy of a repository.
pub(crate) async fn fetch_policies(
    endpoints: &Endpoints,
    repository: Option<&RepositoryName>,
) -> Result<PolicyList, Failure> {
    let repository = repository.map(ToString::to_string).unwrap_or_default();
    let mut request = ShowPoliciesRequest { repository, from: Some(String::new()) };
    let mut all = endpoints.call(READ, &request, Client::show_policies).await?;
    while Some(&all.next) > request.from.as_ref() {
        request.from = Some(all.next);
        let page = endpoints.call(READ, &request, Client::show_policies).await?;
        all.policies.extend(page.policies);
        all.teams.extend(page.teams);
        all.next = page.next;
    }
    let model = Policies::from_listing(&all);
    let mut policies: Vec<Policy> = all.policies.into_iter().map(policy_from_wire).collect();
    attach_teams(&mut policies, all.teams);
    if let Some(policy) = policies.first_mut() {
        policy.effective = all.effective;
    }
    Ok(PolicyList { policies, model, moving_prefix: all.moving, next_run_ms: all.next_retention_ms })
}

/// Like [`set_policy`], for one of several requests.
pub(crate) async fn set_policy_in_turn(endpoints: &Endpoints, request: &SetPolicyRequest) -> Result<u64, Failure> {
    if request.placement.is_some() || request.remove || Setting::Placement.is_inherited_by(request) {
        wait_for_placement(endpoints).await?;
    }
    set_policy(endpoints, request).await
}

/// A cluster runs one placement change at a time.
async fn wait_for_placement(endpoints: &Endpoints) -> Result<(), Failure> {
    let (started, mut is_announced) = (Instant::now(), false);
    while let Some(prefix) = fetch_policies(endpoints, None).await?.moving_prefix {
        if started.elapsed() > PLACEMENT_WAIT_MAX {
            let message = format!("the placement change for {prefix:?} is still in progress");
            return Err(Failure::unavailable(message, "wait until `cluster-cli policy show` no longer reports it"));
        }
        if !std::mem::replace(&mut is_announced, true) {
            errln!("waiting for the placement change for {prefix:?} to finish");
        }
        tokio::time::sleep(PLACEMENT_POLL_INTERVAL).await;
    }
    Ok(())
}
