//! Converts gRPC status responses to the types of [`crate::cluster`].

use itertools::Itertools as _;
use proto::admin::{
    AvailabilityStatus, ClusterStatusResponse, MemberStatus, NodeStatusResponse, Phase as WirePhase,
    RegionState as WireState, RegionStatus,
};

use crate::cluster::{
    Availability, BackupSchedule, Cluster, LeaderPlacement, Member, Node, Phase, Region, RegionState, Timeouts,
    TimingSetting,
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
    let leases = response.regions.iter().map(|region| ReadLease::of(&response, region)).collect_vec();
    let name = |id| response.regions.iter().find(|region| region.id == id).map(|region| region.name.clone());
    let settings = response.consensus.map(|settings| {
        let round_trip_ms = (settings.timing != "unset").then_some(settings.round_trip_ms);
        let placement = LeaderPlacement { mode: settings.leader_placement, region: name(settings.pinned_region) };
        (TimingSetting { mode: settings.timing, round_trip_ms }, placement)
    });
    let (timing, leader_placement) = settings.unzip();
    let mut members = response.members.into_iter().map(member_from_wire).into_group_map();
    let regions = response.regions.into_iter().zip(leases).map(|(region, lease)| {
        let nodes = members.remove(&region.id).unwrap_or_default();
        region_from_wire(region, lease, nodes)
    });
    Cluster {
        cluster: response.cluster,
        revision: response.revision,
        answered_by: response.answered_by,
        writes_ok: response.writes_ok,
        no_writes: non_empty(response.no_writes),
        no_writes_code: response.write_problem.map(|problem| problem.code),
        leader: optional_node_id(response.leader),
        format_level: response.format_level,
        timing,
        leader_placement,
        regions: regions.collect(),
        remotes: response.remotes,
        availability: response.availability.map(availability_from_wire),
    }
}

fn availability_from_wire(status: AvailabilityStatus) -> Availability {
    Availability {
        unavailable_images: status.unavailable_images,
        images: status.images,
        blocked_prefixes: status.blocked_prefixes,
        prefixes: status.prefixes,
        lost_blobs: status.lost_blobs,
        unreadable_blobs: status.unreadable_blobs,
        is_truncated: status.is_truncated,
        is_checking: status.is_checking,
        problems: status.problems,
    }
}

fn member_from_wire(member: MemberStatus) -> (u32, Member) {
    let MemberStatus { node, region, peer_address, status, unreachable, votes } = member;
    (
        region,
        Member { node, peer_address, votes, status: status.map(node_from_wire), unreachable: non_empty(unreachable) },
    )
}

fn region_from_wire(region: RegionStatus, read_lease: ReadLease, nodes: Vec<Member>) -> Region {
    let state = match region.state() {
        WireState::Joining => RegionState::Joining,
        WireState::Backfilling => RegionState::Backfilling,
        WireState::Ready => RegionState::Ready,
        WireState::Leaving => RegionState::Leaving,
        WireState::Unspecified => RegionState::Unknown,
    };
    Region {
        id: region.id,
        name: region.name,
        state,
        cordoned: region.cordoned,
        registry_url: region.registry_url,
        backlog_blobs: region.backlog_blobs,
        backlog_bytes: region.backlog_bytes,
        lag_ms: region.lag_ms,
        backfill_blobs_total: region.backfill_blobs_total,
        backfill_bytes_total: region.backfill_bytes_total,
        lost_blobs: region.lost_blobs,
        lost_bytes: region.lost_bytes,
        lost: region.lost,
        witness: region.witness,
        leaving_permille: region.leaving_permille,
        alone_blobs: region.alone_blobs,
        alone_bytes: region.alone_bytes,
        paused: region.paused,
        beside: region.beside,
        read_lease,
        nodes,
    }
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
        backup_interval_ms,
        last_backup_ago_ms,
        phase: _, node, region, cluster, version, process_id, uptime_ms, registry_url, peer_address, insecure,
        profile, leader, is_leader, quorum_heard, term, applied, committed, format_level, state_hash,
        state_hash_index, store_open, disk_total_bytes, disk_free_bytes, disk_reserve_bytes, fetches,
        fetched_bytes, fetched_blobs, fetch_failures, copies_damaged, fetch_bytes_per_second,
        confirm_loss, scrub, last_log_term, last_log_index, impaired, links, remarks, quorum_lost_ms, keys_in_clear,
        problems, warnings, next_retention_ms: _, commit, format_level_max, wall_ms: _, leases, timing,
    } = response;
    let timeouts = timing.zip(leases).map(|(timing, leases)| Timeouts {
        heartbeat_ms: timing.heartbeat_ms,
        election_timeout_ms: timing.election_timeout_ms,
        read_lease_ms: leases.duration_ms,
        read_wait_ms: timing.read_wait_ms,
        failover_wait_ms: timing.failover_wait_ms,
    });
    #[rustfmt::skip]
    let node = Node {
        phase, node, region, cluster, version, process_id, uptime_ms, registry_url, peer_address, insecure,
        profile, leader: optional_node_id(leader), is_leader, quorum_heard, term, applied, committed, format_level,
        state_hash: domain::digest::encode_hex(&state_hash), state_hash_index, store_open, disk_total_bytes,
        disk_free_bytes, disk_reserve_bytes, fetches, fetched_bytes, fetched_blobs, fetch_failures, copies_damaged,
        fetch_bytes_per_second, confirm_loss, scrub: scrub.unwrap_or_default(), last_log_term,
        last_log_index, impaired, links, remarks, quorum_lost_ms, keys_in_clear, problems, warnings,
        commit: non_empty(commit), format_level_max: (format_level_max != 0).then_some(format_level_max), timeouts,
        backups: backup_interval_ms.map(|interval_ms| BackupSchedule { interval_ms, last_ago_ms: last_backup_ago_ms }),
    };
    node
}
