//! Converts gRPC status responses to the types of [`crate::cluster`].

use itertools::Itertools as _;
use proto::admin::{
    BackupStatus, ClusterStatusResponse, MemberStatus, NodeStatusResponse, Phase as WirePhase, RegionMember,
    RegionState as WireState, RegionStatus,
};

use crate::cluster::{
    BackupSchedule, Cluster, LeaderPlacement, Member, Node, Phase, Region, RegionState, Timeouts, TimingSetting,
};
use crate::leases::ReadLease;

/// Node id 0 means "no node" on the wire.
pub fn optional_node_id(node: u64) -> Option<u64> {
    (node != 0).then_some(node)
}

pub fn non_empty(value: String) -> Option<String> {
    (!value.is_empty()).then_some(value)
}

pub fn cluster_from_wire(response: ClusterStatusResponse) -> Cluster {
    let regions = response.regions.iter().map(|region| region_from_wire(&response, region)).collect_vec();
    let name = |id| response.regions.iter().find(|region| region.id == id).map(|region| region.name.clone());
    let settings = response.consensus.map(|settings| {
        let round_trip_ms = (settings.timing != "unset").then_some(settings.round_trip_ms);
        let placement = LeaderPlacement { mode: settings.leader_placement, region: name(settings.pinned_region) };
        (TimingSetting { mode: settings.timing, round_trip_ms }, placement)
    });
    let (timing, leader_placement) = settings.unzip();
    Cluster {
        cluster: response.cluster,
        revision: response.revision,
        answered_by: response.answered_by,
        writes_ok: response.writes_ok,
        no_writes: non_empty(response.no_writes),
        no_writes_code: response.write_problem.map(|problem| problem.code),
        leader: optional_node_id(response.leader),
        voters: response.voters,
        format_level: response.format_level,
        timing,
        leader_placement,
        regions,
        remotes: response.remotes,
        availability: response.availability,
    }
}

fn state_from_wire(state: WireState) -> RegionState {
    match state {
        WireState::Joining => RegionState::Joining,
        WireState::Backfilling => RegionState::Backfilling,
        WireState::Ready => RegionState::Ready,
        WireState::Leaving => RegionState::Leaving,
        WireState::Unspecified => RegionState::Unknown,
    }
}

fn member_from_wire(member: &RegionMember, node: &MemberStatus, read_lease: ReadLease) -> Member {
    Member {
        node: node.node,
        name: member.name.clone(),
        id: member.id,
        zone: non_empty(member.zone.clone()),
        peer_address: node.peer_address.clone(),
        votes: node.votes,
        awaits_vote: node.awaits_vote,
        state: state_from_wire(member.state()),
        cordoned: member.cordoned,
        paused: member.paused,
        registry_url: member.registry_url.clone(),
        backlog_blobs: member.backlog_blobs,
        backlog_bytes: member.backlog_bytes,
        lag_ms: member.lag_ms,
        backfill_blobs_total: member.backfill_blobs_total,
        backfill_bytes_total: member.backfill_bytes_total,
        leaving_permille: member.leaving_permille,
        read_lease,
        status: node.status.clone().map(node_from_wire),
        unreachable: non_empty(node.unreachable.clone()),
    }
}

fn region_from_wire(cluster: &ClusterStatusResponse, region: &RegionStatus) -> Region {
    let leases = region.members.iter().map(|member| ReadLease::of(cluster, region, member)).collect_vec();
    let mut nodes = Vec::new();
    let mut members_without_node = Vec::new();
    for (member, lease) in region.members.iter().zip(&leases) {
        match cluster.members.iter().find(|node| node.member == member.id) {
            Some(node) => nodes.push(member_from_wire(member, node, lease.clone())),
            None => members_without_node.push(member.name.clone()),
        }
    }
    Region {
        id: region.id,
        name: region.name.clone(),
        state: state_from_wire(region.state()),
        cordoned: region.cordoned,
        registry_url: region.registry_url.clone(),
        backlog_blobs: region.backlog_blobs,
        backlog_bytes: region.backlog_bytes,
        lag_ms: region.lag_ms,
        backfill_blobs_total: region.backfill_blobs_total,
        backfill_bytes_total: region.backfill_bytes_total,
        lost_blobs: region.lost_blobs,
        lost_bytes: region.lost_bytes,
        lost: region.lost.clone(),
        witness: region.witness,
        leaving_permille: region.leaving_permille,
        alone_blobs: region.alone_blobs,
        alone_bytes: region.alone_bytes,
        paused: region.paused,
        beside: region.beside.clone(),
        read_lease: ReadLease::of_region(&leases),
        nodes,
        members_without_node,
    }
}

/// A node of an earlier release sends no `status`, and backs up only the metadata.
fn schedule_from_wire(interval_ms: u64, last_ago_ms: Option<u64>, status: Option<BackupStatus>) -> BackupSchedule {
    let BackupStatus { stores_blobs, keep, pending_blobs, pending_bytes, left_out } = status.unwrap_or_default();
    let keep = (keep > 0).then_some(keep);
    BackupSchedule { interval_ms, last_ago_ms, stores_blobs, keep, pending_blobs, pending_bytes, left_out }
}

pub fn node_from_wire(response: NodeStatusResponse) -> Node {
    let phase = match response.phase() {
        WirePhase::Unjoined => Phase::Unjoined,
        WirePhase::Starting | WirePhase::Unspecified => Phase::Starting,
        WirePhase::Member => Phase::Member,
        WirePhase::Draining => Phase::Draining,
    };
    #[rustfmt::skip]
    let NodeStatusResponse {
        upstreams: _,
        exports: _,
        damage: _,
        leave_waits_for: _,
        held: _,
        scan_workers: _,
        backup_interval_ms,
        last_backup_ago_ms,
        backups,
        needs_backup,
        phase: _, node, region, cluster, version, process_id, uptime_ms, registry_url, peer_address, insecure,
        profile, leader, is_leader, quorum_heard, term, applied, committed, format_level, state_hash,
        state_hash_index, store_open, disk_total_bytes, disk_free_bytes, disk_reserve_bytes, fetches,
        fetched_bytes, fetched_blobs, fetch_failures, copies_damaged, fetch_bytes_per_second,
        confirm_loss, scrub, last_log_term, last_log_index, impaired, links, remarks, quorum_lost_ms, keys_in_clear,
        problems, warnings, next_retention_ms: _, commit, format_level_max, wall_ms: _, leases, timing, member, zone,
        service: _, clock_offset_ms, unreachable_nodes, broken_links, dns_name, dns_exclusions, name_report,
    } = response;
    let timeouts = timing.zip(leases).map(|(timing, leases)| Timeouts {
        heartbeat_ms: timing.heartbeat_ms,
        election_timeout_ms: timing.election_timeout_ms,
        read_lease_ms: leases.duration_ms,
        read_wait_ms: timing.read_wait_ms,
        failover_wait_ms: timing.failover_wait_ms,
    });
    let backups = backup_interval_ms.map(|interval_ms| schedule_from_wire(interval_ms, last_backup_ago_ms, backups));
    #[rustfmt::skip]
    let node = Node {
        phase, node, region, cluster, version, process_id, uptime_ms, registry_url, peer_address, insecure,
        profile, leader: optional_node_id(leader), is_leader, quorum_heard, term, applied, committed, format_level,
        state_hash: domain::digest::encode_hex(&state_hash), state_hash_index, store_open, disk_total_bytes,
        disk_free_bytes, disk_reserve_bytes, fetches, fetched_bytes, fetched_blobs, fetch_failures, copies_damaged,
        fetch_bytes_per_second, confirm_loss, scrub: scrub.unwrap_or_default(), last_log_term,
        last_log_index, impaired, links, remarks, quorum_lost_ms, keys_in_clear, problems, warnings,
        commit: non_empty(commit), format_level_max: (format_level_max != 0).then_some(format_level_max), timeouts,
        member, zone: non_empty(zone),
        clock_offset_ms, unreachable_nodes, broken_links, dns_name, name_report,
        dns_exclusions: dns_exclusions.into_iter().collect(),
        backups, needs_backup,
    };
    node
}

#[cfg(test)]
mod tests {
    use crate::fixtures::{received, response};

    #[test]
    fn member_without_a_node_counts_as_down() {
        let mut response = response("paris: paris-1* paris-2* paris-3*");
        response.members.remove(1);
        let paris = received(response).regions.remove(0);
        assert_eq!(paris.describe_nodes(), "2/3 nodes");
        assert_eq!(paris.members_without_node, ["paris-2"]);
    }
}
