//! The write path: submits a command to the leader and retries it, with at-most-once execution. An error states whether
//! the command may have been applied.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use domain::injected::{Bug, is_active};
use domain::{NodeId, Revision, limits};
use openraft::errors::{ClientWriteError, RaftError};
use runtime::clock::{self, Instant};
use runtime::trace::{Span, SpanKind};
use runtime::{DurationHistogram, correlation, random};
use state::command::{Command, Proposal, ProposalSource};
use state::outcome::{Outcome, Refusal};
use state::view::Freshness;
use state::{FORMAT_LEVEL_MIN, wire};
use tokio::sync::{Mutex as AsyncMutex, Semaphore, SemaphorePermit};

use crate::level_check::{self, LevelObstacle};
use crate::model::{AppliedProposal, Origin, ProposeError};
use crate::network::forward;
use crate::network::responses::ProposeAttempt;
use crate::raft::types::{ApplyResponse, EntryData};
use crate::raft_node::RaftNode;

/// A proposal whose outcome is still open after this time is reported as unknown.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a successful proposal waits to be applied locally, so that the client can read its own write.
const LOCAL_APPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// Delay between attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// Delay after the leader was busy. Each attempt sends the whole proposal again.
const BUSY_PAUSE: Duration = Duration::from_millis(250);
/// How long a proposal waits for the node's budget.
const QUEUE_TIME_MAX: Duration = Duration::from_secs(15);
/// A proposal counts as at least this many bytes, which allows 512 in flight. More would only queue up in Raft, ahead
/// of ticks and linearizable reads.
const PROPOSAL_BYTES_MIN: usize = 32 * 1024;
/// Twice the longest interval between ticks. A later deadline cannot have passed unnoticed.
const DEADLINE_HORIZON_MS: u64 = 120_000;
/// For this many failover waits after a start, the other nodes are expected to start and report their format level.
const STARTUP_FAILOVERS: u32 = 5;
/// Clients commonly give up after 30 s.
const STARTUP_WAIT_MAX: Duration = Duration::from_secs(20);

/// How long a proposal waits for the format level to rise.
fn level_wait(uptime: Duration, failover_wait: Duration) -> Duration {
    (failover_wait * STARTUP_FAILOVERS).saturating_sub(uptime).min(STARTUP_WAIT_MAX).max(failover_wait)
}

/// Waits in FIFO order for a proposal's part of a budget. Each waiter is a request or a worker, which bounds the queue.
async fn reserve(budget: &Semaphore, bytes: usize) -> Result<SemaphorePermit<'_>, ProposeError> {
    let bytes = u32::try_from(bytes.max(PROPOSAL_BYTES_MIN)).unwrap_or(u32::MAX);
    let reserved = tokio::time::timeout(QUEUE_TIME_MAX, budget.acquire_many(bytes)).await;
    reserved.ok().and_then(Result::ok).ok_or(ProposeError::Busy)
}

/// The moment up to which this node has added its monotonic time to cluster time.
#[derive(Clone, Copy)]
pub(crate) struct TickMark {
    /// The mark is void in any other term, because another leader may have counted the time since.
    pub(crate) term: u64,
    pub(crate) at: Instant,
}

/// The cluster time that is left until the state needs a tick.
pub(crate) fn next_deadline_in_ms(raft_node: &RaftNode) -> Option<u64> {
    raft_node.state_file.view(Freshness::Local).ok()?.next_deadline_in_ms().ok()?
}

/// Submits commands to the current leader. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Proposer {
    pub(crate) raft_node: RaftNode,
    /// Limits the bytes of in-flight proposals that originate on this node, to bound memory use.
    node_budget: Arc<Semaphore>,
    /// The same, for proposals that this node appends as the leader.
    leader_budget: Arc<Semaphore>,
    /// Latency of the proposals that originated on this node.
    pub(crate) commit_latency: Arc<DurationHistogram>,
    /// Locked while a tick is in flight, so that a command which waits for it follows it in the log.
    pub(crate) tick_mark: Arc<AsyncMutex<Option<TickMark>>>,
    started: Instant,
    has_logged_incomplete_upgrade: Arc<AtomicBool>,
}

impl Proposer {
    pub(crate) fn new(raft_node: RaftNode) -> Self {
        Proposer {
            raft_node,
            node_budget: Arc::new(Semaphore::new(limits::PROPOSAL_BYTES_NODE_MAX)),
            leader_budget: Arc::new(Semaphore::new(limits::PROPOSAL_BYTES_LEADER_MAX)),
            commit_latency: Arc::default(),
            tick_mark: Arc::default(),
            started: clock::now(),
            has_logged_incomplete_upgrade: Arc::default(),
        }
    }

    fn proposal(&self, origin: Origin, command: Command) -> Proposal {
        Proposal {
            request: random::request_id(),
            as_of: self.raft_node.applied(),
            wall_ms: clock::wall_ms(),
            actor: origin.actor,
            member: self.raft_node.identity.member,
            source: ProposalSource {
                address: origin.address,
                request: correlation::current().map(|id| id.to_string()).unwrap_or_default(),
                condition: origin.condition,
                uses_role: origin.uses_role,
                ingest: origin.ingest,
                evidence: origin.evidence,
                promotion: origin.promotion,
                is_forced: origin.is_forced,
            },
            command,
        }
    }

    /// Retries until the outcome is known or `PROPOSAL_TIMEOUT` expires. See [`crate::Writes::propose`].
    pub(crate) async fn propose(&self, origin: Origin, command: Command) -> Result<AppliedProposal, ProposeError> {
        let (is_maintenance, generation, is_dry_run) = (command.is_maintenance(), origin.generation, origin.is_dry_run);
        let proposal = self.proposal(origin, command);
        self.await_level(&proposal).await?;
        if is_dry_run {
            return self.dry_run(&proposal);
        }
        // All attempts share one request id, so that the state machine deduplicates them.
        let encoded = wire::encode_proposal(&proposal);
        // Maintenance commands are few and small, and must not queue behind clients.
        let _permit = if is_maintenance { None } else { Some(reserve(&self.node_budget, encoded.len()).await?) };
        let (started, stopping) = (clock::now(), self.raft_node.tasks.token());
        self.raft_node.client_writes.record(&proposal);
        let mut may_be_applied = false;
        loop {
            // Security control: revoked-credential-write
            if !may_be_applied
                && generation.is_some_and(|generation| self.is_credential_revoked(&proposal.actor, generation))
            {
                return Err(Refusal::Denied.into());
            }
            let other = is_active(Bug::RepeatWrites)
                .then(|| wire::encode_proposal(&Proposal { request: random::request_id(), ..proposal.clone() }));
            let attempt = self.attempt(other.as_ref().unwrap_or(&encoded), &proposal, started).await;
            let pause = if matches!(attempt, ProposeAttempt::Busy) { BUSY_PAUSE } else { RETRY_PAUSE };
            match attempt {
                ProposeAttempt::Applied { index, revision, outcome } => {
                    self.commit_latency.record(started.elapsed());
                    return self.finish(index, revision, outcome, may_be_applied).await;
                }
                ProposeAttempt::Busy if !may_be_applied && self.has_failover_timed_out(started, is_maintenance) => {
                    return Err(ProposeError::Busy);
                }
                ProposeAttempt::Unknown => may_be_applied = true,
                ProposeAttempt::NotLeader(_) | ProposeAttempt::Busy => {}
            }
            may_be_applied &= !is_active(Bug::DenyDoubts);
            if started.elapsed() >= PROPOSAL_TIMEOUT {
                return Err(if may_be_applied { ProposeError::Unknown } else { self.unavailable_error() });
            }
            if !may_be_applied && self.has_failover_timed_out(started, is_maintenance) {
                return Err(self.unavailable_error());
            }
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                // No further attempt can succeed, and waiting would delay shutdown.
                () = stopping.cancelled() => {
                    let detail = format!("the node in {} is stopping", self.raft_node.own_member());
                    let unavailable = ProposeError::Unavailable { detail };
                    return Err(if may_be_applied { ProposeError::Unknown } else { unavailable });
                }
            }
        }
    }

    fn check_level(&self, proposal: &Proposal) -> Result<(), LevelObstacle> {
        level_check::check(proposal, self.raft_node.state_file.format_level())
    }

    /// False if the format level holds up this command. For the tasks that the level itself depends on, which must not
    /// wait for it.
    pub(crate) fn is_permitted(&self, command: &Command) -> bool {
        self.check_level(&self.proposal(Origin::system(), command.clone())).is_ok()
    }

    /// Fails unless the format level permits the proposal. Waits briefly if the cluster is about to raise it.
    async fn await_level(&self, proposal: &Proposal) -> Result<(), ProposeError> {
        let stopping = self.raft_node.tasks.token();
        if self.check_level(proposal) == Err(LevelObstacle::UpgradeIncomplete) {
            let mut level = self.raft_node.state_file.watch_format_level();
            let raised = async { drop(level.wait_for(|level| *level >= FORMAT_LEVEL_MIN).await) };
            let limit = level_wait(self.started.elapsed(), self.raft_node.timing().failover_wait);
            stopping.run_until_cancelled(tokio::time::timeout(limit, raised)).await;
        }
        match self.check_level(proposal) {
            Ok(()) => Ok(()),
            Err(LevelObstacle::NotActive { needed, active }) => Err(Refusal::LevelNotActive { needed, active }.into()),
            Err(LevelObstacle::UpgradeIncomplete) => {
                if !stopping.is_cancelled() {
                    self.log_incomplete_upgrade();
                }
                let reason = self.raft_node.unavailable_reason();
                let detail = reason.unwrap_or_else(|| self.raft_node.describe_incomplete_upgrade());
                Err(ProposeError::Unavailable { detail })
            }
        }
    }

    /// Logs once, because background tasks keep retrying their writes.
    fn log_incomplete_upgrade(&self) {
        if let Some(reason) = self.raft_node.upgrade_problem()
            && !self.has_logged_incomplete_upgrade.swap(true, Ordering::Relaxed)
        {
            tracing::warn!(code = "upgrade_incomplete", %reason, "writes are refused until the upgrade is complete");
        }
    }

    fn dry_run(&self, proposal: &Proposal) -> Result<AppliedProposal, ProposeError> {
        match self.raft_node.state_file.view(Freshness::Local).and_then(|view| view.dry_run(proposal)) {
            Ok(Outcome::Refused(refusal)) => Err(refusal.into()),
            Ok(outcome) => Ok(AppliedProposal { revision: proposal.as_of, outcome }),
            Err(error) => Err(ProposeError::Unavailable { detail: error.to_string() }),
        }
    }

    /// True if the client's credential has been revoked or replaced. `apply` cannot check this, because it sees only
    /// the name.
    fn is_credential_revoked(&self, actor: &str, generation: Revision) -> bool {
        let is_revoked = |name| self.raft_node.access.get().is_ok_and(|access| !access.is_current(name, generation));
        state::access::client_name(actor).is_some_and(is_revoked)
    }

    /// Tries each peer in turn to find the leader. Works when this node can connect to peers but they cannot connect to
    /// it.
    pub(crate) async fn propose_via_any_peer(&self, origin: Origin, command: Command) -> bool {
        let proposal = wire::encode_proposal(&self.proposal(origin, command));
        let others = self.raft_node.peers.node_ids().into_iter().filter(|node| *node != self.raft_node.identity.node);
        for node in others {
            let cancel = tokio::time::sleep(self.raft_node.timing().failover_wait);
            let attempt = forward::propose(&self.raft_node.peers, node, proposal.clone(), cancel).await;
            if matches!(attempt, ProposeAttempt::Applied { outcome: Outcome::Done, .. }) {
                return true;
            }
        }
        false
    }

    /// The error for a write that was definitely not appended.
    fn unavailable_error(&self) -> ProposeError {
        ProposeError::Unavailable {
            detail: self.raft_node.unavailable_reason().unwrap_or_else(|| self.raft_node.quorum.loss_reason()),
        }
    }

    /// True if removal, outdated state or divergence blocks this write. Without a majority state, only maintenance
    /// commands pass: ticks to compare states, and node replacements to resolve the divergence.
    fn is_suspended(&self, is_maintenance: bool) -> bool {
        self.raft_node.is_out_of_service()
            || self.raft_node.is_outdated()
            || !is_maintenance && self.raft_node.writes_suspended_for().is_some()
    }

    /// True once the request, the loss of quorum or the write suspension has lasted longer than a failover.
    fn has_failover_timed_out(&self, started: Instant, is_maintenance: bool) -> bool {
        let wait = self.raft_node.timing().failover_wait;
        let exceeds = |since: Option<Duration>| since.is_some_and(|since| since >= wait);
        exceeds(Some(started.elapsed()))
            || exceeds(self.raft_node.quorum.lost_for())
            || !is_maintenance && exceeds(self.raft_node.writes_suspended_for())
    }

    async fn finish(
        &self,
        index: Revision,
        revision: Revision,
        outcome: Outcome,
        may_be_applied: bool,
    ) -> Result<AppliedProposal, ProposeError> {
        // Ignore a timeout, because the leader has already applied the command.
        self.raft_node.wait_applied(index, LOCAL_APPLY_TIMEOUT).await;
        match outcome {
            // An earlier attempt may have been applied, and its deduplication record pruned since.
            Outcome::Refused(Refusal::TooOld) if may_be_applied => Err(ProposeError::Unknown),
            Outcome::Refused(refusal) => Err(ProposeError::Refused(refusal)),
            outcome => Ok(AppliedProposal { revision, outcome }),
        }
    }

    async fn attempt(&self, encoded: &Bytes, proposal: &Proposal, started: Instant) -> ProposeAttempt {
        let quorum = self.raft_node.quorum.status();
        if !quorum.has_quorum || self.is_suspended(proposal.command.is_maintenance()) {
            return ProposeAttempt::NotLeader(None);
        }
        let remaining = PROPOSAL_TIMEOUT.saturating_sub(started.elapsed());
        match quorum.leader {
            None => ProposeAttempt::NotLeader(None),
            Some(node) if node == self.raft_node.identity.node => {
                // A partitioned leader keeps the write pending until it learns of a new leader, so bound the wait.
                let submitted = tokio::time::timeout(remaining, self.submit(encoded.clone(), proposal)).await;
                submitted.unwrap_or(ProposeAttempt::Unknown)
            }
            Some(node) => self.forward(node, encoded.clone(), remaining).await,
        }
    }

    /// Appends a proposal, if this node is the leader. `encoded` is its encoding.
    pub(crate) async fn submit(&self, encoded: Bytes, proposal: &Proposal) -> ProposeAttempt {
        let command = &proposal.command;
        // The node that forwarded it may know no level yet, or run 853f3a62. It retries, as during an election.
        if self.is_suspended(command.is_maintenance()) || self.check_level(proposal).is_err() {
            return ProposeAttempt::NotLeader(None);
        }
        if matches!(command, Command::Tick { elapsed_ms: 0, .. }) {
            // Ages count from the next tick. After an empty one, earlier entries would age by the whole interval.
            return self.tick_from(&mut *self.tick_mark.lock().await).await;
        }
        let lag_ms_max = if command.may_move_tag() {
            next_deadline_in_ms(&self.raft_node).filter(|remaining_ms| *remaining_ms <= DEADLINE_HORIZON_MS)
        } else {
            command.clock_lag_ms_max()
        };
        if let Some(lag_ms) = lag_ms_max
            && !self.update_cluster_time(Duration::from_millis(lag_ms)).await
        {
            return ProposeAttempt::NotLeader(None);
        }
        self.append(encoded).await
    }

    /// Appends a tick, unless cluster time is at most `lag_max` behind. Without it, a lifetime would count from the
    /// last periodic tick, up to a minute ago. Returns false if the tick may not have been applied.
    async fn update_cluster_time(&self, lag_max: Duration) -> bool {
        let requested = clock::now();
        let mut mark = self.tick_mark.lock().await;
        mark.is_some_and(|mark| self.is_current(mark) && requested <= mark.at + lag_max)
            || matches!(self.tick_from(&mut mark).await, ProposeAttempt::Applied { .. })
    }

    fn is_current(&self, mark: TickMark) -> bool {
        let status = self.raft_node.quorum.status();
        status.is_leader && mark.term == status.term
    }

    /// Appends a tick for the time since `mark`, and moves the mark.
    async fn tick_from(&self, mark: &mut Option<TickMark>) -> ProposeAttempt {
        let elapsed = match mark.as_mut().filter(|mark| self.is_current(**mark)) {
            Some(mark) => {
                let now = clock::now();
                now.duration_since(std::mem::replace(&mut mark.at, now))
            }
            // Cluster time has not resumed in this term. The tick still resets what the nodes have added locally.
            None => Duration::ZERO,
        };
        // Unboxed, this would nest the futures of callers beyond the compiler's recursion limit.
        Box::pin(self.append_tick(elapsed)).await
    }

    /// Appends a tick to this node's own log. It is never retried or forwarded: behind newer entries, it would age them
    /// by time that passed before they were written.
    pub(crate) async fn append_tick(&self, elapsed: Duration) -> ProposeAttempt {
        if self.raft_node.is_out_of_service() {
            return ProposeAttempt::NotLeader(None);
        }
        let (hash_index, hash) = self.raft_node.state_file.last_tick().unwrap_or_default();
        let elapsed_ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        let tick = self.proposal(Origin::system(), Command::Tick { elapsed_ms, hash_index, hash });
        let started = clock::now();
        let appended = tokio::time::timeout(PROPOSAL_TIMEOUT, self.append(wire::encode_proposal(&tick))).await;
        let attempt = appended.unwrap_or(ProposeAttempt::Unknown);
        if matches!(attempt, ProposeAttempt::Applied { .. }) {
            self.commit_latency.record(started.elapsed());
        }
        attempt
    }

    async fn append(&self, proposal: Bytes) -> ProposeAttempt {
        let bytes = u32::try_from(proposal.len()).unwrap_or(u32::MAX);
        let Ok(_permit) = self.leader_budget.try_acquire_many(bytes) else { return ProposeAttempt::Busy };
        self.raft_node.transfer.wait_while_preparing().await;
        let write = self.raft_node.raft.client_write(EntryData(proposal));
        let span = Span::child("raft commit", SpanKind::Internal);
        match span.run(write, |result| result.is_err().then_some("not_leader")).await {
            Ok(written) => match written.data {
                ApplyResponse::Applied(revision, outcome) => {
                    ProposeAttempt::Applied { index: Revision(written.log_id.index), revision, outcome }
                }
                ApplyResponse::Empty => ProposeAttempt::Unknown,
            },
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
                ProposeAttempt::NotLeader(forward.leader_id.map(NodeId))
            }
            // A new leader truncated the local entry, but it may still commit from another node's log.
            Err(RaftError::APIError(ClientWriteError::LogEntryDiscarded(_))) => ProposeAttempt::Unknown,
            Err(RaftError::APIError(
                ClientWriteError::ChangeMembershipError(_) | ClientWriteError::PreconditionFailed(_),
            )) => ProposeAttempt::NotLeader(None),
            Err(RaftError::Fatal(error)) => {
                tracing::error!(
                    code = "proposal_after_raft_stopped",
                    %error,
                    "proposal failed because Raft has stopped"
                );
                ProposeAttempt::Unknown
            }
        }
    }

    async fn forward(&self, leader: NodeId, proposal: Bytes, timeout: Duration) -> ProposeAttempt {
        let mut changed = self.raft_node.quorum.watch();
        changed.borrow_and_update();
        let leader_lost = async {
            while changed.changed().await.is_ok() {
                let quorum = changed.borrow_and_update().clone();
                if !quorum.has_quorum || quorum.leader != Some(leader) {
                    return;
                }
            }
        };
        // After a leader change, the next attempt goes to the new leader with the same request id.
        let cancel = async { drop(tokio::time::timeout(timeout, leader_lost).await) };
        let mut span = Span::child("forward proposal", SpanKind::Client);
        span.set_number("longshore.peer.node", leader.0);
        span.run(forward::propose(&self.raft_node.peers, leader, proposal, cancel), |attempt| match attempt {
            ProposeAttempt::Applied { .. } => None,
            ProposeAttempt::NotLeader(_) => Some("not_leader"),
            ProposeAttempt::Busy => Some("busy"),
            ProposeAttempt::Unknown => Some("outcome_unknown"),
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proposal_waits_longer_for_the_level_right_after_a_start() {
        for (uptime_s, failover_s, expected_s) in [(0, 3, 15), (10, 3, 5), (60, 3, 3), (0, 10, 20), (0, 25, 25)] {
            let wait = level_wait(Duration::from_secs(uptime_s), Duration::from_secs(failover_s));
            assert_eq!(wait, Duration::from_secs(expected_s), "after {uptime_s} s");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn proposal_waits_for_the_budget_and_is_refused_last() {
        let budget = Semaphore::new(PROPOSAL_BYTES_MIN);
        let propose = async || {
            let _permit = reserve(&budget, 1).await?;
            tokio::time::sleep(QUEUE_TIME_MAX * 2 / 3).await;
            Ok::<_, ProposeError>(())
        };
        let outcomes = tokio::join!(propose(), propose(), propose());
        assert!(matches!(outcomes, (Ok(()), Ok(()), Err(ProposeError::Busy))), "{outcomes:?}");
    }
}
