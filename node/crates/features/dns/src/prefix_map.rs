//! Maps IP addresses to client origins. The address space is split into disjoint segments, so one binary search finds
//! both the origin and the shortest prefix whose addresses all share it.
//!
//! Resolvers receive that prefix length as the client subnet scope (RFC 7871 §7.2.1), and reuse the answer for all
//! clients within it.

use std::collections::HashMap;

use domain::{Coordinates, Network, RegionId};

/// Where a client is located, and the source of that information.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Origin {
    #[default]
    Unknown,
    /// An operator mapped the client's network to this region.
    Mapped(RegionId),
    /// Round-trip measurements favour this region.
    Measured(RegionId),
    /// The coordinates of the client's country, from the GeoIP database.
    Country(Coordinates),
}

/// An inclusive range of addresses with the same origin. Encoded by [`domain::network::address_bits`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AddressRange {
    pub first: u128,
    pub last: u128,
    pub origin: Origin,
}

impl AddressRange {
    pub fn from_network(network: Network, origin: Origin) -> AddressRange {
        AddressRange { first: network.parts().0, last: network.last(), origin }
    }
}

/// Assigns an [`Origin`] to every IP address.
#[derive(Clone, Debug)]
pub struct PrefixMap {
    /// The first address of each segment, in ascending order. The first segment starts at 0.
    starts: Vec<u128>,
    /// For each segment, an index into `origins`.
    origin_indexes: Vec<u16>,
    /// The distinct origins. Index 0 is [`Origin::Unknown`].
    origins: Vec<Origin>,
}

impl Default for PrefixMap {
    fn default() -> Self {
        PrefixMap::new(&[])
    }
}

/// The result of [`PrefixMap::lookup`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PrefixMatch {
    /// Index into [`PrefixMap::origins`].
    pub(crate) origin_index: u16,
    /// Length of the address's shortest prefix that has a single origin. Counted in IPv6 bits, so an IPv4 /24 is 120.
    pub(crate) prefix_len: u8,
}

/// Sorted `(start address, origin index)` pairs. Each segment extends to the start of the next.
struct Segments(Vec<(u128, u16)>);

impl Segments {
    /// Appends a segment. It replaces a segment with the same start, and merges with a preceding segment of the same
    /// origin.
    fn push(&mut self, start: u128, origin_index: u16) {
        self.0.pop_if(|(last, _)| *last == start);
        if self.0.last().is_none_or(|(_, last)| *last != origin_index) {
            self.0.push((start, origin_index));
        }
    }

    /// Flattens nested ranges into disjoint segments. The most specific range wins.
    fn from_ranges(ranges: &[AddressRange], intern_origin: &mut impl FnMut(Origin) -> u16) -> Segments {
        let mut sorted: Vec<&AddressRange> = ranges.iter().filter(|range| range.first <= range.last).collect();
        sorted.sort_by_key(|range| (range.first, u128::MAX - range.last));
        let (mut segments, mut open) = (Segments(vec![(0, 0)]), Vec::<(u128, u16)>::new());
        let close = |segments: &mut Segments, open: &mut Vec<(u128, u16)>, before: Option<u128>| {
            while let Some((last, _)) = open.pop_if(|(last, _)| before.is_none_or(|before| *last < before)) {
                if let Some(next) = last.checked_add(1) {
                    segments.push(next, open.last().map_or(0, |(_, origin_index)| *origin_index));
                }
            }
        };
        for range in sorted {
            close(&mut segments, &mut open, Some(range.first));
            // Ranges should be nested or disjoint. If they overlap partially, clip the later range to the end of the
            // earlier one.
            let last = open.last().map_or(range.last, |(outer, _)| range.last.min(*outer));
            let origin_index = intern_origin(range.origin);
            segments.push(range.first, origin_index);
            open.push((last, origin_index));
        }
        close(&mut segments, &mut open, None);
        segments
    }
}

impl PrefixMap {
    /// Where ranges are nested, the most specific one wins.
    pub fn new(ranges: &[AddressRange]) -> PrefixMap {
        let mut indexes = HashMap::from([(Origin::Unknown, 0)]);
        let mut origins = vec![Origin::Unknown];
        let mut intern_origin = |origin: Origin| {
            let next = u16::try_from(origins.len()).unwrap_or(0);
            *indexes.entry(origin).or_insert_with(|| {
                // Origins beyond the first 65,535 are treated as unknown.
                if next > 0 {
                    origins.push(origin);
                }
                next
            })
        };
        let (starts, origin_indexes) = Segments::from_ranges(ranges, &mut intern_origin).0.into_iter().unzip();
        PrefixMap { starts, origin_indexes, origins }
    }

    /// The distinct origins in this map.
    pub(crate) fn origins(&self) -> &[Origin] {
        &self.origins
    }

    /// Looks up an address encoded by [`domain::network::address_bits`].
    pub(crate) fn lookup(&self, address: u128) -> PrefixMatch {
        let index = self.starts.partition_point(|start| *start <= address).saturating_sub(1);
        // The prefix must be long enough to exclude the addresses just before and just after the segment.
        let len_excluding = |other: u128| u8::try_from((address ^ other).leading_zeros() + 1).unwrap_or(128);
        let before = self.starts[index].checked_sub(1).map_or(0, len_excluding);
        let after = self.starts.get(index + 1).map_or(0, |next| len_excluding(*next));
        PrefixMatch { origin_index: self.origin_indexes[index], prefix_len: before.max(after) }
    }
}

#[cfg(test)]
mod tests {
    use domain::network::address_bits;
    use proptest::prelude::{ProptestConfig, any, prop, proptest};

    use super::*;

    fn mapped_range(text: &str, region: u32) -> AddressRange {
        AddressRange::from_network(text.parse().unwrap(), Origin::Mapped(RegionId(region)))
    }

    fn lookup(map: &PrefixMap, address: &str) -> (Origin, u8) {
        let matched = map.lookup(address_bits(address.parse().unwrap()));
        (map.origins()[usize::from(matched.origin_index)], matched.prefix_len)
    }

    #[test]
    fn most_specific_range_wins() {
        let map = PrefixMap::new(&[
            mapped_range("10.1.0.0/16", 1),
            mapped_range("10.0.0.0/8", 2),
            mapped_range("10.2.0.0/16", 3),
            mapped_range("2001:db8::/32", 4),
        ]);
        let region = |id| Origin::Mapped(RegionId(id));
        assert_eq!(lookup(&map, "10.1.2.3"), (region(1), 96 + 16));
        assert_eq!(lookup(&map, "10.2.2.3"), (region(3), 96 + 16));
        assert_eq!(
            lookup(&map, "10.3.2.3"),
            (region(2), 96 + 16),
            "the prefix must exclude 10.2.0.0/16, which has another origin"
        );
        assert_eq!(lookup(&map, "10.200.2.3"), (region(2), 96 + 9));
        assert_eq!(lookup(&map, "11.0.0.1"), (Origin::Unknown, 96 + 8));
        assert_eq!(lookup(&map, "2001:db8:1::1"), (region(4), 32));
    }

    #[test]
    fn empty_map_returns_unknown_with_zero_prefix() {
        assert_eq!(lookup(&PrefixMap::default(), "192.0.2.1"), (Origin::Unknown, 0));
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 2_000, failure_persistence: None, ..ProptestConfig::default() })]

        /// The lookup agrees with a linear search. All addresses in the returned prefix share one origin, and no
        /// shorter prefix has that property.
        #[test]
        fn prefix_length_is_correct_and_minimal(
            ranges in prop::collection::vec((any::<u32>(), 0u8..=32, 1u32..4), 0..36),
            address in any::<u32>(), others in prop::collection::vec(any::<u32>(), 20),
        ) {
            let address = address_bits(std::net::Ipv4Addr::from_bits(address).into());
            let ranges = ranges.into_iter().map(|(address, prefix_len, region)| {
                let around = Network::containing(std::net::Ipv4Addr::from_bits(address).into(), prefix_len).unwrap();
                AddressRange::from_network(around, Origin::Mapped(RegionId(region)))
            });
            // Drop duplicate ranges, whose origin would be ambiguous.
            let mut seen = HashMap::new();
            let ranges: Vec<AddressRange> =
                ranges.filter(|range| seen.insert((range.first, range.last), ()).is_none()).collect();
            let linear_search = |address: u128| {
                let around = ranges.iter().filter(|range| (range.first..=range.last).contains(&address));
                around.min_by_key(|range| range.last - range.first).map(|range| range.origin).unwrap_or_default()
            };
            let map = PrefixMap::new(&ranges);
            let matched = map.lookup(address);
            let origin = |matched: PrefixMatch| map.origins()[usize::from(matched.origin_index)];
            assert_eq!(origin(matched), linear_search(address));
            let host_mask = u128::MAX.checked_shr(matched.prefix_len.into()).unwrap_or(0);
            for other in others {
                let other = address & !host_mask | u128::from(other) & host_mask;
                assert_eq!(origin(map.lookup(other)), origin(matched));
            }
            if matched.prefix_len > 0 {
                let wider_mask = u128::MAX.checked_shr(u32::from(matched.prefix_len) - 1).unwrap_or(0);
                let (first, last) = (address & !wider_mask, address | wider_mask);
                let differs = map.starts.iter().any(|start| (first + 1..=last).contains(start));
                assert!(differs, "a shorter prefix would also be correct");
            }
        }
    }
}
