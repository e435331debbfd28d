//! The startup sequence: opens the log and state, starts Raft and spawns the background tasks.

use std::sync::Arc;

use domain::Durability;
use futures_util::FutureExt as _;
use identity::Keys;
use runtime::{TaskKind, Tasks};
use state::command::NewNode;

use super::fetch_state::FetchContext;
use super::files::{self, storage_error};
use super::identity_file::IdentityFile;
use super::{Error, RunningMember, crash_marker, fetch_state, genesis, migrate, publish_ca, start_raft};
use crate::member::{Context, Member};
use crate::model::{Config, Identity, Timing};
use crate::network::peers::Peers;
use crate::propose::Proposer;
use crate::read::Reader;
use crate::state_machine::{SpoolManager, StateFile};
use crate::{divergence, leader, log, maintenance, removal, repair, step_down, timing};

pub(super) enum StartMode {
    /// Start from the existing log and state.
    Existing,
    /// Start as the first node of a new cluster.
    Genesis(NewNode, Durability),
}

/// Starts Raft and all background tasks of this crate.
pub(super) async fn start(
    config: Config,
    identity: IdentityFile,
    keys: Option<Keys>,
    mode: StartMode,
    tasks: Tasks,
) -> Result<RunningMember, Error> {
    if let StartMode::Genesis(..) = &mode {
        files::create(&config, &identity)?;
    }
    let member = open_member(config, identity, keys.clone(), tasks.clone()).await?;
    let proposer = Proposer::new(member.clone());
    let (reader, waiting) = Reader::new(member.clone());
    tasks.spawn(TaskKind::Raft, "quorum-monitor", member.clone().monitor_quorum());
    tasks.spawn(TaskKind::Raft, "read-rounds", reader.clone().run_rounds(waiting));
    tasks.spawn(TaskKind::Raft, "read-probe", reader.clone().run_probe());
    let commits = member.state_file.clone().run_commits(member.log.free_space.clone(), tasks.clone());
    tasks.spawn(TaskKind::Raft, "state-commits", commits);
    spawn_cancellable(&tasks, TaskKind::Raft, "divergence-check", divergence::run(member.clone()));
    spawn_cancellable(&tasks, TaskKind::Raft, "lease-policy", maintenance::maintain_lease_policy(member.clone()));
    if member.timing().is_adjustable {
        spawn_cancellable(&tasks, TaskKind::Raft, "heartbeats", timing::send_heartbeats(member.clone()));
        spawn_cancellable(&tasks, TaskKind::Raft, "election-timer", timing::run_election_timer(member.clone()));
        spawn_cancellable(&tasks, TaskKind::Raft, "timing", timing::follow_setting(member.clone()));
    }
    tasks.spawn(TaskKind::Raft, "step-down", step_down::run(member.clone()));
    spawn_cancellable(&tasks, TaskKind::Raft, "snapshot-check", divergence::run_snapshot_checks(proposer.clone()));
    if let Some(keys) = &keys {
        let renewal = maintenance::renew_on_ca_rotation(member.clone(), keys.clone());
        tasks.spawn(TaskKind::Worker, "certificate-renewal", renewal);
    }
    if let StartMode::Genesis(node, durability) = mode {
        genesis::run(&proposer, &reader, node, durability).await?;
        if let Some(keys) = &keys {
            // Wait here, because no node can join until the cluster can issue certificates.
            publish_ca::run(proposer.clone(), keys.clone()).await;
        }
    } else if let Some(keys) = keys.filter(|keys| keys.unpublished_ca().is_some()) {
        tasks.spawn(TaskKind::Worker, "publish-ca", publish_ca::run(proposer.clone(), keys));
    }
    if member.removal().is_some() {
        // The node learned of its removal before this start, and must not participate.
        member.retire().await;
        return Ok(RunningMember { proposer, reader });
    }
    tasks.spawn(TaskKind::Worker, "state-verification", repair::run_verification(member.clone()));
    spawn_cancellable(&tasks, TaskKind::Worker, "state-repair", repair::run(member.clone()));
    tasks.spawn(TaskKind::Worker, "removal-check", removal::run(member.clone()));
    tasks.spawn(TaskKind::Worker, "leader", leader::run(proposer.clone()));
    spawn_cancellable(&tasks, TaskKind::Worker, "leader-placement", leader::place_leader(member.clone()));
    tasks.spawn(TaskKind::Worker, "log-maintenance", maintenance::maintain_log(member.clone()));
    tasks.spawn(TaskKind::Worker, "addresses", maintenance::sync_peer_addresses(member.clone()));
    tasks.spawn(TaskKind::Worker, "publish-address", maintenance::publish_own_address(proposer.clone()));
    spawn_cancellable(&tasks, TaskKind::Worker, "round-trips", maintenance::measure_round_trips(member));
    spawn_cancellable(&tasks, TaskKind::Worker, "timing-measurement", timing::measure_and_publish(proposer.clone()));
    spawn_cancellable(&tasks, TaskKind::Worker, "open-store", maintenance::open_store(proposer.clone()));
    Ok(RunningMember { proposer, reader })
}

/// Spawns a task that shutdown may drop at any await point.
fn spawn_cancellable(tasks: &Tasks, kind: TaskKind, name: &'static str, task: impl Future + Send + 'static) {
    tasks.spawn(kind, name, tasks.token().run_until_cancelled_owned(task).map(drop));
}

/// Opens the log and state, migrating or replacing them if necessary, and starts Raft.
async fn open_member(
    config: Config,
    mut identity: IdentityFile,
    keys: Option<Keys>,
    tasks: Tasks,
) -> Result<Member, Error> {
    let (mut log, mut state) = files::open_and_validate(&config, &identity).await?;
    if log::migrate::is_legacy(&log.read().map_err(storage_error)?).map_err(storage_error)? {
        identity = migrate::run(&config.data, identity, log, state).await?;
        (log, state) = files::open_and_validate(&config, &identity).await?;
    }
    let timing = Timing::from_config(&config);
    let peers = Peers::new(identity.cluster, identity.incarnation, config.via.clone(), timing, keys);
    #[cfg(feature = "simulated")]
    peers.set_dialer(config.dial.clone());
    let is_received = state.is_err();
    let state = match state {
        Ok(state) => state,
        Err(corruption) => {
            let context = FetchContext { config: &config, identity: &identity, peers: &peers, log: &log };
            fetch_state::replace_from_peers(&context, &corruption, &tasks).await?
        }
    };
    crash_marker::clear(&config.data);
    let local_ids = (identity.node, identity.region, identity.store);
    let path = files::state_path(&config);
    let file = StateFile::new(path, config.state_cache_bytes, state, local_ids, identity.identity_header())
        .map_err(storage_error)?;
    let file = Arc::new(file);
    let spools = Arc::new(SpoolManager::new(file.clone(), config.data.join("snapshots")));
    check_format(&file, config.format_level_max)?;
    let started = start_raft::start(&config, &identity, log, &spools, &peers, is_received).await;
    // Raft flushes the replayed rows as it starts. If that needs a corrupt page, the next start must replace the state.
    if matches!(started, Err(Error::Storage { .. })) && file.database().corruption().is_some() {
        crash_marker::create(&config.data);
    }
    let (raft, log) = started?;
    let IdentityFile { cluster, incarnation, node, region, region_name, store } = identity;
    let identity = Identity { node, region, region_name, cluster, store };
    let member = Member::new(Context {
        raft,
        identity,
        incarnation,
        config,
        peers,
        state_file: file,
        spools,
        log,
        tasks,
        stopping: false.into(),
    });
    member.vote_lease.allow_campaigns(member.vote_lease.holder().is_none());
    Ok(member)
}

/// Fails if the cluster's format level is too new, because this node would apply commands differently from its peers.
fn check_format(file: &StateFile, supported: u32) -> Result<(), Error> {
    let active = file.format_level();
    if active <= supported {
        return Ok(());
    }
    Err(Error::Identity {
        detail: format!(
            "the cluster is at format level {active}, but this node supports only {supported}; install a newer \
             release, or raise raft.format_level_max"
        ),
    })
}
