//! Streams a flight's blob. Each reader has its own position in the file, so a slow one delays no other.

use std::sync::Arc;

use blobs::handle::{ByteStream, SpoolReader};
use bytes::Bytes;
use domain::ByteRange;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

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
        Ok::<_, Error>(match flight.content().await?.0 {
            Content::Stored(row) => {
                let body = context.registry.blobs().read(flight.digest, row, range).await.map_err(Error::storage)?;
                body.map_err(Error::storage).boxed()
            }
            Content::Spool(spool) => stream::try_unfold(Reader { context, flight, spool, range }, Reader::next).boxed(),
        })
    };
    stream::once(open).try_flatten().boxed()
}

struct Reader {
    context: Arc<Context>,
    flight: Arc<Flight>,
    spool: SpoolReader,
    /// What remains to be read.
    range: ByteRange,
}

impl Reader {
    async fn next(mut self) -> Result<Option<(Bytes, Self)>, Error> {
        let ByteRange { start, end } = self.range;
        if start >= end {
            return Ok(None);
        }
        let unverified_end = end.saturating_sub(WITHHELD_BYTES);
        let end = tokio::select! {
            biased;
            verified = self.flight.verified() => verified.map(|()| end)?,
            Some(written) = self.spool.wait_beyond(start), if start < unverified_end => written.min(unverified_end),
        };
        let bytes =
            self.context.store.read_spool(&self.spool, ByteRange { start, end }).await.map_err(Error::storage)?;
        self.range.start += bytes.len() as u64;
        Ok(Some((bytes, self)))
    }
}
