//! Tests how a referral is compared with the cluster's name servers.

use dns_check::{Assessment, Delegation, Record, Referral, Server, Zone};

const REGIONS: [&str; 3] = ["paris", "virginia", "tokyo"];

/// The regions have the addresses 192.0.2.1 to 192.0.2.3.
fn zone() -> Zone {
    let server = |(number, region): (u8, &str)| Server {
        region: region.to_owned(),
        address: [192, 0, 2, number].into(),
        is_required: true,
    };
    let servers: Vec<Server> = (1..).zip(REGIONS).map(server).collect();
    let addresses = servers.iter().map(|server| server.address).collect();
    Zone { name: "r.test".to_owned(), servers, addresses, ds: Vec::new() }
}

/// Each entry is the name of a server and, unless it has no glue, the last byte of its address.
fn referral(servers: &[(&str, Option<u8>)]) -> Referral {
    let mut records = Vec::new();
    for (host, number) in servers {
        records.push(Record::new("r.test", 0, "NS", &format!("{host}.")));
        records.extend(number.map(|number| Record::address(host, 0, &format!("192.0.2.{number}"))));
    }
    Referral { records, ..Referral::default() }
}

const PARIS: (&str, Option<u8>) = ("paris.ns.r.test", Some(1));
const VIRGINIA: (&str, Option<u8>) = ("virginia.ns.r.test", Some(2));
const TOKYO: (&str, Option<u8>) = ("tokyo.ns.r.test", Some(3));

fn faults(zone: &Zone, referral: &Referral) -> Vec<(bool, String)> {
    zone.assess(referral).faults.into_iter().map(|fault| (fault.is_serious, fault.message)).collect()
}

#[test]
fn complete_delegation_has_no_fault_under_any_server_names() {
    assert_eq!(faults(&zone(), &referral(&[PARIS, VIRGINIA, TOKYO])), []);
    assert_eq!(faults(&zone(), &referral(&[("a.test", Some(1)), ("b.test", Some(2)), ("c.test", Some(3))])), []);
}

#[test]
fn delegation_to_one_of_several_regions_is_serious() {
    let found = faults(&zone(), &referral(&[PARIS]));
    assert!(found[0].0 && found[0].1.contains("only to paris"), "{found:?}");
    assert_eq!(found.len(), 5);
    let expected = ["r.test. NS tokyo.ns.r.test.", "tokyo.ns.r.test. A 192.0.2.3"];
    let expected = expected.map(|record| (false, format!("missing record {record}")));
    assert_eq!(faults(&zone(), &referral(&[PARIS, VIRGINIA])), expected);
}

#[test]
fn joining_or_leaving_member_may_have_records_or_not() {
    let mut zone = zone();
    zone.servers[1..].iter_mut().for_each(|server| server.is_required = false);
    assert_eq!(faults(&zone, &referral(&[PARIS, TOKYO])), []);
    assert_eq!(faults(&zone, &referral(&[PARIS])), []);
}

#[test]
fn stale_records_are_serious() {
    for (server, record) in [
        (("tokyo.ns.r.test", Some(9)), "tokyo.ns.r.test. A 192.0.2.9"),
        (("oslo.ns.r.test", None), "r.test. NS oslo.ns.r.test."),
    ] {
        let found = faults(&zone(), &referral(&[PARIS, VIRGINIA, server]));
        assert_eq!(found[0], (true, format!("unexpected record {record}")));
    }
}

#[test]
fn name_is_delegated_once_a_server_has_its_address() {
    let delegation = |servers: &[_]| zone().assess(&referral(servers)).delegation;
    assert_eq!(delegation(&[]), Delegation::Missing);
    assert_eq!(delegation(&[(PARIS.0, None)]), Delegation::Broken);
    assert_eq!(delegation(&[(PARIS.0, None), TOKYO]), Delegation::Cluster(vec![[192, 0, 2, 3].into()]));
}

#[test]
fn ds_record_without_a_key_breaks_the_delegation() {
    let signed = Referral { ds: vec!["1 13 2 ab".to_owned()], ..referral(&[PARIS, VIRGINIA, TOKYO]) };
    assert_eq!(zone().assess(&signed).delegation, Delegation::Broken);
    assert_eq!(faults(&Zone { ds: signed.ds.clone(), ..zone() }, &signed), []);
}

#[test]
fn wildcard_of_the_parent_zone_does_not_hide_a_missing_delegation() {
    let wildcard = Referral { addresses: vec![[192, 0, 2, 80].into()], is_wildcard: true, ..Referral::default() };
    assert_eq!(zone().assess(&wildcard).delegation, Delegation::Missing);
}

#[test]
fn other_dns_service_is_harmless_if_it_leads_to_a_member() {
    let external = |number| Referral {
        addresses: vec![[192, 0, 2, number].into()],
        ..referral(&[("ns.provider.test", Some(53))])
    };
    assert_eq!(zone().assess(&external(2)), Assessment { delegation: Delegation::External, faults: Vec::new() });
    assert!(matches!(&faults(&zone(), &external(9))[..], [(false, message)] if message.contains("192.0.2.9")));
}
