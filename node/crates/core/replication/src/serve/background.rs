//! Reads blobs for work that no client waits for. It starts no fetch, and shares nothing with the clients' reads.

use std::sync::Arc;

use blobs::handle::ByteStream;
use bytes::Bytes;
use domain::{ByteRange, Digest};
use futures_util::TryStreamExt as _;
use state::rows;

use super::{ServeState, direct};
use crate::model::error::FetchError;

/// See [`crate::Handle::read_in_background`].
pub(crate) async fn read(
    shared: &Arc<ServeState>,
    digest: Digest,
    blob: rows::Blob,
    range: ByteRange,
) -> Result<Bytes, FetchError> {
    shared.context.check_permitted(digest).await?;
    if range.start >= range.end {
        return Ok(Bytes::new());
    }
    let mut bytes = Vec::with_capacity(usize::try_from(range.bytes()).unwrap_or(0));
    let (info, _) = shared.health.blob_info(&digest)?;
    let mut error = FetchError::NoHolder { digest };
    if let Some(replica) = info.readable_replica(digest) {
        let local = async { append(shared.context.blobs.read(replica, range).await?, &mut bytes).await };
        let Err(failure) = local.await else { return Ok(bytes.into()) };
        error = FetchError::Local { digest, detail: failure.to_string() };
        drop(shared.health.repair(replica, failure));
        bytes.clear();
    }
    // In a restored cluster, a backup may still have the blob.
    if info.holders.is_empty() && (info.is_local() || !shared.context.cluster.is_recovered()) {
        return Err(error);
    }
    let holders = direct::background_source(shared, digest, blob);
    let mut start = range.start;
    while start < range.end {
        let end = range.end.min(start.saturating_add(shared.fetcher.rate_limiter.request_bytes_max()));
        let read = append(holders.fetch(ByteRange { start, end }), &mut bytes).await;
        read.map_err(|error| FetchError::Unreachable { digest, detail: error.to_string() })?;
        start = end;
    }
    Ok(bytes.into())
}

async fn append<E>(mut pieces: ByteStream<E>, bytes: &mut Vec<u8>) -> Result<(), E> {
    while let Some(piece) = pieces.try_next().await? {
        bytes.extend_from_slice(&piece);
    }
    Ok(())
}
