//! Finds the images that only a new push can repair.
//!
//! Some clients skip a whole push if HEAD finds its manifest, so they must not find the manifest of such an image.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};

use boxed::boxed;
use domain::{Digest, RepositoryName};
use state::view::{Error, View};

use crate::fault::ReadFault;
use crate::read::MetadataClient;

/// Limits the work of one request. Further parts of an image count as intact.
const PARTS_MAX: usize = 2000;

pub struct Repairs {
    metadata: MetadataClient,
    replication: replication::Handle,
    has_damage: AtomicBool,
}

impl Repairs {
    pub(crate) fn new(metadata: MetadataClient, replication: replication::Handle) -> Self {
        Repairs { metadata, replication, has_damage: AtomicBool::new(false) }
    }

    /// Says whether any node reports damaged replicas. Only then does a check contact other nodes.
    pub fn set_has_damage(&self, has_damage: bool) {
        self.has_damage.store(has_damage, Ordering::Relaxed);
    }

    /// True if a part of the image is absent, lost, or damaged in every store. A holder that is down counts as intact.
    #[boxed]
    pub async fn needs_push(&self, repository: &RepositoryName, manifest: Digest) -> Result<bool, ReadFault> {
        let suspects = self.suspect_blobs(&self.metadata.reads.local_view()?, repository, manifest)?;
        let Some(suspects) = suspects else { return Ok(true) };
        for digest in suspects {
            if self.replication.is_last_replica_corrupt(digest).await {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The blobs whose replicas have to be checked. `None` if the metadata already shows that a part is gone.
    fn suspect_blobs(
        &self,
        view: &View,
        repository: &RepositoryName,
        root: Digest,
    ) -> Result<Option<Vec<Digest>>, Error> {
        let mut suspects = Vec::new();
        // A cache fetches again what it lacks.
        if view.upstream_of(repository)?.is_some() {
            return Ok(Some(suspects));
        }
        let has_damage = self.has_damage.load(Ordering::Relaxed);
        let mut seen = HashSet::new();
        let mut pending = vec![root];
        while let Some(parent) = pending.pop().filter(|_| seen.len() < PARTS_MAX) {
            let mut is_partial = false;
            let children = view.children(repository, &parent)?;
            for child in children.into_iter().take(PARTS_MAX).filter(|child| seen.insert(child.digest)) {
                let digest = child.digest;
                if (child.manifest || child.missing) && view.manifest(repository, &digest)?.is_some() {
                    pending.push(digest);
                } else if view.contains_blob(repository, &digest)? {
                    let holders = view.holders(&digest)?;
                    if holders.is_empty() {
                        return Ok(None);
                    }
                    let health = self.replication.health();
                    if has_damage || holders.iter().any(|holder| health.may_be_damaged(digest, holder.replica)) {
                        suspects.push(digest);
                    }
                } else if child.missing {
                    is_partial = true;
                } else if !view.is_referrers_list(repository, &parent)? {
                    return Ok(None);
                }
            }
            if is_partial && !may_be_partial(view, repository, &parent)? {
                return Ok(None);
            }
        }
        Ok(Some(suspects))
    }
}

/// True if the policy accepts the manifest's missing parts, or pulls get them from elsewhere.
fn may_be_partial(view: &View, repository: &RepositoryName, manifest: &Digest) -> Result<bool, Error> {
    Ok(view.policy(repository)?.1.sparse
        || !view.fallbacks(repository)?.is_empty()
        || view.unfetched_children(repository, manifest)?.is_empty())
}
