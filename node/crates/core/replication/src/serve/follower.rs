//! Reads a fetch's staging file while it grows, for a sibling or for the next region of the relay chain.

use std::sync::Arc;
use std::time::Duration;

use blobs::handle::StagedReader;
use bytes::Bytes;
use domain::ByteRange;
use futures_util::{StreamExt as _, stream};
use tokio::time::timeout;
use tonic::Status;

use super::server_queue::Opened;
use crate::fetch::inflight::{FetchOutcome, FetchPath, InflightFetch, Subscription};
use crate::model::config::CHUNK_BYTES;
use crate::model::error::FetchError;
use crate::peers::wire::ReadRequest;

/// How often to look again for a blob, and to check that its fetch is still worth waiting for.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Tells the caller to get the blob elsewhere.
pub(super) fn decline(reason: impl std::fmt::Display) -> Status {
    Status::not_found(reason.to_string())
}

pub(super) struct Follower {
    pub(super) fetch: Arc<InflightFetch>,
    pub(super) subscription: Subscription,
    /// See [`crate::model::order::may_wait_for_follower`].
    pub(super) may_wait_for_follower: bool,
}

impl Follower {
    pub(super) fn has_failed_locally(&self) -> bool {
        matches!(self.subscription.state.borrow().outcome, Some(FetchOutcome::Failed(FetchError::Local { .. })))
    }

    /// Returns `None` if the fetch has completed and closed its file.
    pub(super) async fn wait_for_staging(&mut self) -> Result<Option<StagedReader>, Status> {
        loop {
            let state = self.subscription.state.borrow_and_update().clone();
            match (state.reader, state.outcome) {
                (_, Some(FetchOutcome::Failed(error))) => return Err(decline(error)),
                (None, None) => self.wait_for_change().await?,
                (reader, _) => return Ok(reader),
            }
        }
    }

    /// Returns how many bytes are staged, once that is more than `offset`.
    async fn wait_beyond(&mut self, offset: u64) -> Result<u64, Status> {
        loop {
            let (written, has_ended) = {
                let state = self.subscription.state.borrow_and_update();
                (state.written, state.outcome.is_some())
            };
            if written > offset {
                return Ok(written);
            }
            if has_ended {
                return Err(decline("its fetch has failed"));
            }
            self.wait_for_change().await?;
        }
    }

    /// Needs no deadline, because the fetch has its own.
    async fn wait_for_change(&mut self) -> Result<(), Status> {
        if self.fetch.is_failing() {
            return Err(decline("it cannot reach the blob's holders"));
        }
        if self.fetch.path() == FetchPath::SiblingFetch && !self.may_wait_for_follower {
            return Err(decline("it is waiting for a sibling itself"));
        }
        drop(timeout(POLL_INTERVAL, self.subscription.state.changed()).await);
        Ok(())
    }

    pub(super) fn open(self, staged: StagedReader, request: &ReadRequest) -> Opened {
        let size = self.fetch.blob.size;
        let hashes = if request.with_hashes { staged.chunk_hashes() } else { Bytes::new() };
        let range = ByteRange { start: request.start, end: request.end };
        let pieces = stream::try_unfold((self, staged, range), |(mut follower, staged, range)| async move {
            if range.start >= range.end {
                return Ok(None);
            }
            let written = follower.wait_beyond(range.start).await?;
            let end = ((range.start / CHUNK_BYTES + 1) * CHUNK_BYTES).min(written).min(range.end);
            let bytes = staged.read(ByteRange { end, ..range }).await.map_err(decline)?;
            Ok::<_, Status>(Some((bytes, (follower, staged, ByteRange { start: end, ..range }))))
        });
        Opened { size, hashes, body: pieces.boxed() }
    }
}
