//! Enforces retention policies. The leader scans for tags and manifests that no rule retains, and the state machine
//! checks each one again before deleting it.

use consensus::Origin;
use domain::RepositoryName;
use state::command::{Command, ExpireRequest};
use state::view::{RetentionCandidates, scan_retention};
use tracing::info;

use crate::context::cluster::blocking;
use crate::metadata::Metadata;
use crate::model::error::BoxError;

/// Tags or manifests per command. Each can touch about ten rows, and a command may touch a thousand.
const BATCH_SIZE: usize = 64;
/// Maximum tags, and maximum manifests, returned by one scan of a repository.
const CANDIDATES_MAX: usize = 10_000;
/// Maximum scans per repository. The rest waits for the next run.
const SCANS_MAX: usize = 100;

/// Scans every repository that has a retention policy. A scheduled run stops when this node is not the leader.
pub(super) async fn run(metadata: &Metadata, is_requested: bool) -> Result<(), BoxError> {
    for (prefix, row) in metadata.reads.local_view().and_then(|view| view.retentions())? {
        if !row.retention.can_expire_tags() && row.retention.untagged_ms.is_none() {
            continue;
        }
        let mut last: Option<RepositoryName> = None;
        while is_requested || metadata.reads.quorum().is_leader {
            let view = metadata.reads.local_view()?;
            let next = view.next_repository_under(&prefix, last.as_ref().map(RepositoryName::as_str));
            let Some(repository) = next? else { break };
            // A policy with a longer prefix takes precedence.
            let (effective_prefix, _) = view.retention(&repository)?;
            drop(view);
            if effective_prefix == prefix {
                expire(metadata, &repository).await?;
            }
            last = Some(repository);
        }
    }
    Ok(())
}

async fn expire(metadata: &Metadata, repository: &RepositoryName) -> Result<(), BoxError> {
    let mut previous = RetentionCandidates::default();
    for _ in 0..SCANS_MAX {
        let (handle, name) = (metadata.clone(), repository.clone());
        let scan = move || scan_retention(|| handle.reads.local_view(), &name, None, CANDIDATES_MAX);
        let candidates = blocking(scan).await?;
        // Getting the same candidates again means that the state machine rejected them.
        if (candidates.tags.is_empty() && candidates.untagged.is_empty()) || candidates == previous {
            return Ok(());
        }
        for command in batch_commands(repository, &candidates) {
            metadata.writes.propose(Origin::new("retention"), Command::Expire(command)).await?;
        }
        let expired = candidates.untagged.iter().filter(|manifest| manifest.is_expired).count();
        info!(%repository, tags = candidates.tags.len(), manifests = expired, "retention deletions proposed");
        previous = candidates;
    }
    Ok(())
}

fn batch_commands(repository: &RepositoryName, candidates: &RetentionCandidates) -> Vec<ExpireRequest> {
    let empty =
        ExpireRequest { repository: repository.clone(), newest: Vec::new(), tags: Vec::new(), untagged: Vec::new() };
    let tags = candidates.tags.chunks(BATCH_SIZE).map(|tags| ExpireRequest {
        newest: candidates.newest.clone(),
        tags: tags.iter().map(|(tag, row)| (tag.clone(), row.revision)).collect(),
        ..empty.clone()
    });
    let untagged = candidates.untagged.chunks(BATCH_SIZE).map(|manifests| ExpireRequest {
        untagged: manifests.iter().map(|manifest| manifest.digest).collect(),
        ..empty.clone()
    });
    tags.chain(untagged).collect()
}
