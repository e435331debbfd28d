//! Moves leadership to the region that makes most client writes, or back to the region that an operator pinned.
//!
//! This task observes and acts. [`policy`] and [`gain`] decide.

mod demand;
mod gain;
mod policy;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use domain::{MemberId, NodeId, RegionId};
use runtime::clock;
use state::view::{self, View};

use self::demand::{WriteCounts, sum_by_region};
use self::gain::{RoundTrips, Workload};
use self::policy::{Follower, Observation, Policy, Reason};
use crate::model::{ChannelClass, LeaseMode, LeaseState, MemberLease};
use crate::network::calls;
use crate::raft_node::RaftNode;
use crate::step_down;

/// How often the cluster is observed, unless the window is very short.
const INTERVAL_MAX: Duration = Duration::from_millis(500);
/// Consecutive pings that confirm the distance to a candidate.
const PINGS: usize = 16;
/// A follower is caught up if it lacks at most this many of the entries that the leader has applied.
const LAG_ENTRIES_MAX: u64 = 200;

/// Runs until it is dropped.
pub(crate) async fn place_leader(raft_node: RaftNode) {
    let window = raft_node.config.leader_placement_window;
    let (mut policy, mut next_attempt) = (Policy::new(window), clock::now());
    loop {
        tokio::time::sleep(INTERVAL_MAX.min(window / 12)).await;
        let (writes, now) = (raft_node.client_writes.take(), clock::now());
        if raft_node.raft_leader().is_some_and(|leader| leader != raft_node.identity.node) {
            if let Some(settings) = read_state(&raft_node, View::consensus_settings) {
                policy.record_setting(settings.leader);
            }
            policy.start_cool_down(now);
        } else if let Some(observed) = read_state(&raft_node, |view| observe(&raft_node, view, &writes))
            && let Some((node, reason)) = policy.decide(&observed, now)
            && now >= next_attempt
        {
            next_attempt = now + window / 6;
            let Some(gain) = examine(&raft_node, &observed, node, &reason).await else { continue };
            // The pings took time, in which an operator may have pinned the leader or cordoned the candidate.
            let current = read_state(&raft_node, |view| observe(&raft_node, view, &BTreeMap::new()));
            let decision = current.and_then(|current| policy.decide(&current, clock::now()));
            if decision.is_some_and(|(confirmed, _)| confirmed == node) && raft_node.quorum.status().is_leader {
                transfer(&raft_node, &observed, node, &reason, gain).await;
                policy.start_cool_down(clock::now());
            }
        }
    }
}

/// Returns `None` while placement is inactive. An unfit node's state may be wrong, or on a stalled disk.
fn read_state<T>(raft_node: &RaftNode, read: impl FnOnce(&View) -> Result<T, view::Error>) -> Option<T> {
    let is_active = raft_node.writes_suspended_for().is_none() && step_down::is_fit_to_lead(raft_node);
    let result = is_active.then(|| read(&raft_node.local_view()?))?;
    result.inspect_err(|error| tracing::debug!(%error, "leader placement cannot read the state")).ok()
}

fn leases(raft_node: &RaftNode) -> Vec<MemberLease> {
    let Some(leader) = raft_node.leader_check.own_leader_id() else { return Vec::new() };
    raft_node.peers.read_leases().grantor().leases(leader, clock::now())
}

fn observe(raft_node: &RaftNode, view: &View, writes: &BTreeMap<MemberId, u64>) -> Result<Observation, view::Error> {
    let (successors, leases) = (raft_node.transfer.successors(), leases(raft_node));
    let settings = view.consensus_settings()?;
    let regions: BTreeMap<MemberId, RegionId> = view.members()?.iter().map(|row| (row.id, row.region)).collect();
    let others = view.nodes()?.into_iter().filter(|node| !node.removed && node.id != raft_node.identity.node);
    let followers = others.filter_map(|node| {
        let matched = successors.followers.get(&node.id);
        let lease = leases.iter().find(|lease| lease.node == node.id).map(|lease| lease.state);
        let follower = Follower {
            region: *regions.get(&node.member)?,
            is_healthy: matched.is_some()
                && !successors.poorly_connected.contains(&node.id)
                && !matches!(lease, Some(LeaseState::Suspended { .. })),
            is_eligible: successors.voters.contains(&node.id) && !successors.ineligible.contains(&node.id),
            is_caught_up: matched.is_some_and(|matched| matched + LAG_ENTRIES_MAX >= view.revision().0)
                && !matches!(lease, Some(LeaseState::Lagging | LeaseState::Pending)),
            is_lease_excluded: settings.lease_excluded.contains(&node.member),
        };
        Some((node.id, follower))
    });
    Ok(Observation {
        setting: settings.leader,
        region: raft_node.own_member().region,
        followers: followers.collect(),
        writes: sum_by_region(writes, |member| regions.get(&member).copied()),
    })
}

/// Returns the expected gain per write if the candidate is fit and the transfer is worthwhile. A pin needs no gain.
async fn examine(raft_node: &RaftNode, observed: &Observation, node: NodeId, reason: &Reason) -> Option<Duration> {
    let (me, timeout) = (raft_node.identity.node, raft_node.timing().election_max);
    let client = raft_node.peers.client(node, ChannelClass::Heartbeat)?;
    let ping = async || calls::within(timeout, node, "Ping", calls::round_trips_if_fit(client.clone())).await?;
    let started = clock::now();
    let mut theirs = ping().await?;
    let Reason::Writes(writes) = reason else { return Some(Duration::ZERO) };
    let mut ours: RoundTrips = raft_node.peers.round_trips();
    ours.entry(node).or_insert(started.elapsed());
    ours.insert(me, Duration::ZERO);
    theirs.insert(node, Duration::ZERO);
    let gain = read_state(raft_node, |view| workload(raft_node, view, observed, node, writes))?.gain(&ours, &theirs)?;
    let mut pings = Vec::new();
    for _ in 0..PINGS {
        let sent = clock::now();
        ping().await?;
        pings.push(sent.elapsed());
    }
    gain::is_distant(pings).then_some(gain)
}

fn workload(
    raft_node: &RaftNode,
    view: &View,
    observed: &Observation,
    candidate: NodeId,
    writes: &WriteCounts,
) -> Result<Workload, view::Error> {
    let me = raft_node.identity.node;
    // Siblings are equally far from any leader, so one node stands for each region.
    let origin = |region: RegionId| {
        let followers = observed.followers.iter().filter(|(_, follower)| follower.region == region);
        let best = followers.max_by_key(|(node, follower)| (**node == candidate, follower.is_healthy));
        if region == observed.region { Some(me) } else { best.map(|(node, _)| *node) }
    };
    let holders = leases(raft_node).into_iter().filter(|lease| lease.state == LeaseState::Held).map(|lease| lease.node);
    let would_hold_lease = raft_node.config.read_leases == LeaseMode::All
        && !view.consensus_settings()?.lease_excluded.contains(&raft_node.identity.member);
    Ok(Workload {
        writes: writes.iter().filter_map(|(region, count)| Some((origin(*region)?, *count))).collect(),
        voters: raft_node.membership().voters(),
        lease_holders: holders.chain(would_hold_lease.then_some(me)).collect(),
    })
}

async fn transfer(raft_node: &RaftNode, observed: &Observation, to: NodeId, reason: &Reason, gain: Duration) {
    let Some(follower) = observed.followers.get(&to) else { return };
    let region = read_state(raft_node, |view| view.region(follower.region)).flatten().map(|row| row.name.to_string());
    if let Err(error) = raft_node.transfer.run(Some(to)).await {
        tracing::info!(region, %error, "leader placement did not complete its transfer");
        return;
    }
    raft_node.placement_transfers.fetch_add(1, Ordering::Relaxed);
    match reason {
        Reason::Pinned => tracing::info!(region, "leadership returned to the pinned region"),
        Reason::Writes(writes) => tracing::info!(
            region,
            region_writes = writes.get(&follower.region),
            total_writes = writes.values().sum::<u64>(),
            gain_ms = u64::try_from(gain.as_millis()).unwrap_or(u64::MAX),
            "leadership moved to the region with the most client writes"
        ),
    }
}
