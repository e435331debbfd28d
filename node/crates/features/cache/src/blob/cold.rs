//! A client's view of a blob that is being fetched.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use blobs::handle::ByteStream;
use boxed::boxed;
use domain::{ByteRange, Digest, ReplicaId};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use runtime::clock::{self, Instant};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{timeout, timeout_at};

use super::context::{self, Context};
use super::error::Error;
use super::flight::Flight;
use super::{fetch, peers, reader};
use crate::health::increment;
use crate::source::Source;

/// How long a response's status waits for the source.
pub(super) const RESPONSE_WAIT: Duration = Duration::from_secs(15);

/// A blob that the source has confirmed.
pub struct ColdBlob {
    context: Arc<Context>,
    flight: Arc<Flight>,
    size: u64,
    /// Set if the disk or a quota has no space, so that the blob passes through memory for this client alone.
    proxied: Option<ByteStream<Error>>,
    respond_by: Instant,
    is_multipart: bool,
}

impl ColdBlob {
    pub(super) async fn open(
        context: &Arc<Context>,
        source: &Source,
        digest: Digest,
        unreadable: Vec<ReplicaId>,
    ) -> Result<Self, Error> {
        increment(&source.remote.stats.blob_misses);
        let respond_by = clock::now() + RESPONSE_WAIT;
        let flight = fetch::join(context, source, digest, unreadable)?;
        let opening = async {
            match flight.content().await {
                Err(error @ (Error::Storage { .. } | Error::NotKept { .. })) => {
                    Box::pin(proxy_whole(context, source, digest, error)).await
                }
                content => content.map(|(_, size)| (size, None)),
            }
        };
        let (size, proxied) = timeout_at(respond_by, opening).await.map_err(|_| no_answer(source))??;
        Ok(ColdBlob { context: context.clone(), flight, size, proxied, respond_by, is_multipart: false })
    }

    pub fn size(&self) -> u64 {
        self.size
    }

    pub fn supports_ranges(&self) -> bool {
        self.proxied.is_none()
    }

    /// For a read that the caller splits into parts. Each would be complete before the withheld end.
    pub fn for_multipart(self) -> Self {
        ColdBlob { is_multipart: true, ..self }
    }

    /// A range that reaches the blob's end streams as it arrives, and ends with an error unless the blob matches its
    /// digest. Other ranges wait for that check, unless the upstream's settings say otherwise.
    #[boxed]
    pub async fn read(self, range: ByteRange) -> Result<ByteStream<Error>, Error> {
        let may_proxy = self.flight.source.remote.settings.unverified_ranges;
        self.stream(range, may_proxy).await
    }

    pub(super) async fn stream(self, range: ByteRange, may_proxy: bool) -> Result<ByteStream<Error>, Error> {
        let ColdBlob { context, flight, size, proxied, respond_by, is_multipart } = self;
        let is_partial = range.bytes() != size;
        flight.has_range_readers.fetch_or(is_partial, Ordering::Relaxed);
        let is_in_own_region = |node| peers::is_in_own_region(&context, node);
        let should_proxy = may_proxy
            && peers::via_nodes(&context, &flight.source).into_iter().all(is_in_own_region)
            && !flight.progress.borrow().is_verified;
        let mut body = match proxied {
            Some(_) if is_partial => return Err(Error::storage("the disk or a quota has no space to verify it")),
            Some(body) => body,
            None if is_partial && should_proxy => {
                timeout_at(respond_by, Box::pin(proxy_range(&context, &flight, size, range)))
                    .await
                    .map_err(|_| no_answer(&flight.source))??
            }
            None => reader::read(context, flight.clone(), range, is_multipart || range.end < size),
        };
        // An early failure becomes an error status. After the deadline, the client gets the headers and keeps waiting.
        match timeout_at(respond_by, body.try_next()).await {
            Ok(Ok(Some(first))) => Ok(stream::iter([Ok(first)]).chain(body).boxed()),
            Ok(end) => end.map(|_| stream::empty().boxed()),
            // The headers alone would be a complete response.
            Err(_) if size == 0 => Err(no_answer(&flight.source)),
            Err(_) => Ok(body),
        }
    }
}

pub(super) fn no_answer(source: &Source) -> Error {
    Error::unavailable(format_args!("{} has not answered in time", source.remote))
}

async fn wait_for_proxy_slot(context: &Context) -> Result<OwnedSemaphorePermit, Error> {
    let slot = timeout(fetch::SLOT_WAIT, context.proxy_slots.clone().acquire_owned()).await;
    slot.ok().and_then(Result::ok).ok_or_else(Error::too_many_downloads)
}

/// Holds `slot` until the body is dropped.
fn with_slot(body: ByteStream<Error>, slot: OwnedSemaphorePermit) -> ByteStream<Error> {
    let hold = move |piece| {
        let _held = &slot;
        piece
    };
    body.map(hold).boxed()
}

/// Downloads a blob for one client. Fails with `disk_error` if the source reports no size.
async fn proxy_whole(
    context: &Context,
    source: &Source,
    digest: Digest,
    disk_error: Error,
) -> Result<(u64, Option<ByteStream<Error>>), Error> {
    let slot = wait_for_proxy_slot(context).await?;
    let blob = context::client(source)?.get_blob(&source.remote_name, &digest, None).await?;
    increment(&source.remote.stats.not_stored);
    Ok((blob.size.ok_or(disk_error)?, Some(with_slot(blob.body.map_err(Error::from).boxed(), slot))))
}

async fn proxy_range(
    context: &Context,
    flight: &Flight,
    size: u64,
    range: ByteRange,
) -> Result<ByteStream<Error>, Error> {
    let slot = wait_for_proxy_slot(context).await?;
    let client = context::client(&flight.source)?;
    let blob = client.get_blob_unverified(&flight.source.remote_name, &flight.digest, Some(size), range.start).await?;
    let limited = stream::try_unfold((blob.body, range.bytes()), |(mut body, remaining)| async move {
        let piece = if remaining > 0 { body.try_next().await? } else { None };
        Ok::<_, Error>(piece.map(|mut piece| {
            piece.truncate(usize::try_from(remaining).unwrap_or(usize::MAX));
            let remaining = remaining - piece.len() as u64;
            (piece, (body, remaining))
        }))
    });
    Ok(with_slot(limited.boxed(), slot))
}
