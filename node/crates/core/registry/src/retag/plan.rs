//! Decides which blobs, manifests and tags a retag writes, and in which order.

use std::collections::{BTreeMap, BTreeSet};

use domain::{Digest, Reference, Tag, manifest};
use state::View;
use state::command::{Precondition, PutManifest};
use state::view::tag_subject;

use super::signatures::{self, Decision};
use super::{Error, Report, Request};
use crate::blob::find_reusable;
use crate::manifest::{PutError, build_command};

const MANIFESTS_MAX: usize = 1_000;
const BLOBS_MAX: usize = 10_000;
const MANIFEST_BYTES_MAX: usize = 32 * 1024 * 1024;
const DEPTH_MAX: usize = 16;
/// Tags that start with one digest. Only three of them can be cosign's.
const ATTACHED_TAGS_MAX: usize = 1_000;

pub(super) struct Plan {
    /// Mounted first.
    pub(super) blobs: Vec<Digest>,
    /// Each put depends only on the blobs and on earlier stages.
    pub(super) stages: Vec<Vec<PutManifest>>,
    /// Moves the tag.
    pub(super) last: PutManifest,
    pub(super) report: Report,
}

pub(super) fn make(view: &View, request: &Request) -> Result<Plan, Error> {
    let digest = match &request.reference {
        Reference::Tag(tag) => view.tag(&request.source, tag)?.ok_or(Error::UnknownImage)?.digest,
        Reference::Digest(digest) => *digest,
    };
    // Moving such a tag could remove signatures, unless it is new and names the image itself.
    let is_free = view.tag(&request.target, &request.tag)?.is_none_or(|row| row.digest == digest);
    if tag_subject(&request.tag).is_some_and(|subject| subject != digest || !is_free) {
        return Err(Error::ReservedTag);
    }
    let root = load(view, request, digest)?.ok_or(Error::UnknownImage)?;
    let previous = view.tag(&request.target, &request.tag)?.map(|row| row.digest);
    let report = Report {
        digest,
        previous,
        manifests: 0,
        blobs: 0,
        attached_tags: Vec::new(),
        conflicts: Vec::new(),
        revision: view.revision(),
    };
    let mut plan = Plan { blobs: Vec::new(), stages: Vec::new(), last: with_tag(root, &request.tag, previous), report };
    if request.source != request.target {
        add_copies(view, request, &mut plan)?;
    }
    Ok(plan)
}

fn add_copies(view: &View, request: &Request, plan: &mut Plan) -> Result<(), Error> {
    let root = plan.report.digest;
    let mut content = Content::default();
    content.add(view, request, root, 0)?;
    let image_manifests = content.manifests.len();
    while let Some(subject) = content.subjects.pop() {
        content.add_attachments(view, request, subject)?;
    }
    let zones = view.zones()?;
    for digest in &content.blobs {
        if find_reusable(view, &request.target, digest)?.is_some() {
            continue;
        }
        // Security control: promotion-residency
        if zones.has_strict() && !view.may_add_blob(&zones, &request.target, *digest)? {
            return Err(Error::Confined);
        }
        plan.blobs.push(*digest);
    }
    // Retention would take attachments without their image for orphans.
    let should_store_root_early = content.manifests.len() > image_manifests;
    let mut stages: BTreeMap<usize, Vec<PutManifest>> = BTreeMap::new();
    let hidden = view.hidden_parts(&request.target)?;
    for (digest, (height, put)) in content.manifests {
        if hidden.contains(&digest) || view.manifest(&request.target, &digest)?.is_none() {
            plan.report.manifests += 1;
            if digest != root || should_store_root_early {
                stages.entry(height).or_default().push(put);
            }
        }
    }
    plan.report.blobs = plan.blobs.len() as u64;
    plan.report.attached_tags = content.tags.iter().flat_map(|put| put.tags.clone()).collect();
    plan.report.conflicts = content.conflicts;
    plan.stages = stages.into_values().chain([content.tags]).collect();
    Ok(())
}

/// The put that stores a manifest of the source in the target. `None` if the source lacks it.
fn load(view: &View, request: &Request, digest: Digest) -> Result<Option<PutManifest>, Error> {
    if view.is_hidden_part(&request.source, &digest)? {
        return Ok(None);
    }
    let stored = view.manifest(&request.source, &digest)?.zip(view.manifest_body(&request.source, &digest)?);
    let Some((row, body)) = stored else { return Ok(None) };
    if manifest::digest_of(digest.algorithm(), &body) != digest {
        return Err(Error::Corrupt(digest));
    }
    let parsed = manifest::parse(&body, Some(row.media_type.as_str())).map_err(PutError::Invalid)?;
    Ok(Some(build_command(request.target.clone(), parsed, digest, body, Vec::new(), None)))
}

/// Makes the put move `tag`, on condition that it still points to `current`.
fn with_tag(put: PutManifest, tag: &Tag, current: Option<Digest>) -> PutManifest {
    let precondition = current.map_or(Precondition::Absent, |current| Precondition::Matches(vec![current]));
    PutManifest { tags: vec![tag.clone()], precondition: Some(precondition), ..put }
}

fn check_limit(what: &'static str, given: usize, allowed: usize) -> Result<(), Error> {
    if given <= allowed { Ok(()) } else { Err(Error::TooLarge { what, allowed }) }
}

/// What the source has of an image and its attachments. For parts that it lacks, `apply` decides as for a push.
#[derive(Default)]
struct Content {
    /// Each with the levels of manifests below it.
    manifests: BTreeMap<Digest, (usize, PutManifest)>,
    manifest_bytes: usize,
    blobs: BTreeSet<Digest>,
    /// The manifests whose attachments have yet to be added.
    subjects: Vec<Digest>,
    tags: Vec<PutManifest>,
    conflicts: Vec<Tag>,
}

impl Content {
    /// Adds a manifest with its children. Returns the levels of manifests below it.
    fn add(&mut self, view: &View, request: &Request, digest: Digest, depth: usize) -> Result<Option<usize>, Error> {
        if let Some((height, _)) = self.manifests.get(&digest) {
            return Ok(Some(*height));
        }
        let Some(put) = load(view, request, digest)? else { return Ok(None) };
        self.manifest_bytes += put.body.len();
        check_limit("bytes of manifests", self.manifest_bytes, MANIFEST_BYTES_MAX)?;
        check_limit("levels of indexes", depth, DEPTH_MAX)?;
        let mut height = 0;
        for child in &put.children {
            if view.contains_blob(&request.source, &child.digest)? {
                self.blobs.insert(child.digest);
            }
            if child.may_be_manifest
                && let Some(below) = self.add(view, request, child.digest, depth + 1)?
            {
                height = height.max(below + 1);
            }
        }
        self.manifests.insert(digest, (height, put));
        self.subjects.push(digest);
        check_limit("manifests", self.manifests.len(), MANIFESTS_MAX)?;
        check_limit("blobs", self.blobs.len(), BLOBS_MAX)?;
        Ok(Some(height))
    }

    /// The referrers fallback tag is left out, because the referrers API lists its entries.
    fn add_attachments(&mut self, view: &View, request: &Request, subject: Digest) -> Result<(), Error> {
        for referrer in view.referrer_digests(&request.source, &subject, MANIFESTS_MAX + 1)? {
            self.add(view, request, referrer, 0)?;
        }
        for (tag, digest) in view.attached_tags(&request.source, &subject, ATTACHED_TAGS_MAX)? {
            if !tag.has_cosign_suffix() {
                continue;
            }
            let Some(put) = load(view, request, digest)? else { continue };
            let current = view.tag(&request.target, &tag)?.map(|row| row.digest);
            let existing = current.map(|current| view.manifest_body(&request.target, &current)).transpose()?.flatten();
            match signatures::decide(&put.body, existing.as_deref()) {
                Decision::Copy => {
                    self.add(view, request, digest, 0)?;
                    self.tags.push(with_tag(put, &tag, current));
                }
                // The manifest can have attachments of its own.
                Decision::Keep if current == Some(digest) => {
                    self.add(view, request, digest, 0)?;
                }
                Decision::Keep => {}
                Decision::Conflict => self.conflicts.push(tag),
            }
        }
        Ok(())
    }
}
