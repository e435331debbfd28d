//! Admin operations for node and cluster status.

use std::collections::BTreeSet;

use boxed::boxed;
use domain::{Digest, NodeId};
use futures_util::future::join_all;
use health::aggregate::summarize_regions;
use replication::handle::{Backlog, ScrubProgress};
use runtime::clock;
use state::rows;
use state::view::{Error as StateError, View};

use super::{kept_files, links};
use crate::accounts::trust::trust_anchors;
use crate::activity::events;
use crate::cluster::latency;
use crate::members::shares_bucket;
use crate::peers::fetch_status;
use crate::phase::{Phase, PhaseCell};
use crate::policies::{policy, retention};
use crate::readiness::HealthSnapshot;
use crate::registries::remotes::report;
use crate::types::{
    ClusterStatusResponse, Coordinates, MemberStatus, NodeStatusResponse, Problem, RegionMember, RegionState,
    RegionStatus, Scrub as ApiScrub,
};
use crate::{Error, ProblemCode, Services, availability_watch};

/// This node's status. `process` has the fields that only the server knows: configuration and certificate problems.
pub fn node_status(phase: &Phase, process: NodeStatusResponse) -> NodeStatusResponse {
    let health = HealthSnapshot::gather(phase);
    let mut status = NodeStatusResponse {
        phase: health.lifecycle.into(),
        store_open: health.store_open,
        service: health.confirmed_level().to_string(),
        problems: [health.degraded_reasons(), process.problems].concat(),
        ..process
    };
    if let Some(services) = phase.services() {
        status.warnings = [events::warnings(&services), status.warnings].concat();
        fill_metadata(&mut status, &services);
        fill_replication(&mut status, &services);
        super::restore::fill(&mut status, services.replication.restore_progress());
        let kept = services.replication.deletion_guard().kept_files();
        status.held = kept_files::held(&services, &kept);
        status.leave_waits_for = kept.leave_waits_for.clone().unwrap_or_default();
        status.warnings.extend(kept_files::stand_in_warnings(&services, &kept).unwrap_or_default());
        status.warnings.extend(kept_files::warnings(&kept));
        status.warnings.extend(kept_files::unfit_warning(&services));
        status.warnings.extend(crate::images::uploads::disk_warning(&services));
        status.warnings.extend(services.replication.watermark_failure().as_deref().map(kept_files::watermark_warning));
        status.warnings.extend(kept_files::part_warnings(&services.replication.former_parts()));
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
        let member = view.member(node.member)?.map(|row| format!(" of {}", row.name)).unwrap_or_default();
        warnings.push(ProblemCode::FencedNodeRunning.with(format!(
            "node {id}{member} at {} is from before the recovery and has stopped serving; stop it and run \
             `longshore-node reset --yes` there",
            node.peer_address
        )));
    }
    Ok(warnings)
}

fn fill_metadata(status: &mut NodeStatusResponse, services: &Services) {
    let identity = services.metadata.identity();
    status.node = identity.node.0;
    let own = services.metadata.own_member();
    status.region = own.region_name.to_string();
    status.member = own.name.to_string();
    status.zone = own.zone.map(|zone| zone.to_string()).unwrap_or_default();
    status.cluster = identity.cluster.to_string();
    let quorum = services.metadata.quorum();
    status.leader = quorum.leader.map_or(0, |node| node.0);
    status.is_leader = quorum.is_leader;
    status.quorum_heard = quorum.has_quorum;
    let lost = services.metadata.quorum_lost_for().filter(|_| !quorum.has_quorum);
    status.quorum_lost_ms = lost.map(|lost| u64::try_from(lost.as_millis()).unwrap_or(u64::MAX));
    status.broken_links = services.metadata.peers.broken_links().iter().map(|node| node.0).collect();
    status.term = quorum.term;
    status.applied = quorum.applied.0;
    status.committed = quorum.committed.0;
    status.leases = Some(latency::leases_to_api(&services.metadata.lease_status()));
    status.timing = Some(latency::timing_to_api(&services.metadata.timing()));
    let (term, last) = services.metadata.log_end();
    (status.last_log_term, status.last_log_index) = (term, last.0);
    let Ok(view) = services.metadata.local_view() else { return };
    report::fill_node(status, services, &view);
    status.warnings.extend(links::mtu_warnings(services, &view).unwrap_or_default());
    status.scan_workers = services.scan_activity.workers();
    if quorum.is_leader {
        status.warnings.extend(policy::problems(&view).unwrap_or_default());
        status.warnings.extend(crate::supply_chain::scan::status::problems(&view).unwrap_or_default());
        status.warnings.extend(crate::images::deployments::problems(&view).unwrap_or_default());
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
    status.links = progress.sources.into_iter().map(|(node, peer)| links::report(services, node, peer)).collect();
}

/// Combines this node's replicated state with the status that each node reports for itself. `local` is this node's.
#[boxed]
pub async fn cluster_status(phase: &PhaseCell, local: &NodeStatusResponse) -> Result<ClusterStatusResponse, Error> {
    let services = &*phase.get().require_services()?;
    let view = services.metadata.local_view()?;
    let believed = Some(trust_anchors(services, &view)?);
    let mut response = ClusterStatusResponse { believed, ..replicated_status(services, &view)? };
    let nodes = view.nodes()?;
    let domains = view.failure_domains()?;
    // Drop the view before the first await, because it pins pages of the state file.
    drop(view);
    let requests = nodes.into_iter().filter(|node| !node.removed).map(|node| async {
        let is_local = node.id == services.metadata.identity().node;
        let answer = if is_local { Ok(local.clone()) } else { fetch_status(services, node.id).await };
        member_status(node, &domains, answer)
    });
    response.members = join_all(requests).await;
    services.availability.observe(services.metadata.identity().node, Some(local));
    let is_current = availability_watch::refresh(services).await;
    fill_availability(&mut response, services, is_current);
    response.remotes = report::overview(services, &services.metadata.local_view()?, &response.members)?;
    fill_quorum(&mut response, services, &phase.get());
    summarize_regions(&mut response);
    Ok(response)
}

/// The part of the cluster status that needs no peer. `summarize_regions` completes the regions.
pub(crate) fn replicated_status(services: &Services, view: &View) -> Result<ClusterStatusResponse, StateError> {
    let meta = view.meta()?;
    let mut response = ClusterStatusResponse {
        cluster: services.metadata.identity().cluster.to_string(),
        answered_by: services.metadata.identity().node.0,
        revision: view.revision().0,
        format_level: meta.as_ref().map_or(0, |meta| meta.format_level),
        consensus: Some(latency::settings_to_api(&view.consensus_settings()?)),
        ..ClusterStatusResponse::default()
    };
    let now_ms = meta.map_or(0, |meta| meta.cluster_time_ms);
    let domains = view.failure_domains()?;
    let lease_excluded = view.consensus_settings()?.lease_excluded;
    let regions = rows::Region::group(view.members()?.into_iter().filter(is_listed));
    for region in &regions {
        let mut members = Vec::new();
        for row in &region.members {
            members.push(RegionMember {
                paused: view.is_paused(row.id)?,
                lease_excluded: lease_excluded.contains(&row.id),
                ..member_to_api(row, &services.replication, kept_files::inherited(view, &domains, row.id)?, now_ms)
            });
        }
        let beside = regions.iter().filter(|other| other.id != region.id && shares_bucket(&domains, region, other));
        let domain::Coordinates { latitude_micros, longitude_micros } = region.location();
        response.regions.push(RegionStatus {
            id: region.id.0,
            name: region.name.to_string(),
            place: Some(Coordinates { latitude_micros, longitude_micros }),
            witness: region.is_witness(),
            beside: beside.map(|other| other.name.to_string()).collect(),
            members,
            ..RegionStatus::default()
        });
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
    response.voters = u32::try_from(voters.len()).unwrap_or(u32::MAX);
    // A lease can outlive the voters that granted it. So also count the nodes that just responded, and read local
    // status afterwards.
    let responding = response.members.iter().filter(|member| member.status.is_some());
    let up: BTreeSet<NodeId> = responding.map(|member| NodeId(member.node)).collect();
    let wanted = services.metadata.wanted_voters(&up, &BTreeSet::new()).unwrap_or_default();
    for member in &mut response.members {
        member.votes = voters.contains(&NodeId(member.node));
        member.awaits_vote = !member.votes && wanted.contains(&NodeId(member.node));
    }
    let health = HealthSnapshot::gather(phase);
    let reason = health.write_blocker(services.metadata.is_majority(&up));
    response.writes_ok = reason.is_none();
    response.no_writes = reason.clone().unwrap_or_default().message;
    response.write_problem = reason;
    let known_leader = health.quorum.filter(|quorum| quorum.has_quorum).and_then(|quorum| quorum.leader);
    response.leader = known_leader.filter(|leader| up.contains(leader)).map_or(0, |node| node.0);
}

/// Hides a removed member, which would otherwise appear to be down. Only its rows remain, until the leader clears them.
fn is_listed(row: &rows::Member) -> bool {
    row.state != rows::MemberState::Leaving
}

fn member_to_api(
    row: &rows::Member,
    replication: &replication::Handle,
    inherited: (u64, u64),
    now_ms: u64,
) -> RegionMember {
    let backlog = replication.backlog(row.id);
    let (backlog_blobs, backlog_bytes) = backlog.remaining(row).max(inherited);
    let Backlog { oldest_ms, lost_blobs, under_replicated_blobs, under_replicated_bytes, .. } = backlog;
    // The row is newer than the backlog statistics.
    let lost_blobs = lost_blobs.min(row.wanted_blobs);
    let oldest_ms = oldest_ms.filter(|_| row.wanted_blobs > lost_blobs);
    RegionMember {
        id: row.id.0,
        name: row.name.to_string(),
        zone: row.zone.as_ref().map(ToString::to_string).unwrap_or_default(),
        state: match row.state {
            _ if row.decommission.is_some() => RegionState::Leaving,
            rows::MemberState::Joining => RegionState::Joining,
            rows::MemberState::Backfilling => RegionState::Backfilling,
            rows::MemberState::Ready => RegionState::Ready,
            rows::MemberState::Leaving => RegionState::Leaving,
        }
        .into(),
        cordoned: row.cordoned,
        registry_url: row.public_url.clone(),
        backlog_blobs,
        backlog_bytes,
        lag_ms: oldest_ms.map_or(0, |since| now_ms.saturating_sub(since).max(1)),
        backfill_blobs_total: row.backfill_blobs_total,
        backfill_bytes_total: row.backfill_bytes_total,
        alone_blobs: under_replicated_blobs,
        alone_bytes: under_replicated_bytes,
        leaving_permille: row.decommission.as_ref().map_or(0, |decommission| permille(decommission.next.as_ref())),
        ..RegionMember::default()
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

pub(crate) fn member_status(
    row: rows::Node,
    domains: &rows::FailureDomains,
    response: Result<NodeStatusResponse, String>,
) -> MemberStatus {
    MemberStatus {
        node: row.id.0,
        region: domains.region_of(row.member).map_or(0, |region| region.0),
        member: row.member.0,
        peer_address: row.peer_address,
        unreachable: response.as_ref().err().cloned().unwrap_or_default(),
        status: response.ok(),
        ..MemberStatus::default()
    }
}

#[cfg(test)]
mod tests {
    use rows::{Decommission, MemberState};

    use super::*;
    use crate::replica_scan::tests::fixture_with_blobs;

    #[test]
    fn lists_draining_but_not_removed_members() {
        let member = fixture_with_blobs(0).view().unwrap().members().unwrap().remove(0);
        let row = |state, decommission| rows::Member { state, decommission, ..member.clone() };
        assert!(is_listed(&row(MemberState::Ready, Some(Decommission::default()))), "a draining member still serves");
        assert!(!is_listed(&row(MemberState::Leaving, None)), "a removed member has no node");
    }

    #[test]
    fn node_of_a_sibling_has_the_id_of_its_region() {
        let mut fixture = fixture_with_blobs(0);
        fixture.join("paris", "paris-2");
        let view = fixture.view().unwrap();
        let node = view.node(NodeId(2)).unwrap().unwrap();
        let status = member_status(node, &view.failure_domains().unwrap(), Err(String::new()));
        assert_eq!((status.region, status.member), (1, 2));
    }
}
