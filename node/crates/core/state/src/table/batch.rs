//! A write transaction that applies several log entries and commits them atomically.
//!
//! Changes are buffered over a snapshot and written in key order at commit. A row that many entries change, such as a
//! counter, is therefore written and hashed once. The batch holds the database's only writer, so the snapshot cannot go
//! stale. The caller bounds memory use by limiting a batch to 64 entries or 8 MiB.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::{Arc, OnceLock};

use domain::{MemberId, Revision, StoreId};
use kv::database::{CommitMode, Database, Derived, Entry, Snapshot, Writer};

use super::access_control::{self, ReadAccess};
use super::cluster::HashRow;
use super::hash::{self, HashSum};
use super::read::{Direction, ReadState, parse_key};
use super::space::{self, Space};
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
    /// `None` until this batch first needs it.
    access: RefCell<Option<Arc<AccessControl>>>,
    /// The changed rows that `access` does not reflect yet.
    pending_access_keys: RefCell<BTreeSet<Vec<u8>>>,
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
            access: RefCell::default(),
            pending_access_keys: RefCell::default(),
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

    /// The access control snapshot that goes with this batch's rows. It stays unloaded until something needs it.
    fn next_derived(&self) -> Result<Derived, Error> {
        if self.access.borrow().is_none() && self.pending_access_keys.borrow().is_empty() {
            return Ok(self.base.derived().clone());
        }
        if self.base.derived().get().is_none() {
            return Ok(Derived::default());
        }
        Ok(Arc::new(OnceLock::from(self.access()? as Arc<dyn std::any::Any + Send + Sync>)))
    }

    /// Ends a dry run, and returns the rows as they would be. Their stored hash is not updated.
    pub(crate) fn into_snapshot(self) -> Snapshot {
        let changes = self.buffered.into_iter().map(|(key, entry)| (key, entry.value));
        self.base.with_changes(TABLE, changes.collect())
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
        if access_control::source_space(key).is_some() {
            self.pending_access_keys.get_mut().insert(key.to_vec());
        }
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
        let mut access = self.access.take().map_or_else(|| self.base.access(), Ok)?;
        for key in self.pending_access_keys.take() {
            access_control::update(Arc::make_mut(&mut access), self, &key)?;
        }
        self.access.replace(Some(access.clone()));
        Ok(access)
    }
}

impl ReadState for Batch {
    fn value(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let mut row_cache = self.row_cache.borrow_mut();
        if let Some(value) = self.buffered.get(key).map(|entry| &entry.value).or_else(|| row_cache.get(key)) {
            return Ok(value.clone());
        }
        let value = self.base.value(key)?;
        if row_cache.len() < CACHED_ROWS_MAX && value.as_ref().is_none_or(|value| value.len() <= CACHED_VALUE_BYTES_MAX)
        {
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
        let is_degenerate_range = matches!(
            (lower, upper),
            (Bound::Included(a) | Bound::Excluded(a), Bound::Included(b) | Bound::Excluded(b)) if a >= b
        );
        if is_degenerate_range {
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
        let scan = self.base.scan(TABLE, (lower, upper))?;
        let buffered = self.buffered.range::<[u8], _>((lower, upper)).map(|(key, entry)| (key, entry.value.as_ref()));
        let rows = match direction {
            Direction::Ascending => merge(scan, buffered, limit, |a, b| a < b)?,
            Direction::Descending => merge(scan.rev(), buffered.rev(), limit, |a, b| a > b)?,
        };
        if let Some(space) = full_space.filter(|_| rows.len() < limit.min(CACHED_SPACE_ROWS_MAX)) {
            self.space_cache.borrow_mut().insert(space, rows.clone());
        }
        Ok(rows)
    }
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
