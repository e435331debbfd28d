//! Checks the registry's name as a client meets it. A few nodes do so in the background, for the status and for
//! certificate orders, and every node does for `doctor`.

mod survey;

use std::net::IpAddr;
use std::sync::Arc;

use admin::Services;
use admin::types::{CheckResult, Finding, NameReport};
use dns::DnssecKey;
use dns_check::findings::{self, Member, Subject};
pub(crate) use dns_check::findings::{Outlook, is_public};
use dns_check::report::{self, Check, Report};
use dns_check::schedule::{POLL_INTERVAL, Schedule, Step};
use parking_lot::Mutex;
use runtime::clock::{self, Instant};
use state::view::Error;

use super::eligibility::{Cause, Exclusion};
use super::{DnsServer, probe};

/// What the checks have found out about one name.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NameState {
    pub(crate) outlook: Outlook,
    pub(crate) since: Instant,
    /// The name was confirmed after an earlier check could not confirm it.
    pub(crate) is_repaired: bool,
}

/// The result of one check.
#[derive(Clone)]
pub(crate) struct Checked {
    pub(crate) report: NameReport,
    /// A lookup of the registry's name would fail, and the resolver would remember that.
    pub(crate) is_unresolvable: bool,
    began: Instant,
}

#[derive(Default)]
pub(super) struct NameChecker {
    latest: Mutex<Option<Checked>>,
    states: Mutex<Vec<(String, NameState)>>,
    queries: Mutex<QuerySources>,
}

/// What the arriving queries show.
#[derive(Clone, Default)]
struct QuerySources {
    /// When another machine last sent one for a name of the zone.
    last_at: Option<Instant>,
    /// The resolvers of this machine.
    resolvers: Vec<IpAddr>,
    /// One of them has sent a query.
    has_resolver_queried: bool,
    /// A check has found a delegation, which resolvers may still have in their caches.
    was_delegated: bool,
}

fn find_state(states: &[(String, NameState)], name: &str) -> Option<NameState> {
    Some(states.iter().find(|(known, _)| known == name)?.1)
}

impl NameChecker {
    pub(super) fn record_query(&self, source: IpAddr) {
        let mut queries = self.queries.lock();
        queries.last_at = Some(clock::now());
        queries.has_resolver_queried |= queries.resolvers.contains(&source);
    }

    fn record_outlooks(&self, outlooks: Vec<(String, Outlook)>) {
        let mut states = self.states.lock();
        let next = |(name, outlook): (String, Outlook)| {
            let before = find_state(&states, &name);
            let is_repaired = outlook == Outlook::Confirmed && before.is_some();
            let new = NameState { outlook, since: clock::now(), is_repaired };
            (name, before.filter(|before| before.outlook == outlook).unwrap_or(new))
        };
        *states = outlooks.into_iter().map(next).collect();
    }
}

impl DnsServer {
    /// `None` if this node does not check the name.
    pub(crate) fn name_report(&self) -> Option<NameReport> {
        let Checked { report, began, .. } = self.0.name_checker.latest.lock().clone()?;
        Some(NameReport { age_ms: clock::elapsed_ms(began), ..report })
    }

    /// `None` until the name has been checked.
    pub(crate) fn name_state(&self, name: &str) -> Option<NameState> {
        find_state(&self.0.name_checker.states.lock(), name)
    }

    /// Checks the name now. `None` if the registry has none.
    pub(crate) async fn check_name(&self, services: &Services) -> Option<Checked> {
        Some(self.check_subject(&self.read_subject(services).ok()??).await)
    }

    async fn check_subject(&self, subject: &Subject) -> Checked {
        let checker = &self.0.name_checker;
        let began = clock::now();
        let survey = survey::run(subject, &checker.queries).await;
        checker.record_outlooks(findings::outlooks(subject, &survey));
        let checked = Checked {
            report: to_message(findings::report(subject, &survey)),
            is_unresolvable: findings::is_unresolvable(subject, &survey),
            began,
        };
        let mut latest = checker.latest.lock();
        if latest.as_ref().is_none_or(|latest| latest.began <= began) {
            *latest = Some(checked.clone());
        }
        checked
    }

    fn read_subject(&self, services: &Services) -> Result<Option<Subject>, Error> {
        let view = services.metadata.local_view()?;
        let names = view.dns_names()?;
        if names.is_empty() || tls::drill::is_active() || services.metadata.removal().is_some() {
            return Ok(None);
        }
        let mapped = view.dns_networks()?;
        let mut members = Vec::new();
        for region in self.zone_status(services)?.regions {
            members.extend(region.members.into_iter().map(|member| Member {
                id: member.id,
                region: region.name.to_string(),
                name: member.name.to_string(),
                port: probe::port(&member.public_url),
                registry: member.addresses.registry,
                servers: member.addresses.servers,
                is_mapped: mapped.iter().any(|(_, to)| *to == region.id),
                is_settled: !matches!(member.exclusion, Some(Exclusion::NotReady | Exclusion::Leaving)),
                is_withdrawn: matches!(
                    member.exclusion,
                    Some(Exclusion::NoAddress | Exclusion::Cordoned | Exclusion::Leaving)
                ),
                fails_probes: member.exclusion == Some(Exclusion::Unhealthy(Cause::ProbeFailed)),
            }));
        }
        // A DS record needs only the public key.
        let keys = Vec::from_iter(view.dns_keys()?.iter().map(|row| DnssecKey::new(&row.public, None)));
        let ds = |name: &str| keys.iter().filter_map(|key| key.ds_record(name)).collect();
        Ok(Some(Subject {
            zones: names.into_iter().map(|name| findings::zone(ds(&name), name, &members)).collect(),
            members,
            local: services.metadata.identity().member,
            checks_delegation: self.0.settings.checks_delegation,
            listen_port: self.listen().map(|address| address.port()),
        }))
    }

    pub(super) async fn watch_name(self, services: Arc<Services>) {
        let mut schedule = Schedule::default();
        loop {
            match schedule.next(self.read_subject(&services), services.metadata.quorum().is_leader, clock::now()) {
                Step::Wait => {}
                Step::Check(subject) => {
                    let findings = self.check_subject(subject).await.report.findings;
                    let has_fault = findings.iter().any(|finding| finding.result() > CheckResult::Ok);
                    schedule.record_check(has_fault, clock::now());
                }
                Step::Forget => {
                    self.0.name_checker.latest.lock().take();
                    self.0.name_checker.states.lock().clear();
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

fn to_message(Report { findings, delegated_members }: Report) -> NameReport {
    let convert = |report::Finding { check, result, member, region, message, hint }| {
        let check = match check {
            Check::Delegation => health::name::DELEGATION,
            Check::NameServer => health::name::NAME_SERVER,
            Check::Address => health::name::ADDRESS,
            Check::RegistryPort => health::name::REGISTRY_PORT,
        };
        let result = match result {
            report::CheckResult::Skipped => CheckResult::Skipped,
            report::CheckResult::Ok => CheckResult::Ok,
            report::CheckResult::Warning => CheckResult::Warning,
            report::CheckResult::Failed => CheckResult::Failed,
        };
        Finding {
            check: check.to_owned(),
            result: result.into(),
            peer: region,
            peer_member: member,
            message,
            hint,
            ..Finding::default()
        }
    };
    NameReport { findings: findings.into_iter().map(convert).collect(), delegated_members, age_ms: 0 }
}
