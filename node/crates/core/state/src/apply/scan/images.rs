//! Keeps an image's scan row and jobs in step with the image, from its push to its purge.

use domain::manifest::attachment;
use domain::media_type::{DOCKER_LIST, OCI_INDEX, is_non_distributable};
use domain::{Digest, RepositoryName};

use super::records::job_id;
use super::require;
use crate::apply::{ApplyContext, ApplyError};
use crate::command::ScanChange;
use crate::level::GATES_LEVEL;
use crate::outcome::{Refusal, ScanRefusal};
use crate::rows::{ImageScan, ScanJobKind, ScanPriority, ScanStatus};
use crate::table::gates::is_fetching_cache;
use crate::table::read::ReadState;
use crate::table::scan::{Outdated, ReadScans as _};
use crate::table::{Error, space};

const IMAGE_CONFIGS: [&str; 2] =
    ["application/vnd.docker.container.image.v1+json", "application/vnd.oci.image.config.v1+json"];
/// Rows store these reasons, so they must not change.
pub(crate) const NOT_AN_IMAGE: &str = "the manifest is not an OCI or Docker schema 2 container image";
const LAYERS_MISSING: &str = "the repository lacks some layers, which are foreign, not yet cached or not yet pushed";
/// The most manifests that one command visits for an index, or for a layer that arrives late.
const RELATED_MAX: usize = 256;

/// The row of an image that no worker has seen. `None` for a missing manifest, an index or an attachment.
pub(crate) fn initial_scan(
    state: &impl ReadState,
    repository: &RepositoryName,
    digest: &Digest,
) -> Result<Option<ImageScan>, Error> {
    let manifest = state.manifest(repository, digest)?;
    let Some(manifest) = manifest.filter(|row| ![OCI_INDEX, DOCKER_LIST].contains(&row.media_type.as_str())) else {
        return Ok(None);
    };
    let Some(body) = state.body(repository, digest)?.filter(|row| attachment::classify(&row.body).is_none()) else {
        return Ok(None);
    };
    let row = |status, reason: &str| Some(ImageScan { status, reason: reason.to_owned(), ..ImageScan::default() });
    let is_image_config = |media_type: Option<&str>| media_type.is_some_and(|name| IMAGE_CONFIGS.contains(&name));
    // Runtimes ignore an `artifactType`, so it must not keep an image from being scanned.
    let has_image_config = || {
        let document: serde_json::Value = serde_json::from_slice(&body.body).unwrap_or_default();
        is_image_config(document["config"]["mediaType"].as_str())
    };
    if !is_image_config(manifest.artifact_type.as_deref()) && !has_image_config() {
        return Ok(row(ScanStatus::Unsupported, NOT_AN_IMAGE));
    }
    for (layer, _) in &body.children {
        // Naming the layers of an image must not reveal its packages.
        // Security control: scan-needs-all-layers
        if !state.blob_entry(repository, layer)?.is_some_and(|entry| entry.present) {
            let is_fetched = is_fetching_cache(state, repository)? && !has_foreign_layers(&body.body);
            return Ok(row(ScanStatus::Incomplete, if is_fetched { ImageScan::FETCHING } else { LAYERS_MISSING }));
        }
    }
    Ok(row(ScanStatus::Pending, ""))
}

fn has_foreign_layers(body: &[u8]) -> bool {
    let document: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
    let mut layers = document["layers"].as_array().into_iter().flatten();
    layers.any(|layer| layer["urls"][0].is_string() && layer["mediaType"].as_str().is_some_and(is_non_distributable))
}

fn awaits_layers(row: &ImageScan) -> bool {
    row.status == ScanStatus::Incomplete && row.origin.is_none()
}

impl ApplyContext<'_> {
    /// Call this when a manifest has been pushed or restored.
    pub(in crate::apply) fn scan_new_manifest(
        &mut self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<(), Error> {
        let priority = if self.is_bulk_import() { ScanPriority::Background } else { ScanPriority::Pushed };
        self.update_image_scan(repository, digest, priority, Outdated::default())
    }

    /// Call this when a blob arrives after a manifest that references it.
    pub(in crate::apply) fn scan_completed_images(
        &mut self,
        repository: &RepositoryName,
        blob: &Digest,
    ) -> Result<(), Error> {
        for image in self.state.keys::<Digest>(&space::parents_prefix(repository, blob), None, RELATED_MAX)? {
            if self.state.image_scan(repository, &image)?.is_some_and(|row| awaits_layers(&row)) {
                self.scan_new_manifest(repository, &image)?;
            }
        }
        Ok(())
    }

    /// Call this when a manifest is deleted. Its result stays for a restore.
    pub(in crate::apply) fn trash_scan(&mut self, repository: &RepositoryName, digest: &Digest) -> Result<(), Error> {
        let Some(row) = self.state.image_scan(repository, digest)? else { return Ok(()) };
        self.remove_scan_job(&job_id(ScanJobKind::Catalog, repository, digest))?;
        self.write_image_scan(repository, digest, Some(&ImageScan { is_trashed: true, ..row }))
    }

    /// Deletes an image's row and its job. Returns the documents that it referenced.
    pub(in crate::apply) fn forget_scan(
        &mut self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Vec<Digest>, Error> {
        let Some((row, set)) = self.state.image_findings(repository, digest)? else { return Ok(Vec::new()) };
        self.remove_scan_job(&job_id(ScanJobKind::Catalog, repository, digest))?;
        self.write_image_scan(repository, digest, None)?;
        let documents = row.documents.into_iter().flat_map(|documents| [documents.sbom, documents.packages]);
        Ok(documents.chain(set.map(|set| set.findings.document)).collect())
    }

    /// True if this command records a scan document instead of a client's upload.
    pub(in crate::apply) fn is_scan_document(&self) -> bool {
        self.meta.format_level >= GATES_LEVEL && self.proposal.actor == ScanChange::DOCUMENT_ACTOR
    }

    /// Gives an unreferenced document the repository's placement, which outlasts an entry, and a new grace period.
    pub(in crate::apply) fn place_scan_document(
        &mut self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<(), Error> {
        if self.state.blob(digest)?.is_some_and(|blob| blob.references == 0) {
            self.count_blob_entry(repository, digest, true)?;
            let size = self.count_blob_entry(repository, digest, false)?;
            // The document waits for its report, so it needs the whole grace period.
            self.clear_blob_owner(digest, size)?;
        }
        Ok(())
    }

    /// Gives a live manifest the row and the jobs that it needs, or removes them if scanning is off.
    pub(super) fn update_image_scan(
        &mut self,
        repository: &RepositoryName,
        digest: &Digest,
        priority: ScanPriority,
        outdated: Outdated,
    ) -> Result<(), Error> {
        if !self.state.is_scanning(repository.as_str())? {
            return self.forget_scan(repository, digest).map(drop);
        }
        let row = match self.state.image_scan(repository, digest)?.filter(|row| !awaits_layers(row)) {
            Some(row) => Some(self.with_coverage(repository, ImageScan { is_trashed: false, ..row })?),
            None => initial_scan(self.state, repository, digest)?,
        };
        let Some(mut row) = row else { return Ok(()) };
        let has_failed = matches!(row.status, ScanStatus::Failed | ScanStatus::Incomplete);
        let not_before = if has_failed { outdated.all.max(outdated.failed) } else { outdated.all };
        let is_outdated = row.origin.as_ref().is_some_and(|origin| origin.revision < not_before);
        if is_outdated && row.status == ScanStatus::Failed {
            row = ImageScan { status: ScanStatus::Pending, reason: String::new(), ..row };
        }
        self.write_image_scan(repository, digest, Some(&row))?;
        if let Some(documents) = row.documents {
            self.refresh_package_set(repository, &documents.packages, priority)?;
        }
        let job = job_id(ScanJobKind::Catalog, repository, digest);
        let needs_job = is_outdated || row.status == ScanStatus::Pending || self.state.scan_job(&job)?.is_some();
        if needs_job && self.queue_scan_job(&job, priority, not_before)? {
            self.try_reuse(&job, None)?;
        }
        Ok(())
    }

    /// Puts what an image or the children of an index need at the front of the queue.
    pub(super) fn request_scan(
        &mut self,
        repository: &RepositoryName,
        digest: &Digest,
        outdated: Outdated,
    ) -> Result<(), ApplyError> {
        self.state.manifest(repository, digest)?.ok_or(Refusal::UnknownManifest)?;
        require(self.state.is_scanning(repository.as_str())?, ScanRefusal::Off)?;
        let mut pending = vec![*digest];
        for _ in 0..RELATED_MAX {
            let Some(digest) = pending.pop() else { break };
            let Some(body) = self.state.body(repository, &digest)? else { continue };
            pending.extend(body.manifests());
            self.update_image_scan(repository, &digest, ScanPriority::Promotion, outdated)?;
        }
        Ok(())
    }
}
