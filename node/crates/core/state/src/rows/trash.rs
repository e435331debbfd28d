//! Soft delete: what the trash holds, and what an operation on it did.

use domain::{Digest, Revision, Tag};

/// Tag names in each list of a [`TrashReport`].
const NAMES_MAX: usize = 20;

/// The ordinals and names are part of the storage format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub enum TrashAction {
    Delete = 1,
    Restore = 2,
    Purge = 3,
}

impl TrashAction {
    pub(crate) fn from_ordinal(ordinal: u32) -> Option<Self> {
        [Self::Delete, Self::Restore, Self::Purge].into_iter().find(|action| *action as u32 == ordinal)
    }
}

/// Who deleted content, when, and how long it stays in the trash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deletion {
    /// All steps of a repository deletion use the revision of the first.
    pub revision: Revision,
    /// The proposer's Unix time.
    pub at_ms: u64,
    pub actor: String,
    /// In cluster time. 0 means that the deletion is permanent.
    pub period_ms: u64,
}

/// The totals of one repository's trash.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrashUsage {
    pub manifests: u64,
    pub tags: u64,
    /// Size of the manifests and their distinct blobs.
    pub bytes: u64,
    /// The revision at which the whole repository was last deleted.
    pub repository_deleted: Option<Revision>,
}

/// What a deletion, restore or purge did.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrashReport {
    /// The selected image.
    pub digest: Option<Digest>,
    pub manifests: u64,
    pub tags: TagSample,
    /// Tags that could not be restored.
    pub skipped: TagSample,
    /// Children of restored indexes that no longer exist.
    pub missing: u64,
    /// How long deleted content stays in the trash.
    pub period_ms: u64,
    /// The revision of the job that continues the operation, if one command was not enough.
    pub job: Option<Revision>,
}

/// A number of tags, and the first few of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TagSample {
    pub count: u64,
    pub names: Vec<String>,
}

impl TagSample {
    pub(crate) fn add<'a>(&mut self, tags: impl IntoIterator<Item = &'a Tag>) {
        for tag in tags {
            self.count += 1;
            if self.names.len() < NAMES_MAX {
                self.names.push(tag.to_string());
            }
        }
    }
}
