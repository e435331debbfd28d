//! Stores and deletes manifests atomically with their tags.

use std::collections::BTreeMap;

use domain::event::Kind;
use domain::media_type::is_schema1;
use domain::{Digest, RepositoryName, Revision};

use super::immutability::Immutability;
use super::validate_put::{ValidatedPut, validate_put};
use super::{ApplyContext, ApplyError, ApplyResult};
use crate::command::{Ingest, PutManifest};
use crate::level::{AUDIT_LEVEL, SAFE_DEFAULTS_LEVEL, SAFEGUARDS_LEVEL, SAFETY_LEVEL};
use crate::outcome::{BlockDenial, Outcome, Refusal};
use crate::rows::{EventData, Manifest};
use crate::table::Error;
use crate::table::blocks::block_of;
use crate::table::content::{BodyRow, ChildKind, ReferrerRow};
use crate::table::gates::image_key;
use crate::table::read::ReadState;
use crate::table::remote::{ReadRemotes as _, Tombstone, last_use_key};
use crate::table::space::{self, Space};
use crate::table::trash::Item;
use crate::table::undo::last_restore;

impl ApplyContext<'_> {
    pub(super) fn put_manifest(&mut self, put: &PutManifest) -> ApplyResult {
        let stored = self.with_stored_envelope(put)?;
        let put = stored.as_ref().unwrap_or(put);
        // Only the proposer knows which regions can take the blobs. Here any region's replica counts, because it
        // stays until the placement has its own.
        let mut validated = validate_put(self.state, put, self.proposal.member, self.rules, self.ingest(), &|_| true)?;
        if let Some(legacy) = self.legacy {
            validated.annotations.clone_from(&legacy.annotations);
        }
        let changes_media_type = validated.existing.as_ref().is_some_and(|row| row.media_type != put.media_type);
        if changes_media_type && self.meta.format_level >= SAFEGUARDS_LEVEL {
            self.check_media_type_change(&put.repository, &put.digest)?;
        }
        self.check_placeholder(put, &validated.tags)?;
        // Security control: gate-push
        self.check_gates(put, &validated.tags)?;
        // Validation is complete. The command cannot be refused after this point.
        let mut revision = self.store_manifest(put, &validated)?;
        self.protect_children(put)?;
        // An import copies in any order, so eviction ranks its images by their dates.
        if !self.is_bulk_import() || self.meta.format_level < SAFE_DEFAULTS_LEVEL {
            self.record_use(&put.repository, &put.digest)?;
        }
        let event = |kind| EventData {
            media_type: put.media_type.clone(),
            size: Some(put.body.len() as u64),
            ..EventData::for_content(kind, &put.repository, &put.digest)
        };
        if validated.existing.is_some() {
            self.adopt_imported_manifest(put)?;
            // A renewal would keep a later export from deleting the manifest.
            if !self.state.is_replay(self.ingest())? {
                self.renew(space::manifest_renewal(&put.repository, &put.digest))?;
            }
            // Restored rows have the revisions from before their deletion.
            revision = revision.max(last_restore(self.state, &put.repository, &put.digest)?.revision);
        } else {
            self.count_manifest(&put.repository, &put.digest, put.body.len() as i128)?;
            self.events.push(EventData { is_tagged: !put.tags.is_empty(), ..event(Kind::ManifestPushed) });
        }
        for (tag, before) in &validated.tags {
            let moved = match before {
                Some(row) if row.digest == put.digest => {
                    // A renewal marks the tag as written by a client.
                    if self.ingest().is_none() {
                        self.renew(space::tag_renewal(&put.repository, tag))?;
                    }
                    row.revision
                }
                _ => {
                    self.carry_signatures(put, tag, before.as_ref())?;
                    self.move_tag(&put.repository, tag, before.as_ref(), Some(&put.digest))?;
                    let previous = before.as_ref().map(|row| row.digest);
                    self.events.push(EventData { tag: Some(tag.clone()), previous, ..event(Kind::TagMoved) });
                    self.index
                }
            };
            revision = revision.max(moved);
        }
        Ok(Outcome::ManifestPut { revision })
    }

    /// A client that pushes an imported manifest by digest has no tag to keep it, so the import must not prune it.
    fn adopt_imported_manifest(&mut self, put: &PutManifest) -> Result<(), Error> {
        if self.meta.format_level < SAFETY_LEVEL || self.ingest().is_some() || !put.tags.is_empty() {
            return Ok(());
        }
        match self.state.manifest(&put.repository, &put.digest)? {
            Some(row) if Ingest::job_of(&row.actor).is_some() => {
                let actor = self.stored_actor()?;
                self.state.put(space::manifest(&put.repository, &put.digest), &Manifest { actor, ..row })
            }
            _ => Ok(()),
        }
    }

    /// A schema 1 digest excludes the signatures, so a repeated push can have other bytes. The first ones stay.
    fn with_stored_envelope(&self, put: &PutManifest) -> Result<Option<PutManifest>, Error> {
        if !is_schema1(&put.media_type) {
            return Ok(None);
        }
        let stored =
            self.state.manifest(&put.repository, &put.digest)?.zip(self.state.body(&put.repository, &put.digest)?);
        Ok(stored.map(|(row, BodyRow { body, .. })| PutManifest { media_type: row.media_type, body, ..put.clone() }))
    }

    /// Checks a push of existing bytes under a new media type. That changes what every tag of the manifest serves, so
    /// each tag must allow it.
    fn check_media_type_change(&self, repository: &RepositoryName, digest: &Digest) -> Result<(), ApplyError> {
        let immutability = Immutability::of(self.state, repository)?;
        let tags = self.state.tags_of(repository, digest)?;
        self.authorize_manifest_change(repository, digest, &tags)?;
        tags.iter().try_for_each(|tag| immutability.check_tag_move(tag))?;
        immutability.check_ancestors(digest)
    }

    /// Writes the manifest, its children and its referrer entry. Returns the manifest's revision.
    pub(super) fn store_manifest(&mut self, put: &PutManifest, validated: &ValidatedPut) -> Result<Revision, Error> {
        let repository = &put.repository;
        let before = match validated.existing {
            Some(_) => self.state.body(repository, &put.digest)?,
            None => None,
        };
        let children = self.store_children(put, validated, before.as_ref())?;
        if before.is_none_or(|row| row.children != children) {
            let row = BodyRow { children, body: put.body.clone() };
            self.state.put(space::body(repository, &put.digest), &row)?;
        }
        // A body without a `mediaType` field can be pushed under several types with one digest. The latest push wins.
        if let Some(row) = validated.existing.as_ref().filter(|row| row.media_type == put.media_type) {
            return Ok(row.revision);
        }
        let (size, subject) = (put.body.len() as u64, put.subject.map(|subject| subject.digest));
        let (pushed_at_ms, actor) = self.authorship()?;
        let row = Manifest {
            media_type: put.media_type.clone(),
            size,
            subject,
            artifact_type: put.artifact_type.clone(),
            revision: self.index,
            pushed_at_ms,
            actor,
            region: self.state.region_of(self.proposal.member)?,
        };
        self.state.put(space::manifest(repository, &put.digest), &row)?;
        self.queue_gate_check(repository, &put.digest)?;
        if validated.existing.is_none() {
            self.change_repository(repository, |row| row.manifests += 1)?;
            self.index_digest(repository, &put.digest)?;
            self.remove_entry(repository, &Item::manifest(&put.digest))?;
            self.forget_permanent_deletion(repository, &put.digest)?;
            self.scan_new_manifest(repository, &put.digest)?;
        }
        if let Some(old) = validated.existing.as_ref().and_then(|row| row.subject)
            && Some(old) != subject
        {
            self.state.delete(space::referrer(repository, &old, &put.digest))?;
        }
        if let Some(subject) = &subject {
            let row = ReferrerRow {
                media_type: put.media_type.clone(),
                size,
                artifact_type: put.artifact_type.clone(),
                annotations: validated.annotations.clone(),
            };
            self.state.put(space::referrer(repository, subject, &put.digest), &row)?;
            self.queue_gate_check(repository, subject)?;
        }
        Ok(self.index)
    }

    /// Writes the child rows and updates their reference counts.
    fn store_children(
        &mut self,
        put: &PutManifest,
        validated: &ValidatedPut,
        before: Option<&BodyRow>,
    ) -> Result<Vec<(Digest, ChildKind)>, Error> {
        let repository = &put.repository;
        let mut previous_children: BTreeMap<Digest, ChildKind> =
            before.iter().flat_map(|row| row.children.iter().copied()).collect();
        let mut kinds = Vec::with_capacity(validated.children.len());
        for child in &validated.children {
            let (digest, kind) = (&child.digest, child.kind);
            let stored = previous_children.remove(digest);
            let before = stored.unwrap_or_default();
            // Keep the earlier kind flags, so that the reference count still matches the rows.
            let merged = ChildKind {
                manifest: before.manifest || kind.manifest,
                blob: before.blob || kind.blob,
                missing: kind.missing,
            };
            if stored != Some(merged) {
                self.state.put(space::child(repository, digest, &put.digest), &merged)?;
                self.index_digest(repository, digest)?;
            }
            if child.is_trashed {
                self.add_blob_entry(repository, digest)?;
            }
            if merged.blob && !before.blob {
                self.add_reference(repository, digest)?;
            }
            kinds.push((*digest, merged));
        }
        // A different release may have parsed different children from the same body.
        for (digest, kind) in previous_children {
            self.drop_child(repository, &digest, kind, &put.digest)?;
            self.reset_untagged_mark(repository, &digest, None)?;
        }
        Ok(kinds)
    }

    fn drop_child(
        &mut self,
        repository: &RepositoryName,
        child: &Digest,
        kind: ChildKind,
        manifest: &Digest,
    ) -> Result<(), Error> {
        self.state.delete(space::child(repository, child, manifest))?;
        self.unindex_digest(repository, child)?;
        if kind.blob { self.remove_reference(repository, child) } else { Ok(()) }
    }

    pub(super) fn delete_manifest(&mut self, repository: &RepositoryName, digest: &Digest) -> ApplyResult {
        self.state.repository(repository)?.ok_or(Refusal::UnknownRepository)?;
        let row = self.state.manifest(repository, digest)?.ok_or(Refusal::UnknownManifest)?;
        let immutability = Immutability::of(self.state, repository)?;
        let tags = self.state.tags_of(repository, digest)?;
        tags.iter().try_for_each(|tag| immutability.check_tag_deletion(tag))?;
        immutability.check_signature(&row)?;
        if self.meta.format_level >= AUDIT_LEVEL {
            immutability.check_ancestors(digest)?;
        }
        self.deployments(repository)?.check_all(&tags, [digest])?;
        // An import prunes by rule. An edge site may, because its source has the evidence.
        if matches!(self.ingest(), Some(Ingest::Import { is_edge_site: false, .. }))
            && self.meta.format_level >= SAFE_DEFAULTS_LEVEL
            && let Some(block) = block_of(self.state, repository, digest)?
        {
            return Err(Refusal::Blocked(Box::new(BlockDenial::new(repository, *digest, block))).into());
        }
        let deletion = if self.is_bulk_import() {
            self.automatic_deletion(repository, digest)?
        } else {
            self.deletion(repository)?
        };
        self.erase_manifest(repository, digest, &deletion, &mut Vec::new())?;
        Ok(Outcome::Done)
    }

    /// Removes an untagged manifest. Its children and referrers inherit `untagged_since_ms`.
    pub(super) fn remove_manifest(
        &mut self,
        repository: &RepositoryName,
        digest: &Digest,
        row: &Manifest,
        untagged_since_ms: Option<u64>,
    ) -> Result<(), Error> {
        let children = self.state.body(repository, digest)?.map(|row| row.children).unwrap_or_default();
        for (child, kind) in children {
            self.drop_child(repository, &child, kind, digest)?;
            if kind.manifest {
                self.reset_untagged_mark(repository, &child, untagged_since_ms)?;
            }
        }
        if let Some(subject) = &row.subject {
            self.state.delete(space::referrer(repository, subject, digest))?;
            self.queue_gate_check(repository, subject)?;
        }
        self.state.delete(space::manifest(repository, digest))?;
        self.state.delete(space::body(repository, digest))?;
        self.unindex_digest(repository, digest)?;
        self.state.delete(image_key(Space::GateQueue, repository, digest))?;
        self.state.delete(last_use_key(repository, digest))?;
        self.trash_scan(repository, digest)?;
        self.add_tombstone(repository, Tombstone::Manifest(digest))?;
        self.change_repository(repository, |row| row.manifests -= 1)?;
        self.count_manifest(repository, digest, -i128::from(row.size))?;
        let event = EventData::for_content(Kind::ManifestDeleted, repository, digest);
        self.events.push(EventData { media_type: row.media_type.clone(), size: Some(row.size), ..event });
        self.clear_retention_state(repository, digest, untagged_since_ms)
    }
}
