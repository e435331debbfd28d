//! Reads a byte range from one peer. A nearby peer gets a single request. A distant peer gets pipelined requests for
//! pieces, over several connections if needed: the kernel keeps only about 4 MB in flight per connection, which can be
//! less than the link's bandwidth-delay product.
//!
//! The number of connections follows the measured throughput, because extra ones would only fill network queues and
//! cause packet loss. All read-ahead shares one node-wide budget. An urgent read receives its first chunk before any
//! read-ahead starts.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use consensus::ChannelClass;
use domain::NodeId;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesOrdered;
use runtime::clock::{self, Instant};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::network::{self, RemoteRead, SourceError};
use super::wire::ReadRequest;
use crate::context::Context;
use crate::model::config::CHUNK_BYTES;

/// The size of one pipelined request.
const PIECE_BYTES: u64 = 2 * CHUNK_BYTES;
/// The node-wide read-ahead budget, in pieces.
pub(crate) const READ_AHEAD_MAX: usize = 16;
/// Enough outstanding pieces that a connection is never idle.
const PIECES_PER_CONNECTION: usize = 2;
/// A conservative estimate of what one TCP connection keeps in flight.
const CONNECTION_WINDOW_BYTES: f64 = 2.5e6;
/// The throughput assumed for an unmeasured link, in bytes per second.
pub(crate) const RATE_UNKNOWN: f64 = 20e6;
/// Requests are pipelined from this round-trip time upwards.
const DISTANT_RTT: Duration = Duration::from_millis(10);
/// The measured throughput is trusted only after this many bytes.
const WARMUP_BYTES: u64 = 16 * PIECE_BYTES;
/// The throughput is averaged over this many round trips.
const ROUND_TRIPS: u32 = 8;

/// A pending request. Resolves to the piece's offset and its stream.
type PendingPiece = BoxFuture<'static, (u64, Result<Piece, SourceError>)>;

/// The open stream of one piece.
struct Piece {
    read: RemoteRead,
    remaining: u64,
    _permit: Option<OwnedSemaphorePermit>,
}

pub(crate) struct RangeReader {
    context: Context,
    read_ahead: Arc<Semaphore>,
    node: NodeId,
    /// The part of the range that has not been requested yet.
    unrequested: ReadRequest,
    size: u64,
    /// `None` for a nearby peer, which gets one request for the entire range.
    round_trip: Option<Duration>,
    current: Piece,
    pending: FuturesOrdered<PendingPiece>,
    /// Set after a read-ahead request fails. Pieces are then requested one at a time.
    is_sequential: bool,
    opened: VecDeque<Piece>,
    pieces_requested: usize,
    throughput: ThroughputMeter,
    hints: ReadHints,
    /// The chunk hashes of the entire blob, if requested. Not verified yet.
    pub(crate) hashes: Bytes,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadHints {
    /// The peer's previous throughput in bytes per second.
    pub(crate) rate: f64,
    /// The latency of the first chunk matters.
    pub(crate) is_urgent: bool,
}

/// Starts a read and waits for the header and chunk hashes. `size` is the size of the entire blob.
pub(crate) async fn read(
    context: &Context,
    read_ahead: &Arc<Semaphore>,
    node: NodeId,
    request: ReadRequest,
    size: u64,
    hints: ReadHints,
) -> Result<RangeReader, SourceError> {
    let known_rtt = context.cluster.round_trip(node);
    let is_near = request.sibling.is_some() || known_rtt.is_some_and(|round_trip| round_trip < DISTANT_RTT);
    let end = if is_near { request.end } else { request.end.min(request.start + PIECE_BYTES) };
    let (first, started) = (ReadRequest { end, ..request }, clock::now());
    let mut read = network::read(context, (node, ChannelClass::Bulk), first, size).await?;
    // Without a measurement, use the latency of the first response.
    let round_trip = (!is_near).then(|| known_rtt.unwrap_or_else(|| started.elapsed()));
    let hashes = std::mem::take(&mut read.hashes);
    Ok(RangeReader {
        context: context.clone(),
        read_ahead: read_ahead.clone(),
        node,
        unrequested: ReadRequest { start: end, with_hashes: false, ..request },
        size,
        round_trip,
        current: Piece { read, remaining: end - request.start, _permit: None },
        pending: FuturesOrdered::new(),
        is_sequential: false,
        opened: VecDeque::new(),
        pieces_requested: 0,
        throughput: ThroughputMeter::new(clock::now()),
        hints,
        hashes,
    })
}

impl RangeReader {
    /// Reads the next `length` bytes, at most one chunk. A chunk never spans two pieces.
    pub(crate) async fn read_exact(&mut self, length: usize) -> Result<Bytes, SourceError> {
        self.fill_pipeline();
        while self.current.remaining == 0 {
            if let Some(piece) = self.opened.pop_front() {
                self.current = piece;
            } else if let Some((start, piece)) = self.pending.next().await {
                match piece {
                    Ok(piece) => self.current = piece,
                    Err(_) => self.disable_read_ahead(start),
                }
            } else {
                self.current = self.request_piece(None, 1).await.1?;
            }
        }
        let mut refused = None;
        let RangeReader { current, pending, opened, .. } = self;
        let bytes = {
            let mut reading = std::pin::pin!(current.read.read_exact(length));
            loop {
                // Read-ahead requests are sent only when their futures are polled.
                tokio::select! {
                    biased;
                    read = &mut reading => break read?,
                    Some((start, piece)) = pending.next(), if refused.is_none() => match piece {
                        Ok(piece) => opened.push_back(piece),
                        Err(_) => refused = Some(start),
                    },
                }
            }
        };
        if let Some(start) = refused {
            self.disable_read_ahead(start);
        }
        self.current.remaining -= length as u64;
        self.throughput.record(length as u64, clock::now(), self.round_trip.unwrap_or_default());
        Ok(bytes)
    }

    /// Ends the range after the pieces that have been requested, and returns that offset. `None` for a nearby peer.
    pub(crate) fn stop_requesting(&mut self) -> Option<u64> {
        self.unrequested.end = self.unrequested.start;
        self.round_trip.map(|_| self.unrequested.end)
    }

    /// Called when the peer refused or dropped a read-ahead request. Pieces from `start` onwards are requested again
    /// one at a time.
    fn disable_read_ahead(&mut self, start: u64) {
        self.is_sequential = true;
        self.pending = FuturesOrdered::new();
        self.unrequested.start = start;
    }

    /// Requests enough pieces to saturate the link, within the read-ahead budget.
    fn fill_pipeline(&mut self) {
        let Some(round_trip) = self.round_trip.filter(|_| !self.is_sequential) else { return };
        let ReadHints { rate, is_urgent } = self.hints;
        if is_urgent && self.throughput.bytes == 0 {
            return;
        }
        // TCP slow start takes several round trips to reach the link's speed.
        let is_warming_up = self.throughput.bytes < WARMUP_BYTES;
        let throughput = self.throughput.bytes_per_s();
        let connections = connections_needed(if is_warming_up { throughput.max(rate) } else { throughput }, round_trip);
        while self.unrequested.start < self.unrequested.end
            && self.pending.len() + self.opened.len() < PIECES_PER_CONNECTION * connections
        {
            let Ok(permit) = self.read_ahead.clone().try_acquire_owned() else { return };
            let piece = self.request_piece(Some(permit), connections);
            self.pending.push_back(piece);
        }
    }

    fn request_piece(&mut self, read_ahead: Option<OwnedSemaphorePermit>, connections: usize) -> PendingPiece {
        let end = self.unrequested.end.min(self.unrequested.start + PIECE_BYTES);
        let request = ReadRequest { end, ..self.unrequested };
        self.unrequested.start = end;
        self.pieces_requested += 1;
        let (context, node, size) = (self.context.clone(), self.node, self.size);
        let class = ChannelClass::bulk_connection(self.pieces_requested % connections);
        Box::pin(async move {
            let read = network::read(&context, (node, class), request, size).await;
            (request.start, read.map(|read| Piece { read, remaining: end - request.start, _permit: read_ahead }))
        })
    }
}

/// The connections needed for `rate` bytes per second.
fn connections_needed(rate: f64, round_trip: Duration) -> usize {
    let needed = (rate * round_trip.as_secs_f64() / CONNECTION_WINDOW_BYTES).ceil() as usize;
    needed.clamp(1, ChannelClass::BULK_CONNECTIONS)
}

/// Measures throughput over a sliding window.
struct ThroughputMeter {
    /// Cumulative byte counts with their times, oldest first.
    samples: VecDeque<(Instant, u64)>,
    bytes: u64,
}

impl ThroughputMeter {
    fn new(now: Instant) -> Self {
        ThroughputMeter { samples: VecDeque::from([(now, 0)]), bytes: 0 }
    }

    fn record(&mut self, bytes: u64, now: Instant, round_trip: Duration) {
        self.bytes += bytes;
        self.samples.push_back((now, self.bytes));
        let is_old = |(at, _): &(Instant, u64)| now.duration_since(*at) > round_trip * ROUND_TRIPS;
        while self.samples.len() > 2 && self.samples.get(1).is_some_and(is_old) {
            self.samples.pop_front();
        }
    }

    fn bytes_per_s(&self) -> f64 {
        let (Some((begin, before)), Some((end, after))) = (self.samples.front(), self.samples.back()) else {
            return 0.0;
        };
        let elapsed = end.duration_since(*begin).as_secs_f64();
        if elapsed > 0.0 { (after - before) as f64 / elapsed } else { 0.0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_scale_with_bandwidth_delay_product() {
        let connections = |megabytes: f64, ms| connections_needed(megabytes * 1e6, Duration::from_millis(ms));
        assert_eq!(
            [connections(0.0, 200), connections(10.0, 200), connections(30.0, 200), connections(125.0, 200)],
            [1, 1, 3, 4]
        );
        assert_eq!(connections(30.0, 80), 1);
    }

    #[test]
    fn throughput_covers_recent_round_trips() {
        let start = clock::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut throughput = ThroughputMeter::new(start);
        assert!(throughput.bytes_per_s() < 1.0);
        for ms in (100..=1_000).step_by(100) {
            throughput.record(1_000, at(ms), Duration::from_millis(10));
        }
        assert!((9_000.0..11_000.0).contains(&throughput.bytes_per_s()), "{}", throughput.bytes_per_s());
        for ms in 1_001..=1_200 {
            throughput.record(1_000, at(ms), Duration::from_millis(10));
        }
        assert!(throughput.bytes_per_s() > 900_000.0, "{}", throughput.bytes_per_s());
        assert!(throughput.samples.len() < 100, "old samples are dropped");
    }
}
