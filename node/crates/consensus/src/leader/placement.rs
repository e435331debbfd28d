//! Moves leadership to the region that makes most client writes, or back to the region that an operator pinned.
//!
//! This task observes and acts. [`policy`] and [`gain`] decide.

mod demand;
mod gain;
mod policy;

use std::sync::atomic::Ordering;
use std::time::Duration;

use domain::NodeId;
use runtime::clock;
use state::view::{self, View};

use self::demand::WriteCounts;
use self::gain::{RoundTrips, Workload};
use self::policy::{Follower, Observation, Policy, Reason};
use super::action::region_name;
use crate::member::Member;
use crate::model::{ChannelClass, LeaseMode, LeaseState, MemberLease};
use crate::network::calls;
use crate::step_down;

/// How often the cluster is observed, unless the window is very short.
const INTERVAL_MAX: Duration = Duration::from_millis(500);
/// Consecutive pings that confirm the distance to a candidate.
const PINGS: usize = 16;
/// A follower is caught up if it lacks at most this many of the entries that the leader has applied.
const LAG_ENTRIES_MAX: u64 = 200;

/// Runs until it is dropped.
pub(crate) async fn place_leader(member: Member) {
    let window = member.config.leader_placement_window;
    let (mut policy, mut next_attempt) = (Policy::new(window), clock::now());
    loop {
        tokio::time::sleep(INTERVAL_MAX.min(window / 12)).await;
        let (writes, now) = (member.client_writes.take(), clock::now());
        if member.raft_leader().is_some_and(|leader| leader != member.identity.node) {
            if let Some(settings) = read_state(&member, View::consensus_settings) {
                policy.record_setting(settings.leader);
            }
            policy.start_cool_down(now);
        } else if let Some(observed) = read_state(&member, |view| observe(&member, view, writes))
            && let Some((node, reason)) = policy.decide(&observed, now)
            && now >= next_attempt
        {
            next_attempt = now + window / 6;
            let Some(gain) = examine(&member, &observed, node, &reason).await else { continue };
            // The pings took time, in which an operator may have pinned the leader or cordoned the candidate.
            let current = read_state(&member, |view| observe(&member, view, WriteCounts::new()));
            let decision = current.and_then(|current| policy.decide(&current, clock::now()));
            if decision.is_some_and(|(confirmed, _)| confirmed == node) && member.quorum.status().is_leader {
                transfer(&member, &observed, node, &reason, gain).await;
                policy.start_cool_down(clock::now());
            }
        }
    }
}

/// Returns `None` while placement is inactive. An unfit node's state may be wrong, or on a stalled disk.
fn read_state<T>(member: &Member, read: impl FnOnce(&View) -> Result<T, view::Error>) -> Option<T> {
    let is_active = member.state_file.format_level() >= state::LEASE_LEVEL
        && member.writes_suspended_for().is_none()
        && step_down::is_fit_to_lead(member);
    let result = is_active.then(|| read(&member.local_view()?))?;
    result.inspect_err(|error| tracing::debug!(%error, "leader placement cannot read the state")).ok()
}

fn leases(member: &Member) -> Vec<MemberLease> {
    let Some(leader) = member.leader_check.own_leader_id() else { return Vec::new() };
    member.peers.read_leases().grantor().members(leader, clock::now())
}

fn observe(member: &Member, view: &View, writes: WriteCounts) -> Result<Observation, view::Error> {
    let (successors, leases) = (member.transfer.successors(), leases(member));
    let settings = view.consensus_settings()?;
    let others = view.nodes()?.into_iter().filter(|node| !node.removed && node.id != member.identity.node);
    let followers = others.map(|node| {
        let matched = successors.followers.get(&node.id);
        let lease = leases.iter().find(|lease| lease.node == node.id).map(|lease| lease.state);
        let follower = Follower {
            region: node.region,
            is_healthy: matched.is_some() && !matches!(lease, Some(LeaseState::Suspended { .. })),
            is_eligible: successors.voters.contains(&node.id) && !successors.ineligible.contains(&node.id),
            is_caught_up: matched.is_some_and(|matched| matched + LAG_ENTRIES_MAX >= view.revision().0)
                && !matches!(lease, Some(LeaseState::Lagging | LeaseState::Pending)),
            is_lease_excluded: settings.lease_excluded.contains(&node.region),
        };
        (node.id, follower)
    });
    Ok(Observation { setting: settings.leader, followers: followers.collect(), writes })
}

/// Returns the expected gain per write if the candidate is fit and the transfer is worthwhile. A pin needs no gain.
async fn examine(member: &Member, observed: &Observation, node: NodeId, reason: &Reason) -> Option<Duration> {
    let (me, timeout) = (member.identity.node, member.timing().election_max);
    let client = member.peers.client(node, ChannelClass::Heartbeat)?;
    let ping = async || calls::within(timeout, node, "Ping", calls::round_trips_if_fit(client.clone())).await?;
    let started = clock::now();
    let mut theirs = ping().await?;
    let Reason::Writes(writes) = reason else { return Some(Duration::ZERO) };
    let mut ours: RoundTrips = member.peers.round_trips();
    ours.entry(node).or_insert(started.elapsed());
    ours.insert(me, Duration::ZERO);
    theirs.insert(node, Duration::ZERO);
    let gain = read_state(member, |view| workload(member, view, observed, writes))?.gain(&ours, &theirs)?;
    let mut pings = Vec::new();
    for _ in 0..PINGS {
        let sent = clock::now();
        ping().await?;
        pings.push(sent.elapsed());
    }
    gain::is_distant(pings).then_some(gain)
}

fn workload(
    member: &Member,
    view: &View,
    observed: &Observation,
    writes: &WriteCounts,
) -> Result<Workload, view::Error> {
    let (me, my_region) = (member.identity.node, member.identity.region);
    let regions = observed.followers.iter().map(|(node, follower)| (*node, follower.region)).chain([(me, my_region)]);
    let holders = leases(member).into_iter().filter(|lease| lease.state == LeaseState::Held).map(|lease| lease.node);
    let would_hold_lease =
        member.config.read_leases == LeaseMode::All && !view.consensus_settings()?.lease_excluded.contains(&my_region);
    Ok(Workload {
        writes: regions.filter_map(|(node, region)| Some((node, *writes.get(&region)?))).collect(),
        voters: member.membership().voters(),
        lease_holders: holders.chain(would_hold_lease.then_some(me)).collect(),
    })
}

async fn transfer(member: &Member, observed: &Observation, to: NodeId, reason: &Reason, gain: Duration) {
    let Some(follower) = observed.followers.get(&to) else { return };
    let region = read_state(member, |view| Ok(region_name(view, follower.region)));
    if let Err(error) = member.transfer.run(Some(to)).await {
        tracing::info!(region, %error, "leader placement did not complete its transfer");
        return;
    }
    member.placement_transfers.fetch_add(1, Ordering::Relaxed);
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
