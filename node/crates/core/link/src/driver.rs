//! The tasks of one link. One sends the probes and runs the timers, and each data connection has its own.

use std::sync::Arc;
use std::time::Duration;

use domain::NodeId;
use domain::limits::DISTANT_ROUND_TRIP;
use proto::link::link_client::LinkClient;
use proto::link::{ProbeReply, ProbeRequest};
use runtime::TaskKind;
use runtime::clock::{self, Instant};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{sleep, sleep_until, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::transport::Channel;

use crate::controller::NodeLoad;
use crate::delay::DelayEstimator;
use crate::link::{ChannelKind, DataConnection, Link};
use crate::outbox::{BURST, CONNECTION_SEGMENTS_MAX, SILENCE_MAX};

/// The tick of an idle link, and the pause before a failed connection is opened again.
const IDLE_TICK: Duration = Duration::from_secs(1);
const PROBES_PER_ROUND: u32 = 5;
const UNANSWERED_PROBES_MAX: usize = 64;

fn channel(link: &Link, kind: ChannelKind) -> Result<Channel, Status> {
    link.shared.network.channel(link.peer, kind).ok_or_else(|| Status::unavailable("the node is not known"))
}

fn timed_out<T>(_: T) -> Status {
    Status::deadline_exceeded("the peer does not answer")
}

/// Keeps the link open. Never returns.
pub(crate) async fn run(link: Arc<Link>) {
    let mut driver = Driver {
        link,
        delay: DelayEstimator::new(clock::now()),
        compared_round_trip: None,
        connection_tasks: Vec::new(),
        last_connection: 0,
    };
    loop {
        let Err(status) = driver.probe_until_failure().await;
        {
            let mut state = driver.link.state.lock();
            if state.control.take().is_some() {
                tracing::debug!(node = %driver.link.peer, error = status.message(), "link to peer closed");
            }
            state.is_opening = false;
        }
        driver.run_timers(clock::now());
        sleep(IDLE_TICK).await;
    }
}

struct Driver {
    link: Arc<Link>,
    delay: DelayEstimator,
    /// The last [`crate::Network::latest_round_trip`] that was compared with the link's own.
    compared_round_trip: Option<Duration>,
    connection_tasks: Vec<JoinHandle<()>>,
    last_connection: u64,
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.link.shared.busy_links.lock().remove(&self.link.peer);
    }
}

impl Driver {
    async fn probe_until_failure(&mut self) -> Result<!, Status> {
        let generation = self.link.shared.network.generation(self.link.peer);
        let control = channel(&self.link, ChannelKind::Pooled(0))?;
        let (probes, requests) = mpsc::channel(UNANSWERED_PROBES_MAX);
        let mut client = LinkClient::new(control.clone());
        let opening = timeout(SILENCE_MAX, client.probe(ReceiverStream::new(requests)));
        let mut replies = opening.await.map_err(timed_out)??.into_inner();
        {
            let mut state = self.link.state.lock();
            state.control = Some(control);
            state.is_opening = true;
        }
        // The data connections end with the probes, because the peer may have restarted without closing them.
        let stop = CancellationToken::new();
        let _close = stop.clone().drop_guard();
        self.delay = DelayEstimator::new(clock::now());
        let mut interval = Duration::ZERO;
        let mut ticked_at = clock::now();
        loop {
            tokio::select! {
                biased;
                reply = replies.message() => {
                    self.record_reply(&reply?.ok_or_else(|| Status::unavailable("the peer is stopping"))?);
                    self.open_connections(&stop);
                    continue;
                }
                () = sleep_until(ticked_at + interval) => {}
                () = sleep(BURST / 2), if interval < IDLE_TICK => {
                    self.link.state.lock().dispatch(clock::now());
                    continue;
                }
                () = self.link.has_work.notified(), if interval == IDLE_TICK => {}
            }
            ticked_at = clock::now();
            if self.delay.unanswered.front().is_some_and(|sent| ticked_at >= *sent + SILENCE_MAX * 2) {
                return Err(timed_out(()));
            }
            if self.link.shared.network.generation(self.link.peer) != generation {
                return Err(Status::unavailable("the path has changed"));
            }
            self.run_timers(ticked_at);
            self.open_connections(&stop);
            interval = self.send_probe(&probes, ticked_at);
        }
    }

    /// Sends a probe if one is needed, and returns the time until the next tick.
    fn send_probe(&mut self, probes: &mpsc::Sender<ProbeRequest>, now: Instant) -> Duration {
        let latest = self.link.shared.network.latest_round_trip(self.link.peer);
        let is_news = std::mem::replace(&mut self.compared_round_trip, latest) != latest;
        let outbox = &self.link.state.lock().outbox;
        let own = outbox.controller.round_trip;
        let has_moved = is_news && latest.is_some_and(|latest| latest.abs_diff(own) > own / 8 + DISTANT_ROUND_TRIP / 2);
        let probe = outbox.probe(now);
        let streams = probe.queued.len() + probe.unconsumed.len();
        let should_measure = has_moved || self.delay.needs_more_samples();
        if streams == 0 && !should_measure {
            return IDLE_TICK;
        }
        let unanswered_max = if streams == 0 { 1 } else { UNANSWERED_PROBES_MAX };
        if self.delay.unanswered.len() < unanswered_max && probes.try_send(probe).is_ok() {
            self.delay.unanswered.push_back(now);
        }
        // With many streams on a slow link, frequent probes would take much of its bandwidth.
        let is_costly = streams as u64 * 1024 > outbox.controller.window();
        outbox.controller.round_time().min(IDLE_TICK / 2) / if is_costly { 1 } else { PROBES_PER_ROUND }
    }

    fn record_reply(&mut self, reply: &ProbeReply) {
        let now = clock::now();
        let mut state = self.link.state.lock();
        state.announced.bandwidth_limit = reply.bandwidth_limit;
        state.announced.chain = reply.chain.iter().copied().map(NodeId).collect();
        let is_idle = state.outbox.busy_streams() == 0 && state.used_at.is_none_or(|used| now >= used + IDLE_TICK);
        // A nearby peer that has become distant may never be idle, because its one connection is now so slow.
        let is_idle = is_idle || !state.is_distant() && self.compared_round_trip >= Some(DISTANT_ROUND_TRIP * 10);
        if let Some(delay) = reply.received_us.and_then(|received| self.delay.record_reply(received, is_idle, now)) {
            state.outbox.controller.record_delay(delay);
            state.outbox.controller.round_trip = self.delay.round_trip().unwrap_or_default();
            state.is_opening &= state.is_distant();
        }
        reply.streams.iter().for_each(|stream| state.outbox.record_state(stream, now));
        state.dispatch(now);
    }

    fn run_timers(&self, now: Instant) {
        let mut state = self.link.state.lock();
        let is_urgent = state.outbox.has_urgent_bytes();
        let mut busy_links = self.link.shared.busy_links.lock();
        busy_links.remove(&self.link.peer);
        let should_yield = !is_urgent && busy_links.values().any(|is_urgent| *is_urgent);
        state.outbox.controller.load = NodeLoad { other_busy_links: busy_links.len(), should_yield };
        busy_links.extend((state.outbox.busy_streams() > 0).then_some((self.link.peer, is_urgent)));
        drop(busy_links);
        let mut closed = state.outbox.tick(now);
        if !state.is_distant() && !state.outbox.has_streams() {
            closed.extend(state.connections.keys());
        }
        closed.into_iter().for_each(|id| state.close_connection(id));
        state.dispatch(now);
    }

    fn open_connections(&mut self, stop: &CancellationToken) {
        let state = self.link.state.lock();
        let is_needed = state.is_distant() || state.outbox.has_streams();
        let wanted = if is_needed { state.outbox.controller.open_connections() } else { 0 };
        drop(state);
        self.connection_tasks.retain(|task| !task.is_finished());
        while self.connection_tasks.len() < wanted {
            self.last_connection += 1;
            let task = run_connection(self.link.clone(), self.last_connection, stop.clone());
            self.connection_tasks.push(self.link.shared.tasks.spawn(TaskKind::Transfer, "link connection", task));
        }
    }
}

async fn run_connection(link: Arc<Link>, id: u64, stop: CancellationToken) {
    let close = stop.child_token();
    let result = close.run_until_cancelled(carry(&link, id, close.clone())).await;
    {
        let mut state = link.state.lock();
        state.is_opening = false;
        state.close_connection(id);
        state.dispatch(clock::now());
    }
    if let Some(result) = result {
        tracing::debug!(node = %link.peer, error = result.err().as_ref().map(Status::message), "data connection closed");
        stop.run_until_cancelled(sleep(IDLE_TICK)).await;
    }
}

async fn carry(link: &Link, id: u64, close: CancellationToken) -> Result<(), Status> {
    let (segments, requests) = mpsc::channel(CONNECTION_SEGMENTS_MAX);
    let mut client = LinkClient::new(channel(link, ChannelKind::Dedicated)?);
    let opening = timeout(SILENCE_MAX, client.carry(ReceiverStream::new(requests)));
    let mut acks = opening.await.map_err(timed_out)??.into_inner();
    {
        let mut state = link.state.lock();
        state.is_opening = false;
        state.connections.insert(id, DataConnection { segments, _close: close.drop_guard() });
        state.outbox.add_connection(id);
        state.dispatch(clock::now());
    }
    while let Some(ack) = acks.message().await? {
        let mut state = link.state.lock();
        let now = clock::now();
        state.outbox.record_ack(id, &ack, now);
        state.dispatch(now);
    }
    Ok(())
}
