//! Streams a flight's blob. Each reader has its own position in the file, so a slow one delays no other. It does not
//! hold the file between two pieces, so the flight can close the file once the blob is stored.

use std::sync::Arc;

use blobs::handle::{ByteStream, SpoolReader};
use bytes::Bytes;
use domain::ByteRange;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use registry::ingest::FetchError;

use super::catch_up::CatchUp;
use super::context::Context;
use super::error::Error;
use super::flight::{Content, Flight};

/// The end of a response waits for the digest check, so that wrong bytes never make a complete body.
const WITHHELD_BYTES: u64 = 1024;

/// Streams a range while it arrives. With `verify_first`, nothing is sent before the digest check.
pub(super) fn read(
    context: Arc<Context>,
    flight: Arc<Flight>,
    range: ByteRange,
    verify_first: bool,
) -> ByteStream<Error> {
    let open = async move {
        if verify_first || range.start >= range.end {
            flight.verified().await?;
        }
        let reader = Reader { context, flight, range, stored: None, catch_up: CatchUp::default() };
        Ok::<_, Error>(stream::try_unfold(reader, Reader::next))
    };
    stream::once(open).try_flatten().boxed()
}

struct Reader {
    context: Arc<Context>,
    flight: Arc<Flight>,
    /// What remains to be read.
    range: ByteRange,
    /// The rest of the range, if it comes from a stored blob.
    stored: Option<ByteStream<FetchError>>,
    catch_up: CatchUp,
}

impl Reader {
    async fn next(mut self) -> Result<Option<(Bytes, Self)>, Error> {
        if self.range.start >= self.range.end {
            return Ok(None);
        }
        let bytes = self.read().await?;
        self.range.start += bytes.len() as u64;
        Ok(Some((bytes, self)))
    }

    async fn read(&mut self) -> Result<Bytes, Error> {
        loop {
            if let Some(body) = &mut self.stored {
                let piece = body.try_next().await.map_err(Error::storage)?;
                return piece.ok_or_else(|| Error::storage("the stored blob ended early"));
            }
            let (content, _) = self.flight.content().await?;
            match content {
                Content::Spool(spool) if spool.is_released(self.range.start) => {
                    let read = Box::pin(self.catch_up.read(&self.context, &self.flight, &spool, self.range));
                    if let Some(bytes) = read.await? {
                        return Ok(bytes);
                    }
                }
                Content::Spool(spool) => {
                    self.catch_up.close();
                    let read = self.read_spool(spool.clone()).await;
                    if read.is_ok() || !spool.is_released(self.range.start) {
                        return read;
                    }
                }
                Content::Stored(row) => {
                    self.catch_up.close();
                    let body = self.context.registry.blobs().read(self.flight.digest, row, self.range).await;
                    self.stored = Some(body.map_err(Error::storage)?);
                }
            }
        }
    }

    async fn read_spool(&mut self, mut spool: SpoolReader) -> Result<Bytes, Error> {
        let ByteRange { start, end } = self.range;
        let unverified_end = end.saturating_sub(WITHHELD_BYTES);
        let end = tokio::select! {
            biased;
            verified = self.flight.verified() => verified.map(|()| end)?,
            Some(written) = spool.wait_beyond(start), if start < unverified_end => written.min(unverified_end),
        };
        let piece = self.context.store.read_spool(&spool, ByteRange { start, end }).await.map_err(Error::storage)?;
        if start == 0 {
            self.flight.keep_head(&piece);
        }
        Ok(piece)
    }
}
