//! Plans and performs restores. Planning only reads, so a refused restore changes nothing.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use domain::event::Kind;
use domain::manifest::Subject;
use domain::{Digest, RepositoryName, Revision, Tag};

use super::selection::Selection;
use crate::apply::gates::images::{Images, Restoring};
use crate::apply::gates::promotion::Promotions;
use crate::apply::graph::{Graph, Node};
use crate::apply::validate_put::{ResolvedChild, ValidatedPut};
use crate::apply::{ApplyContext, ApplyError, quota};
use crate::command::{Evidence, PutManifest};
use crate::level::{Rules, SAFETY_LEVEL};
use crate::outcome::GateDenial;
use crate::rows::{EventData, Manifest, TrashReport, Usage};
use crate::table::gates::{gates_of, signature_facts, signature_tag};
use crate::table::read::ReadState;
use crate::table::retention::RenewalRow;
use crate::table::team::TeamTrash;
use crate::table::trash::{self, Item, TrashedManifest};
use crate::table::{Error, space};

#[derive(Default)]
pub(crate) struct RestorePlan {
    /// Trashed manifests, parents first.
    pub(super) manifests: Vec<Digest>,
    pub(super) tags: BTreeMap<Tag, Digest>,
    skipped: BTreeSet<Tag>,
    missing: BTreeSet<Digest>,
    visited: BTreeSet<Digest>,
    blobs: BTreeSet<Digest>,
    /// Live and planned tags of each manifest.
    tag_counts: BTreeMap<Digest, usize>,
    tags_per_manifest_max: usize,
    /// Size of the manifests and their blobs.
    pub(crate) bytes: u64,
    /// The part of `bytes` that quotas already count.
    entry_bytes: u64,
    pub(crate) cost: usize,
    /// Planning stops following references above this cost.
    cost_max: usize,
    /// The plan only measures an image, so it follows no tags except companion tags.
    pub(crate) is_measuring: bool,
    /// What returns with an image.
    pub(super) selection: Selection,
}

impl RestorePlan {
    pub(crate) fn new(rules: &Rules, cost_max: usize) -> Self {
        RestorePlan { tags_per_manifest_max: rules.tags_per_manifest_max, cost_max, ..RestorePlan::default() }
    }

    /// The live and trashed manifests that the plan covers.
    pub(super) fn covered(&self) -> impl Iterator<Item = &Digest> {
        self.visited.iter()
    }

    /// Leaves only the image's own manifest, the tags and their manifests in the plan.
    pub(super) fn take_parts(&mut self, image: &Digest) -> Vec<Digest> {
        let staying = BTreeSet::from_iter(self.tags.values().chain([image]));
        self.manifests.extract_if(.., |digest| !staying.contains(&*digest)).collect()
    }

    /// Adds a manifest with its children, referrers and companion tags, and the tags of those that are trashed.
    pub(crate) fn add_image(&mut self, graph: &Graph<'_, impl ReadState>, image: Digest) -> Result<(), Error> {
        let mut pending = vec![image];
        while let Some(digest) = pending.pop().filter(|_| self.cost <= self.cost_max) {
            let Some(node) = self.visit(graph, digest)? else { continue };
            if node.trashed_blobs.is_some() && !self.is_measuring {
                for tag in graph.trashed_tags(&digest)? {
                    if self.selection.includes_tag(graph, &Item::tag(&digest, &tag))? {
                        self.add_tag(graph, tag, digest)?;
                    }
                }
            }
            pending.extend(self.selection.children(graph, (&digest, &node))?);
            for referrer in graph.referrers(&digest)? {
                if self.selection.includes_attachment(graph, &digest, &Item::manifest(&referrer))? {
                    pending.push(referrer);
                }
            }
            for tag in graph.live_companions(&digest)? {
                self.cost += 1;
                pending.extend(graph.state.tag(graph.repository, &tag)?.map(|row| row.digest));
            }
            for (tag, target) in graph.trashed_companions(&digest)? {
                if !self.selection.includes_attachment(graph, &digest, &Item::tag(&target, &tag))? {
                    continue;
                }
                self.add_tag(graph, tag.clone(), target)?;
                pending.extend(self.tags.get(&tag));
            }
        }
        Ok(())
    }

    /// Adds one item and the manifests that are needed to pull it.
    pub(super) fn add_item(&mut self, graph: &Graph<'_, impl ReadState>, item: Item) -> Result<(), Error> {
        let mut pending = vec![item.digest];
        while let Some(digest) = pending.pop().filter(|_| self.cost <= self.cost_max) {
            let Some(node) = self.visit(graph, digest)? else { continue };
            pending.extend(self.selection.children(graph, (&digest, &node))?);
        }
        item.tag.map_or(Ok(()), |tag| self.add_tag(graph, tag, item.digest))
    }

    /// Adds a trashed tag, unless its name is taken or its manifest has too many tags.
    pub(super) fn add_tag(&mut self, graph: &Graph<'_, impl ReadState>, tag: Tag, digest: Digest) -> Result<(), Error> {
        if self.tags.get(&tag) == Some(&digest) {
            return Ok(());
        }
        self.cost += 1;
        let count = match self.tag_counts.entry(digest) {
            Entry::Occupied(count) => count.into_mut(),
            Entry::Vacant(count) => {
                let live = graph.state.tags_of(graph.repository, &digest)?.len();
                self.cost += live / 64;
                count.insert(live)
            }
        };
        let is_taken = self.tags.contains_key(&tag) || graph.state.tag(graph.repository, &tag)?.is_some();
        if is_taken || *count >= self.tags_per_manifest_max || !graph.exists(&digest)? {
            self.skipped.insert(tag);
        } else {
            *count += 1;
            self.tags.insert(tag, digest);
        }
        Ok(())
    }

    /// Returns the manifest at its first visit.
    fn visit(&mut self, graph: &Graph<'_, impl ReadState>, digest: Digest) -> Result<Option<Node>, Error> {
        if !self.visited.insert(digest) {
            return Ok(None);
        }
        let Some(node) = graph.node(&digest)? else { return Ok(None) };
        self.cost += node.cost();
        let Some(blobs) = &node.trashed_blobs else { return Ok(Some(node)) };
        self.manifests.push(digest);
        self.bytes += node.row.size;
        if graph.state.contains_key(&TeamTrash::Manifests.key(graph.repository, &digest))? {
            self.entry_bytes += node.row.size;
        }
        for blob in blobs.iter().filter(|blob| self.blobs.insert(**blob)) {
            let size = graph.state.blob(blob)?.map_or(0, |row| row.size);
            self.bytes += size;
            if quota::counts_blob(graph.state, graph.repository, blob)? {
                self.entry_bytes += size;
            }
        }
        for (child, kind) in &node.body.children {
            if kind.manifest && !graph.exists(child)? {
                self.missing.insert(*child);
            }
        }
        Ok(Some(node))
    }

    /// Adds the signatures on which the planned tags rely, unless they were deleted before `since`. A job would
    /// otherwise reach some of them in a later step than the tag.
    pub(super) fn add_signatures(&mut self, graph: &Graph<'_, impl ReadState>, since: Revision) -> Result<(), Error> {
        for image in BTreeSet::from_iter(self.tags.values().copied()) {
            for (_, fact) in signature_facts(graph.state, graph.repository, &image)? {
                let mut items = vec![Item::manifest(&fact.manifest)];
                if let Some(tag) = signature_tag(&image)
                    && graph.state.tag(graph.repository, &tag)?.is_none()
                    && graph.trashed_target(&tag)? == Some(fact.manifest)
                {
                    items.push(Item::tag(&fact.manifest, &tag));
                }
                for item in items {
                    if graph.entry(&item)?.is_some_and(|entry| entry.deletion.revision >= since) {
                        self.add_item(graph, item)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Leaves the tags that a gate refuses in the trash. Returns the first refusal.
    pub(super) fn skip_gated_tags(
        &mut self,
        graph: &Graph<'_, impl ReadState>,
        evidence: &Evidence,
        wall_ms: u64,
    ) -> Result<Option<GateDenial>, Error> {
        let restoring = Some(Restoring { manifests: &self.manifests, tags: &self.tags });
        let images = Images { restoring, ..Images::stored(graph.state, graph.repository) };
        let mut promotions = Promotions::new(images, evidence, wall_ms)?;
        let mut first = None;
        let mut refused = Vec::new();
        for (tag, digest) in &self.tags {
            if let Some(denial) = promotions.denial(tag, *digest)? {
                first.get_or_insert(denial);
                refused.push(tag.clone());
            }
        }
        refused.into_iter().for_each(|tag| self.skip_tag(tag));
        Ok(first)
    }

    /// Keeps a job from giving a tag an older target, after a gate has made it skip the newest one.
    pub(super) fn skip_superseded_tags(&mut self, graph: &Graph<'_, impl ReadState>) -> Result<(), Error> {
        if gates_of(graph.state, graph.repository.as_str())?.is_empty() {
            return Ok(());
        }
        for (tag, digest) in self.tags.clone() {
            if let Some(newest) = graph.trashed_target(&tag)?
                && newest != digest
            {
                self.skip_tag(tag);
            }
        }
        Ok(())
    }

    fn skip_tag(&mut self, tag: Tag) {
        self.tags.remove(&tag);
        self.skipped.insert(tag);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.manifests.is_empty() && self.tags.is_empty()
    }

    pub(super) fn check_quotas(&self, graph: &Graph<'_, impl ReadState>) -> Result<(), ApplyError> {
        let (manifests, tags) = (self.manifests.len() as u64, self.tags.len() as u64);
        let added = Usage { bytes: self.bytes - self.entry_bytes, manifests, tags, repositories: 0 };
        // A restore stores nothing new, so the size of the default trash never prevents it.
        quota::check(graph.state, graph.repository, &added, u64::MAX)
    }

    pub(crate) fn add_to(&self, report: &mut TrashReport) {
        report.manifests += self.manifests.len() as u64;
        report.tags.add(self.tags.keys());
        report.skipped.add(&self.skipped);
        report.missing += self.missing.len() as u64;
    }
}

/// How retention treats restored items that have no undo row.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TagAge {
    /// As newly pushed, so that retention does not delete them again immediately.
    Reset,
    /// As before their deletion, so that many old tags do not displace the newest ones.
    Keep,
}

impl ApplyContext<'_> {
    pub(super) fn restore(
        &mut self,
        repository: &RepositoryName,
        plan: &RestorePlan,
        age: TagAge,
    ) -> Result<(), Error> {
        let tagged: BTreeSet<&Digest> = plan.tags.values().collect();
        for digest in plan.manifests.iter().rev() {
            let item = Item::manifest(digest);
            let undo = self.graph(repository).undo(&item)?;
            self.restore_manifest(repository, digest, tagged.contains(digest), undo.is_some())?;
            if let Some(undo) = undo {
                self.undo(repository, &item, &undo)?;
            } else if age == TagAge::Reset || self.meta.format_level < SAFETY_LEVEL {
                self.record_use(repository, digest)?;
            }
        }
        for (tag, digest) in &plan.tags {
            let item = Item::tag(digest, tag);
            let Some(entry) = self.graph(repository).entry(&item)? else { continue };
            let undo = self.graph(repository).undo(&item)?;
            let Some(manifest) = self.state.manifest(repository, digest)? else { continue };
            self.move_tag(repository, tag, None, Some(digest))?;
            if let Some(undo) = undo {
                self.undo(repository, &item, &undo)?;
            } else if age == TagAge::Keep {
                let renewal = RenewalRow { pushed: entry.pushed, is_orphaned: false };
                self.state.put(space::tag_renewal(repository, tag), &renewal)?;
            }
            self.events
                .push(EventData { tag: Some(tag.clone()), ..event(Kind::TagMoved, repository, digest, manifest) });
        }
        Ok(())
    }

    fn restore_manifest(
        &mut self,
        repository: &RepositoryName,
        digest: &Digest,
        is_tagged: bool,
        is_exact: bool,
    ) -> Result<(), Error> {
        let trashed = self.state.row(&trash::manifest_key(repository, digest))?;
        let Some(TrashedManifest { row, body, annotations, blobs }) = trashed else { return Ok(()) };
        self.restore_description(repository, digest)?;
        self.remove_layer_tombstones(repository, &body)?;
        let resolve = |(digest, kind)| ResolvedChild {
            digest,
            kind,
            holders: None,
            is_trashed: blobs.binary_search(&digest).is_ok(),
        };
        let children = body.children.into_iter().map(resolve).collect();
        let put = PutManifest {
            repository: repository.clone(),
            digest: *digest,
            media_type: row.media_type.clone(),
            body: body.body,
            children: Vec::new(),
            subject: row.subject.map(|digest| Subject { digest, size: 0 }),
            artifact_type: row.artifact_type.clone(),
            annotations: None,
            tags: Vec::new(),
            precondition: None,
        };
        self.store_manifest(&put, &ValidatedPut { children, tags: BTreeMap::new(), existing: None, annotations })?;
        // Keep who pushed the manifest, where and when.
        let row = if is_exact { row } else { Manifest { revision: self.index, ..row } };
        self.state.put(space::manifest(repository, digest), &row)?;
        self.count_manifest(repository, digest, row.size.into())?;
        self.announce_restored(repository, digest, row, is_tagged);
        Ok(())
    }

    pub(super) fn announce_restored(
        &mut self,
        repository: &RepositoryName,
        digest: &Digest,
        row: Manifest,
        is_tagged: bool,
    ) {
        self.events.push(EventData { is_tagged, ..event(Kind::ManifestPushed, repository, digest, row) });
    }
}

fn event(kind: Kind, repository: &RepositoryName, digest: &Digest, row: Manifest) -> EventData {
    EventData { media_type: row.media_type, size: Some(row.size), ..EventData::for_content(kind, repository, digest) }
}
