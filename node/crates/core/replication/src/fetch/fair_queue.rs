//! Shares the backlog slots between repositories round-robin, so that a terabyte pushed to one does not delay a small
//! image in another. Does no I/O.
//!
//! Wanted rows do not record a repository. The queue is instead built from the tags that this member has not fully
//! replicated. Their blobs precede all other rows, so new pushes take priority over a backfill.

use std::collections::{BTreeMap, BTreeSet};

use domain::{Digest, RepositoryName};

#[derive(Default)]
pub(crate) struct FairQueue {
    /// The next missing blobs of a limited number of repositories.
    pub(crate) pending_by_repository: BTreeMap<RepositoryName, Vec<Digest>>,
    /// The repository for which a fetch was last started.
    pub(crate) served: Option<RepositoryName>,
}

impl FairQueue {
    /// Ranks the blobs that are not being fetched. Repositories with fewer running fetches come first. Ties are broken
    /// by name, starting after the last served repository.
    pub(crate) fn ranks(&self, in_flight: &BTreeSet<Digest>) -> BTreeMap<Digest, usize> {
        let mut entries = Vec::new();
        for (repository, blobs) in &self.pending_by_repository {
            let (running, waiting): (Vec<&Digest>, Vec<_>) = blobs.iter().partition(|blob| in_flight.contains(blob));
            let was_served = Some(repository) <= self.served.as_ref();
            entries.extend((running.len()..).zip(waiting).map(|(round, blob)| (round, was_served, repository, *blob)));
        }
        entries.sort_unstable();
        // A blob that several repositories need gets its best rank.
        entries.into_iter().enumerate().rev().map(|(rank, (.., blob))| (blob, rank)).collect()
    }

    /// Records that the fetch of `blob` has started.
    pub(crate) fn mark_served(&mut self, blob: &Digest) {
        if let Some((repository, _)) = self.pending_by_repository.iter().find(|(_, blobs)| blobs.contains(blob)) {
            self.served = Some(repository.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repositories_are_served_round_robin() {
        let blob = |byte| Digest::Sha256([byte; 32]);
        let pending_by_repository = [("a", vec![1, 2, 3]), ("b", vec![11, 12]), ("c", vec![21])];
        let pending_by_repository = pending_by_repository
            .map(|(name, blobs)| (RepositoryName::parse(name).unwrap(), blobs.into_iter().map(blob).collect()));
        let mut queue = FairQueue { pending_by_repository: pending_by_repository.into(), served: None };
        let first =
            |queue: &FairQueue, running| queue.ranks(&running).into_iter().min_by_key(|(_, rank)| *rank).unwrap().0;
        assert_eq!(first(&queue, [blob(2), blob(11)].into()), blob(21));
        for expected in [1, 11, 21, 2, 12, 3].map(blob) {
            assert_eq!(first(&queue, BTreeSet::new()), expected);
            queue.mark_served(&expected);
            queue.pending_by_repository.values_mut().for_each(|blobs| blobs.retain(|blob| *blob != expected));
        }
    }
}
