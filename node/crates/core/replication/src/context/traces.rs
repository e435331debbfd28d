//! Remembers which trace pushed a blob, so that other members can add their fetches to that trace.
//!
//! A member learns of a blob from the replicated state, which holds nothing of tracing. The holder therefore names the
//! trace in the metadata of its response to a read. Nodes that do not trace ignore it.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use domain::Digest;
use itertools::Itertools as _;
use parking_lot::Mutex;
use runtime::clock::{self, Instant};
use runtime::trace::{self, SpanContext};
use tonic::Response;

/// Holds comma-separated `INDEX=TRACEPARENT` items. `INDEX` is the position of the digest in the request.
const METADATA_KEY: &str = "longshore-blob-traces";
/// Keeps the metadata below 8 KiB, half of the limit for all headers.
const ITEMS_MAX: usize = 128;
const BLOBS_MAX: usize = 4096;
/// A fetch that starts later is no longer part of the push.
const AGE_MAX: Duration = Duration::from_mins(10);

#[derive(Default)]
pub(crate) struct BlobTraces(Mutex<Table>);

#[derive(Default)]
struct Table {
    spans: HashMap<Digest, (SpanContext, Instant)>,
    oldest_first: VecDeque<Digest>,
}

impl BlobTraces {
    pub(crate) fn insert(&self, digest: Digest, span: SpanContext) {
        let mut table = self.0.lock();
        if table.spans.insert(digest, (span, clock::now())).is_none() {
            table.oldest_first.push_back(digest);
        }
        if table.spans.len() > BLOBS_MAX
            && let Some(oldest) = table.oldest_first.pop_front()
        {
            table.spans.remove(&oldest);
        }
    }

    /// The parent span for work on this blob that began `work_age` ago.
    pub(crate) fn get(&self, digest: &Digest, work_age: Duration) -> Option<SpanContext> {
        let (span, inserted) = *self.0.lock().spans.get(digest)?;
        (inserted.elapsed() < AGE_MAX + work_age).then_some(span)
    }

    /// Names the traces of the requested `digests` in a response to a peer.
    pub(crate) fn inject<T>(&self, digests: &[Digest], mut response: Response<T>) -> Response<T> {
        if trace::is_enabled() {
            let item = |(index, digest)| Some(format!("{index}={}", self.get(digest, Duration::ZERO)?));
            let items = digests.iter().enumerate().filter_map(item).take(ITEMS_MAX).join(",");
            if let Some(value) = items.parse().ok().filter(|_| !items.is_empty()) {
                response.metadata_mut().insert(METADATA_KEY, value);
            }
        }
        response
    }

    /// Remembers the traces that a peer's response names.
    pub(crate) fn extract<T>(&self, digests: &[Digest], response: &Response<T>) {
        let Some(items) = response.metadata().get(METADATA_KEY).filter(|_| trace::is_enabled()) else { return };
        let parse = |item: &str| {
            let (index, span) = item.split_once('=')?;
            Some((*digests.get(index.parse::<usize>().ok()?)?, SpanContext::parse(span)?))
        };
        for (digest, span) in items.to_str().unwrap_or_default().split(',').take(ITEMS_MAX).filter_map(parse) {
            self.insert(digest, span);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_table_evicts_oldest_blob() {
        let digest = |number: usize| Digest::Sha256(std::array::from_fn(|index| number.to_le_bytes()[index % 2]));
        let (traces, span) = (BlobTraces::default(), SpanContext::default());
        (0..=BLOBS_MAX).for_each(|number| traces.insert(digest(number), span));
        let found = [0, 1, BLOBS_MAX].map(|number| traces.get(&digest(number), Duration::ZERO));
        assert_eq!(found, [None, Some(span), Some(span)]);
    }
}
