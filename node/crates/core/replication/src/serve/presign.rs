//! Presigned URLs for replicas in a bucket. Such downloads bypass verification, so they require a recent scrub.
//! Replicas added since that scrub were verified on arrival.

use std::sync::atomic::Ordering;
use std::time::Duration;

use blobs::handle::ReplicaDescriptor;
use domain::Digest;
use runtime::clock;

use super::ServeState;
use crate::peers::network;

const URL_TTL: Duration = Duration::from_mins(15);
/// A client is not sent to a bucket that takes longer to confirm the object, because it would not retry there.
const CHECK_MAX: Duration = Duration::from_secs(5);

/// A URL for a client. Only a replica's owner knows when it was scrubbed, so a sibling is asked for its own. A replica
/// of another region gets no URL.
pub(crate) async fn url(shared: &ServeState, digest: Digest) -> Option<String> {
    let ServeState { context, health, fetcher, .. } = shared;
    let (info, _) = health.blob_info(&digest).ok()?;
    let replica = info.readable_replica(digest)?;
    let url = if replica.section.is_none() {
        own_url(shared, replica).await?
    } else {
        let owner = info.shared_replica?.owner.filter(|owner| context.is_sibling(*owner))?;
        fetcher.peers.ask_sibling(owner, &digest, |limit| network::presign(context, owner, &digest, limit)).await??
    };
    fetcher.counters.redirected.fetch_add(1, Ordering::Relaxed);
    Some(url)
}

/// `None` unless the replica is in this node's store, and can be trusted.
pub(super) async fn own_url(shared: &ServeState, replica: ReplicaDescriptor) -> Option<String> {
    let ServeState { context, health, scrub_progress, .. } = shared;
    let is_scrubbed = context.config.scrub_bandwidth.is_some()
        && scrub_progress.lock().is_recent(clock::wall_ms(), context.config.scrub_every_ms);
    // While loss confirmation is pending, the metadata still lists replicas that are known to be corrupt.
    if !is_scrubbed
        || context.blobs.is_bucket_stalled()
        || health.needs_confirmation()
        || replica.section.is_some()
        || health.is_suspect(replica.copy)
    {
        return None;
    }
    tokio::time::timeout(CHECK_MAX, context.blobs.presigned_url(replica, URL_TTL)).await.ok()?
}
