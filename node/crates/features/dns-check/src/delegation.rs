//! Compares a referral with the cluster's name servers. Does no I/O.
//!
//! The comparison is by address, because the parent zone may give the servers other names.

use std::net::IpAddr;

use itertools::Itertools as _;

use crate::parent::{Referral, is_within};
use crate::record::{Record, delegation_records};

/// What the cluster serves.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Zone {
    /// In lower case.
    pub name: String,
    pub servers: Vec<Server>,
    /// The registry addresses of all members.
    pub addresses: Vec<IpAddr>,
    /// The data of the DS record of each key that signs.
    pub ds: Vec<String>,
}

/// One address of a member's name server.
#[derive(Clone, Debug, PartialEq)]
pub struct Server {
    pub region: String,
    pub address: IpAddr,
    /// False while its member joins or leaves. The parent zone may then have its records or not.
    pub is_required: bool,
}

/// Where the parent zone sends resolvers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Delegation {
    /// To these name servers of the cluster.
    Cluster(Vec<IpAddr>),
    /// Nowhere: it has no records for the name.
    Missing,
    /// To servers that cannot answer for the name.
    Broken,
    /// Another DNS service answers for the name.
    External,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// Lookups fail or are delayed, now or as soon as one region is down.
    pub is_serious: bool,
    pub message: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assessment {
    pub delegation: Delegation,
    /// The most serious first.
    pub faults: Vec<Fault>,
}

/// True for an address that the Internet does not route.
pub fn is_private(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_private() || matches!(address.octets(), [100, 64..128, ..] | [127, ..]),
        IpAddr::V6(address) => address.is_unique_local() || address.is_loopback(),
    }
}

fn serious(message: String) -> Fault {
    Fault { is_serious: true, message }
}

fn minor(message: String) -> Fault {
    Fault { is_serious: false, message }
}

impl Zone {
    /// True if only resolvers in a private network can reach the name servers.
    pub fn is_private(&self) -> bool {
        self.servers.iter().all(|server| is_private(server.address))
    }

    pub fn assess(&self, referral: &Referral) -> Assessment {
        let name = &self.name;
        let listed: Vec<IpAddr> = referral.records.iter().filter_map(|record| record.data.parse().ok()).collect();
        let (delegated, omitted): (Vec<&Server>, Vec<&Server>) =
            self.servers.iter().partition(|server| listed.contains(&server.address));
        let is_registry = referral.addresses.iter().any(|address| self.addresses.contains(address));
        if delegated.is_empty() && !referral.addresses.is_empty() && (is_registry || !referral.is_wildcard) {
            let addresses = referral.addresses.iter().join(", ");
            let fault = minor(format!("{name} is not delegated, and leads to {addresses}, which no member has"));
            let faults = Vec::from_iter((!is_registry).then_some(fault));
            return Assessment { delegation: Delegation::External, faults };
        }
        let required = omitted.iter().filter(|server| server.is_required);
        let regions: Vec<&str> = delegated.iter().map(|server| server.region.as_str()).unique().collect();
        let mut faults = Vec::new();
        let mut delegation = Delegation::Cluster(delegated.iter().map(|server| server.address).collect());
        match regions[..] {
            [] => {
                delegation = if referral.records.is_empty() { Delegation::Missing } else { Delegation::Broken };
                faults.push(serious(format!("{name} is not delegated to the cluster, so clients cannot find it")));
            }
            [only] if required.clone().any(|server| server.region != only) => {
                let others = required.clone().map(|server| &server.region).filter(|it| *it != only).unique().join(", ");
                let effect = format!("so it stops resolving if {only} fails");
                faults.push(serious(format!("{name} is delegated only to {only} and not to {others}, {effect}")));
            }
            _ => {}
        }
        if !referral.ds.is_empty() && !self.ds.iter().any(|ds| referral.ds.contains(ds)) {
            delegation = Delegation::Broken;
            let message = "no DS record matches `cluster-cli dns ds`: validating resolvers will fail";
            faults.push(serious(message.to_owned()));
        }
        let required: Vec<_> = required.map(|server| (server.region.as_str(), server.address.to_string())).collect();
        let missing = delegation_records(name, &required);
        faults.extend(self.unexpected_records(referral, &missing));
        let is_absent = |line: &String| referral.records.iter().all(|record| record.describe() != *line);
        let missing = missing.iter().map(Record::describe).filter(is_absent);
        faults.extend(missing.map(|line| minor(format!("missing record {line}"))));
        faults.sort_by_key(|fault| !fault.is_serious);
        Assessment { delegation, faults }
    }

    /// The records that lead to no name server of the cluster. A server outside the zone may be a proxy for them.
    fn unexpected_records(&self, referral: &Referral, missing: &[Record]) -> Vec<Fault> {
        let fault = |record: &Record| {
            let is_server = record.kind == "NS";
            let host = if is_server { record.data.trim_end_matches('.') } else { &record.name };
            let is_expected = if is_server {
                referral.records.iter().chain(missing).any(|other| other.kind != "NS" && other.name == host)
            } else {
                self.servers.iter().any(|server| record.data.parse() == Ok(server.address))
            };
            let message = format!("unexpected record {}", record.describe());
            (!is_expected).then(|| Fault { is_serious: is_within(host, &self.name), message })
        };
        referral.records.iter().filter_map(fault).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
}
