//! Derives the [`Zones`] from the rows of placements and residencies.

use domain::RegionId;
use kv::database::Snapshot;

use super::Error;
use super::derived::{DerivedIndex, Slot};
use super::read::{ReadState, parse_key};
use super::remote::FlagRow;
use super::space::{self, Space};
use crate::access::SortedMap;
use crate::rows::{Placement, Policy};

const SOURCE_SPACES: [Space; 2] = [Space::Placements, Space::Residencies];

/// The regions that the blobs of `name` can reach, even in transit.
pub(crate) fn resident_placement(state: &impl ReadState, name: &str) -> Result<Placement, Error> {
    let (_, FlagRow(is_strict)) = state.effective(name, space::residency)?;
    Ok(if is_strict { state.effective_placement(name)?.1 } else { Placement::Everywhere })
}

/// The repositories under a prefix, except those under a longer prefix that sets a placement or residency.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Zone {
    pub prefix: String,
    pub placement: Placement,
    /// Never set without a region list.
    pub is_strict: bool,
}

impl Zone {
    /// True if the zone's blobs may be stored in `region`, or pass through it.
    pub fn permits(&self, region: RegionId) -> bool {
        !self.is_strict || self.placement.includes(region)
    }
}

/// Divides all repository names into zones. Clones share their data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Zones {
    /// Always has the empty prefix.
    by_prefix: SortedMap<Zone>,
    strict: SortedMap<Zone>,
}

impl Zones {
    pub fn has_strict(&self) -> bool {
        !self.strict.is_empty()
    }

    pub fn of(&self, name: &str) -> &Zone {
        Policy::prefixes(name).find_map(|prefix| self.by_prefix.get(prefix)).unwrap_or_else(|| &self.by_prefix[""])
    }

    /// The zones that a repository under `prefix` can be in.
    pub fn under(&self, prefix: &str) -> Vec<&Zone> {
        std::iter::once(self.of(prefix)).chain(self.nested_in(prefix)).collect()
    }

    /// The strict zones that `region` is outside of.
    pub fn excluding(&self, region: RegionId) -> impl Iterator<Item = &Zone> {
        self.strict().filter(move |zone| !zone.permits(region))
    }

    pub(crate) fn strict(&self) -> impl Iterator<Item = &Zone> {
        self.strict.values()
    }

    /// The zones with a longer prefix.
    fn nested_in(&self, prefix: &str) -> Vec<&Zone> {
        let start = Policy::start_of_nested(prefix);
        let zones = self.by_prefix.range(start.clone()..).map(|(_, zone)| zone);
        zones.take_while(|zone| zone.prefix.starts_with(&start)).filter(|zone| zone.prefix != prefix).collect()
    }

    fn read_zone(&mut self, state: &impl ReadState, prefix: String) -> Result<(), Error> {
        self.by_prefix.remove_mut(&prefix);
        self.strict.remove_mut(&prefix);
        if prefix.is_empty()
            || state.contains_key(&space::placement(&prefix))?
            || state.contains_key(&space::residency(&prefix))?
        {
            let (_, placement) = state.effective_placement(&prefix)?;
            let is_strict = resident_placement(state, &prefix)? != Placement::Everywhere;
            let zone = Zone { prefix: prefix.clone(), placement, is_strict };
            if is_strict {
                self.strict.insert_mut(prefix.clone(), zone.clone());
            }
            self.by_prefix.insert_mut(prefix, zone);
        }
        Ok(())
    }
}

impl DerivedIndex for Zones {
    const SLOT: Slot = Slot::Zones;

    fn depends_on(key: &[u8]) -> bool {
        SOURCE_SPACES.iter().any(|space| key.first() == Some(&(*space as u8)))
    }

    fn load(rows: &Snapshot) -> Result<Self, Error> {
        let mut zones = Zones { by_prefix: SortedMap::default(), strict: SortedMap::default() };
        zones.read_zone(rows, String::new())?;
        for space in SOURCE_SPACES {
            for prefix in rows.keys::<String>(&space::root(space), None, usize::MAX)? {
                zones.read_zone(rows, prefix)?;
            }
        }
        Ok(zones)
    }

    fn update(&mut self, state: &impl ReadState, key: &[u8]) -> Result<(), Error> {
        let changed: String = parse_key(key, 1)?;
        // A nested zone can inherit the changed setting.
        let nested = Vec::from_iter(self.nested_in(&changed).into_iter().map(|zone| zone.prefix.clone()));
        nested.into_iter().chain([changed]).try_for_each(|prefix| self.read_zone(state, prefix))
    }
}
