//! Enforces retention policies and expiry rules. The leader scans for the tags and manifests that they delete, and the
//! state machine checks each one again before deleting it.

use std::collections::BTreeSet;
use std::time::Duration;

use consensus::Origin;
use domain::RepositoryName;
use runtime::{clock, pipeline};
use state::command::Command;
use state::view::{Error, RetentionCandidates, RetentionScan, View};
use tracing::info;

use crate::context::cluster::blocking;
use crate::metadata::Metadata;
use crate::model::error::BoxError;

/// Repositories that are listed at a time.
const PAGE_SIZE: usize = 500;
/// The tags, and the manifests, of a repository that are examined at a time.
const WINDOW_ROWS: usize = 10_000;
/// Maximum scans of one window. What remains in it waits for the next run.
const SCANS_MAX: usize = 100;
/// Takes the place of [`concurrency`] between distant regions, while an operator waits for the run.
const REQUESTED_CONCURRENCY: usize = 32;
/// The pause after a scan is this multiple of its duration, which limits scans to a quarter of one core.
pub(super) const PAUSE_FACTOR: u32 = 3;

/// How many repositories may have a deletion in flight. Each command delays the pushes behind it, so several are sent
/// only where a commit mostly waits for the network.
pub(super) fn concurrency(metadata: &Metadata) -> usize {
    if metadata.peers.is_wide_area() { 4 } else { 1 }
}

/// Scans every repository that has retention or expiry rules. A scheduled run stops when this node is not the leader.
pub(super) async fn run(metadata: &Metadata, is_requested: bool) -> Result<(), BoxError> {
    let policies = metadata.reads.local_view().and_then(|view| view.all_retentions())?;
    let ages = metadata.reads.local_view().and_then(|view| view.expiry_ages_ms())?;
    let mut prefixes: BTreeSet<String> = ages.into_iter().map(|(prefix, _)| prefix).collect();
    prefixes.extend(policies.into_iter().filter_map(|(prefix, rules)| rules.can_expire().then_some(prefix)));
    run_policies(metadata, prefixes, is_requested).await
}

/// The repositories of different prefixes also share their round trips.
pub(super) async fn run_policies(
    metadata: &Metadata,
    prefixes: BTreeSet<String>,
    is_requested: bool,
) -> Result<(), BoxError> {
    let mut due = BTreeSet::new();
    for prefix in prefixes {
        let mut last = None;
        while may_continue(metadata, is_requested) {
            let view = metadata.reads.local_view()?;
            let prefix = prefix.clone();
            let (repositories, next) = blocking(move || list_repositories(&view, &prefix, last)).await?;
            due.extend(repositories);
            if due.len() >= PAGE_SIZE {
                expire_all(metadata, std::mem::take(&mut due), is_requested).await?;
            }
            if next.is_none() {
                break;
            }
            last = next;
        }
    }
    expire_all(metadata, due, is_requested).await
}

fn may_continue(metadata: &Metadata, is_requested: bool) -> bool {
    is_requested || metadata.reads.quorum().is_leader
}

async fn expire_all(
    metadata: &Metadata,
    repositories: BTreeSet<RepositoryName>,
    is_requested: bool,
) -> Result<(), BoxError> {
    let is_awaited_far_away = is_requested && metadata.peers.is_wide_area();
    let group_size = if is_awaited_far_away { REQUESTED_CONCURRENCY } else { concurrency(metadata) };
    let repositories = Vec::from_iter(repositories);
    for group in repositories.chunks(group_size) {
        if !may_continue(metadata, is_requested) {
            break;
        }
        let scans = Vec::from_iter(group.iter().map(|name| expire(metadata, name, is_requested)));
        let scan_times = pipeline::try_run_all(scans).await?;
        if !is_requested {
            tokio::time::sleep(scan_times.into_iter().sum::<Duration>() * PAUSE_FACTOR).await;
        }
    }
    Ok(())
}

/// Reads a page of repositories, and returns those that the policy of `prefix` governs. Also returns where to resume.
fn list_repositories(
    view: &View,
    prefix: &str,
    mut last: Option<RepositoryName>,
) -> Result<(Vec<RepositoryName>, Option<RepositoryName>), Error> {
    let mut governed = Vec::new();
    for _ in 0..PAGE_SIZE {
        last = view.next_repository_under(prefix, last.as_ref().map(RepositoryName::as_str))?;
        let Some(repository) = &last else { break };
        // Another prefix may govern the repository. Eviction scans all that count for its size limit.
        let rules = view.deletion_rules(repository.as_str())?;
        let is_limited = rules.size_limits.iter().any(|(limited, _)| limited == prefix);
        if rules.scan_prefix().is_some_and(|scanned| scanned == prefix || is_limited) {
            governed.push(repository.clone());
        }
    }
    Ok((governed, last))
}

/// Scans each window until it has no candidates, because one command may delete only some of them. Returns the time
/// spent on scanning.
async fn expire(metadata: &Metadata, repository: &RepositoryName, is_requested: bool) -> Result<Duration, BoxError> {
    let started = clock::now();
    let reads = metadata.reads.clone();
    let name = repository.clone();
    let mut position = blocking(move || RetentionScan::start(|| reads.local_view(), &name, usize::MAX)).await?;
    let mut scan_time = started.elapsed();
    let mut previous = RetentionCandidates::default();
    let mut scans = 0;
    while position.has_more() && may_continue(metadata, is_requested) {
        let started = clock::now();
        let (candidates, next) = scan_window(metadata, position.clone()).await?;
        scan_time += started.elapsed();
        scans += 1;
        // Getting the same candidates again means that the state machine rejected them.
        let is_settled = (candidates.tags.is_empty() && candidates.untagged.is_empty()) || candidates == previous;
        if !is_settled {
            propose(metadata, repository, &candidates).await?;
            previous = candidates;
        }
        if is_settled || scans == SCANS_MAX {
            position = next;
            scans = 0;
        }
    }
    Ok(scan_time)
}

/// Returns the candidates in the window at `scan`, and the position after it.
async fn scan_window(
    metadata: &Metadata,
    mut scan: RetentionScan,
) -> Result<(RetentionCandidates, RetentionScan), Error> {
    let reads = metadata.reads.clone();
    blocking(move || Ok((scan.advance(|| reads.local_view(), WINDOW_ROWS, usize::MAX)?, scan))).await
}

async fn propose(
    metadata: &Metadata,
    repository: &RepositoryName,
    candidates: &RetentionCandidates,
) -> Result<(), BoxError> {
    for command in candidates.requests(repository) {
        metadata.writes.propose(Origin::new("retention"), Command::Expire(command)).await?;
    }
    let expired = candidates.untagged.iter().filter(|manifest| manifest.is_expired).count();
    info!(%repository, tags = candidates.tags.len(), manifests = expired, "retention deletions proposed");
    Ok(())
}
