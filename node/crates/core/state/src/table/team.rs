//! Keys and row encodings for team groups and policies, approved issuers, descriptions and refused pushes.

use domain::{Digest, RepositoryName, Revision};

use super::Error;
use super::identity::named;
use super::read::ReadState;
use super::space::{self, KeyBuilder, Space};
use super::trash::CountRow;
use crate::codec::{DecodeError, Field, Reader, Row, Writer, impl_row};
use crate::rows::{
    ApprovedIssuer, Authority, Description, NamespaceRemoval, NamespaceRow, RefusedPush, Retention, TeamPolicy,
    TeamPolicyRow,
};

/// The members of a team group, sorted. Never empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TeamGroupRow(pub(crate) Vec<String>);

/// The description of a repository that is in the trash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TrashedDescription {
    pub(crate) description: Description,
    /// The lifetime of the repository that it describes.
    pub(crate) created: Revision,
    pub(crate) deleted: Revision,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OwnerRow {
    pub(crate) is_team: bool,
    pub(crate) changed: Revision,
}

/// Names the [`OwnerRow`] of a deleted setting, so that the oldest ones can be dropped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Tombstone {
    pub(crate) setting: String,
    pub(crate) deleted: Revision,
}

/// A blob without entries, which waits for garbage collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DeletedBlobRow {
    /// The repository that had its last entry.
    pub(crate) owner: RepositoryName,
}

/// The second byte of the keys in `Space::TeamTrash`.
#[derive(Clone, Copy)]
pub(crate) enum TeamTrash {
    /// `prefix` → the size of the manifests below, and of the blobs below that have no live entry.
    Bytes = 1,
    /// `repository ‖ digest` → empty.
    Manifests = 2,
    /// `repository ‖ digest` → the number of those manifests that reference the blob.
    Blobs = 3,
    /// `prefix` → the size of the hidden entries below.
    HiddenBytes = 4,
    /// `repository ‖ digest` → the size of a hidden entry, which can outlive its blob.
    HiddenBlobEntries = 5,
    /// `digest ‖ repository` → empty, for each entry that was hidden at format level 18 or later.
    HiddenIn = 6,
    /// `digest` → [`DeletedBlobRow`].
    DeletedBlobs = 7,
    /// `prefix` → the size of the deleted blobs whose owner is below.
    DeletedBytes = 8,
    /// Like the first three, for the manifests that have the default trash period.
    DefaultBytes = 9,
    DefaultManifests = 10,
    DefaultBlobs = 11,
}

/// The rows that count one kind of trash for quotas.
#[derive(Clone, Copy)]
pub(crate) struct TrashCounters {
    pub(crate) bytes: TeamTrash,
    pub(crate) manifests: TeamTrash,
    pub(crate) blobs: TeamTrash,
}

impl TrashCounters {
    pub(crate) const TEAM: Self =
        TrashCounters { bytes: TeamTrash::Bytes, manifests: TeamTrash::Manifests, blobs: TeamTrash::Blobs };
    pub(crate) const DEFAULT: Self = TrashCounters {
        bytes: TeamTrash::DefaultBytes,
        manifests: TeamTrash::DefaultManifests,
        blobs: TeamTrash::DefaultBlobs,
    };
    pub(crate) const ALL: [Self; 2] = [Self::TEAM, Self::DEFAULT];
}

impl TeamTrash {
    pub(crate) fn key(self, repository: &RepositoryName, digest: &Digest) -> Vec<u8> {
        KeyBuilder::new(Space::TeamTrash).raw(&[self as u8]).repository(repository).digest(digest).build()
    }

    pub(crate) fn blob_key(self, digest: &Digest) -> KeyBuilder {
        KeyBuilder::new(Space::TeamTrash).raw(&[self as u8]).digest(digest)
    }

    /// The key of a prefix's counter in one of the `…Bytes` variants.
    pub(crate) fn prefix_key(self, prefix: &str) -> Vec<u8> {
        KeyBuilder::new(Space::TeamTrash).raw(&[self as u8]).raw(prefix.as_bytes()).build()
    }

    /// Reads the counter at `prefix_key`.
    pub(crate) fn bytes_under(self, state: &impl ReadState, prefix: &str) -> Result<u64, Error> {
        Ok(state.row::<CountRow>(&self.prefix_key(prefix))?.unwrap_or_default().0)
    }
}

impl_row!(DeletedBlobRow { owner });
impl_row!(OwnerRow { is_team, changed });
impl_row!(Tombstone { setting, deleted });
impl_row!(NamespaceRemoval { actor, trash_ms, stage });
impl_row!(TeamGroupRow(_));
impl_row!(TeamPolicyRow { policy, pulls_tracked_since_ms, authority });
impl_row!(Authority { trash, retention });
impl_row!(Description { text, at_ms, actor });
impl_row!(TrashedDescription { description, created, deleted });
impl_row!(RefusedPush { repository, reference, account, cause_name, region, status, code, reason, at_ms, count });

impl Row for NamespaceRow {
    fn write(&self, writer: &mut Writer) {
        let NamespaceRow { exists, removed, created } = self;
        writer.flag_pair([*exists, created.is_some()]);
        removed.write_field(writer);
        if let Some(revision) = created {
            writer.u64(revision.0);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let [exists, has_created] = reader.flag_pair()?;
        let removed = Field::read_field(reader)?;
        let created = has_created.then(|| reader.revision()).transpose()?;
        Ok(NamespaceRow { exists, removed, created })
    }
}

/// The size limit follows the retention, whose own encoding omits it.
impl Row for TeamPolicy {
    fn write(&self, writer: &mut Writer) {
        let TeamPolicy { immutable_tags, trash_ms, retention, scan, expire } = self;
        immutable_tags.write_field(writer);
        writer.flag_pair([trash_ms.is_some(), *scan]);
        if let Some(period_ms) = trash_ms {
            writer.u64(*period_ms);
        }
        writer.flag_pair([retention.is_some(), !expire.is_empty()]);
        if let Some(retention) = retention {
            retention.write(writer);
            retention.size_bytes.write_field(writer);
        }
        if !expire.is_empty() {
            expire.write_field(writer);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let immutable_tags = Field::read_field(reader)?;
        let [has_trash, scan] = reader.flag_pair()?;
        let trash_ms = has_trash.then(|| reader.u64()).transpose()?;
        let [has_retention, has_expiry] = reader.flag_pair()?;
        let mut retention = has_retention.then(|| Retention::read(reader)).transpose()?;
        if let Some(retention) = &mut retention {
            retention.size_bytes = Field::read_field(reader)?;
        }
        let expire = if has_expiry { Field::read_field(reader)? } else { Vec::new() };
        Ok(TeamPolicy { immutable_tags, trash_ms, retention, scan, expire })
    }
}

pub(crate) fn group_key(name: &str) -> Vec<u8> {
    named(Space::TeamGroups, name)
}

pub(crate) fn membership_key(account: &str, group: &str) -> Vec<u8> {
    KeyBuilder::new(Space::TeamMemberships).raw(account.as_bytes()).raw(&[0]).raw(group.as_bytes()).build()
}

pub(crate) fn policy_key(prefix: &str) -> Vec<u8> {
    named(Space::TeamPolicies, prefix)
}

/// `setting` is `PREFIX\0KIND NAME` for an [`OwnerRow`], and `PREFIX\0~PARTY-NUMBER` for a [`Tombstone`].
pub(crate) fn owner_key(setting: &str) -> Vec<u8> {
    named(Space::SettingOwners, setting)
}

pub(crate) fn issuer_key(url: &str, prefix: &str) -> Vec<u8> {
    KeyBuilder::new(Space::ApprovedIssuers).raw(url.as_bytes()).raw(&[0]).raw(prefix.as_bytes()).build()
}

pub(crate) fn description_key(repository: &RepositoryName) -> Vec<u8> {
    KeyBuilder::new(Space::Descriptions).repository(repository).build()
}

pub(crate) fn trashed_description_key(repository: &RepositoryName) -> Vec<u8> {
    KeyBuilder::new(Space::TrashedDescriptions).repository(repository).build()
}

/// The names of the team groups that an account is in, sorted.
pub(crate) fn groups_of(state: &impl ReadState, account: &str) -> Result<Vec<String>, Error> {
    state.keys(&membership_key(account, ""), None, usize::MAX)
}

/// Sorted by URL and prefix.
pub(crate) fn approved_issuers(state: &impl ReadState) -> Result<Vec<ApprovedIssuer>, Error> {
    let keys: Vec<String> = state.keys(&space::root(Space::ApprovedIssuers), None, usize::MAX)?;
    let parse = |key: &String| {
        let corrupt = Error::Corrupt { space: Space::ApprovedIssuers as u8, detail: "prefix is missing" };
        let (url, prefix) = key.split_once('\0').ok_or(corrupt)?;
        Ok(ApprovedIssuer { url: url.to_owned(), prefix: prefix.to_owned() })
    };
    keys.iter().map(parse).collect()
}
