//! The fault schedule of a run. It is generated from the seed in advance, so that shrinking can remove events from it.

mod layout;
mod random;
mod scenarios;
mod siblings;

use std::fmt;

use consensus::simulated::Bug;
use consensus::{LeaseMode, Profile};
use state::rows::TimingSetting;

pub use self::layout::{Layout, Site};
pub use self::scenarios::{HolderFailure, Scenario};
pub use self::siblings::SiblingScenario;
use crate::machine::Freeze;
use crate::network::HostId;
use crate::rng::SeededRng;

/// A placeholder for the host that is the leader when the event starts.
pub const LEADER: HostId = 0;
/// A placeholder for the last host that is a follower when the fault phase starts.
pub const HOLDER: HostId = 100;
/// The same, for the first such host.
pub const BYSTANDER: HostId = 101;

/// The size of a cluster without siblings whose last node stays a learner.
pub const HOSTS_MAX: HostId = domain::limits::VOTERS_MAX as HostId + 1;
/// Leases assume that clock rates differ by no more than this.
const DRIFT_PERMILLE_MAX: u64 = 50;
/// Only multiples of this seed have siblings, because their clusters are larger and cost more.
const SIBLING_SEED_INTERVAL: u64 = 10;

/// A fault, an operator action or a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// Power loss. Each unsynced sector survives with probability `persisted_percent`.
    Crash {
        host: HostId,
        persisted_percent: u64,
    },
    /// Power loss after `steps` more writes and syncs.
    CrashAfterSteps {
        host: HostId,
        steps: u64,
    },
    /// Power loss, plus one flipped bit in a Raft log entry.
    CorruptLog {
        host: HostId,
    },
    /// Takes a snapshot of the disk. After the duration, the host loses power and returns to that snapshot.
    Revert {
        host: HostId,
    },
    /// Every sync fails.
    FailSyncs {
        host: HostId,
    },
    /// A one-way partition between two hosts.
    BlockLink {
        from: HostId,
        to: HostId,
    },
    /// Blocks all traffic to and from a host.
    Isolate {
        host: HostId,
    },
    /// Blocks a host's inbound traffic, and shortly afterwards its outbound traffic. Its last requests arrive, but it
    /// gets no responses.
    IsolateInboundFirst {
        host: HostId,
    },
    /// Tests lease reads. While writes pause, half of the followers are partitioned from the leader. The rest then
    /// crash and are partitioned too. The leader's lease still depends on them, so they must honor their vote lease
    /// after the restart. The crash should come just before the partitioned followers start an election.
    AbandonLeader {
        crash_after_ms: u64,
    },
    /// Partitions the hosts into two sides. Bit N of `sides` selects the side of host N.
    Partition {
        sides: u32,
    },
    /// Adds packet loss and latency to all links.
    DegradeNetwork {
        loss_percent: u64,
        delay_ms_max: u64,
    },
    TransferLeadership {
        host: HostId,
    },
    /// An empty host joins the cluster.
    Join {
        host: HostId,
    },
    /// Removes the host's member from the cluster.
    Remove {
        host: HostId,
    },
    /// Power loss in the host's availability zone. Its nodes stay down for the duration.
    StopZone {
        host: HostId,
    },
    /// Partitions the host's availability zone from all other hosts.
    IsolateZone {
        host: HostId,
    },
    /// The same for its region.
    IsolateRegion {
        host: HostId,
    },
    /// The leader loses power as soon as its committed voters change. If a voter is demoted, that is between the two
    /// log entries of the change.
    CrashLeaderInVoterChange,
    /// Partitions two hosts from all others.
    IsolatePair {
        hosts: [HostId; 2],
    },
    /// Adds latency in one direction.
    DelayLink {
        from: HostId,
        to: HostId,
        delay_ms: u64,
    },
    DelayAllLinks {
        delay_ms: u64,
    },
    Freeze {
        host: HostId,
        kind: Freeze,
    },
    /// Pauses a process between the lease check of a read and its answer. The duration must exceed the lease.
    PauseInRead {
        host: HostId,
    },
    StepWallClock {
        host: HostId,
        by_ms: i64,
    },
    StallDisk {
        host: HostId,
    },
    /// Stops a node and starts it again immediately.
    Restart {
        host: HostId,
        is_graceful: bool,
    },
    /// Stops a node, and keeps it down for the duration.
    Stop {
        host: HostId,
        is_graceful: bool,
    },
    /// Kills a node and starts it immediately with other settings.
    Reconfigure {
        host: HostId,
        profile: Profile,
        leases: LeaseMode,
    },
    ExcludeFromLeases {
        host: HostId,
    },
    SetTiming(TimingSetting),
    /// One write through a host.
    Write {
        host: HostId,
    },
    /// Keeps writes flowing while the ordinary clients wait for unreachable nodes.
    WriteAtLeader,
    /// Writes through the leader. Exactly one write must be delayed, and by at most one lease.
    ExpectOneDelay,
    /// Writes through the leader. No write may be delayed.
    ExpectNoDelay,
    /// A write through each initial host must succeed, and the term must not change for the duration.
    ExpectStableWrites,
    /// Pins leadership to the host's region.
    PinLeader {
        host: HostId,
    },
    /// Every node must hold a lease before the event ends.
    ExpectLeases,
    /// No other node may be elected while the leader's lease is valid. Only for plans without leadership transfers.
    ExpectExclusiveLeaderLease,
    /// Pushes, rolls back and restores a gated tag, while its signer is removed and its exception expires. It starts
    /// by setting up the gate, which needs a second without faults.
    RacePromotions,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScheduledEvent {
    /// Start time, counted from when the cluster is up.
    pub at_ms: u64,
    /// How long a temporary fault lasts.
    pub duration_ms: u64,
    pub event: Event,
}

impl fmt::Display for ScheduledEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>6} ms, for {:>5} ms: {:?}", self.at_ms, self.duration_ms, self.event)
    }
}

/// The configuration and clock of one host.
#[derive(Clone, Copy, Debug)]
pub struct HostSettings {
    pub site: Site,
    pub profile: Profile,
    pub leases: LeaseMode,
    /// How much faster than true time its clocks run.
    pub drift_permille: u64,
    pub leader_placement_window_ms: u64,
}

/// The parameters and events of one run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Determines the plan and all other randomness in the run.
    pub seed: u64,
    /// The initial cluster size.
    pub hosts: HostId,
    /// One entry for each host, including the spare ones.
    pub settings: Vec<HostSettings>,
    /// Additional one-way latency between hosts of different regions. Healing does not remove it.
    pub region_delay_ms: u64,
    /// Start the fault phase only once every node holds a lease.
    pub should_await_leases: bool,
    /// Bootstrap the cluster during the run, instead of starting it from cached disk images.
    pub should_bootstrap: bool,
    /// Length of the fault phase.
    pub duration_ms: u64,
    /// How long the nodes may take to converge after it.
    pub convergence_ms_max: u64,
    /// The share of client requests that are writes.
    pub write_percent: u64,
    /// The share of writes that wait until they are durable: in a majority of the regions if there are siblings,
    /// and otherwise in all.
    pub durable_percent: u64,
    /// Clients also propose random commands, whose results they do not verify.
    pub random_commands: bool,
    /// A bug to inject into all nodes.
    pub bug: Option<Bug>,
    /// Sorted by start time.
    pub events: Vec<ScheduledEvent>,
}

/// Extra hosts that can join during a run.
pub const SPARE_HOSTS: HostId = 1;

impl Plan {
    /// A plan that bootstraps a cluster and injects no faults.
    pub fn bootstrap_only(hosts: HostId) -> Self {
        let settings = |host| HostSettings {
            site: Site::own_region(host),
            profile: Profile::Auto,
            leases: LeaseMode::All,
            drift_permille: 0,
            leader_placement_window_ms: 60_000,
        };
        Plan {
            seed: 0,
            hosts,
            settings: (1..=hosts + SPARE_HOSTS).map(settings).collect(),
            region_delay_ms: 0,
            should_await_leases: false,
            should_bootstrap: true,
            duration_ms: 0,
            convergence_ms_max: 120_000,
            write_percent: 0,
            durable_percent: 3,
            random_commands: false,
            bug: None,
            events: Vec::new(),
        }
    }

    /// A plan with drifting clocks and a light workload, but no events.
    pub fn without_faults(hosts: HostId, seed: u64) -> Self {
        let rng = SeededRng::new(seed, 9);
        let mut plan = Plan {
            seed,
            should_bootstrap: false,
            should_await_leases: true,
            write_percent: 10,
            ..Plan::bootstrap_only(hosts)
        };
        plan.set_profile(*rng.pick(&[Profile::Auto, Profile::Lan]));
        for settings in &mut plan.settings {
            settings.drift_permille = *rng.pick(&[0, DRIFT_PERMILLE_MAX, rng.in_range(0..DRIFT_PERMILLE_MAX)]);
        }
        plan
    }

    pub fn from_seed(seed: u64) -> Self {
        let rng = SeededRng::new(seed, 10);
        let scenario = if seed.is_multiple_of(SIBLING_SEED_INTERVAL) {
            Scenario::Siblings(SiblingScenario::pick(&rng))
        } else {
            Scenario::pick(&rng)
        };
        Plan::for_scenario(scenario, seed)
    }

    pub fn for_scenario(scenario: Scenario, seed: u64) -> Self {
        let rng = SeededRng::new(seed, 3);
        let hosts = match (scenario, rng.in_range(0..100)) {
            (Scenario::Random | Scenario::ChangesPastHolder | Scenario::LeaderWithHolder, 0..3) => HOSTS_MAX,
            (Scenario::LeaderWithHolder, _) | (_, 0..22) => 5,
            _ => 3,
        };
        let mut plan = Plan::without_faults(hosts, seed);
        scenario.fill(&mut plan, &rng);
        limit_events(&mut plan.events);
        plan
    }

    /// The sites of the initial hosts.
    pub fn sites(&self) -> Vec<Site> {
        self.settings[..usize::from(self.hosts)].iter().map(|settings| settings.site).collect()
    }

    /// Moves the first hosts to these sites.
    pub fn set_sites(&mut self, sites: &[Site]) {
        self.settings.iter_mut().zip(sites).for_each(|(settings, site)| settings.site = *site);
    }

    /// True if a region starts with several members.
    pub fn has_siblings(&self) -> bool {
        (1..=self.hosts).zip(&self.settings).any(|(host, settings)| settings.site.region != host)
    }
}

/// Keeps at most one corruption, because corrupting several disks can lose an entry permanently. Keeps at most one
/// join, because there is one spare host. Sets no wall clock back in a plan with a suspension, because leases assume
/// that one of a machine's two clocks keeps counting.
fn limit_events(events: &mut Vec<ScheduledEvent>) {
    let (mut corruptions, mut joins) = (0, 0);
    let has_suspension =
        events.iter().any(|planned| matches!(planned.event, Event::Freeze { kind: Freeze::Suspend, .. }));
    events.retain(|planned| {
        let count = match planned.event {
            Event::CorruptLog { .. } => &mut corruptions,
            Event::Join { .. } => &mut joins,
            Event::StepWallClock { by_ms, .. } => return by_ms > 0 || !has_suspension,
            _ => return true,
        };
        *count += 1;
        *count == 1
    });
}
