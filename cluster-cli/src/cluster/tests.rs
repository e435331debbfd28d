//! A healthy cluster status for tests to modify.

use super::{Cluster, Member, Node, PeerLink, Phase, Region, RegionState, ScrubProgress};

pub(crate) fn node(id: u64, region: &str) -> Node {
    Node {
        phase: Phase::Member,
        node: id,
        region: region.to_owned(),
        member: region.to_owned(),
        zone: None,
        cluster: "7f3a90".to_owned(),
        version: "0.1.0".to_owned(),
        commit: Some("1a2b3c4".to_owned()),
        format_level_max: Some(10),
        process_id: 41_206 + id,
        uptime_ms: 41 * 86_400_000,
        registry_url: format!("http://127.0.0.1:500{id}"),
        peer_address: format!("127.0.0.1:700{id}"),
        insecure: false,
        keys_in_clear: false,
        profile: "lan".to_owned(),
        timeouts: None,
        leader: Some(1),
        is_leader: id == 1,
        quorum_heard: true,
        quorum_lost_ms: None,
        clock_offset_ms: 0,
        unreachable_nodes: Vec::new(),
        broken_links: Vec::new(),
        dns_name: String::new(),
        name_report: None,
        dns_exclusions: [].into(),
        term: 3,
        applied: 128_417,
        committed: 128_417,
        format_level: 1,
        state_hash: "0123456789abcdef".to_owned(),
        state_hash_index: 128_417,
        store_open: true,
        disk_total_bytes: 1000,
        disk_free_bytes: 610,
        disk_reserve_bytes: 50,
        fetches: 0,
        fetched_bytes: 0,
        fetched_blobs: 0,
        fetch_failures: 0,
        copies_damaged: 0,
        fetch_bytes_per_second: 0.0,
        confirm_loss: false,
        scrub: ScrubProgress { finished_ago_ms: Some(3 * 24 * 60 * 60 * 1000), ..ScrubProgress::default() },
        last_log_term: 3,
        last_log_index: 128_417,
        impaired: Vec::new(),
        links: vec![PeerLink {
            node: id % 3 + 1,
            round_trip_us: Some(80_400),
            bytes_per_second: 96e6,
            bytes: 2_000_000,
            ..Default::default()
        }],
        remarks: Vec::new(),
        problems: Vec::new(),
        warnings: Vec::new(),
        backups: None,
        needs_backup: false,
    }
}

fn member(id: u32, region: &str, name: &str) -> Member {
    Member {
        node: u64::from(id),
        name: name.to_owned(),
        id,
        zone: None,
        peer_address: format!("127.0.0.1:700{id}"),
        votes: true,
        awaits_vote: false,
        state: RegionState::Ready,
        cordoned: false,
        paused: false,
        registry_url: format!("http://127.0.0.1:500{id}"),
        backlog_blobs: 0,
        backlog_bytes: 0,
        lag_ms: 0,
        backfill_blobs_total: 0,
        backfill_bytes_total: 0,
        leaving_permille: 0,
        read_lease: Default::default(),
        status: Some(Node { member: name.to_owned(), ..node(u64::from(id), region) }),
        unreachable: None,
    }
}

/// Like [`cluster`], but paris has three members: the leader paris-1, and the learners paris-2 and paris-3.
pub(crate) fn cluster_with_siblings() -> Cluster {
    let mut cluster = cluster();
    let learner = |id, name| Member { votes: false, ..member(id, "paris", name) };
    cluster.regions[0].nodes = vec![member(1, "paris", "paris-1"), learner(4, "paris-2"), learner(5, "paris-3")];
    cluster
}

pub(crate) fn stop(member: &mut Member) {
    member.status = None;
    member.unreachable = Some("connection refused".to_owned());
}

pub(crate) fn cluster() -> Cluster {
    let region = |id: u32, name: &str| Region {
        id,
        name: name.to_owned(),
        state: RegionState::Ready,
        cordoned: false,
        registry_url: format!("http://127.0.0.1:500{id}"),
        backlog_blobs: 0,
        backlog_bytes: 0,
        lag_ms: 0,
        backfill_blobs_total: 0,
        backfill_bytes_total: 0,
        lost_blobs: 0,
        lost_bytes: 0,
        lost: Vec::new(),
        witness: false,
        leaving_permille: 0,
        alone_blobs: 0,
        alone_bytes: 0,
        paused: false,
        beside: Vec::new(),
        read_lease: Default::default(),
        nodes: vec![member(id, name, name)],
        members_without_node: Vec::new(),
    };
    Cluster {
        cluster: "7f3a90aa".to_owned(),
        revision: 128_417,
        answered_by: 1,
        writes_ok: true,
        no_writes: None,
        no_writes_code: None,
        leader: Some(1),
        voters: 0,
        format_level: 1,
        timing: None,
        leader_placement: None,
        remotes: Vec::new(),
        availability: None,
        regions: vec![region(1, "paris"), region(2, "virginia"), region(3, "tokyo")],
    }
}
