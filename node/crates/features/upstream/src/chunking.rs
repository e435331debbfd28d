//! Chooses the size of an upload's requests, and learns a registry's limit from its refusals. Does no I/O.
//!
//! A blob goes in one request if it can, because some registries refuse chunks.

use std::sync::atomic::{AtomicU64, Ordering};

use domain::units::format_size;

use crate::error::{Error, ErrorKind, Responder};

const CHUNK_BYTES_MAX: u64 = 16 * 1024 * 1024;
const CHUNK_BYTES_MIN: u64 = 4 * 1024;
/// A larger blob first tries larger chunks, in case the limit came from a single spurious refusal.
const CHUNKS_PREFERRED_MAX: u64 = 1000;
/// A request up to this size fits the socket buffers, so a proxy's 413 arrives before the connection breaks.
const BUFFERED_BYTES: u64 = 256 * 1024;
/// A registry may store each chunk as one part of an S3 multipart upload, which has at most this many.
const PARTS_MAX: u64 = 10_000;

fn chunk_bytes_max(blob_bytes: u64) -> u64 {
    blob_bytes.div_ceil(PARTS_MAX).next_power_of_two().max(CHUNK_BYTES_MAX)
}

/// The chunk size of a registry that refuses larger requests. Its uploads share it.
#[derive(Debug, Default)]
pub struct UploadLimit(AtomicU64);

impl UploadLimit {
    /// Zero means that no limit is known.
    pub fn new(bytes: u64) -> UploadLimit {
        UploadLimit(AtomicU64::new(bytes))
    }

    pub fn bytes(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// How one blob is sent.
#[derive(Default)]
pub(crate) struct Plan {
    size: u64,
    /// Equal to `size` for an upload in one request.
    pub(crate) request_bytes: u64,
    /// The registry's `OCI-Chunk-Min-Length`.
    chunk_bytes_min: u64,
    /// Why the upload in one request failed.
    whole_failure: Option<Error>,
    has_lost_connection: bool,
    has_changed: bool,
}

impl Plan {
    pub(crate) fn new(size: u64, limit: &UploadLimit, chunk_bytes_min: u64) -> Plan {
        let request_bytes = match limit.bytes() {
            0 => size,
            bytes => bytes.max((size / CHUNKS_PREFERRED_MAX).min(chunk_bytes_max(size))).max(chunk_bytes_min).min(size),
        };
        Plan { size, request_bytes, chunk_bytes_min, ..Plan::default() }
    }

    pub(crate) fn is_chunked(&self) -> bool {
        self.request_bytes < self.size
    }

    /// Prepares another attempt after one that failed with `accepted` bytes at the registry, or fails.
    pub(crate) fn adapt(&mut self, error: Error, accepted: u64) -> Result<(), Error> {
        if error.responder != Responder::Registry {
            return Err(error);
        }
        // GHCR answers a large chunk with 416.
        let is_too_large = error.status == Some(413) || (error.status == Some(416) && self.is_chunked());
        // A proxy that refuses a body, or that tires of waiting for it, may only close the connection.
        let is_lost = error.kind == ErrorKind::Unavailable
            && matches!(error.status, None | Some(408 | 502 | 504 | 524))
            && self.request_bytes > BUFFERED_BYTES;
        if accepted == 0 && is_lost && !self.has_lost_connection {
            self.has_lost_connection = true;
            return Ok(());
        }
        if accepted == 0 && (is_too_large || is_lost) {
            return self.shrink(error);
        }
        let is_refused = !error.is_retryable() || (accepted == 0 && matches!(error.status, Some(404 | 501)));
        if !self.is_chunked() || !is_refused {
            return Err(error);
        }
        if let Some(first) = self.whole_failure.take() {
            return Err(first.with_advice(&format!("an upload in chunks failed too: {error}")));
        }
        self.request_bytes = self.size;
        self.has_changed = true;
        Ok(())
    }

    fn shrink(&mut self, error: Error) -> Result<(), Error> {
        let smallest = self.chunk_bytes_min.max(if error.is_retryable() { BUFFERED_BYTES } else { CHUNK_BYTES_MIN });
        if self.request_bytes <= smallest {
            let size = format_size(self.request_bytes);
            return Err(error.with_advice(&format!("allow requests of {size} at the registry and its proxies")));
        }
        if !self.is_chunked() {
            self.whole_failure = Some(error);
        }
        // Limits are usually powers of two.
        let next = 1u64 << (self.request_bytes - 1).ilog2();
        self.request_bytes = next.min(chunk_bytes_max(self.size)).max(smallest);
        self.has_changed = true;
        Ok(())
    }

    /// Only a complete upload proves that the size of its requests was the cause of the refusals.
    pub(crate) fn record_success(&self, limit: &UploadLimit) {
        if !self.has_changed {
            return;
        }
        limit.0.store(if self.is_chunked() { self.request_bytes } else { 0 }, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1024 * 1024;

    fn refusal(status: u16) -> Error {
        Error { status: Some(status), ..Error::new(ErrorKind::Rejected, status) }
    }

    /// The request sizes that are tried while `respond` fails them, and the outcome.
    fn attempts(mut plan: Plan, respond: impl Fn(&Plan) -> Option<Error>) -> (Vec<u64>, Result<Plan, Error>) {
        let mut sizes = Vec::new();
        for _ in 0..50 {
            sizes.push(plan.request_bytes);
            let Some(error) = respond(&plan) else { return (sizes, Ok(plan)) };
            if let Err(error) = plan.adapt(error, 0) {
                return (sizes, Err(error));
            }
        }
        panic!("the attempts do not end: {sizes:?}");
    }

    #[test]
    fn chunks_shrink_to_the_limit_but_not_below_the_minimum() {
        let limit = UploadLimit::default();
        let respond = |plan: &Plan| (plan.request_bytes > 6 * MIB).then(|| refusal(413));
        let (sizes, plan) = attempts(Plan::new(100 * MIB, &limit, 5 * MIB), respond);
        assert_eq!(sizes, [100, 16, 8, 5].map(|size| size * MIB));
        plan.unwrap().record_success(&limit);
        assert_eq!(Plan::new(100 * MIB, &limit, 0).request_bytes, 5 * MIB);
        assert!(!Plan::new(5 * MIB, &limit, 0).is_chunked());
    }

    #[test]
    fn registry_that_refuses_every_size_gets_advice() {
        let (_, outcome) = attempts(Plan::new(100 * MIB, &UploadLimit::default(), 0), |_| Some(refusal(413)));
        assert!(outcome.err().unwrap().message.contains("allow requests of"));
    }

    #[test]
    fn second_lost_connection_counts_as_a_limit() {
        let respond = |plan: &Plan| (!plan.is_chunked()).then(|| Error::new(ErrorKind::Unavailable, "reset"));
        let (sizes, _) = attempts(Plan::new(30 * MIB, &UploadLimit::default(), 0), respond);
        assert_eq!(sizes, [30, 30, 16].map(|size| size * MIB));
    }

    #[test]
    fn limit_is_forgotten_when_chunks_are_refused() {
        let limit = UploadLimit::new(MIB);
        let (_, plan) = attempts(Plan::new(30 * MIB, &limit, 0), |plan| plan.is_chunked().then(|| refusal(405)));
        plan.unwrap().record_success(&limit);
        assert_eq!(limit.bytes(), 0);
    }

    #[test]
    fn refusal_of_both_ways_names_both() {
        let respond = |plan: &Plan| Some(refusal(if plan.is_chunked() { 405 } else { 413 }));
        let (_, outcome) = attempts(Plan::new(30 * MIB, &UploadLimit::new(MIB), 0), respond);
        assert_eq!(outcome.err().unwrap().message, "413; an upload in chunks failed too: 405");
    }

    #[test]
    fn chunks_of_the_largest_blob_fit_a_multipart_upload() {
        let respond = |plan: &Plan| (!plan.is_chunked()).then(|| refusal(413));
        let (sizes, _) = attempts(Plan::new(1 << 40, &UploadLimit::default(), 0), respond);
        assert_eq!(sizes, [1 << 40, 128 * MIB]);
        assert_eq!(Plan::new(1 << 40, &UploadLimit::new(16 * MIB), 0).request_bytes, 128 * MIB);
    }
}
