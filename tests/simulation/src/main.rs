//! The simulation's command line.
//!
//! ```text
//! simulation [COUNT [FIRST]]        run COUNT seeds on all cores
//! simulation for SECONDS [FIRST]    run seeds until the time is up
//! simulation seed SEED [BUG]        run one seed and print its trace; RUST_LOG=info adds the nodes' logs
//! simulation planted [COUNT [BUG]]  search up to COUNT seeds for each injected bug
//! ```
#![allow(clippy::disallowed_methods, reason = "it reports how long runs take in real time")]

use std::process::ExitCode;
use std::time::{Duration, Instant};

use consensus::simulated::Bug;
use simulation::batch::{run_isolated, run_seeds, shrink};
use simulation::injected::{BUGS, plan_with_bug, run_until_detected};
use simulation::plan::Plan;

fn numeric_arg(index: usize) -> Option<u64> {
    std::env::args().nth(index)?.parse().ok()
}

fn main() -> ExitCode {
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let passed = match std::env::args().nth(1).as_deref() {
        Some("seed" | "planted") if selected_bugs(3).is_empty() => {
            eprintln!("unknown bug; use one of: {}", BUGS.map(|(bug, _)| format!("{bug:?}")).join(", "));
            false
        }
        Some("seed") => run_one_seed(numeric_arg(2).unwrap_or(1)),
        Some("planted") => detect_injected_bugs(numeric_arg(2).unwrap_or(300), threads),
        Some("for") => run(u64::MAX / 2, numeric_arg(3).unwrap_or(1), numeric_arg(2).unwrap_or(60), threads),
        _ => run(numeric_arg(1).unwrap_or(1_000), numeric_arg(2).unwrap_or(1), u64::MAX / 2, threads),
    };
    if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Returns the bug named by the argument at `index`, or all bugs if the argument is absent.
fn selected_bugs(index: usize) -> Vec<Bug> {
    let name = std::env::args().nth(index);
    let is_selected = |bug: &Bug| name.as_ref().is_none_or(|name| *name == format!("{bug:?}"));
    BUGS.into_iter().map(|(bug, _)| bug).filter(is_selected).collect()
}

fn run_one_seed(seed: u64) -> bool {
    if let Some(level) = std::env::var("RUST_LOG").ok().and_then(|level| level.parse().ok()) {
        simulation::logs::print(level);
    }
    let bug = std::env::args().nth(3).and_then(|_| selected_bugs(3).first().copied());
    let plan = bug.map_or_else(|| Plan::from_seed(seed), |bug| plan_with_bug(bug, seed));
    plan.settings.iter().zip(1..).for_each(|(settings, host)| println!("host {host}: {settings:?}"));
    let outcome = run_isolated(&plan, true);
    println!("{outcome:#?}");
    outcome.violation.is_none()
}

fn detect_injected_bugs(count: u64, threads: usize) -> bool {
    let mut found = 0;
    let bugs = selected_bugs(3);
    for bug in &bugs {
        let started = Instant::now();
        let totals = run_until_detected(*bug, count, threads);
        let (seeds, elapsed_s) = (totals.seeds, started.elapsed().as_secs_f64());
        match totals.violations.first() {
            Some((seed, violation)) => {
                println!("{bug:?}: found after {seeds} seeds, {elapsed_s:.1} s; seed {seed}: {violation}")
            }
            None => println!("{bug:?}: NOT found in {seeds} seeds, {elapsed_s:.1} s"),
        }
        found += usize::from(!totals.violations.is_empty());
    }
    found == bugs.len()
}

fn run(count: u64, first: u64, seconds: u64, threads: usize) -> bool {
    let started = Instant::now();
    let totals = run_seeds(first, count, threads, |plan, outcome| {
        if let Some(violation) = &outcome.violation {
            println!("seed {}: {violation}", plan.seed);
        }
        if plan.seed.is_multiple_of(500) {
            println!("reached seed {} after {} s", plan.seed, started.elapsed().as_secs());
        }
        started.elapsed() < Duration::from_secs(seconds)
    });
    let elapsed_s = started.elapsed().as_secs_f64();
    println!("{totals:#?}\n{:.1} seeds per second on {threads} threads", totals.seeds as f64 / elapsed_s);
    let Some((seed, violation)) = totals.violations.first() else { return true };
    println!("seed {seed}: {violation}\nminimized plan:");
    shrink(&Plan::from_seed(*seed)).events.iter().for_each(|planned| println!("  {planned}"));
    println!("reproduce with: cargo run --release -- seed {seed}");
    false
}
