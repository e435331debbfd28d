//! The keys and rows of the trash.

use domain::{Digest, RepositoryName, Revision, Tag};

use super::Error;
use super::content::BodyRow;
use super::read::ReadState;
use super::space::{KeyBuilder, KeyPart, Space};
use crate::codec::{DecodeError, Field, Reader, Writer, impl_row};
use crate::outcome::{Outcome, Refusal};
use crate::rows::{Deletion, Manifest, TagSample, TrashAction, TrashReport, TrashUsage};
use crate::wire;

/// The second byte of the keys in `Space::TrashIndexes`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Index {
    /// `repository ‖ inverted revision ‖ item` → empty. Newest first.
    Timeline = 1,
    /// `period ‖ revision ‖ repository ‖ item` → empty.
    Expiry = 2,
    /// `repository ‖ tag ‖ 0 ‖ inverted revision ‖ digest` → empty.
    TagNames = 3,
    /// `repository ‖ child ‖ index` → empty.
    Parents = 4,
    /// `repository ‖ subject ‖ referrer` → empty.
    Referrers = 5,
    /// `digest` → number of the blob's trash blob entries.
    Blobs = 6,
    /// `revision of the last step` → job.
    FinishedJobs = 7,
    /// `repository ‖ digest` → [`DeletedManifest`].
    Deleted = 8,
    /// `cluster time ‖ repository ‖ digest` → empty.
    DeletedByTime = 9,
    /// `repository ‖ digest` → empty, for a trash blob entry whose blob a client has deleted too.
    Unlinked = 10,
    /// `repository` → [`ImageJob`].
    ImageJobs = 11,
}

impl Index {
    pub(crate) fn key(self) -> KeyBuilder {
        KeyBuilder::new(Space::TrashIndexes).raw(&[self as u8])
    }
}

/// A deleted manifest, or a deleted tag of that manifest.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Item {
    pub(crate) digest: Digest,
    pub(crate) tag: Option<Tag>,
}

impl Item {
    pub(crate) fn manifest(digest: &Digest) -> Item {
        Item { digest: *digest, tag: None }
    }

    pub(crate) fn tag(digest: &Digest, tag: &Tag) -> Item {
        Item { digest: *digest, tag: Some(tag.clone()) }
    }

    pub(super) fn append_to(&self, key: KeyBuilder) -> Vec<u8> {
        key.digest(&self.digest).raw(self.tag.as_ref().map_or("", Tag::as_str).as_bytes()).build()
    }

    pub(crate) fn key(&self, repository: &RepositoryName) -> Vec<u8> {
        self.append_to(KeyBuilder::new(Space::TrashEntries).repository(repository))
    }

    pub(crate) fn timeline_key(&self, repository: &RepositoryName, deleted: Revision) -> Vec<u8> {
        self.append_to(Index::Timeline.key().repository(repository).u64(!deleted.0))
    }

    pub(crate) fn index_keys(&self, repository: &RepositoryName, deletion: &Deletion) -> Vec<Vec<u8>> {
        let revision = deletion.revision.0;
        let expiry = Index::Expiry.key().u64(deletion.period_ms).u64(revision).repository(repository);
        let by_name = |tag| Index::TagNames.key().repository(repository).tag(tag).raw(&[0]).u64(!revision);
        let mut keys = vec![self.timeline_key(repository, deletion.revision), self.append_to(expiry)];
        keys.extend(self.tag.as_ref().map(|tag| by_name(tag).digest(&self.digest).build()));
        keys
    }
}

impl KeyPart for Item {
    fn parse(key: &mut &[u8]) -> Result<Self, DecodeError> {
        Ok(Item { digest: KeyPart::parse(key)?, tag: if key.is_empty() { None } else { Some(KeyPart::parse(key)?) } })
    }
}

pub(crate) fn ceiling_key(prefix: &str) -> Vec<u8> {
    KeyBuilder::new(Space::TrashCeilings).raw(prefix.as_bytes()).build()
}

pub(crate) fn period_key(prefix: &str) -> Vec<u8> {
    KeyBuilder::new(Space::TrashPeriods).raw(prefix.as_bytes()).build()
}

pub(crate) fn manifest_key(repository: &RepositoryName, digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::TrashManifests).repository(repository).digest(digest).build()
}

pub(crate) fn entry_key(repository: &RepositoryName, digest: &Digest) -> Vec<u8> {
    KeyBuilder::new(Space::TrashBlobEntries).repository(repository).digest(digest).build()
}

pub(crate) fn unlinked_key(repository: &RepositoryName, digest: &Digest) -> Vec<u8> {
    Index::Unlinked.key().repository(repository).digest(digest).build()
}

/// True if the blob is in the repository's trash, and a client can still reference or delete it.
pub(crate) fn links_blob(state: &impl ReadState, repository: &RepositoryName, digest: &Digest) -> Result<bool, Error> {
    Ok(state.contains_key(&entry_key(repository, digest))? && !state.contains_key(&unlinked_key(repository, digest))?)
}

pub(crate) fn blob_key(digest: &Digest) -> Vec<u8> {
    Index::Blobs.key().digest(digest).build()
}

pub(crate) fn usage_key(repository: &RepositoryName) -> Vec<u8> {
    KeyBuilder::new(Space::TrashUsage).repository(repository).build()
}

pub(crate) fn job_key(repository: &RepositoryName) -> Vec<u8> {
    KeyBuilder::new(Space::TrashJobs).repository(repository).build()
}

pub(crate) fn image_job_key(repository: &RepositoryName) -> Vec<u8> {
    Index::ImageJobs.key().repository(repository).build()
}

pub(crate) fn repositories_with_image_job(state: &impl ReadState) -> Result<Vec<RepositoryName>, Error> {
    state.keys(&Index::ImageJobs.key().build(), None, usize::MAX)
}

pub(crate) fn deleted_prefix(repository: &RepositoryName) -> Vec<u8> {
    Index::Deleted.key().repository(repository).build()
}

pub(crate) fn deleted_key(repository: &RepositoryName, digest: &Digest) -> Vec<u8> {
    Index::Deleted.key().repository(repository).digest(digest).build()
}

/// A trash period in milliseconds. 0 turns the trash off.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PeriodRow(pub(crate) u64);

/// A reference count. The row is deleted at zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CountRow(pub(crate) u64);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EntryRow {
    pub(crate) deletion: Deletion,
    /// The item's last push, by which retention orders tags.
    pub(crate) pushed: Revision,
}

/// Everything that is needed to store a manifest again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TrashedManifest {
    pub(crate) row: Manifest,
    pub(crate) body: BodyRow,
    pub(crate) annotations: Option<String>,
    /// The children that count in a trash blob entry, sorted. Excludes the missing blobs of a sparse manifest.
    pub(crate) blobs: Vec<Digest>,
}

impl TrashedManifest {
    pub(crate) fn index_keys(&self, repository: &RepositoryName, digest: &Digest) -> Vec<Vec<u8>> {
        let key =
            |index: Index, other: Digest| index.key().repository(repository).digest(&other).digest(digest).build();
        let parents = self.body.manifests().map(|child| key(Index::Parents, child));
        parents.chain(self.row.subject.map(|subject| key(Index::Referrers, subject))).collect()
    }
}

/// What a purge needs to know about a manifest that was deleted permanently.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DeletedManifest {
    pub(crate) deleted: Revision,
    /// Cluster time.
    pub(crate) since_ms: u64,
    /// Its child manifests, and the attachments that were deleted with it.
    pub(crate) parts: Vec<Digest>,
    pub(crate) blobs: Vec<Digest>,
}

impl DeletedManifest {
    pub(crate) fn time_key(&self, repository: &RepositoryName, digest: &Digest) -> Vec<u8> {
        Index::DeletedByTime.key().u64(self.since_ms).repository(repository).digest(digest).build()
    }
}

impl BodyRow {
    /// The children that may be blobs.
    pub(crate) fn blobs(&self) -> impl Iterator<Item = Digest> {
        self.children.iter().filter(|(_, kind)| kind.blob).map(|(child, _)| *child)
    }

    /// The children that may be manifests. A child that was missing at the push may have arrived since.
    pub(crate) fn manifests(&self) -> impl Iterator<Item = Digest> {
        self.children.iter().filter(|(_, kind)| kind.manifest || kind.missing).map(|(child, _)| *child)
    }
}

/// A deletion, restore or purge of a whole repository, or of the large image that its report names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TrashJob {
    pub action: TrashAction,
    pub repository: RepositoryName,
    /// The command that started the job.
    pub start: Deletion,
    /// The oldest deletion that a restore undoes.
    pub(crate) since: Revision,
    /// The last processed key.
    pub(crate) cursor: Option<Vec<u8>>,
    /// A blob was uploaded or mounted during the deletion, so a push may be in progress.
    pub(crate) has_uploads: bool,
    pub report: TrashReport,
    pub is_running: bool,
    /// Why the job stopped early.
    pub failure: Option<Refusal>,
}

impl TrashJob {
    pub(crate) fn new(action: TrashAction, repository: &RepositoryName, start: Deletion, report: TrashReport) -> Self {
        TrashJob {
            action,
            repository: repository.clone(),
            start,
            since: Revision(0),
            cursor: None,
            has_uploads: false,
            report,
            is_running: true,
            failure: None,
        }
    }

    pub fn is_for_image(&self) -> bool {
        self.report.digest.is_some()
    }
}

/// The plan of a running [`TrashJob`] for one image.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ImageJob {
    pub(crate) started: Revision,
    /// The manifests that the steps move, from the last to the first.
    pub(crate) parts: Vec<Digest>,
    /// The number of parts that no step has reached.
    pub(crate) remaining: u64,
    /// What the last step of a restore brings back.
    pub(crate) manifests: Vec<Digest>,
    pub(crate) tags: Vec<(Tag, Digest)>,
    /// How long rules must keep the restored manifests.
    pub(crate) hold_ms: Option<u64>,
}

impl_row!(ImageJob { started, parts, remaining, manifests, tags, hold_ms });
impl_row!(PeriodRow(_));
impl_row!(CountRow(_));
impl_row!(Deletion { revision, at_ms, actor, period_ms });
impl_row!(EntryRow { deletion, pushed });
impl_row!(TrashedManifest { row, body, annotations, blobs });
impl_row!(DeletedManifest { deleted, since_ms, parts, blobs });
impl_row!(TrashUsage { manifests, tags, bytes, repository_deleted });
impl_row!(TagSample { count, names });
impl_row!(TrashReport { digest, manifests, tags, skipped, missing, period_ms, job });
impl_row!(TrashJob { action, repository, start, since, cursor, has_uploads, report, is_running, failure });

impl Field for TrashAction {
    fn write_field(&self, writer: &mut Writer) {
        writer.u8(*self as u8);
    }

    fn read_field(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        TrashAction::from_ordinal(reader.u8()?.into()).ok_or(DecodeError("unknown trash action"))
    }
}

impl Field for Refusal {
    fn write_field(&self, writer: &mut Writer) {
        writer.bytes(&wire::encode_outcome(&Outcome::Refused(self.clone())));
    }

    fn read_field(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        match wire::decode_outcome(reader.bytes()?.to_vec().into()) {
            Ok(Outcome::Refused(refusal)) => Ok(refusal),
            _ => Err(DecodeError("refusal is malformed")),
        }
    }
}
