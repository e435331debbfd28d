//! Converts between this crate's types and the messages of `blobs.proto`. This module validates only the structure. The
//! contents are verified later against the replicated state.

use std::collections::BTreeSet;

use blobs::sketch::Cell;
use bytes::Bytes;
use domain::{ByteRange, Digest, NodeId, ReplicaId, limits};
use proto::blobs as wire;

use crate::model::config::CHUNK_BYTES;
use crate::model::findings::ReplicaCondition;
use crate::model::handoff::StoreCondition;
use crate::model::metadata::FetchProgress;
use crate::model::order::Supply;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed message: {0}")]
pub(crate) struct MalformedMessage(String);

pub(crate) fn malformed(detail: impl Into<String>) -> MalformedMessage {
    MalformedMessage(detail.into())
}

/// A request for bytes of one blob.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReadRequest {
    pub(crate) digest: Digest,
    /// Must be on a chunk boundary.
    pub(crate) start: u64,
    /// A chunk boundary or the end of the blob. Equal to `start` if no data is requested.
    pub(crate) end: u64,
    pub(crate) with_hashes: bool,
    /// The peer may serve the blob while it is still fetching it.
    pub(crate) relay: bool,
    /// Asks a sibling to get the blob for this node, if it has no replica.
    pub(crate) sibling: Option<SiblingRead>,
    /// The part of a one-chunk range that the caller needs.
    pub(crate) slice: Option<ByteRange>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SiblingRead {
    pub(crate) caller: NodeId,
    /// The sibling's fetch must not be throttled.
    pub(crate) is_urgent: bool,
    /// The sibling starts no fetch, and reads only the range.
    pub(crate) is_direct: bool,
}

pub(crate) fn digest(raw: &[u8]) -> Result<Digest, MalformedMessage> {
    Digest::from_key(raw).map_err(|error| malformed(error.to_string()))
}

pub(crate) fn digest_to_wire(digest: &Digest) -> Bytes {
    digest.to_key().into()
}

pub(crate) fn digests(raw: &[Bytes]) -> Result<Vec<Digest>, MalformedMessage> {
    if raw.len() > limits::REPORT_DIGESTS_MAX {
        return Err(malformed(format!("{} digests exceed the limit of {}", raw.len(), limits::REPORT_DIGESTS_MAX)));
    }
    raw.iter().map(|raw| digest(raw)).collect()
}

impl TryFrom<wire::ReadRequest> for ReadRequest {
    type Error = MalformedMessage;

    fn try_from(request: wire::ReadRequest) -> Result<Self, MalformedMessage> {
        let wire::ReadRequest { digest: raw, start, end, with_values: with_hashes, relay, sibling, slice, .. } =
            request;
        if !start.is_multiple_of(CHUNK_BYTES) || end < start {
            return Err(malformed(format!("range {start}..{end} is reversed or does not start on a chunk boundary")));
        }
        let sibling = sibling.map(|wire::SiblingRead { node, is_urgent, is_direct }| SiblingRead {
            caller: NodeId(node),
            is_urgent,
            is_direct,
        });
        let slice = slice.map(|wire::Slice { start, end }| ByteRange { start, end });
        if slice.is_some_and(|it| end - start > CHUNK_BYTES || it.start < start || it.end <= it.start || end < it.end) {
            return Err(malformed("a slice must be a part of one chunk"));
        }
        Ok(ReadRequest { digest: digest(&raw)?, start, end, with_hashes, relay, sibling, slice })
    }
}

impl From<ReadRequest> for wire::ReadRequest {
    fn from(ReadRequest { digest, start, end, with_hashes, relay, sibling, slice }: ReadRequest) -> Self {
        let sibling = sibling.map(|SiblingRead { caller, is_urgent, is_direct }| wire::SiblingRead {
            node: caller.0,
            is_urgent,
            is_direct,
        });
        let slice = slice.map(|ByteRange { start, end }| wire::Slice { start, end });
        let digest = digest_to_wire(&digest);
        wire::ReadRequest { digest, start, end, with_values: with_hashes, relay, sibling, slice, upload: Bytes::new() }
    }
}

/// Encodes a member's progress. Missing blobs are sent as indexes into `requested`.
pub(crate) fn encode_progress(requested: &[Digest], progress: &FetchProgress) -> wire::UrgeReply {
    let missing: BTreeSet<&Digest> = progress.missing.iter().collect();
    let indexes = (0u32..).zip(requested).filter(|(_, digest)| missing.contains(digest)).map(|(index, _)| index);
    wire::UrgeReply {
        received_bytes: progress.received,
        lacking: indexes.collect(),
        arrived_bytes: progress.arrived,
        store_fails: progress.store.is_failing,
        room_bytes: progress.store.usable_bytes,
    }
}

/// The inverse of [`encode_progress`].
pub(crate) fn decode_progress(requested: &[Digest], reply: wire::UrgeReply) -> Result<FetchProgress, MalformedMessage> {
    let wire::UrgeReply { received_bytes: received, lacking, arrived_bytes: arrived, store_fails, room_bytes } = reply;
    let digest = |position: &u32| {
        let digest = usize::try_from(*position).ok().and_then(|position| requested.get(position));
        digest.copied().ok_or_else(|| {
            malformed(format!("missing blob index {position} is out of range for {} digests", requested.len()))
        })
    };
    let missing: Vec<Digest> = lacking.iter().take(requested.len() + 1).map(digest).collect::<Result<_, _>>()?;
    Ok(FetchProgress {
        received,
        arrived,
        missing,
        store: StoreCondition { is_failing: store_fails, usable_bytes: room_bytes },
    })
}

/// The first message of a read response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) size: u64,
    pub(crate) copy: ReplicaId,
    pub(crate) hashes_bytes: u64,
}

impl TryFrom<wire::ReadHeader> for Header {
    type Error = MalformedMessage;

    fn try_from(header: wire::ReadHeader) -> Result<Self, MalformedMessage> {
        let wire::ReadHeader { size, copy, values_bytes: hashes_bytes } = header;
        let copy = ReplicaId::from_slice(&copy).ok_or_else(|| malformed("replica id is not 16 bytes"))?;
        Ok(Header { size, copy, hashes_bytes })
    }
}

impl From<Header> for wire::ReadHeader {
    fn from(Header { size, copy, hashes_bytes }: Header) -> Self {
        wire::ReadHeader { size, copy: Bytes::copy_from_slice(copy.as_bytes()), values_bytes: hashes_bytes }
    }
}

/// One message of a read response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    Header(Header),
    Hashes(Bytes),
    Data(Bytes),
    /// A sibling is alive, and still expects the next bytes.
    Waiting,
}

impl TryFrom<wire::ReadReply> for Part {
    type Error = MalformedMessage;

    fn try_from(reply: wire::ReadReply) -> Result<Self, MalformedMessage> {
        let wire::ReadReply { part } = reply;
        match part {
            Some(wire::read_reply::Part::Header(header)) => Ok(Part::Header(header.try_into()?)),
            Some(wire::read_reply::Part::Values(hashes)) => Ok(Part::Hashes(hashes)),
            Some(wire::read_reply::Part::Data(data)) => Ok(Part::Data(data)),
            Some(wire::read_reply::Part::Waiting(_)) => Ok(Part::Waiting),
            None => Err(malformed("empty read response")),
        }
    }
}

impl From<Part> for wire::ReadReply {
    fn from(part: Part) -> Self {
        let part = match part {
            Part::Header(header) => wire::read_reply::Part::Header(header.into()),
            Part::Hashes(hashes) => wire::read_reply::Part::Values(hashes),
            Part::Data(data) => wire::read_reply::Part::Data(data),
            Part::Waiting => wire::read_reply::Part::Waiting(true),
        };
        wire::ReadReply { part: Some(part) }
    }
}

/// The result for one blob of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SmallBlob {
    Data(Bytes),
    Absent,
    Corrupt,
    Busy,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SmallReply {
    pub(crate) digest: Digest,
    pub(crate) small: SmallBlob,
}

impl TryFrom<wire::ReadManyReply> for SmallReply {
    type Error = MalformedMessage;

    fn try_from(reply: wire::ReadManyReply) -> Result<Self, MalformedMessage> {
        let wire::ReadManyReply { digest: raw, outcome } = reply;
        let small = match outcome {
            Some(wire::read_many_reply::Outcome::Data(data)) => SmallBlob::Data(data),
            Some(wire::read_many_reply::Outcome::Problem(problem)) => match wire::Problem::try_from(problem) {
                Ok(wire::Problem::Absent) => SmallBlob::Absent,
                Ok(wire::Problem::Damaged) => SmallBlob::Corrupt,
                Ok(wire::Problem::Busy | wire::Problem::Unspecified) | Err(_) => SmallBlob::Busy,
            },
            None => return Err(malformed("batch response has no outcome")),
        };
        Ok(SmallReply { digest: digest(&raw)?, small })
    }
}

impl From<SmallReply> for wire::ReadManyReply {
    fn from(reply: SmallReply) -> Self {
        use wire::read_many_reply::Outcome;
        let SmallReply { digest, small } = reply;
        let outcome = match small {
            SmallBlob::Data(data) => Outcome::Data(data),
            SmallBlob::Absent => Outcome::Problem(wire::Problem::Absent.into()),
            SmallBlob::Corrupt => Outcome::Problem(wire::Problem::Damaged.into()),
            SmallBlob::Busy => Outcome::Problem(wire::Problem::Busy.into()),
        };
        wire::ReadManyReply { digest: digest_to_wire(&digest), outcome: Some(outcome) }
    }
}

/// The expected element count of a cell. Only the difference from it is sent, which encodes more compactly.
fn expected_count(elements: u64, index: usize) -> i64 {
    i64::try_from(elements.saturating_mul(2) / (index as u64 + 2)).unwrap_or(i64::MAX)
}

/// Encodes the cells that start at index `from`. `elements` is the size of the entire set.
pub(crate) fn cells_to_wire(session: u64, from: usize, elements: u64, cells: &[Cell]) -> wire::SketchReply {
    let surplus = (from..).zip(cells).map(|(index, cell)| cell.count - expected_count(elements, index));
    wire::SketchReply {
        session,
        from: u32::try_from(from).unwrap_or(u32::MAX),
        sums: cells.iter().flat_map(|cell| cell.sum.to_be_bytes()).collect::<Vec<u8>>().into(),
        checks: cells.iter().flat_map(|cell| cell.check.to_be_bytes()).collect::<Vec<u8>>().into(),
        elements,
        surplus: surplus.collect(),
    }
}

/// Returns the index of the first cell, and the cells.
pub(crate) fn cells_from_wire(reply: &wire::SketchReply) -> Result<(usize, Vec<Cell>), MalformedMessage> {
    let wire::SketchReply { session: _, from, sums, checks, elements, surplus } = reply;
    let ((sums, left), (checks, over)) = (sums.as_chunks::<16>(), checks.as_chunks::<4>());
    if !left.is_empty() || !over.is_empty() || sums.len() != checks.len() || sums.len() != surplus.len() {
        return Err(malformed("sketch fields have inconsistent lengths"));
    }
    let from = usize::try_from(*from).map_err(|_| malformed("sketch offset is out of range"))?;
    let cells = (from..).zip(sums.iter().zip(checks).zip(surplus)).map(|(index, ((sum, check), surplus))| Cell {
        sum: u128::from_be_bytes(*sum),
        check: u32::from_be_bytes(*check),
        count: surplus.saturating_add(expected_count(*elements, index)),
    });
    Ok((from, cells.collect()))
}

pub(crate) fn condition_to_wire(finding: ReplicaCondition) -> i32 {
    match finding {
        ReplicaCondition::Intact => wire::Finding::Whole,
        ReplicaCondition::Absent => wire::Finding::Absent,
        ReplicaCondition::Missing => wire::Finding::Missing,
        ReplicaCondition::Corrupt => wire::Finding::Damaged,
    }
    .into()
}

pub(crate) fn condition_from_wire(raw: i32) -> Result<ReplicaCondition, MalformedMessage> {
    match wire::Finding::try_from(raw) {
        Ok(wire::Finding::Whole) => Ok(ReplicaCondition::Intact),
        Ok(wire::Finding::Absent) => Ok(ReplicaCondition::Absent),
        Ok(wire::Finding::Missing) => Ok(ReplicaCondition::Missing),
        Ok(wire::Finding::Damaged) => Ok(ReplicaCondition::Corrupt),
        Ok(wire::Finding::Unspecified) | Err(_) => Err(malformed("unknown replica check result")),
    }
}

pub(crate) fn supply_to_wire(supply: Supply) -> i32 {
    match supply {
        Supply::Declined => wire::Supply::Declined,
        Supply::Nothing => wire::Supply::Nothing,
        Supply::Partial => wire::Supply::Partial,
        Supply::Arriving => wire::Supply::Arriving,
        Supply::Complete => wire::Supply::Complete,
    }
    .into()
}

pub(crate) fn supply_from_wire(raw: i32) -> Supply {
    match wire::Supply::try_from(raw) {
        Ok(wire::Supply::Declined) | Err(_) => Supply::Declined,
        Ok(wire::Supply::Nothing) => Supply::Nothing,
        Ok(wire::Supply::Partial) => Supply::Partial,
        Ok(wire::Supply::Arriving) => Supply::Arriving,
        Ok(wire::Supply::Complete) => Supply::Complete,
    }
}

/// The length of the data in a `Push` of a blob of this size: its bytes, or its chunk hashes if it has several chunks.
/// `None` above 32 GiB, where the hashes exceed one chunk.
pub(crate) fn push_bytes(size: u64) -> Option<u64> {
    [size, blobs::chunk_count(size) * 32].into_iter().find(|bytes| *bytes <= CHUNK_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_round_trip_compactly() {
        let mut sketch = blobs::sketch::Sketch::new(40);
        (0..100_000_u128)
            .for_each(|number| sketch.update(number.wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835), true));
        let reply = cells_to_wire(7, 8, 100_000, &sketch.cells()[8..]);
        assert_eq!(cells_from_wire(&reply), Ok((8, sketch.cells()[8..].to_vec())));
        let bytes = prost::Message::encoded_len(&reply);
        assert!(bytes < 32 * 23 + 20, "{bytes} bytes for 32 cells");
        assert!(cells_from_wire(&wire::SketchReply { surplus: vec![], ..reply }).is_err());
    }
}
