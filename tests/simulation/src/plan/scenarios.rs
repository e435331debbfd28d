//! Sequences of faults that random events would rarely produce. The seed still varies their timing.

use consensus::{LeaseMode, Profile};
use state::rows::TimingSetting;

use super::siblings::SiblingScenario;
use super::{BYSTANDER, Event, HOLDER, LEADER, Plan, SPARE_HOSTS, ScheduledEvent, random};
use crate::machine::Freeze;
use crate::rng::SeededRng;

/// The kind of a plan. All but `Random` begin once every node holds a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scenario {
    /// Independent random events, with mixed profiles and lease modes.
    Random,
    /// See [`Event::AbandonLeader`].
    AbandonLeader,
    /// A node's writes take effect, but it gets no responses.
    LostResponses,
    /// A `wan` leader is isolated. Its own timeout is far longer than the time that the others need to replace it.
    SlowLeader,
    /// A holder is isolated while writes continue.
    IsolatedHolder,
    /// Leadership is transferred while an isolated holder's lease is valid.
    TransferPastHolder,
    /// The same with restarts, clock faults, and changes of membership or settings.
    ChangesPastHolder,
    /// The leader keeps contact with only one follower, and can still send it leases.
    LeaderWithHolder,
    /// Leases reach a holder late, and then not at all.
    DelayedGrants,
    /// See [`Event::PauseInRead`].
    PausedRead,
    /// Round trips grow until automatic timing follows. Then the setting changes around a failure.
    ChangingTiming,
    /// A node misses a membership change, and learns of it from a snapshot.
    MissedJoin,
    /// All nodes lose power simultaneously.
    PowerOutage,
    /// The leader's log is corrupted, often in an entry that no other node has.
    CorruptedLog,
    /// The leader or a follower returns to a snapshot of its disk.
    RevertedVoter,
    /// A follower does so while the leader is isolated, and another follower lacks the newest entries.
    RevertedMajority,
    /// One holder fails, which must delay writes once, by at most one lease.
    FailedHolder(HolderFailure),
    /// Regions have several members. These scenarios choose their own cluster.
    Siblings(SiblingScenario),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HolderFailure {
    Dead,
    Paused,
    StalledDisk,
    /// It receives entries and leases, but its replies are blocked.
    Mute,
    /// It is isolated three times, each time for most of a lease or longer.
    Flapping,
}

impl Scenario {
    pub(super) fn pick(rng: &SeededRng) -> Self {
        use HolderFailure::{Dead, Flapping, Mute, Paused, StalledDisk};
        match rng.in_range(0..100) {
            0..4 => Scenario::AbandonLeader,
            4..6 => Scenario::LostResponses,
            6..8 => Scenario::SlowLeader,
            8..10 => Scenario::IsolatedHolder,
            10..14 => Scenario::TransferPastHolder,
            14..32 => Scenario::ChangesPastHolder,
            32..35 => Scenario::LeaderWithHolder,
            35..38 => Scenario::DelayedGrants,
            38..40 => Scenario::PausedRead,
            40..43 => Scenario::ChangingTiming,
            43 => Scenario::MissedJoin,
            44 => Scenario::PowerOutage,
            45 => Scenario::CorruptedLog,
            46..50 => Scenario::FailedHolder(*rng.pick(&[Dead, Paused, StalledDisk, Mute, Flapping])),
            50..52 => Scenario::RevertedVoter,
            52..54 => Scenario::RevertedMajority,
            _ => Scenario::Random,
        }
    }

    /// Adds the scenario's events and settings to a plan without faults.
    pub(super) fn fill(self, plan: &mut Plan, rng: &SeededRng) {
        let start = rng.in_range(100..250);
        match self {
            Scenario::Random => random::fill(plan, rng),
            Scenario::AbandonLeader => abandon_leader(plan, start, rng),
            Scenario::LostResponses => {
                let host = *rng.pick(&[LEADER, HOLDER, HOLDER]);
                plan.add(start, 2_500, Event::IsolateInboundFirst { host }).add(
                    start + 5,
                    3_500,
                    Event::Write { host },
                );
            }
            Scenario::SlowLeader => {
                plan.settings[0].profile = Profile::Wan;
                plan.add(0, 0, Event::TransferLeadership { host: 1 });
                plan.add(start + 1_000, 3_000, Event::Isolate { host: 1 }).add(2_200, 1_500, Event::WriteAtLeader);
            }
            Scenario::IsolatedHolder => {
                // The holder still gets the leader's last grant, so that only the allowance for drift separates their
                // expiry times.
                plan.add(0, start + 1_300, Event::BlockLink { from: HOLDER, to: LEADER });
                isolate_holder(plan, start, 1_300);
            }
            Scenario::TransferPastHolder => {
                // A write that waits for the holder postpones the transfer until the lease has expired.
                plan.write_percent = *rng.pick(&[0, 0, 10]);
                plan.add(start, 1_400, Event::Isolate { host: HOLDER }).add(start + 150, 1_200, Event::WriteAtLeader);
                plan.add(start + rng.in_range(0..100), 0, Event::TransferLeadership { host: BYSTANDER });
            }
            Scenario::ChangesPastHolder => changes_past_holder(plan, start, rng),
            Scenario::LeaderWithHolder => {
                plan.add(start, 2_800, Event::IsolatePair { hosts: [LEADER, HOLDER] });
                plan.add(start + 1_000, 1_800, Event::WriteAtLeader);
            }
            Scenario::DelayedGrants => {
                let delay_ms = rng.in_range(300..900);
                plan.add(start, 1_500, Event::DelayLink { from: LEADER, to: HOLDER, delay_ms });
                plan.add(start + delay_ms + 200, 800, Event::Isolate { host: HOLDER });
                plan.add(start + 200, 1_400, Event::WriteAtLeader);
            }
            Scenario::PausedRead => {
                plan.add(start, 1_700, Event::PauseInRead { host: HOLDER }).add(start, 1_800, Event::WriteAtLeader);
            }
            Scenario::ChangingTiming => changing_timing(plan, rng),
            Scenario::MissedJoin => {
                plan.durable_percent = 50;
                isolate_holder(plan, start, 5_500);
                // An open replication stream would keep the leader from purging its log.
                plan.add(start, 0, Event::Restart { host: HOLDER, is_graceful: false });
                plan.add(start, 0, Event::Join { host: plan.hosts + SPARE_HOSTS });
            }
            Scenario::PowerOutage => {
                plan.write_percent = 70;
                for host in 1..=plan.hosts {
                    plan.add(start + 800, 100, Event::Crash { host, persisted_percent: 0 });
                }
            }
            Scenario::CorruptedLog => corrupted_log(plan, start),
            Scenario::RevertedVoter => revert(plan, *rng.pick(&[LEADER, HOLDER]), start, rng.in_range(1_200..2_500)),
            Scenario::RevertedMajority => reverted_majority(plan, start),
            Scenario::FailedHolder(failure) => failed_holder(plan, failure, start, rng),
            Scenario::Siblings(scenario) => *plan = scenario.plan(plan.seed, rng),
        }
    }
}

impl Plan {
    /// Adds an event, and extends the fault phase beyond its end.
    pub fn add(&mut self, at_ms: u64, duration_ms: u64, event: Event) -> &mut Self {
        let position = self.events.partition_point(|planned| planned.at_ms <= at_ms);
        self.events.insert(position, ScheduledEvent { at_ms, duration_ms, event });
        self.duration_ms = self.duration_ms.max(at_ms + duration_ms + 50);
        self
    }

    pub fn set_profile(&mut self, profile: Profile) {
        self.settings.iter_mut().for_each(|settings| settings.profile = profile);
    }
}

fn isolate_holder(plan: &mut Plan, start: u64, duration_ms: u64) {
    plan.add(start, duration_ms, Event::Isolate { host: HOLDER }).add(start, duration_ms, Event::WriteAtLeader);
}

fn corrupted_log(plan: &mut Plan, start: u64) {
    plan.add(start, 100, Event::Isolate { host: LEADER }).add(start, 0, Event::Write { host: LEADER });
    plan.add(start + 50, 500, Event::CorruptLog { host: LEADER });
    // Restarts discard the copies that are still in transit.
    for host in 1..=plan.hosts {
        plan.add(start + 51, 0, Event::Restart { host, is_graceful: false });
    }
}

fn revert(plan: &mut Plan, host: u16, start: u64, after_ms: u64) {
    // The check of a durable write would miss its entry on the reverted disk.
    plan.durable_percent = 0;
    plan.add(start, after_ms, Event::Revert { host }).add(start, after_ms + 2_000, Event::WriteAtLeader);
}

/// The stale follower sees the other one pass its snapshot first. Nothing else could reveal the rollback.
fn reverted_majority(plan: &mut Plan, start: u64) {
    revert(plan, HOLDER, start, 3_000);
    plan.add(start + 1_500, 1_600, Event::Isolate { host: BYSTANDER });
    plan.add(start + 3_000, 4_500, Event::Isolate { host: LEADER });
}

fn changes_past_holder(plan: &mut Plan, start: u64, rng: &SeededRng) {
    plan.write_percent = *rng.pick(&[0, 0, 10]);
    // Long leases leave time for several changes, and a successor may have shorter timeouts than the grantor.
    let is_wide = rng.percent(25);
    for settings in &mut plan.settings {
        if is_wide && rng.percent(70) {
            settings.profile = Profile::Wan;
        }
        if rng.percent(10) {
            settings.leases = LeaseMode::Leader;
        }
    }
    let lease_ms = if is_wide { 3_000 } else { 800 };
    plan.add(start, lease_ms + 1_000, Event::Isolate { host: HOLDER });
    plan.add(start + rng.in_range(0..lease_ms / 2), lease_ms + 500, Event::WriteAtLeader);
    for _ in 0..rng.in_range(1..5) {
        let (host, any) = (*rng.pick(&[LEADER, BYSTANDER]), *rng.pick(&[LEADER, BYSTANDER, HOLDER]));
        let event = match rng.in_range(0..13) {
            0..3 => Event::TransferLeadership { host: random::numbered_host(rng, plan.hosts) },
            3..6 => Event::Restart { host, is_graceful: rng.percent(40) },
            6 => Event::Reconfigure { host, profile: Profile::Lan, leases: random::lease_mode(rng) },
            7 | 8 => Event::Remove { host: any },
            9 => Event::Join { host: plan.hosts + SPARE_HOSTS },
            10 => Event::ExcludeFromLeases { host: HOLDER },
            11 => Event::Freeze { host: any, kind: Freeze::Suspend },
            _ => Event::StepWallClock { host: any, by_ms: random::clock_step_ms(rng) },
        };
        plan.add(start - 50 + rng.in_range(0..lease_ms / 2), rng.in_range(200..lease_ms + 400), event);
    }
}

/// Half of the plans have vote leases of four seconds, of which a restarted openraft enforces only a part.
fn abandon_leader(plan: &mut Plan, mut start: u64, rng: &SeededRng) {
    let mut crash_after_ms = rng.in_range(1_100..1_250);
    if rng.percent(50) {
        plan.set_profile(Profile::Auto);
        plan.add(0, 0, Event::SetTiming(TimingSetting::Fixed { round_trip_ms: 1_000 }));
        start += 1_500;
        crash_after_ms = rng.in_range(2_300..2_800);
    }
    plan.add(start, 2_500, Event::AbandonLeader { crash_after_ms });
    plan.add(start, crash_after_ms + 2_500, Event::ExpectExclusiveLeaderLease);
}

fn changing_timing(plan: &mut Plan, rng: &SeededRng) {
    plan.set_profile(Profile::Auto);
    plan.write_percent = 5;
    let change = if rng.percent(50) {
        plan.add(0, 8_000, Event::DelayAllLinks { delay_ms: rng.in_range(80..200) });
        rng.in_range(6_000..9_000)
    } else {
        plan.add(0, 0, Event::SetTiming(TimingSetting::Fixed { round_trip_ms: *rng.pick(&[300, 500, 1_000]) }));
        rng.in_range(400..1_500)
    };
    plan.add(change, 0, Event::SetTiming(random::timing(rng))).add(change + 300, 3_000, Event::WriteAtLeader);
    let cut = [
        Event::Isolate { host: HOLDER },
        Event::Isolate { host: LEADER },
        Event::IsolatePair { hosts: [LEADER, HOLDER] },
    ];
    plan.add(change + rng.in_range(0..150), 3_500, *rng.pick(&cut));
    plan.add(
        change + rng.in_range(0..600),
        0,
        Event::Restart { host: *rng.pick(&[LEADER, BYSTANDER]), is_graceful: false },
    );
}

fn failed_holder(plan: &mut Plan, failure: HolderFailure, start: u64, rng: &SeededRng) {
    let (profile, lease_ms) = *rng.pick(&[(Profile::Lan, 800), (Profile::Auto, 800), (Profile::Wan, 3_000)]);
    plan.set_profile(profile);
    plan.write_percent = 0;
    let (host, outage_ms) = (HOLDER, lease_ms * 5 / 2);
    let pause = Event::Freeze { host, kind: Freeze::Pause };
    match failure {
        // The pause postpones the restart.
        HolderFailure::Dead => {
            plan.add(start, 0, Event::Crash { host, persisted_percent: 50 }).add(start, outage_ms, pause)
        }
        HolderFailure::Paused => plan.add(start, outage_ms, pause),
        HolderFailure::StalledDisk => plan.add(start, outage_ms, Event::StallDisk { host }),
        HolderFailure::Mute => plan.add(start, outage_ms, Event::BlockLink { from: host, to: LEADER }),
        HolderFailure::Flapping => (0..3).fold(&mut *plan, |plan, round| {
            plan.add(start + round * lease_ms * 2, lease_ms * rng.in_range(80..130) / 100, Event::Isolate { host })
        }),
    };
    // The holder's return must not delay writes either.
    plan.add(0, plan.duration_ms + lease_ms / 2, Event::ExpectOneDelay);
    plan.duration_ms += lease_ms / 3;
}
