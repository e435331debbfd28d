//! Decides what immutable tags protect: the tag, the platforms of its image, and their signatures and attestations.

use std::collections::BTreeSet;

use domain::{Digest, RepositoryName, Tag};

use super::attached_tags::attached_image;
use super::{ApplyError, into_refusal};
use crate::level::SAFETY_LEVEL;
use crate::outcome::Refusal;
use crate::rows::{Manifest, TagGlobs};
use crate::table::policy::ReadPolicies as _;
use crate::table::read::ReadState;
use crate::table::{Error, space};

/// Indexes that are examined above one manifest. Like the list below, it is part of the format level.
pub(super) const ANCESTORS_MAX: usize = 1_000;
/// Words in the artifact types of the signatures and attestations of cosign, Sigstore, Notation and in-toto.
const SIGNATURE_WORDS: [&str; 8] =
    ["sig", "signature", "simplesigning", "sigstore", "att", "attestation", "dsse", "toto"];

/// The tag without a suffix lists the referrers for clients that do not use the referrers API.
pub(super) fn is_signature_tag(tag: &Tag) -> bool {
    matches!(tag.as_str().split_once('.'), None | Some((_, "" | "sig" | "att")))
}

pub(super) fn is_signature(row: &Manifest) -> bool {
    let mut words = row.artifact_type.as_deref().unwrap_or_default().split(['/', '.', '+', '-']);
    words.any(|word| SIGNATURE_WORDS.contains(&word))
}

/// The immutable tags of one repository.
pub(crate) struct Immutability<'a, S> {
    state: &'a S,
    repository: &'a RepositoryName,
    globs: TagGlobs,
}

impl<'a, S: ReadState> Immutability<'a, S> {
    pub(crate) fn of(state: &'a S, repository: &'a RepositoryName) -> Result<Self, Error> {
        Ok(Immutability { state, repository, globs: state.deletion_rules(repository.as_str())?.immutable })
    }

    /// Protects nothing.
    pub(super) fn off(state: &'a S, repository: &'a RepositoryName) -> Self {
        Immutability { state, repository, globs: TagGlobs::default() }
    }

    /// True if the tag cannot be deleted.
    pub(crate) fn is_protected(&self, tag: &Tag) -> Result<bool, Error> {
        Ok(into_refusal(self.check_tag_deletion(tag))?.is_some())
    }

    pub(super) fn is_off(&self) -> bool {
        self.globs.is_empty()
    }

    pub(super) fn check_tag_deletion(&self, tag: &Tag) -> Result<(), ApplyError> {
        self.check_name(tag)?;
        if self.is_off() || !is_signature_tag(tag) {
            return Ok(());
        }
        let Some(row) = self.state.tag(self.repository, tag)? else { return Ok(()) };
        self.check_signed_image(attached_image(self.state, self.repository, tag, &row.digest)?)
    }

    /// Attestations, such as scan results, may be replaced by newer ones.
    pub(super) fn check_tag_move(&self, tag: &Tag) -> Result<(), ApplyError> {
        if tag.as_str().ends_with(".att") { self.check_name(tag) } else { self.check_tag_deletion(tag) }
    }

    /// Refuses to change a referrer that signs an immutable image.
    pub(super) fn check_signature(&self, row: &Manifest) -> Result<(), ApplyError> {
        self.check_signed_image(row.subject.filter(|_| is_signature(row)))
    }

    fn check_signed_image(&self, image: Option<Digest>) -> Result<(), ApplyError> {
        let Some(image) = image.filter(|_| !self.is_off()) else { return Ok(()) };
        if !self.state.is_level_active(SAFETY_LEVEL)? {
            return Ok(());
        }
        self.check_names_of(&image)?;
        self.check_ancestors(&image)
    }

    /// Refuses to change a manifest that an immutable tag references through one or more indexes.
    pub(super) fn check_ancestors(&self, digest: &Digest) -> Result<(), ApplyError> {
        let mut seen = BTreeSet::from([*digest]);
        let mut pending = vec![*digest];
        while let Some(child) = pending.pop().filter(|_| !self.is_off()) {
            let parents = space::parents_prefix(self.repository, &child);
            for parent in self.state.keys::<Digest>(&parents, None, ANCESTORS_MAX)? {
                if !seen.insert(parent) {
                    continue;
                }
                if seen.len() >= ANCESTORS_MAX {
                    // Too many ancestors to check, and any of them could have an immutable tag.
                    return Err(Refusal::Referenced.into());
                }
                self.check_names_of(&parent)?;
                pending.push(parent);
            }
        }
        Ok(())
    }

    fn check_names_of(&self, digest: &Digest) -> Result<(), ApplyError> {
        self.state.tags_of(self.repository, digest)?.iter().try_for_each(|tag| self.check_name(tag))
    }

    fn check_name(&self, tag: &Tag) -> Result<(), ApplyError> {
        let Some(prefix) = self.globs.source(tag.as_str()) else { return Ok(()) };
        Err(Refusal::Immutable { tag: tag.to_string(), prefix: prefix.to_owned() }.into())
    }
}
