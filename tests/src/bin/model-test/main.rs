//! A model-based test of data safety. It draws random operations of clients and operators, runs them on real nodes,
//! and compares the cluster with a model after each one. `docs/internals/testing.md` lists the rules.

mod accident;
mod artifact;
mod checks;
mod clock;
mod durability;
mod model;
mod operations;
mod policies;
mod swarm;
mod testbed;
mod world;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, ValueEnum as _};
use tests::content::Random;
use tokio::time::Instant;

use crate::accident::Accident;
use crate::swarm::{Feature, Swarm};
use crate::world::{Step, Stop, World};

/// Most operations need a certain state, so a step may take many draws.
const DRAWS_MAX: usize = 1000;

/// Runs random operations on a local cluster, and checks that no image is lost and no loss is hidden.
///
/// Exits with 1 if a rule was violated, and with 3 if no seed ran to its end.
#[derive(Parser)]
struct Arguments {
    /// The first seed
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Operations per seed
    #[arg(long, default_value_t = 40)]
    steps: u64,
    /// Start further seeds until this time has passed, such as 1h. Default: run one seed
    #[arg(long, value_parser = parse_duration)]
    duration: Option<Duration>,
    /// Directory with longshore-node and cluster-cli. Default: build them
    #[arg(long)]
    programs: Option<PathBuf>,
    /// Combine these features. Default: each seed chooses
    #[arg(long, value_delimiter = ',')]
    features: Vec<Feature>,
    /// Begin with this accident, and draw no other. Default: each seed chooses
    #[arg(long)]
    accident: Option<Accident>,
    /// How long the cluster may take to meet an expectation
    #[arg(long, default_value = "90s", value_parser = parse_duration)]
    timeout: Duration,
    /// Print each command and its output immediately
    #[arg(long)]
    verbose: bool,
}

fn parse_duration(text: &str) -> Result<Duration, String> {
    domain::units::parse_duration_ms(text).map(Duration::from_millis).map_err(|error| error.to_string())
}

#[derive(Default)]
struct Totals {
    operations: BTreeMap<&'static str, u64>,
    accidents: BTreeMap<String, u64>,
    passed: u64,
    failed: u64,
    inconclusive: u64,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if let Some(directory) = &arguments.programs {
        tests::binaries::use_programs_in(&std::path::absolute(directory).expect("the working directory exists"));
    }
    // A build does not count towards the duration.
    tests::binaries::binaries();
    let deadline = Instant::now() + arguments.duration.unwrap_or_default();
    let mut totals = Totals::default();
    for seed in arguments.seed..=u64::MAX {
        run_seed(seed, &arguments, &mut totals).await;
        if Instant::now() >= deadline {
            break;
        }
    }
    let Totals { operations, accidents, passed, failed, inconclusive } = totals;
    println!("{} operations: {operations:?}", operations.values().sum::<u64>());
    println!("accidents: {accidents:?}");
    println!("seeds: {passed} passed, {failed} failed, {inconclusive} inconclusive");
    match (failed, passed) {
        (0, 0) => ExitCode::from(3),
        (0, _) => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    }
}

fn accidents(seed: u64, arguments: &Arguments) -> Vec<Accident> {
    let all = Accident::value_variants();
    let is_requested = arguments.features.contains(&Feature::Accidents);
    match (arguments.accident, Accident::of_seed(seed)) {
        (Some(only), _) => vec![only],
        (None, Some(first)) if is_requested || arguments.features.is_empty() => [&[first], all].concat(),
        (None, None) if is_requested => all.to_vec(),
        _ => Vec::new(),
    }
}

async fn run_seed(seed: u64, arguments: &Arguments, totals: &mut Totals) {
    let started = Instant::now();
    let swarm = Swarm::draw(seed, &arguments.features).with_accidents(accidents(seed, arguments));
    println!("seed {seed}: {swarm}");
    let mut world = World::new(swarm, arguments.timeout, arguments.verbose).await;
    let result = run_steps(&mut world, seed, arguments.steps, totals).await;
    for accident in &world.accidents {
        *totals.accidents.entry(format!("{accident:?}")).or_default() += 1;
    }
    if world.violations.is_empty() && result.is_ok() {
        totals.passed += 1;
        println!("seed {seed} passed in {} s", started.elapsed().as_secs());
        return;
    }
    println!("{}", world.testbed.transcript());
    for violation in &world.violations {
        println!("seed {seed} VIOLATION: {violation}");
    }
    if let Err(Stop::Inconclusive(reason)) = result {
        println!("seed {seed} ended early: {reason}");
    }
    if world.violations.is_empty() {
        totals.inconclusive += 1;
    } else {
        totals.failed += 1;
    }
    println!("the files of seed {seed} are kept in {}", world.testbed.keep_files().display());
}

async fn run_steps(world: &mut World, seed: u64, steps: u64, totals: &mut Totals) -> Step {
    // Each step has its own generator, so that a retry in one step does not change the draws of the next.
    let mut seeds = Random::new(!seed);
    world.random = Random::new(seeds.next());
    operations::set_up(world).await?;
    checks::check_all(world).await?;
    for _ in 0..steps {
        world.random = Random::new(seeds.next());
        world.model.step += 1;
        world.testbed.note(format!("# step {}", world.model.step));
        *totals.operations.entry(run_operation(world).await?).or_default() += 1;
        checks::check_all(world).await?;
    }
    Ok(())
}

async fn run_operation(world: &mut World) -> Step<&'static str> {
    for _ in 0..DRAWS_MAX {
        let operation = operations::draw(world)?;
        match (operation.run)(world).await {
            Err(Stop::NotApplicable) => {}
            result => return result.map(|()| operation.name),
        }
    }
    Err(Stop::Inconclusive("no operation applies".to_owned()))
}
