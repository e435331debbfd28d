//! Keys and row encodings for events and webhooks.

use domain::event::{Format, Kind, Kinds, Position};
use domain::{MemberId, Network, NodeId, RegionId, RepositoryName, Revision, Tag};

use super::Error;
use super::read::ReadState;
use super::space::{self, KeyBuilder, Space};
use crate::codec::{DecodeError, Field, Reader, Row, Writer, impl_row};
use crate::level::{DEFAULT_EVENT_AGE_MS_MAX, DEFAULT_EVENTS_MAX};
use crate::rows::{
    Attempt, Deliveries, DeliveryProgress, Egress, EventData, EventLog, EventOrigin, Subscription, Webhook,
};

pub(crate) fn events_key(revision: Revision) -> Vec<u8> {
    KeyBuilder::new(Space::Events).u64(revision.0).build()
}

pub(crate) fn webhook_key(name: &str) -> Vec<u8> {
    KeyBuilder::new(Space::Webhooks).raw(name.as_bytes()).build()
}

/// The row has the kinds that team webhooks subscribe to under this prefix, which is never empty.
pub(crate) fn team_kinds_key(prefix: &str) -> Vec<u8> {
    KeyBuilder::new(Space::EventLog).raw(prefix.as_bytes()).build()
}

pub(crate) fn deliveries_key(name: &str) -> Vec<u8> {
    KeyBuilder::new(Space::Deliveries).raw(name.as_bytes()).build()
}

pub(crate) fn pending_tags_prefix(member: MemberId) -> Vec<u8> {
    KeyBuilder::new(Space::PendingTags).member(member).build()
}

pub(crate) fn pending_tag_key(member: MemberId, repository: &RepositoryName, tag: &Tag) -> Vec<u8> {
    KeyBuilder::new(Space::PendingTags).member(member).repository(repository).tag(tag).build()
}

pub(crate) fn tag_scan_key(member: MemberId) -> Vec<u8> {
    KeyBuilder::new(Space::TagScans).member(member).build()
}

pub(crate) fn event_log(state: &impl ReadState) -> Result<EventLog, Error> {
    Ok(state.row(&space::root(Space::EventLog))?.unwrap_or(EventLog {
        events_max: DEFAULT_EVENTS_MAX,
        age_ms_max: DEFAULT_EVENT_AGE_MS_MAX,
        kinds: Kinds::DEFAULT,
        ..EventLog::default()
    }))
}

/// Returns the first event row after `revision`.
pub(crate) fn events_after(state: &impl ReadState, revision: Revision) -> Result<Option<(Revision, EventsRow)>, Error> {
    Ok(state.list(&space::root(Space::Events), Some(events_key(revision)), 1)?.pop())
}

pub(crate) fn webhooks(state: &impl ReadState) -> Result<Vec<(String, Webhook)>, Error> {
    state.all(Space::Webhooks)
}

/// All events of one log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EventsRow {
    /// Number of events written before this row.
    pub(crate) earlier: u64,
    pub(crate) origin: EventOrigin,
    pub(crate) events: Vec<EventData>,
}

impl Field for EventData {
    fn write_field(&self, writer: &mut Writer) {
        let EventData { kind, repository, tag, digest, media_type, size, previous, name, is_tagged, is_backfill } =
            self;
        writer.u8(*kind as u8);
        writer.option(repository.as_ref().map(RepositoryName::as_str), Writer::str);
        writer.option(tag.as_ref().map(Tag::as_str), Writer::str);
        writer.option(digest.as_ref(), Writer::digest);
        writer.str(media_type);
        writer.option(*size, Writer::u64);
        writer.option(previous.as_ref(), Writer::digest);
        writer.str(name);
        writer.u8(u8::from(*is_tagged) | u8::from(*is_backfill) << 1);
    }

    fn read_field(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let event = EventData {
            kind: Kind::from_ordinal(reader.u8()?.into()).ok_or(DecodeError("unknown event kind"))?,
            repository: reader.option(RepositoryName::read_field)?,
            tag: reader.option(|reader| Tag::parse(reader.str()?).map_err(|_| DecodeError("tag is malformed")))?,
            digest: reader.option(Reader::digest)?,
            media_type: reader.string()?,
            size: reader.option(Reader::u64)?,
            previous: reader.option(Reader::digest)?,
            name: reader.string()?,
            is_tagged: false,
            is_backfill: false,
        };
        match reader.u8()? {
            flags @ 0..4 => Ok(EventData { is_tagged: flags & 1 != 0, is_backfill: flags & 2 != 0, ..event }),
            _ => Err(DecodeError("event has unknown flags")),
        }
    }
}

impl_row!(EventsRow { earlier, origin, events });
impl_row!(EventOrigin { incarnation, at_ms, actor, region, address, request });

impl_row!(EventLog { events_max, age_ms_max, written, retained, kinds, subscribed, dropped, newest, recoveries });

impl Row for Webhook {
    /// Version 2 has the same fields, and skips backfill events. Version 3 is a team's, and appends `skip_backfill`.
    fn version(&self) -> u8 {
        match self.subscription {
            Subscription { belongs_to_team: true, .. } => 3,
            Subscription { skip_backfill: true, .. } => 2,
            Subscription { .. } => 1,
        }
    }

    fn read_version_2(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut webhook = Self::read(reader)?;
        webhook.subscription.skip_backfill = true;
        Ok(webhook)
    }

    fn read_version_3(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut webhook = Self::read(reader)?;
        webhook.subscription.skip_backfill = reader.bool()?;
        webhook.subscription.belongs_to_team = true;
        Ok(webhook)
    }

    fn write(&self, writer: &mut Writer) {
        let Webhook { subscription, changed, is_paused, owner, fence } = self;
        let Subscription {
            receiver,
            sealed,
            format,
            kinds,
            prefix,
            tags,
            region,
            timeout_ms,
            threshold,
            backoff_ms,
            skip_backfill,
            belongs_to_team,
        } = subscription;
        writer.str(receiver);
        writer.bytes(sealed);
        writer.u8(*format as u8);
        writer.u32(kinds.0);
        writer.str(prefix);
        writer.list(tags, |writer, glob| writer.str(glob));
        writer.option(region.map(|region| region.0), Writer::u32);
        writer.u64(*timeout_ms);
        writer.u32(*threshold);
        writer.u64(*backoff_ms);
        writer.u64(changed.0);
        writer.bool(*is_paused);
        writer.option(owner.map(|node| node.0), Writer::u64);
        writer.u64(fence.0);
        if *belongs_to_team {
            writer.bool(*skip_backfill);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let subscription = Subscription {
            receiver: reader.string()?,
            sealed: reader.bytes()?.to_vec(),
            format: Format::from_ordinal(reader.u8()?.into()).ok_or(DecodeError("unknown webhook format"))?,
            kinds: Kinds(reader.u32()?),
            prefix: reader.string()?,
            tags: reader.list(Reader::string)?,
            region: reader.option(Reader::u32)?.map(RegionId),
            timeout_ms: reader.u64()?,
            threshold: reader.u32()?,
            backoff_ms: reader.u64()?,
            skip_backfill: false,
            belongs_to_team: false,
        };
        Ok(Webhook {
            subscription,
            changed: reader.revision()?,
            is_paused: reader.bool()?,
            owner: reader.option(Reader::u64)?.map(NodeId),
            fence: reader.revision()?,
        })
    }
}

impl_row!(Attempt { position, at_ms, took_ms, result });

impl Row for Deliveries {
    fn version(&self) -> u8 {
        if self.progress.gaps > 0 { 2 } else { 1 }
    }

    fn read_version_2(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut row = Self::read(reader)?;
        row.progress.gaps = reader.u64()?;
        Ok(row)
    }

    fn write(&self, writer: &mut Writer) {
        let Deliveries {
            progress: DeliveryProgress { cursor, done, dead_lettered, redeliver, delivered, failed, gaps },
            attempts,
        } = self;
        cursor.write(writer);
        for positions in [done, dead_lettered, redeliver] {
            positions.write_field(writer);
        }
        writer.u64(*delivered);
        writer.u64(*failed);
        attempts.write_field(writer);
        if *gaps > 0 {
            writer.u64(*gaps);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let progress = DeliveryProgress {
            cursor: Position::read(reader)?,
            done: reader.list(Position::read)?,
            dead_lettered: reader.list(Position::read)?,
            redeliver: reader.list(Position::read)?,
            delivered: reader.u64()?,
            failed: reader.u64()?,
            gaps: 0,
        };
        Ok(Deliveries { progress, attempts: reader.list(Attempt::read)? })
    }
}

impl Row for Egress {
    fn write(&self, writer: &mut Writer) {
        let Egress { networks, ports, plain } = self;
        writer.list(networks, |writer, network| {
            let (first, length) = network.parts();
            writer.raw(&first.to_be_bytes());
            writer.u8(length);
        });
        writer.list(ports, |writer, port| writer.raw(&port.to_be_bytes()));
        writer.bool(*plain);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let networks = reader.list(|reader| {
            Network::from_parts(u128::from_be_bytes(reader.array()?), reader.u8()?)
                .ok_or(DecodeError("network is malformed"))
        })?;
        let ports = reader.list(|reader| reader.array().map(u16::from_be_bytes))?;
        Ok(Egress { networks, ports, plain: reader.bool()? })
    }
}

/// A tag whose image a member has yet to report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PendingTagRow {
    /// The revision at which the tag became pending.
    pub(crate) since: Revision,
    /// A sibling has reported the image, so this member's report causes no event.
    pub(crate) is_announced: bool,
}

impl PendingTagRow {
    pub(crate) fn new(since: Revision) -> Self {
        PendingTagRow { since, is_announced: false }
    }
}

impl Row for PendingTagRow {
    /// Version 2 has the same field, and means that the tag is announced.
    fn version(&self) -> u8 {
        if self.is_announced { 2 } else { 1 }
    }

    fn read_version_2(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(PendingTagRow { since: reader.revision()?, is_announced: true })
    }

    fn write(&self, writer: &mut Writer) {
        writer.u64(self.since.0);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        reader.revision().map(PendingTagRow::new)
    }
}

/// The progress of marking existing tags as pending in a member that has started a backfill.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TagScanRow {
    /// Revision at which the backfill started. Tags that moved later are already pending.
    pub(crate) since: Revision,
    /// Key of the last scanned tag.
    pub(crate) last: Option<Vec<u8>>,
}

impl_row!(TagScanRow { since, last });
