//! Tests of the readiness decision.

use consensus::Removal;
use domain::{NodeId, Revision};

use super::*;

fn member(state: MemberState, has_quorum: bool) -> HealthSnapshot {
    let quorum = QuorumStatus {
        leader: has_quorum.then_some(NodeId(1)),
        is_leader: false,
        has_quorum,
        term: 1,
        applied: Revision(5),
        committed: Revision(5),
    };
    HealthSnapshot {
        lifecycle: Lifecycle::Member,
        quorum: Some(quorum),
        is_failing_over: false,
        member: Some(state),
        cordoned: false,
        is_leaving: state == MemberState::Leaving,
        store_open: true,
        ..HealthSnapshot::default()
    }
}

#[test]
fn unconfirmed_loss_is_reported_but_ready() {
    let health = HealthSnapshot { needs_loss_confirmation: true, ..member(MemberState::Ready, true) };
    for traffic in [Traffic::Pull, Traffic::Push] {
        let readiness = health.readiness(traffic);
        assert!(readiness.ready);
        assert!(readiness.degraded[0].message.contains("cluster-cli sync --confirm-loss"), "{:?}", readiness.degraded);
    }
}

#[test]
fn recovered_node_is_ready_for_pushes_only_once_the_lost_nodes_are_removed() {
    let health = HealthSnapshot { is_recovering: true, ..member(MemberState::Ready, true) };
    assert!(health.readiness(Traffic::Pull).ready);
    assert!(!health.readiness(Traffic::Push).ready);
}

#[test]
fn corrupt_sole_replicas_are_reported() {
    let corrupt_sole_replicas = vec![Digest::Sha256([1; 32]), Digest::Sha256([2; 32])];
    let one = HealthSnapshot {
        corrupt_sole_replicas: corrupt_sole_replicas[..1].to_vec(),
        ..member(MemberState::Ready, true)
    };
    assert!(one.readiness(Traffic::Push).ready);
    assert!(
        one.degraded_reasons()[0]
            .message
            .starts_with(&format!("no intact replica: {} is corrupt here", corrupt_sole_replicas[0]))
    );
    let both = HealthSnapshot { corrupt_sole_replicas, ..one }.degraded_reasons();
    assert!(
        both[0].message.starts_with("no intact replica: 2 blobs are corrupt here")
            && both[0].message.contains("sha256:0101")
    );
}

#[test]
fn lost_quorum_blocks_only_pushes() {
    let health = member(MemberState::Ready, false);
    assert!(health.readiness(Traffic::Pull).ready);
    let push = health.readiness(Traffic::Push);
    assert!(!push.ready);
    assert_eq!(
        push.degraded,
        [ProblemCode::NoQuorum
            .with("pushes unavailable, and pulls may be stale: a majority of the regions is unreachable")]
    );
}

#[test]
fn incomplete_upgrade_blocks_only_pushes_and_precedes_lost_quorum() {
    for has_quorum in [true, false] {
        let upgrade_problem = Some("start tokyo".to_owned());
        let health = HealthSnapshot { upgrade_problem, ..member(MemberState::Ready, has_quorum) };
        assert!(health.readiness(Traffic::Pull).ready);
        let push = health.readiness(Traffic::Push);
        assert!(!push.ready);
        assert_eq!(push.degraded[0], ProblemCode::UpgradeIncomplete.with("pushes unavailable: start tokyo"));
        assert_eq!(health.write_blocker(has_quorum), Some(ProblemCode::UpgradeIncomplete.with("start tokyo")));
    }
}

#[test]
fn expired_permissions_block_pulls() {
    let health = HealthSnapshot { has_expired_permissions: true, ..member(MemberState::Ready, false) };
    let pull = health.readiness(Traffic::Pull);
    assert!(!pull.ready);
    let message = "not serving: a majority of the regions is unreachable, and http.stale_permissions_max applies";
    assert_eq!(pull.degraded, [ProblemCode::NoQuorum.with(message)]);
}

#[test]
fn disk_failure_is_not_reported_as_lost_quorum() {
    let health = HealthSnapshot { raft_stopped: true, ..member(MemberState::Ready, false) };
    let push = health.readiness(Traffic::Push);
    assert!(!push.ready && health.readiness(Traffic::Pull).ready, "pulls continue");
    let [Problem { message: reason, .. }] = &push.degraded[..] else {
        panic!("expected exactly one reason: {:?}", push.degraded)
    };
    assert!(reason.contains("disk holding this node's Raft log") && !reason.contains("majority"), "{reason}");
    assert_eq!(health.write_blocker(true), Some(ProblemCode::RaftStopped.with(RAFT_STOPPED)));
}

#[test]
fn failover_keeps_push_readiness() {
    // All regions see a failover at once. If they reported not ready, a load balancer would have no backend left.
    let health = HealthSnapshot { is_failing_over: true, ..member(MemberState::Ready, false) };
    assert!(health.readiness(Traffic::Push).ready);
    assert!(!member(MemberState::Ready, false).readiness(Traffic::Push).ready);
}

#[test]
fn stalled_disk_is_reported() {
    for (disk, has_quorum) in
        [(DiskFault::Log, false), (DiskFault::State, true), (DiskFault::Blobs, true), (DiskFault::Full, false)]
    {
        let health = HealthSnapshot { stalled_disk: Some(disk), ..member(MemberState::Ready, has_quorum) };
        let push = health.readiness(Traffic::Push);
        assert!(!push.ready && health.readiness(Traffic::Pull).ready, "only pushes are affected");
        let [Problem { message: reason, .. }] = &push.degraded[..] else {
            panic!("expected exactly one reason: {:?}", push.degraded)
        };
        assert!(reason.contains(disk.description()), "{reason}");
        assert_eq!(
            health.write_blocker(true),
            (!has_quorum).then(|| ProblemCode::DiskFault.with(disk.description())),
            "writes continue under another leader"
        );
    }
}

#[test]
fn writes_need_quorum_and_reachable_majority() {
    assert_eq!(member(MemberState::Ready, true).write_blocker(true), None);
    for (has_quorum, majority_up) in [(true, false), (false, true), (false, false)] {
        let reason = member(MemberState::Ready, has_quorum).write_blocker(majority_up);
        assert_eq!(
            reason,
            Some(ProblemCode::NoQuorum.with("no quorum: a majority of the regions is unreachable")),
            "{has_quorum} {majority_up}"
        );
    }
}

#[test]
fn leaving_node_reports_its_removal_after_losing_quorum() {
    let replaced = HealthSnapshot { is_leaving: true, ..member(MemberState::Ready, false) };
    for health in [member(MemberState::Leaving, false), replaced] {
        let pull = health.readiness(Traffic::Pull);
        assert!(!pull.ready);
        let [Problem { message: reason, .. }] = &pull.degraded[..] else {
            panic!("expected exactly one reason: {:?}", pull.degraded)
        };
        assert!(reason.contains("left the cluster"), "{reason}");
        assert_eq!(
            health.write_blocker(true),
            Some(ProblemCode::NodeRemoved.with("the queried node has left the cluster"))
        );
    }
}

#[test]
fn removed_node_reports_only_its_removal() {
    let removal = Removal { successor: Some(NodeId(4)), revision: Revision(90), reported_by: NodeId(1) };
    let removed = Some(removal.describe(NodeId(3)));
    let health = HealthSnapshot { removed, ..member(MemberState::Ready, false) };
    let pull = health.readiness(Traffic::Pull);
    let [Problem { message: reason, .. }] = &pull.degraded[..] else {
        panic!("expected exactly one reason: {:?}", pull.degraded)
    };
    assert!(!pull.ready && reason.contains("node 3 was replaced by node 4"), "{reason}");
    assert_eq!(
        health.write_blocker(true),
        Some(ProblemCode::NodeRemoved.with("the queried node has left the cluster"))
    );
}

#[test]
fn healthy_region_is_fully_ready() {
    let health = member(MemberState::Ready, true);
    assert_eq!(health.readiness(Traffic::Push), Readiness { ready: true, degraded: vec![] });
    assert!(health.readiness(Traffic::Pull).ready);
}

#[test]
fn pull_blocker_also_blocks_pushes() {
    let ready = member(MemberState::Ready, true);
    let unfit = [
        HealthSnapshot { lifecycle: Lifecycle::Unjoined, ..ready.clone() },
        HealthSnapshot { lifecycle: Lifecycle::Starting, ..ready.clone() },
        HealthSnapshot { lifecycle: Lifecycle::Draining, ..ready.clone() },
        HealthSnapshot { member: None, ..ready.clone() },
        HealthSnapshot { diverged: Some("hash differs".to_owned()), ..ready },
        member(MemberState::Joining, true),
        member(MemberState::Leaving, true),
        member(MemberState::Backfilling, true),
    ];
    for health in unfit {
        for traffic in [Traffic::Pull, Traffic::Push] {
            let readiness = health.readiness(traffic);
            assert!(!readiness.ready && !readiness.degraded.is_empty(), "{health:?}");
        }
    }
}

#[test]
fn diverged_node_reports_only_its_remedy() {
    let agreement = DivergenceStatus::Diverged { index: Revision(7), majority: [NodeId(2), NodeId(3)].into() };
    let health = HealthSnapshot { diverged: agreement.problem(NodeId(1)), ..member(MemberState::Ready, false) }
        .readiness(Traffic::Pull);
    assert!(!health.ready);
    assert_eq!(health.degraded.len(), 1, "{:?}", health.degraded);
    assert!(
        health.degraded[0].message.contains("`cluster-cli join --replace 1 ADDRESS --region NAME --token TOKEN`"),
        "{:?}",
        health.degraded
    );
}

#[test]
fn full_disk_names_the_trash_only_if_a_purge_would_help() {
    for would_purge_help in [false, true] {
        let health = HealthSnapshot { disk_full: true, would_purge_help, ..member(MemberState::Ready, true) };
        assert_eq!(format!("{:?}", health.readiness(Traffic::Push)).contains("trash purge"), would_purge_help);
    }
}

#[test]
fn push_blockers_do_not_affect_pulls() {
    let ready = member(MemberState::Ready, true);
    let cases = [
        HealthSnapshot { diverged_without_majority: Some("the regions differ".to_owned()), ..ready.clone() },
        HealthSnapshot { disk_full: true, ..ready.clone() },
        HealthSnapshot { store_open: false, ..ready },
    ];
    for health in cases {
        assert!(health.readiness(Traffic::Pull).ready, "{health:?}");
        assert!(!health.readiness(Traffic::Push).ready, "{health:?}");
    }
}

#[test]
fn sibling_keeps_the_codes_but_is_not_called_a_region() {
    let health = HealthSnapshot { is_named: true, has_named_members: true, ..member(MemberState::Joining, false) };
    assert_eq!(health.degraded_reasons()[0], ProblemCode::RegionJoining.with("not ready: the member is joining"));
    let no_quorum = ProblemCode::NoQuorum.with("no quorum: a majority of the voting nodes is unreachable");
    assert_eq!(health.write_blocker(false), Some(no_quorum));
}

/// One member for each fault with which pulls still work.
fn degraded_members() -> Vec<HealthSnapshot> {
    let healthy = || HealthSnapshot { has_serving_peer: true, ..member(MemberState::Ready, true) };
    let mut members = vec![
        member(MemberState::Ready, false),
        HealthSnapshot { outdated: Some("behind".to_owned()), ..member(MemberState::Ready, false) },
        HealthSnapshot {
            leader_link: LeaderLink { failures: 4, silent_leader: Some(NodeId(1)), ..LeaderLink::default() },
            ..healthy()
        },
        HealthSnapshot { stalled_disk: Some(DiskFault::Log), ..healthy() },
        HealthSnapshot { disk_full: true, ..healthy() },
        HealthSnapshot { bucket_read_error: Some("denied".to_owned()), ..healthy() },
    ];
    for fault in [
        VolumeFault::Missing,
        VolumeFault::Unwritable("read-only".to_owned()),
        VolumeFault::Full,
        VolumeFault::ReadsStalled,
    ] {
        members.push(HealthSnapshot { blob_volume: Some(fault.clone()), ..healthy() });
        members.push(HealthSnapshot { data_volume: Some(fault), ..healthy() });
    }
    members
}

fn is_ready_beside(health: &HealthSnapshot, sibling: &HealthSnapshot) -> bool {
    HealthSnapshot { best_alternative: sibling.confirmed_level(), ..health.clone() }.readiness(Traffic::Pull).ready
}

#[test]
fn degraded_member_names_one_cause_and_defers_to_a_healthy_sibling() {
    for health in degraded_members() {
        assert_eq!(health.degraded_reasons().len(), 1, "{health:?}");
        assert!(!health.readiness(Traffic::Push).ready, "{health:?}");
        assert!(!is_ready_beside(&health, &member(MemberState::Ready, true)), "{health:?}");
    }
}

#[test]
fn one_of_any_two_degraded_siblings_stays_ready() {
    for one in degraded_members() {
        for other in degraded_members() {
            assert!(is_ready_beside(&one, &other) || is_ready_beside(&other, &one), "{one:?} {other:?}");
        }
    }
}

#[test]
fn election_makes_no_sibling_unready() {
    let waiting = HealthSnapshot { is_failing_over: true, ..member(MemberState::Ready, false) };
    assert!(is_ready_beside(&waiting, &member(MemberState::Ready, true)));
    assert!(is_ready_beside(&member(MemberState::Ready, false), &waiting));
}

#[test]
fn only_a_stale_node_defers_to_another_region_and_it_stays_in_its_own() {
    for health in degraded_members() {
        let is_stale = !health.confirmed_level().is_current();
        let health = HealthSnapshot { sees_current_node: true, ..health };
        assert_eq!(health.readiness(Traffic::Pull).ready, !is_stale, "{health:?}");
        assert_eq!([health.should_shed_clients(), health.may_be_stale()], [is_stale; 2], "{health:?}");
        assert!(health.readiness(Traffic::PullInRegion).ready, "{health:?}");
    }
}

#[test]
fn election_makes_no_region_unready() {
    let waiting =
        HealthSnapshot { is_failing_over: true, sees_current_node: true, ..member(MemberState::Ready, false) };
    assert!(waiting.readiness(Traffic::Pull).ready);
}

#[test]
fn node_that_is_catching_up_is_unready() {
    let restarted = HealthSnapshot { is_catching_up_after_start: true, ..member(MemberState::Ready, true) };
    let behind = HealthSnapshot { is_far_behind: true, ..member(MemberState::Ready, true) };
    for health in [&restarted, &behind] {
        assert!(!health.readiness(Traffic::Pull).ready && !health.readiness(Traffic::Push).ready, "{health:?}");
        assert!(!health.confirmed_level().is_current());
        assert_eq!(Vec::from_iter(health.degraded_reasons().into_iter().map(|it| it.code)), ["catching_up"]);
    }
    assert!(!restarted.readiness(Traffic::PullInRegion).ready, "a rollout must wait for it");
    assert!(behind.readiness(Traffic::PullInRegion).ready, "all members of a region catch up together");
    let beside_current = HealthSnapshot { best_alternative: ServiceLevel::Full, ..behind };
    assert!(!beside_current.readiness(Traffic::PullInRegion).ready);
}

#[test]
fn cordoned_sibling_is_no_alternative() {
    let cordoned = HealthSnapshot { cordoned: true, ..member(MemberState::Ready, true) };
    assert!(is_ready_beside(&member(MemberState::Ready, false), &cordoned));
}

#[test]
fn single_node_without_its_blob_disk_is_ready_only_with_a_bucket() {
    let health = HealthSnapshot { blob_volume: Some(VolumeFault::Missing), ..member(MemberState::Ready, true) };
    assert!(!health.readiness(Traffic::Pull).ready);
    assert!(HealthSnapshot { has_bucket: true, ..health }.readiness(Traffic::Pull).ready);
}

#[test]
fn superseded_node_is_unready_even_alone() {
    let health = HealthSnapshot { is_superseded: true, ..member(MemberState::Ready, false) };
    assert!(!health.readiness(Traffic::Pull).ready);
}

#[test]
fn stalled_log_takes_no_pushes_and_fails_the_headline() {
    let after = |seconds| {
        let log_wait = std::time::Duration::from_secs(seconds);
        HealthSnapshot {
            leader_link: LeaderLink { log_wait, ..LeaderLink::default() },
            ..member(MemberState::Ready, true)
        }
    };
    assert!(after(4).readiness(Traffic::Push).ready, "a failed lease holder can delay a write this long");
    assert!(!after(8).readiness(Traffic::Push).ready && after(8).readiness(Traffic::Pull).ready);
    assert_eq!(after(8).write_blocker(true).unwrap().code, "log_stalled");
    assert!(health::pushes::describe_blocker(&after(8).degraded_reasons()[0].code).is_some());
}
