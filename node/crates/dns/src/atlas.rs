//! What is known of addresses: a partition of all of them, so that one search finds what is known, and how far it reaches.
//!
//! How far it reaches is what a resolver is told as scope (RFC 7871 §7.2.1): whoever asks from the same block gets the same
//! answer.

use std::collections::HashMap;

use domain::{Network, Place, RegionId};

/// What is known of an address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Origin {
    /// Nothing.
    #[default]
    Unknown,
    /// The operator says that it belongs to this region.
    Mapped(RegionId),
    /// Of all regions this one answered it fastest.
    Measured(RegionId),
    /// Its country lies there.
    Country(Place),
}

/// Addresses of which the same is known. Numbers as in [`domain::network::number`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Block {
    /// The first.
    pub first: u128,
    /// The last.
    pub last: u128,
    /// What is known of them.
    pub origin: Origin,
}

impl Block {
    /// All addresses of a network.
    pub fn of(network: Network, origin: Origin) -> Block {
        Block { first: network.parts().0, last: network.last(), origin }
    }
}

/// A partition of all addresses.
#[derive(Clone, Debug)]
pub struct Atlas {
    /// The first address of each part, ascending. The first part begins at 0.
    starts: Vec<u128>,
    /// Which of `origins` each part has.
    kinds: Vec<u16>,
    /// Distinct; the first is [`Origin::Unknown`].
    origins: Vec<Origin>,
}

impl Default for Atlas {
    fn default() -> Self {
        Atlas::new(&[])
    }
}

/// Where an address lies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Found {
    /// Number of the origin.
    pub(crate) kind: u16,
    /// Length of the largest block around the address of which the same is known. Unit: bits of IPv6.
    pub(crate) length: u8,
}

/// Parts in order, each up to the next, with the number of its origin.
struct Parts(Vec<(u128, u16)>);

impl Parts {
    /// The rest of all addresses, from here on. What was said for the same place before does not count.
    fn push(&mut self, start: u128, kind: u16) {
        self.0.pop_if(|(last, _)| *last == start);
        if self.0.last().is_none_or(|(_, last)| *last != kind) {
            self.0.push((start, kind));
        }
    }

    /// Of blocks within each other the smaller one counts.
    fn of(blocks: &[Block], number: &mut impl FnMut(Origin) -> u16) -> Parts {
        let mut sorted: Vec<&Block> = blocks.iter().filter(|block| block.first <= block.last).collect();
        sorted.sort_by_key(|block| (block.first, u128::MAX - block.last));
        let (mut parts, mut open) = (Parts(vec![(0, 0)]), Vec::<(u128, u16)>::new());
        let close = |parts: &mut Parts, open: &mut Vec<(u128, u16)>, before: Option<u128>| {
            while let Some((last, _)) = open.pop_if(|(last, _)| before.is_none_or(|before| *last < before)) {
                if let Some(next) = last.checked_add(1) {
                    parts.push(next, open.last().map_or(0, |(_, kind)| *kind));
                }
            }
        };
        for block in sorted {
            close(&mut parts, &mut open, Some(block.first));
            // Blocks never overlap in part; where a careless table says so the outer one ends the inner.
            let last = open.last().map_or(block.last, |(outer, _)| block.last.min(*outer));
            let kind = number(block.origin);
            parts.push(block.first, kind);
            open.push((last, kind));
        }
        close(&mut parts, &mut open, None);
        parts
    }
}

impl Atlas {
    /// Of blocks within each other the smaller one counts.
    pub fn new(blocks: &[Block]) -> Atlas {
        let mut numbers = HashMap::from([(Origin::Unknown, 0)]);
        let mut origins = vec![Origin::Unknown];
        let mut number = |origin: Origin| {
            let next = u16::try_from(origins.len()).unwrap_or(0);
            *numbers.entry(origin).or_insert_with(|| {
                // With more than 65,535 different ones the rest is unknown.
                if next > 0 {
                    origins.push(origin);
                }
                next
            })
        };
        let (starts, kinds) = Parts::of(blocks, &mut number).0.into_iter().unzip();
        Atlas { starts, kinds, origins }
    }

    /// What is known of any address.
    pub(crate) fn origins(&self) -> &[Origin] {
        &self.origins
    }

    /// What is known of an address, as a number.
    pub(crate) fn find(&self, address: u128) -> Found {
        let at = self.starts.partition_point(|start| *start <= address).saturating_sub(1);
        // A block is within the part if it reaches neither the last address before nor the first one after it.
        let beyond = |other: u128| u8::try_from((address ^ other).leading_zeros() + 1).unwrap_or(128);
        let before = self.starts[at].checked_sub(1).map_or(0, beyond);
        let after = self.starts.get(at + 1).map_or(0, |next| beyond(*next));
        Found { kind: self.kinds[at], length: before.max(after) }
    }
}

#[cfg(test)]
mod tests {
    use domain::network::number;
    use proptest::prelude::{ProptestConfig, any, prop, proptest};

    use super::*;

    fn block(text: &str, region: u32) -> Block {
        Block::of(text.parse().unwrap(), Origin::Mapped(RegionId(region)))
    }

    fn at(atlas: &Atlas, address: &str) -> (Origin, u8) {
        let found = atlas.find(number(address.parse().unwrap()));
        (atlas.origins()[usize::from(found.kind)], found.length)
    }

    #[test]
    fn the_smaller_block_counts() {
        let atlas = Atlas::new(&[
            block("10.1.0.0/16", 1),
            block("10.0.0.0/8", 2),
            block("10.2.0.0/16", 3),
            block("2001:db8::/32", 4),
        ]);
        let region = |number| Origin::Mapped(RegionId(number));
        assert_eq!(at(&atlas, "10.1.2.3"), (region(1), 96 + 16));
        assert_eq!(at(&atlas, "10.2.2.3"), (region(3), 96 + 16));
        assert_eq!(at(&atlas, "10.3.2.3"), (region(2), 96 + 16), "10.2 next to it is answered otherwise");
        assert_eq!(at(&atlas, "10.200.2.3"), (region(2), 96 + 9));
        assert_eq!(at(&atlas, "11.0.0.1"), (Origin::Unknown, 96 + 8));
        assert_eq!(at(&atlas, "2001:db8:1::1"), (region(4), 32));
    }

    #[test]
    fn who_knows_nothing_gives_one_answer_to_all() {
        assert_eq!(at(&Atlas::default(), "192.0.2.1"), (Origin::Unknown, 0));
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 2_000, failure_persistence: None, ..ProptestConfig::default() })]

        /// All addresses in the block that is told get the same answer, a larger block would not, and a search through all blocks
        /// says the same.
        #[test]
        fn the_length_told_is_true_and_the_shortest(
            blocks in prop::collection::vec((any::<u32>(), 0u8..=32, 1u32..4), 0..36),
            address in any::<u32>(), others in prop::collection::vec(any::<u32>(), 20),
        ) {
            let address = number(std::net::Ipv4Addr::from_bits(address).into());
            let blocks = blocks.into_iter().map(|(address, length, region)| {
                let around = Network::around(std::net::Ipv4Addr::from_bits(address).into(), length).unwrap();
                Block::of(around, Origin::Mapped(RegionId(region)))
            });
            // A block that is named twice: the table says the same of it.
            let mut named = HashMap::new();
            let blocks: Vec<Block> = blocks.filter(|block| named.insert((block.first, block.last), ()).is_none()).collect();
            let slow = |address: u128| {
                let around = blocks.iter().filter(|block| (block.first..=block.last).contains(&address));
                around.min_by_key(|block| block.last - block.first).map(|block| block.origin).unwrap_or_default()
            };
            let atlas = Atlas::new(&blocks);
            let found = atlas.find(address);
            let origin = |found: Found| atlas.origins()[usize::from(found.kind)];
            assert_eq!(origin(found), slow(address));
            let rest = u128::MAX.checked_shr(found.length.into()).unwrap_or(0);
            for other in others {
                let other = address & !rest | u128::from(other) & rest;
                assert_eq!(origin(atlas.find(other)), origin(found));
            }
            if found.length > 0 {
                let larger = u128::MAX.checked_shr(u32::from(found.length) - 1).unwrap_or(0);
                let (first, last) = (address & !larger, address | larger);
                let differs = atlas.starts.iter().any(|start| (first + 1..=last).contains(start));
                assert!(differs, "a shorter one would be true as well");
            }
        }
    }
}
