//! Finds a backup that has a blob which no holder supplies. Such a backup exists only after a restore or recovery.
//!
//! A node reads its own backup. For a client it also asks the other nodes, which read theirs, so a region that joins
//! serves every image before the restore has finished.

use domain::{Digest, NodeId};
use link::{CallKind, Priority};

use super::fetcher::Fetcher;
use super::inflight::FetchPath;
use super::siblings::{Purpose, Source};
use crate::model::error::FetchError;
use crate::model::metadata::BlobInfo;
use crate::peers::failover::Failover;
use crate::peers::network::{self, RemoteRead, SourceError};
use crate::peers::wire::ReadRequest;

/// The next node whose backup has not failed in this round.
pub(crate) fn choose(fetcher: &Fetcher, info: &BlobInfo, failover: &Failover, purpose: Purpose) -> Option<Source> {
    let context = &fetcher.context;
    let own = context.cluster.node();
    let mut nodes: Vec<NodeId> = context.is_restoring().then_some(own).into_iter().collect();
    if purpose != Purpose::Background && info.holders.is_empty() && context.cluster.is_recovered() {
        let peers = context.nodes();
        let others = peers.iter().filter(|peer| peer.node != own && !peer.is_witness).map(|peer| peer.node);
        nodes.extend(others.filter(|node| context.cluster.down_for(*node).is_none()));
    }
    let node = failover.next_untried(nodes)?;
    Some(Source { node, path: FetchPath::Outside, stores_for_region: false, is_backup: true })
}

/// Starts a read from a holder or a backup that is not part of a fetch.
pub(crate) async fn read_directly(
    fetcher: &Fetcher,
    Source { node, is_backup, .. }: Source,
    request: ReadRequest,
    size: u64,
    priority: Priority,
) -> Result<RemoteRead, SourceError> {
    let context = &fetcher.context;
    if is_backup && node == context.cluster.node() {
        return network::read_backup(context, request).await;
    }
    let transfer = network::route(context, node, &[request.digest], CallKind::DirectRead, priority).await?;
    network::read(context, transfer, request, size).await
}

/// See [`crate::Handle::find_source`].
pub(crate) async fn find_source(fetcher: &Fetcher, digest: Digest) -> Result<(), FetchError> {
    let request =
        ReadRequest { digest, start: 0, end: 0, with_hashes: false, relay: false, sibling: None, slice: None };
    let mut failover = Failover::default();
    loop {
        let info = fetcher.context.cluster.blob_info(&digest);
        let info = info.map_err(|error| FetchError::Local { digest, detail: error.to_string() })?;
        if info.has_replica() {
            return Ok(());
        }
        let size = info.blob.as_ref().ok_or(FetchError::NoHolder { digest })?.size;
        let Some(source) = choose(fetcher, &info, &failover, Purpose::Urgent) else {
            return Err(final_error(fetcher, digest, &info, &failover));
        };
        match read_directly(fetcher, source, request, size, Priority::Urgent).await {
            Ok(_) => return Ok(()),
            Err(error) => failover.record_failure(source.node, error),
        }
    }
}

/// The error once no source is left.
pub(super) fn final_error(fetcher: &Fetcher, digest: Digest, info: &BlobInfo, failover: &Failover) -> FetchError {
    if info.holders.is_empty() && failover.has_only_bad_replicas() {
        return FetchError::NoHolder { digest };
    }
    failover.error(digest, |node| fetcher.context.cluster.peer_name(node).member)
}
