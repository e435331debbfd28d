//! What read leases cost and what they assume, measured in simulated time.

use consensus::{LeaseMode, Profile};
use simulation::batch::run_isolated;
use simulation::machine::Freeze;
use simulation::plan::{Event, HOLDER, HOSTS_MAX, HolderFailure, Plan, Scenario};
use simulation::run::Outcome;

fn assert_passes(plan: &Plan) -> Outcome {
    let outcome = run_isolated(plan, false);
    assert_eq!(outcome.violation, None, "{plan:#?}");
    outcome
}

/// The scenario itself checks the delays.
fn assert_delays_writes_once(failure: HolderFailure) {
    assert_passes(&Plan::for_scenario(Scenario::FailedHolder(failure), 1));
}

fn has_stale_read(plan: &Plan) -> bool {
    run_isolated(plan, false).violation.is_some_and(|violation| violation.starts_with("stale linearizable read"))
}

#[test]
fn dead_holder_delays_writes_once() {
    assert_delays_writes_once(HolderFailure::Dead);
}

#[test]
fn paused_holder_delays_writes_once() {
    assert_delays_writes_once(HolderFailure::Paused);
}

#[test]
fn holder_with_a_stalled_disk_delays_writes_once() {
    assert_delays_writes_once(HolderFailure::StalledDisk);
}

#[test]
fn holder_that_cannot_send_delays_writes_once() {
    assert_delays_writes_once(HolderFailure::Mute);
}

#[test]
fn flapping_holder_delays_writes_once() {
    assert_delays_writes_once(HolderFailure::Flapping);
}

/// Plans that restart a holder during writes, and expect no delay. The seeds vary the time between two heartbeats.
fn restart_plans(is_graceful: bool, is_immediate: bool) -> impl Iterator<Item = Plan> {
    let profiles = [(Profile::Lan, 800), (Profile::Auto, 800), (Profile::Wan, 3_000)];
    (1..=12).zip(profiles.into_iter().cycle()).map(move |(seed, (profile, lease_ms))| {
        let mut plan = Plan { write_percent: 0, ..Plan::without_faults(3, seed) };
        plan.set_profile(profile);
        plan.add(0, 1_500 + lease_ms * 2, Event::ExpectNoDelay);
        let downtime_ms = if is_immediate { 0 } else { lease_ms * 3 / 2 };
        plan.add(100 + seed * 37, downtime_ms, Event::Stop { host: HOLDER, is_graceful });
        plan
    })
}

#[test]
fn graceful_restart_delays_no_write() {
    for plan in restart_plans(true, true).chain(restart_plans(true, false)) {
        let outcome = assert_passes(&plan);
        assert!(outcome.crashes == 1 && outcome.writes > 10, "seed {}: {outcome:?}", plan.seed);
    }
}

/// The control for the test above.
#[test]
fn forced_restart_delays_a_write() {
    for plan in restart_plans(false, false) {
        let violation = run_isolated(&plan, false).violation.unwrap_or_default();
        assert!(violation.starts_with("a write was delayed"), "seed {}: {violation:?}", plan.seed);
    }
}

#[test]
fn recovered_holder_gets_a_lease_again() {
    let mut plan = Plan { write_percent: 0, ..Plan::for_scenario(Scenario::IsolatedHolder, 1) };
    assert_passes(plan.add(2_000, 12_000, Event::ExpectLeases));
}

/// The run starts only once the learner holds a lease too.
#[test]
fn voters_and_learners_read_under_leases() {
    let outcome = assert_passes(Plan::without_faults(HOSTS_MAX, 1).add(0, 1_000, Event::WriteAtLeader));
    assert!(outcome.leased_reads > outcome.reads * 2 / 3, "{outcome:?}");
}

#[test]
fn other_lease_modes_use_no_read_lease() {
    for mode in [LeaseMode::Leader, LeaseMode::Off] {
        let mut plan = Plan::without_faults(3, 1);
        plan.settings.iter_mut().for_each(|settings| settings.leases = mode);
        let outcome = assert_passes(plan.add(0, 1_000, Event::WriteAtLeader));
        assert!(outcome.reads > 10 && outcome.leased_reads == 0, "{mode:?}: {outcome:?}");
    }
}

/// Shows that simulated drift reaches the lease code, and that the oracle notices a window of a few milliseconds.
#[test]
fn drift_beyond_the_assumption_causes_a_stale_read() {
    assert!((1..=20).any(|seed| {
        let mut plan = Plan::for_scenario(Scenario::IsolatedHolder, seed);
        plan.settings.iter_mut().for_each(|settings| settings.drift_permille = 100);
        // The last host is the isolated holder, unless it leads.
        plan.settings[usize::from(plan.hosts) - 1].drift_permille = 0;
        has_stale_read(&plan)
    }));
}

#[test]
fn only_the_wall_clock_protects_a_suspended_holder() {
    let mut plan = Plan::without_faults(3, 1);
    plan.add(100, 2_000, Event::Isolate { host: HOLDER }).add(100, 2_000, Event::WriteAtLeader);
    assert_passes(plan.add(100, 1_200, Event::Freeze { host: HOLDER, kind: Freeze::Suspend }));
    assert!(has_stale_read(plan.add(200, 0, Event::StepWallClock { host: HOLDER, by_ms: -1_200 })));
}

/// The leader abandons its append stream and purges its log, while the connection survives.
#[test]
fn holder_catches_up_after_a_pause_longer_than_the_append_timeout() {
    let mut plan = Plan { write_percent: 0, ..Plan::without_faults(3, 13) };
    plan.set_profile(Profile::Wan);
    assert_passes(plan.add(0, 9_000, Event::ExpectOneDelay).add(
        200,
        7_500,
        Event::Freeze { host: HOLDER, kind: Freeze::Pause },
    ));
}
