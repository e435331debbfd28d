//! What a scenario consists of, and the layout, links and fault rules that follow from it.

mod table;

use std::time::Duration;

use test_support::skip::Requirement;

use self::table::DEFAULTS;
pub(crate) use self::table::SCENARIOS;
use crate::fault::{FaultSpec, Rules};
use crate::invariant::Invariant;
use crate::layout::Layout;
use crate::link::{Link, Pair};
use crate::skip;

/// A cluster layout, a workload and a set of faults.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scenario {
    pub(crate) name: &'static str,
    /// The description in `jepsen list`.
    pub(crate) about: &'static str,
    pub(crate) regions: usize,
    /// With more than one, each is in a zone of its own, and siblings are a LAN apart.
    pub(crate) members_per_region: usize,
    /// The Raft timing profile: `auto`, `lan` or `wan`.
    pub(crate) profile: &'static str,
    /// Round-trip times, assigned to the pairs of regions cyclically.
    pub(crate) round_trips_ms: &'static [u64],
    /// The clocks of this many members, from the first, run [`CLOCK_DRIFT_PERCENT`] fast for the whole run.
    pub(crate) fast_clocks: usize,
    /// `section.key` and TOML value, for every node.
    pub(crate) settings: &'static [(&'static str, &'static str)],
    /// The faults to draw from.
    pub(crate) kinds: &'static [FaultSpec],
    /// Maximum number of simultaneously faulty members. A zone or a region that fails as a whole counts once.
    pub(crate) faulty_max: usize,
    /// Minimum and maximum length of a fault period.
    pub(crate) period_ms: (u64, u64),
    /// Number of concurrent clients. Zero selects the authorization workload instead.
    pub(crate) clients: usize,
    /// The conflicting clients read each write back from all members in parallel.
    pub(crate) has_dense_reads: bool,
    /// Regions store their blobs in buckets instead of on disk.
    pub(crate) has_buckets: bool,
    /// The first two regions share a bucket.
    pub(crate) shares_bucket: bool,
    /// Adds webhooks with an unreliable receiver.
    pub(crate) has_hooks: bool,
    /// Adds large uploads that are interrupted and resumed. No fault may remove a node, which would end its sessions.
    pub(crate) has_large_uploads: bool,
    /// Adds migrations from other registries.
    pub(crate) has_cutovers: bool,
    /// Length of the main phase in `jepsen smoke`, or 0 if this is not a smoke scenario.
    pub(crate) smoke_seconds: u64,
    /// The invariants that its workload must test, whatever the faults are.
    pub(crate) common_invariants: &'static [Invariant],
    /// The further invariants that it must test, because they are its purpose.
    pub(crate) specific_invariants: &'static [Invariant],
}

/// The largest difference in clock rates that read leases tolerate.
pub(crate) const CLOCK_DRIFT_PERCENT: u64 = 5;

const LAN_ROUND_TRIP_MS: u64 = 2;

/// Default length of the main phase.
pub(crate) const DEFAULT_SECONDS: u64 = 600;

impl Scenario {
    /// A wide-area cluster without faults, for benchmarks.
    pub(crate) const fn wide_area(regions: usize) -> Scenario {
        Scenario { name: "links", regions, profile: "auto", ..DEFAULTS }
    }

    pub(crate) fn layout(&self) -> Layout {
        Layout { regions: self.regions, members_per_region: self.members_per_region }
    }

    /// The invariants that a run must test to be conclusive.
    pub(crate) fn required_invariants(&self) -> Vec<Invariant> {
        let mut required = [self.common_invariants, self.specific_invariants].concat();
        required.sort_unstable();
        required
    }

    pub(crate) fn shortest_round_trip(&self) -> Duration {
        let between_siblings = self.layout().has_siblings().then_some(LAN_ROUND_TRIP_MS);
        Duration::from_millis(self.round_trips_ms.iter().copied().chain(between_siblings).min().unwrap_or(0))
    }

    /// True if regions are further apart than on a LAN.
    pub(crate) fn is_wide_area(&self) -> bool {
        self.round_trips_ms != DEFAULTS.round_trips_ms
    }

    /// True if the nodes serve DNS for the registry's name.
    pub(crate) fn has_dns(&self) -> bool {
        self.kinds.iter().any(|kind| matches!(kind, FaultSpec::DnsFailover(_)))
    }

    /// True if this machine has the required tools. Otherwise reports a skip.
    pub(crate) fn can_run(&self) -> bool {
        let can_run = !self.has_buckets || tests::bucket::find_minio().is_some();
        if !can_run {
            let reason = "MinIO was not found: run .ci/install-tools, or set LONGSHORE_TEST_MINIO";
            skip::report(Requirement::Minio, self.name, reason);
        }
        can_run
    }

    /// The constraints on this scenario's fault plans.
    pub(crate) fn rules(&self) -> Rules {
        Rules {
            members: self.layout().members(),
            kinds: self.kinds,
            faulty_max: self.faulty_max,
            period_ms: self.period_ms,
        }
    }

    /// The link between two members when no fault is active.
    pub(crate) fn link(&self, (from, to): Pair) -> Link {
        let [low, high] = [from.min(to), from.max(to)].map(|member| self.layout().region_of(member));
        let pair = (0..low).map(|first| self.regions - 1 - first).sum::<usize>() + high.saturating_sub(low + 1);
        let round_trip_ms =
            if low == high { LAN_ROUND_TRIP_MS } else { self.round_trips_ms[pair % self.round_trips_ms.len()] };
        Link { delay_us: round_trip_ms * 500, ..Link::default() }
    }
}

#[cfg(test)]
mod test {
    use super::{SCENARIOS, Scenario};
    use crate::coverage::faults_for;
    use crate::invariant::Invariant;

    #[test]
    fn every_invariant_is_required_by_a_scenario() {
        for invariant in Invariant::ALL {
            let is_required = SCENARIOS.iter().any(|scenario| scenario.required_invariants().contains(&invariant));
            assert!(is_required, "{invariant:?}");
        }
    }

    #[test]
    fn scenarios_can_test_the_invariants_that_they_require() {
        for scenario in SCENARIOS {
            assert!(!scenario.required_invariants().is_empty(), "{}", scenario.name);
            for invariant in scenario.required_invariants() {
                let faults = faults_for(invariant);
                let has_fault =
                    faults.is_empty() || scenario.kinds.iter().any(|kind| faults.contains(&kind.journal_kind()));
                let has_workload = match invariant {
                    Invariant::Authorization => scenario.clients == 0,
                    Invariant::WebhookDelivery => scenario.has_hooks,
                    Invariant::Cutover => scenario.has_cutovers,
                    Invariant::ReadLeases => scenario.has_dense_reads,
                    Invariant::DnsFailover => scenario.has_dns(),
                    Invariant::ZoneLoss | Invariant::SiblingsCountOnce => scenario.layout().has_siblings(),
                    // The loss of one of two regions can take the quorum with it.
                    Invariant::RegionLoss => scenario.clients > 0 && scenario.regions >= 3,
                    Invariant::StateAgreement | Invariant::Liveness => true,
                    _ => invariant.is_derived() || scenario.clients > 0,
                };
                assert!(has_fault && has_workload, "{} cannot test {invariant:?}", scenario.name);
            }
        }
    }

    #[test]
    fn each_pair_of_regions_has_its_round_trip_both_ways() {
        let scenario = Scenario { regions: 3, round_trips_ms: &[80, 150, 220], ..SCENARIOS[0] };
        let delay = |from, to| scenario.link((from, to)).delay_us;
        assert_eq!([delay(0, 1), delay(0, 2), delay(1, 2)], [40_000, 75_000, 110_000]);
        assert_eq!([delay(1, 0), delay(2, 0), delay(2, 1)], [40_000, 75_000, 110_000]);
    }

    #[test]
    fn siblings_are_a_lan_apart_and_share_their_distance_to_other_regions() {
        let scenario = Scenario { regions: 3, members_per_region: 2, round_trips_ms: &[80, 150, 220], ..SCENARIOS[0] };
        let delay = |from, to| scenario.link((from, to)).delay_us;
        assert_eq!([delay(2, 3), delay(0, 2), delay(1, 3), delay(5, 2)], [1000, 40_000, 40_000, 110_000]);
        assert_eq!(scenario.shortest_round_trip().as_millis(), 2);
    }

    #[test]
    fn names_are_unique_and_nothing_is_out_of_range() {
        let mut names: Vec<&str> = SCENARIOS.iter().map(|scenario| scenario.name).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), SCENARIOS.len());
        for scenario in SCENARIOS {
            assert!((3..=7).contains(&scenario.layout().members()), "{}", scenario.name);
            assert!((1..=scenario.layout().members()).contains(&scenario.faulty_max), "{}", scenario.name);
            assert!(!scenario.kinds.is_empty() && !scenario.about.is_empty(), "{}", scenario.name);
        }
    }
}
