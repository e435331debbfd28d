//! Measures the round-trip times to this member's clients, resolvers and peers. The results are kept in memory, and
//! other nodes fetch them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use admin::Services;
use dns::{ResolverNews, RttByNetwork, RttTracker};
use domain::{MemberId, Network, RegionId};
use itertools::Itertools as _;
use parking_lot::Mutex;
use runtime::clock::{self, Instant};
use runtime::random;
use tls::tcp_info::clients;

use super::DnsServer;
use super::status::RegionStatus;

/// A resolver's sample is published at the next tick, because its clients are waiting for a better answer.
const TICK: Duration = Duration::from_millis(250);
const TICKS_PER_SAMPLE: u64 = 8;
const TICKS_PER_REPORT: u64 = 40;
/// The lowest round trip to a region rises by a millisecond after this many ticks, so that it follows a new route.
const TICKS_PER_RISE: u64 = 240;
/// A restart loses a member's samples, and resolvers may avoid its name server for 15 minutes afterwards. So its peers
/// keep the missing samples for this long, and return them to it.
const LAPSED_AGE_MAX: Duration = Duration::from_hours(1);
const LAPSED_MAX: usize = 20_000;

/// The round-trip times measured by one member.
#[derive(Clone, Debug, Default)]
pub(crate) struct Report {
    /// Changes with the measurements. 0 until a report is complete.
    pub(crate) version: u64,
    pub(crate) times: RttByNetwork,
    pub(crate) regions: BTreeMap<RegionId, u32>,
    /// The times that only earlier reports had, and until when they count.
    pub(super) lapsed: Option<(RttByNetwork, Instant)>,
}

impl Report {
    /// The current times, and then those that have lapsed.
    pub(crate) fn all_times(&self, now: Instant) -> impl Iterator<Item = (&Network, &u32)> {
        self.times.iter().chain(self.lapsed_times(now).into_iter().flatten())
    }

    fn lapsed_times(&self, now: Instant) -> Option<&RttByNetwork> {
        self.lapsed.as_ref().filter(|(_, until)| now < *until).map(|(times, _)| times)
    }

    /// Keeps the times that the `previous` report of the same member had, and this one lacks.
    pub(super) fn following(self, previous: &Report, now: Instant) -> Report {
        let earlier = previous.all_times(now);
        let missing = earlier.filter(|(network, _)| !self.times.contains_key(network));
        let lapsed: RttByNetwork = missing.take(LAPSED_MAX).map(|(network, ms)| (*network, *ms)).collect();
        let has_lost_more = previous.times.keys().any(|network| !self.times.contains_key(network));
        let until = if has_lost_more { Some(now + LAPSED_AGE_MAX) } else { previous.lapsed.as_ref().map(|it| it.1) };
        Report { lapsed: until.map(|until| (lapsed, until)), ..self }
    }
}

/// The last report of each member.
#[derive(Debug, Default)]
pub(crate) struct Reports(Mutex<BTreeMap<MemberId, Arc<Report>>>);

impl Reports {
    pub(crate) fn all(&self) -> BTreeMap<MemberId, Arc<Report>> {
        self.0.lock().clone()
    }

    /// The round-trip times of a region, from the reports of all its members.
    pub(super) fn merged(&self, region: &RegionStatus) -> RttByNetwork {
        let all = self.all();
        let mut tables = Vec::new();
        for report in region.members.iter().filter_map(|member| all.get(&member.id)) {
            tables.push(&report.times);
            tables.extend(report.lapsed_times(clock::now()));
        }
        dns::merge_rtts(tables)
    }

    /// The round-trip time between a region and a client's network.
    pub(crate) fn round_trip_ms(&self, region: &RegionStatus, client: IpAddr) -> Option<u32> {
        self.merged(region).get(&dns::rtt_network(client)).copied()
    }

    /// The round-trip times from a region to the others.
    pub(super) fn between_regions(&self, region: &RegionStatus) -> BTreeMap<RegionId, u32> {
        let all = self.all();
        let reports = region.members.iter().filter_map(|member| all.get(&member.id));
        reports.flat_map(|report| report.regions.clone()).into_grouping_map().min().into_iter().collect()
    }

    /// Adds a member's latest samples ahead of its next report. Returns whether any was new.
    pub(super) fn add_news(&self, member: MemberId, news: &[ResolverNews]) -> bool {
        let mut all = self.0.lock();
        let report = all.entry(member).or_default();
        let unknown = news.iter().filter(|(network, _)| !report.times.contains_key(network));
        let samples = unknown.filter_map(|(network, ms)| Some((*network, (*ms)?))).collect_vec();
        for (network, ms) in &samples {
            Arc::make_mut(report).times.insert(*network, *ms);
        }
        !samples.is_empty()
    }

    /// Gives a member that has restarted the times that a peer has kept for it.
    pub(super) fn restore(&self, member: MemberId, times: RttByNetwork) {
        if !times.is_empty() {
            let mut all = self.0.lock();
            Arc::make_mut(all.entry(member).or_default()).lapsed = Some((times, clock::now() + LAPSED_AGE_MAX));
        }
    }

    /// Replaces or removes the report of a member.
    pub(super) fn set(&self, member: MemberId, report: Option<Report>) {
        let mut all = self.0.lock();
        match report {
            Some(report) => all.insert(member, Arc::new(report)),
            None => all.remove(&member),
        };
    }
}

/// Lowers the round trips to other regions to their current values. A region that is down keeps its value.
fn measure_regions(services: &Services, lowest: &mut BTreeMap<RegionId, u32>, rise_ms: u32) -> Option<()> {
    let view = services.metadata.local_view().ok()?;
    for node in view.nodes().ok()?.into_iter().filter(|node| !node.removed) {
        if let Some((member, current)) = view.member(node.member).ok()?.zip(services.metadata.round_trip(node.id)) {
            let ms = current.as_millis() as u32;
            lowest.entry(member.region).and_modify(|lowest| *lowest = ms.min(*lowest + rise_ms)).or_insert(ms);
        }
    }
    Some(())
}

/// Collects samples until shutdown, and publishes a report when the times change.
pub(super) async fn measure(dns_server: DnsServer, services: Arc<Services>) {
    let mut trips = RttTracker::default();
    let mut regions = BTreeMap::new();
    let mut has_failed = false;
    for tick in 1..u64::MAX {
        tokio::time::sleep(TICK).await;
        let mut samples = dns_server.0.resolvers.take_samples(dns_server.now_ms());
        let is_due = !samples.is_empty() || tick % TICKS_PER_REPORT == TICKS_PER_SAMPLE;
        if let Some(listener) = dns_server.0.settings.measured_listener.filter(|_| tick % TICKS_PER_SAMPLE == 0) {
            let open =
                runtime::spawn_blocking(move || clients(listener)).await.unwrap_or_else(|error| Err(error.into()));
            if let (Err(error), false) = (&open, has_failed) {
                tracing::info!(%error, "cannot measure client round-trip times on this system");
            }
            has_failed = open.is_err();
            samples.extend(open.unwrap_or_default());
        }
        trips.record(&samples, dns_server.now_ms());
        measure_regions(&services, &mut regions, (tick % TICKS_PER_RISE == 0).into());
        if is_due {
            let times = trips.min_rtts();
            if dns_server.own_report().is_none_or(|published| published.times != times || published.regions != regions)
            {
                let report = Report {
                    version: u64::from_le_bytes(random::bytes()) | 1,
                    times,
                    regions: regions.clone(),
                    lapsed: dns_server.own_report().and_then(|report| report.lapsed.clone()),
                };
                dns_server.reports().set(services.metadata.identity().member, Some(report));
                dns_server.0.view_outdated.notify_one();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dns::status::tests::region;

    #[test]
    fn samples_outlast_a_restart_of_their_member_for_an_hour() {
        let client = IpAddr::from([203, 0, 113, 7]);
        let measured = Report { times: RttByNetwork::from([(dns::rtt_network(client), 2)]), ..Report::default() };
        let now = clock::now();
        let restarted = Report::default().following(&measured, now);
        let later = Report::default().following(&restarted, now + LAPSED_AGE_MAX / 2);
        assert_eq!(later.lapsed_times(now + LAPSED_AGE_MAX), None);
        let reports = Reports::default();
        reports.set(MemberId(1), Some(later));
        assert_eq!(reports.round_trip_ms(&region(1, &[1]), client), Some(2));
    }

    #[test]
    fn restarted_member_routes_by_the_samples_that_a_peer_returns() {
        let client = IpAddr::from([203, 0, 113, 7]);
        let reports = Reports::default();
        reports.restore(MemberId(1), RttByNetwork::from([(dns::rtt_network(client), 2)]));
        reports.restore(MemberId(1), RttByNetwork::new());
        assert_eq!(reports.round_trip_ms(&region(1, &[1]), client), Some(2));
    }

    #[test]
    fn region_has_the_measurements_of_all_its_members_and_of_no_others() {
        let client = IpAddr::from([203, 0, 113, 7]);
        let reports = Reports::default();
        for (member, ms) in [(2, 40), (3, 30), (4, 10)] {
            let times = RttByNetwork::from([(dns::rtt_network(client), ms)]);
            reports.set(MemberId(member), Some(Report { version: 1, times, ..Report::default() }));
        }
        assert_eq!(reports.round_trip_ms(&region(1, &[1, 2, 3]), client), Some(30));
        assert_eq!(reports.round_trip_ms(&region(5, &[5]), client), None);
    }
}
