//! Shares the backlog slots between repositories round-robin, so that a terabyte pushed to one does not delay a small
//! image in another. Does no I/O.
//!
//! Wanted rows do not record a repository. The queue is instead built from the tags that this member has not fully
//! replicated. The oldest other rows take turns as one more repository. A new push therefore overtakes a backfill, but
//! constant pushes cannot stop it.

use std::collections::{BTreeMap, BTreeSet};

use domain::{Digest, RepositoryName};
use itertools::Itertools as _;

use crate::model::config::FAIR_QUEUE_BLOBS_MAX;

#[derive(Default)]
pub(crate) struct FairQueue {
    /// The next missing blobs of a limited number of repositories.
    pub(crate) pending_by_repository: BTreeMap<RepositoryName, Vec<Digest>>,
    /// The oldest wanted blobs outside `pending_by_repository`.
    pub(crate) oldest: Vec<Digest>,
    /// The repository for which a fetch was last started. `None` stands for `oldest`.
    pub(crate) served: Option<RepositoryName>,
}

impl FairQueue {
    fn queues(&self) -> impl Iterator<Item = (Option<&RepositoryName>, &Vec<Digest>)> {
        let repositories = self.pending_by_repository.iter().map(|(name, blobs)| (Some(name), blobs));
        repositories.chain([(None, &self.oldest)])
    }

    /// Chooses `oldest` from the blobs that can be fetched now, each with the time since which it is wanted.
    pub(crate) fn set_oldest(&mut self, rows: impl Iterator<Item = (u64, Digest)>) {
        let pending = BTreeSet::from_iter(self.pending_by_repository.values().flatten());
        let others = rows.filter(|(_, blob)| !pending.contains(blob));
        self.oldest = others.k_smallest(FAIR_QUEUE_BLOBS_MAX).map(|(_, blob)| blob).collect();
    }

    /// Ranks the blobs that are not being fetched. Repositories with fewer running fetches come first. Ties are broken
    /// by name, starting after the last served repository.
    pub(crate) fn ranks(&self, in_flight: &BTreeSet<Digest>) -> BTreeMap<Digest, usize> {
        let mut entries = Vec::new();
        for (repository, blobs) in self.queues() {
            let (running, waiting): (Vec<&Digest>, Vec<_>) = blobs.iter().partition(|blob| in_flight.contains(blob));
            let was_served = repository <= self.served.as_ref();
            entries.extend((running.len()..).zip(waiting).map(|(round, blob)| (round, was_served, repository, *blob)));
        }
        entries.sort_unstable();
        // A blob that several repositories need gets its best rank.
        entries.into_iter().enumerate().rev().map(|(rank, (.., blob))| (blob, rank)).collect()
    }

    /// Records that the fetch of `blob` has started.
    pub(crate) fn mark_served(&mut self, blob: &Digest) {
        let queue = self.queues().find(|(_, blobs)| blobs.contains(blob));
        if let Some(repository) = queue.map(|(repository, _)| repository.cloned()) {
            self.served = repository;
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
        let mut queue = FairQueue { pending_by_repository: pending_by_repository.into(), ..FairQueue::default() };
        let first =
            |queue: &FairQueue, running| queue.ranks(&running).into_iter().min_by_key(|(_, rank)| *rank).unwrap().0;
        assert_eq!(first(&queue, [blob(2), blob(11)].into()), blob(21));
        for expected in [1, 11, 21, 2, 12, 3].map(blob) {
            assert_eq!(first(&queue, BTreeSet::new()), expected);
            queue.mark_served(&expected);
            queue.pending_by_repository.values_mut().for_each(|blobs| blobs.retain(|blob| *blob != expected));
        }
    }

    #[test]
    fn constant_pushes_do_not_starve_the_oldest_rows() {
        let blob = |byte| Digest::Sha256([byte; 32]);
        let mut queue = FairQueue::default();
        let mut backfill = vec![(30, blob(1)), (10, blob(2)), (20, blob(3))];
        let mut fetched = Vec::new();
        for pushed in (100..106).map(blob) {
            queue.pending_by_repository = [(RepositoryName::parse("busy").unwrap(), vec![pushed])].into();
            queue.set_oldest(backfill.iter().copied().chain([(40, pushed)]));
            let (next, _) = queue.ranks(&BTreeSet::new()).into_iter().min_by_key(|(_, rank)| *rank).unwrap();
            queue.mark_served(&next);
            backfill.retain(|(_, blob)| *blob != next);
            fetched.push(next);
        }
        assert_eq!(fetched, [100, 2, 102, 3, 104, 1].map(blob));
    }
}
