//! Enforces retention policies. The leader scans for tags and manifests that no rule retains, and the state machine
//! checks each one again before deleting it.

use consensus::Origin;
use domain::RepositoryName;
use state::command::Command;
use state::view::{RetentionCandidates, scan_retention};
use tracing::info;

use crate::context::cluster::blocking;
use crate::metadata::Metadata;
use crate::model::error::BoxError;

/// Maximum tags, and maximum manifests, returned by one scan of a repository.
const CANDIDATES_MAX: usize = 10_000;
/// Maximum scans per repository. The rest waits for the next run.
const SCANS_MAX: usize = 100;

/// Scans every repository that has a retention policy. A scheduled run stops when this node is not the leader.
pub(super) async fn run(metadata: &Metadata, is_requested: bool) -> Result<(), BoxError> {
    for (prefix, row) in metadata.reads.local_view().and_then(|view| view.retentions())? {
        if row.retention.can_expire() {
            run_policy(metadata, &prefix, is_requested).await?;
        }
    }
    Ok(())
}

pub(super) async fn run_policy(metadata: &Metadata, prefix: &str, is_requested: bool) -> Result<(), BoxError> {
    let mut last: Option<RepositoryName> = None;
    while is_requested || metadata.reads.quorum().is_leader {
        let view = metadata.reads.local_view()?;
        let next = view.next_repository_under(prefix, last.as_ref().map(RepositoryName::as_str));
        let Some(repository) = next? else { break };
        // A policy with a longer prefix takes precedence.
        let (effective_prefix, row) = view.retention(&repository)?;
        drop(view);
        if effective_prefix == prefix && row.retention.can_expire() {
            expire(metadata, &repository).await?;
        }
        last = Some(repository);
    }
    Ok(())
}

async fn expire(metadata: &Metadata, repository: &RepositoryName) -> Result<(), BoxError> {
    let mut previous = RetentionCandidates::default();
    for _ in 0..SCANS_MAX {
        let (handle, name) = (metadata.clone(), repository.clone());
        let scan = move || scan_retention(|| handle.reads.local_view(), &name, CANDIDATES_MAX);
        let candidates = blocking(scan).await?;
        // Getting the same candidates again means that the state machine rejected them.
        if (candidates.tags.is_empty() && candidates.untagged.is_empty()) || candidates == previous {
            return Ok(());
        }
        for command in candidates.requests(repository) {
            metadata.writes.propose(Origin::new("retention"), Command::Expire(command)).await?;
        }
        let expired = candidates.untagged.iter().filter(|manifest| manifest.is_expired).count();
        info!(%repository, tags = candidates.tags.len(), manifests = expired, "retention deletions proposed");
        previous = candidates;
    }
    Ok(())
}
