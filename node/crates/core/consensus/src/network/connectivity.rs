//! Which links between nodes work, and which node would reach more of the others than this one. Performs no I/O.
//!
//! A peer is *silent* if it did not answer the last ping. The link to it is *broken* if it stays silent although it is
//! running: it answers through a third node, or its own pings arrive. So a node that is down breaks no link.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use domain::NodeId;
use proto::raft::{LinkReport, PingReply};
use runtime::clock::Instant;

/// A link is broken once this many pings have failed while the peer was running. One can fail as the peer restarts.
const STRIKES_MAX: u32 = 2;
/// Strikes outlast an answer by this long, so that a link which works now and then counts as broken too.
const STRIKE_LIFETIME: Duration = Duration::from_secs(30);
/// A ping from a peer shows for this long that it is running.
const CALL_LIFETIME: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct Peer {
    /// When the first of the latest pings failed.
    silent_since: Option<Instant>,
    strikes: u32,
    struck_at: Option<Instant>,
    /// The peer was running when the last ping failed.
    is_running: bool,
    /// The nodes through which the silent peer answers, the fastest first.
    detours: Vec<NodeId>,
    /// Its latest reply, direct or over a detour. `None` while there is none.
    pub(crate) reply: Option<PingReply>,
    pub(crate) called_at: Option<Instant>,
    /// The latest round trip, until `crate::timing` takes it.
    pub(crate) sample: Option<Duration>,
    /// Ping it without waiting for the interval.
    pub(crate) is_due: bool,
    /// The largest packets that arrive, if full-sized ones do not.
    pub(crate) mtu: Option<u16>,
    /// Only short messages arrive, so a short ping would hide that the link is broken.
    pub(crate) needs_padding: bool,
}

impl Peer {
    pub(crate) fn record_reply(&mut self, reply: PingReply) {
        self.silent_since = None;
        self.is_running = false;
        self.detours.clear();
        self.reply = Some(reply);
    }

    pub(crate) fn record_failure(&mut self, now: Instant) {
        let since = *self.silent_since.get_or_insert(now);
        let has_called = self.called_at.is_some_and(|at| at > since && now < at + CALL_LIFETIME);
        self.is_running = has_called || !self.detours.is_empty();
        if self.is_running {
            let is_recent = self.struck_at.replace(now).is_some_and(|at| now < at + STRIKE_LIFETIME);
            self.strikes = if is_recent { self.strikes.saturating_add(1) } else { 1 };
        }
    }

    /// Detours that still work keep their position, so that connections are not moved between them.
    pub(crate) fn record_detours(&mut self, mut replies: Vec<(NodeId, PingReply)>) {
        replies.sort_by_key(|(detour, _)| self.detours.iter().position(|known| known == detour).unwrap_or(usize::MAX));
        self.detours = replies.iter().map(|(detour, _)| *detour).collect();
        self.reply = replies.pop().map(|(_, reply)| reply);
    }

    pub(crate) fn is_silent(&self) -> bool {
        self.silent_since.is_some()
    }

    /// Since when the peer has shown no sign of running, directly or through other nodes.
    pub(crate) fn down_since(&self) -> Option<Instant> {
        self.silent_since.filter(|_| !self.is_running && self.detours.is_empty())
    }

    /// Unlike the opposite of [`Peer::is_silent`], this is false until the first reply.
    pub(crate) fn is_answering(&self) -> bool {
        !self.is_silent() && self.reply.is_some()
    }

    pub(crate) fn is_broken(&self) -> bool {
        self.is_running && self.strikes >= STRIKES_MAX
    }

    pub(crate) fn report(&self) -> Option<&LinkReport> {
        self.reply.as_ref()?.links.as_ref()
    }

    /// See [`crate::PeerChannels::reported_round_trip`].
    pub(crate) fn round_trip_to(&self, node: NodeId) -> Option<Duration> {
        if self.report().is_some_and(|report| report.broken.contains(&node.0)) {
            return Some(Duration::MAX);
        }
        self.reply.as_ref()?.round_trips_us.get(&node.0).copied().map(Duration::from_micros)
    }
}

#[derive(Default)]
pub(crate) struct Connectivity(BTreeMap<NodeId, Peer>);

impl Connectivity {
    pub(crate) fn set_peers(&mut self, nodes: &BTreeSet<NodeId>) {
        self.0.retain(|node, _| nodes.contains(node));
        nodes.iter().for_each(|node| _ = self.0.entry(*node).or_default());
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<&Peer> {
        self.0.get(&node)
    }

    pub(crate) fn update<T>(&mut self, node: NodeId, change: impl FnOnce(&mut Peer) -> T) -> Option<T> {
        self.0.get_mut(&node).map(change)
    }

    pub(crate) fn select(&self, condition: impl Fn(&Peer) -> bool) -> Vec<NodeId> {
        self.0.iter().filter(|(_, peer)| condition(peer)).map(|(node, _)| *node).collect()
    }

    pub(crate) fn report(&self) -> LinkReport {
        let ids = |condition: fn(&Peer) -> bool| self.select(condition).iter().map(|node| node.0).collect();
        LinkReport {
            silent: ids(|peer| !peer.is_answering()),
            broken: ids(Peer::is_broken),
            low_mtu: ids(|peer| peer.mtu.is_some()),
        }
    }

    /// True if every node answers every other one.
    pub(crate) fn is_complete(&self) -> bool {
        self.0.values().all(|peer| peer.is_answering() && peer.report().is_none_or(|report| report.silent.is_empty()))
    }

    /// The peers that may reach `target`.
    pub(crate) fn possible_detours(&self, target: NodeId) -> Vec<NodeId> {
        self.select(|peer| {
            peer.is_answering() && peer.report().is_some_and(|report| !report.silent.contains(&target.0))
        })
    }

    /// The nodes through which to call `target`. Empty unless the link to it is broken.
    pub(crate) fn detours(&self, target: NodeId) -> Vec<NodeId> {
        self.get(target).filter(|peer| peer.is_broken()).map(|peer| peer.detours.clone()).unwrap_or_default()
    }

    /// Combines the reports of all nodes.
    pub(crate) fn matrix(&self, me: NodeId) -> Matrix {
        let reports = self.0.iter().filter_map(|(node, peer)| Some((*node, peer.report()?.clone())));
        let reports: BTreeMap<_, _> = reports.chain([(me, self.report())]).collect();
        let behind_broken_links = reports.values().flat_map(|report| &report.broken).map(|node| NodeId(*node));
        let running = self.select(|peer| peer.reply.is_some()).into_iter().chain(behind_broken_links).chain([me]);
        Matrix { me, running: running.collect(), reports }
    }
}

/// The links between all running nodes. A leader needs both directions, because followers forward their writes.
pub(crate) struct Matrix {
    me: NodeId,
    running: BTreeSet<NodeId>,
    reports: BTreeMap<NodeId, LinkReport>,
}

impl Matrix {
    fn count(&self, node: NodeId, list: fn(&LinkReport) -> &Vec<u64>) -> usize {
        let names = |from, to: NodeId| self.reports.get(&from).is_some_and(|report| list(report).contains(&to.0));
        self.running.iter().filter(|other| names(node, **other) || names(**other, node)).count()
    }

    /// The nodes that `node` certainly could not lead.
    fn lost(&self, node: NodeId) -> usize {
        self.count(node, |report| &report.broken)
    }

    /// The nodes that it possibly could not lead.
    fn doubtful(&self, node: NodeId) -> usize {
        self.count(node, |report| &report.silent)
    }

    /// The first of the candidates that reach the most nodes, if that is certainly more than this node reaches. The
    /// same links can therefore never move leadership back.
    pub(crate) fn better_leader(&self, candidates: &[NodeId]) -> Option<NodeId> {
        let known = candidates.iter().copied().filter(|node| self.reports.contains_key(node));
        known.min_by_key(|node| self.doubtful(*node)).filter(|node| self.doubtful(*node) < self.lost(self.me))
    }

    /// The nodes that certainly reach fewer nodes than this one.
    pub(crate) fn worse_leaders(&self) -> BTreeSet<NodeId> {
        self.running.iter().copied().filter(|node| self.lost(*node) > self.doubtful(self.me)).collect()
    }

    pub(crate) fn has_lost_any(&self) -> bool {
        self.lost(self.me) > 0
    }

    pub(crate) fn has_lost_majority(&self) -> bool {
        self.lost(self.me) * 2 > self.running.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `x` is a failed ping, `o` an answer, `r` an answer over a detour, `-` none, and `c` a call by the peer.
    fn is_broken_after(events: &str) -> bool {
        let mut peer = Peer::default();
        let mut now = runtime::clock::now();
        for event in events.chars() {
            now += Duration::from_secs(1);
            match event {
                'x' => peer.record_failure(now),
                'o' => peer.record_reply(PingReply::default()),
                'r' => peer.record_detours(vec![(NodeId(9), PingReply::default())]),
                'c' => peer.called_at = Some(now),
                _ => peer.record_detours(Vec::new()),
            }
        }
        peer.is_broken()
    }

    #[test]
    fn link_is_broken_while_a_running_peer_stays_silent() {
        assert_eq!(["oxrxrx", "ox-cx-cx", "oxrxroooxrx"].map(is_broken_after), [true; 3]);
        assert_eq!(["oxrxrxro", "oxrxrx-x"].map(is_broken_after), [false; 2]);
    }

    #[test]
    fn crash_restart_and_lost_pings_break_no_link() {
        assert_eq!(["ocx-x-x-x", "ox-x-xrcx", "oxroxroxrox"].map(is_broken_after), [false; 3]);
    }

    #[test]
    fn reply_gives_the_peers_distance_to_other_nodes() {
        let mut peer = Peer::default();
        let links = Some(LinkReport { broken: vec![2], ..LinkReport::default() });
        peer.record_reply(PingReply { round_trips_us: [(1, 5_000), (2, 7_000)].into(), links, ..PingReply::default() });
        let found = [1, 2, 3].map(|node| peer.round_trip_to(NodeId(node)));
        assert_eq!(found, [Some(Duration::from_millis(5)), Some(Duration::MAX), None]);
    }

    fn matrix(me: u64, nodes: u64, broken: &[(u64, u64)], silent: &[(u64, u64)]) -> Matrix {
        let report = |node| {
            let from = |links: &[(u64, u64)]| links.iter().filter(|link| link.0 == node).map(|link| link.1).collect();
            (
                NodeId(node),
                LinkReport { silent: from(&[broken, silent].concat()), broken: from(broken), low_mtu: vec![] },
            )
        };
        Matrix {
            me: NodeId(me),
            running: (1..=nodes).map(NodeId).collect(),
            reports: (1..=nodes).map(report).collect(),
        }
    }

    #[test]
    fn leadership_moves_away_from_either_direction_of_a_broken_link() {
        for link in [(1, 3), (3, 1)] {
            assert_eq!(matrix(1, 3, &[link], &[]).better_leader(&[3, 2].map(NodeId)), Some(NodeId(2)));
            assert_eq!(matrix(2, 3, &[link], &[]).worse_leaders(), [1, 3].map(NodeId).into());
            assert_eq!(matrix(1, 3, &[link], &[(2, 3)]).better_leader(&[3, 2].map(NodeId)), None);
        }
    }

    #[test]
    fn no_set_of_broken_links_moves_leadership_twice() {
        let all = [1, 2, 3, 4].map(NodeId);
        let links = Vec::from_iter((1..=4).flat_map(|from| (1..=4).map(move |to| (from, to))).filter(|(a, b)| a != b));
        for bits in 0..1 << links.len() {
            let broken = Vec::from_iter((0..links.len()).filter(|bit| bits >> bit & 1 == 1).map(|bit| links[bit]));
            if let Some(next) = matrix(1, 4, &broken, &[]).better_leader(&all) {
                assert_eq!(matrix(next.0, 4, &broken, &[]).better_leader(&all), None, "{broken:?}");
            }
        }
    }
}
