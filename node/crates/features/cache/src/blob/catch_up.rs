//! Serves a reader that needs bytes which have left the local disk, while the bucket cannot serve them yet.
//!
//! The reader first waits for the download to end. If that takes long, it gets those bytes from the source again. Each
//! chunk is compared with the hash of the first download, so the digest check covers it too.

use std::time::Duration;

use blobs::handle::{ByteStream, SpoolReader};
use bytes::{Bytes, BytesMut};
use domain::ByteRange;
use domain::limits::HASH_CHUNK_BYTES;
use futures_util::{StreamExt as _, TryStreamExt as _};
use tokio::sync::OwnedSemaphorePermit;

use super::context::{self, Context};
use super::error::Error;
use super::flight::{Content, Flight};
use super::peers;

/// Well below the time after which clients and proxies drop a silent response.
const WAIT_MAX: Duration = Duration::from_secs(10);
const CHUNK_BYTES: u64 = HASH_CHUNK_BYTES as u64;

#[derive(Default)]
pub(super) struct CatchUp(Option<Download>);

struct Download {
    body: ByteStream<Error>,
    buffer: BytesMut,
    _slot: OwnedSemaphorePermit,
}

impl CatchUp {
    pub(super) fn close(&mut self) {
        self.0 = None;
    }

    /// Reads the start of `range`. None if the caller should look at the flight's content again.
    pub(super) async fn read(
        &mut self,
        context: &Context,
        flight: &Flight,
        spool: &SpoolReader,
        range: ByteRange,
    ) -> Result<Option<Bytes>, Error> {
        let index = range.start / CHUNK_BYTES;
        if self.0.is_none() {
            drop(tokio::time::timeout(WAIT_MAX, flight.recorded()).await);
        }
        let (Content::Spool(_), size) = flight.content().await? else { return Ok(None) };
        let has_ended = flight.progress.borrow().outcome.is_some();
        let mut chunk = match self.read_chunk(context, flight, size, index).await {
            Ok(chunk) if spool.verify_released(index, &chunk) => chunk,
            Ok(_) => return Err(Error::Invalid { detail: "a second download has other bytes".to_owned() }),
            Err(error) if has_ended => return Err(error),
            Err(_) => return Ok(None),
        };
        chunk.truncate((range.end - index * CHUNK_BYTES).min(CHUNK_BYTES) as usize);
        Ok(Some(chunk.slice((range.start % CHUNK_BYTES) as usize..)))
    }

    /// Chunks are read in order.
    async fn read_chunk(&mut self, context: &Context, flight: &Flight, size: u64, index: u64) -> Result<Bytes, Error> {
        let mut download = match self.0.take() {
            Some(download) => download,
            None => open(context, flight, size, index * CHUNK_BYTES).await?,
        };
        while download.buffer.len() < HASH_CHUNK_BYTES {
            let piece = download.body.try_next().await?.ok_or_else(|| Error::unavailable("the body ended early"))?;
            download.buffer.extend_from_slice(&piece);
        }
        Ok(self.0.insert(download).buffer.split_to(HASH_CHUNK_BYTES).freeze())
    }
}

async fn open(context: &Context, flight: &Flight, size: u64, offset: u64) -> Result<Download, Error> {
    let source = &flight.source;
    if !peers::via_nodes(context, source).into_iter().all(|node| peers::is_in_own_region(context, node)) {
        return Err(Error::unavailable("only another region may contact the source"));
    }
    let slot = context.relays.clone().try_acquire_owned().map_err(|_| Error::too_many_downloads())?;
    let blob =
        context::client(source)?.get_blob_unverified(&source.remote_name, &flight.digest, Some(size), offset).await?;
    Ok(Download { body: blob.body.map_err(Error::from).boxed(), buffer: BytesMut::new(), _slot: slot })
}
