//! Downloads one blob within the bandwidth limit. What has arrived is kept, so that the next attempt
//! continues there, also in a later pass or after a restart.

use std::sync::Arc;
use std::time::Duration;

use blobs::handle::{ByteStream, DownloadKey};
use domain::manifest::{Child, UNKNOWN_SIZE};
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use registry::ingest;
use registry::residency::Outside;

use super::listing::Repository;
use super::{Pass, SMALL_BYTES_MAX};
use crate::failure::{Failure, RetryBudget};
use crate::settings::Check;
use crate::source::BlobStream;

/// A smaller blob starts again.
const RESUMABLE_BYTES_MIN: u64 = 64 * 1024;
/// An attempt that adds this much does not count as a failure.
const PROGRESS_BYTES_MIN: u64 = 1024;

/// What one attempt has done.
#[derive(Default)]
struct Attempt {
    /// The bytes that it found. `None` if the download is not resumable.
    offset: Option<u64>,
    received: u64,
    /// The store passes on only the text of a stream's error.
    source_error: Option<Failure>,
    is_corrupt: bool,
}

impl Attempt {
    fn has_advanced(&self) -> bool {
        self.offset.is_some() && self.received >= PROGRESS_BYTES_MIN && self.source_error.is_some()
    }

    fn explain(&mut self, error: ingest::Error, child: &Child) -> Failure {
        self.is_corrupt = matches!(error, ingest::Error::Content { .. });
        match (self.source_error.clone(), error) {
            (Some(failure), _) => failure,
            // One blob that is too large for the disk, or claims to be, must not stop the others.
            (None, ingest::Error::Storage { detail }) if child.size > SMALL_BYTES_MAX => Failure::Permanent(detail),
            (None, error) => error.into(),
        }
    }
}

fn barred(outside: &Outside) -> Failure {
    Failure::Permanent(format!("{}; import this repository with a job of its own", outside.reason))
}

impl Pass {
    pub(super) async fn download(&self, repository: &Repository, child: &Child) -> Result<(), Failure> {
        if let Some(outside) = self.services.residency.outside(repository.target.as_str())? {
            return Err(barred(&outside));
        }
        if self.bandwidth.is_paused() && self.job.open_check() == Some(Check::ForceFinish) {
            return Err(Failure::Outage("the bandwidth limit is 0".to_owned()));
        }
        let _slot = self.transfers.slots(child.size).acquire().await;
        let mut first_offset = None;
        let mut budget = None;
        loop {
            self.bandwidth.consume(0).await;
            let attempt: Arc<Mutex<Attempt>> = Arc::default();
            let result = tokio::select! {
                result = Box::pin(self.try_download(repository, child, &attempt)) => result,
                outside = self.services.residency.wait_until_outside(&repository.target) => Err(barred(&outside)),
            };
            let Err(failure) = result else { return Ok(()) };
            let attempt = std::mem::take(&mut *attempt.lock());
            first_offset = first_offset.or(attempt.offset);
            // A crash may have torn the bytes that were kept. They are deleted now.
            if attempt.is_corrupt && first_offset > Some(0) {
                return Err(Failure::Transient(failure.to_string()));
            }
            if attempt.has_advanced() {
                self.tally.lock().has_resumable_progress = true;
                budget = Some(RetryBudget::new(Duration::ZERO));
            }
            // Without any progress, the failure counts against the image.
            let Some(budget) = budget.as_mut() else { return Err(failure) };
            let Some(delay) = budget.next_delay(&failure) else {
                self.check_outage(&failure).await?;
                return Err(failure);
            };
            tokio::time::sleep(delay).await;
        }
    }

    async fn try_download(
        &self,
        repository: &Repository,
        child: &Child,
        attempt: &Arc<Mutex<Attempt>>,
    ) -> Result<(), Failure> {
        let ingester = &self.services.ingester;
        let explain = |error: ingest::Error| attempt.lock().explain(error, child);
        let size = Some(child.size).filter(|size| *size != UNKNOWN_SIZE);
        let mut partial = None;
        if let Some(size) = size.filter(|size| *size >= RESUMABLE_BYTES_MIN) {
            // Each job has its own files, because the bytes of one source prove nothing about another.
            let key = DownloadKey { owner: self.job.row.created.0, digest: child.digest };
            partial = Some(ingester.store().resume_spool(key, size).await.map_err(|error| explain(error.into()))?);
        }
        let offset = partial.as_ref().map(|spool| spool.length());
        attempt.lock().offset = offset;
        let offset = offset.unwrap_or(0);
        let source = &repository.source;
        let body = self.request(&|| self.source.blob(source, &child.digest, offset)).await?;
        let body = self.meter(body, attempt.clone());
        let stored = ingester.store_blob(self.origin(None), &repository.target, child.digest, size, partial, body);
        let size = stored.await.map_err(explain)?;
        let counts = &mut self.tally.lock().counts;
        counts.blobs += 1;
        counts.bytes += size;
        Ok(())
    }

    /// Each piece is passed on before the wait that pays for it, so that nothing that has arrived is lost.
    fn meter(&self, body: BlobStream, attempt: Arc<Mutex<Attempt>>) -> ByteStream<String> {
        let limited = stream::unfold((body, self.bandwidth.clone(), 0), |(mut body, bandwidth, unpaid)| async move {
            bandwidth.consume(unpaid).await;
            let piece = body.next().await?;
            let length = piece.as_ref().map_or(0, |bytes| bytes.len() as u64);
            Some((piece, (body, bandwidth, length)))
        });
        let tally = self.tally.clone();
        Box::pin(limited.map(move |piece| {
            let mut attempt = attempt.lock();
            let bytes = piece.map_err(|error| attempt.source_error.insert(error).to_string())?;
            attempt.received += bytes.len() as u64;
            tally.lock().bytes_received += bytes.len() as u64;
            Ok(bytes)
        }))
    }
}
