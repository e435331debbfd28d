//! Tests changes to the DNS zone.

use domain::{MemberId, Network, RegionId};

use super::fixture::{Fixture, admit};
use crate::command::{Command, DnsChange, DnsKey, ZoneSettings};
use crate::outcome::{InvalidCommand, LimitKind, Refusal};
use crate::rows::DnsMember;

fn set_zone(name: &str) -> Command {
    Command::Dns(DnsChange::SetZone(Some(ZoneSettings {
        name: name.to_owned(),
        ttl_s: 100_000,
        ..ZoneSettings::default()
    })))
}

fn set_addresses(member: u32, addresses: &[&str]) -> Command {
    let registry = addresses.iter().map(|address| address.parse().unwrap()).collect();
    Command::Dns(DnsChange::SetAddresses { member: MemberId(member), registry, servers: Vec::new() })
}

fn map_networks(networks: &[&str], region: Option<u32>) -> Command {
    let networks = networks.iter().map(|network| network.parse().unwrap()).collect();
    Command::Dns(DnsChange::MapNetworks { networks, region: region.map(RegionId) })
}

fn set_txt(name: &str, records: &[&str]) -> Command {
    Command::Dns(DnsChange::SetTxt {
        name: name.to_owned(),
        records: records.iter().map(|text| (*text).to_owned()).collect(),
    })
}

#[test]
fn every_record_change_bumps_serial() {
    let mut fixture = Fixture::one_region();
    fixture.run_ok(set_addresses(1, &["192.0.2.1"]));
    assert_eq!(fixture.view().dns_zone().unwrap(), None, "no zone is configured yet");
    fixture.run_ok(set_zone("registry.example.com"));
    let mut before = fixture.view().dns_zone().unwrap().unwrap();
    assert_eq!((before.settings.name.as_str(), before.settings.ttl_s), ("registry.example.com", 86_400));
    for change in [
        set_addresses(1, &["192.0.2.2"]),
        map_networks(&["10.0.0.0/8"], Some(1)),
        map_networks(&["10.0.0.0/8"], None),
        set_txt("_a", &["b"]),
    ] {
        fixture.run_ok(change.clone());
        let after = fixture.view().dns_zone().unwrap().unwrap();
        assert!(after.changed > before.changed && after.settings == before.settings, "{change:?}");
        before = after;
    }
    fixture.run_ok(Command::Dns(DnsChange::SetZone(None)));
    assert_eq!(fixture.view().dns_zone().unwrap(), None);
}

#[test]
fn replaced_name_is_served_until_it_is_removed() {
    let mut fixture = Fixture::one_region();
    let mut names_after = |command| {
        fixture.run_ok(command);
        fixture.view().dns_names().unwrap()
    };
    let remove = |name: &str| Command::Dns(DnsChange::RemoveFormerName(name.to_owned()));
    assert_eq!(names_after(set_zone("A.test")), ["a.test"]);
    assert_eq!(names_after(set_zone("a.test")), ["a.test"]);
    assert_eq!(names_after(set_zone("b.test")), ["b.test", "a.test"]);
    assert_eq!(names_after(set_zone("c.test")), ["c.test", "a.test", "b.test"]);
    assert_eq!(names_after(set_zone("a.test")), ["a.test", "b.test", "c.test"]);
    assert_eq!(names_after(remove("a.test")), ["a.test", "b.test", "c.test"]);
    assert_eq!(names_after(remove("B.test")), ["a.test", "c.test"]);
    assert_eq!(names_after(Command::Dns(DnsChange::SetZone(None))), [""; 0]);
}

#[test]
fn rename_is_refused_instead_of_dropping_a_former_name() {
    let mut fixture = Fixture::one_region();
    for number in 0..9 {
        fixture.run_ok(set_zone(&format!("{number}.test")));
    }
    let too_many = InvalidCommand::TooMany { kind: LimitKind::DnsFormerNames, given: 9, allowed: 8 };
    assert_eq!(fixture.run_refused(set_zone("9.test")), Refusal::Invalid(too_many));
}

#[test]
fn level_18_keeps_no_former_name() {
    let mut fixture = Fixture::initialized_at(18);
    fixture.run_ok(set_zone("a.test"));
    fixture.run_ok(set_zone("b.test"));
    assert_eq!(fixture.view().dns_names().unwrap(), ["b.test"]);
}

#[test]
fn mappings_and_txt_records_can_be_set_and_removed() {
    let mut fixture = Fixture::one_region();
    fixture.run_ok(map_networks(&["10.0.0.0/8", "2001:db8::/32"], Some(1)));
    fixture.run_ok(map_networks(&["2001:db8::/32"], None));
    let networks: Vec<(Network, RegionId)> = fixture.view().dns_networks().unwrap();
    assert_eq!(networks, [("10.0.0.0/8".parse().unwrap(), RegionId(1))]);
    fixture.run_ok(set_txt("_ACME-challenge", &["one", "two"]));
    let records = vec![("_acme-challenge".to_owned(), vec!["one".to_owned(), "two".to_owned()])];
    assert_eq!(fixture.view().dns_txt_records().unwrap(), records);
    fixture.run_ok(set_txt("_acme-challenge", &[]));
    assert!(fixture.view().dns_txt_records().unwrap().is_empty());
}

#[test]
fn removed_region_has_no_addresses() {
    let mut fixture = Fixture::one_region();
    fixture.run_ok(admit("b", None, 2));
    fixture.run_ok(set_addresses(2, &["192.0.2.2"]));
    assert_eq!(fixture.view().dns_member(MemberId(2)).unwrap().registry.len(), 1);
    fixture.run_ok(Command::RemoveMember { member: MemberId(2), force: true });
    assert_eq!(fixture.view().dns_member(MemberId(2)).unwrap(), DnsMember::default());
    assert_eq!(
        fixture.run_refused(set_addresses(2, &["192.0.2.2"])),
        InvalidCommand::UnknownRegion(RegionId(2)).into()
    );
}

#[test]
fn invalid_names_and_excess_records_are_refused() {
    let mut fixture = Fixture::one_region();
    for name in ["", ".", "a..b", "with space", &"a".repeat(64), &"abc.".repeat(70)] {
        assert_eq!(fixture.run_refused(set_zone(name)), InvalidCommand::DnsName.into(), "{name}");
    }
    let too_many = |kind, given: u64, allowed| Refusal::from(InvalidCommand::TooMany { kind, given, allowed });
    assert_eq!(fixture.run_refused(set_addresses(1, &["192.0.2.1"; 17])), too_many(LimitKind::DnsAddresses, 17, 16));
    let long = "t".repeat(501);
    assert_eq!(fixture.run_refused(set_txt("a", &[&long, &long])), too_many(LimitKind::DnsTxtBytes, 1002, 1000));
    for number in 0..100 {
        fixture.run_ok(set_txt(&format!("t{number}"), &["text"]));
    }
    assert_eq!(fixture.run_refused(set_txt("another", &["text"])), too_many(LimitKind::DnsTxtRecords, 101, 100));
    fixture.run_ok(set_txt("t0", &["it may change"]));
    fixture.run_ok(set_txt("never-there", &[]));
    fixture.run_ok(set_zone("registry.example.com"));
    assert_eq!(fixture.run_refused(set_txt(&("a.".repeat(120) + "a"), &["text"])), InvalidCommand::DnsName.into());
}

#[test]
fn stale_reseal_is_ignored() {
    let mut fixture = Fixture::one_region();
    let key = |tag, sealed| DnsKey { tag, public: vec![1], sealed: vec![sealed] };
    let reseal = |before, sealed| DnsChange::ResealKey { before: vec![before], sealed: vec![sealed] };
    fixture.run_ok(Command::Dns(DnsChange::AddKey(key(1, 10))));
    fixture.run_ok(Command::Dns(DnsChange::AddKey(key(2, 20))));
    let too_many = InvalidCommand::TooMany { kind: LimitKind::DnsKeys, given: 3, allowed: 2 };
    assert_eq!(fixture.run_refused(Command::Dns(DnsChange::AddKey(key(3, 30)))), too_many.into());
    for change in [reseal(20, 21), reseal(20, 22), DnsChange::RemoveKey { tag: 1 }, reseal(10, 11)] {
        fixture.run_ok(Command::Dns(change));
    }
    assert_eq!(fixture.view().dns_keys().unwrap(), [key(2, 21)]);
}
