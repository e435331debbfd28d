//! Asks a region how far the transfers of an image have come, and estimates the time left.

use std::cmp::Reverse;

use domain::{Digest, NodeId};
use futures_util::future::join_all;
use proto::blobs::ProgressReply;
use state::rows::{Node, Region};
use state::view::{Error, View};

use crate::local::availability::conditions::Conditions;
use crate::members::nodes_of;
use crate::phase::Services;
use crate::types::ImageTransfer;

/// A region is asked about this many blobs, the largest first.
const BLOBS_MAX: usize = 5_000;

/// What one region lacks of an image, according to the metadata.
#[derive(Default)]
pub(super) struct TransferQuery {
    /// Every member that serves is asked, because only one of those that share a bucket fetches a blob.
    nodes: Vec<NodeId>,
    digests: Vec<Digest>,
    held_bytes: u64,
    missing_bytes: u64,
    pub(super) is_paused: bool,
}

impl TransferQuery {
    /// Each missing blob comes with its size.
    pub(super) fn new(
        view: &View,
        conditions: &Conditions,
        region: &Region,
        held_bytes: u64,
        mut missing: Vec<(Digest, u64)>,
    ) -> Result<Self, Error> {
        let nodes = view.nodes()?;
        let is_serving = |node: &&Node| conditions.is_serving(&nodes, node.member);
        missing.sort_by_key(|(_, size)| Reverse(*size));
        Ok(TransferQuery {
            nodes: nodes_of(&nodes, region).filter(is_serving).map(|node| node.id).collect(),
            digests: missing.iter().take(BLOBS_MAX).map(|(digest, _)| *digest).collect(),
            held_bytes,
            missing_bytes: missing.iter().map(|(_, size)| size).sum(),
            is_paused: is_paused(view, region)?,
        })
    }

    /// `None` if no member reports a transfer. The default query asks no node.
    pub(super) async fn run(&self, services: &Services) -> Option<ImageTransfer> {
        let calls = self.nodes.iter().map(|node| services.replication.transfer_progress(*node, &self.digests));
        self.estimate(join_all(calls).await.into_iter().flatten().max_by_key(|reply| reply.received_bytes)?)
    }

    fn estimate(&self, reply: ProgressReply) -> Option<ImageTransfer> {
        let received_bytes = reply.received_bytes.min(self.missing_bytes);
        let remaining_bytes = self.missing_bytes - received_bytes;
        let bytes_per_second = if self.is_paused { 0 } else { reply.bytes_per_second };
        (received_bytes > 0).then(|| ImageTransfer {
            arrived_bytes: self.held_bytes + received_bytes,
            remaining_bytes,
            bytes_per_second,
            eta_ms: remaining_bytes.saturating_mul(1000).checked_div(bytes_per_second),
        })
    }
}

fn is_paused(view: &View, region: &Region) -> Result<bool, Error> {
    region.current_members().try_fold(true, |are_all, member| Ok(are_all && view.is_paused(member.id)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn estimate(is_paused: bool, bytes_per_second: u64) -> ImageTransfer {
        let query = TransferQuery { held_bytes: 50, missing_bytes: 1000, is_paused, ..TransferQuery::default() };
        query.estimate(ProgressReply { received_bytes: 400, bytes_per_second, uploads: Vec::new() }).unwrap()
    }

    #[test]
    fn time_left_covers_only_the_bytes_that_have_not_arrived() {
        let expected =
            ImageTransfer { arrived_bytes: 450, remaining_bytes: 600, bytes_per_second: 200, eta_ms: Some(3000) };
        assert_eq!(estimate(false, 200), expected);
    }

    #[test]
    fn paused_or_stalled_region_has_no_estimate() {
        assert_eq!(estimate(true, 200).eta_ms, None);
        assert_eq!(estimate(false, 0).eta_ms, None);
    }
}
