//! Plans and performs the deletion or purge of whole images.
//!
//! The *parts* of an image are its children, its referrers and the targets of its companion tags. A part is removed
//! with the image only if no other tag, index or subject needs it. A purge also removes live parts, because a client
//! that deletes an index through `/v2` leaves the platform manifests, and with them every layer, in the repository. It
//! finds permanently deleted manifests too: see [`super::permanent`].

use std::collections::{BTreeMap, BTreeSet};

use domain::{Digest, RepositoryName, Revision, Tag};

use crate::apply::ApplyContext;
use crate::apply::attached_tags::attached_image;
use crate::apply::graph::{Graph, Node};
use crate::apply::tag_rank::last_push;
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::rows::{BlobEntry, Deletion, RemovedItem, TagGlobs, TagRow, TrashReport};
use crate::table::Error;
use crate::table::policy::ReadPolicies as _;
use crate::table::read::ReadState;
use crate::table::trash::{Index, Item};
use crate::table::undo::last_restore;

/// A part with this many live or trashed parents counts as needed.
const PARENTS_MAX: usize = 256;

#[derive(Default)]
pub(super) struct RemovalPlan {
    is_purge: bool,
    immutable: TagGlobs,
    pub(super) manifests: BTreeSet<Digest>,
    pub(super) live_tags: BTreeMap<Tag, TagRow>,
    trashed_tags: BTreeSet<(Tag, Digest)>,
    /// Manifests that were deleted permanently, at or after `since`.
    deleted: BTreeSet<Digest>,
    since: Revision,
    pub(super) cost: usize,
    /// Planning stops following references above this cost.
    cost_max: usize,
}

impl RemovalPlan {
    pub(super) fn for_deletion(graph: &Graph<'_, impl ReadState>, cost_max: usize) -> Result<Self, Error> {
        let immutable = graph.state.deletion_rules(graph.repository.as_str())?.immutable;
        Ok(RemovalPlan { immutable, cost_max, ..RemovalPlan::default() })
    }

    pub(super) fn for_purge(
        graph: &Graph<'_, impl ReadState>,
        since: Revision,
        cost_max: usize,
    ) -> Result<Self, Error> {
        Ok(RemovalPlan { is_purge: true, since, ..RemovalPlan::for_deletion(graph, cost_max)? })
    }

    /// A step of a job, whose first command has decided that these parts go.
    pub(super) fn of_parts(graph: &Graph<'_, impl ReadState>, parts: Vec<Digest>) -> Result<Self, Error> {
        let mut plan = RemovalPlan::default();
        for digest in parts {
            let list = if graph.exists(&digest)? { &mut plan.manifests } else { &mut plan.deleted };
            list.insert(digest);
        }
        Ok(plan)
    }

    /// Leaves only the image's own manifest and the tags in the plan.
    pub(super) fn take_parts(&mut self, image: &Digest) -> Vec<Digest> {
        let manifests = self.manifests.extract_if(.., |digest| digest != image);
        manifests.chain(self.deleted.extract_if(.., |digest| digest != image)).collect()
    }

    /// Adds a trashed tag, or a trashed or permanently deleted manifest with its parts.
    pub(super) fn add_item(&mut self, graph: &Graph<'_, impl ReadState>, item: Item) -> Result<(), Error> {
        let Some(entry) = graph.entry(&item)? else {
            let deleted = graph.deleted_manifest(&item.digest)?;
            return deleted.map_or(Ok(()), |row| self.add_image(graph, item.digest, row.deleted));
        };
        let Some(tag) = item.tag else { return self.add_image(graph, item.digest, entry.deletion.revision) };
        self.cost += 1;
        self.trashed_tags.insert((tag, item.digest));
        Ok(())
    }

    /// Adds a manifest with its tags and parts. Live parts that were pushed or restored after `deleted` stay.
    pub(super) fn add_image(
        &mut self,
        graph: &Graph<'_, impl ReadState>,
        image: Digest,
        deleted: Revision,
    ) -> Result<(), Error> {
        let Graph { state, repository } = *graph;
        // A part is examined again whenever something that needs it is added.
        let mut pending = vec![image];
        while let Some(digest) = pending.pop().filter(|_| self.cost <= self.cost_max) {
            if self.manifests.contains(&digest) {
                continue;
            }
            let Some(node) = graph.node(&digest)? else {
                pending.extend(self.add_deleted(graph, &digest, deleted)?);
                continue;
            };
            let live_tags = state.tags_of(repository, &digest)?;
            let trashed_tags = if self.is_purge { graph.trashed_tags(&digest)? } else { Vec::new() };
            self.cost += node.cost() + live_tags.len() + trashed_tags.len();
            let is_tagged = live_tags.iter().any(|tag| !self.live_tags.contains_key(tag))
                || trashed_tags.iter().any(|tag| !self.trashed_tags.contains(&(tag.clone(), digest)));
            if digest != image && (is_tagged || self.should_keep(graph, (&digest, &node), deleted)?) {
                continue;
            }
            self.manifests.insert(digest);
            self.trashed_tags.extend(trashed_tags.into_iter().map(|tag| (tag, digest)));
            for tag in live_tags {
                self.live_tags.extend(state.tag(repository, &tag)?.map(|row| (tag, row)));
            }
            pending.extend(node.body.manifests().chain(graph.referrers(&digest)?));
            pending.extend(self.add_companions(graph, &digest, deleted)?);
        }
        Ok(())
    }

    /// Adds a permanently deleted manifest to a purge, and returns its parts.
    fn add_deleted(
        &mut self,
        graph: &Graph<'_, impl ReadState>,
        digest: &Digest,
        deleted: Revision,
    ) -> Result<Vec<Digest>, Error> {
        let Some(row) = graph.deleted_manifest(digest)?.filter(|_| self.is_purge) else { return Ok(Vec::new()) };
        self.cost += 1;
        if row.deleted < self.since || !self.deleted.insert(*digest) {
            return Ok(Vec::new());
        }
        self.cost += row.blobs.len();
        Ok([row.parts, graph.referrers(digest)?, self.add_companions(graph, digest, deleted)?].concat())
    }

    /// Adds the companion tags of an image, and returns their targets.
    fn add_companions(
        &mut self,
        graph: &Graph<'_, impl ReadState>,
        image: &Digest,
        deleted: Revision,
    ) -> Result<Vec<Digest>, Error> {
        let mut targets = Vec::new();
        for tag in graph.live_companions(image)? {
            if let Some(row) = graph.state.tag(graph.repository, &tag)?
                && last_push(graph.state, graph.repository, &tag, &row)? < deleted
                && last_restore(graph.state, graph.repository, &row.digest)?.revision < deleted
                && !self.immutable.selects(tag.as_str())
                && attached_image(graph.state, graph.repository, &tag, &row.digest)?.is_some()
            {
                targets.push(row.digest);
                self.live_tags.insert(tag, row);
            }
        }
        if self.is_purge {
            let companions = graph.trashed_companions(image)?;
            targets.extend(companions.iter().map(|(_, target)| *target));
            self.trashed_tags.extend(companions);
        }
        self.cost += targets.len();
        Ok(targets)
    }

    fn should_keep(
        &self,
        graph: &Graph<'_, impl ReadState>,
        (digest, node): (&Digest, &Node),
        deleted: Revision,
    ) -> Result<bool, Error> {
        let is_eligible = match node.trashed_blobs {
            Some(_) => self.is_purge,
            None => {
                graph.last_push(digest, &node.row)? < deleted
                    && last_restore(graph.state, graph.repository, digest)?.revision < deleted
            }
        };
        let mut owners = graph.live_parents(digest, PARENTS_MAX)?;
        if self.is_purge {
            owners.extend(graph.trashed_relatives(Index::Parents, digest, PARENTS_MAX)?);
        }
        if let Some(subject) = node.row.subject
            && (graph.is_live(&subject)? || self.is_purge && graph.is_trashed(&subject)?)
        {
            owners.push(subject);
        }
        Ok(!is_eligible || owners.len() >= PARENTS_MAX || owners.iter().any(|owner| !self.manifests.contains(owner)))
    }

    pub(super) fn add_to(&self, report: &mut TrashReport) {
        report.manifests += (self.manifests.len() + self.deleted.len()) as u64;
        report.tags.add(self.trashed_tags.iter().map(|(tag, _)| tag).chain(self.live_tags.keys()));
    }
}

impl ApplyContext<'_> {
    /// Deletes the live content of a plan.
    pub(super) fn discard(
        &mut self,
        repository: &RepositoryName,
        plan: &RemovalPlan,
        deletion: &Deletion,
    ) -> Result<(), Error> {
        for (tag, row) in &plan.live_tags {
            self.discard_tag(repository, tag, row, deletion)?;
        }
        for digest in &plan.manifests {
            if let Some(row) = self.state.manifest(repository, digest)? {
                self.discard_manifest(repository, (digest, &row), None, deletion)?;
            }
        }
        Ok(())
    }

    /// Permanently removes the content of a plan. Blobs that nothing else references skip the grace period.
    pub(super) fn purge(&mut self, repository: &RepositoryName, plan: &RemovalPlan) -> Result<(), Error> {
        // Live parts pass through the trash, which deletes their layers' entries.
        self.discard(repository, plan, &Deletion { period_ms: 1, ..self.deletion(repository)? })?;
        let live_tags = plan.live_tags.iter().map(|(tag, row)| Item::tag(&row.digest, tag));
        for item in live_tags.chain(plan.trashed_tags.iter().map(|(tag, digest)| Item::tag(digest, tag))) {
            self.remove_entry(repository, &item)?;
        }
        let mut removed = Vec::new();
        for manifest in &plan.manifests {
            let blobs = self.forget_manifest(repository, manifest)?;
            self.purge_blobs(repository, blobs, &mut removed)?;
        }
        for manifest in &plan.deleted {
            let blobs = self.forget_permanent_deletion(repository, manifest)?;
            self.purge_blobs(repository, blobs, &mut removed)?;
        }
        removed.truncate(self.rules.command_rows_max);
        self.record_removals(removed)
    }

    fn purge_blobs(
        &mut self,
        repository: &RepositoryName,
        blobs: Vec<Digest>,
        removed: &mut Vec<RemovedItem>,
    ) -> Result<(), Error> {
        for digest in blobs {
            // A push could bring the layer back through its hidden entry, if another repository keeps it stored.
            if self.meta.format_level >= SAFE_DEFAULTS_LEVEL
                && let Some(entry) = self.state.blob_entry(repository, &digest)?.filter(BlobEntry::is_hidden)
            {
                self.write_blob_entry(repository, &digest, Some(&entry), None)?;
            }
            if let Some(blob) = self.state.blob(&digest)?.filter(|blob| blob.references == 0) {
                self.condemn(&digest, &blob)?;
                removed.push(RemovedItem::Blob(digest, blob.size));
            }
        }
        Ok(())
    }
}
