//! The course of a run: faults on the previous release, the upgrade, and faults on this one. Takes samples meanwhile.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use tests::content::Random;
use tokio::time::Instant;

use crate::load::{Load, random_index};
use crate::plan::{LAYOUT, Plan, REGIONS, RESTARTABLE};
use crate::resources::Sample;
use crate::testbed::{Fault, Testbed};

/// Faults are drawn without replacement, so a round has every kind.
const FAULTS_PER_ROUND: usize = 12;
const SUPERVISION_INTERVAL: Duration = Duration::from_secs(1);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(60);

/// What happened in a run. Times are minutes since its start.
#[derive(Default)]
pub(crate) struct History {
    /// Each fault, from its injection until the cluster was ready again.
    pub(crate) faults: Vec<(Fault, Range<f64>)>,
    /// From the first restart until the last sibling had joined.
    pub(crate) upgrade: Range<f64>,
    /// For each node of the layout.
    pub(crate) samples: [Vec<Sample>; LAYOUT.len()],
    /// When the load stopped.
    pub(crate) end: f64,
}

pub(crate) async fn run(testbed: &mut Testbed, plan: Plan, random: Random) -> History {
    let load = Arc::clone(&testbed.load);
    let started = load.journal.started;
    let mut schedule = Schedule {
        testbed,
        load: &load,
        plan,
        random,
        round: Vec::new(),
        history: History::default(),
        next_sample: started,
        next_progress: started + PROGRESS_INTERVAL,
    };
    schedule.inject_until(started + plan.duration() / 10, 1).await;
    let began = load.journal.minutes();
    let is_upgraded = load.journal.guard("upgrade", schedule.upgrade()).await.is_some();
    schedule.history.upgrade = began..load.journal.minutes();
    if is_upgraded {
        schedule.round.clear();
        schedule.inject_until(started + plan.duration(), FAULTS_PER_ROUND).await;
    }
    History { end: load.journal.minutes(), ..schedule.history }
}

struct Schedule<'a> {
    testbed: &'a mut Testbed,
    load: &'a Load,
    plan: Plan,
    random: Random,
    /// The numbers of the faults that this round has not had yet.
    round: Vec<usize>,
    history: History,
    next_sample: Instant,
    next_progress: Instant,
}

impl Schedule<'_> {
    async fn inject_until(&mut self, deadline: Instant, faults_min: usize) {
        let total_min = self.history.faults.len() + faults_min;
        while self.history.faults.len() < total_min || Instant::now() + self.plan.fault_interval() / 2 < deadline {
            self.inject().await;
        }
        self.observe_until(deadline).await;
    }

    /// Takes one interval. The fault begins after a third of it, and lasts for up to another third.
    async fn inject(&mut self) {
        let load = self.load;
        let interval = self.plan.fault_interval();
        let start = Instant::now();
        self.observe_until(start + interval / 3).await;
        let leader = load.journal.guard("election", self.testbed.cluster.leader()).await.unwrap_or(0);
        let fault = self.draw(leader);
        let duration = interval * (5 + self.random.below(16) as u32) / 60;
        let (kind, target) = fault.describe();
        let subject = format!("{kind}: {target}");
        load.journal.log(&format!("{subject}, for {duration:.0?}; {} leads", LAYOUT[leader].name));
        let began = load.journal.minutes();
        load.journal.guard(&subject, self.testbed.inject(fault)).await;
        self.observe_until(Instant::now() + duration).await;
        load.journal.guard(&subject, self.testbed.heal(fault)).await;
        self.history.faults.push((fault, began..load.journal.minutes()));
        self.observe_until(start + interval).await;
    }

    /// Half of the faults of a node are aimed at the leader.
    fn draw(&mut self, leader: usize) -> Fault {
        if self.round.is_empty() {
            self.round.extend(0..FAULTS_PER_ROUND);
        }
        let position = random_index(&mut self.random, self.round.len());
        let joined = self.load.joined();
        let node = if self.random.below(2) == 0 { leader } else { random_index(&mut self.random, joined) };
        let is_late = joined == LAYOUT.len() && self.load.journal.started.elapsed() > self.plan.duration() / 5;
        let restartable = if is_late && !RESTARTABLE.contains(&node) {
            RESTARTABLE[random_index(&mut self.random, RESTARTABLE.len())]
        } else {
            node
        };
        match self.round.swap_remove(position) {
            0 | 1 => Fault::Kill(restartable),
            2 => Fault::Restart(restartable),
            3 | 4 => Fault::Pause(node),
            5 | 6 => Fault::Partition(node),
            7 => Fault::LeaderTransfer((leader + 1) % REGIONS),
            8 => Fault::BucketOutage,
            9 => Fault::UpstreamOutage,
            10 => Fault::MirrorOutage,
            _ => Fault::ReceiverOutage,
        }
    }

    /// Upgrades one node after the other, with a fault in between, and then adds the siblings.
    async fn upgrade(&mut self) {
        for (node, member) in LAYOUT[..REGIONS].iter().enumerate() {
            if node > 0 {
                self.inject().await;
            }
            self.load.journal.log(&format!("upgrading {}", member.name));
            self.testbed.inject(Fault::Restart(node)).await;
            self.testbed.old_nodes = node + 1..REGIONS;
            self.testbed.heal(Fault::Restart(node)).await;
        }
        let level = self.testbed.cluster.await_newest_level().await;
        self.load.journal.log(&format!("the format level is {level}"));
        for (node, member) in LAYOUT.iter().enumerate().skip(REGIONS) {
            let cluster = &mut self.testbed.cluster;
            cluster.restart(node);
            cluster.join(node, 0, None).await;
            cluster.await_ready().await;
            self.load.add_node();
            self.load.journal.log(&format!("{} joined", member.name));
        }
    }

    /// Contacts no node, because one may be frozen.
    async fn observe_until(&mut self, deadline: Instant) {
        loop {
            self.testbed.supervise();
            let now = Instant::now();
            if now >= self.next_sample {
                self.next_sample = now + self.plan.sample_interval();
                self.sample();
            }
            if now >= self.next_progress {
                self.next_progress += PROGRESS_INTERVAL;
                self.print_progress();
            }
            if now >= deadline {
                return;
            }
            tokio::time::sleep_until(deadline.min(now + SUPERVISION_INTERVAL)).await;
        }
    }

    fn sample(&mut self) {
        let minute = self.load.journal.minutes();
        for (region, samples) in self.testbed.cluster.regions.iter().zip(&mut self.history.samples) {
            if region.is_running() {
                samples.push(Sample::take(region, minute));
            }
        }
        // The mocks record every request.
        self.load.upstream.clear_log();
        self.testbed.mirror_target.clear_log();
    }

    fn print_progress(&self) {
        let journal = &self.load.journal;
        let totals = journal.totals();
        let checked = totals.checked();
        let rate = checked as f64 / journal.started.elapsed().as_secs_f64();
        let retryable: u64 = totals.operations.values().map(|counts| counts.retryable).sum();
        let violations: u64 = totals.violations.values().sum();
        let latest = self.history.samples.iter().filter_map(|samples| samples.last());
        let [memory, descriptors, threads] =
            [0, 1, 2].map(|resource| Vec::from_iter(latest.clone().map(|sample| sample.values[resource])));
        journal.log(&format!(
            "{checked} checked ({rate:.0}/s), {retryable} retryable errors, {violations} violations, \
             memory {memory:.0?} MiB, descriptors {descriptors:.0?}, threads {threads:.0?}"
        ));
    }
}
