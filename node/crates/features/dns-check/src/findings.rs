//! Decides what the parent zone's answers and the probes mean for clients and for a CA. Does no I/O.

use std::net::{IpAddr, SocketAddr};

use domain::MemberId;
use itertools::Itertools as _;

use crate::delegation::{Assessment, Delegation, Server, Zone, is_private};
use crate::report::{Check, CheckResult, Finding, Report};

pub const DNS_PORT: u16 = 53;
/// Besides the leader, this many members check. Then each is checked by others, and the load on the parent zone does
/// not grow with the cluster.
const OBSERVERS: usize = 3;
const RECORDS_HINT: &str = "make the parent zone's records match `cluster-cli dns delegation`";

/// What is checked.
#[derive(PartialEq)]
pub struct Subject {
    /// Under the registry's name, and then under each former name.
    pub zones: Vec<Zone>,
    /// By region, oldest first.
    pub members: Vec<Member>,
    pub local: MemberId,
    pub checks_delegation: bool,
    /// Of this node's name server.
    pub listen_port: Option<u16>,
}

#[derive(PartialEq)]
pub struct Member {
    pub id: MemberId,
    pub region: String,
    pub name: String,
    /// The public addresses of its registry, and of its name server.
    pub registry: Vec<IpAddr>,
    pub servers: Vec<IpAddr>,
    /// Of its registry.
    pub port: Option<u16>,
    /// The operator has mapped networks to its region.
    pub is_mapped: bool,
    /// It neither joins nor leaves.
    pub is_settled: bool,
    /// It is a witness, is cordoned or leaves, and so gets no clients.
    pub is_withdrawn: bool,
    /// It is out of rotation, because it is healthy but `/healthz` fails at its address.
    pub fails_probes: bool,
}

/// What was found.
#[derive(Default)]
pub struct Survey {
    /// One for each zone.
    pub parents: Vec<Parent>,
    pub servers: Vec<Probe>,
    pub registries: Vec<Probe>,
    /// Why the machine's resolver gets no answer from this node's name server.
    pub own_failure: Option<String>,
    /// The machine's resolver finds the name servers without a delegation.
    pub is_forwarded: bool,
    /// Another machine has recently queried this node's name server.
    pub is_queried: bool,
}

pub enum Parent {
    NotNeeded(&'static str),
    NotFound(String),
    /// None of its servers answered, so a firewall may stop this machine's queries.
    Silent,
    Answered(Assessment),
}

pub struct Probe {
    pub member: MemberId,
    pub address: SocketAddr,
    pub over_tcp: bool,
    pub failure: Option<String>,
}

/// Whether a CA can validate a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outlook {
    Confirmed,
    /// The parent zone cannot be asked from here.
    Unknown,
    /// This node sees an obstacle that the CA may not have.
    Unlikely,
    /// The parent zone does not delegate the name to the cluster.
    Impossible,
}

/// A cluster is public if its oldest region is. `addresses` are those of each member's registry, in that order.
pub fn is_public<'a>(mut addresses: impl Iterator<Item = &'a [IpAddr]>) -> bool {
    addresses.find(|all| !all.is_empty()).is_some_and(|all| !all.iter().copied().all(is_private))
}

pub fn zone(ds: Vec<String>, name: String, members: &[Member]) -> Zone {
    let mut zone = Zone { name, ds, ..Zone::default() };
    for Member { region, registry, servers, is_settled, .. } in members {
        let server = |address: &IpAddr| Server { region: region.clone(), address: *address, is_required: *is_settled };
        zone.servers.extend(servers.iter().map(server));
        zone.addresses.extend(registry);
    }
    zone
}

impl Subject {
    fn serving(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| !member.registry.is_empty())
    }

    fn has_several_regions(&self) -> bool {
        !self.serving().map(|member| &member.region).all_equal()
    }

    /// The oldest members check, each in another region if there are several.
    pub(crate) fn is_observer(&self) -> bool {
        let distinct = self.serving().unique_by(|it| if self.has_several_regions() { &it.region } else { &it.name });
        distinct.take(OBSERVERS).any(|member| member.id == self.local)
    }

    /// Siblings are behind the same firewall or NAT, so other regions give the better result.
    fn should_report(&self, member: &Member) -> bool {
        let is_sibling = |own: &Member| own.id == self.local && own.id != member.id && own.region == member.region;
        !self.has_several_regions() || !self.members.iter().any(is_sibling)
    }

    /// Why the parent of a zone need not be asked, if so.
    pub fn reason_not_to_ask(&self, zone: &Zone) -> Option<&'static str> {
        if !self.checks_delegation {
            Some("dns.check_delegation is off")
        } else if zone.servers.is_empty() {
            Some("no member runs a name server")
        } else if !self.has_public_dns_port() {
            Some("the name servers are on loopback, and do not use port 53")
        } else {
            None
        }
    }

    /// False in a trial on one machine, where no resolver could use the name servers.
    pub fn has_public_dns_port(&self) -> bool {
        self.listen_port == Some(DNS_PORT) || self.zones[0].servers.iter().any(|server| !server.address.is_loopback())
    }
}

impl Parent {
    /// A resolver may ask any of the parent zone's servers, so the worst answer counts.
    pub fn from_answers(answers: impl Iterator<Item = Assessment>) -> Parent {
        let badness = |assessment: &Assessment| {
            let is_serious = assessment.faults.iter().any(|fault| fault.is_serious);
            (!matches!(assessment.delegation, Delegation::Cluster(_)), is_serious, assessment.faults.len())
        };
        answers.max_by_key(badness).map_or(Parent::Silent, Parent::Answered)
    }

    pub fn delegated(&self) -> &[IpAddr] {
        match self {
            Parent::Answered(Assessment { delegation: Delegation::Cluster(addresses), .. }) => addresses,
            _ => &[],
        }
    }
}

impl Member {
    fn is_delegated(&self, parent: &Parent) -> bool {
        self.servers.iter().any(|address| parent.delegated().contains(address))
    }

    fn finding(&self, check: Check, result: CheckResult, message: String, hint: &str) -> Finding {
        Finding { region: self.region.clone(), member: self.name.clone(), ..finding(check, result, message, hint) }
    }
}

impl Survey {
    fn has_other_server(&self, parent: &Parent) -> bool {
        let answers = |probe: &Probe| probe.failure.is_none() && !probe.over_tcp;
        self.servers.iter().any(|probe| answers(probe) && parent.delegated().contains(&probe.address.ip()))
    }

    /// A zone that is delegated to this node, and to no other that answers.
    pub fn zone_that_needs_this_node<'a>(&self, subject: &'a Subject) -> Option<&'a Zone> {
        let local = subject.members.iter().find(|member| member.id == subject.local)?;
        let mut zones = subject.zones.iter().zip(&self.parents);
        Some(zones.find(|(_, parent)| local.is_delegated(parent) && !self.has_other_server(parent))?.0)
    }

    fn is_served(&self, subject: &Subject, parent: &Parent) -> bool {
        let is_own = |member: &Member| member.id == subject.local && member.is_delegated(parent);
        self.has_other_server(parent) || (self.own_failure.is_none() && subject.members.iter().any(is_own))
    }
}

pub fn outlooks(subject: &Subject, survey: &Survey) -> Vec<(String, Outlook)> {
    let outlook = |zone: &Zone, parent: &Parent| match parent {
        Parent::Answered(Assessment { delegation, .. }) => match delegation {
            Delegation::Cluster(_) if survey.is_served(subject, parent) => Outlook::Confirmed,
            Delegation::Missing if survey.is_forwarded => Outlook::Confirmed,
            Delegation::Cluster(_) => Outlook::Unlikely,
            Delegation::Missing if zone.is_private() => Outlook::Unlikely,
            Delegation::Missing | Delegation::Broken | Delegation::External => Outlook::Impossible,
        },
        // The parent zone exists, but only an arriving query suggests that it delegates the name.
        Parent::Silent if !survey.is_queried => Outlook::Unlikely,
        Parent::NotNeeded(_) | Parent::NotFound(_) | Parent::Silent => Outlook::Unknown,
    };
    subject.zones.iter().zip(&survey.parents).map(|(zone, it)| (zone.name.clone(), outlook(zone, it))).collect()
}

pub fn is_unresolvable(subject: &Subject, survey: &Survey) -> bool {
    let parent @ Parent::Answered(Assessment { delegation, .. }) = &survey.parents[0] else { return false };
    match delegation {
        Delegation::Cluster(_) => !survey.is_served(subject, parent),
        Delegation::Missing => !survey.is_forwarded && !subject.zones[0].is_private(),
        Delegation::Broken => true,
        Delegation::External => false,
    }
}

/// The findings about the registry's name. Former names are on their way out, and raise none.
pub fn report(subject: &Subject, survey: &Survey) -> Report {
    let is_public = is_public(subject.members.iter().map(|member| &member.registry[..]));
    let mut report = Report { findings: vec![delegation(subject, survey)], ..Report::default() };
    for member in &subject.members {
        let probed = [name_server(subject, survey, member), registry_port(survey, member)];
        report.findings.extend(probed.into_iter().flatten().filter(|_| subject.should_report(member)));
        report.findings.extend(private_address(member).filter(|_| is_public));
        report.delegated_members.extend(member.is_delegated(&survey.parents[0]).then(|| member.name.clone()));
    }
    report
}

fn finding(check: Check, result: CheckResult, message: String, hint: &str) -> Finding {
    Finding { check, result, message, hint: hint.to_owned(), region: String::new(), member: String::new() }
}

fn delegation(subject: &Subject, survey: &Survey) -> Finding {
    let zone @ Zone { name, .. } = &subject.zones[0];
    let skipped = |reason: &str| finding(Check::Delegation, CheckResult::Skipped, format!("{name}: {reason}"), "");
    let passed = |text: &str| finding(Check::Delegation, CheckResult::Ok, format!("{name} {text}"), "");
    let Assessment { delegation, faults } = match &survey.parents[0] {
        Parent::NotNeeded(reason) => return skipped(reason),
        Parent::NotFound(reason) => return skipped(&format!("cannot find the parent zone: {reason}")),
        Parent::Silent => return skipped("no server of the parent zone answers this machine"),
        Parent::Answered(assessment) => assessment,
    };
    match (delegation, faults.first()) {
        (Delegation::Missing, _) if survey.is_forwarded => passed("is not delegated, but the resolver forwards it"),
        (Delegation::Missing, _) if zone.is_private() => {
            skipped("not delegated, which a private registry may not need")
        }
        (Delegation::Cluster(addresses), None) => passed(&format!("is delegated to {}", addresses.iter().join(", "))),
        (_, None) => passed("is served by another DNS service"),
        (_, Some(worst)) => {
            // The most serious fault often explains the others, and `cluster-cli dns check` lists them all.
            let peers = faults.iter().filter(|fault| fault.is_serious == worst.is_serious);
            let message = peers.take(4).map(|fault| &fault.message).join("; ");
            let result = if worst.is_serious { CheckResult::Failed } else { CheckResult::Warning };
            finding(Check::Delegation, result, message, RECORDS_HINT)
        }
    }
}

fn name_server(subject: &Subject, survey: &Survey, member: &Member) -> Option<Finding> {
    let hint = "open port 53 of that machine to everyone, for UDP and TCP";
    let parent = &survey.parents[0];
    if member.id == subject.local {
        let message = format!("its name server gets no queries, and a lookup fails ({})", survey.own_failure.as_ref()?);
        return Some(member.finding(Check::NameServer, CheckResult::Failed, message, hint));
    }
    let probes = survey.servers.iter().filter(|probe| probe.member == member.id).collect_vec();
    let Some((probe, failure)) = probes.iter().find_map(|probe| Some((probe, probe.failure.as_ref()?))) else {
        let addresses = probes.iter().map(|probe| probe.address).unique().join(", ");
        let message = format!("{addresses} answers over UDP and TCP");
        let result = passed(probes.len() / 2, &member.servers)?;
        return Some(member.finding(Check::NameServer, result, message, ""));
    };
    let transport = if probe.over_tcp { "TCP" } else { "UDP" };
    let message = format!("its name server at {} fails over {transport}: {failure}", probe.address);
    let is_unused = match parent {
        Parent::Answered(Assessment { delegation: Delegation::External, .. }) => true,
        _ => subject.listen_port != Some(DNS_PORT) && !member.is_delegated(parent),
    };
    let may_be_blocked_here = matches!(parent, Parent::Silent) && !is_private(probe.address.ip());
    Some(if is_unused || may_be_blocked_here {
        member.finding(Check::NameServer, CheckResult::Skipped, message, "")
    } else {
        member.finding(Check::NameServer, CheckResult::Failed, message, hint)
    })
}

fn private_address(member: &Member) -> Option<Finding> {
    let registry = member.registry.iter().filter(|_| !member.is_withdrawn);
    let address = registry.chain(&member.servers).find(|address| is_private(**address))?;
    let message = format!("{address} is a private address, which clients on the Internet cannot reach");
    let hint = "repeat `cluster-cli join` there with --public-address, or set its dns.addresses. If the region serves \
                a private network, declare that with `cluster-cli dns map`";
    (!member.is_mapped).then(|| member.finding(Check::Address, CheckResult::Failed, message, hint))
}

fn registry_port(survey: &Survey, member: &Member) -> Option<Finding> {
    let probes = survey.registries.iter().filter(|probe| probe.member == member.id).collect_vec();
    let failed = |message, hint: &str| Some(member.finding(Check::RegistryPort, CheckResult::Failed, message, hint));
    if let Some((address, failure)) = probes.iter().find_map(|probe| Some((probe.address, probe.failure.as_ref()?))) {
        let hint = format!("open TCP port {} of that machine to clients and the other regions", address.port());
        return failed(format!("clients cannot connect to {address}: {failure}"), &hint);
    }
    if member.fails_probes {
        let message = format!("/healthz fails at {}", member.registry.iter().join(", "));
        return failed(message, "check the firewall or proxy in front of it, and its dns.addresses");
    }
    let message = format!("{} accepts connections", probes.iter().map(|probe| probe.address).join(", "));
    Some(member.finding(Check::RegistryPort, passed(probes.len(), &member.registry)?, message, ""))
}

/// A node that has no route to some of the addresses must not overrule one that finds a fault there.
fn passed(probed: usize, addresses: &[IpAddr]) -> Option<CheckResult> {
    (probed > 0).then_some(if probed == addresses.len() { CheckResult::Ok } else { CheckResult::Skipped })
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::Fault;

    pub(crate) const PUBLIC: [[u8; 4]; 2] = [[192, 0, 2, 1], [192, 0, 2, 2]];
    const PRIVATE: [[u8; 4]; 2] = [[10, 0, 0, 1], [10, 0, 0, 2]];

    /// The members m1 and m2. The first one checks.
    pub(crate) fn subject(addresses: [[u8; 4]; 2]) -> Subject {
        let member = |(id, address): (u32, [u8; 4])| Member {
            id: MemberId(id),
            region: format!("m{id}"),
            name: format!("m{id}"),
            registry: vec![address.into()],
            servers: vec![address.into()],
            port: Some(443),
            is_mapped: false,
            is_settled: true,
            is_withdrawn: false,
            fails_probes: false,
        };
        let members: Vec<Member> = (1..).zip(addresses).map(member).collect();
        let zones = vec![zone(Vec::new(), "r.test".to_owned(), &members)];
        Subject { zones, members, local: MemberId(1), checks_delegation: true, listen_port: Some(DNS_PORT) }
    }

    fn answered(delegation: Delegation) -> Survey {
        let is_faulty = matches!(delegation, Delegation::Missing | Delegation::Broken);
        let faults = Vec::from_iter(is_faulty.then(|| Fault { is_serious: true, message: String::new() }));
        Survey { parents: vec![Parent::Answered(Assessment { delegation, faults })], ..Survey::default() }
    }

    fn second_server(failure: Option<&str>) -> Vec<Probe> {
        let failure = failure.map(str::to_owned);
        vec![Probe { member: MemberId(2), address: (PUBLIC[1], DNS_PORT).into(), over_tcp: false, failure }]
    }

    fn failed(subject: &Subject, survey: &Survey) -> Vec<String> {
        let found = report(subject, survey)
            .findings
            .into_iter()
            .filter(|it| matches!(it.result, CheckResult::Warning | CheckResult::Failed));
        found.map(|finding| format!("{:?} {}", finding.check, finding.member)).collect()
    }

    #[test]
    fn missing_delegation_fails_unless_the_registry_is_private_or_forwarded() {
        let missing = || answered(Delegation::Missing);
        assert_eq!(failed(&subject(PUBLIC), &missing()), ["Delegation "]);
        assert_eq!(failed(&subject(PRIVATE), &missing()), [""; 0]);
        assert_eq!(failed(&subject(PUBLIC), &Survey { is_forwarded: true, ..missing() }), [""; 0]);
    }

    #[test]
    fn silent_name_server_fails_unless_this_machine_reaches_no_server_at_all() {
        let servers = || second_server(Some("timed out"));
        let closed = Survey { servers: servers(), ..answered(Delegation::Cluster(vec![PUBLIC[1].into()])) };
        assert_eq!(failed(&subject(PUBLIC), &closed), ["NameServer m2"]);
        let firewalled = Survey { parents: vec![Parent::Silent], servers: servers(), ..Survey::default() };
        assert_eq!(failed(&subject(PUBLIC), &firewalled), [""; 0]);
    }

    #[test]
    fn private_address_fails_in_a_public_cluster_unless_networks_are_mapped_to_it() {
        let survey = answered(Delegation::External);
        let mut mixed = subject([PUBLIC[0], PRIVATE[1]]);
        assert_eq!(failed(&mixed, &survey), ["Address m2"]);
        mixed.members[1].is_mapped = true;
        assert_eq!(failed(&mixed, &survey), [""; 0]);
        assert_eq!(failed(&subject([PRIVATE[0], PUBLIC[1]]), &survey), [""; 0]);
    }

    #[test]
    fn witness_needs_no_public_address_unless_it_is_a_name_server() {
        let mut mixed = subject([PUBLIC[0], PRIVATE[1]]);
        mixed.members[1].is_withdrawn = true;
        assert_eq!(failed(&mixed, &answered(Delegation::External)), ["Address m2"]);
        mixed.members[1].servers.clear();
        assert_eq!(failed(&mixed, &answered(Delegation::External)), [""; 0]);
    }

    #[test]
    fn order_waits_for_a_query_if_the_parent_zone_is_out_of_reach() {
        let outlook = |is_queried| {
            outlooks(&subject(PUBLIC), &Survey { parents: vec![Parent::Silent], is_queried, ..Survey::default() })[0].1
        };
        assert_eq!([false, true].map(outlook), [Outlook::Unlikely, Outlook::Unknown]);
    }

    #[test]
    fn name_is_confirmed_once_a_delegated_server_answers() {
        let outlook = |survey: Survey| outlooks(&subject(PUBLIC), &survey)[0].1;
        let delegated_to = |index: usize| answered(Delegation::Cluster(vec![PUBLIC[index].into()]));
        assert_eq!(outlook(answered(Delegation::Broken)), Outlook::Impossible);
        assert_eq!(outlook(Survey { servers: second_server(None), ..delegated_to(1) }), Outlook::Confirmed);
        assert_eq!(outlook(Survey { servers: second_server(Some("refused")), ..delegated_to(1) }), Outlook::Unlikely);
        assert_eq!(outlook(delegated_to(0)), Outlook::Confirmed);
        assert_eq!(outlook(Survey { own_failure: Some(String::new()), ..delegated_to(0) }), Outlook::Unlikely);
    }
}
