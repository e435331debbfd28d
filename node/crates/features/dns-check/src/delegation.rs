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
        let (mut faults, minor): (Vec<Fault>, Vec<Fault>) = faults.into_iter().partition(|fault| fault.is_serious);
        faults.extend(minor);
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
