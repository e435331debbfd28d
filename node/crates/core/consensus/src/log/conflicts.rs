//! Tells a read under a lease which log entries it must wait for. Performs no I/O.

use std::collections::BTreeMap;

use openraft::EntryPayload;
use state::scope::WriteScope;

use crate::raft::types::{Entry, LogId};

/// Above this many keys, the older half is treated as affecting every read. Those entries are normally long applied.
const KEYS_MAX: usize = 8192;

/// The newest log index that affects each scope key.
#[derive(Clone, Debug, Default)]
pub(super) struct ConflictIndex {
    by_key: BTreeMap<u64, u64>,
    /// The newest entry that may affect any read.
    global: u64,
    /// The newest entry that may be a membership change. Truncation leaves it, since later leaders' ids are greater.
    membership: Option<LogId>,
}

/// What an entry can change.
pub(super) enum Effect {
    Command(WriteScope),
    Membership,
    Unknown,
}

impl Effect {
    pub(super) fn of(entry: &Entry, should_decode: bool) -> Self {
        match &entry.payload {
            EntryPayload::Membership(_) => Effect::Membership,
            EntryPayload::Normal(data) if should_decode => state::wire::decode_proposal(data.0.clone())
                .map_or(Effect::Unknown, |proposal| Effect::Command(WriteScope::of(&proposal.command))),
            EntryPayload::Normal(_) => Effect::Unknown,
            EntryPayload::Blank => Effect::Command(WriteScope::background()),
        }
    }
}

impl ConflictIndex {
    /// An index that assumes the worst of every entry up to `last`. For a log that was just opened, or that a snapshot
    /// has replaced.
    pub(super) fn unknown_through(last: Option<LogId>) -> Self {
        ConflictIndex { by_key: BTreeMap::new(), global: last.map_or(0, |id| id.index), membership: last }
    }

    pub(super) fn append(&mut self, id: LogId, effect: &Effect) {
        match effect {
            Effect::Command(scope) => self.insert(id.index, scope.keys()),
            Effect::Membership => *self = Self::unknown_through(Some(id)),
            Effect::Unknown => self.insert(id.index, None),
        }
    }

    fn insert(&mut self, index: u64, keys: Option<&[u64]>) {
        let Some(keys) = keys else {
            self.global = index;
            self.by_key.clear();
            return;
        };
        self.by_key.extend(keys.iter().map(|key| (*key, index)));
        while self.by_key.len() > KEYS_MAX {
            self.global = self.global.midpoint(index) + 1;
            self.by_key.retain(|_, index| *index > self.global);
        }
    }

    /// A deleted entry may have overwritten the keys of earlier ones, so all remaining entries now affect every read.
    pub(super) fn truncate_after(&mut self, last: Option<LogId>) {
        self.insert(last.map_or(0, |id| id.index), None);
    }

    pub(super) fn newest_conflict(&self, keys: &[u64]) -> u64 {
        keys.iter().filter_map(|key| self.by_key.get(key).copied()).fold(self.global, u64::max)
    }

    pub(super) fn membership(&self) -> Option<LogId> {
        self.membership
    }
}

/// The facts about the log that a read under a lease needs, taken at one instant.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogPosition {
    pub(crate) last: Option<LogId>,
    /// No membership change follows this entry.
    pub(crate) membership: Option<LogId>,
    /// No entry after this index affects the read.
    pub(crate) newest_conflict: u64,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::LeaderId;

    fn id(index: u64) -> LogId {
        LogId::new(LeaderId { term: 1, node_id: 1 }, index)
    }

    #[test]
    fn read_waits_only_for_its_own_keys_and_global_entries() {
        let mut conflicts = ConflictIndex::unknown_through(Some(id(4)));
        conflicts.insert(5, Some(&[10]));
        conflicts.insert(6, Some(&[20]));
        assert_eq!([&[10][..], &[10, 20], &[30]].map(|keys| conflicts.newest_conflict(keys)), [5, 6, 4]);
        conflicts.append(id(7), &Effect::Unknown);
        assert_eq!((conflicts.newest_conflict(&[30]), conflicts.membership()), (7, Some(id(4))));
        conflicts.append(id(8), &Effect::Membership);
        assert_eq!(conflicts.membership(), Some(id(8)));
    }

    #[test]
    fn first_entry_of_a_new_leader_delays_no_scoped_read() {
        let mut conflicts = ConflictIndex::unknown_through(Some(id(4)));
        conflicts.insert(5, Some(&[10]));
        conflicts.append(id(6), &Effect::of(&Entry { log_id: id(6), payload: EntryPayload::Blank }, false));
        assert_eq!([[10], [20]].map(|keys| conflicts.newest_conflict(&keys)), [5, 4]);
    }

    #[test]
    fn truncation_keeps_the_conflict_that_a_deleted_entry_overwrote() {
        let mut conflicts = ConflictIndex::default();
        conflicts.insert(5, Some(&[10]));
        conflicts.insert(6, Some(&[10]));
        conflicts.truncate_after(Some(id(5)));
        assert_eq!(conflicts.newest_conflict(&[10]), 5);
    }

    #[test]
    fn eviction_loses_no_conflict() {
        let (mut conflicts, last) = (ConflictIndex::default(), 3 * KEYS_MAX as u64);
        (1..=last).for_each(|index| conflicts.insert(index, Some(&[index])));
        assert!(conflicts.by_key.len() <= KEYS_MAX);
        assert!((1..=last).all(|index| conflicts.newest_conflict(&[index]) >= index));
        assert!(conflicts.newest_conflict(&[0]) < last - 1000, "recent entries must not block other reads");
        conflicts.insert(last + 1, Some(&Vec::from_iter(0..last)));
        assert_eq!((conflicts.by_key.len(), conflicts.newest_conflict(&[0])), (0, last + 1));
    }
}
