//! Measures the round-trip times of this member's registry clients. The results are kept in memory, and other nodes
//! fetch them.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use dns::{RttByNetwork, RttTracker};
use domain::MemberId;
use parking_lot::Mutex;
use runtime::{clock, random};
use tls::tcp_info::clients;

use super::DnsServer;
use super::status::RegionStatus;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
const SAMPLES_PER_REPORT: u64 = 5;

/// The round-trip times measured by one member.
#[derive(Debug)]
pub(crate) struct Report {
    /// Changes whenever `times` changes. Never 0.
    pub(crate) version: u64,
    pub(crate) times: RttByNetwork,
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
        dns::merge_rtts(region.members.iter().filter_map(|member| all.get(&member.id)).map(|report| &report.times))
    }

    /// The round-trip time between a region and a client's network.
    pub(crate) fn round_trip_ms(&self, region: &RegionStatus, client: IpAddr) -> Option<u32> {
        self.merged(region).get(&dns::rtt_network(client)).copied()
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

/// Samples the open connections until shutdown, and publishes a report when the times change.
pub(super) async fn measure(dns_server: DnsServer, local_member: MemberId, listener: SocketAddr) {
    let (mut trips, mut has_failed) = (RttTracker::default(), false);
    for sample in 1.. {
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        let samples =
            runtime::spawn_blocking(move || clients(listener)).await.unwrap_or_else(|error| Err(error.into()));
        if let (Err(error), false) = (&samples, has_failed) {
            tracing::info!(%error, "cannot measure client round-trip times on this system");
        }
        has_failed = samples.is_err();
        trips.record(&samples.unwrap_or_default(), clock::elapsed_ms(dns_server.0.started));
        if sample % SAMPLES_PER_REPORT == 0 {
            let times = trips.min_rtts();
            if dns_server.reports().all().get(&local_member).is_none_or(|published| published.times != times) {
                let version = u64::from_le_bytes(random::bytes()) | 1;
                dns_server.reports().set(local_member, Some(Report { version, times }));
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
    fn region_has_the_measurements_of_all_its_members_and_of_no_others() {
        let client = IpAddr::from([203, 0, 113, 7]);
        let reports = Reports::default();
        for (member, ms) in [(2, 40), (3, 30), (4, 10)] {
            let times = RttByNetwork::from([(dns::rtt_network(client), ms)]);
            reports.set(MemberId(member), Some(Report { version: 1, times }));
        }
        assert_eq!(reports.round_trip_ms(&region(1, &[1, 2, 3]), client), Some(30));
        assert_eq!(reports.round_trip_ms(&region(5, &[5]), client), None);
    }
}
