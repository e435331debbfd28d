//! A write transaction that applies several log entries and commits them atomically.
//!
//! Changes are buffered over a snapshot and written in key order at commit. A row that many entries change, such as a
//! counter, is therefore written and hashed once. The batch holds the database's only writer, so the snapshot cannot go
//! stale. The caller bounds memory use by limiting a batch to 64 entries or 8 MiB.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use domain::{MemberId, Revision, StoreId};
use kv::database::{CommitMode, Database, Derived, Entry, Snapshot, Writer};

use super::access_control::ReadAccess;
use super::cluster::HashRow;
use super::derived::{BatchIndex, Slots};
use super::gaps::Gaps;
use super::gate_index::GateIndex;
use super::hash::{self, HashSum};
use super::read::{Direction, ReadState, parse_key};
use super::row_counts::RowCounts;
use super::space::{self, Space};
use super::zones::Zones;
use super::{Error, TABLE};
use crate::access::AccessControl;
use crate::codec::Row;

/// Number of recent tick hashes to keep. A tick that was proposed before its predecessor was applied carries an older
/// hash.
const RECORDED_HASHES_MAX: usize = 4;

/// Only key spaces with fewer rows than this are cached in full.
const CACHED_SPACE_ROWS_MAX: usize = 32;

/// Capacity of the row cache, and the size of the largest value that it stores.
const CACHED_ROWS_MAX: usize = 1024;
const CACHED_VALUE_BYTES_MAX: usize = 512;

/// A scan that passes this many deleted rows records the empty range at its start.
const GAP_ROWS_MIN: usize = 4;

/// The key spaces that hold cluster membership and configuration.
pub(super) const CLUSTER_SPACES: &[Space] = &[
    Space::Members,
    Space::Nodes,
    Space::Stores,
    Space::Decommissions,
    Space::Witnesses,
    Space::Paused,
    Space::Rebuilding,
    Space::SharedBuckets,
    Space::Policies,
    Space::Placements,
    Space::Retentions,
    Space::Expiries,
    Space::TrashPeriods,
    Space::TrashCeilings,
    Space::Ca,
    Space::Operators,
    Space::Principals,
    Space::Grants,
    Space::Roles,
    Space::SsoIssuers,
    Space::SsoUsers,
    Space::EndedSessions,
    Space::RateLimits,
    Space::LoginRequired,
    Space::SigningKey,
    Space::Consensus,
    Space::DnsZone,
    Space::DnsFormerNames,
    Space::DnsKeys,
    Space::DnsMembers,
    Space::DnsNetworks,
    Space::DnsTxtRecords,
    Space::SecretsExposed,
    Space::OidcBindings,
    Space::Sessions,
    Space::Webhooks,
    Space::Certificate,
    Space::Upstreams,
    Space::Schema1,
    Space::OwnSettings,
    Space::Residencies,
    Space::TeamGroups,
    Space::TeamPolicies,
    Space::ApprovedIssuers,
    Space::DisabledUsers,
];

const REMOTE_SPACES: [Space; 4] = [Space::Upstreams, Space::Imports, Space::Mirrors, Space::Caches];

/// Summarizes what a batch changed, so that the caller can wake the right watchers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangeSummary {
    /// Members whose wanted rows changed.
    pub wanted: BTreeSet<MemberId>,
    /// Stores whose condemned or surplus rows changed.
    pub condemned: BTreeSet<StoreId>,
    /// Some holder row changed.
    pub holders: bool,
    /// The `Meta` row changed, for example the cluster time or the format level.
    pub meta: bool,
    /// Members, nodes, stores or policies changed (counters do not count).
    pub cluster: bool,
    /// An upstream, import or mirror changed, or made progress.
    pub remotes: bool,
    /// Set if a tick carried a hash that differs from this node's hash at the same index.
    pub divergence: Option<Divergence>,
}

/// A state hash mismatch between this node and the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Divergence {
    pub index: Revision,
    /// The hash that this node recorded.
    pub ours: [u8; 32],
    /// The hash in the leader's tick.
    pub theirs: [u8; 32],
}

/// A changed row.
struct BufferedRow {
    value: Option<Vec<u8>>,
    /// The row's current contribution to the state hash.
    row_hash: Option<HashSum>,
    dirty: bool,
}

/// A write transaction. Dropping it without [`Batch::commit`] discards its changes.
pub struct Batch {
    /// `None` in a dry run.
    writer: Option<Writer>,
    base: Snapshot,
    buffered: BTreeMap<Vec<u8>, BufferedRow>,
    /// Caches small key spaces in full, because each entry lists the members and stores several times.
    space_cache: RefCell<BTreeMap<u8, Vec<Entry>>>,
    /// Caches small snapshot rows. Most are read again by the next entry or when they are overwritten.
    row_cache: RefCell<BTreeMap<Vec<u8>, Option<Vec<u8>>>>,
    gaps: RefCell<Gaps>,
    access: BatchIndex<AccessControl>,
    zones: BatchIndex<Zones>,
    row_counts: BatchIndex<RowCounts>,
    gates: BatchIndex<GateIndex>,
    dirty: Vec<Vec<u8>>,
    sum: HashSum,
    recorded: Vec<(Revision, [u8; 32])>,
    summary: ChangeSummary,
    changes: u64,
    bytes: u64,
    /// The last pruned deduplication key. Every entry prunes, and would otherwise rescan the rows that this batch has
    /// deleted.
    pub(crate) last_pruned: Option<Vec<u8>>,
}

impl Batch {
    /// Starts a batch. Blocks until the database's writer is available.
    pub fn begin(database: &Database) -> Result<Self, Error> {
        // Acquire the writer first, so that no commit can follow the snapshot.
        let writer = database.writer();
        Ok(Batch { writer: Some(writer), ..Batch::dry_run(database.read()?)? })
    }

    /// Starts a batch that never writes, and so does not need the writer.
    pub(crate) fn dry_run(base: Snapshot) -> Result<Self, Error> {
        let row: HashRow = base.row(&space::root(Space::Hash))?.unwrap_or_default();
        Ok(Batch {
            writer: None,
            base,
            buffered: BTreeMap::new(),
            space_cache: RefCell::default(),
            row_cache: RefCell::default(),
            gaps: RefCell::default(),
            access: BatchIndex::new(),
            zones: BatchIndex::new(),
            row_counts: BatchIndex::new(),
            gates: BatchIndex::new(),
            dirty: Vec::new(),
            sum: HashSum::from_bytes(row.hash),
            recorded: row.recorded,
            summary: ChangeSummary::default(),
            changes: 0,
            bytes: 0,
            last_pruned: None,
        })
    }

    /// Stores the last applied log id, in the caller's encoding, atomically with this batch.
    pub fn set_last_applied(&mut self, raw: &[u8]) -> Result<(), Error> {
        self.change(space::root(Space::LastApplied), Some(raw.to_vec()))
    }

    /// Stores the Raft membership in the caller's encoding. It is part of the state hash.
    pub fn set_membership(&mut self, raw: &[u8]) -> Result<(), Error> {
        self.change(space::root(Space::Membership), Some(raw.to_vec()))
    }

    /// Returns the size of the changed keys and values, so that the caller can decide when to sync.
    pub fn bytes_changed(&self) -> u64 {
        self.bytes
    }

    /// Makes all changes visible atomically. `sync` determines whether they are also durable.
    pub fn commit(mut self, sync: CommitMode) -> Result<ChangeSummary, Error> {
        self.update_hash();
        let derived = self.next_derived()?;
        let row = HashRow { hash: self.sum.to_bytes(), recorded: std::mem::take(&mut self.recorded) };
        self.buffered
            .insert(space::root(Space::Hash), BufferedRow { value: Some(row.encode()), row_hash: None, dirty: false });
        let changes = self.buffered.into_iter().map(|(key, entry)| (key, entry.value));
        if let Some(writer) = self.writer {
            writer.with_derived(derived).commit(TABLE, changes.collect(), sync)?;
        }
        Ok(self.summary)
    }

    /// The indexes that go with this batch's rows.
    fn next_derived(&self) -> Result<Derived, Error> {
        let access = self.access.next_slot(&self.base, self)?;
        let zones = self.zones.next_slot(&self.base, self)?;
        let row_counts = self.row_counts.next_slot(&self.base, self)?;
        let gates = self.gates.next_slot(&self.base, self)?;
        Ok(Slots([access, zones, row_counts, gates]).into_derived())
    }

    /// Ends a dry run, and returns the rows as they would be. Their stored hash is not updated.
    pub(crate) fn into_snapshot(self) -> Snapshot {
        if self.buffered.is_empty() {
            return self.base;
        }
        // After a failed read, the next reader loads the indexes and gets the error.
        let derived = self.next_derived().unwrap_or_default();
        let changes = self.buffered.into_iter().map(|(key, entry)| (key, entry.value));
        self.base.with_changes(TABLE, changes.collect(), derived)
    }

    /// The number of rows in a key space. It reads them only if [`RowCounts`] does not count the space.
    pub(crate) fn count_rows(&self, space: Space) -> Result<usize, Error> {
        match self.row_counts.get(&self.base, self)?.of(space) {
            Some(count) => Ok(count),
            None => Ok(self.entries_with_prefix(&space::root(space), None, usize::MAX)?.len()),
        }
    }

    pub(crate) fn gate_index(&self) -> Result<Arc<GateIndex>, Error> {
        self.gates.get(&self.base, self)
    }

    /// Returns the number of row changes so far, including repeated changes to one row.
    pub(crate) fn changes(&self) -> u64 {
        self.changes
    }

    pub(crate) fn changed_keys(&self) -> impl Iterator<Item = &Vec<u8>> {
        self.buffered.keys()
    }

    pub(crate) fn put<R: Row>(&mut self, key: Vec<u8>, row: &R) -> Result<(), Error> {
        self.change(key, Some(row.encode()))
    }

    pub(crate) fn delete(&mut self, key: Vec<u8>) -> Result<(), Error> {
        self.change(key, None)
    }

    /// Writes the row, or deletes it if `row` is `None`.
    pub(crate) fn set<R: Row>(&mut self, key: Vec<u8>, row: Option<&R>) -> Result<(), Error> {
        self.change(key, row.map(Row::encode))
    }

    /// Changes a row, which starts from its default if it does not exist.
    pub(crate) fn update<R: Row + Default>(&mut self, key: Vec<u8>, change: impl FnOnce(&mut R)) -> Result<(), Error> {
        let mut row = self.row(&key)?.unwrap_or_default();
        change(&mut row);
        self.put(key, &row)
    }

    /// Deletes the first `limit` rows whose keys start with `prefix`, and returns how many it deleted.
    pub(crate) fn delete_prefix(&mut self, prefix: &[u8], limit: usize) -> Result<usize, Error> {
        let rows = self.entries_with_prefix(prefix, None, limit)?;
        let count = rows.len();
        rows.into_iter().try_for_each(|(key, _)| self.delete(key))?;
        Ok(count)
    }

    fn change(&mut self, key: Vec<u8>, value: Option<Vec<u8>>) -> Result<(), Error> {
        let bytes = key.len() + value.as_ref().map_or(0, Vec::len);
        if value.is_some() {
            self.gaps.get_mut().fill(&key);
        }
        if let Some(entry) = self.buffered.get_mut(&key) {
            if entry.value == value {
                return Ok(());
            }
            entry.value = value;
            if !entry.dirty {
                entry.dirty = true;
                self.dirty.push(key.clone());
            }
        } else {
            let before = self.row_cache.get_mut().remove(&key).map_or_else(|| self.base.value(&key), Ok)?;
            if before == value {
                return Ok(());
            }
            let row_hash = before.filter(|_| hash::is_hashed(&key)).map(|value| hash::hash_row(&key, &value));
            self.buffered.insert(key.clone(), BufferedRow { value, row_hash, dirty: true });
            self.dirty.push(key.clone());
        }
        self.bytes += bytes as u64;
        self.changes += 1;
        self.track_change(&key)
    }

    fn track_change(&mut self, key: &[u8]) -> Result<(), Error> {
        let Some(&space) = key.first() else { return Ok(()) };
        self.space_cache.get_mut().remove(&space);
        self.access.record_change(key);
        self.zones.record_change(key);
        self.row_counts.record_change(key);
        self.gates.record_change(key);
        self.summary.remotes |= REMOTE_SPACES.iter().any(|&remote| remote as u8 == space);
        if space == Space::Wanted as u8 {
            self.summary.wanted.insert(parse_key(key, 1)?);
        } else if space == Space::Condemned as u8 || space == Space::Surplus as u8 {
            self.summary.condemned.insert(parse_key(key, 1)?);
        } else if space == Space::Meta as u8 {
            self.summary.meta = true;
        } else if space == Space::Holders as u8 {
            self.summary.holders = true;
        } else if CLUSTER_SPACES.iter().any(|&cluster| cluster as u8 == space) {
            self.summary.cluster = true;
        }
        Ok(())
    }

    /// Also returns the number of deleted rows that it has passed.
    fn scan(
        &self,
        lower: Bound<&[u8]>,
        upper: Bound<&[u8]>,
        direction: Direction,
        limit: usize,
    ) -> Result<(Vec<Entry>, usize), Error> {
        let deleted = Cell::new(0);
        let stored = self.base.scan(TABLE, (lower, upper))?;
        let buffered = self.buffered.range::<[u8], _>((lower, upper)).map(|(key, entry)| (key, entry.value.as_ref()));
        let buffered = buffered.inspect(|(_, value)| deleted.set(deleted.get() + usize::from(value.is_none())));
        let rows = match direction {
            Direction::Ascending => merge(stored, buffered, limit, |a, b| a < b)?,
            Direction::Descending => merge(stored.rev(), buffered.rev(), limit, |a, b| a > b)?,
        };
        Ok((rows, deleted.get()))
    }

    /// An ascending scan that begins after the rows that this batch has deleted at `start`.
    fn scan_past_gaps(&self, start: &[u8], upper: Bound<&[u8]>, limit: usize) -> Result<Vec<Entry>, Error> {
        let gap_end = self.gaps.borrow().around(start).map(|(_, end)| end.to_vec());
        let first = gap_end.as_deref().unwrap_or(start);
        let is_exhausted = match upper {
            Bound::Included(last) => first > last,
            Bound::Excluded(end) => first >= end,
            Bound::Unbounded => false,
        };
        if is_exhausted || limit == 0 {
            return Ok(Vec::new());
        }
        let (rows, deleted) = self.scan(Bound::Included(first), upper, Direction::Ascending, limit)?;
        match (rows.first(), upper) {
            _ if deleted < GAP_ROWS_MIN => {}
            (Some((key, _)), _) => self.gaps.borrow_mut().insert(start, key),
            (None, Bound::Excluded(end)) => self.gaps.borrow_mut().insert(start, end),
            (None, _) => {}
        }
        Ok(rows)
    }

    /// Folds the dirty rows into the state hash.
    fn update_hash(&mut self) {
        for key in std::mem::take(&mut self.dirty) {
            let Some(entry) = self.buffered.get_mut(&key) else { continue };
            entry.dirty = false;
            if !hash::is_hashed(&key) {
                continue;
            }
            if let Some(old) = entry.row_hash.take() {
                self.sum.subtract(old);
            }
            entry.row_hash = entry.value.as_ref().map(|value| hash::hash_row(&key, value));
            if let Some(new) = entry.row_hash {
                self.sum.add(new);
            }
        }
    }

    /// Records the hash at the end of a tick's entry, for the next tick to carry.
    pub fn record_hash(&mut self, index: Revision) {
        self.update_hash();
        self.recorded.push((index, self.sum.to_bytes()));
        if self.recorded.len() > RECORDED_HASHES_MAX {
            self.recorded.remove(0);
        }
    }

    /// Compares a tick's hash with the one recorded locally at `index`, if there is one.
    pub(crate) fn compare_hash(&mut self, index: Revision, theirs: [u8; 32]) {
        if let Some((_, ours)) = self.recorded.iter().find(|(at, _)| *at == index)
            && *ours != theirs
        {
            self.summary.divergence = Some(Divergence { index, ours: *ours, theirs });
        }
    }
}

impl ReadAccess for Batch {
    fn access(&self) -> Result<Arc<AccessControl>, Error> {
        self.access.get(&self.base, self)
    }
}

impl ReadState for Batch {
    fn value(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let mut row_cache = self.row_cache.borrow_mut();
        if let Some(value) = self.buffered.get(key).map(|entry| &entry.value).or_else(|| row_cache.get(key)) {
            return Ok(value.clone());
        }
        let value = self.base.value(key)?;
        // An entry that moves a large image reads the rows of each part several times, and then never again.
        if row_cache.len() >= CACHED_ROWS_MAX {
            row_cache.clear();
        }
        if value.as_ref().is_none_or(|value| value.len() <= CACHED_VALUE_BYTES_MAX) {
            row_cache.insert(key.to_vec(), value.clone());
        }
        Ok(value)
    }

    fn entries(
        &self,
        lower: Bound<&[u8]>,
        upper: Bound<&[u8]>,
        direction: Direction,
        limit: usize,
    ) -> Result<Vec<Entry>, Error> {
        if is_degenerate(lower, upper) {
            return self.base.entries(lower, upper, direction, limit);
        }
        let full_space = match (lower, upper, direction) {
            (Bound::Included(&[space]), Bound::Excluded(&[next]), Direction::Ascending) if next - 1 == space => {
                Some(space)
            }
            _ => None,
        };
        if let Some(rows) = full_space.and_then(|space| self.space_cache.borrow().get(&space).cloned()) {
            return Ok(rows.into_iter().take(limit).collect());
        }
        let rows = match (direction, lower) {
            (Direction::Ascending, Bound::Included(start)) => self.scan_past_gaps(start, upper, limit)?,
            _ => self.scan(lower, upper, direction, limit)?.0,
        };
        if let Some(space) = full_space.filter(|_| rows.len() < limit.min(CACHED_SPACE_ROWS_MAX)) {
            self.space_cache.borrow_mut().insert(space, rows.clone());
        }
        Ok(rows)
    }
}

fn is_degenerate(lower: Bound<&[u8]>, upper: Bound<&[u8]>) -> bool {
    matches!(
        (lower, upper),
        (Bound::Included(a) | Bound::Excluded(a), Bound::Included(b) | Bound::Excluded(b)) if a >= b
    )
}

/// Merges committed rows with buffered changes, which take precedence. `before` compares keys in scan order.
fn merge<'a>(
    base: impl Iterator<Item = Result<Entry, kv::database::Error>>,
    buffered: impl Iterator<Item = (&'a Vec<u8>, Option<&'a Vec<u8>>)>,
    limit: usize,
    before: impl Fn(&[u8], &[u8]) -> bool,
) -> Result<Vec<Entry>, Error> {
    let mut base = base.peekable();
    let mut buffered = buffered.peekable();
    let mut merged = Vec::new();
    while merged.len() < limit {
        let from_base = match (base.peek(), buffered.peek()) {
            (None, None) => break,
            (Some(_), None) | (Some(Err(_)), _) => true,
            (None, Some(_)) => false,
            (Some(Ok((key, _))), Some((changed, _))) => {
                if key == *changed {
                    base.next();
                    false
                } else {
                    before(key, changed)
                }
            }
        };
        if from_base {
            merged.extend(base.next().transpose()?);
        } else if let Some((key, Some(value))) = buffered.next() {
            merged.push((key.clone(), value.clone()));
        }
    }
    Ok(merged)
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    use super::*;
    use crate::table::cluster::Marker;

    fn key(number: u8) -> Vec<u8> {
        vec![Space::Children as u8, number]
    }

    proptest! {
        #[test]
        fn scans_match_a_model_while_rows_are_deleted_and_written(
            stored in btree_set(0..24_u8, 0..24),
            steps in vec((0..24_u8, prop::bool::weighted(0.15), 0..24_u8, 0..26_u8, 0..3_usize), 0..120),
        ) {
            let database = Database::in_memory(&[TABLE]).unwrap();
            let mut model = stored;
            let mut batch = Batch::begin(&database).unwrap();
            model.iter().for_each(|number| batch.put(key(*number), &Marker).unwrap());
            batch.commit(CommitMode::Visible).unwrap();
            let mut batch = Batch::begin(&database).unwrap();
            for (changed, is_present, start, end, limit) in steps {
                batch.set(key(changed), is_present.then_some(&Marker)).unwrap();
                model.remove(&changed);
                model.extend(is_present.then_some(changed));
                let (lower, upper) = (key(start), key(end));
                let rows = batch.entries(Bound::Included(&lower), Bound::Excluded(&upper), Direction::Ascending, limit);
                let expected = model.iter().filter(|number| (start..end).contains(*number)).take(limit);
                let found = Vec::from_iter(rows.unwrap().into_iter().map(|(key, _)| key[1]));
                prop_assert_eq!(found, Vec::from_iter(expected.copied()));
            }
        }
    }
}
