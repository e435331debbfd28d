//! A run from its beginning to its verdicts: main, heal, settle, final.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Duration;

use domain::planted::Mistake;

use crate::checker::{self, Kept, Verdict};
use crate::diary::Diary;
use crate::journal::Journal;
use crate::nemesis::{self, Plan};
use crate::pulse::Pulse;
use crate::report;
use crate::scenario::Scenario;
use crate::tool;
use crate::workload::{self, Door, Hooks, Told};
use crate::world::{Ground, HOME_ADDRESS, PATIENCE, Region, World};

/// Rest between two looks at what was found.
const LOOK: Duration = Duration::from_millis(500);

/// What is to be run.
#[derive(Clone, Debug)]
pub(crate) struct Order {
    /// Cluster and faults.
    pub(crate) scenario: Scenario,
    /// Everything random comes from it.
    pub(crate) seed: u64,
    /// What the nodes do wrong on purpose.
    pub(crate) planted: Option<Mistake>,
    /// How long faults come.
    pub(crate) seconds: u64,
    /// Where everything goes that is to be kept.
    pub(crate) folder: PathBuf,
}

impl Order {
    /// What repeats it.
    pub(crate) fn command(&self) -> String {
        match self.planted {
            Some(mistake) => format!("cargo run -p jepsen -- planted {mistake} --seed {}", self.seed),
            None => command(self.scenario.name, self.seed, self.seconds),
        }
    }
}

/// What runs a scenario.
pub(crate) fn command(scenario: &str, seed: u64, seconds: u64) -> String {
    format!("cargo run -p jepsen -- run {scenario} --seed {seed} --seconds {seconds}")
}

/// Runs a scenario and judges what came of it.
pub(crate) async fn run(ground: &Ground, order: &Order) -> Result<(Journal, Vec<Verdict>), String> {
    let Order { scenario, seed, ref folder, .. } = *order;
    let regions = tests::cluster::NAMES[..scenario.regions].iter().map(|name| (*name).to_owned()).collect();
    let diary = Diary::begin(Journal { scenario: scenario.name.to_owned(), seed, regions, ..Journal::default() });
    let world = World::lay(ground, &scenario, order.planted, folder, diary.clone())?;
    world.give_birth().await?;
    let hooks = match scenario.has_hooks {
        true => Some(Hooks::add(&doors(&world), HOME_ADDRESS.into(), seed).await?),
        false => None,
    };
    if scenario.has_name() {
        nemesis::publish_name(&world).await?;
    }
    let pulse = Pulse::begin(&world).await?;
    let told = tokio::select! {
        told = phases(&world, &pulse, hooks, order) => told?,
        () = world.keep() => unreachable!("it keeps the nodes running for ever"),
    };
    for region in &world.regions {
        for (promise, what) in complaints(region, &scenario) {
            diary.breaks(promise, region.name, what);
        }
    }
    let journal = diary.close(folder)?;
    let verdicts = checker::judge(&journal, &told);
    if !verdicts.iter().any(|verdict| matches!(verdict.kept, Kept::Broken(_))) {
        world.forget_logs();
    }
    report::write(folder, &journal, &told, &verdicts, &order.command())?;
    Ok((journal, verdicts))
}

/// Waits until a promise is broken, as far as that shows before the clients' answers are judged.
async fn found(world: &World, scenario: &Scenario) {
    let is_silent = |region: &Region| complaints(region, scenario).is_empty();
    while !world.diary.has_findings() && world.regions.iter().all(is_silent) {
        tokio::time::sleep(LOOK).await;
    }
}

/// What a region's log says of broken promises, with their numbers.
fn complaints(region: &Region, scenario: &Scenario) -> Vec<(&'static str, String)> {
    // The library that reads the metadata panics on some damage. What the node makes of it is put to the test like the rest.
    let is_spoiled = region.is_spoiled.load(Ordering::Relaxed);
    let panics = panics(region.log(), |place| !(is_spoiled && place.contains("/redb-")));
    let panics = panics.into_iter().map(|line| ("", line));
    let is_touched = scenario.kinds.iter().any(|kind| kind.takes_files());
    let lost = if is_touched { Vec::new() } else { region.said("copies are missing") };
    let lost = lost.iter().map(|line| {
        let missing = &line["missing"];
        ("2", format!("blobs that it had said to hold were not on its disk: {missing}, and nobody had touched them"))
    });
    panics.chain(lost).collect()
}

/// Panics that a log tells of, as far as their places count: what was wrong, and where.
fn panics(log: &Path, counts: impl Fn(&str) -> bool) -> Vec<String> {
    let text = std::fs::read(log).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let mut lines = text.lines();
    let mut panics = Vec::new();
    while let Some(line) = lines.find(|line| line.contains("panicked at") && counts(line)) {
        let place = line.rsplit('/').next().unwrap_or(line).trim_end_matches(':');
        panics.push(format!("it panicked at {place}: {}", lines.next().unwrap_or_default()));
    }
    panics
}

fn doors(world: &World) -> Vec<Door> {
    let door = |region: &Region| Door { region: region.name.to_owned(), http: region.http, peer: region.endpoint() };
    world.regions.iter().map(door).collect()
}

async fn phases(world: &World, pulse: &Pulse, hooks: Option<Hooks>, order: &Order) -> Result<Told, String> {
    let clock = world.diary.clock();
    let doors = doors(world);

    let begin = clock.now();
    let plan = workload::Plan { seed: order.seed, clients: order.scenario.clients };
    let running = workload::start(doors.clone(), plan, clock);
    let plan = Plan::new(order.seed, order.scenario.rules());
    let tormented = tokio::select! {
        tormented = nemesis::torment(world, pulse, plan, begin + order.seconds * 1_000_000_000) => tormented,
        // Of a planted mistake one proof is enough, and nothing that follows has to work.
        () = found(world, &order.scenario), if order.planted.is_some() => return Ok(running.stop().await),
    };
    let mut told = running.stop().await;
    tormented?;
    world.diary.phase("main", begin);

    // Each fault healed what it had done; a node that ended comes back now at the latest.
    let begin = clock.now();
    world.come_back().await;
    pulse.convergence(world, "converged at the end").await;
    world.diary.phase("heal", begin);

    let begin = clock.now();
    pulse.settle(world).await;
    world.keep_out().await;
    world.diary.phase("settle", begin);

    let begin = clock.now();
    workload::final_reads(&doors, &mut told, clock).await;
    if let Some(hooks) = hooks {
        hooks.settle(&mut told).await?;
    }
    workload::look_at_disks(&world.stores().await, &mut told).await;
    if let Some(store) = &world.store
        && let Err(error) = tool::until(PATIENCE, async || store.is_clean()).await
    {
        world.diary.finding("", format!("the buckets are not as they should be: {error}"));
    }
    world.store.iter().for_each(|store| println!("{}", store.traffic()));
    world.compare_logs().await;
    world.diary.phase("final", begin);
    Ok(told)
}
