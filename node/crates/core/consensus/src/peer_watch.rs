//! Pings each peer. These pings are the only source of round trips and of `network::connectivity`.
//!
//! Clouds bill the traffic between regions, so a link gets few pings while all nodes answer each other.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use domain::NodeId;
use futures_util::StreamExt as _;
use futures_util::future::join;
use futures_util::stream::FuturesUnordered;
use proto::raft as pb;
use runtime::clock::{self, Instant};
use tokio::time::{sleep, sleep_until};

use crate::model::{ChannelClass, PathMtu};
use crate::network::connectivity::Peer;
use crate::network::{calls, path_mtu};
use crate::raft_node::RaftNode;

const TICK: Duration = Duration::from_millis(250);
const INTERVAL: Duration = Duration::from_secs(1);
const QUIET_INTERVAL: Duration = Duration::from_secs(4);
/// The interval stays short until this many pings in a row have shown the usual round trip.
const STEADY_PINGS_MIN: u32 = 5;
/// A longer round trip counts only if this many pings in a row show it.
const PINGS_MAX: usize = 3;
const MTU_INTERVAL: Duration = Duration::from_secs(15);
/// A log that has waited this long for an entry makes the node test its path to the leader.
const LOG_WAIT_MAX: Duration = Duration::from_secs(2);

/// Runs until it is dropped.
pub(crate) async fn run(raft_node: RaftNode) {
    let mut watched = BTreeSet::new();
    let mut watchers = FuturesUnordered::new();
    loop {
        let mut nodes = raft_node.membership().latest_and_committed_nodes();
        nodes.remove(&raft_node.identity.node);
        raft_node.peers.connectivity().set_peers(&nodes);
        let new = nodes.into_iter().filter(|node| watched.insert(*node));
        watchers.extend(new.map(|node| Watcher { raft_node: &raft_node, node }.run()));
        tokio::select! {
            biased;
            Some(node) = watchers.next() => { watched.remove(&node); }
            () = sleep(TICK) => {}
        }
    }
}

/// Pings the target of another node's request.
pub(crate) async fn pass_on_ping(raft_node: &RaftNode, request: pb::PingRequest) -> Option<pb::PingReply> {
    let watcher = Watcher { raft_node, node: NodeId(request.target) };
    watcher.update(|peer| peer.is_due = true)?;
    watcher.ping(ChannelClass::Heartbeat, request.padding).await
}

struct Watcher<'a> {
    raft_node: &'a RaftNode,
    node: NodeId,
}

impl Watcher<'_> {
    /// Returns once the node has left the cluster.
    async fn run(self) -> NodeId {
        tokio::select! {
            biased;
            _ = self.watch_replies() => {}
            () = self.watch_mtu() => {}
        }
        self.node
    }

    fn update<T>(&self, change: impl FnOnce(&mut Peer) -> T) -> Option<T> {
        self.raft_node.peers.connectivity().update(self.node, change)
    }

    fn is_leader(&self) -> bool {
        let quorum = self.raft_node.quorum.status();
        quorum.has_quorum && quorum.leader == Some(self.node)
    }

    async fn ping(&self, class: ChannelClass, padding: Bytes) -> Option<pb::PingReply> {
        let request = pb::PingRequest { node: self.raft_node.identity.node.0, target: 0, padding };
        let mut client = self.raft_node.peers.client(self.node, class)?;
        let reply = calls::within(self.raft_node.timing().ping_timeout(), self.node, "Ping", client.ping(request));
        Some(reply.await?.into_inner())
    }

    async fn watch_replies(&self) -> Option<()> {
        let mut steady_pings = 0;
        loop {
            let started = clock::now();
            let was_leader = self.is_leader();
            let is_answered = self.check().await?;
            if !is_answered {
                // A refused connection must not count faster than a timeout.
                sleep_until(started + INTERVAL).await;
                self.update(|peer| peer.record_failure(clock::now()));
            }
            if was_leader && self.is_leader() {
                self.raft_node.quorum.leader_link.lock().record_ping(self.node, is_answered);
            }
            if !is_answered {
                self.ask_others().await?;
            }
            let peers = &self.raft_node.peers;
            let times = peers.latest_round_trip(self.node).zip(peers.round_trip(self.node));
            let is_steady = is_answered && times.is_some_and(|(latest, usual)| is_about(latest, usual));
            steady_pings = if is_steady { STEADY_PINGS_MIN.min(steady_pings + 1) } else { 0 };
            sleep_until(started + INTERVAL).await;
            while steady_pings == STEADY_PINGS_MIN && !self.is_due(started)? {
                sleep(TICK).await;
            }
        }
    }

    fn is_due(&self, last_ping: Instant) -> Option<bool> {
        let quorum = self.raft_node.quorum.status();
        let (is_requested, called_at) = self.update(|peer| (std::mem::take(&mut peer.is_due), peer.called_at))?;
        // Followers ping their leader at the short interval.
        let is_overdue = quorum.is_leader && called_at.is_none_or(|at| at.elapsed() > INTERVAL * 3 / 2);
        let has_trouble =
            is_requested || is_overdue || !quorum.has_quorum || !self.raft_node.peers.connectivity().is_complete();
        Some(has_trouble || quorum.leader == Some(self.node) || last_ping.elapsed() >= QUIET_INTERVAL)
    }

    /// Returns whether the peer answers.
    async fn check(&self) -> Option<bool> {
        let (is_silent, needs_padding, mtu) = self.update(|peer| (peer.is_silent(), peer.needs_padding, peer.mtu))?;
        let fresh = ChannelClass::Probe(mtu.or(Some(tls::SAFE_MTU)));
        let reply = if needs_padding {
            self.ping(fresh, path_mtu::PADDING).await
        } else {
            // A route, an address family or a firewall's state can fail while a new connection would work.
            let retry = async { if is_silent { self.ping(fresh, Bytes::new()).await } else { None } };
            match join(self.measure_round_trip(), retry).await {
                (Some(()), _) => return Some(true),
                (None, reply) => reply,
            }
        };
        let Some(reply) = reply else { return Some(false) };
        self.raft_node.peers.reconnect(self.node);
        self.update(|peer| {
            peer.needs_padding = false;
            peer.record_reply(reply);
            true
        })
    }

    async fn measure_round_trip(&self) -> Option<()> {
        let ping = || async {
            let sent = clock::now();
            let reply = self.ping(ChannelClass::Heartbeat, Bytes::new()).await?;
            self.update(|peer| peer.record_reply(reply));
            Some(sent.elapsed())
        };
        // The first ping includes the handshakes.
        let previous = self.raft_node.peers.latest_round_trip(self.node).unwrap_or_default();
        let round_trip = measure(previous, ping).await?;
        self.raft_node.peers.record_round_trip(self.node, round_trip);
        self.update(|peer| peer.sample = Some(round_trip))
    }

    /// Pings the silent peer through the other nodes, as the SWIM protocol does.
    async fn ask_others(&self) -> Option<()> {
        let peers = &self.raft_node.peers;
        let padding = if self.update(|peer| peer.needs_padding)? { path_mtu::PADDING } else { Bytes::new() };
        let request = &pb::PingRequest { node: self.raft_node.identity.node.0, target: self.node.0, padding };
        let timeout = self.raft_node.timing().ping_timeout();
        let ask = |detour| async move {
            let mut client = peers.client(detour, ChannelClass::Heartbeat)?;
            Some((detour, calls::within(timeout, detour, "Ping", client.ping(request.clone())).await?.into_inner()))
        };
        let detours = peers.connectivity().possible_detours(self.node);
        let replies = detours.into_iter().map(ask).collect::<FuturesUnordered<_>>();
        let replies = replies.filter_map(std::future::ready).collect().await;
        self.update(|peer| peer.record_detours(replies))
    }

    fn is_log_waiting(&self) -> bool {
        self.is_leader() && self.raft_node.quorum.leader_link.lock().log_wait >= LOG_WAIT_MAX
    }

    /// True if the peer answers, and has this node on one of its lists.
    fn is_listed(&self, list: fn(&pb::LinkReport) -> &Vec<u64>) -> bool {
        let me = self.raft_node.identity.node.0;
        self.update(|peer| peer.is_answering() && peer.report().is_some_and(|report| list(report).contains(&me)))
            == Some(true)
    }

    fn has_mtu_news(&self) -> bool {
        self.raft_node.peers.mtu(self.node).is_none() && self.is_listed(|report| &report.low_mtu)
    }

    fn is_path_suspect(&self) -> bool {
        self.has_mtu_news() || self.is_log_waiting() || self.is_listed(|report| &report.broken)
    }

    async fn watch_mtu(&self) {
        loop {
            let started = clock::now();
            // This ping keeps the log's connection open, so that a failover does not wait for handshakes.
            let ((), reply) = join(self.check_mtu(), self.ping(ChannelClass::Raft, Bytes::new())).await;
            sleep(INTERVAL * 2).await;
            let has_returned = || reply.is_none() && self.update(|peer| peer.is_answering()) == Some(true);
            while started.elapsed() < MTU_INTERVAL && !self.is_path_suspect() && !has_returned() {
                sleep(TICK).await;
            }
        }
    }

    async fn check_mtu(&self) {
        let peers = &self.raft_node.peers;
        let has_changed = self.has_mtu_news()
            || !path_mtu::passes(peers, self.node, ChannelClass::Bulk).await
            || peers.mtu(self.node).is_some() && path_mtu::passes(peers, self.node, ChannelClass::Probe(None)).await;
        // A saturated link can fail the measurement too, so a second symptom is needed.
        if has_changed && path_mtu::measure(peers, self.node).await == PathMtu::Unknown && self.is_path_suspect() {
            self.update(|peer| peer.needs_padding = true);
        }
    }
}

fn is_about(measured: Duration, usual: Duration) -> bool {
    measured <= usual + usual / 4 + Duration::from_millis(2)
}

/// Repeats a ping that took much longer than `previous`, because load delays some pings and distance all of them.
async fn measure<F>(previous: Duration, mut ping: impl FnMut() -> F) -> Option<Duration>
where
    F: Future<Output = Option<Duration>>,
{
    let mut fastest = ping().await?;
    for _ in 1..PINGS_MAX {
        if is_about(fastest, previous) {
            break;
        }
        let Some(next) = ping().await else { break };
        fastest = fastest.min(next);
    }
    Some(fastest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn longer_round_trip_counts_only_if_every_ping_shows_it() {
        for (pings, expected) in [([11, 5, 5], 11), ([90, 10, 5], 10), ([90, 80, 85], 80)] {
            let mut pings = pings.map(Duration::from_millis).into_iter();
            let measured = measure(Duration::from_millis(10), || std::future::ready(pings.next())).await;
            assert_eq!(measured, Some(Duration::from_millis(expected)));
        }
    }
}
