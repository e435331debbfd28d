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
use super::{Error, RunningNode, crash_marker, fetch_state, genesis, merges, migrate, publish_ca, start_raft};
use crate::gossip::{self, progress_file};
use crate::model::{Config, Identity, Timing};
use crate::network::peers::Peers;
use crate::propose::Proposer;
use crate::raft_node::{Context, RaftNode};
use crate::read::Reader;
use crate::state_machine::{SpoolManager, StateFile};
use crate::{divergence, leader, leader_link, log, maintenance, peer_watch, removal, repair, step_down, timing};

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
) -> Result<RunningNode, Error> {
    if let StartMode::Genesis(..) = &mode {
        files::create(&config, &identity)?;
    }
    let raft_node = open_node(config, identity, keys.clone(), tasks.clone()).await?;
    let proposer = Proposer::new(raft_node.clone());
    let (reader, waiting) = Reader::new(raft_node.clone());
    tasks.spawn(TaskKind::Raft, "quorum-monitor", raft_node.clone().monitor_quorum());
    tasks.spawn(TaskKind::Raft, "read-rounds", reader.clone().run_rounds(waiting));
    tasks.spawn(TaskKind::Raft, "read-probe", reader.clone().run_probe());
    spawn_cancellable(&tasks, TaskKind::Raft, "standing", reader.clone().track_catch_up());
    let commits = raft_node.state_file.clone().run_commits(raft_node.log.free_space.clone(), tasks.clone());
    tasks.spawn(TaskKind::Raft, "state-commits", commits);
    spawn_cancellable(&tasks, TaskKind::Raft, "divergence-check", divergence::run(raft_node.clone()));
    spawn_cancellable(&tasks, TaskKind::Raft, "lease-policy", maintenance::maintain_lease_policy(raft_node.clone()));
    if raft_node.timing().is_adjustable {
        spawn_cancellable(&tasks, TaskKind::Raft, "heartbeats", timing::send_heartbeats(raft_node.clone()));
        spawn_cancellable(&tasks, TaskKind::Raft, "election-timer", timing::run_election_timer(raft_node.clone()));
        spawn_cancellable(&tasks, TaskKind::Raft, "timing", timing::follow_setting(raft_node.clone()));
    }
    spawn_cancellable(&tasks, TaskKind::Raft, "gossip", gossip::run(reader.clone()));
    let saving = progress_file::run(raft_node.clone(), raft_node.rollback_guard.causes());
    spawn_cancellable(&tasks, TaskKind::Worker, "progress-file", saving);
    tasks.spawn(TaskKind::Raft, "step-down", step_down::run(raft_node.clone()));
    spawn_cancellable(&tasks, TaskKind::Raft, "snapshot-check", divergence::run_snapshot_checks(proposer.clone()));
    if let Some(keys) = &keys {
        let renewal = maintenance::renew_on_ca_rotation(raft_node.clone(), keys.clone());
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
    if raft_node.removal().is_some() {
        // The node learned of its removal before this start, and must not participate.
        raft_node.retire().await;
        return Ok(RunningNode { proposer, reader });
    }
    tasks.spawn(TaskKind::Worker, "state-verification", repair::run_verification(raft_node.clone()));
    spawn_cancellable(&tasks, TaskKind::Worker, "state-repair", repair::run(raft_node.clone()));
    tasks.spawn(TaskKind::Worker, "removal-check", removal::run(raft_node.clone()));
    tasks.spawn(TaskKind::Worker, "leader", leader::run(proposer.clone()));
    spawn_cancellable(&tasks, TaskKind::Worker, "leader-placement", leader::place_leader(raft_node.clone()));
    tasks.spawn(TaskKind::Worker, "log-maintenance", maintenance::maintain_log(raft_node.clone()));
    spawn_cancellable(&tasks, TaskKind::Worker, "identity-file", merges::follow(raft_node.clone()));
    tasks.spawn(TaskKind::Worker, "addresses", maintenance::sync_peer_addresses(raft_node.clone()));
    spawn_cancellable(&tasks, TaskKind::Worker, "publish-address", maintenance::publish_own_address(proposer.clone()));
    spawn_cancellable(&tasks, TaskKind::Worker, "log-watch", leader_link::watch_log(raft_node.clone()));
    spawn_cancellable(&tasks, TaskKind::Worker, "leader-links", leader_link::avoid_broken_links(raft_node.clone()));
    spawn_cancellable(&tasks, TaskKind::Worker, "peer-watch", peer_watch::run(raft_node));
    spawn_cancellable(&tasks, TaskKind::Worker, "timing-measurement", timing::measure_and_publish(proposer.clone()));
    spawn_cancellable(&tasks, TaskKind::Worker, "open-store", maintenance::open_store(proposer.clone()));
    Ok(RunningNode { proposer, reader })
}

/// Spawns a task that shutdown may drop at any await point.
fn spawn_cancellable(tasks: &Tasks, kind: TaskKind, name: &'static str, task: impl Future + Send + 'static) {
    tasks.spawn(kind, name, tasks.token().run_until_cancelled_owned(task).map(drop));
}

/// Opens the log and state, migrating or replacing them if necessary, and starts Raft.
async fn open_node(
    config: Config,
    mut identity: IdentityFile,
    keys: Option<Keys>,
    tasks: Tasks,
) -> Result<RaftNode, Error> {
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
    let local_ids = (identity.node, identity.member, identity.store);
    let path = files::state_path(&config);
    let file = StateFile::new(path, config.state_cache_bytes, state, local_ids, identity.identity_header())
        .map_err(storage_error)?;
    let file = Arc::new(file);
    let spools = Arc::new(SpoolManager::new(file.clone(), config.data.join("snapshots")));
    check_format(&file, config.format_level_max)?;
    peers.releases().follow(file.watch_format_level());
    let started = start_raft::start(&config, &identity, log, &spools, &peers, is_received).await;
    // Raft flushes the replayed rows as it starts. If that needs a corrupt page, the next start must replace the state.
    if matches!(started, Err(Error::Storage { .. })) && file.database().corruption().is_some() {
        crash_marker::create(&config.data);
    }
    let (raft, log) = started?;
    let joined_as = identity.own_member();
    let IdentityFile { cluster, incarnation, node, member, member_name, store, .. } = identity;
    let identity = Identity { node, member, member_name, cluster, store };
    let raft_node = RaftNode::new(Context {
        raft,
        identity,
        joined_as,
        incarnation,
        config,
        peers,
        state_file: file,
        spools,
        log,
        tasks,
        stopping: false.into(),
        process: runtime::random::below(u64::MAX) + 1,
        outdated: tokio::sync::watch::Sender::new(None),
    });
    // `step_down` allows campaigns once the peers have been polled.
    raft_node.vote_lease.allow_campaigns(false);
    // openraft publishes the membership and the applied entry before it answers.
    drop(raft_node.raft.with_raft_state(|_| ()).await);
    progress_file::load(&raft_node);
    Ok(raft_node)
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
