//! Repositories take turns at the backlog's slots: one that was pushed a terabyte does not hold up the small image of another.
//!
//! A row of the backlog belongs to no repository. What is known is which tags this region waits for, and so which blobs each
//! repository needs next. These go before all other rows, and so new pushes before a backfill (design §7). Pure.

use std::collections::{BTreeMap, BTreeSet};

use domain::{Digest, RepositoryName};

/// Whose turn it is.
#[derive(Default)]
pub(crate) struct Turns {
    /// The next blobs of some repositories.
    pub(crate) needs: BTreeMap<RepositoryName, Vec<Digest>>,
    /// For which one a transfer began last.
    pub(crate) served: Option<RepositoryName>,
}

impl Turns {
    /// The place in the line of each blob that is not under way: first for repositories with fewer transfers, and among equals
    /// by name, beginning after the one that was served last.
    pub(crate) fn line(&self, in_flight: &BTreeSet<Digest>) -> BTreeMap<Digest, usize> {
        let mut line = Vec::new();
        for (repository, blobs) in &self.needs {
            let (flying, waiting): (Vec<&Digest>, Vec<_>) = blobs.iter().partition(|blob| in_flight.contains(blob));
            let had_its_turn = Some(repository) <= self.served.as_ref();
            line.extend((flying.len()..).zip(waiting).map(|(round, blob)| (round, had_its_turn, repository, *blob)));
        }
        line.sort_unstable();
        // A blob that several need has the best of its places.
        line.into_iter().enumerate().rev().map(|(place, (.., blob))| (blob, place)).collect()
    }

    /// A transfer begins.
    pub(crate) fn serve(&mut self, blob: &Digest) {
        if let Some((repository, _)) = self.needs.iter().find(|(_, blobs)| blobs.contains(blob)) {
            self.served = Some(repository.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_slot_goes_round_and_who_has_slots_waits() {
        let blob = |byte| Digest::Sha256([byte; 32]);
        let needs = [("a", vec![1, 2, 3]), ("b", vec![11, 12]), ("c", vec![21])];
        let needs =
            needs.map(|(name, blobs)| (RepositoryName::parse(name).unwrap(), blobs.into_iter().map(blob).collect()));
        let mut turns = Turns { needs: needs.into(), served: None };
        let first = |turns: &Turns, flying| turns.line(&flying).into_iter().min_by_key(|(_, place)| *place).unwrap().0;
        assert_eq!(first(&turns, [blob(2), blob(11)].into()), blob(21));
        for expected in [1, 11, 21, 2, 12, 3].map(blob) {
            assert_eq!(first(&turns, BTreeSet::new()), expected);
            turns.serve(&expected);
            turns.needs.values_mut().for_each(|blobs| blobs.retain(|blob| *blob != expected));
        }
    }
}
