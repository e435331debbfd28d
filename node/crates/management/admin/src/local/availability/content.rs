//! Whether the manifests and blobs of a repository can be served, and which images need one that cannot.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};

use domain::{Digest, RepositoryName, Tag};
use health::images::ImageState;
use state::command::Ingest;
use state::rows::Child;
use state::view::{Error, View};

use super::conditions::Conditions;

/// The most manifests that are followed from one fault.
pub(super) const PARENTS_MAX: usize = 20_000;

/// Why a manifest or blob cannot be served from the cluster's stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    /// No store has a replica.
    Lost,
    /// Every replica is missing from its store, or corrupt.
    Damaged,
    /// No node with an intact replica can serve it now.
    Unreachable,
    /// It could be supplied, but strict residency permits no working region to serve it.
    CutOff,
    /// The repository does not have it: it was deleted, or never pushed.
    Absent,
}

pub(super) fn blob_fault(view: &View, conditions: &Conditions, digest: &Digest) -> Result<Option<Fault>, Error> {
    let holders = view.holders(digest)?;
    let intact = conditions.intact(digest, &holders);
    Ok(if holders.is_empty() {
        (!conditions.is_restoring()).then_some(Fault::Lost)
    } else if intact.is_empty() {
        Some(Fault::Damaged)
    } else {
        intact.iter().all(|holder| conditions.of(holder.node).read_fault.is_some()).then_some(Fault::Unreachable)
    })
}

/// Checks the content of one repository at one revision.
pub(crate) struct Checker<'a> {
    pub(crate) view: &'a View,
    pub(crate) conditions: &'a Conditions,
    pub(crate) repository: &'a RepositoryName,
    is_cache: bool,
    /// The source of a cut-over still supplies what was imported from it.
    has_fallback: bool,
    accepts_sparse: bool,
    is_cut_off: bool,
    faults: HashMap<Digest, Option<Fault>>,
    /// By manifest: the absent children that clients request from this registry.
    unfetched: HashMap<Digest, BTreeSet<Digest>>,
}

impl<'a> Checker<'a> {
    pub(crate) fn new(
        view: &'a View,
        conditions: &'a Conditions,
        repository: &'a RepositoryName,
    ) -> Result<Self, Error> {
        Ok(Checker {
            view,
            conditions,
            repository,
            is_cache: view.upstream_of(repository)?.is_some() || view.is_purging(repository.as_str())?,
            has_fallback: !view.fallbacks(repository)?.is_empty(),
            accepts_sparse: view.policy(repository)?.1.sparse,
            is_cut_off: conditions.is_cut_off(view, repository.as_str())?,
            faults: HashMap::new(),
            unfetched: HashMap::new(),
        })
    }

    /// The state of the image's worst part. The caller must have bounded the size of the image.
    pub(crate) fn image(&mut self, root: Digest) -> Result<ImageState, Error> {
        let mut state = ImageState::Available;
        let mut seen = BTreeSet::from([root]);
        let mut pending = vec![root];
        while let Some(manifest) = pending.pop() {
            for child in self.view.children(self.repository, &manifest)? {
                state = state.max(self.child(manifest, child)?);
                // A child that was missing at the push may have arrived as a manifest since.
                if (child.manifest || child.missing) && seen.insert(child.digest) {
                    pending.push(child.digest);
                }
            }
        }
        Ok(state)
    }

    /// What one direct child means for a pull of `parent`.
    pub(crate) fn child(&mut self, parent: Digest, child: Child) -> Result<ImageState, Error> {
        let Some(fault) = self.fault(child.digest)? else { return Ok(ImageState::Available) };
        let is_unneeded = match fault {
            Fault::Absent => {
                child.missing && self.is_external(parent, &child.digest)?
                    || self.view.is_referrers_list(self.repository, &parent)?
            }
            // The same bytes can be both a blob and a manifest.
            _ => child.manifest && self.view.manifest(self.repository, &child.digest)?.is_some(),
        };
        Ok(match fault {
            _ if is_unneeded => ImageState::Available,
            Fault::CutOff => ImageState::Unavailable,
            _ if self.is_refetchable(&parent)? => ImageState::PartlyCached,
            Fault::Absent if child.missing && self.accepts_sparse => ImageState::Sparse,
            Fault::Absent => ImageState::MissingLayers,
            Fault::Lost | Fault::Damaged | Fault::Unreachable => ImageState::Unavailable,
        })
    }

    /// The fault of a manifest or blob, and the manifests that it breaks. `None` if it breaks none.
    pub(crate) fn breakage(&mut self, digest: Digest) -> Result<Option<(Fault, Vec<Digest>)>, Error> {
        if self.is_cache && !self.is_cut_off {
            return Ok(None);
        }
        let Some(fault) = self.fault(digest)? else { return Ok(None) };
        let mut broken = Vec::new();
        for (parent, child) in self.view.references_to(self.repository, digest, PARENTS_MAX)? {
            if self.child(parent, child)?.is_broken() {
                broken.push(parent);
            }
        }
        Ok((!broken.is_empty()).then_some((fault, broken)))
    }

    fn fault(&mut self, digest: Digest) -> Result<Option<Fault>, Error> {
        if let Some(known) = self.faults.get(&digest) {
            return Ok(*known);
        }
        let fault = if self.view.contains_blob(self.repository, &digest)? {
            let fault = blob_fault(self.view, self.conditions, &digest)?;
            let has_source = fault.is_none() || self.is_cache || self.has_fallback && fault == Some(Fault::Unreachable);
            if self.is_cut_off && has_source { Some(Fault::CutOff) } else { fault }
        } else {
            self.view.manifest(self.repository, &digest)?.is_none().then_some(Fault::Absent)
        };
        self.faults.insert(digest, fault);
        Ok(fault)
    }

    /// True for an absent child that clients download from elsewhere.
    fn is_external(&mut self, parent: Digest, child: &Digest) -> Result<bool, Error> {
        let unfetched = match self.unfetched.entry(parent) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(slot) => slot.insert(self.view.unfetched_children(self.repository, &parent)?),
        };
        Ok(!unfetched.contains(child))
    }

    fn is_refetchable(&self, manifest: &Digest) -> Result<bool, Error> {
        Ok(self.is_cache
            || self.has_fallback
                && self.view.manifest(self.repository, manifest)?.is_some_and(|row| Ingest::is_actor(&row.actor)))
    }
}

/// The images that contain some manifests.
#[derive(Default)]
pub(crate) struct Dependents {
    pub(crate) tags: BTreeSet<Tag>,
    /// Manifests with neither a tag nor an index above them.
    pub(super) untagged: BTreeSet<Digest>,
    pub(super) is_truncated: bool,
}

impl Dependents {
    /// Follows indexes upwards, and stops after about `limit` manifests and tags.
    pub(crate) fn of(
        view: &View,
        repository: &RepositoryName,
        mut pending: BTreeSet<Digest>,
        limit: usize,
    ) -> Result<Dependents, Error> {
        let mut found = Dependents::default();
        let mut seen = BTreeSet::new();
        while let Some(manifest) = pending.pop_first() {
            // Depth first, so that a search that is cut short has still reached tags.
            let mut path = vec![manifest];
            while let Some(manifest) = path.pop() {
                if seen.len() + found.tags.len() >= limit {
                    return Ok(Dependents { is_truncated: true, ..found });
                }
                if seen.insert(manifest) {
                    let tags = view.tags_of(repository, &manifest, limit)?;
                    let parents = view.parents(repository, &manifest, limit)?;
                    found.untagged.extend((tags.is_empty() && parents.is_empty()).then_some(manifest));
                    found.tags.extend(tags);
                    path.extend(parents);
                }
            }
        }
        Ok(found)
    }
}
