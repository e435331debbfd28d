//! Row encodings for cluster metadata, members, nodes, stores, policies and counters.

use domain::{
    AvailabilityZone, Boot, Coordinates, Digest, Durability, JoinAttemptId, MemberId, MemberName, NodeId, RegionId,
    RegionName, Revision,
};

use crate::codec::{DecodeError, Reader, Row, Writer, impl_row};
use crate::outcome::{Outcome, Refusal};
use crate::rows::{Decommission, MemberState, Meta, Policy, region_started_by};
use crate::wire;

impl_row!(Meta {
    cluster,
    incarnation,
    format_level,
    cluster_time_ms,
    dedup_horizon,
    next_member,
    next_node,
    mac_key,
    gc_grace_ms
});

/// The state hash, and the hashes recorded at the last ticks, newest last.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HashRow {
    pub(crate) hash: [u8; 32],
    pub(crate) recorded: Vec<(Revision, [u8; 32])>,
}

impl_row!(HashRow { hash, recorded });

/// The cluster time at a log index, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TimeMark(pub(crate) u64);

impl_row!(TimeMark(_));

/// The recorded outcome of a request, for deduplication.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RequestRow {
    pub(crate) revision: Revision,
    pub(crate) outcome: Outcome,
}

impl RequestRow {
    /// Returns the row for a request from the first release (cc11a46). It only has to block duplicates, because the
    /// process that awaited the outcome has exited.
    pub(crate) fn legacy(revision: Revision) -> Self {
        RequestRow { revision, outcome: Outcome::Refused(Refusal::TooOld) }
    }
}

impl Row for RequestRow {
    fn write(&self, writer: &mut Writer) {
        writer.u64(self.revision.0);
        writer.bytes(&wire::encode_outcome(&self.outcome));
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let revision = reader.revision()?;
        let bytes = bytes::Bytes::copy_from_slice(reader.bytes()?);
        let outcome = wire::decode_outcome(bytes).map_err(|_| DecodeError("recorded outcome is malformed"))?;
        Ok(RequestRow { revision, outcome })
    }
}

/// A blob count with its total size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BlobTotals {
    pub(crate) blobs: u64,
    pub(crate) bytes: u64,
}

impl BlobTotals {
    pub(crate) fn add(&mut self, bytes: u64) {
        self.blobs += 1;
        self.bytes += bytes;
    }

    pub(crate) fn subtract(&mut self, bytes: u64) {
        self.blobs = self.blobs.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    /// Like `subtract`, but never reduces the count to 0. Only a cursor that reaches the end may do that.
    pub(crate) fn subtract_leaving_one(&mut self, bytes: u64) {
        self.blobs = self.blobs.saturating_sub(1).max(self.blobs.min(1));
        self.bytes = self.bytes.saturating_sub(bytes);
    }
}

impl_row!(BlobTotals { blobs, bytes });

/// A member, without its counters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MemberRow {
    pub(crate) name: MemberName,
    pub(crate) location: Coordinates,
    pub(crate) public_url: String,
    pub(crate) state: MemberState,
    pub(crate) cordoned: bool,
    /// `None` if the member started its region, has that region's name, and has no zone.
    pub(crate) grouping: Option<Grouping>,
}

/// A member's region and zone. A region has no row of its own, so one read finds both a member and its region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Grouping {
    pub(crate) region: RegionId,
    pub(crate) region_name: RegionName,
    pub(crate) zone: Option<AvailabilityZone>,
}

impl MemberRow {
    /// `id` is the key of this row.
    pub(crate) fn region(&self, id: MemberId) -> RegionId {
        self.grouping.as_ref().map_or(region_started_by(id), |grouping| grouping.region)
    }

    pub(crate) fn region_name(&self) -> RegionName {
        self.grouping.as_ref().map_or_else(|| self.name.default_region(), |grouping| grouping.region_name.clone())
    }

    pub(crate) fn zone(&self) -> Option<AvailabilityZone> {
        self.grouping.as_ref()?.zone.clone()
    }

    /// Stores the grouping only if the row would not imply it, so that a cluster without siblings has no new encoding.
    pub(crate) fn grouped(self, id: MemberId, grouping: Grouping) -> MemberRow {
        let implied = Grouping { region: region_started_by(id), region_name: self.name.default_region(), zone: None };
        MemberRow { grouping: (grouping != implied).then_some(grouping), ..self }
    }
}

impl Row for MemberRow {
    fn version(&self) -> u8 {
        if self.grouping.is_some() { 2 } else { 1 }
    }

    fn read_version_2(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let row = Self::read(reader)?;
        let grouping = Grouping {
            region: RegionId(reader.u32()?),
            region_name: RegionName::parse(reader.str()?).map_err(|_| DecodeError("region name is malformed"))?,
            zone: reader.option(|reader| {
                AvailabilityZone::parse(reader.str()?).map_err(|_| DecodeError("zone is malformed"))
            })?,
        };
        Ok(MemberRow { grouping: Some(grouping), ..row })
    }

    fn write(&self, writer: &mut Writer) {
        let MemberRow { name, location, public_url, state, cordoned, grouping } = self;
        writer.str(name.as_str());
        writer.i32(location.latitude_micros);
        writer.i32(location.longitude_micros);
        writer.str(public_url);
        writer.u8(match state {
            MemberState::Joining => 1,
            MemberState::Backfilling => 2,
            MemberState::Ready => 3,
            MemberState::Leaving => 4,
        });
        writer.bool(*cordoned);
        if let Some(Grouping { region, region_name, zone }) = grouping {
            writer.u32(region.0);
            writer.str(region_name.as_str());
            writer.option(zone.as_ref().map(AvailabilityZone::as_str), Writer::str);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(MemberRow {
            name: MemberName::parse(reader.str()?).map_err(|_| DecodeError("member name is malformed"))?,
            location: Coordinates { latitude_micros: reader.i32()?, longitude_micros: reader.i32()? },
            public_url: reader.string()?,
            state: match reader.u8()? {
                1 => MemberState::Joining,
                2 => MemberState::Backfilling,
                3 => MemberState::Ready,
                4 => MemberState::Leaving,
                _ => return Err(DecodeError("unknown member state")),
            },
            cordoned: reader.bool()?,
            grouping: None,
        })
    }
}

/// A member's backlog and backfill counters. They have their own row because they change with every push.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberCounters {
    pub(crate) wanted: BlobTotals,
    pub(crate) cursor: Option<Digest>,
    pub(crate) remaining: BlobTotals,
    pub(crate) total: BlobTotals,
}

impl_row!(MemberCounters { wanted, cursor, remaining, total });

impl_row!(Decommission { next, unreachable });

/// Blobs behind the cursor of a decommission that became last replicas, and must be checked again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DeferredBlobsRow(pub(crate) Vec<Digest>);

impl_row!(DeferredBlobsRow(_));

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NodeRow {
    pub(crate) member: MemberId,
    pub(crate) peer_address: String,
    pub(crate) certificate: Vec<u8>,
    pub(crate) format_level_max: u32,
    pub(crate) removed: bool,
    pub(crate) join_attempt: JoinAttemptId,
}

impl_row!(NodeRow { member, peer_address, certificate, format_level_max, removed, join_attempt });

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoreRow {
    pub(crate) member: MemberId,
    pub(crate) node: NodeId,
    pub(crate) boot: Boot,
    pub(crate) open: bool,
}

impl_row!(StoreRow { member, node, boot, open });

impl Row for Policy {
    fn write(&self, writer: &mut Writer) {
        let Policy { durability, sparse, immutable_tags } = self;
        let (kind, count) = match durability {
            Durability::Local => (1, 0),
            Durability::Majority => (2, 0),
            Durability::All => (3, 0),
            Durability::AtLeast(count) => (4, *count),
        };
        writer.u8(kind);
        writer.u32(count);
        writer.bool(*sparse);
        writer.list(immutable_tags, |writer, glob| writer.str(glob));
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let durability = match (reader.u8()?, reader.u32()?) {
            (1, 0) => Durability::Local,
            (2, 0) => Durability::Majority,
            (3, 0) => Durability::All,
            (4, count) => Durability::AtLeast(count),
            _ => return Err(DecodeError("unknown durability")),
        };
        Ok(Policy { durability, sparse: reader.bool()?, immutable_tags: reader.list(Reader::string)? })
    }
}

/// An empty value, for rows where only the key matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Marker;

impl Row for Marker {
    fn write(&self, _: &mut Writer) {}

    fn read(_: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Marker)
    }
}
