//! Counts the rows of the key spaces that have a limit, so that adding one does not read all the others.

use std::collections::BTreeMap;

use kv::database::Snapshot;
use rpds::HashTrieSetSync;

use super::derived::{DerivedIndex, Slot};
use super::read::ReadState;
use super::space::{self, Space};
use super::{Error, TABLE};

const COUNTED_SPACES: [Space; 8] = [
    Space::TeamPolicies,
    Space::RateLimits,
    Space::Signers,
    Space::Gates,
    Space::GateOverrides,
    Space::Blocks,
    Space::LiftedBlocks,
    Space::Reporters,
];

/// The keys, by the ordinal of their space.
#[derive(Clone, Debug, Default)]
pub(crate) struct RowCounts(BTreeMap<u8, HashTrieSetSync<Vec<u8>>>);

impl RowCounts {
    /// `None` if the space is not counted.
    pub(crate) fn of(&self, space: Space) -> Option<usize> {
        self.0.get(&(space as u8)).map(HashTrieSetSync::size)
    }
}

impl DerivedIndex for RowCounts {
    const SLOT: Slot = Slot::RowCounts;

    fn depends_on(key: &[u8]) -> bool {
        COUNTED_SPACES.iter().any(|space| key.first() == Some(&(*space as u8)))
    }

    fn load(rows: &Snapshot) -> Result<Self, Error> {
        let mut spaces = BTreeMap::new();
        for space in COUNTED_SPACES {
            let mut keys = HashTrieSetSync::new_sync();
            for entry in rows.scan_prefix(TABLE, &space::root(space))? {
                keys.insert_mut(entry?.0);
            }
            spaces.insert(space as u8, keys);
        }
        Ok(RowCounts(spaces))
    }

    fn update(&mut self, state: &impl ReadState, key: &[u8]) -> Result<(), Error> {
        let Some(keys) = key.first().and_then(|space| self.0.get_mut(space)) else { return Ok(()) };
        if state.contains_key(key)? {
            keys.insert_mut(key.to_vec());
        } else {
            keys.remove_mut(key);
        }
        Ok(())
    }
}

/// The counts match the rows.
#[cfg(test)]
pub(crate) fn check_invariants(rows: &Snapshot) {
    let counts = super::derived::read::<RowCounts>(rows).unwrap();
    for space in COUNTED_SPACES {
        let stored = rows.entries_with_prefix(&space::root(space), None, usize::MAX).unwrap();
        assert_eq!(counts.of(space), Some(stored.len()), "{space:?}");
    }
}
