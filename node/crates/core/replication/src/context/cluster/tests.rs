//! Tests of what replication derives from the grouping of members.

use domain::{AvailabilityZone, Durability, RegionId, StoreId};
use state::rows::{MemberDomain, Placement};

use super::*;
use crate::backlog_stats::tests::member;

/// Members with ids from 1, each given by its region.
fn domains(regions: &[u32]) -> FailureDomains {
    let member = |region: &u32| MemberDomain {
        region: RegionId(*region),
        is_ready: true,
        is_staying: true,
        ..MemberDomain::default()
    };
    FailureDomains((1..).map(MemberId).zip(regions.iter().map(member)).collect())
}

/// The targets of an upload to member 1. Each member has the node with its id.
fn targets(domains: &FailureDomains, durability: Durability, digest: &Digest, down: u32) -> ReplicaTargets {
    let target = |member: &MemberId| Target {
        node: NodeId(member.0.into()),
        member: *member,
        is_paused: false,
        is_cordoned: false,
        is_down: member.0 == down,
    };
    let rule = domains.for_blobs(durability, &Placement::Everywhere, Some(MemberId(1)));
    group_targets(&rule, &[MemberId(1)], domains.0.keys().map(target).collect(), digest)
}

/// The number of replicas that are needed, and the sorted node ids of each group.
fn groups(domains: &FailureDomains, durability: Durability) -> (usize, Vec<Vec<u64>>) {
    let ReplicaTargets { needed, groups, .. } = targets(domains, durability, &Digest::Sha256([1; 32]), 0);
    (needed, groups.iter().map(|group| group.iter().map(|node| node.0).sorted().collect()).collect())
}

#[test]
fn upload_goes_to_other_regions_and_not_to_siblings() {
    let cluster = domains(&[1, 1, 1, 4, 4, 6]);
    assert_eq!(groups(&cluster, Durability::Majority), (1, vec![vec![4, 5], vec![6]]));
    assert_eq!(groups(&cluster, Durability::Local), (0, Vec::new()));
}

#[test]
fn upload_to_a_single_region_goes_to_a_sibling_in_another_zone() {
    let mut cluster = domains(&[1, 1, 1]);
    assert_eq!(groups(&cluster, Durability::Majority), (1, vec![vec![2], vec![3]]));
    for (member, zone) in cluster.0.values_mut().zip(["a", "a", "b"]) {
        member.zone = Some(AvailabilityZone::parse(zone).unwrap());
    }
    assert_eq!(groups(&cluster, Durability::Majority), (1, vec![vec![3]]));
    cluster.0.values_mut().for_each(|member| member.bucket = Some(StoreId([1; 16])));
    assert_eq!(groups(&cluster, Durability::Majority), (0, Vec::new()), "a bucket is enough");
}

#[test]
fn upload_goes_to_the_first_reachable_member_of_a_region() {
    let cluster = domains(&[1, 2, 2, 2]);
    for digest in (0..20).map(|byte| Digest::Sha256([byte; 32])) {
        let mut expected = [2, 3, 4].map(NodeId);
        expected.sort_by_key(|node| (node.0 == 3, chain_position(&digest, *node)));
        assert_eq!(targets(&cluster, Durability::All, &digest, 3).groups, [expected]);
    }
}

#[test]
fn upload_goes_to_the_cordoned_member_of_a_region_last() {
    let rule = domains(&[1, 2, 2]).for_blobs(Durability::Majority, &Placement::Everywhere, Some(MemberId(1)));
    for cordoned in [2_u32, 3] {
        let target = |id: u32| Target {
            node: NodeId(id.into()),
            member: MemberId(id),
            is_paused: false,
            is_cordoned: id == cordoned,
            is_down: false,
        };
        let found = group_targets(&rule, &[MemberId(1)], vec![target(2), target(3)], &Digest::Sha256([1; 32]));
        assert_eq!(found.groups[0][1], NodeId(cordoned.into()));
    }
}

#[test]
fn blob_is_under_replicated_until_it_has_a_second_region_or_store() {
    let cluster = domains(&[1, 1, 1, 4]);
    let is_awaited = |members: &[u8], fetcher| {
        let holder = |member: &u8| rows::Holder {
            store: StoreId([*member; 16]),
            member: MemberId((*member).into()),
            node: NodeId((*member).into()),
            access: ReplicaAccess::Local,
            replica: ReplicaId([1; 16]),
            since_ms: 0,
        };
        is_under_replicated(&cluster, &members.iter().map(holder).collect::<Vec<_>>(), MemberId(fetcher))
    };
    assert!(is_awaited(&[1], 2) && is_awaited(&[1, 2, 3], 4));
    assert!(!is_awaited(&[1, 2], 3) && !is_awaited(&[1, 4], 2));
    assert!(!is_awaited(&[1], 1) && !is_awaited(&[], 1));
}

#[test]
fn detects_blobs_beyond_backfill_cursor() {
    let filling = member(MemberState::Backfilling, 5, 0);
    let [seen, ahead] = [6, 8].map(|first| Digest::Sha256([first; 32]));
    assert!(is_beyond_cursor(&filling, &ahead) && !is_beyond_cursor(&filling, &seen));
}
