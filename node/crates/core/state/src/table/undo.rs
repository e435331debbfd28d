//! The rows that make a restore from the trash exact.

use domain::{Digest, RepositoryName, Revision};

use super::Error;
use super::policy::ReadPolicies as _;
use super::read::ReadState;
use super::remote::LastUse;
use super::retention::{RenewalRow, TimestampRow};
use super::space::{KeyBuilder, Space};
use super::trash::Item;
use crate::codec::{DecodeError, Field, Reader, Row, Writer, impl_row};
use crate::rows::{DeletionRules, TagRow};

/// The rows that were deleted with a trashed item. Items that were deleted below `SAFETY_LEVEL` have none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct UndoRow {
    /// Retention or eviction deleted the item.
    pub(crate) is_automatic: bool,
    /// One command deleted everything that its user meant. Registry clients delete an image part by part.
    pub(crate) is_whole: bool,
    pub(crate) tag: Option<TagRow>,
    pub(crate) renewal: Option<RenewalRow>,
    pub(crate) pulled: Option<TimestampRow>,
    pub(crate) untagged: Option<TimestampRow>,
    pub(crate) last_use: Option<LastUse>,
    pub(crate) hold: Option<Hold>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RestoredRow {
    pub(crate) revision: Revision,
    pub(crate) hold: Option<Hold>,
}

/// Makes retention and eviction skip a manifest and its tags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Hold {
    /// Cluster time.
    pub(crate) until_ms: u64,
    /// See [`fingerprint`]. The hold does not apply to other rules.
    pub(crate) rules: [u8; 32],
}

impl UndoRow {
    fn read_with(
        reader: &mut Reader<'_>,
        read_tag: fn(&mut Reader<'_>) -> Result<TagRow, DecodeError>,
    ) -> Result<Self, DecodeError> {
        Ok(UndoRow {
            is_automatic: reader.bool()?,
            is_whole: reader.bool()?,
            tag: reader.option(read_tag)?,
            renewal: Field::read_field(reader)?,
            pulled: Field::read_field(reader)?,
            untagged: Field::read_field(reader)?,
            last_use: Field::read_field(reader)?,
            hold: Field::read_field(reader)?,
        })
    }
}

impl Row for UndoRow {
    /// That of the tag's row.
    fn version(&self) -> u8 {
        self.tag.as_ref().map_or(1, TagRow::version)
    }

    fn read_version_2(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        UndoRow::read_with(reader, TagRow::read_version_2)
    }

    fn write(&self, writer: &mut Writer) {
        writer.bool(self.is_automatic);
        writer.bool(self.is_whole);
        self.tag.write_field(writer);
        self.renewal.write_field(writer);
        self.pulled.write_field(writer);
        self.untagged.write_field(writer);
        self.last_use.write_field(writer);
        self.hold.write_field(writer);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        UndoRow::read_with(reader, TagRow::read)
    }
}

impl_row!(RestoredRow { revision, hold });
impl_row!(Hold { until_ms, rules });

pub(crate) fn undo_key(repository: &RepositoryName, item: &Item) -> Vec<u8> {
    item.append_to(KeyBuilder::new(Space::TrashUndo).repository(repository))
}

pub(crate) fn restored_key(repository: &RepositoryName, digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::Restored).repository(repository).digest(digest).build()
}

pub(crate) fn last_restore(
    state: &impl ReadState,
    repository: &RepositoryName,
    digest: &Digest,
) -> Result<RestoredRow, Error> {
    Ok(state.row(&restored_key(repository, digest))?.unwrap_or_default())
}

pub(crate) fn is_held(state: &impl ReadState, repository: &RepositoryName, digest: &Digest) -> Result<bool, Error> {
    let Some(hold) = last_restore(state, repository, digest)?.hold else { return Ok(false) };
    let rules = state.deletion_rules(repository.as_str())?;
    Ok(hold.rules == fingerprint(&rules) && state.meta()?.is_some_and(|meta| meta.cluster_time_ms < hold.until_ms))
}

pub(crate) fn fingerprint(rules: &DeletionRules) -> [u8; 32] {
    let mut encoded = rules.retention.encode();
    encoded.extend(rules.expiry.iter().flat_map(|expiry| expiry.rule.encode()));
    blake3::hash(&encoded).into()
}
