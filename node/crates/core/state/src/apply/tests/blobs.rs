//! Tests blob uploads, replica reports, mounts and deletions.

use domain::MemberId;

use super::fixture::{Fixture, digest, put, replica_id, repo, size, store_id};
use crate::command::{Command, ReplicaRef};
use crate::outcome::Refusal;

fn wanted(fixture: &Fixture, member: u32) -> Vec<u8> {
    fixture.view().wanted(MemberId(member), None, 999).unwrap().iter().map(|row| row.digest.raw()[0]).collect()
}

fn unknown(number: u8) -> Refusal {
    Refusal::UnknownDigests { digests: vec![digest(number)] }
}

#[test]
fn recorded_blob_gets_an_entry_and_is_queued_in_other_regions() {
    let mut fixture = Fixture::three_regions();
    fixture.record("r", 1, 1);
    assert_eq!(fixture.last_changes.wanted.iter().copied().collect::<Vec<_>>(), [MemberId(2), MemberId(3)]);
    assert!(fixture.last_changes.holders && !fixture.last_changes.cluster);
    let view = fixture.view();
    let blob = view.blob(&digest(1)).unwrap().unwrap();
    assert_eq!((blob.size, blob.references, blob.unreferenced_since_ms), (1001, 1, None));
    let entry = view.blob_entry(&repo("r"), &digest(1)).unwrap().unwrap();
    assert_eq!((entry.present, entry.references, entry.unreferenced_since_ms), (true, 0, Some(0)));
    assert_eq!(view.repository(&repo("r")).unwrap().unwrap().blob_entries, 1);
    assert_eq!(view.holders(&digest(1)).unwrap()[0].store, store_id(1));
    assert_eq!((wanted(&fixture, 1), wanted(&fixture, 2), wanted(&fixture, 3)), (vec![], vec![1], vec![1]));
    let member = view.member(MemberId(2)).unwrap().unwrap();
    assert_eq!((member.wanted_blobs, member.wanted_bytes), (1, size(&digest(1))));
}

#[test]
fn stored_replica_leaves_backlog_and_lost_replica_returns() {
    let mut fixture = Fixture::three_regions();
    fixture.record("r", 1, 1);
    fixture.replicate(2, &[1]);
    assert_eq!((wanted(&fixture, 2), wanted(&fixture, 3)), (vec![], vec![1]));
    let held = fixture.view().replica_in(&digest(1), store_id(2)).unwrap().unwrap();
    let lost = |replica| ReplicaRef { digest: digest(1), replica };
    fixture.run_ok(Command::ReplicasLost { claim: fixture.claim(2), replicas: vec![lost(replica_id(777))] });
    assert!(wanted(&fixture, 2).is_empty(), "a report about a different replica is ignored");
    fixture.run_ok(Command::ReplicasLost { claim: fixture.claim(2), replicas: vec![lost(held)] });
    assert_eq!(wanted(&fixture, 2), [1]);
    assert_eq!(fixture.view().holders(&digest(1)).unwrap().len(), 1);
}

#[test]
fn replica_report_never_creates_blob() {
    let mut fixture = Fixture::three_regions();
    fixture.replicate(2, &[1]);
    assert_eq!(fixture.view().blob(&digest(1)).unwrap(), None);
    assert_eq!(fixture.view().held_by(store_id(2), None, 9).unwrap(), []);
}

#[test]
fn newer_replica_condemns_older_one() {
    let mut fixture = Fixture::one_region();
    let first = fixture.record_command("r", 1, 1, 71);
    let second = fixture.record_command("r", 1, 1, 72);
    fixture.run_ok(first.clone());
    fixture.run_ok(second);
    assert_eq!(fixture.view().replica_in(&digest(1), store_id(1)).unwrap(), Some(replica_id(72)));
    let condemned = fixture.view().condemned(store_id(1), 9).unwrap();
    assert_eq!(condemned.iter().map(|row| row.replica).collect::<Vec<_>>(), [replica_id(71)]);
    assert!(fixture.last_changes.condemned.contains(&store_id(1)));
    // Neither an upload nor a report can revive a condemned replica.
    fixture.run_ok(first);
    assert_eq!(fixture.view().replica_in(&digest(1), store_id(1)).unwrap(), Some(replica_id(72)));
    fixture.run_ok(fixture.replicate_command(1, &[1], 71));
    assert_eq!(fixture.view().replica_in(&digest(1), store_id(1)).unwrap(), Some(replica_id(72)));
    fixture.run_ok(fixture.replicate_command(1, &[1], 73));
    assert_eq!(fixture.view().condemned(store_id(1), 9).unwrap().len(), 2);
    let replicas = vec![ReplicaRef { digest: digest(1), replica: replica_id(71) }];
    fixture.run_ok(Command::ReplicasDeleted { claim: fixture.claim(1), replicas });
    assert_eq!(fixture.view().condemned(store_id(1), 9).unwrap()[0].replica, replica_id(72));
}

/// The older replica may be the corrupt one that a push has since repaired.
#[test]
fn recovered_replica_counts_only_without_other_holders() {
    let mut fixture = Fixture::three_regions();
    let current_replica = |fixture: &Fixture| fixture.view().replica_in(&digest(1), store_id(1)).unwrap();
    let lose = |fixture: &mut Fixture, number| {
        let replicas = vec![ReplicaRef { digest: digest(1), replica: replica_id(number) }];
        fixture.run_ok(Command::ReplicasLost { claim: fixture.claim(1), replicas });
    };
    let recover = |fixture: &mut Fixture| {
        let replicas = vec![ReplicaRef { digest: digest(1), replica: replica_id(71) }];
        fixture.run_ok(Command::ReplicasRecovered { claim: fixture.claim(1), replicas });
    };
    fixture.run_ok(fixture.record_command("r", 1, 1, 71));
    lose(&mut fixture, 71);
    recover(&mut fixture);
    assert_eq!((current_replica(&fixture), wanted(&fixture, 1)), (Some(replica_id(71)), vec![]));
    lose(&mut fixture, 71);
    fixture.run_ok(fixture.record_command("r", 1, 1, 72));
    recover(&mut fixture);
    assert_eq!(current_replica(&fixture), Some(replica_id(72)), "the newer replica is kept");
    assert_eq!(fixture.view().condemned(store_id(1), 9).unwrap(), []);
    fixture.replicate(2, &[1]);
    lose(&mut fixture, 72);
    recover(&mut fixture);
    assert_eq!((current_replica(&fixture), wanted(&fixture, 1)), (None, vec![1]), "another region holds the blob");
}

/// A client retries its final PUT after a lost response. Meanwhile, another client has pushed the same layer.
#[test]
fn retried_push_succeeds_while_store_has_any_replica() {
    let mut fixture = Fixture::one_region();
    for (repository, replica) in [("r", 71), ("s", 72)] {
        let pushed = fixture.record_command(repository, 1, 1, replica);
        fixture.run_ok(pushed);
    }
    let delete = Command::DeleteBlobEntry { repository: repo("r"), digest: digest(1) };
    fixture.run_ok(delete);
    let retry = fixture.record_command("r", 1, 1, 71);
    fixture.run_ok(retry.clone());
    assert!(fixture.view().blob_entry(&repo("r"), &digest(1)).unwrap().unwrap().present);
    assert_eq!(fixture.view().blob(&digest(1)).unwrap().unwrap().references, 2);
    let replicas = vec![ReplicaRef { digest: digest(1), replica: replica_id(72) }];
    fixture.run_ok(Command::ReplicasLost { claim: fixture.claim(1), replicas });
    assert!(matches!(fixture.run_refused(retry), Refusal::Invalid { .. }), "the replica is condemned");
}

#[test]
fn repeated_record_only_renews_entry() {
    let mut fixture = Fixture::one_region();
    let record = fixture.record_command("r", 1, 1, 71);
    fixture.run_ok(record.clone());
    fixture.advance_time(60_000);
    fixture.run_ok(record);
    let view = fixture.view();
    assert_eq!(view.blob_entry(&repo("r"), &digest(1)).unwrap().unwrap().unreferenced_since_ms, Some(60_000));
    assert_eq!(view.blob(&digest(1)).unwrap().unwrap().references, 1);
    assert_eq!(view.condemned(store_id(1), 9).unwrap(), []);
}

#[test]
fn conflicting_blob_size_is_refused() {
    let mut fixture = Fixture::one_region();
    fixture.record("r", 1, 1);
    let mut other = fixture.record_command("r", 1, 1, 5);
    if let Command::RecordBlob { size, .. } = &mut other {
        *size += 1;
    }
    assert!(matches!(fixture.run_refused(other), Refusal::Invalid { .. }));
}

#[test]
fn oversized_report_is_refused() {
    let mut fixture = Fixture::one_region();
    let replicas =
        vec![ReplicaRef { digest: digest(1), replica: replica_id(1) }; domain::limits::REPORT_DIGESTS_MAX + 1];
    assert!(matches!(
        fixture.run_refused(Command::ReplicasStored { claim: fixture.claim(1), replicas }),
        Refusal::Invalid { .. }
    ));
}

#[test]
fn mount_requires_source_entry_and_replica() {
    let mut fixture = Fixture::three_regions();
    fixture.record("r", 1, 1);
    let mount = |from: Option<&str>, number| Command::MountBlob {
        from: from.map(repo),
        to: repo("to"),
        digest: digest(number),
    };
    assert_eq!(fixture.run_refused(mount(Some("other"), 1)), unknown(1));
    assert_eq!(fixture.run_refused(mount(None, 2)), unknown(2));
    assert_eq!(fixture.view().repository(&repo("to")).unwrap(), None, "a refused mount creates no repository");
    fixture.run_ok(mount(Some("r"), 1));
    fixture.run_ok(mount(None, 1));
    assert_eq!(fixture.view().blob(&digest(1)).unwrap().unwrap().references, 2);
    // The only store with the blob is lost, so a mounted blob could not be served.
    fixture.open(20, 1, 1);
    assert_eq!(fixture.run_refused(mount(Some("r"), 1)), unknown(1));
}

#[test]
fn referenced_blob_cannot_be_deleted() {
    let mut fixture = Fixture::one_region();
    fixture.record("r", 1, 1);
    fixture.record("r", 2, 1);
    fixture.put_ok(put("r", 100, &[1], &[]));
    let delete =
        |repository: &str, number| Command::DeleteBlobEntry { repository: repo(repository), digest: digest(number) };
    assert_eq!(fixture.run_refused(delete("r", 1)), Refusal::Referenced);
    assert_eq!(fixture.run_refused(delete("nobody", 1)), Refusal::UnknownRepository);
    fixture.advance_time(1000);
    fixture.run_ok(delete("r", 2));
    assert_eq!(fixture.run_refused(delete("r", 2)), unknown(2));
    let blob = fixture.view().blob(&digest(2)).unwrap().unwrap();
    assert_eq!((blob.references, blob.unreferenced_since_ms), (0, Some(1000)));
}

#[test]
fn push_to_other_repository_does_not_restore_entry() {
    let mut fixture = Fixture::one_region();
    fixture.record("a", 1, 1);
    fixture.record("b", 1, 1);
    fixture.run_ok(Command::DeleteBlobEntry { repository: repo("a"), digest: digest(1) });
    fixture.record("b", 1, 1);
    let is_in = |name| fixture.view().blob_entry(&repo(name), &digest(1)).unwrap().is_some();
    assert_eq!((is_in("a"), is_in("b")), (false, true));
}
