//! Serves a reader that needs bytes which have left the local disk, while the bucket cannot serve them yet.
//!
//! Such readers first wait for the flight to end. If that takes long, they share one more download. Each chunk is
//! compared with the hash of the first download, so the digest check covers it too. A reader that misses this download
//! waits for the flight.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use blobs::handle::SpoolReader;
use bytes::{Bytes, BytesMut};
use domain::ByteRange;
use domain::limits::HASH_CHUNK_BYTES;
use futures_util::TryStreamExt as _;
use futures_util::future::{OptionFuture, join_all};
use parking_lot::Mutex;
use runtime::TaskKind;
use tokio::time::{sleep, timeout};

use super::context::{self, Context};
use super::error::Error;
use super::flight::{Content, Flight};
use super::late_readers::{Chunks, LateReader, LateReaders};
use super::peers;
use crate::health::increment;

/// Well below the time after which clients and proxies drop a silent response.
const WAIT_MAX: Duration = Duration::from_secs(10);
const CHUNK_BYTES: u64 = HASH_CHUNK_BYTES as u64;

#[derive(Default)]
pub(super) struct CatchUp(Option<Chunks>);

impl CatchUp {
    pub(super) fn close(&mut self) {
        self.0 = None;
    }

    /// Reads the start of `range`. None if the caller should look at the flight's content again.
    pub(super) async fn read(
        &mut self,
        context: &Arc<Context>,
        flight: &Arc<Flight>,
        spool: &SpoolReader,
        range: ByteRange,
    ) -> Result<Option<Bytes>, Error> {
        let has_ended = flight.progress.borrow().outcome.is_some();
        let (Content::Spool(_), size) = flight.content().await? else { return Ok(None) };
        let index = range.start / CHUNK_BYTES;
        if self.0.is_none() {
            self.0 = join(context, flight, spool, size, index, has_ended);
        }
        let received = tokio::select! {
            Some(received) = OptionFuture::from(self.0.as_mut().map(Chunks::recv)) => received,
            _ = flight.recorded(), if !has_ended => return Ok(None),
            // One byte at a time keeps the connection of a waiting client open.
            () = sleep(WAIT_MAX) => return Ok(flight.early_byte(range.start)),
        };
        match received {
            Some(Ok(mut chunk)) => {
                chunk.truncate((range.end - index * CHUNK_BYTES).min(CHUNK_BYTES) as usize);
                Ok(Some(chunk.slice((range.start % CHUNK_BYTES) as usize..)))
            }
            Some(Err(error)) if has_ended => Err(error),
            Some(Err(_)) | None => {
                self.close();
                Ok(None)
            }
        }
    }
}

/// Joins or starts the second download. There are more only after the flight has ended without storing the blob.
fn join(
    context: &Arc<Context>,
    flight: &Arc<Flight>,
    spool: &SpoolReader,
    size: u64,
    index: u64,
    has_ended: bool,
) -> Option<Chunks> {
    let mut current = flight.late_readers.lock();
    let joined = current.as_ref().and_then(|readers| readers.lock().join(index));
    if joined.is_some() || (current.is_some() && !has_ended) {
        return joined;
    }
    let readers = Arc::clone(current.insert(Arc::default()));
    let joined = readers.lock().join(index);
    let download = Download { context: context.clone(), flight: flight.clone(), spool: spool.clone(), size, readers };
    context.tasks.spawn(TaskKind::Transfer, "serve late readers", download.run());
    joined
}

struct Download {
    context: Arc<Context>,
    flight: Arc<Flight>,
    spool: SpoolReader,
    size: u64,
    readers: Arc<Mutex<LateReaders>>,
}

impl Download {
    async fn run(self) {
        let stopping = self.context.tasks.token();
        let outcome = stopping.run_until_cancelled(self.serve()).await;
        if let Some(Err(error)) = &outcome {
            increment(&self.flight.source.remote.stats.errors);
            tracing::warn!(
                code = "upstream_blob_failed",
                repo = %self.flight.source.repository,
                digest = %self.flight.digest,
                %error,
                "could not fetch blob again for clients that are behind its download; a larger blob disk avoids this"
            );
        }
        let readers = self.readers.lock().end();
        if let Err(error) = outcome.unwrap_or_else(|| Err(Error::storage("the node is stopping"))) {
            for reader in readers {
                // A reader whose queue is full finds it closed instead.
                drop(reader.sender.try_send(Err(error.clone())));
            }
        }
    }

    async fn serve(&self) -> Result<(), Error> {
        let Download { context, flight, spool, size, readers } = self;
        drop(timeout(WAIT_MAX, flight.recorded()).await);
        let Ok((Content::Spool(_), _)) = flight.content().await else { return Ok(()) };
        let first = readers.lock().start();
        let Some(first) = first else {
            // Later readers can still have the second download.
            flight.late_readers.lock().take_if(|current| Arc::ptr_eq(current, readers));
            return Ok(());
        };
        let source = &flight.source;
        if !peers::via_nodes(context, source).into_iter().all(|node| peers::is_in_own_region(context, node)) {
            return Err(Error::unavailable("only another region may contact the source"));
        }
        let _slot = context.proxy_slots.try_acquire().map_err(|_| Error::too_many_downloads())?;
        let client = context::client(source)?;
        let offset = first * CHUNK_BYTES;
        let mut body = client.get_blob_unverified(&source.remote_name, &flight.digest, Some(*size), offset).await?.body;
        let mut buffer = BytesMut::new();
        let mut index = first;
        while spool.is_released(index * CHUNK_BYTES) {
            while buffer.len() < HASH_CHUNK_BYTES {
                let piece = body.try_next().await?.ok_or_else(|| Error::unavailable("the body ended early"))?;
                source.remote.stats.blob_bytes.fetch_add(piece.len() as u64, Ordering::Relaxed);
                buffer.extend_from_slice(&piece);
            }
            let chunk = buffer.split_to(HASH_CHUNK_BYTES).freeze();
            if !spool.verify_released(index, &chunk) {
                return Err(Error::Invalid { detail: "a second download has other bytes".to_owned() });
            }
            let waiting = readers.lock().advance();
            let served = join_all(waiting.into_iter().map(|reader| send(reader, chunk.clone()))).await;
            let has_readers = readers.lock().put_back(served.into_iter().flatten());
            if !has_readers {
                break;
            }
            index += 1;
        }
        Ok(())
    }
}

/// None if the reader has left, or would hold up the others.
async fn send(reader: LateReader, chunk: Bytes) -> Option<LateReader> {
    let is_sent = matches!(timeout(WAIT_MAX, reader.sender.send(Ok(chunk))).await, Ok(Ok(())));
    is_sent.then_some(reader)
}
