//! Reports how much of some blobs has arrived at a node, without any effect on their transfers.

use std::sync::Arc;

use domain::{Digest, NodeId, limits};
use futures_util::future::try_join_all;
use proto::blobs::ProgressReply;
use state::view;

use super::fetcher::Fetcher;
use crate::context::cluster::blocking;
use crate::peers::network;

/// See [`crate::Handle::transfer_progress`].
pub(crate) async fn query(fetcher: &Arc<Fetcher>, node: NodeId, digests: &[Digest]) -> Option<ProgressReply> {
    let context = &fetcher.context;
    if node == context.cluster.node() {
        return read_local(fetcher.clone(), digests.to_vec()).await.ok();
    }
    // A node without a round-trip time has not been reachable recently.
    context.cluster.round_trip(node)?;
    let pages = digests.chunks(limits::REPORT_DIGESTS_MAX);
    let replies = try_join_all(pages.map(|page| network::progress(context, node, page))).await.ok()?;
    replies.into_iter().reduce(|total, page| ProgressReply {
        uploads: Vec::new(),
        received_bytes: total.received_bytes.saturating_add(page.received_bytes),
        bytes_per_second: total.bytes_per_second.saturating_add(page.bytes_per_second),
    })
}

pub(crate) async fn read_local(fetcher: Arc<Fetcher>, digests: Vec<Digest>) -> Result<ProgressReply, view::Error> {
    blocking(move || {
        let mut total = ProgressReply::default();
        for digest in &digests {
            if let Some(fetch) = fetcher.inflight.get(digest) {
                total.received_bytes += fetch.staged();
                total.bytes_per_second += fetch.bytes_per_second();
            } else if let Ok((info, _)) = fetcher.health.blob_info(digest)
                && info.is_local()
            {
                // The fetch has ended since the caller read its state.
                total.received_bytes += info.blob.map_or(0, |blob| blob.size);
            }
        }
        Ok(total)
    })
    .await
}
