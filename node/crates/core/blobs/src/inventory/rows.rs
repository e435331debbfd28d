//! Encoding and queries of the inventory cache's rows.
//!
//! ```text
//! key:   digest key (algorithm byte, raw) | copy id, 16 bytes
//! value: version u8 = 1 | size u64 | verified_ms u64 (always 0)
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use domain::{Algorithm, Digest, ReplicaId};
use kv::cache::{Cache, Error};

use crate::disk::{PREFIXES, ReplicaEntry};

const VERSION: u8 = 1;

pub(super) fn key(digest: &Digest, copy: ReplicaId) -> Vec<u8> {
    [digest.to_key().as_slice(), &copy.0].concat()
}

pub(super) fn value(size: u64) -> Vec<u8> {
    [[VERSION].as_slice(), &size.to_le_bytes(), &0u64.to_le_bytes()].concat()
}

fn parse(key: &[u8], value: &[u8]) -> Option<ReplicaEntry> {
    let (digest, copy) = Digest::split_key(key).ok()?;
    let (version, size) = (value.first()?, value.get(1..9)?);
    let size = u64::from_le_bytes(size.try_into().ok()?);
    (*version == VERSION && value.len() == 17).then_some((digest, ReplicaId::from_slice(copy)?, size))
}

/// The half-open key range of one prefix directory.
fn bounds(algorithm: Algorithm, prefix: u16) -> (Vec<u8>, Vec<u8>) {
    let edge = |prefix: u16| {
        let [high, low] = (prefix << 4).to_be_bytes();
        vec![algorithm as u8, high, low]
    };
    let end = if prefix + 1 == PREFIXES { vec![algorithm as u8 + 1] } else { edge(prefix + 1) };
    (edge(prefix), end)
}

/// The first prefix directory from `first` on that has any rows.
pub(super) fn next_prefix(cache: &Cache, algorithm: Algorithm, first: u16) -> Result<Option<u16>, Error> {
    let (from, _) = bounds(algorithm, first);
    let (_, end) = bounds(algorithm, PREFIXES - 1);
    let rows = cache.range(Bound::Included(&from), Bound::Excluded(&end), 1)?;
    Ok(rows.first().map(|(row, _)| {
        let byte = |at: usize| row.get(at).copied().unwrap_or(0);
        u16::from_be_bytes([byte(1), byte(2)]) >> 4
    }))
}

/// Makes a directory's rows match its listing, except for those in `changed`. Returns the number of corrections.
pub(super) fn reconcile(
    cache: &Cache,
    algorithm: Algorithm,
    prefix: u16,
    found: &[ReplicaEntry],
    changed: &BTreeSet<Vec<u8>>,
) -> Result<u64, Error> {
    const ROWS: usize = 1000;
    let (mut from, end) = bounds(algorithm, prefix);
    let mut bound = Bound::Included(from.as_slice());
    let mut expected: BTreeMap<Vec<u8>, u64> =
        found.iter().map(|(digest, copy, size)| (key(digest, *copy), *size)).collect();
    let mut corrected = 0;
    loop {
        let rows = cache.range(bound, Bound::Excluded(end.as_slice()), ROWS)?;
        for (row, stored) in rows.iter().filter(|(row, _)| !changed.contains(row)) {
            match (expected.get(row), parse(row, stored)) {
                (Some(size), Some((_, _, cached))) if *size == cached => {
                    expected.remove(row);
                }
                (Some(_), _) => {}
                (None, _) => {
                    cache.delete(row)?;
                    corrected += 1;
                }
            }
        }
        let Some((row, _)) = rows.last().filter(|_| rows.len() == ROWS) else { break };
        from = row.clone();
        bound = Bound::Excluded(from.as_slice());
    }
    for (row, size) in expected.into_iter().filter(|(row, _)| !changed.contains(row)) {
        cache.put(&row, &value(size))?;
        corrected += 1;
    }
    Ok(corrected)
}

/// Whether a replica is listed with this size. False on a cache error.
pub(super) fn contains_replica(cache: &Cache, digest: &Digest, copy: ReplicaId, size: u64) -> bool {
    let key = key(digest, copy);
    let found = cache.get(&key).ok().flatten().and_then(|value| parse(&key, &value));
    found.is_some_and(|(_, _, listed)| listed == size)
}

pub(super) fn contains_digest(cache: &Cache, digest: &Digest) -> Result<bool, Error> {
    let (first, last) = (key(digest, ReplicaId([0; 16])), key(digest, ReplicaId([0xff; 16])));
    Ok(!cache.range(Bound::Included(&first), Bound::Included(&last), 1)?.is_empty())
}

/// At most `limit` replicas after `last`, in key order.
pub(super) fn page(cache: &Cache, last: Option<(Digest, ReplicaId)>, limit: usize) -> Result<Vec<ReplicaEntry>, Error> {
    let after = last.map(|(digest, copy)| key(&digest, copy));
    let from = after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
    let rows = cache.range(from, Bound::Unbounded, limit)?;
    Ok(rows.iter().filter_map(|(key, value)| parse(key, value)).collect())
}
