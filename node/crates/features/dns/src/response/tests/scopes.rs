//! Tests that an answer is valid for its entire client subnet scope (RFC 7871 §7.2.1).

use std::net::{Ipv4Addr, Ipv6Addr};

use domain::network::address_bits;
use proptest::prelude::Strategy;

use super::*;

/// A mask to XOR with the base address. It leaves a prefix of random length unchanged, which produces nested, adjacent
/// and distant ranges.
fn xor_mask() -> impl Strategy<Value = u128> {
    (any::<u128>(), 0..64_u32).prop_map(|(bits, same)| bits >> same)
}

fn address(is_v4: bool, bits: u128) -> IpAddr {
    if is_v4 { Ipv4Addr::from_bits((bits >> 96) as u32).into() } else { Ipv6Addr::from_bits(bits).into() }
}

/// Returns the answer records and the scope prefix length for `client`.
fn resolve(view: &ZoneView, client: IpAddr) -> (Vec<String>, u8) {
    let (family, bytes) = match client {
        IpAddr::V4(client) => (1, client.octets().to_vec()),
        IpAddr::V6(client) => (2, client.octets().to_vec()),
    };
    let response = TestQuery::with_option(8, &subnet(family, bytes.len() as u8 * 8, &bytes)).send(view);
    // The last bytes of the packet are the client subnet option's scope and address.
    (response.answer(), response.0.packet[response.0.packet.len() - bytes.len() - 1])
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1_000, failure_persistence: None, ..ProptestConfig::default() })]

    /// Two clients within one scope get the same answer. Checks 100,000 IPv4 and IPv6 pairs against random operator
    /// mappings, latency measurements and GeoIP ranges.
    #[test]
    #[ignore = "runs by area"]
    fn clients_in_one_scope_get_same_answer(
        base in any::<u128>(),
        layers in
            prop::collection::vec(prop::collection::vec((any::<(bool, bool)>(), xor_mask(), 1..=64_u8), 0..20), 3),
        pairs in prop::collection::vec((any::<bool>(), xor_mask(), xor_mask()), 100),
    ) {
        let build_map = |(rule, layer): (usize, &Vec<_>)| {
            let range = |&((is_v4, is_far), mask, length): &((bool, bool), u128, u8)| {
                let (region, location) = if is_far { (RegionId(2), TOKYO) } else { (RegionId(1), PARIS) };
                let origin = [Origin::Mapped(region), Origin::Measured(region), Origin::Country(location)][rule];
                let length = if is_v4 { length.div_ceil(2) } else { length };
                AddressRange::from_network(Network::containing(address(is_v4, base ^ mask), length).unwrap(), origin)
            };
            Arc::new(PrefixMap::new(&layer.iter().map(range).collect::<Vec<_>>()))
        };
        let maps: Vec<_> = layers.iter().enumerate().map(build_map).collect();
        let view = ZoneView::new(zone(), regions(), &maps, RegionId(1)).unwrap();
        for (is_v4, first, second) in pairs {
            let (first, second) = (base ^ first, base ^ second);
            let (answer, scope) = resolve(&view, address(is_v4, first));
            let host_mask = u128::MAX.checked_shr(scope.into()).unwrap_or(0);
            let [first, second] = [first, first & !host_mask | second & host_mask].map(|bits| address(is_v4, bits));
            let origin = |address| view.select(address_bits(address)).origin;
            assert_eq!(origin(first), origin(second), "{first}/{scope}, {second}");
            assert_eq!(answer, resolve(&view, second).0, "{first}/{scope}, {second}");
        }
    }
}
