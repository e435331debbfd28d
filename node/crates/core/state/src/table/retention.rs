//! Row encodings for quotas, retention and the removal log.

use domain::{Digest, RepositoryName, Revision, Tag};

use crate::codec::{DecodeError, Field, Reader, Row, Writer, impl_row};
use crate::rows::{Quota, QuotaRow, Removal, RemovedItem, Retention, RetentionRow, Usage, UsageCursor};

impl_row!(UsageCursor { repository, last });

impl Row for QuotaRow {
    fn version(&self) -> u8 {
        if self.allowed.repositories.is_some() || self.used.repositories > 0 { 2 } else { 1 }
    }

    fn read_version_2(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut row = Self::read(reader)?;
        (row.allowed.repositories, row.used.repositories) = (reader.option(Reader::u64)?, reader.u64()?);
        Ok(row)
    }

    fn write(&self, writer: &mut Writer) {
        let QuotaRow { allowed: Quota { bytes, manifests, tags, repositories }, used, cursor } = self;
        for limit in [bytes, manifests, tags] {
            writer.option(*limit, Writer::u64);
        }
        let Usage { bytes, manifests, tags, repositories: _ } = used;
        for count in [bytes, manifests, tags] {
            writer.u64(*count);
        }
        cursor.write_field(writer);
        if self.version() == 2 {
            writer.option(*repositories, Writer::u64);
            writer.u64(used.repositories);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut limit = || reader.option(Reader::u64);
        let allowed = Quota { bytes: limit()?, manifests: limit()?, tags: limit()?, repositories: None };
        let used = Usage { bytes: reader.u64()?, manifests: reader.u64()?, tags: reader.u64()?, repositories: 0 };
        Ok(QuotaRow { allowed, used, cursor: reader.option(UsageCursor::read)? })
    }
}

/// Omits `size_bytes`, which version 2 of [`RetentionRow`] appends.
impl Row for Retention {
    fn write(&self, writer: &mut Writer) {
        let Retention { last, pushed_ms, pulled_ms, matching, untagged_ms, size_bytes: _ } = self;
        last.write_field(writer);
        pushed_ms.write_field(writer);
        pulled_ms.write_field(writer);
        matching.write_field(writer);
        untagged_ms.write_field(writer);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Retention {
            last: Field::read_field(reader)?,
            pushed_ms: Field::read_field(reader)?,
            pulled_ms: Field::read_field(reader)?,
            matching: Field::read_field(reader)?,
            untagged_ms: Field::read_field(reader)?,
            size_bytes: None,
        })
    }
}

impl Row for RetentionRow {
    fn version(&self) -> u8 {
        if self.retention.size_bytes.is_some() { 2 } else { 1 }
    }

    fn read_version_2(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut row = Self::read(reader)?;
        row.retention.size_bytes = Some(reader.u64()?);
        Ok(row)
    }

    fn write(&self, writer: &mut Writer) {
        self.retention.write(writer);
        self.pulls_tracked_since_ms.write_field(writer);
        if let Some(size_bytes) = self.retention.size_bytes {
            writer.u64(size_bytes);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(RetentionRow { retention: Retention::read(reader)?, pulls_tracked_since_ms: Field::read_field(reader)? })
    }
}

/// A timestamp in milliseconds of cluster time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TimestampRow(pub(crate) u64);

impl_row!(TimestampRow(_));

/// Extra retention state for a tag or manifest. Deleted when the tag moves or the item is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RenewalRow {
    /// The last push, even if it changed nothing.
    pub(crate) pushed: Revision,
    /// A signature or attestation tag whose image has been deleted since that push.
    pub(crate) is_orphaned: bool,
}

impl_row!(RenewalRow { pushed, is_orphaned });

/// An age sample: every revision up to `index` was applied at or before cluster time `time_ms`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AgeRow {
    pub(crate) index: Revision,
    pub(crate) time_ms: u64,
}

impl_row!(AgeRow { index, time_ms });

/// A removal log entry. `number` is a sequence number, which gives the log's length without counting rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RemovalRow {
    pub(crate) number: u64,
    pub(crate) at_ms: u64,
    pub(crate) removed: Vec<RemovedItem>,
    /// Only in version 2.
    pub(crate) is_eviction: bool,
}

impl RemovalRow {
    pub(crate) fn into_removal(self, revision: Revision) -> Removal {
        let RemovalRow { number: _, at_ms, removed, is_eviction } = self;
        Removal { revision, at_ms, removed, is_eviction }
    }
}

impl Field for RemovedItem {
    fn write_field(&self, writer: &mut Writer) {
        let write_common = |writer: &mut Writer, kind, repository: &RepositoryName, digest: &Digest| {
            writer.u8(kind);
            writer.str(repository.as_str());
            writer.digest(digest);
        };
        match self {
            RemovedItem::Tag(repository, tag, digest) => {
                write_common(writer, 1, repository, digest);
                writer.str(tag.as_str());
            }
            RemovedItem::Manifest(repository, digest) => write_common(writer, 2, repository, digest),
            RemovedItem::BlobEntry(repository, digest) => write_common(writer, 3, repository, digest),
            RemovedItem::Blob(digest, size) => {
                writer.u8(4);
                writer.digest(digest);
                writer.u64(*size);
            }
        }
    }

    fn read_field(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(match reader.u8()? {
            1 => {
                let (repository, digest) = (RepositoryName::read_field(reader)?, reader.digest()?);
                let tag = Tag::parse(reader.str()?).map_err(|_| DecodeError("tag is malformed"))?;
                RemovedItem::Tag(repository, tag, digest)
            }
            2 => RemovedItem::Manifest(RepositoryName::read_field(reader)?, reader.digest()?),
            3 => RemovedItem::BlobEntry(RepositoryName::read_field(reader)?, reader.digest()?),
            4 => RemovedItem::Blob(reader.digest()?, reader.u64()?),
            _ => return Err(DecodeError("unknown kind of removed item")),
        })
    }
}

impl Row for RemovalRow {
    fn version(&self) -> u8 {
        if self.is_eviction { 2 } else { 1 }
    }

    fn read_version_2(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let row = Self::read(reader)?;
        Ok(RemovalRow { is_eviction: reader.bool()?, ..row })
    }

    fn write(&self, writer: &mut Writer) {
        writer.u64(self.number);
        writer.u64(self.at_ms);
        self.removed.write_field(writer);
        if self.is_eviction {
            writer.bool(true);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(RemovalRow {
            number: reader.u64()?,
            at_ms: reader.u64()?,
            removed: Field::read_field(reader)?,
            is_eviction: false,
        })
    }
}
