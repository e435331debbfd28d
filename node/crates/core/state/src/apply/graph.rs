//! Reads the manifests and tags of one repository, live or trashed, and the references between them.

use std::collections::BTreeSet;

use domain::reference::is_referrers_list;
use domain::{Digest, RepositoryName, Revision, Tag};

use crate::apply::attached_tags::companion_subject;
use crate::rows::{Manifest, TrashUsage};
use crate::table::Error;
use crate::table::content::BodyRow;
use crate::table::policy::ReadPolicies as _;
use crate::table::read::{ReadState, parse_key};
use crate::table::retention::RenewalRow;
use crate::table::space::{self, KeyBuilder, Space};
use crate::table::trash::{self, EntryRow, ImageJob, Index, Item, TrashedManifest, image_job_key};
use crate::table::undo::{UndoRow, undo_key};

/// The most tags, parents or referrers that are read for one manifest. Like the other limits of the trash, it is part
/// of the format level.
pub(crate) const RELATED_MAX: usize = 8_192;
/// The most signature and attestation tags that are read for one manifest.
const COMPANIONS_MAX: usize = 64;

pub(crate) struct Graph<'a, S> {
    pub(crate) state: &'a S,
    pub(crate) repository: &'a RepositoryName,
}

/// A live or trashed manifest.
pub(crate) struct Node {
    pub(crate) row: Manifest,
    pub(crate) body: BodyRow,
    /// The blobs that the manifest keeps in the trash. `None` if the manifest is live.
    pub(crate) trashed_blobs: Option<Vec<Digest>>,
}

impl Node {
    /// The work of moving this manifest, where a tag counts as 1.
    pub(crate) fn cost(&self) -> usize {
        1 + self.body.children.len() + self.body.body.len() / 4_096
    }
}

impl<S: ReadState> Graph<'_, S> {
    pub(crate) fn period_ms(&self) -> Result<u64, Error> {
        Ok(self.state.deletion_rules(self.repository.as_str())?.trash_ms)
    }

    pub(crate) fn usage(&self) -> Result<TrashUsage, Error> {
        Ok(self.state.row(&trash::usage_key(self.repository))?.unwrap_or_default())
    }

    pub(crate) fn entry(&self, item: &Item) -> Result<Option<EntryRow>, Error> {
        self.state.row(&item.key(self.repository))
    }

    pub(crate) fn undo(&self, item: &Item) -> Result<Option<UndoRow>, Error> {
        self.state.row(&undo_key(self.repository, item))
    }

    /// True if the item went to the trash before `revision`.
    pub(crate) fn is_deleted_before(&self, item: &Item, revision: Revision) -> Result<bool, Error> {
        Ok(revision.0 > 0 && self.entry(item)?.is_some_and(|entry| entry.deletion.revision < revision))
    }

    pub(crate) fn is_live(&self, digest: &Digest) -> Result<bool, Error> {
        self.state.contains_key(&space::manifest(self.repository, digest))
    }

    pub(crate) fn is_trashed(&self, digest: &Digest) -> Result<bool, Error> {
        self.state.contains_key(&Item::manifest(digest).key(self.repository))
    }

    pub(crate) fn exists(&self, digest: &Digest) -> Result<bool, Error> {
        Ok(self.is_live(digest)? || self.is_trashed(digest)?)
    }

    pub(crate) fn node(&self, digest: &Digest) -> Result<Option<Node>, Error> {
        if let Some(row) = self.state.manifest(self.repository, digest)? {
            return Ok(self.state.body(self.repository, digest)?.map(|body| Node { row, body, trashed_blobs: None }));
        }
        let trashed = self.state.row(&trash::manifest_key(self.repository, digest))?;
        Ok(trashed.map(|TrashedManifest { row, body, blobs, .. }| Node { row, body, trashed_blobs: Some(blobs) }))
    }

    /// The revision of a live manifest's last push.
    pub(crate) fn last_push(&self, digest: &Digest, row: &Manifest) -> Result<Revision, Error> {
        let renewal: Option<RenewalRow> = self.state.row(&space::manifest_renewal(self.repository, digest))?;
        Ok(renewal.map_or(row.revision, |renewal| renewal.pushed))
    }

    /// True for a stored manifest that clients must not see, because it is a part of an image that is absent.
    pub(crate) fn is_hidden_part(&self, digest: &Digest) -> Result<bool, Error> {
        let Some(job) = self.state.row::<ImageJob>(&image_job_key(self.repository))? else { return Ok(false) };
        Ok(job.parts.contains(digest) && !self.is_pushed_since(digest, job.started)?)
    }

    /// All digests for which [`Graph::is_hidden_part`] is true.
    pub(crate) fn hidden_parts(&self) -> Result<BTreeSet<Digest>, Error> {
        let mut hidden = BTreeSet::new();
        let Some(job) = self.state.row::<ImageJob>(&image_job_key(self.repository))? else { return Ok(hidden) };
        for digest in job.parts {
            if !self.is_pushed_since(&digest, job.started)? {
                hidden.insert(digest);
            }
        }
        Ok(hidden)
    }

    /// A push of an index counts for its children too.
    pub(super) fn is_pushed_since(&self, digest: &Digest, revision: Revision) -> Result<bool, Error> {
        Ok(match self.state.manifest(self.repository, digest)? {
            Some(row) => self.last_push(digest, &row)? > revision,
            None => self.entry(&Item::manifest(digest))?.is_some_and(|entry| entry.pushed > revision),
        })
    }

    /// Trashed parents or referrers of a manifest.
    pub(crate) fn trashed_relatives(&self, index: Index, digest: &Digest, limit: usize) -> Result<Vec<Digest>, Error> {
        self.state.keys(&index.key().repository(self.repository).digest(digest).build(), None, limit)
    }

    pub(crate) fn live_parents(&self, digest: &Digest, limit: usize) -> Result<Vec<Digest>, Error> {
        self.state.keys(&space::parents_prefix(self.repository, digest), None, limit)
    }

    /// See [`is_referrers_list`]. False unless the manifest is live.
    pub(crate) fn is_referrers_list(&self, digest: &Digest) -> Result<bool, Error> {
        let Some(row) = self.state.body(self.repository, digest)? else { return Ok(false) };
        Ok(is_referrers_list(&row.body, digest, &self.state.tags_of(self.repository, digest)?))
    }

    /// Live and trashed referrers.
    pub(crate) fn referrers(&self, digest: &Digest) -> Result<Vec<Digest>, Error> {
        let live = self.state.keys(&space::referrers_prefix(self.repository, digest), None, RELATED_MAX)?;
        Ok([live, self.trashed_relatives(Index::Referrers, digest, RELATED_MAX)?].concat())
    }

    pub(crate) fn trashed_tags(&self, digest: &Digest) -> Result<Vec<Tag>, Error> {
        let manifest = Item::manifest(digest).key(self.repository);
        self.state.keys(&manifest, Some(manifest.clone()), RELATED_MAX)
    }

    /// The manifest that a tag pointed to when it was last deleted.
    pub(crate) fn trashed_target(&self, tag: &Tag) -> Result<Option<Digest>, Error> {
        let prefix = Index::TagNames.key().repository(self.repository).tag(tag).raw(&[0]).build();
        Ok(self.state.keys::<(u64, Digest)>(&prefix, None, 1)?.pop().map(|(_, digest)| digest))
    }

    /// The live tags such as `sha256-….sig` that belong to an image.
    pub(crate) fn live_companions(&self, image: &Digest) -> Result<Vec<Tag>, Error> {
        let tags = KeyBuilder::new(Space::Tags).repository(self.repository).build();
        let mut companions = Vec::new();
        for (key, _) in self.state.entries_with_prefix(&companion_prefix(&tags, image), None, COMPANIONS_MAX)? {
            companions.push(parse_key(&key, tags.len())?);
        }
        companions.retain(|tag| companion_subject(tag) == Some(*image));
        Ok(companions)
    }

    /// The trashed companion tags of an image with their targets. Each tag's newest deletion comes first.
    pub(crate) fn trashed_companions(&self, image: &Digest) -> Result<Vec<(Tag, Digest)>, Error> {
        let names = Index::TagNames.key().repository(self.repository).build();
        let mut companions = Vec::new();
        for (key, _) in self.state.entries_with_prefix(&companion_prefix(&names, image), None, COMPANIONS_MAX)? {
            let end = names.len() + key[names.len()..].iter().take_while(|byte| **byte != 0).count();
            let (_, digest): (u64, Digest) = parse_key(&key, end + 1)?;
            companions.push((parse_key(&key[..end], names.len())?, digest));
        }
        companions.retain(|(tag, _)| companion_subject(tag) == Some(*image));
        Ok(companions)
    }

    /// Up to `limit` trashed items after the timeline key `last` that were deleted at or after `since`, newest first.
    pub(crate) fn timeline(
        &self,
        since: Revision,
        last: Option<Vec<u8>>,
        limit: usize,
    ) -> Result<Vec<(Revision, Item)>, Error> {
        let prefix = Index::Timeline.key().repository(self.repository).build();
        let page = self.state.keys::<(u64, Item)>(&prefix, last, limit)?.into_iter();
        Ok(page.map(|(inverted, item)| (Revision(!inverted), item)).filter(|(deleted, _)| *deleted >= since).collect())
    }
}

fn companion_prefix(tags: &[u8], image: &Digest) -> Vec<u8> {
    [tags, image.to_string().replace(':', "-").as_bytes()].concat()
}
