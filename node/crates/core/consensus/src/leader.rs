//! The leader's reconcile loop. It advances cluster time, rotates keys, changes membership and cleans up after
//! decommissioned members and lost stores.
//!
//! Admin commands only record the desired state. This loop makes Raft's membership match it, so a join completes even
//! if the CLI exits.

mod action;
mod lag_limit;
mod membership;
mod placement;
mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::time::Duration;

use domain::injected::{Bug, is_active};
use domain::{NodeId, Revision};
use identity::{Keys, contains_key};
use openraft::async_runtime::watch::WatchReceiver;
use runtime::clock::{self, Instant};
use runtime::random;
use state::command::AuthChange;
use state::{Command, View, rows, view};

use self::action::{Action, Description};
use self::lag_limit::LagLimit;
use self::plan::{level_to_raise, plan, plan_policy_work, protect_stores_in_handover};
use crate::key_sharing;
use crate::model::{Origin, ProposeError};
use crate::network::responses::ProposeAttempt;
use crate::propose::{Proposer, TickMark, next_deadline_in_ms};
use crate::raft::types::RaftMetrics;
use crate::raft_node::RaftNode;

pub(crate) use self::placement::place_leader;
pub(crate) use self::plan::{RaftMembership, choose_voters};

/// Delay before the first tick of a term. It doubles with each tick, up to `TICK_BUSY`. Without a short first delay,
/// frequent leader changes would stop cluster time, and garbage collection with it.
const TICK_FIRST: Duration = Duration::from_secs(1);
/// Tick interval while other entries are being written.
const TICK_BUSY: Duration = Duration::from_secs(10);
/// Tick interval of an idle cluster.
const TICK_IDLE: Duration = Duration::from_secs(60);

/// How often the loop runs when nothing wakes it.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(500);
/// Pause after a step of a join, in which the new node can catch up for the next step.
const JOIN_PAUSE: Duration = Duration::from_millis(100);
/// Pause between the pages of a long action, so that other proposals are not starved.
const PAGE_PAUSE: Duration = Duration::from_millis(10);
/// How long a learner must keep up with a busy log before it is promoted. A lagging voter would slow down commits.
const PROMOTION_DELAY: Duration = Duration::from_secs(10);

/// The tick interval that the shortest retention period needs. Expiry can be up to two ticks late.
fn retention_tick(raft_node: &RaftNode) -> Duration {
    let shortest = raft_node.local_view().and_then(|view| view.shortest_retention_ms());
    shortest.ok().flatten().map_or(TICK_IDLE, |age_ms| Duration::from_millis(age_ms / 4))
}

/// Runs the reconcile loop whenever this node is the leader.
pub(crate) async fn run(proposer: Proposer) {
    let raft_node = &proposer.raft_node;
    let token = raft_node.tasks.token();
    let mut quorum = raft_node.quorum.watch();
    let mut reconciler = Reconciler::new();
    let mut pause = RECONCILE_INTERVAL;
    loop {
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            changed = quorum.changed() => if changed.is_err() { return },
            () = token.cancelled() => return,
        }
        pause = RECONCILE_INTERVAL;
        let status = raft_node.quorum.status();
        if !status.is_leader || !status.has_quorum {
            reconciler = Reconciler::new();
            continue;
        }
        let result = tokio::select! {
            result = reconciler.step(&proposer) => result,
            // Without quorum a proposal blocks for a long time, which must not delay shutdown.
            () = token.cancelled() => return,
        };
        match result {
            Ok(next) => pause = next,
            // A proposal may fail from the shutdown before this loop sees the cancellation.
            Err(_) if token.is_cancelled() => return,
            // The loss of quorum has already been logged as a warning.
            Err(Error::Propose(error)) if !raft_node.quorum.status().has_quorum => {
                tracing::info!(%error, "leader reconciliation paused until quorum returns")
            }
            Err(error) => {
                tracing::warn!(code = "leader_task_failed", %error, "leader reconciliation failed; will retry")
            }
        }
    }
}

/// Reconciler state that lasts for one leadership term.
#[derive(Default)]
struct Reconciler {
    leading_since: Option<Instant>,
    /// The revision of the last periodic tick, or at which this term's timing began.
    last_tick: Option<Revision>,
    /// The current tick interval for a busy log.
    next_tick: Duration,
    caught_up_since: BTreeMap<NodeId, Instant>,
    lag_limit: LagLimit,
    /// The cluster key for the next rotation. Retries reuse it.
    next_key: [u8; 32],
    /// The action logged last, so that a paged action is logged only once.
    last_logged: Option<Description>,
}

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    State(#[from] view::Error),
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error("cannot rotate the cluster key: {0}")]
    Keys(std::io::Error),
    #[error("membership change failed: {0}")]
    Membership(String),
}

/// Rotates the secrets that a removed node knows. While `has_removed_node` is set, that node is still in Raft
/// and may receive the log, so the cluster key and CA are not rotated yet.
async fn rotate_secrets(
    proposer: &Proposer,
    keys: &Keys,
    view: &View,
    nodes: &BTreeSet<NodeId>,
    has_removed_node: bool,
    next_key: &mut [u8; 32],
) -> Result<(), Error> {
    let mut changes = Vec::new();
    let exposed_since = view.secrets_exposed_since()?.filter(|_| !has_removed_node);
    let is_exposed = exposed_since.is_some();
    let current = view.ca()?;
    if is_exposed && current.as_ref().is_some_and(|row| !keys.can_unseal_ca(row)) {
        // The current CA has to sign its successor.
        key_sharing::fetch_from_peers(&proposer.raft_node, keys).await.map_err(Error::Keys)?;
    }
    if is_exposed && !key_sharing::distribute(&proposer.raft_node, keys, nodes, next_key).await.map_err(Error::Keys)? {
        return Err(Error::Keys(std::io::Error::other("the new key has not reached a majority of the nodes yet")));
    }
    if view.signing_key()?.is_none() || is_exposed {
        // Runs at bootstrap and twice per forced removal: immediately, because logins need a secret, and again once
        // the removed node no longer receives the log.
        let previous = if view.is_exposure_planned()? { view.signing_key()? } else { None };
        changes.push(AuthChange::SetSigningKey(keys.generate_signing_secret(previous.as_deref()).into()));
    }
    if let Some(exposed_since) = exposed_since {
        // Must be last, because this command clears the pending rotation.
        let rows::CaRow { certificate, sealed_key } = keys.generate_next_ca(current.as_ref());
        *next_key = random::bytes();
        changes.push(AuthChange::RotateCa {
            certificate: certificate.into(),
            sealed_key: sealed_key.into(),
            exposed_since,
        });
    }
    for change in changes.into_iter().map(Command::Auth).filter(|change| proposer.is_permitted(change)) {
        proposer.propose(Origin::system(), change).await?;
    }
    Ok(())
}

impl Reconciler {
    fn new() -> Self {
        Reconciler { next_tick: TICK_FIRST, next_key: random::bytes(), ..Reconciler::default() }
    }

    /// Performs the next action. Returns the pause before the next step.
    async fn step(&mut self, proposer: &Proposer) -> Result<Duration, Error> {
        let raft_node = &proposer.raft_node;
        let view = raft_node.local_view()?;
        let Some(meta) = view.meta()? else { return Ok(RECONCILE_INTERVAL) };
        if !self.tick(proposer).await {
            return Ok(RECONCILE_INTERVAL);
        }
        let raft = self.observe_membership(raft_node);
        // A voter that was elected during its own demotion keeps leading as a learner.
        if raft.learners.contains(&raft_node.identity.node) && raft_node.transfer.start(None).await {
            return Ok(RECONCILE_INTERVAL);
        }
        let nodes = view.nodes()?;
        let is_removed = |id: &NodeId| nodes.iter().any(|node| node.id == *id && node.removed);
        if let Some(keys) = raft_node.peers.keys() {
            // A restored node first records its new CA. That cancels a pending key rotation, so `Recover` has to follow
            // it.
            let is_recorded =
                |node: &rows::Node| node.id == raft_node.identity.node && contains_key(&node.certificate, keys.id());
            if raft_node.incarnation.0 > meta.incarnation && !nodes.iter().any(is_recorded) {
                return Ok(RECONCILE_INTERVAL);
            }
            let all: BTreeSet<NodeId> = raft.voters.union(&raft.learners).copied().collect();
            let has_removed_node = all.iter().any(is_removed);
            if let Err(error) = rotate_secrets(proposer, keys, &view, &all, has_removed_node, &mut self.next_key).await
                && !raft_node.tasks.token().is_cancelled()
            {
                // The next step retries. Other actions must not wait for the rotation.
                tracing::warn!(code = "key_rotation_failed", %error, "key rotation failed; will retry");
            }
        }
        let (me, incarnation) = (raft_node.identity.node, raft_node.incarnation.0);
        let action = match level_to_raise(&nodes, &raft.voters, meta.format_level) {
            // Recovery comes first, because the state still lists the lost nodes.
            _ if incarnation > meta.incarnation => Some(Action::Recover(me, incarnation)),
            Some(raise) => Some(raise),
            None => {
                let members = view.members()?;
                let stores =
                    protect_stores_in_handover(view.stores()?, &members, |store| view.is_takeover_pending(store))?;
                plan(&nodes, &members, &stores, &raft)
            }
        };
        let is_permitted = |action: &Action| action.command().is_none_or(|command| proposer.is_permitted(&command));
        let action = match action {
            None => {
                let indexing = view.is_indexing_digests()?.then_some(Action::IndexDigests);
                plan_policy_work(view.placement_move()?, &view.quotas()?).or(indexing).filter(is_permitted)
            }
            action => action,
        };
        let description = action.as_ref().map(|action| action.describe(&view));
        drop(view);
        let is_new = self.last_logged != description;
        if let Some(new) = description.as_ref().filter(|_| is_new) {
            new.log();
        }
        self.last_logged = description;
        let Some(action) = action else { return Ok(RECONCILE_INTERVAL) };
        let pause = pause_after(&action, is_new);
        match action.command() {
            Some(command) => propose_action(proposer, &action, command, pause).await,
            None => membership::perform(raft_node, action).await.map(|()| pause).map_err(Error::Membership),
        }
    }

    /// Advances cluster time from the monotonic clock. Returns false if a tick failed, as when leadership was lost.
    async fn tick(&mut self, proposer: &Proposer) -> bool {
        let raft_node = &proposer.raft_node;
        let mut mark = proposer.tick_mark.lock().await;
        let now = clock::now();
        let term = raft_node.quorum.status().term;
        let applied = raft_node.applied();
        let Some((TickMark { at, .. }, index)) = (*mark).filter(|mark| mark.term == term).zip(self.last_tick) else {
            *mark = Some(TickMark { term, at: now });
            self.last_tick = Some(applied);
            return true;
        };
        let elapsed = if is_active(Bug::AgeByWallClock) { elapsed_by_wall(at) } else { now.duration_since(at) };
        let due = if applied > index { self.next_tick } else { TICK_IDLE };
        let due = next_deadline_in_ms(raft_node).map_or(due, |remaining| due.min(Duration::from_millis(remaining)));
        if elapsed < TICK_FIRST || elapsed < due.min(retention_tick(raft_node)) {
            return true;
        }
        // Restart the interval even if the proposal fails. It may still be applied, and cluster time must never run
        // ahead.
        *mark = Some(TickMark { term, at: now });
        self.next_tick = (2 * self.next_tick).min(TICK_BUSY);
        let ProposeAttempt::Applied { revision, .. } = proposer.append_tick(elapsed).await else { return false };
        self.last_tick = Some(revision);
        true
    }

    fn observe_membership(&mut self, raft_node: &RaftNode) -> RaftMembership {
        let reachable = raft_node.quorum.reachable_nodes();
        let metrics = raft_node.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let now = clock::now();
        let mut raft = RaftMembership {
            leader: Some(raft_node.identity.node),
            is_new_leader: now < *self.leading_since.get_or_insert(now) + raft_node.timing().election_max * 2,
            voters: membership.voter_ids().map(NodeId).collect(),
            learners: membership.non_write_voter_ids().map(NodeId).collect(),
            joint: membership.get_joint_config().len() > 1,
            caught_up: BTreeSet::new(),
            keeping_up: BTreeSet::new(),
            reachable,
        };
        let lag_max = self.lag_limit.update(now, metrics.last_log_index.unwrap_or(0));
        self.caught_up_since.retain(|node, _| raft.learners.contains(node));
        for &node in &raft.learners {
            let entries_behind = lag(&metrics, node);
            raft.keeping_up.extend(entries_behind.is_some_and(|entries| entries <= lag_max).then_some(node));
            let is_caught_up = match entries_behind {
                // A learner that has the entire log is promoted without waiting.
                Some(0) => true,
                Some(entries) if entries <= lag_max => {
                    now.duration_since(*self.caught_up_since.entry(node).or_insert(now)) >= PROMOTION_DELAY
                }
                _ => {
                    self.caught_up_since.remove(&node);
                    false
                }
            };
            raft.caught_up.extend(is_caught_up.then_some(node));
        }
        raft
    }
}

/// Wall-clock time since `start`. Used only by the injected bug `age-by-wall-clock`.
fn elapsed_by_wall(start: Instant) -> Duration {
    static BASELINE: OnceLock<(Instant, u64)> = OnceLock::new();
    let (at, wall_ms) = *BASELINE.get_or_init(|| (clock::now(), clock::wall_ms()));
    let ahead = Duration::from_millis(clock::wall_ms().saturating_sub(wall_ms)).saturating_sub(at.elapsed());
    start.elapsed() + ahead
}

/// The number of log entries that `node` lacks, or `None` if it has acknowledged none.
fn lag(metrics: &RaftMetrics, node: NodeId) -> Option<u64> {
    let matched = metrics.replication.as_ref()?.get(&node.0)?.as_ref()?;
    Some(metrics.last_log_index.unwrap_or(0).saturating_sub(matched.index))
}

/// An action that is not new has been deferred, and would only be deferred again.
fn pause_after(action: &Action, is_new: bool) -> Duration {
    match action {
        _ if action.is_paged() => PAGE_PAUSE,
        Action::AddLearner(..) | Action::ChangeVoters(_) | Action::Backfill(_) if is_new => JOIN_PAUSE,
        _ => RECONCILE_INTERVAL,
    }
}

/// Returns `pause`, unless the action was refused and has to wait.
async fn propose_action(
    proposer: &Proposer,
    action: &Action,
    command: Command,
    pause: Duration,
) -> Result<Duration, Error> {
    match (proposer.propose(Origin::system(), command).await, action) {
        (Err(ProposeError::Refused(refusal)), Action::ApplyPlacement(_)) => {
            tracing::debug!(error = %refusal, "placement step refused");
            Ok(RECONCILE_INTERVAL)
        }
        (proposed, _) => proposed.map(|_| pause).map_err(Error::from),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn join_continues_early_unless_its_step_was_deferred() {
        let promotion = Action::ChangeVoters([NodeId(1), NodeId(2)].into());
        assert_eq!(pause_after(&promotion, true), JOIN_PAUSE);
        assert_eq!(pause_after(&promotion, false), RECONCILE_INTERVAL);
    }
}
