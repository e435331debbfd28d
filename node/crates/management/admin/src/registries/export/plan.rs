//! Selects the content of an export at one revision.
//!
//! Manifests are copied to a temporary file, so that a slow client neither pins the view nor sees later changes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;

use archive::index::{Builder, Entry};
use archive::layout::{DOCUMENT_BYTES_MAX, ITEMS_MAX};
use archive::provenance::Provenance;
use domain::limits::MANIFEST_BYTES_MAX;
use domain::media_type::{DOCKER_LIST, OCI_INDEX};
use domain::reference::referrers_tag;
use domain::{Algorithm, Blake3Root, Digest, RepositoryName, Tag, manifest};
use proto::admin::ExportSummary;
use serde_json::{Value, json};
use state::access::covers;
use state::command::Ingest;
use state::view::Freshness;
use state::{View, rows};

use super::options::Options;
use crate::{Error, ErrorKind};

const DETAILS_MAX: usize = 100;
/// An error travels in a gRPC header, which must stay small.
const DETAILS_IN_ERROR_MAX: usize = 5;
const DATABASE_LAYERS: [&str; 2] =
    ["application/vnd.aquasec.trivy.db.layer.v1.tar+gzip", "application/vnd.aquasec.trivy.javadb.layer.v1.tar+gzip"];

#[derive(Default)]
pub(super) struct Plan {
    pub(super) summary: ExportSummary,
    pub(super) index: Builder,
    provenance: Provenance,
    /// The size of each manifest.
    pub(super) manifests: BTreeMap<Digest, u64>,
    /// The bodies of `spooled`, in that order.
    pub(super) spool: Option<File>,
    pub(super) spooled: Vec<Digest>,
    pub(super) blobs: BTreeMap<Digest, rows::Blob>,
    pub(super) omitted: BTreeMap<Digest, Blake3Root>,
}

struct Planner<'a> {
    view: &'a View,
    options: &'a Options,
    plan: Plan,
}

pub(super) fn spool_error(error: &io::Error) -> Error {
    let hint = "check the free space in storage.data, or use another region";
    Error::unavailable(format!("the node cannot buffer the manifests of the export: {error}"), hint)
}

/// An import orders tags by time. A repeated push makes a tag newer but records no time, so times are raised until
/// they give the order of `ranked`.
fn push_times(ranked: Vec<(Tag, rows::TagRow)>) -> BTreeMap<Tag, u64> {
    let mut times: Vec<(Tag, u64)> = Vec::new();
    for (tag, row) in ranked {
        let earliest_ms = times.last().map_or(0, |(_, at_ms)| at_ms + 1);
        times.push((tag, row.at_ms.max(earliest_ms)));
    }
    times.into_iter().collect()
}

impl Plan {
    /// Blocks.
    pub(super) fn build(view: &View, options: &Options, directory: &Path) -> Result<Plan, Error> {
        let spool = options.sends_content().then(|| tempfile::tempfile_in(directory)).transpose();
        let spool = spool.map_err(|error| spool_error(&error))?;
        let (mut planner, mut last) = (Planner { view, options, plan: Plan { spool, ..Plan::default() } }, None);
        while let Some(name) = view.next_repository_under(&options.prefix, last.as_ref().map(RepositoryName::as_str))? {
            planner.add_repository(&name)?;
            last = Some(name);
        }
        planner.finish()
    }

    pub(super) fn report_missing(&mut self, detail: String) {
        self.summary.missing += 1;
        if self.summary.missing_details.len() < DETAILS_MAX {
            self.summary.missing_details.push(detail);
        }
    }

    fn report_blocked(&mut self, detail: String) {
        self.summary.blocked += 1;
        if self.summary.blocked_details.len() < DETAILS_MAX {
            self.summary.blocked_details.push(detail);
        }
    }

    pub(super) fn inventory(&self) -> String {
        let digests = self.manifests.keys().chain(self.blobs.keys()).chain(self.omitted.keys());
        archive::inventory::render(&self.provenance, digests.copied())
    }

    fn check_limits(&self) -> Result<(), Error> {
        let files = self.manifests.len() + self.blobs.len() + self.omitted.len();
        if files > ITEMS_MAX || self.index.bytes() > DOCUMENT_BYTES_MAX - 1024 {
            let message = format!("the export exceeds {ITEMS_MAX} manifests and blobs, or an index.json of 256 MiB");
            return Err(Error::new(ErrorKind::OutOfRange, message, "export longer prefixes, one at a time"));
        }
        Ok(())
    }
}

impl Planner<'_> {
    fn add_repository(&mut self, name: &RepositoryName) -> Result<(), Error> {
        let mut digests = Vec::new();
        // An export of everything is a backup, and a restore needs each manifest that is not in a cache.
        let is_backup = self.options.prefix.is_empty() && self.view.upstream_of(name)?.is_none();
        let times = push_times(self.view.tags_by_last_push(name, ITEMS_MAX + 1)?);
        let (mut in_index, mut subjects) = (BTreeSet::new(), BTreeSet::new());
        let hidden = self.view.hidden_parts(name)?;
        for digest in &self.view.manifests(name, None, ITEMS_MAX + 1)? {
            if hidden.contains(digest) {
                continue;
            }
            let (row, body) = (self.view.manifest(name, digest)?, self.view.manifest_body(name, digest)?);
            let Some((row, body)) = row.zip(body) else {
                self.plan.report_missing(format!("{name}@{digest} has no body"));
                continue;
            };
            if !is_backup && !times.is_empty() && self.is_superseded_database(name, digest, &body)? {
                continue;
            }
            // Tools could not read it, so a current list replaces it.
            if self.view.is_outdated_list(name, digest)? {
                continue;
            }
            // Security control: block-export
            if let Some(block) = self.view.block_within(name, *digest)? {
                self.leave_out_blocked(name, digest, &block.reason, is_backup)?;
                continue;
            }
            digests.push(*digest);
            self.add_manifest(*digest, &body)?;
            subjects.extend(row.subject);
            let (is_index, mut absent) = ([OCI_INDEX, DOCKER_LIST].contains(&row.media_type.as_str()), BTreeSet::new());
            for child in self.view.children(name, digest)? {
                if is_index && self.view.manifest(name, &child.digest)?.is_some() {
                    in_index.insert(child.digest);
                } else if !self.add_blob(name, child.digest)? {
                    absent.insert(child.digest);
                }
            }
            self.excuse_unfetched(name, (digest, &row), &mut absent)?;
            if !absent.is_empty() {
                let children = manifest::parse(&body, Some(&row.media_type)).map(|parsed| parsed.children);
                for external in children.iter().flatten().filter(|child| child.is_external) {
                    absent.remove(&external.digest);
                }
                let tag = self.view.tags_of(name, digest, 1)?.pop();
                let image = tag.map_or_else(|| format!("{name}@{digest}"), |tag| format!("{name}:{tag}"));
                absent.iter().for_each(|child| self.plan.report_missing(format!("{image} lacks {child}")));
            }
        }
        self.plan.summary.repositories += u64::from(!digests.is_empty());
        self.plan.summary.manifests += digests.len() as u64;
        digests.iter().try_for_each(|digest| self.add_entries(name, *digest, in_index.contains(digest), &times))?;
        subjects.iter().try_for_each(|subject| self.add_referrers_tag(name, subject))
    }

    /// A backup keeps the blobs, which a restore of the metadata needs. Without the manifest, no import copies them.
    fn leave_out_blocked(
        &mut self,
        name: &RepositoryName,
        digest: &Digest,
        reason: &str,
        is_backup: bool,
    ) -> Result<(), Error> {
        self.plan.report_blocked(format!("{name}@{digest}: {reason}"));
        self.plan.provenance.blocked.entry(name.to_string()).or_default().insert(*digest);
        if is_backup {
            for child in self.view.children(name, digest)?.into_iter().filter(|child| !child.manifest) {
                self.add_blob(name, child.digest)?;
            }
        }
        self.plan.check_limits()
    }

    /// True for a database of Trivy that is not active, and that no tag or index refers to.
    fn is_superseded_database(&self, name: &RepositoryName, digest: &Digest, body: &[u8]) -> Result<bool, Error> {
        let text = String::from_utf8_lossy(body);
        let is_database = |layer: &str| {
            text.contains(layer) && text.parse::<Value>().is_ok_and(|json| json["layers"][0]["mediaType"] == layer)
        };
        let is_active = |active: rows::ActiveDatabase| active.artifacts().any(|artifact| artifact.manifest == *digest);
        Ok(DATABASE_LAYERS.into_iter().any(is_database)
            && self.view.tags_of(name, digest, 1)?.is_empty()
            && self.view.parents(name, digest, 1)?.is_empty()
            && !self.view.scan_database()?.active.is_some_and(is_active))
    }

    /// Removes from `absent` what is no loss: a cache fetches content when it is pulled, and so does a cut-over.
    fn excuse_unfetched(
        &mut self,
        name: &RepositoryName,
        (digest, row): (&Digest, &rows::Manifest),
        absent: &mut BTreeSet<Digest>,
    ) -> Result<(), Error> {
        if absent.is_empty() || !Ingest::is_actor(&row.actor) {
            return Ok(());
        }
        let unfetched = if self.view.upstream_of(name)?.is_some() || self.view.is_purging(name.as_str())? {
            absent.clone()
        } else {
            self.view.unfetched_children(name, digest)?
        };
        absent.retain(|child| !unfetched.contains(child));
        self.plan.provenance.unfetched.entry(name.to_string()).or_default().extend(unfetched);
        Ok(())
    }

    fn add_manifest(&mut self, digest: Digest, body: &[u8]) -> Result<(), Error> {
        let (plan, size) = (&mut self.plan, body.len() as u64);
        if plan.manifests.contains_key(&digest) {
            return Ok(());
        }
        plan.manifests.insert(digest, size);
        plan.summary.bytes += size;
        if self.options.received.contains(&digest) {
            plan.summary.resumed_bytes += size;
        } else if let Some(spool) = &mut plan.spool {
            spool.write_all(body).map_err(|error| spool_error(&error))?;
            plan.spooled.push(digest);
        }
        plan.check_limits()
    }

    /// Returns false if the repository cannot supply the blob.
    fn add_blob(&mut self, name: &RepositoryName, digest: Digest) -> Result<bool, Error> {
        // A sparse manifest may name a blob that only another repository has.
        if !self.view.contains_blob(name, &digest)? {
            return Ok(false);
        }
        if self.plan.blobs.contains_key(&digest) || self.plan.omitted.contains_key(&digest) {
            return Ok(true);
        }
        let Some(row) = self.view.blob(&digest)? else { return Ok(false) };
        if self.options.base.contains(&digest) {
            self.plan.omitted.insert(digest, row.root);
            self.plan.summary.omitted_bytes += row.size;
        } else if self.view.holders(&digest)?.is_empty() && !self.options.received.contains(&digest) {
            return Ok(false);
        } else {
            self.plan.blobs.insert(digest, row);
        }
        Ok(true)
    }

    /// Adds one entry for each tag. An untagged manifest needs an entry unless an index leads to it.
    fn add_entries(
        &mut self,
        name: &RepositoryName,
        digest: Digest,
        is_in_index: bool,
        times: &BTreeMap<Tag, u64>,
    ) -> Result<(), Error> {
        let row = self.view.manifest(name, &digest)?;
        let Some((row, size)) = row.zip(self.plan.manifests.get(&digest).copied()) else { return Ok(()) };
        let tags = self.view.tags_of(name, &digest, ITEMS_MAX + 1)?;
        if tags.is_empty() && (!is_in_index || row.subject.is_some()) {
            self.plan.index.push(&Entry::new((name, None), &row.media_type, digest, size, Some(row.pushed_at_ms)));
        }
        for tag in &tags {
            let imported = self.view.tag(name, tag)?.filter(|row| row.order == rows::TagOrder::Date);
            let at_ms = times.get(tag).copied().or(imported.map(|row| row.at_ms));
            let entry = Entry::new((name, Some(tag)), &row.media_type, digest, size, at_ms.or(Some(0)));
            self.plan.index.push(&if at_ms.is_some() { entry } else { entry.undated() });
        }
        self.plan.summary.tags += tags.len() as u64;
        self.plan.check_limits()
    }

    /// A layout has no referrers API, so tools read a tag instead (OCI distribution-spec, "Referrers Tag Schema").
    fn add_referrers_tag(&mut self, name: &RepositoryName, subject: &Digest) -> Result<(), Error> {
        let tag = referrers_tag(subject);
        if let Some(row) = self.view.tag(name, &tag)?
            && !self.view.is_outdated_list(name, &row.digest)?
        {
            return Ok(());
        }
        let mut index = Builder::default();
        for referrer in self.view.referrers(name, subject, None)? {
            let rows::Referrer { digest, media_type, size, artifact_type, annotations } = referrer?;
            if !self.plan.manifests.contains_key(&digest) {
                continue;
            }
            let mut entry = json!({ "mediaType": media_type, "digest": digest.to_string(), "size": size });
            if let Some(artifact_type) = artifact_type {
                entry["artifactType"] = artifact_type.into();
            }
            if let Some(annotations) = annotations.and_then(|text| text.parse::<Value>().ok()) {
                entry["annotations"] = annotations;
            }
            index.push(&entry);
            // Tools would refuse it. The referrers still have their own entries.
            if index.bytes() > MANIFEST_BYTES_MAX as u64 {
                return Ok(());
            }
        }
        let body = index.finish();
        let digest = manifest::digest_of(Algorithm::Sha256, body.as_bytes());
        self.plan.index.push(&Entry::new((name, Some(&tag)), OCI_INDEX, digest, body.len() as u64, None));
        self.add_manifest(digest, body.as_bytes())
    }

    fn finish(self) -> Result<Plan, Error> {
        let Planner { view, options, mut plan } = self;
        // The same bytes can be both a manifest and a blob.
        plan.blobs.retain(|digest, _| !plan.manifests.contains_key(digest));
        let meta = view.meta()?;
        let caches = view.upstreams()?.into_iter().map(|upstream| upstream.prefix);
        plan.provenance = Provenance {
            revision: view.revision().0,
            cluster: meta.as_ref().map(|meta| meta.cluster.to_string()),
            incarnation: meta.map(|meta| meta.incarnation),
            prefix: Some(options.prefix.clone()),
            caches: caches.filter(|cache| covers(&options.prefix, cache) || covers(cache, &options.prefix)).collect(),
            ..plan.provenance
        };
        let summary = &mut plan.summary;
        for (digest, row) in &plan.blobs {
            summary.bytes += row.size;
            summary.resumed_bytes +=
                if options.received.contains(digest) { row.size } else { options.offset(digest, row.size) };
        }
        (summary.blobs, summary.omitted_blobs) = (plan.blobs.len() as u64, plan.omitted.len() as u64);
        (summary.revision, summary.is_newest) = (view.revision().0, view.freshness() == Freshness::Linearizable);
        if !options.inventory_only {
            check_content(summary, options)?;
        }
        Ok(plan)
    }
}

fn check_content(summary: &ExportSummary, options: &Options) -> Result<(), Error> {
    if summary.manifests == 0 {
        let message = match options.prefix.as_str() {
            "" => "the registry has no images".to_owned(),
            prefix => format!("there are no images under `{prefix}`"),
        };
        return Err(Error::not_found(message, "run `cluster-cli repo list` to see the repositories"));
    }
    if summary.missing > 0 && !options.allow_incomplete {
        let details = &summary.missing_details[..summary.missing_details.len().min(DETAILS_IN_ERROR_MAX)];
        let message =
            format!("images are incomplete (missing blobs or manifests: {})\n{}", summary.missing, details.join("\n"));
        let hint =
            format!("push or pull the missing content, or export what exists with {}", options.allow_incomplete_syntax);
        return Err(Error::precondition(message, hint));
    }
    Ok(())
}
