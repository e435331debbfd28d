//! Linearizable reads using a read lease or Raft's read index, with a fallback to stale local state for pulls.
//! A node that is catching up does not fall back: its pulls wait, and then fail.
//!
//! A *round* is one read index request, shared by all readers that were waiting when it started.

mod catch_up;
mod leased;
mod standing;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use domain::injected::{Bug, is_active};
use domain::{NodeId, Revision};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::linearizable_read::LinearizerOption;
use runtime::clock::{self, Instant};
use runtime::trace::{self, Span, SpanContext, SpanKind};
use state::scope::ReadScope;
use state::view::{Freshness, View};
use tokio::sync::{mpsc, oneshot, watch};

use self::leased::ReadCounts;
use self::standing::Tracker;
use crate::model::{ChannelClass, LeaseMode, OwnMember, ReadConsistency, ReadError};
use crate::network::calls;
use crate::network::responses::ReadIndexError;
use crate::raft_node::RaftNode;

/// Capacity of the queue of waiting readers.
const ROUND_WAITERS_MAX: usize = 16 * 1024;
/// Limit on concurrent rounds.
const ROUNDS_MAX: usize = 8;
/// Minimum interval between the starts of overlapping rounds.
const ROUND_PAUSE: Duration = Duration::from_millis(2);
/// Delay before retrying a failed round.
const RETRY_PAUSE: Duration = Duration::from_millis(25);

/// Delivers a read index to one reader. The round must start after the reader's request.
pub(crate) struct Waiter {
    reply: oneshot::Sender<Result<Revision, String>>,
    span: Option<SpanContext>,
}

/// Serves views of the state at a requested consistency. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Reader {
    pub(crate) raft_node: RaftNode,
    fallback: Arc<StaleFallback>,
    tracker: watch::Sender<Tracker>,
    counts: Arc<ReadCounts>,
    waiters: mpsc::Sender<Waiter>,
}

/// Spaces out overlapping rounds.
struct RoundScheduler {
    last_start: Instant,
    last_duration: Duration,
}

impl RoundScheduler {
    /// The earliest start of the next round, or `None` at the concurrency limit. Short rounds run back to back, so that
    /// many readers share each.
    fn next_start(&self, running: usize) -> Option<Instant> {
        match running {
            0 => Some(self.last_start),
            1..ROUNDS_MAX => Some(self.last_start + (self.last_duration / 8).max(ROUND_PAUSE)),
            _ => None,
        }
    }
}

/// Tracks whether pulls are being served from stale local state.
#[derive(Default)]
struct StaleFallback {
    active: watch::Sender<bool>,
    /// The highest read index that a reader has got.
    newest_index: AtomicU64,
    /// True once this process has caught up with a read index. Until then its state may be older than what it served
    /// before the restart, because the commit index is only persisted with the next entry.
    has_completed_read_index: AtomicBool,
}

impl StaleFallback {
    fn is_active(&self) -> bool {
        *self.active.borrow()
    }

    fn activate(&self) {
        if !self.active.send_replace(true) {
            tracing::warn!(
                code = "serving_stale_reads",
                "linearizable reads are unavailable; serving pulls from stale local state"
            );
        }
    }

    fn deactivate(&self) {
        if self.active.send_replace(false) {
            tracing::info!("linearizable reads restored");
        }
    }

    async fn wait_until_active(&self) {
        let mut active = self.active.subscribe();
        // The sender lives as long as self.
        drop(active.wait_for(|active| *active).await);
    }
}

impl Reader {
    /// Returns the reader and the queue to pass to [`Reader::run_rounds`].
    pub(crate) fn new(raft_node: RaftNode) -> (Self, mpsc::Receiver<Waiter>) {
        let (waiters, waiting) = mpsc::channel(ROUND_WAITERS_MAX);
        let tracker = watch::Sender::new(Tracker::new(raft_node.timing(), clock::now()));
        (Reader { raft_node, fallback: Arc::default(), tracker, counts: Arc::default(), waiters }, waiting)
    }

    /// See [`crate::Reads::has_completed_read_index`].
    pub(crate) fn has_completed_read_index(&self) -> bool {
        self.fallback.has_completed_read_index.load(Ordering::Relaxed)
    }

    /// See [`crate::Reads::view`].
    pub(crate) async fn view(
        &self,
        consistency: ReadConsistency,
        min_revision: Option<Revision>,
    ) -> Result<View, ReadError> {
        self.scoped_view(consistency, min_revision, &ReadScope::everything()).await
    }

    /// See [`crate::Reads::scoped_view`]. Fails immediately on shutdown, because the wait could no longer succeed.
    pub(crate) async fn scoped_view(
        &self,
        consistency: ReadConsistency,
        min_revision: Option<Revision>,
        scope: &ReadScope,
    ) -> Result<View, ReadError> {
        tokio::select! {
            biased;
            view = self.wait_for_view(consistency, min_revision, scope) => view,
            () = self.raft_node.tasks.cancelled() => {
                Err(ReadError::Unavailable { detail: "this node is stopping".to_owned() })
            }
        }
    }

    async fn wait_for_view(
        &self,
        consistency: ReadConsistency,
        min_revision: Option<Revision>,
        scope: &ReadScope,
    ) -> Result<View, ReadError> {
        self.ensure_in_service()?;
        if consistency != ReadConsistency::Local
            && self.has_completed_read_index()
            && let Some(view) = self.leased_view(consistency, min_revision, scope).await?
        {
            return Ok(view);
        }
        self.unleased_view(consistency, min_revision).await
    }

    async fn unleased_view(
        &self,
        consistency: ReadConsistency,
        min_revision: Option<Revision>,
    ) -> Result<View, ReadError> {
        let freshness = match consistency {
            // Mark results from a corrupt state as stale, so that they never justify a "not found".
            ReadConsistency::Local | ReadConsistency::Pull if self.raft_node.is_awaiting_repair() => Freshness::Stale,
            ReadConsistency::Linearizable if self.raft_node.is_awaiting_repair() => {
                return Err(ReadError::Unavailable { detail: self.raft_node.describe_corruption() });
            }
            ReadConsistency::Local if self.has_completed_read_index() && !self.raft_node.is_outdated() => {
                Freshness::Local
            }
            ReadConsistency::Local | ReadConsistency::Pull => self.confirm_or_fall_back().await?,
            ReadConsistency::Linearizable => {
                self.confirm_within(self.raft_node.timing().failover_wait, true).await?;
                Freshness::Linearizable
            }
        };
        self.counts.read_index.fetch_add((freshness == Freshness::Linearizable).into(), Ordering::Relaxed);
        self.open_view(freshness, min_revision).await
    }

    async fn open_view(&self, freshness: Freshness, min_revision: Option<Revision>) -> Result<View, ReadError> {
        if let Some(min_revision) = min_revision
            && !Box::pin(self.raft_node.wait_applied(min_revision, self.raft_node.timing().failover_wait)).await
        {
            return Err(ReadError::Unavailable { detail: self.describe_lag(min_revision) });
        }
        // Divergence or removal may have been detected during the wait.
        self.ensure_in_service()?;
        Ok(self.raft_node.state_file.view(freshness)?)
    }

    fn describe_lag(&self, revision: Revision) -> String {
        let noun = self.raft_node.with_own_member(OwnMember::noun);
        format!("revision {revision} has not been replicated to this {noun} yet")
    }

    fn ensure_in_service(&self) -> Result<(), ReadError> {
        if !self.raft_node.is_out_of_service() {
            return Ok(());
        }
        Err(ReadError::Unavailable {
            detail: self.raft_node.unavailable_reason().unwrap_or_else(|| self.raft_node.quorum.loss_reason()),
        })
    }

    async fn confirm_or_fall_back(&self) -> Result<Freshness, ReadError> {
        let was_catching_up = self.is_catching_up();
        if !was_catching_up {
            if self.fallback.is_active() {
                return Ok(Freshness::Stale);
            }
            if self.confirm_within(self.raft_node.timing().read_wait, false).await.is_ok() {
                return Ok(Freshness::Linearizable);
            }
            if self.fallback.newest_index.load(Ordering::Relaxed) > self.raft_node.applied().0 {
                self.update(Tracker::record_lag);
            }
        }
        if was_catching_up || self.is_catching_up() {
            return Box::pin(self.catch_up()).await;
        }
        self.fallback.activate();
        Ok(Freshness::Stale)
    }

    /// Obtains a read index and waits until it is applied, retrying for up to `timeout`. With `fail_fast`, does not
    /// retry if quorum has already been lost for that long.
    async fn confirm_within(&self, timeout: Duration, fail_fast: bool) -> Result<(), ReadError> {
        if is_active(Bug::ReadLocally) {
            return Ok(());
        }
        if self.raft_node.leader_check.single_node_read_index().is_some_and(|index| self.raft_node.applied() >= index)
            && self.has_completed_read_index()
            && !self.raft_node.is_outdated()
        {
            return Ok(());
        }
        let span = Span::child("raft read index", SpanKind::Internal);
        // Box the large slow-path future, to keep the future of every other read small.
        let confirming = Box::pin(self.confirm_with_retries(timeout, fail_fast));
        span.run(confirming, |result| result.is_err().then_some("unavailable")).await
    }

    async fn confirm_with_retries(&self, timeout: Duration, fail_fast: bool) -> Result<(), ReadError> {
        let deadline = clock::now() + timeout;
        loop {
            let detail = match tokio::time::timeout_at(deadline, self.confirm(deadline)).await {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(detail)) => detail,
                Err(_) => self.raft_node.quorum.loss_reason(),
            };
            let is_long_outage = fail_fast && self.raft_node.quorum.lost_for().is_some_and(|since| since >= timeout);
            if clock::now() + RETRY_PAUSE >= deadline || is_long_outage {
                return Err(ReadError::Unavailable { detail });
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Obtains one read index and waits until it is applied.
    pub(crate) async fn confirm(&self, deadline: Instant) -> Result<(), String> {
        let index = self.request_index().await?;
        self.fallback.newest_index.fetch_max(index.0, Ordering::Relaxed);
        self.apply_index(index, deadline).await
    }

    async fn request_index(&self) -> Result<Revision, String> {
        if let Some(outdated) = self.raft_node.outdated()
            && (!outdated.can_catch_up() || self.raft_node.quorum.status().is_leader)
        {
            return Err(self.raft_node.quorum.loss_reason());
        }
        if let Some(index) = self.raft_node.leader_check.single_node_read_index() {
            return Ok(index);
        }
        let (sender, receiver) = oneshot::channel();
        let waiter = Waiter { reply: sender, span: trace::current() };
        self.waiters.send(waiter).await.map_err(|_| "this node is stopping".to_owned())?;
        receiver.await.map_err(|_| "this node is stopping".to_owned())?
    }

    async fn apply_index(&self, index: Revision, deadline: Instant) -> Result<(), String> {
        if self.raft_node.wait_applied(index, deadline.saturating_duration_since(clock::now())).await {
            self.fallback.has_completed_read_index.store(true, Ordering::Relaxed);
            Ok(())
        } else {
            Err(self.describe_lag(index))
        }
    }

    /// Runs rounds until shutdown. Slow rounds overlap, so that a reader that just missed one does not wait for two.
    pub(crate) async fn run_rounds(self, mut waiters: mpsc::Receiver<Waiter>) {
        let token = self.raft_node.tasks.token();
        let mut running = FuturesUnordered::new();
        let mut scheduler = RoundScheduler { last_start: clock::now(), last_duration: Duration::ZERO };
        loop {
            let mut batch = Vec::new();
            let next = scheduler.next_start(running.len());
            let may_begin = next.is_some_and(|next| clock::now() >= next);
            tokio::select! {
                received = waiters.recv_many(&mut batch, ROUND_WAITERS_MAX), if may_begin => {
                    if received == 0 {
                        return;
                    }
                    scheduler.last_start = clock::now();
                    running.push(self.run_round(batch));
                }
                Some(duration) = running.next(), if !running.is_empty() => scheduler.last_duration = duration,
                () = tokio::time::sleep_until(next.unwrap_or_else(clock::now)), if !may_begin && next.is_some() => {}
                () = token.cancelled() => return,
            }
        }
    }

    /// Runs one round for `waiters`, and returns its duration.
    async fn run_round(&self, waiters: Vec<Waiter>) -> Duration {
        let started = clock::now();
        let timeout = self.raft_node.timing().read_wait;
        // One call serves all waiters, so it appears in the first trace only.
        let span = waiters.iter().find_map(|waiter| waiter.span);
        let round = tokio::time::timeout(timeout, trace::scope(span, self.fetch_read_index())).await;
        let round = round.unwrap_or_else(|_| Err(self.raft_node.quorum.loss_reason()));
        for waiter in waiters {
            // The reader may have been cancelled.
            drop(waiter.reply.send(round.clone()));
        }
        started.elapsed()
    }

    /// Turns the stale-read fallback off once a read index is both obtained and applied. Turning it off while the
    /// node is still catching up would make every reader time out.
    pub(crate) async fn run_probe(self) {
        let token = self.raft_node.tasks.token();
        loop {
            tokio::select! {
                () = self.fallback.wait_until_active() => {}
                () = token.cancelled() => return,
            }
            let deadline = clock::now() + self.raft_node.timing().read_wait;
            if self.confirm(deadline).await.is_ok() {
                self.fallback.deactivate();
            } else {
                tokio::time::sleep(self.raft_node.timing().heartbeat).await;
            }
        }
    }

    async fn fetch_read_index(&self) -> Result<Revision, String> {
        let no_quorum = || self.raft_node.quorum.loss_reason();
        let leader = self.raft_node.quorum.status().leader.ok_or_else(no_quorum)?;
        if leader == self.raft_node.identity.node {
            return self.leader_read_index().await.map_err(|error| match error {
                ReadIndexError::NotLeader(_) => no_quorum(),
                ReadIndexError::Unavailable(detail) => detail,
            });
        }
        let client = self.raft_node.peers.client(leader, ChannelClass::Heartbeat).ok_or_else(no_quorum)?;
        calls::read_index(client).await.map_err(|detail| detail.unwrap_or_else(no_quorum))
    }

    /// Returns the index that a linearizable read must wait for. Fails on a follower.
    ///
    /// Reads the commit index first, then confirms leadership with the lease or a heartbeat round. `network::lease`
    /// explains why the order matters.
    pub(crate) async fn leader_read_index(&self) -> Result<Revision, ReadIndexError> {
        if is_active(Bug::KeepLease) && self.raft_node.quorum.status().is_leader {
            return Ok(self.raft_node.quorum.status().committed);
        }
        if self.raft_node.is_outdated() {
            return Err(ReadIndexError::NotLeader(None));
        }
        // A newly elected leader waits for its first heartbeat round.
        let option = LinearizerOption::new(None, true).with_wait_timeout(self.raft_node.timing().read_wait);
        let no_quorum = || ReadIndexError::Unavailable(self.raft_node.quorum.loss_reason());
        match self.raft_node.raft.get_read_linearizer(option).await {
            Ok(linearizer) => {
                let read = *linearizer.read_log_id().log_id();
                let is_leader = self.raft_node.config.read_leases != LeaseMode::Off
                    && self.raft_node.leader_check.has_lease(read.leader_id)
                    || self.raft_node.leader_check.confirm(read.leader_id).await;
                if is_leader { Ok(Revision(read.index)) } else { Err(no_quorum()) }
            }
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                Err(ReadIndexError::NotLeader(forward.leader_id.map(NodeId)))
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => Err(no_quorum()),
            Err(RaftError::Fatal(error)) => Err(ReadIndexError::Unavailable(error.to_string())),
        }
    }
}

#[cfg(test)]
mod tests;
