//! Ties the staged copies of other nodes' uploads, and interrupted fetches, to their owners.
//!
//! A sender's request to discard a copy can be lost, and a session can expire or move to another node. So the receiver
//! asks all nodes who has the session. Deleting too early only repeats a transfer.

use std::collections::BTreeSet;
use std::time::Duration;

use blobs::handle::{ReadError, SessionKey, StagedCopy, TransferOwner};
use domain::{Digest, RepositoryName, limits};
use futures_util::future::join_all;

use crate::context::Context;
use crate::model::error::BoxError;
use crate::peers::network;

/// Bytes are deleted once two consecutive sweeps find no owner. Until then, the fetch of a finished upload can take
/// them over.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CopyOwner {
    /// The upload to this repository is open.
    Upload(RepositoryName),
    Ended,
    /// A node that may have the upload did not answer.
    Unknown,
}

/// `answers` has one entry for each node, which is `None` if it did not answer.
fn owner_at(index: usize, answers: &[Option<Vec<String>>]) -> CopyOwner {
    match answers.iter().flatten().find_map(|names| RepositoryName::parse(names.get(index)?).ok()) {
        Some(repository) => CopyOwner::Upload(repository),
        None if answers.iter().all(Option::is_some) => CopyOwner::Ended,
        None => CopyOwner::Unknown,
    }
}

/// This node's staged copies, with their owners.
pub(crate) async fn list(context: &Context) -> Result<Vec<(StagedCopy, CopyOwner)>, ReadError> {
    let mut found = Vec::new();
    for page in context.blobs.staged_copies().await?.chunks(limits::REPORT_DIGESTS_MAX) {
        let sessions = Vec::from_iter(page.iter().map(|copy| copy.session));
        let nodes = context.nodes();
        let answers = join_all(nodes.iter().map(|peer| network::find_uploads(context, peer.node, &sessions))).await;
        let answers = Vec::from_iter(answers.into_iter().map(Result::ok));
        found.extend(page.iter().enumerate().map(|(index, copy)| (*copy, owner_at(index, &answers))));
    }
    Ok(found)
}

/// What a sweep found without an owner.
#[derive(Default)]
struct Orphans {
    copies: BTreeSet<SessionKey>,
    fetches: BTreeSet<Digest>,
}

/// Runs until shutdown.
pub(crate) async fn run(context: Context) {
    let mut orphans = Orphans::default();
    while tokio::time::timeout(SWEEP_INTERVAL, context.tasks.cancelled()).await.is_err() {
        let Some(swept) = context.tasks.token().run_until_cancelled(sweep(&context, &orphans)).await else { return };
        match swept {
            Ok(found) => orphans = found,
            Err(error) => tracing::debug!(%error, "sweep of staged copies failed; will retry"),
        }
    }
}

async fn sweep(context: &Context, previous: &Orphans) -> Result<Orphans, BoxError> {
    let ended = list(context).await?.into_iter().filter(|(_, owner)| *owner == CopyOwner::Ended);
    let mut found = Orphans { copies: ended.map(|(copy, _)| copy.session).collect(), fetches: BTreeSet::new() };
    for transfer in context.blobs.staged_transfers().await? {
        let TransferOwner::Replication(digest) = transfer.owner else { continue };
        let info = context.cluster.blob_info(&digest)?;
        if info.blob.is_none() || info.is_local() {
            found.fetches.insert(digest);
            if previous.fetches.contains(&digest) {
                context.blobs.discard_transfer(transfer).await?;
            }
        }
    }
    for session in found.copies.intersection(&previous.copies) {
        context.blobs.discard_staged_copy(*session).await?;
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upload_has_ended_only_if_every_node_says_so() {
        let answer = |names: [&str; 2]| Some(names.map(str::to_owned).to_vec());
        let open = CopyOwner::Upload(RepositoryName::parse("team/app").unwrap());
        let complete = [answer(["", ""]), answer(["team/app", ""])];
        assert_eq!([0, 1].map(|index| owner_at(index, &complete)), [open.clone(), CopyOwner::Ended]);
        let partial = [None, answer(["team/app", ""])];
        assert_eq!([0, 1].map(|index| owner_at(index, &partial)), [open, CopyOwner::Unknown]);
    }
}
