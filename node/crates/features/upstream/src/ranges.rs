//! Downloads a blob from a distant Longshore cluster as parallel ranges, because one connection cannot fill a long or
//! lossy link. Other registries get one connection for each blob.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use boxed::boxed;
use bytes::Bytes;
use domain::{Digest, RepositoryName};
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, FuturesOrdered, StreamExt as _, TryStreamExt as _};
use runtime::clock::{self, Instant};
use tokio::sync::OwnedSemaphorePermit;

use crate::blob::Blob;
use crate::client::{Client, RANGES_MAX};
use crate::error::{Error, ErrorKind};

/// A registry counts as distant if its fastest response took this long.
const DISTANT_RESPONSE: Duration = Duration::from_millis(20);
const RANGE_BYTES_MIN: u64 = 256 << 10;
const RANGE_BYTES_MAX: u64 = 2 << 20;
/// Below this many bytes per second, the link itself is slow, and further connections would time out.
const RATE_MIN: f64 = 32e3;

/// How many ranges run concurrently, and how long they are. Does no I/O.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Plan {
    ranges: usize,
    range_bytes: u64,
    best_rate: f64,
}

impl Plan {
    const FIRST: Plan = Plan { ranges: 1, range_bytes: RANGE_BYTES_MIN, best_rate: 0.0 };

    /// Adds ranges while the rate grows. Together they cover two seconds, so they also follow a bandwidth limit.
    fn after(self, rate: f64) -> Plan {
        let has_gained = rate > self.best_rate * 1.1 && rate >= RATE_MIN;
        let ranges = if has_gained { (self.ranges * 2).clamp(8, RANGES_MAX) } else { self.ranges };
        let range_bytes = (rate as u64 * 2 / ranges as u64).clamp(RANGE_BYTES_MIN, RANGE_BYTES_MAX);
        Plan { ranges, range_bytes, best_rate: self.best_rate.max(rate) }
    }
}

type Pieces = BoxStream<'static, Result<Bytes, Error>>;

impl Client {
    /// Like [`Client::get_blob_unverified`], for an edge site.
    #[boxed]
    pub async fn get_blob_in_ranges(&self, name: &RepositoryName, digest: &Digest, offset: u64) -> Result<Blob, Error> {
        if !self.0.is_longshore.load(Ordering::Relaxed) || *self.0.fastest_response.lock() < DISTANT_RESPONSE {
            return self.get_blob_unverified(name, digest, None, offset).await;
        }
        let started = clock::now();
        let first = self.get_blob_range(name, digest, offset..offset + RANGE_BYTES_MIN).await?;
        // A proxy may ignore ranges.
        let Some(Blob { size: Some(size), body: first }) = first else {
            return self.get_blob_unverified(name, digest, None, offset).await;
        };
        self.count(|counters| counters.blob_gets += 1);
        let download = RangeDownload {
            client: self.clone(),
            name: name.clone(),
            digest: *digest,
            unrequested: offset + RANGE_BYTES_MIN..size,
            current: first,
            permit: None,
            pending: FuturesOrdered::new(),
            plan: Plan::FIRST,
            measured_since: started,
            measured_bytes: 0,
        };
        let body = stream::try_unfold(download, |mut it| async { Ok(it.next().await?.map(|piece| (piece, it))) });
        Ok(Blob { size: Some(size), body: body.boxed() })
    }
}

struct RangeDownload {
    client: Client,
    name: RepositoryName,
    digest: Digest,
    unrequested: Range<u64>,
    current: Pieces,
    /// Covers the memory of `current`.
    permit: Option<OwnedSemaphorePermit>,
    pending: FuturesOrdered<BoxFuture<'static, (Pieces, Option<OwnedSemaphorePermit>)>>,
    plan: Plan,
    measured_since: Instant,
    measured_bytes: u64,
}

impl RangeDownload {
    async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        loop {
            if let Some(piece) = self.current.try_next().await? {
                self.measured_bytes += piece.len() as u64;
                return Ok(Some(piece));
            }
            if self.measured_bytes >= self.plan.ranges as u64 * self.plan.range_bytes {
                let elapsed = std::mem::replace(&mut self.measured_since, clock::now()).elapsed();
                let bytes = std::mem::take(&mut self.measured_bytes);
                self.plan = self.plan.after(bytes as f64 / elapsed.as_secs_f64().max(0.001));
            }
            self.permit = None;
            self.request_ranges();
            let Some(range) = self.pending.next().await else { return Ok(None) };
            (self.current, self.permit) = range;
        }
    }

    fn request_ranges(&mut self) {
        while !self.unrequested.is_empty() && self.pending.len() < self.plan.ranges {
            let permit = Arc::clone(&self.client.0.range_permits).try_acquire_owned().ok();
            if permit.is_none() && !self.pending.is_empty() {
                return;
            }
            let start = self.unrequested.start;
            self.unrequested.start = self.unrequested.end.min(start + self.plan.range_bytes);
            let reading = read(self.client.clone(), self.name.clone(), self.digest, start..self.unrequested.start);
            self.pending.push_back(Box::pin(async move { (reading.await, permit) }));
        }
    }
}

/// Reads a range into memory. An error follows the bytes that arrived before it, so that a retry need not repeat them.
async fn read(client: Client, name: RepositoryName, digest: Digest, range: Range<u64>) -> Pieces {
    let mut bytes = Vec::with_capacity((range.end - range.start) as usize);
    let reading = async {
        let ignored =
            || Error::new(ErrorKind::Unavailable, format!("{} ignored a range of blob {digest}", client.url()));
        let mut body = client.get_blob_range(&name, &digest, range).await?.ok_or_else(ignored)?.body;
        while let Some(piece) = body.try_next().await? {
            bytes.extend_from_slice(&piece);
        }
        Ok(())
    };
    let error = reading.await.err();
    stream::iter((!bytes.is_empty()).then(|| Ok(bytes.into())).into_iter().chain(error.map(Err))).boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The final number of ranges, for these rates of one connection and of the link.
    fn ranges(connection: f64, link: f64) -> usize {
        (0..20).fold(Plan::FIRST, |plan, _| plan.after((plan.ranges as f64 * connection).min(link))).ranges
    }

    #[test]
    fn ranges_are_added_only_while_they_raise_the_rate() {
        assert_eq!(ranges(1e6, 1e9), RANGES_MAX);
        assert_eq!(ranges(1e6, 1e6), 8);
        assert_eq!(ranges(1e6, 8e3), 1);
    }
}
