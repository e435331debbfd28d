//! Admin API calls for `policy`.

use domain::{Durability, RepositoryName};
use proto::admin::{
    Globs, ListTrashRequest, Places, Policy as WirePolicy, Quota as WireQuota, QuotaInForce as WireQuotaStatus,
    Retention as WireRetention, SetPolicyRequest, ShowMirrorsRequest, ShowPoliciesRequest, ShowPoliciesResponse,
    Usage as WireUsage,
};
use serde::Serialize;

use super::args::Quota;
use crate::client::{Client, Endpoints, READ, WRITE};
use crate::commands::gc::retention::{Retention, retention_to_wire};
use crate::failure::Failure;

/// The policy of a repository prefix.
#[derive(Clone, Debug, PartialEq, Serialize)]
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
    pub(crate) quotas: Vec<QuotaStatus>,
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
}

/// A quota and its current usage.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct QuotaStatus {
    pub(crate) prefix: String,
    pub(crate) allowed: Quota,
    pub(crate) used: Usage,
    /// True while content that predates the quota is still being counted.
    pub(crate) counting: bool,
    /// Size of the trash, which does not count against the quota.
    pub(crate) trash_bytes: u64,
}

/// A partial policy update. `None` leaves a setting unchanged.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct PolicyChange {
    pub(crate) durability: Option<Durability>,
    pub(crate) sparse: Option<bool>,
    pub(crate) schema1: Option<bool>,
    pub(crate) immutable_tags: Option<Vec<String>>,
    pub(crate) gc_grace_ms: Option<u64>,
    /// Region names. Empty means all regions.
    pub(crate) placement: Option<Vec<String>>,
    pub(crate) quota: Option<Quota>,
    pub(crate) trash_ms: Option<u64>,
    pub(crate) inherit: Vec<String>,
    pub(crate) retention: Option<Retention>,
}

/// Combined usage of all repositories under a prefix.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Usage {
    pub(crate) bytes: u64,
    pub(crate) manifests: u64,
    pub(crate) tags: u64,
    pub(crate) repositories: u64,
}

fn policy_from_wire(policy: WirePolicy) -> Policy {
    let retention = policy.retention.map(|wire| {
        let WireRetention { last, pushed_ms, pulled_ms, matching, untagged_ms, size_bytes } = wire;
        Retention { last, pushed_ms, pulled_ms, matching, untagged_ms, size_bytes }
    });
    Policy {
        prefix: policy.prefix,
        durability: policy.durability,
        schema1: policy.schema1,
        sparse: policy.sparse,
        immutable_tags: policy.immutable_tags,
        gc_grace_ms: policy.gc_grace_ms,
        placement: policy.regions,
        quotas: policy.quotas.into_iter().map(quota_from_wire).collect(),
        retention_prefix: retention.is_some().then_some(policy.retention_prefix),
        trash_ms: policy.trash_ms,
        trash_prefix: policy.trash_ms.map(|_| policy.trash_prefix),
        retention,
    }
}

fn quota_from_wire(quota: WireQuotaStatus) -> QuotaStatus {
    let WireQuotaStatus { prefix, allowed, used, counting, trash_bytes } = quota;
    let WireQuota { bytes, manifests, tags, repositories } = allowed.unwrap_or_default();
    let allowed = Quota { bytes, manifests, tags, repositories };
    let WireUsage { bytes, manifests, tags, repositories } = used.unwrap_or_default();
    QuotaStatus { prefix, allowed, used: Usage { bytes, manifests, tags, repositories }, counting, trash_bytes }
}

/// Applies a partial policy update and returns the revision.
pub(crate) async fn set_policy(endpoints: &Endpoints, prefix: &str, change: PolicyChange) -> Result<u64, Failure> {
    let PolicyChange { durability, sparse, immutable_tags, gc_grace_ms, placement, quota, retention, .. } = change;
    let request = SetPolicyRequest {
        prefix: prefix.to_owned(),
        durability: durability.map(|durability| durability.to_string()),
        sparse,
        immutable_tags: immutable_tags.map(|globs| Globs { globs }),
        gc_grace_ms,
        placement: placement.map(|regions| Places { regions }),
        quota: quota.map(|Quota { bytes, manifests, tags, repositories }| WireQuota {
            bytes,
            manifests,
            tags,
            repositories,
        }),
        retention: retention.map(retention_to_wire),
        remove: false,
        trash_ms: change.trash_ms,
        schema1: change.schema1,
        inherit: change.inherit,
    };
    let send = async |client: &mut Client, request: SetPolicyRequest| {
        if request.trash_ms.is_some() || !request.inherit.is_empty() {
            // An older node would ignore these fields and report success, but it rejects this call.
            client.list_trash(ListTrashRequest { limit: 1, ..Default::default() }).await?;
        }
        if request.schema1.is_some() {
            client.show_mirrors(ShowMirrorsRequest::default()).await?;
        }
        client.set_policy(request).await
    };
    Ok(endpoints.call(WRITE, &request, send).await?.revision)
}

pub(crate) struct PolicyList {
    pub(crate) policies: Vec<Policy>,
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
    let (mut all, mut from, mut next_run_ms) = (Vec::new(), String::new(), None);
    loop {
        let request = ShowPoliciesRequest { repository: repository.clone(), from: Some(from.clone()) };
        let ShowPoliciesResponse { revision: _, policies, moving, next, next_retention_ms } =
            endpoints.call(READ, &request, Client::show_policies).await?;
        next_run_ms = next_run_ms.or(next_retention_ms);
        all.extend(policies.into_iter().map(policy_from_wire));
        if next <= from {
            return Ok(PolicyList { policies: all, moving_prefix: moving, next_run_ms });
        }
        from = next;
    }
}
