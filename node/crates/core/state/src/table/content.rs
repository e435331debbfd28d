//! Row encodings for repositories, manifests, tags, blob entries, blobs and replicas.

use bytes::Bytes;
use domain::{Digest, RegionId, ReplicaId, Revision};

use crate::codec::{DecodeError, Field as _, Reader, Row, Writer, impl_row};
use crate::rows::{Blob, BlobEntry, Manifest, Referrer, Repository, TagMove, TagOrder, TagRow};

impl_row!(Repository { created, manifests, tags, blob_entries });

/// How a manifest references a child. The same digest can be both a manifest and a blob.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ChildKind {
    /// The child is a manifest in the repository. Deleting it leaves the parent in place.
    pub(crate) manifest: bool,
    /// The child is a blob, and counts in its entry's `references`.
    pub(crate) blob: bool,
    /// The child did not exist when the parent was pushed (sparse or non-distributable).
    pub(crate) missing: bool,
}

impl Row for ChildKind {
    fn write(&self, writer: &mut Writer) {
        let ChildKind { manifest, blob, missing } = self;
        writer.u8(u8::from(*manifest) | u8::from(*blob) << 1 | u8::from(*missing) << 2);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        match reader.u8()? {
            flags @ 0..=7 => Ok(ChildKind { manifest: flags & 1 != 0, blob: flags & 2 != 0, missing: flags & 4 != 0 }),
            _ => Err(DecodeError("unknown child kind")),
        }
    }
}

impl_row!(Manifest { media_type, size, subject, artifact_type, revision, pushed_at_ms, actor, region });

/// A manifest's body, and the child list that is needed to delete it. This can be megabytes, so it is stored apart from
/// the metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BodyRow {
    pub(crate) children: Vec<(Digest, ChildKind)>,
    pub(crate) body: Bytes,
}

impl Row for BodyRow {
    fn write(&self, writer: &mut Writer) {
        self.children.write_field(writer);
        writer.bytes(&self.body);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(BodyRow { children: Vec::read_field(reader)?, body: Bytes::copy_from_slice(reader.bytes()?) })
    }
}

impl_row!(BlobEntry { present, references, unreferenced_since_ms });

impl Row for TagRow {
    /// Version 2 appends the order.
    fn version(&self) -> u8 {
        if self.order == TagOrder::Log { 1 } else { 2 }
    }

    fn read_version_2(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let row = Self::read(reader)?;
        let order = match reader.u8()? {
            1 => TagOrder::Date,
            2 => TagOrder::Unknown,
            3 => TagOrder::Replayed,
            _ => return Err(DecodeError("unknown order of a tag")),
        };
        Ok(TagRow { order, ..row })
    }

    fn write(&self, writer: &mut Writer) {
        writer.digest(&self.digest);
        self.revision.write_field(writer);
        writer.u64(self.at_ms);
        writer.str(&self.actor);
        self.region.write_field(writer);
        if self.order != TagOrder::Log {
            writer.u8(self.order as u8);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(TagRow {
            digest: Digest::read_field(reader)?,
            revision: Revision::read_field(reader)?,
            at_ms: reader.u64()?,
            actor: String::read_field(reader)?,
            region: RegionId::read_field(reader)?,
            order: TagOrder::Log,
        })
    }
}

/// A tag history entry. `number` is a sequence number from 1, which gives the history's length without counting rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TagMoveRow {
    pub(crate) number: u64,
    pub(crate) digest: Option<Digest>,
    pub(crate) at_ms: u64,
    pub(crate) actor: String,
    pub(crate) region: RegionId,
}

impl TagMoveRow {
    pub(crate) fn into_move(self, revision: Revision) -> TagMove {
        let TagMoveRow { number: _, digest, at_ms, actor, region } = self;
        TagMove { revision, digest, at_ms, actor, region }
    }
}

impl_row!(TagMoveRow { number, digest, at_ms, actor, region });

/// A referrer without its digest, which is in the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReferrerRow {
    pub(crate) media_type: String,
    pub(crate) size: u64,
    pub(crate) artifact_type: Option<String>,
    pub(crate) annotations: Option<String>,
}

impl ReferrerRow {
    pub(crate) fn into_referrer(self, digest: Digest) -> Referrer {
        let ReferrerRow { media_type, size, artifact_type, annotations } = self;
        Referrer { digest, media_type, size, artifact_type, annotations }
    }
}

impl_row!(ReferrerRow { media_type, size, artifact_type, annotations });

impl_row!(Blob { size, root, references, unreferenced_since_ms });

/// A replica of a blob in a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HolderRow {
    pub(crate) replica: ReplicaId,
    /// Cluster time at which the replica was recorded.
    pub(crate) since_ms: u64,
}

impl_row!(HolderRow { replica, since_ms });

/// The inverse of a [`HolderRow`], keyed by store first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HeldRow(pub(crate) ReplicaId);

impl_row!(HeldRow(_));

/// A backlog row without its digest, which is in the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WantedRow {
    pub(crate) size: u64,
    pub(crate) since_ms: u64,
}

impl_row!(WantedRow { size, since_ms });

/// Revision at which a tag was deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DeletedTagRow(pub(crate) Revision);

impl_row!(DeletedTagRow(_));

/// Log index at which a replica was condemned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CondemnedRow(pub(crate) Revision);

impl_row!(CondemnedRow(_));
