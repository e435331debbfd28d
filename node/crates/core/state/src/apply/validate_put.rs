//! Validates a manifest push.
//!
//! Validation only reads the state. `apply` runs it for the final decision. A node can also run it on its local state,
//! to avoid sending megabytes through the log for a push that would be refused.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, RandomState};

use domain::injected::{Bug, is_active};
use domain::manifest::{UNKNOWN_SIZE, annotated_layers};
use domain::media_type::is_schema1;
use domain::{Digest, MemberId, Tag};

use super::attached_tags::companion_subject;
use super::graph::Graph;
use super::immutability::Immutability;
use super::{ApplyError, check_limit, quota, require};
use crate::command::{Ingest, PutManifest};
use crate::level::{Rules, SAFEGUARDS_LEVEL, SAFETY_LEVEL};
use crate::outcome::{BlockDenial, InvalidCommand, LimitKind, Refusal, RemoteRefusal};
use crate::rows::{Holder, ImageParts, Manifest, Policy, Requirement, TagRow, Usage};
use crate::table::blocks::{block_of_parts, is_index};
use crate::table::content::ChildKind;
use crate::table::policy::ReadPolicies as _;
use crate::table::read::ReadState;
use crate::table::remote::ReadRemotes as _;
use crate::table::{Error, space, trash};

/// A manifest child, resolved against the repository.
pub(super) struct ResolvedChild {
    pub(super) digest: Digest,
    pub(super) kind: ChildKind,
    /// The blob's holders, if the child is a blob that must meet the durability policy.
    pub(super) holders: Option<Vec<Holder>>,
    /// The blob is in the repository's trash or has a hidden entry, and must be added again.
    pub(super) is_trashed: bool,
}

/// The current row of each tag in the push.
pub(super) type CurrentTags = BTreeMap<Tag, Option<TagRow>>;

/// The rows read while validating a push, for reuse when storing it.
pub(super) struct ValidatedPut {
    pub(super) children: Vec<ResolvedChild>,
    pub(super) tags: CurrentTags,
    pub(super) existing: Option<Manifest>,
    /// Annotations for the list of referrers.
    pub(super) annotations: Option<String>,
}

/// Validates a push that `origin_member` received. Stand-ins count for the members that `is_unable` names. `apply`
/// names every member, so that any region's replica counts there. The proposer has already waited for the able ones.
pub(super) fn validate_put(
    state: &impl ReadState,
    put: &PutManifest,
    origin_member: MemberId,
    rules: &Rules,
    ingest: Option<&Ingest>,
    is_unable: &dyn Fn(MemberId) -> bool,
) -> Result<ValidatedPut, ApplyError> {
    check_limits(put, rules)?;
    // Security control: block-push
    if let Some(block) = block_of_parts(state, &put.repository, &put.digest, || pushed_parts(state, put))? {
        return Err(Refusal::Blocked(Box::new(BlockDenial::new(&put.repository, put.digest, block))).into());
    }
    let annotations = annotations(put)?;
    let has_safeguards = state.meta()?.is_some_and(|meta| meta.format_level >= SAFEGUARDS_LEVEL);
    if is_schema1(&put.media_type) && !state.accepts_schema1(put.repository.as_str())? {
        return Err(RemoteRefusal::Schema1 { repository: put.repository.to_string() }.into());
    }
    let (_, mut policy) = state.effective_policy(put.repository.as_str())?;
    let is_on_demand = ingest.is_some_and(Ingest::is_on_demand);
    let is_replay = state.is_replay(ingest)?;
    policy.sparse |= is_on_demand || is_replay;
    let children = resolve_children(state, put, &policy, rules)?;
    if ingest.is_none() {
        check_hidden_entries(state, put, &children)?;
    }
    let mut tags = CurrentTags::new();
    for tag in &put.tags {
        tags.insert(tag.clone(), state.tag(&put.repository, tag)?);
    }
    let existing = state.manifest(&put.repository, &put.digest)?;
    check_precondition(put, &tags, existing.is_some())?;
    let immutability =
        if is_replay { Immutability::off(state, &put.repository) } else { Immutability::of(state, &put.repository)? };
    for (tag, row) in &tags {
        if let Some(row) = row.as_ref().filter(|row| row.digest != put.digest)
            && let Err(refusal) = immutability.check_tag_move(tag)
            && !(has_safeguards && companion_subject(tag).is_some() && is_append_only(state, put, &row.digest)?)
        {
            return Err(refusal);
        }
    }
    if let Some(row) = existing.as_ref().filter(|row| row.media_type != put.media_type) {
        immutability.check_signature(row)?;
    }
    check_tag_count(state, put, &tags, rules)?;
    if !is_replay {
        let added = Usage {
            bytes: if has_safeguards && existing.is_none() { put.body.len() as u64 } else { 0 },
            manifests: u64::from(existing.is_none()),
            tags: tags.values().filter(|row| row.is_none()).count() as u64,
            repositories: 0,
        };
        check_quotas(state, put, &children, added)?;
    }
    let (_, placement) = state.effective_placement(put.repository.as_str())?;
    // Such a manifest needs no children at all, and a pull is waiting for it.
    if !is_on_demand && !is_replay {
        let domains = state.failure_domains()?;
        let requirement = if super::durability::allows_stand_ins(state, put.repository.as_str(), policy.durability)? {
            domains.with_stand_ins(policy.durability, &placement, Some(origin_member), is_unable)
        } else {
            domains.for_blobs(policy.durability, &placement, Some(origin_member))
        };
        check_durability(&children, &requirement)?;
    }
    Ok(ValidatedPut { children, tags, existing, annotations })
}

/// An entry of an index counts as a blob if the repository has such a blob, as in a BuildKit cache.
fn pushed_parts(state: &impl ReadState, put: &PutManifest) -> Result<ImageParts, Error> {
    let mut parts = ImageParts::of(put.children.iter().map(|child| (child.digest, child.may_be_manifest)));
    for child in &parts.manifests {
        if state.blob_entry(&put.repository, child)?.is_some_and(|entry| entry.present) {
            parts.blobs.insert(*child);
        }
    }
    Ok(parts)
}

/// True if the manifest keeps every child of `older` except its config. Signing tools append signatures and
/// attestations this way, which is allowed even if their tag is immutable.
pub(super) fn is_append_only(state: &impl ReadState, put: &PutManifest, older: &Digest) -> Result<bool, Error> {
    let (Some(row), Some(body)) = (state.manifest(&put.repository, older)?, state.body(&put.repository, older)?) else {
        return Ok(false);
    };
    // cosign stores a signature in the annotations of a layer, and all signatures of an image can share one blob.
    if state.is_level_active(SAFETY_LEVEL)? && !annotated_layers(&body.body).is_subset(&annotated_layers(&put.body)) {
        return Ok(false);
    }
    let config = domain::manifest::config_digest(&body.body);
    let new_children: BTreeSet<Digest> = put.children.iter().map(|child| child.digest).collect();
    // A child that became the config would no longer count as a signature.
    let new_config = domain::manifest::config_digest(&put.body);
    let mut old_children =
        body.children.iter().map(|(digest, _)| *digest).filter(|digest| Some(*digest) != config).peekable();
    Ok(row.media_type == put.media_type
        && old_children.peek().is_some()
        && old_children.all(|digest| new_children.contains(&digest) && Some(digest) != new_config))
}

/// Resolves each child to a blob or manifest in the repository. Refuses missing children and wrong sizes, unless the
/// policy allows sparse manifests. An exempt child may always be missing.
fn resolve_children(
    state: &impl ReadState,
    put: &PutManifest,
    policy: &Policy,
    rules: &Rules,
) -> Result<Vec<ResolvedChild>, ApplyError> {
    // A repeated digest counts once, and is exempt only if every occurrence is.
    let mut descriptors: BTreeMap<Digest, (u64, bool, bool)> = BTreeMap::new();
    for child in &put.children {
        let (_, exempt, may_be_manifest) = descriptors.entry(child.digest).or_insert((child.size, true, false));
        *exempt &= child.exempt;
        *may_be_manifest |= child.may_be_manifest;
    }
    let (mut children, mut unknown) = (Vec::new(), Vec::new());
    // Remembers the first descriptor with a wrong size. Clients verify sizes, so they could never pull such an image.
    let mut size_mismatch = None;
    let mut compare_size = |digest: Digest, declared: u64, actual: Option<u64>| {
        if let Some(actual) = actual.filter(|actual| *actual != declared) {
            size_mismatch.get_or_insert(Refusal::SizeMismatch { digest, declared, actual });
        }
    };
    for (digest, (declared, exempt, may_be_manifest)) in descriptors {
        let mut row = if may_be_manifest { state.manifest(&put.repository, &digest)? } else { None };
        // A job may already have removed some children of a hidden index.
        let graph = Graph { state, repository: &put.repository };
        if row.as_ref().is_some_and(is_index) && graph.is_hidden_part(&digest)? {
            row = None;
        }
        let manifest = row.is_some();
        let entry = state.blob_entry(&put.repository, &digest)?;
        let stored = entry.as_ref().is_some_and(|entry| entry.present);
        // The client may have seen the blob just before the last image that used it was deleted.
        let is_trashed = entry.is_some_and(|entry| entry.is_hidden())
            || (!stored && trash::links_blob(state, &put.repository, &digest)?);
        let holders = if stored || is_trashed { state.holders(&digest)? } else { Vec::new() };
        if !holders.is_empty() {
            if declared != UNKNOWN_SIZE || !is_schema1(&put.media_type) {
                compare_size(digest, declared, state.blob(&digest)?.map(|blob| blob.size));
            }
            let kind = ChildKind { manifest, blob: true, missing: false };
            children.push(ResolvedChild { digest, kind, holders: Some(holders), is_trashed });
        } else if let Some(row) = row {
            compare_size(digest, declared, fixed_size(&row));
            let kind = ChildKind { manifest, blob: stored, missing: false };
            children.push(ResolvedChild { digest, kind, holders: None, is_trashed: false });
        } else if exempt || policy.sparse || is_active(Bug::AcceptWithoutBlobs) {
            // Reference it as a blob, so that garbage collection keeps it if it is pushed later.
            let kind = ChildKind { manifest: false, blob: true, missing: true };
            children.push(ResolvedChild { digest, kind, holders: None, is_trashed: false });
        } else {
            unknown.push(digest);
        }
    }
    if is_active(Bug::ListByHash) {
        let seed = RandomState::new();
        unknown.sort_by_key(|digest| seed.hash_one(digest));
    }
    require(unknown.is_empty(), Refusal::UnknownDigests { digests: unknown })?;
    if let Some(subject) = &put.subject {
        let actual = state.manifest(&put.repository, &subject.digest)?;
        compare_size(subject.digest, subject.size, actual.as_ref().and_then(fixed_size));
    }
    match size_mismatch {
        // Sparse repositories mirror third-party manifests, so they also accept wrong sizes.
        Some(refusal) if !policy.sparse && rules.should_check_sizes => Err(refusal.into()),
        _ => Ok(children),
    }
}

/// Checks `added`, together with the deleted layers that the push brings back.
fn check_quotas(
    state: &impl ReadState,
    put: &PutManifest,
    children: &[ResolvedChild],
    mut added: Usage,
) -> Result<(), ApplyError> {
    let mut from_trash = 0;
    for child in children.iter().filter(|child| child.is_trashed) {
        if quota::counts_blob(state, &put.repository, &child.digest)? {
            continue;
        }
        let size = state.blob(&child.digest)?.map_or(0, |blob| blob.size);
        added.bytes += size;
        if quota::is_in_default_trash(state, &put.repository, &child.digest)? {
            from_trash += size;
        }
    }
    quota::check(state, &put.repository, &added, from_trash)
}

/// Refuses deleted layers whose quota has gone to other content. A client could otherwise keep any amount, by
/// referencing and deleting its images in turn. This includes sparse manifests, whose client may rely on the layer too.
fn check_hidden_entries(
    state: &impl ReadState,
    put: &PutManifest,
    children: &[ResolvedChild],
) -> Result<(), ApplyError> {
    let mut hidden = Vec::new();
    for child in children.iter().filter(|child| child.is_trashed) {
        if !state.contains_key(&trash::entry_key(&put.repository, &child.digest))? {
            hidden.push(child.digest);
        }
    }
    if hidden.is_empty() || quota::can_fit_hidden_entries(state, &put.repository)? {
        return Ok(());
    }
    Err(Refusal::UnknownDigests { digests: hidden }.into())
}

/// `None` for schema 1, where the size depends on signatures that the digest does not cover.
fn fixed_size(row: &Manifest) -> Option<u64> {
    (!is_schema1(&row.media_type)).then_some(row.size)
}

/// Checks that every blob has enough replicas for the durability policy.
fn check_durability(children: &[ResolvedChild], requirement: &Requirement) -> Result<(), ApplyError> {
    let need = requirement.need();
    let (mut waiting, mut fewest_replicas) = (Vec::new(), need);
    for ResolvedChild { digest, holders, .. } in children {
        let Some(holders) = holders else { continue };
        let have = requirement.count(holders.iter().map(|holder| holder.member));
        if have < need {
            waiting.push(*digest);
            fewest_replicas = fewest_replicas.min(have);
        }
    }
    if waiting.is_empty() {
        return Ok(());
    }
    Err(Refusal::NotYetDurable { digests: waiting, have: fewest_replicas, need }.into())
}

fn check_limits(put: &PutManifest, rules: &Rules) -> Result<(), ApplyError> {
    check_limit(LimitKind::ManifestBytes, put.body.len(), rules.manifest_bytes_max)?;
    check_limit(LimitKind::Children, put.children.len(), rules.children_max)?;
    check_limit(LimitKind::Tags, put.tags.len(), rules.tags_per_put_max)
}

/// Limits the tags per manifest, because one command must be able to delete the manifest with all its tags.
fn check_tag_count(
    state: &impl ReadState,
    put: &PutManifest,
    tags: &CurrentTags,
    rules: &Rules,
) -> Result<(), ApplyError> {
    let is_new = |row: &&Option<TagRow>| row.as_ref().is_none_or(|row| row.digest != put.digest);
    let new = tags.values().filter(is_new).count();
    if new == 0 {
        return Ok(());
    }
    let allowed = rules.tags_per_manifest_max;
    let existing = state.entries_with_prefix(&space::tagged_prefix(&put.repository, &put.digest), None, allowed)?.len();
    check_limit(LimitKind::TagsPerManifest, existing + new, allowed)
}

/// Extracts the annotations from the byte range that the proposer found. Only the referrers API needs them.
fn annotations(put: &PutManifest) -> Result<Option<String>, ApplyError> {
    let Some(range) = put.annotations.clone().filter(|_| put.subject.is_some()) else { return Ok(None) };
    let text = put.body.get(range).and_then(|bytes| std::str::from_utf8(bytes).ok());
    text.map(|text| Some(text.to_owned())).ok_or_else(|| InvalidCommand::Annotations.into())
}

/// Checks the precondition against every tag in the push, or against the manifest if there are no tags.
fn check_precondition(put: &PutManifest, tags: &CurrentTags, exists: bool) -> Result<(), ApplyError> {
    let Some(condition) = &put.precondition else { return Ok(()) };
    let manifest_digest = exists.then_some(put.digest);
    let current_digests: Vec<Option<Digest>> = if put.tags.is_empty() {
        vec![manifest_digest]
    } else {
        put.tags.iter().map(|tag| tags.get(tag).and_then(Option::as_ref).map(|row| row.digest)).collect()
    };
    match current_digests.into_iter().find(|current| !condition.is_satisfied(current.as_ref())) {
        Some(current) => Err(Refusal::Precondition { current }.into()),
        None => Ok(()),
    }
}
