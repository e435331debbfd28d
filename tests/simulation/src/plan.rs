//! The fault schedule of a run. It is generated from the seed in advance, so that shrinking can remove events from it.

use std::fmt;

use consensus::simulated::Bug;

use crate::network::HostId;
use crate::rng::SeededRng;

/// A placeholder for the host that is the leader when the event starts.
pub const LEADER: HostId = 0;

/// A fault or an operator action.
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
    /// after the restart.
    AbandonLeader,
    /// Partitions the hosts into two sides. Bit N of `sides` selects the side of host N.
    Partition {
        sides: u16,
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
    /// Removes the host's region from the cluster.
    Remove {
        host: HostId,
    },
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

/// The parameters and events of one run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Determines the plan and all other randomness in the run.
    pub seed: u64,
    /// The initial cluster size.
    pub hosts: HostId,
    /// The host that uses the `wan` profile. All others use `lan`.
    pub wan_host: Option<HostId>,
    /// Bootstrap the cluster during the run, instead of starting it from cached disk images.
    pub should_bootstrap: bool,
    /// Length of the fault phase.
    pub duration_ms: u64,
    /// The share of client requests that are writes.
    pub write_percent: u64,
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
        Plan {
            seed: 0,
            hosts,
            wan_host: None,
            should_bootstrap: true,
            duration_ms: 0,
            write_percent: 0,
            random_commands: false,
            bug: None,
            events: Vec::new(),
        }
    }

    pub fn from_seed(seed: u64) -> Self {
        let rng = SeededRng::new(seed, 3);
        let hosts = *rng.pick(&[3, 3, 3, 5]);
        let duration_ms = rng.in_range(1_500..5_500);
        let mut events: Vec<ScheduledEvent> = (0..rng.in_range(3..11))
            .map(|_| ScheduledEvent {
                at_ms: rng.in_range(0..duration_ms),
                duration_ms: *rng.pick(&[50, 300, 1_000, 2_000, 4_000]),
                event: random_event(&rng, hosts),
            })
            .collect();
        events.sort_by_key(|planned| planned.at_ms);
        // Multi-step scenarios need enough time and no interference from other faults.
        let kind = rng.in_range(0..100);
        let (duration_ms, events) = match kind {
            0..10 => (3_500, vec![ScheduledEvent { at_ms: 100, duration_ms: 1_000, event: Event::AbandonLeader }]),
            10..15 => (
                3_500,
                vec![ScheduledEvent {
                    at_ms: 100,
                    duration_ms: 1_000,
                    event: Event::IsolateInboundFirst { host: random_host(&rng, hosts) },
                }],
            ),
            15..20 => (4_500, isolate_first_as_leader()),
            _ => (duration_ms, events),
        };
        Plan {
            seed,
            hosts,
            wan_host: (15..25).contains(&kind).then_some(1),
            should_bootstrap: rng.percent(15),
            duration_ms,
            write_percent: *rng.pick(&[10, 40, 40, 70]),
            random_commands: rng.percent(30),
            bug: None,
            events: limit_events(events),
        }
    }
}

/// With the `wan` profile, that leader's own timeout is far longer than the time that the others need to replace it.
fn isolate_first_as_leader() -> Vec<ScheduledEvent> {
    vec![
        ScheduledEvent { at_ms: 100, duration_ms: 50, event: Event::TransferLeadership { host: 1 } },
        ScheduledEvent { at_ms: 1_200, duration_ms: 3_000, event: Event::Isolate { host: 1 } },
    ]
}

/// Keeps at most one corruption, because corrupting several disks can lose an entry permanently. Keeps at most one
/// join, because there is one spare host.
fn limit_events(mut events: Vec<ScheduledEvent>) -> Vec<ScheduledEvent> {
    let (mut corruptions, mut joins) = (0, 0);
    events.retain(|planned| {
        let count = match planned.event {
            Event::CorruptLog { .. } => &mut corruptions,
            Event::Join { .. } => &mut joins,
            _ => return true,
        };
        *count += 1;
        *count == 1
    });
    events
}

/// Picks the leader half of the time, and a random host otherwise.
fn random_host(rng: &SeededRng, hosts: HostId) -> HostId {
    if rng.percent(50) {
        LEADER
    } else {
        HostId::try_from(rng.in_range(1..u64::from(hosts) + 1)).expect("host number fits in u16")
    }
}

fn random_event(rng: &SeededRng, hosts: HostId) -> Event {
    let pick_host = || random_host(rng, hosts);
    match rng.in_range(0..100) {
        0..18 => Event::Crash { host: pick_host(), persisted_percent: *rng.pick(&[0, 10, 50, 90, 100]) },
        18..38 => Event::CrashAfterSteps { host: pick_host(), steps: rng.in_range(0..60) },
        38..41 => Event::CorruptLog { host: pick_host() },
        41..46 => Event::FailSyncs { host: pick_host() },
        46..52 => Event::BlockLink { from: pick_host(), to: pick_host() },
        52..60 => Event::Isolate { host: pick_host() },
        60..65 => Event::IsolateInboundFirst { host: pick_host() },
        65..70 => Event::AbandonLeader,
        70..78 => Event::Partition {
            sides: u16::try_from(rng.in_range(0..1 << (hosts + 1))).expect("host bitmap fits in u16"),
        },
        78..84 => Event::DegradeNetwork { loss_percent: rng.in_range(0..30), delay_ms_max: rng.in_range(4..150) },
        84..92 => Event::TransferLeadership { host: pick_host() },
        92..97 => Event::Join { host: hosts + SPARE_HOSTS },
        _ => Event::Remove { host: pick_host() },
    }
}
