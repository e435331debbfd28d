//! Admin operations that run and preview retention and garbage collection, and list what they deleted.

use std::time::Duration;

use boxed::boxed;
use consensus::{Origin, ProposeError, ReadConsistency};
use domain::{Digest, RepositoryName, Revision};
use itertools::Itertools as _;
use policy::ExpiryRule as ApiExpiryRule;
use runtime::{clock, spawn_blocking};
use state::command::{Command, SetPolicy};
use state::rows::{ExpiryRule, Policy, Quota, QuotaRow, Removal, RemovedItem, Retention, Usage};
use state::view::forecast::{ForecastItem, NextRun};
use state::view::{Error as StateError, View};

use crate::activity::audit::record_action;
use crate::error::{Error, Remedy};
use crate::parse::{check_prefix, parse_repository};
use crate::peers::fetch_status;
use crate::phase::Services;
use crate::types::{
    EffectiveQuota, ExpiringRepository, ExpiringTag, PreviewRetentionRequest, PreviewRetentionResponse,
    Quota as ApiQuota, RemovalsRequest, RemovalsResponse, Removed as ApiRemoved, RemovedKind,
    Retention as ApiRetention, RunGcResponse, Usage as ApiUsage,
};

/// Time budget of one scan request.
const BATCH_DURATION: Duration = Duration::from_secs(1);
/// Maximum number of tags and manifests listed per repository.
const LISTED_PER_REPOSITORY_MAX: usize = 10_000;
/// A response ends once it lists this many tags and manifests.
const LISTED_PER_BATCH_MAX: usize = 20_000;
/// Removal records per response.
const REMOVALS_PAGE_SIZE: usize = 50;
/// How long a request waits for the run that it started.
const RUN_WAIT_MAX: Duration = Duration::from_secs(5);

/// Runs garbage collection and retention now, and reports what was deleted meanwhile.
#[boxed]
pub async fn run(services: &Services, origin: Origin) -> Result<RunGcResponse, Error> {
    let since = services.metadata.view(ReadConsistency::Linearizable, None).await?.revision();
    record_action(services, origin, "gc.run", "*".to_owned()).await;
    let result = tokio::time::timeout(RUN_WAIT_MAX, services.replication.gc_schedule().run_now()).await;
    if let Ok(Err(reason)) = result {
        let message = format!("garbage collection did not finish: {reason}");
        return Err(Error::unavailable(message, Remedy::command("check `cluster-cli status`, then retry")));
    }
    let view = services.metadata.local_view()?;
    Ok(RunGcResponse { running: result.is_err(), ..spawn_blocking(move || count_removals(&view, since)).await?? })
}

fn count_removals(view: &View, since: Revision) -> Result<RunGcResponse, StateError> {
    let gc_grace_ms = view.meta()?.map_or(0, |meta| meta.gc_grace_ms);
    let mut totals = RunGcResponse { revision: view.revision().0, gc_grace_ms, ..RunGcResponse::default() };
    let mut before = None;
    while let Some(step) = view.removals(before, 1)?.pop().filter(|step| step.revision > since) {
        before = Some(step.revision);
        for item in step.removed {
            match item {
                RemovedItem::Tag(..) => totals.tags += 1,
                RemovedItem::Manifest(..) => totals.manifests += 1,
                RemovedItem::BlobEntry(..) => totals.links += 1,
                RemovedItem::Blob(_, bytes) => (totals.blobs, totals.bytes) = (totals.blobs + 1, totals.bytes + bytes),
            }
        }
    }
    Ok(totals)
}

/// Time until the next scheduled run. `None` if the leader, which has the schedule, is unreachable.
pub(crate) async fn next_run_ms(services: &Services) -> Option<u64> {
    let quorum = services.metadata.quorum();
    let leader = quorum.leader.filter(|_| quorum.has_quorum)?;
    if quorum.is_leader {
        local_next_run_ms(services)
    } else {
        fetch_status(services, leader).await.ok()?.next_retention_ms
    }
}

pub(crate) fn local_next_run_ms(services: &Services) -> Option<u64> {
    services.replication.gc_schedule().next_run()?.as_millis().try_into().ok()
}

pub(crate) fn quota_from_api(ApiQuota { bytes, manifests, tags, repositories }: ApiQuota) -> Quota {
    Quota { bytes, manifests, tags, repositories }
}

pub(crate) fn quota_to_api((prefix, row): (String, QuotaRow), trash_bytes: u64) -> EffectiveQuota {
    let QuotaRow { allowed: Quota { bytes, manifests, tags, repositories }, used, cursor } = row;
    let allowed = ApiQuota { bytes, manifests, tags, repositories };
    let Usage { bytes, manifests, tags, repositories } = used;
    let used = ApiUsage { bytes, manifests, tags, repositories };
    EffectiveQuota { prefix, allowed: Some(allowed), used: Some(used), counting: cursor.is_some(), trash_bytes }
}

/// The name, the limit and the usage of each resource.
pub(crate) fn quota_resources(QuotaRow { allowed, used, .. }: &QuotaRow) -> [(&'static str, Option<u64>, u64); 4] {
    [
        ("bytes", allowed.bytes, used.bytes),
        ("manifests", allowed.manifests, used.manifests),
        ("tags", allowed.tags, used.tags),
        ("repositories", allowed.repositories, used.repositories),
    ]
}

pub(crate) fn rule_from_api(retention: ApiRetention) -> Retention {
    let ApiRetention { last, pushed_ms, pulled_ms, matching, untagged_ms, size_bytes } = retention;
    Retention { last, pushed_ms, pulled_ms, matching, untagged_ms, size_bytes }
}

pub(crate) fn rule_to_api(retention: Retention) -> ApiRetention {
    let Retention { last, pushed_ms, pulled_ms, matching, untagged_ms, size_bytes } = retention;
    ApiRetention { last, pushed_ms, pulled_ms, matching, untagged_ms, size_bytes }
}

pub(crate) fn expiry_from_api(rules: Vec<ApiExpiryRule>) -> Vec<ExpiryRule> {
    let sorted = rules.into_iter().sorted();
    sorted.map(|ApiExpiryRule { pattern, age_ms }| ExpiryRule { pattern, age_ms }).collect()
}

pub(crate) fn expiry_to_api(rules: Vec<ExpiryRule>) -> Vec<ApiExpiryRule> {
    rules.into_iter().map(|ExpiryRule { pattern, age_ms }| ApiExpiryRule { pattern, age_ms }).collect()
}

#[boxed]
pub async fn dry_run(services: &Services, request: PreviewRetentionRequest) -> Result<PreviewRetentionResponse, Error> {
    let PreviewRetentionRequest { prefix, below, retention, after } = request;
    if !prefix.is_empty() || !below {
        parse_repository(&prefix)?;
    }
    let next_retention_ms = if after.is_empty() { next_run_ms(services).await } else { None };
    let view = services.metadata.local_view()?;
    let view = match retention.map(rule_from_api) {
        None => view,
        retention => {
            let change = Command::SetPolicy(SetPolicy { prefix: prefix.clone(), retention, ..SetPolicy::default() });
            view.after(&[change])?.map_err(|refusal| services.explain(ProposeError::Refused(refusal)))?
        }
    };
    let scan = move || scan_batch(&view, &prefix, below, after);
    Ok(PreviewRetentionResponse { next_retention_ms, ..spawn_blocking(scan).await?? })
}

/// Scans the repositories that follow `after` for `BATCH_DURATION`, and always at least one.
fn scan_batch(view: &View, prefix: &str, below: bool, after: String) -> Result<PreviewRetentionResponse, StateError> {
    let mut response =
        PreviewRetentionResponse { revision: view.revision().0, next: after, ..PreviewRetentionResponse::default() };
    let mut listed = 0;
    let started = clock::now();
    let mut next_run = NextRun::new(view, prefix)?;
    // Every batch plans the evictions again. Where that is slow, longer batches keep it from dominating.
    let deadline = clock::now() + BATCH_DURATION.max(started.elapsed());
    loop {
        let next = view.next_repository_under(prefix, Some(response.next.as_str()).filter(|last| !last.is_empty()))?;
        let Some(repository) = next.filter(|next| below || next.as_str() == prefix) else {
            response.next = String::new();
            return Ok(response);
        };
        let (items, unmarked) = next_run.of_repository(&repository, LISTED_PER_REPOSITORY_MAX)?;
        if !items.is_empty() || unmarked > 0 {
            listed += items.len().max(1);
            let expiring = expiring_to_api(view, &repository, items)?;
            response.repositories.push(ExpiringRepository { untagged: unmarked, ..expiring });
        }
        response.looked_at += 1;
        response.next = repository.to_string();
        if clock::now() >= deadline || listed >= LISTED_PER_BATCH_MAX {
            return Ok(response);
        }
    }
}

fn expiring_to_api(
    view: &View,
    repository: &RepositoryName,
    items: Vec<ForecastItem>,
) -> Result<ExpiringRepository, StateError> {
    let freed_bytes = Some(view.freed_bytes(&items)?.iter().sum());
    let mut found =
        ExpiringRepository { repository: repository.to_string(), freed_bytes, ..ExpiringRepository::default() };
    for ForecastItem { tag, digest, .. } in items {
        let Some(tag) = tag else {
            found.manifests.push(digest.to_string());
            continue;
        };
        let at_ms = view.tag(repository, &tag)?.map_or(0, |row| row.at_ms);
        found.tags.push(ExpiringTag { tag: tag.to_string(), digest: digest.to_string(), at_ms });
    }
    Ok(found)
}

#[boxed]
pub async fn removals(services: &Services, request: RemovalsRequest) -> Result<RemovalsResponse, Error> {
    let RemovalsRequest { prefix, before } = request;
    check_prefix(&prefix)?;
    let before = Some(Revision(before)).filter(|before| before.0 > 0);
    let metadata = services.metadata.clone();
    let steps = spawn_blocking(move || metadata.local_view()?.removals(before, REMOVALS_PAGE_SIZE)).await??;
    let next = steps.last().filter(|_| steps.len() == REMOVALS_PAGE_SIZE).map_or(0, |step| step.revision.0);
    let removed = steps.into_iter().flat_map(|step| removal_to_api(step, &prefix)).collect();
    let next_retention_ms = if before.is_none() { next_run_ms(services).await } else { None };
    Ok(RemovalsResponse { removed, next, next_retention_ms })
}

/// Lists what one step removed under `prefix`. Blobs belong to no repository, so they only appear for the empty prefix.
fn removal_to_api(step: Removal, prefix: &str) -> Vec<ApiRemoved> {
    let Removal { revision, at_ms, removed, is_eviction } = step;
    let entry = |kind: RemovedKind, repository: &str, digest: Digest| ApiRemoved {
        revision: revision.0,
        at_ms,
        kind: kind.into(),
        evicted: is_eviction,
        repository: repository.to_owned(),
        digest: digest.to_string(),
        ..ApiRemoved::default()
    };
    let convert = |removed| match removed {
        RemovedItem::Tag(name, tag, digest) => {
            ApiRemoved { tag: tag.to_string(), ..entry(RemovedKind::Tag, name.as_str(), digest) }
        }
        RemovedItem::Manifest(name, digest) => entry(RemovedKind::Manifest, name.as_str(), digest),
        RemovedItem::BlobEntry(name, digest) => entry(RemovedKind::Link, name.as_str(), digest),
        RemovedItem::Blob(digest, bytes) => ApiRemoved { bytes, ..entry(RemovedKind::Blob, "", digest) },
    };
    let is_below = |removed: &ApiRemoved| Policy::prefixes(&removed.repository).any(|other| other == prefix);
    removed.into_iter().map(convert).filter(is_below).collect()
}
