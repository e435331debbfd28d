//! Tests the durability rule on clusters that are given as the region of each member.

use domain::Durability::{All, AtLeast, Local, Majority};

use super::*;

const EVERYWHERE: &Placement = &Placement::Everywhere;

/// Ready members with disks, numbered from 1.
fn cluster(regions: &[u32]) -> FailureDomains {
    let member = |region: &u32| MemberDomain {
        region: RegionId(*region),
        is_ready: true,
        is_staying: true,
        ..MemberDomain::default()
    };
    FailureDomains((1..).map(MemberId).zip(regions.iter().map(member)).collect())
}

fn change(mut domains: FailureDomains, members: &[u32], edit: impl Fn(&mut MemberDomain)) -> FailureDomains {
    for member in members {
        edit(domains.0.get_mut(&MemberId(*member)).unwrap());
    }
    domains
}

fn in_zone(domains: FailureDomains, members: &[u32], zone: &str) -> FailureDomains {
    change(domains, members, |member| member.zone = Some(AvailabilityZone::parse(zone).unwrap()))
}

fn in_bucket(domains: FailureDomains, members: &[u32]) -> FailureDomains {
    change(domains, members, |member| member.bucket = Some(StoreId([1; 16])))
}

fn ids(members: &[u32]) -> Vec<MemberId> {
    members.iter().copied().map(MemberId).collect()
}

fn need(domains: &FailureDomains, durability: Durability) -> u32 {
    domains.for_blobs(durability, EVERYWHERE, None).need()
}

#[test]
fn siblings_count_as_one_region() {
    let domains = cluster(&[1, 1, 1, 4, 4]);
    for durability in [Majority, All, AtLeast(2)] {
        for rule in [domains.for_blobs(durability, EVERYWHERE, None), domains.for_log(durability, EVERYWHERE)] {
            assert_eq!((rule.need(), rule.count(ids(&[1, 2, 3]))), (2, 1));
            assert!(rule.is_met(ids(&[3, 5])) && !rule.is_within_region());
            assert!(rule.gains_from(MemberId(4), &ids(&[1])) && !rule.gains_from(MemberId(2), &ids(&[1])));
        }
    }
    assert!(!domains.for_blobs(AtLeast(3), EVERYWHERE, None).is_attainable());
}

#[test]
fn any_ready_sibling_satisfies_local() {
    let domains = change(cluster(&[1, 1, 3]), &[1], |member| member.is_ready = false);
    let rule = domains.for_blobs(Local, EVERYWHERE, Some(MemberId(1)));
    assert_eq!(rule.members().collect::<Vec<_>>(), [MemberId(2)]);
    let domains = domains.without(&ids(&[2]));
    assert!(domains.for_blobs(Local, EVERYWHERE, Some(MemberId(1))).is_met(ids(&[3])), "region 1 is not ready");
}

#[test]
fn single_region_of_three_disks_needs_two_copies() {
    let three = cluster(&[1, 1, 1]);
    assert_eq!([Local, Majority, All, AtLeast(1)].map(|durability| need(&three, durability)), [1, 2, 2, 1]);
    let rule = three.for_blobs(Majority, EVERYWHERE, None);
    assert!(rule.is_within_region() && rule.is_met(ids(&[1, 3])) && !rule.is_met(ids(&[2, 2])));
    assert_eq!(need(&cluster(&[1, 1]), Majority), 1);
    assert_eq!(need(&in_bucket(three, &[1, 2, 3]), Majority), 1);
}

#[test]
fn two_copies_apply_to_the_only_ready_region_of_a_placement() {
    let domains = cluster(&[1, 1, 1, 4]);
    let placement = Placement::Regions([RegionId(1)].into());
    assert!(!domains.for_blobs(Majority, &placement, None).is_met(ids(&[1, 4])));
    let with_witness = change(domains.clone(), &[4], |member| member.is_witness = true);
    let with_joining = change(domains, &[4], |member| member.is_ready = false);
    for other in [with_witness, with_joining] {
        let rule = other.for_blobs(Majority, EVERYWHERE, None);
        assert!(rule.is_met(ids(&[1, 2])) && !rule.is_met(ids(&[1, 4])));
    }
}

#[test]
fn two_copies_outlast_a_replacement_but_never_wait_for_a_backfill() {
    let with_unready = |members: &[u32]| change(cluster(&[1, 1, 1]), members, |member| member.is_ready = false);
    assert_eq!(need(&with_unready(&[3]), Majority), 2);
    assert_eq!(need(&with_unready(&[2, 3]), Majority), 1);
}

#[test]
fn rebuilding_members_count_wherever_stand_ins_may() {
    let rebuild = |domains, members: &[u32]| {
        let unready = change(domains, members, |member| member.is_ready = false);
        change(unready, members, |member| member.is_rebuilding = true)
    };
    let siblings = rebuild(cluster(&[1, 1, 1]), &[2, 3]).with_stand_ins(Majority, EVERYWHERE, None, &|_| false);
    assert!(!siblings.is_met(ids(&[1])) && siblings.is_met(ids(&[1, 3])));
    let regions = rebuild(cluster(&[1, 1, 3]), &[3]);
    assert_eq!([Majority, All].map(|durability| regions.for_log(durability, EVERYWHERE).need()), [2, 1]);
}

#[test]
fn members_of_one_zone_count_once() {
    let rule = in_zone(cluster(&[1, 1, 1]), &[1, 2], "a").for_blobs(Majority, EVERYWHERE, None);
    assert!(!rule.is_met(ids(&[1, 2])) && rule.is_met(ids(&[2, 3])));
}

#[test]
fn region_in_one_zone_still_needs_two_disks() {
    let rule = in_zone(cluster(&[1, 1, 1]), &[1, 2, 3], "a").for_blobs(Majority, EVERYWHERE, None);
    assert!(!rule.is_met(ids(&[1])) && rule.is_met(ids(&[1, 2])));
}

#[test]
fn log_of_a_witness_counts_except_for_all() {
    let mut domains = cluster(&[1, 2, 3]);
    domains.0.get_mut(&MemberId(3)).unwrap().is_witness = true;
    assert!(domains.for_log(Majority, EVERYWHERE).is_met(ids(&[1, 3])));
    assert!(!domains.for_log(All, EVERYWHERE).is_met(ids(&[1, 3])));
}

#[test]
fn shared_bucket_joins_regions_for_blobs_but_not_for_logs() {
    // Member 2 has not opened a store yet.
    let domains = change(in_bucket(cluster(&[1, 1, 3, 4]), &[1, 3]), &[2], |member| member.is_ready = false);
    assert_eq!(domains.capacity(EVERYWHERE), 2);
    assert_eq!(domains.for_blobs(All, EVERYWHERE, None).count(ids(&[1, 3])), 1);
    assert_eq!(domains.for_log(All, EVERYWHERE).count(ids(&[1, 3])), 2);
    assert!(domains.shares_bucket(MemberId(1), MemberId(3)) && !domains.shares_bucket(MemberId(2), MemberId(4)));
}

#[test]
fn majority_of_voters_can_lie_in_one_region() {
    let guaranteed = |regions: &[u32], voters: &[u32]| {
        let voters: Vec<_> = ids(voters).into_iter().map(Some).collect();
        cluster(regions).for_log(Majority, EVERYWHERE).guaranteed_by_majority(&voters)
    };
    assert_eq!(guaranteed(&[1, 1, 3], &[1, 2, 3]), 1);
    assert_eq!(guaranteed(&[1, 1, 3, 3, 5], &[1, 2, 3, 4, 5]), 2);
    assert_eq!(guaranteed(&[1, 2, 3], &[1, 2, 3]), 2);
    // Members 8 and 9 do not count.
    assert_eq!(guaranteed(&[1, 1, 3, 3], &[1, 2, 3, 4, 9]), 1);
    assert_eq!(guaranteed(&[1, 2, 3], &[1, 2, 3, 9]), 2);
    assert_eq!(guaranteed(&[1, 2, 3], &[1, 2, 3, 8, 9]), 1);
}
