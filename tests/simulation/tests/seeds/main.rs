//! Checks that guarantees hold under random faults, that injected bugs are detected, and that runs are deterministic.

mod gates;
mod leases;
mod links;
mod oracle;
mod siblings;

use simulation::batch::{run_isolated, run_seeds, shrink};
use simulation::injected::{BUGS, plan_with_bug, run_until_detected};
use simulation::plan::{Plan, Scenario};

/// The number of seeds by default, and with `LONGSHORE_TEST_SCALE=100%`. The default is small enough to run on every
/// change.
const SEEDS: (u64, u64) = (60, 10_000);
/// Fixed, so that every run tests the same plans.
const FIRST_SEED: u64 = 10_007_000_000;

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.trim_end_matches('%').parse().ok()
}

#[test]
fn guarantees_hold_under_random_faults() {
    let first = env_number("LONGSHORE_TEST_SEED").unwrap_or(FIRST_SEED);
    let percent = env_number("LONGSHORE_TEST_SCALE").unwrap_or(0).min(100);
    let count = (SEEDS.1 * percent / 100).max(SEEDS.0);
    println!("{count} seeds starting at {first}; repeat with LONGSHORE_TEST_SEED={first}");
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let totals = run_seeds(first, count, threads, |_, outcome| outcome.violation.is_none());
    println!("{totals:?}");
    if let Some((seed, violation)) = totals.violations.first() {
        let plan = shrink(&Plan::from_seed(*seed));
        let needed: Vec<String> = plan.events.iter().map(ToString::to_string).collect();
        panic!("seed {seed}: {violation}\n{}\nreproduce with `cargo run -- seed {seed}`", needed.join("\n"));
    }
    assert!(
        totals.writes > count && totals.reads > count && totals.elections > count,
        "too few writes, reads or elections for a meaningful test: {totals:?}"
    );
    assert!(totals.leased_reads > totals.reads / 5, "too few reads used a lease: {totals:?}");
}

#[test]
fn injected_bugs_are_detected() {
    for (bug, _) in BUGS {
        // The first seed is usually enough, so a second thread would only add work.
        let totals = run_until_detected(bug, 200, 1);
        println!("{bug:?}: {:?} after {} seeds", totals.violations.first(), totals.seeds);
        let Some((seed, _)) = totals.violations.first() else { panic!("{bug:?} was not detected") };
        let control = run_isolated(&Plan { bug: None, ..plan_with_bug(bug, *seed) }, false);
        assert_eq!(control.violation, None, "seed {seed} also fails without {bug:?}");
    }
}

#[test]
fn same_seed_produces_identical_runs() {
    // The last seed has siblings.
    for seed in (1..=8).chain([10]) {
        let plan = Plan::from_seed(seed);
        assert_eq!(run_isolated(&plan, false), run_isolated(&plan, false), "seed {seed}");
    }
}

#[test]
fn reverted_voters_lose_no_acknowledged_write() {
    for scenario in [Scenario::RevertedVoter, Scenario::RevertedMajority] {
        for seed in 1..=3 {
            let outcome = run_isolated(&Plan::for_scenario(scenario, seed), false);
            assert_eq!(outcome.violation, None, "{scenario:?}, seed {seed}");
        }
    }
}
