//! Admin operations for node and cluster status.

use std::collections::BTreeSet;

use domain::{Digest, NodeId, RegionId};
use futures_util::future::join_all;
use replication::handle::{Backlog, PeerThroughput, ScrubProgress};
use runtime::clock;
use state::rows;
use state::view::{Error as StateError, View};

use crate::error::Error;
use crate::peers::fetch_status;
use crate::phase::{Phase, PhaseCell, Services};
use crate::problem::ProblemCode;
use crate::readiness::HealthSnapshot;
use crate::remotes::report;
use crate::trust::trust_anchors;
use crate::types::{
    ClusterStatusResponse, Coordinates, Link, MemberStatus, NodeStatusResponse, Phase as ApiPhase, Problem,
    RegionState, RegionStatus, Scrub as ApiScrub,
};
use crate::{availability_watch, events, latency, policy, retention};

/// This node's status. `process` has the fields that only the server knows: configuration and certificate problems.
pub fn node_status(phase: &Phase, process: NodeStatusResponse) -> NodeStatusResponse {
    let health = HealthSnapshot::gather(phase);
    let mut status = NodeStatusResponse {
        phase: match phase {
            Phase::Unjoined => ApiPhase::Unjoined,
            Phase::Starting => ApiPhase::Starting,
            Phase::Member(_) => ApiPhase::Member,
            Phase::Draining(_) => ApiPhase::Draining,
        }
        .into(),
        store_open: health.store_open,
        problems: [health.degraded_reasons(), process.problems].concat(),
        ..process
    };
    if let Some(services) = phase.services() {
        status.warnings = [events::warnings(&services), status.warnings].concat();
        fill_metadata(&mut status, &services);
        fill_replication(&mut status, &services);
        status.warnings.extend(crate::kept_files::warnings(&services.replication.gate().kept_files()));
        status.warnings.extend(fenced_nodes(&services).unwrap_or_default());
    }
    let messages = |problems: &[Problem]| problems.iter().map(|problem| problem.message.clone()).collect();
    (status.impaired, status.remarks) = (messages(&status.problems), messages(&status.warnings));
    status
}

/// One warning for each node from before the recovery that is running again.
fn fenced_nodes(services: &Services) -> Result<Vec<Problem>, StateError> {
    let view = services.metadata.local_view()?;
    let mut warnings = Vec::new();
    for id in services.metadata.fenced_nodes() {
        let Some(node) = view.node(id)? else { continue };
        let region = view.region(node.region)?.map(|row| format!(" of {}", row.name)).unwrap_or_default();
        warnings.push(ProblemCode::FencedNodeRunning.with(format!(
            "node {id}{region} at {} is from before the recovery and has stopped serving; stop it and run \
             `longshore-node reset --yes` there",
            node.peer_address
        )));
    }
    Ok(warnings)
}

fn fill_metadata(status: &mut NodeStatusResponse, services: &Services) {
    let identity = services.metadata.identity();
    status.node = identity.node.0;
    status.region = identity.region_name.to_string();
    status.cluster = identity.cluster.to_string();
    let quorum = services.metadata.quorum();
    status.leader = quorum.leader.map_or(0, |node| node.0);
    status.is_leader = quorum.is_leader;
    status.quorum_heard = quorum.has_quorum;
    let lost = services.metadata.quorum_lost_for().filter(|_| !quorum.has_quorum);
    status.quorum_lost_ms = lost.map(|lost| u64::try_from(lost.as_millis()).unwrap_or(u64::MAX));
    status.term = quorum.term;
    status.applied = quorum.applied.0;
    status.committed = quorum.committed.0;
    status.leases = Some(latency::leases_to_api(&services.metadata.lease_status()));
    status.timing = Some(latency::timing_to_api(&services.metadata.timing()));
    let (term, last) = services.metadata.log_end();
    (status.last_log_term, status.last_log_index) = (term, last.0);
    let Ok(view) = services.metadata.local_view() else { return };
    report::fill_node(status, services, &view);
    if quorum.is_leader {
        status.warnings.extend(policy::problems(&view).unwrap_or_default());
        status.next_retention_ms = retention::local_next_run_ms(services);
    }
    if let (Ok(Some(meta)), Ok(hash)) = (view.meta(), view.state_hash()) {
        status.format_level = meta.format_level;
        status.state_hash = hash.to_vec().into();
        status.state_hash_index = view.revision().0;
    }
}

fn fill_replication(status: &mut NodeStatusResponse, services: &Services) {
    let space = services.blobs.space();
    status.disk_total_bytes = space.total;
    status.disk_free_bytes = space.free;
    status.disk_reserve_bytes = space.reserve;
    let progress = services.replication.progress();
    status.fetches = progress.fetches;
    status.fetched_bytes = progress.fetched_bytes;
    status.fetched_blobs = progress.fetched_blobs;
    status.fetch_failures = progress.failures;
    status.copies_damaged = progress.corrupt;
    status.fetch_bytes_per_second = progress.rate;
    status.confirm_loss = progress.confirm_loss;
    status.damage = Some(availability_watch::local_damage(services));
    status.scrub = Some(scrub_to_api(&services.replication.scrub_progress()));
    let link = |(node, link): (NodeId, PeerThroughput)| Link {
        node: node.0,
        round_trip_us: services.metadata.round_trip(node).map(|took| took.as_micros().try_into().unwrap_or(u64::MAX)),
        bytes_per_second: link.rate.unwrap_or_default(),
        bytes: link.bytes,
    };
    status.links = progress.sources.into_iter().map(link).collect();
}

/// Combines this node's replicated state with the status that each node reports for itself. `local` is this node's.
pub async fn cluster_status(phase: &PhaseCell, local: &NodeStatusResponse) -> Result<ClusterStatusResponse, Error> {
    let services = &*phase.get().require_services()?;
    let (mut response, nodes) = {
        // Drop the view before the first await, because it pins pages of the state file.
        let view = services.metadata.local_view()?;
        let believed = Some(trust_anchors(services, &view)?);
        (ClusterStatusResponse { believed, ..replicated_status(services, &view)? }, view.nodes()?)
    };
    let requests = nodes.into_iter().filter(|node| !node.removed).map(|node| async {
        let is_local = node.id == services.metadata.identity().node;
        let answer = if is_local { Ok(local.clone()) } else { fetch_status(services, node.id).await };
        member_status(node, answer)
    });
    response.members = join_all(requests).await;
    services.availability.observe(services.metadata.identity().node, Some(local));
    let is_current = availability_watch::refresh(services).await;
    fill_availability(&mut response, services, is_current);
    response.remotes = report::overview(services, &services.metadata.local_view()?, &response.members)?;
    fill_quorum(&mut response, services, &phase.get());
    Ok(response)
}

/// The part of the cluster status that needs no peer.
pub(crate) fn replicated_status(services: &Services, view: &View) -> Result<ClusterStatusResponse, StateError> {
    let meta = view.meta()?;
    let mut response = ClusterStatusResponse {
        cluster: services.metadata.identity().cluster.to_string(),
        answered_by: services.metadata.identity().node.0,
        revision: view.revision().0,
        format_level: meta.as_ref().map_or(0, |meta| meta.format_level),
        ..ClusterStatusResponse::default()
    };
    if response.format_level >= state::LEASE_LEVEL {
        response.consensus = Some(latency::settings_to_api(&view.consensus_settings()?));
    }
    let now_ms = meta.map_or(0, |meta| meta.cluster_time_ms);
    let (domains, mut listed) = (view.failure_domains()?, view.regions()?);
    listed.retain(is_listed);
    let names: Vec<(RegionId, String)> = listed.iter().map(|row| (row.id, row.name.to_string())).collect();
    for row in listed {
        let paused = view.is_paused(row.id)?;
        let others = names.iter().filter(|(id, _)| *id != row.id && domains.is_same_domain(*id, row.id));
        let sharing_bucket = others.map(|(_, name)| name.clone()).collect();
        let status = region_status(row, &services.replication, now_ms);
        response.regions.push(RegionStatus { paused, beside: sharing_bucket, ..status });
    }
    Ok(response)
}

pub(crate) fn fill_availability(response: &mut ClusterStatusResponse, services: &Services, is_current: bool) {
    let report = services.availability.report();
    response.regions.iter_mut().for_each(|region| report.fill_region(region));
    response.availability.insert(report.status.clone()).is_checking |= !is_current;
}

/// Derives the voters, the leader and the availability of writes from the members' answers.
pub(crate) fn fill_quorum(response: &mut ClusterStatusResponse, services: &Services, phase: &Phase) {
    let voters = services.metadata.voters();
    response.members.iter_mut().for_each(|member| member.votes = voters.contains(&NodeId(member.node)));
    // A lease can outlive the voters that granted it. So also count the nodes that just responded, and read local
    // status afterwards.
    let responding = response.members.iter().filter(|member| member.status.is_some());
    let up: BTreeSet<NodeId> = responding.map(|member| NodeId(member.node)).collect();
    let health = HealthSnapshot::gather(phase);
    let reason = health.write_blocker(services.metadata.is_majority(&up));
    response.writes_ok = reason.is_none();
    response.no_writes = reason.clone().unwrap_or_default().message;
    response.write_problem = reason;
    let known_leader = health.quorum.filter(|quorum| quorum.has_quorum).and_then(|quorum| quorum.leader);
    response.leader = known_leader.filter(|leader| up.contains(leader)).map_or(0, |node| node.0);
}

/// Hides a removed region, which would otherwise appear to be down. Only its rows remain, until the leader clears them.
fn is_listed(row: &rows::Region) -> bool {
    row.state != rows::RegionState::Leaving
}

fn region_status(row: rows::Region, replication: &replication::Handle, now_ms: u64) -> RegionStatus {
    let backlog = replication.backlog(row.id);
    let (backlog_blobs, backlog_bytes) = backlog.remaining(&row);
    let Backlog { oldest_ms, lost_blobs, under_replicated_blobs, under_replicated_bytes, .. } = backlog;
    // The row is newer than the backlog statistics.
    let lost_blobs = lost_blobs.min(row.wanted_blobs);
    let oldest_ms = oldest_ms.filter(|_| row.wanted_blobs > lost_blobs);
    RegionStatus {
        id: row.id.0,
        name: row.name.to_string(),
        state: match row.state {
            _ if row.decommission.is_some() => RegionState::Leaving,
            rows::RegionState::Joining => RegionState::Joining,
            rows::RegionState::Backfilling => RegionState::Backfilling,
            rows::RegionState::Ready => RegionState::Ready,
            rows::RegionState::Leaving => RegionState::Leaving,
        }
        .into(),
        cordoned: row.cordoned,
        registry_url: row.public_url,
        place: Some(Coordinates {
            latitude_micros: row.location.latitude_micros,
            longitude_micros: row.location.longitude_micros,
        }),
        backlog_blobs,
        backlog_bytes,
        lag_ms: oldest_ms.map_or(0, |since| now_ms.saturating_sub(since).max(1)),
        backfill_blobs_total: row.backfill_blobs_total,
        backfill_bytes_total: row.backfill_bytes_total,
        witness: row.witness,
        alone_blobs: under_replicated_blobs,
        alone_bytes: under_replicated_bytes,
        leaving_permille: row.decommission.map_or(0, |decommission| permille(decommission.next.as_ref())),
        ..RegionStatus::default()
    }
}

pub(crate) fn scrub_to_api(scrub: &ScrubProgress) -> ApiScrub {
    let ScrubProgress { after, started_ms: _, finished_ms, copies, corrupt } = scrub;
    ApiScrub {
        permille: after.as_ref().map(|after| permille(Some(after))),
        finished_ago_ms: (*finished_ms > 0).then(|| clock::wall_ms().saturating_sub(*finished_ms)),
        copies: *copies,
        damaged: *corrupt,
    }
}

/// Progress of a scan in digest order, in thousandths. Digests are uniformly distributed.
fn permille(next: Option<&Digest>) -> u32 {
    let Some([first, second, ..]) = next.map(Digest::raw) else { return 0 };
    u32::from(u16::from_be_bytes([*first, *second])) * 1000 / 65_536
}

pub(crate) fn member_status(row: rows::Node, response: Result<NodeStatusResponse, String>) -> MemberStatus {
    let (status, unreachable) = match response {
        Ok(status) => (Some(status), String::new()),
        Err(reason) => (None, reason),
    };
    let (node, region) = (row.id.0, row.region.0);
    MemberStatus { node, region, peer_address: row.peer_address, status, unreachable, votes: false }
}

#[cfg(test)]
mod tests {
    use domain::{RegionId, RegionName};
    use rows::{Decommission, RegionState};

    use super::*;

    #[test]
    fn lists_draining_but_not_removed_regions() {
        let row = |state, decommission| rows::Region {
            id: RegionId(2),
            name: RegionName::parse("tokyo").expect("valid"),
            location: domain::Coordinates::default(),
            public_url: String::new(),
            state,
            cordoned: false,
            backfill_cursor: None,
            backfill_blobs: 0,
            backfill_bytes: 0,
            backfill_blobs_total: 0,
            backfill_bytes_total: 0,
            wanted_blobs: 0,
            wanted_bytes: 0,
            decommission,
            witness: false,
        };
        assert!(is_listed(&row(RegionState::Ready, Some(Decommission::default()))), "a draining region still serves");
        assert!(!is_listed(&row(RegionState::Leaving, None)), "a removed region has no nodes");
    }
}
