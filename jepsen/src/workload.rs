//! The clients that use the registry during faults and record what they observe.
//!
//! A run calls [`start`] once the cluster accepts pushes, and [`Workload::stop`] at the end of the main phase. After
//! healing, it calls [`final_reads`] and [`inspect_disks`].

mod authorization;
mod connection;
mod cutover;
mod disks;
mod first_pulls;
mod large_uploads;
mod policies;
mod pushes;
mod read_back;
mod rounds;
mod state_samples;
mod unreferenced;
mod uploads;
mod webhooks;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tests::content::Random;
use tokio::task::JoinSet;

use self::connection::Connection;
use self::cutover::Migrator;
use self::pushes::{PendingImages, Pusher};
use self::uploads::Uploader;
use crate::clock::Clock;
use crate::coverage::Progress;
use crate::observations::cutover::Cutover;
use crate::observations::{
    AccessStep, FirstPull, Observations, PolicyStep, Push, StateSample, UnreferencedBlob, Upload,
};

pub(crate) use self::cutover::pull_migrated_images;
pub(crate) use self::disks::inspect_disks;
pub(crate) use self::large_uploads::LargeUploads;
pub(crate) use self::read_back::final_reads;
pub(crate) use self::webhooks::Webhooks;

/// The addresses of one member.
#[derive(Clone, Debug)]
pub(crate) struct MemberEndpoints {
    pub(crate) name: String,
    pub(crate) region: String,
    /// The registry listener.
    pub(crate) http: SocketAddr,
    /// The admin API endpoint.
    pub(crate) admin: String,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WorkloadConfig {
    pub(crate) seed: u64,
    /// Number of concurrent clients. Zero selects the authorization workload.
    pub(crate) clients: usize,
    /// The conflicting clients read each write back from all members in parallel.
    pub(crate) has_dense_reads: bool,
    pub(crate) shortest_round_trip: Duration,
}

/// The running clients.
pub(crate) struct Workload {
    is_stopped: Arc<AtomicBool>,
    progress: Progress,
    tasks: JoinSet<TaskOutput>,
    observations: Observations,
}

/// The records of one client task. Some variants also carry its request count.
enum TaskOutput {
    Rounds(Vec<rounds::RoundResult>),
    Pushes(Vec<Push>, usize),
    FirstPulls(Vec<FirstPull>, usize),
    Uploads(Vec<Upload>, usize),
    UnreferencedBlobs(Vec<UnreferencedBlob>),
    PolicySteps(Vec<PolicyStep>),
    StateSamples(Vec<StateSample>),
    AccessSteps(Vec<AccessStep>),
    Cutovers(Vec<Cutover>),
}

/// Spawns the clients on the current Tokio runtime. They run until they are stopped.
pub(crate) fn start(members: Vec<MemberEndpoints>, config: WorkloadConfig, clock: Clock) -> Workload {
    let is_stopped = Arc::new(AtomicBool::new(false));
    let progress = Progress::default();
    let connections = Connection::for_members(&members, clock, &is_stopped, &progress);
    let counts = progress.clone();
    let mut tasks = JoinSet::new();
    let observations =
        Observations { members: members.iter().map(|member| member.name.clone()).collect(), ..Observations::default() };
    if config.clients == 0 {
        // The authorization workload requires login, so the anonymous clients cannot run with it.
        let (targets, stop_flag, random) =
            ((members.clone(), connections), is_stopped.clone(), Random::new(config.seed));
        tasks.spawn(async move { TaskOutput::AccessSteps(authorization::run(targets.0, targets.1, random).await) });
        tasks.spawn(
            async move { TaskOutput::StateSamples(state_samples::run(members, clock, stop_flag, counts).await) },
        );
        return Workload { is_stopped, progress, tasks, observations };
    }
    let pending_images = Arc::new(PendingImages::default());
    let groups = (config.clients * 3 / 5 / rounds::CLIENTS_PER_ROUND).max(1);
    let uploaders = (config.clients / 10).max(1);
    let pushers = config.clients.saturating_sub(groups * rounds::CLIENTS_PER_ROUND + uploaders).max(1);
    let mut random = Random::new(config.seed);
    for group in 0..groups {
        let (connections, seed, first) = (connections.clone(), random.next(), group * rounds::CLIENTS_PER_ROUND);
        tasks.spawn(async move { TaskOutput::Rounds(rounds::run(connections, config, seed, first).await) });
    }
    let mut client = groups * rounds::CLIENTS_PER_ROUND;
    for number in 0..pushers {
        let (mut connections, random, pending_images) =
            (connections.clone(), Random::new(random.next()), pending_images.clone());
        connections.rotate_left(number % members.len());
        let pusher = Pusher { client, connections, random, seed: config.seed, pending_images };
        tasks.spawn(async move {
            let (pushes, requests) = pusher.run().await;
            TaskOutput::Pushes(pushes, requests)
        });
        client += 1;
    }
    for _ in 0..uploaders {
        let uploader = Uploader { client, connections: connections.clone(), random: Random::new(random.next()) };
        tasks.spawn(async move {
            let (uploads, requests) = uploader.run().await;
            TaskOutput::Uploads(uploads, requests)
        });
        client += 1;
    }
    let (targets, random) = ((members.clone(), connections.clone()), Random::new(random.next()));
    tasks.spawn(async move { TaskOutput::UnreferencedBlobs(unreferenced::run(targets.0, targets.1, random).await) });
    let (policy_targets, random) = ((members.clone(), connections.clone()), Random::new(config.seed ^ 1));
    tasks
        .spawn(async move { TaskOutput::PolicySteps(policies::run(policy_targets.0, policy_targets.1, random).await) });
    for connection in connections {
        let pending_images = pending_images.clone();
        tasks.spawn(async move {
            let (pulls, requests) = first_pulls::run(connection, pending_images).await;
            TaskOutput::FirstPulls(pulls, requests)
        });
    }
    let stop_flag = is_stopped.clone();
    tasks.spawn(async move { TaskOutput::StateSamples(state_samples::run(members, clock, stop_flag, counts).await) });
    Workload { is_stopped, progress, tasks, observations }
}

impl Workload {
    /// Adds migrations from source registries that listen on `source_address`.
    pub(crate) fn add_cutovers(
        &mut self,
        members: Vec<MemberEndpoints>,
        source_address: IpAddr,
        seed: u64,
        clock: Clock,
    ) {
        let migrator = Migrator { members, source_address, clock, progress: self.progress.clone() };
        let cutovers = migrator.run(Random::new(seed ^ 2), self.is_stopped.clone());
        self.tasks.spawn(async move { TaskOutput::Cutovers(cutovers.await) });
    }

    /// The samples that the clients have collected so far.
    pub(crate) fn progress(&self) -> &Progress {
        &self.progress
    }

    /// Stops all clients, waits for their requests in flight, and merges their records.
    pub(crate) async fn stop(self) -> Observations {
        let Workload { is_stopped, tasks, mut observations, .. } = self;
        is_stopped.store(true, Ordering::Relaxed);
        for output in tasks.join_all().await {
            let requests = match output {
                TaskOutput::Rounds(rounds) => {
                    rounds.into_iter().for_each(|done| done.add_to(&mut observations));
                    0
                }
                TaskOutput::Pushes(pushes, requests) => {
                    observations.pushes.extend(pushes);
                    requests
                }
                TaskOutput::FirstPulls(pulls, requests) => {
                    observations.first_pulls.extend(pulls);
                    requests
                }
                TaskOutput::Uploads(uploads, requests) => {
                    observations.uploads.extend(uploads);
                    requests
                }
                TaskOutput::UnreferencedBlobs(unreferenced) => {
                    observations.unreferenced = unreferenced;
                    observations.unreferenced.len()
                }
                TaskOutput::PolicySteps(steps) => {
                    observations.policy_steps = steps;
                    observations.policy_steps.len()
                }
                TaskOutput::AccessSteps(access_steps) => {
                    observations.access_steps = access_steps;
                    observations.access_steps.len()
                }
                TaskOutput::Cutovers(cutovers) => {
                    observations.cutovers = cutovers;
                    let tags = observations.cutovers.iter().flat_map(|cutover| cutover.tags.values());
                    tags.map(|tag| tag.pulls.len() + tag.cluster_writes.len()).sum()
                }
                TaskOutput::StateSamples(samples) => {
                    observations.state_samples = samples;
                    0
                }
            };
            observations.requests += requests;
        }
        observations.pushes.sort_by_key(|push| push.put.begin);
        observations
    }
}

#[cfg(test)]
mod cluster_tests;
