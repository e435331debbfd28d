//! Tests of responses for regions that have several members.

use super::*;

/// Regions with five members, each with one address of both families for the registry and for its name server.
fn full_regions(count: u8) -> Vec<Region> {
    let addresses = |region: u8, first: u8| -> Vec<IpAddr> {
        let of_member = |host: u8| {
            [IpAddr::from([10, 0, region, host]), IpAddr::from([0xfd00, 0, 0, 0, 0, 0, region.into(), host.into()])]
        };
        (first..first + 5).flat_map(of_member).collect()
    };
    let region = |id: u8| Region {
        addresses: addresses(id, 1),
        name_servers: addresses(id, 51),
        ..Region::new(RegionId(id.into()), RegionName::parse(&format!("region-{id}")).unwrap())
    };
    (1..=count).map(region).collect()
}

fn view_of(zone: Zone, region_count: u8) -> ZoneView {
    ZoneView::new(zone, full_regions(region_count), &[], RegionId(1)).unwrap()
}

#[test]
fn members_of_the_nearest_region_take_turns_in_being_first() {
    let view = view_of(Zone { regions_per_answer: 2, ..zone() }, 3);
    let mut leading = Vec::new();
    for id in 0..5 {
        let mut packet = TestQuery::default().packet();
        packet[1] = id;
        let answer = TestResponse::for_packet(&packet, "192.0.2.77", Transport::Udp, &view, &protection()).answer();
        assert_eq!(answer.len(), 10, "the limit counts regions, not members");
        assert!(answer[..5].iter().all(|record| record.starts_with("30 A 10.0.1.")), "{answer:?}");
        leading.push(answer[0].clone());
    }
    leading.sort();
    assert_eq!(leading, [1, 2, 3, 4, 5].map(|host| format!("30 A 10.0.1.{host}")));
}

#[test]
fn address_that_members_share_is_sent_once() {
    let mut regions = regions();
    regions[0].addresses = vec![IpAddr::from([192, 0, 2, 1]); 3];
    assert_eq!(TestQuery::default().send(&build_view(regions)).answer(), ["30 A 192.0.2.1"]);
}

#[test]
fn rotated_addresses_have_valid_signatures_and_fit_into_udp() {
    let keys = vec![DnssecKey::generate().0, DnssecKey::generate().0];
    let view = view_of(Zone { keys: keys.clone(), regions_per_answer: 3, ..zone() }, 3);
    for rtype in [Rtype::A, Rtype::AAAA] {
        assert_eq!(query_and_validate(&TestQuery::new(APEX, rtype), &view, &keys, 1_000_000), [format!("@ {rtype}")]);
    }
}

#[test]
fn each_region_has_one_name_server_even_if_the_glue_does_not_fit() {
    let view = view_of(zone(), 7);
    let response = TestQuery::new(APEX, Rtype::NS).send(&view);
    assert!(!response.header().tc());
    assert_eq!(response.answer().len(), 7);
    assert_eq!(TestQuery::new("region-2.ns.registry.example.com", Rtype::A).send(&view).answer().len(), 5);
}
