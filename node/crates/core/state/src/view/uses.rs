//! Decides which images a client has used, from the manifests and blobs that it has read.
//!
//! Reading any part of an image uses it. But a pull of one image also reads the layers and platforms that it shares
//! with others, which must not keep those. So a part that is read whole counts only for one of its images. A client
//! that reads ranges of a layer may be running any of them.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};

use domain::{Digest, RepositoryName};

use super::{Error, View};
use crate::table::read::ReadState as _;

/// The images that one part can count for.
const OWNERS_MAX: usize = 10_000;

pub type Part = (RepositoryName, Digest);

/// How much of a manifest or blob a client has read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Extent {
    Whole,
    Ranges,
}

impl View {
    /// The manifests above `reads` that count as used too, each with the read that uses it. `pulled` are the manifests
    /// that clients have just requested, which explain the reads of their parts.
    pub fn owners_in_use(&self, reads: &[(Part, Extent)], pulled: &HashSet<Part>) -> Result<Vec<(Part, usize)>, Error> {
        // Clients that poll tags read no part of another manifest. This spares a lookup of each manifest's children.
        if !self.is_any_referenced(reads)? {
            return Ok(Vec::new());
        }
        let mut explained = HashSet::new();
        for (repository, digest) in pulled {
            explained.extend(self.children(repository, digest)?.iter().map(|child| (repository, child.digest)));
        }
        let mut owners = HashMap::new();
        for (position, ((repository, digest), extent)) in reads.iter().enumerate().rev() {
            let mut pending = vec![*digest];
            while let Some(part) = pending.pop() {
                if *extent == Extent::Whole && explained.contains(&(repository, part)) {
                    continue;
                }
                let mut parents = self.parents(repository, &part, OWNERS_MAX)?;
                if *extent == Extent::Whole && parents.len() > 1 {
                    parents = Vec::from_iter(self.most_recent(repository, parents)?);
                }
                for parent in parents {
                    if let Entry::Vacant(entry) = owners.entry((repository.clone(), parent)) {
                        entry.insert(position);
                        pending.push(parent);
                    }
                }
            }
        }
        Ok(owners.into_iter().collect())
    }

    fn is_any_referenced(&self, reads: &[(Part, Extent)]) -> Result<bool, Error> {
        for ((repository, digest), _) in reads {
            if !self.parents(repository, digest, 1)?.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn most_recent(&self, repository: &RepositoryName, manifests: Vec<Digest>) -> Result<Option<Digest>, Error> {
        let mut newest = None;
        for digest in manifests {
            let Some(row) = self.rows.manifest(repository, &digest)? else { continue };
            let pulled_ms = self.pulled_at(repository, &digest)?;
            newest = newest.max(Some((pulled_ms, self.recency(repository, &digest, &row)?, digest)));
        }
        Ok(newest.map(|(.., digest)| digest))
    }
}
