//! Tests manifest validation, storage and deletion.

use domain::limits::{MANIFEST_BYTES_MAX, MANIFEST_CHILDREN_MAX, MEDIA_TYPE_BYTES_MAX};
use domain::manifest::Subject;
use domain::{Algorithm, Digest, Durability, MemberId, Revision};

use super::fixture::{Fixture, admit, digest, only_if, put, repo, subject, tag};
use crate::command::{Command, ManifestChild, Precondition, PutManifest, SetPolicy};
use crate::outcome::{InvalidCommand, LimitKind, Outcome, Refusal};
use crate::rows::{MemberState, Referrer};
use crate::table::{TABLE, space};
use crate::view::View;

fn policy(durability: Durability) -> Command {
    Command::SetPolicy(SetPolicy {
        remove: false,
        trash_ms: None,
        inherit: Default::default(),
        schema1: None,
        strict_residency: None,
        scan: None,
        expire: None,
        prefix: String::new(),
        durability: Some(durability),
        sparse: None,
        immutable_tags: None,
        gc_grace_ms: None,
        placement: None,
        quota: None,
        retention: None,
    })
}

fn sparse(sparse: bool) -> Command {
    Command::SetPolicy(SetPolicy {
        remove: false,
        trash_ms: None,
        inherit: Default::default(),
        schema1: None,
        strict_residency: None,
        scan: None,
        expire: None,
        prefix: "r".to_owned(),
        durability: None,
        sparse: Some(sparse),
        immutable_tags: None,
        gc_grace_ms: None,
        placement: None,
        quota: None,
        retention: None,
    })
}

fn unknown(numbers: &[u8]) -> Refusal {
    Refusal::UnknownDigests { digests: numbers.iter().map(|number| digest(*number)).collect() }
}

fn index(number: u8, children: &[u8], tags: &[&str]) -> PutManifest {
    let mut put = put("r", number, children, tags);
    put.children.iter_mut().for_each(|child| child.may_be_manifest = true);
    put
}

fn delete(number: u8) -> Command {
    Command::DeleteManifest { repository: repo("r"), digest: digest(number) }
}

fn references(fixture: &Fixture, number: u8) -> Option<u64> {
    fixture.view().blob_entry(&repo("r"), &digest(number)).unwrap().map(|entry| entry.references)
}

fn referrers(view: &View, last: Option<u8>) -> Vec<Referrer> {
    let last = last.map(digest);
    view.referrers(&repo("r"), &digest(50), last.as_ref()).unwrap().collect::<Result<_, _>>().unwrap()
}

#[test]
fn put_lists_all_missing_children() {
    let mut fixture = Fixture::one_region();
    fixture.record("r", 1, 1);
    fixture.record("other", 2, 1);
    assert_eq!(fixture.put_refused(put("r", 100, &[1, 2, 3], &["t"])), unknown(&[2, 3]));
    assert_eq!(fixture.view().tag(&repo("r"), &tag("t")).unwrap(), None);
}

#[test]
fn blob_without_replicas_is_reported_missing() {
    let mut fixture = Fixture::one_region();
    fixture.record("r", 1, 1);
    fixture.open(20, 1, 1);
    assert_eq!(fixture.put_refused(put("r", 100, &[1], &[])), unknown(&[1]));
}

#[test]
fn put_writes_manifest_and_tags_atomically() {
    let mut fixture = Fixture::one_region();
    fixture.record("r", 1, 1);
    let revision = fixture.put_ok(put("r", 100, &[1, 1], &["a", "b", "a"]));
    assert_eq!(revision, Revision(fixture.index));
    let view = fixture.view();
    let manifest = view.manifest(&repo("r"), &digest(100)).unwrap().unwrap();
    assert_eq!((manifest.revision, manifest.size, manifest.actor.as_str()), (revision, 10, "anonymous"));
    for name in ["a", "b"] {
        let row = view.tag(&repo("r"), &tag(name)).unwrap().unwrap();
        assert_eq!((row.digest, row.revision), (digest(100), revision));
        assert_eq!(view.tag_history(&repo("r"), &tag(name), 9).unwrap().len(), 1);
    }
    assert_eq!(references(&fixture, 1), Some(1), "a repeated child counts once");
    let repository = view.repository(&repo("r")).unwrap().unwrap();
    assert_eq!((repository.manifests, repository.tags, repository.blob_entries), (1, 2, 1));
}

/// Referrer listings, HEAD requests and index pushes read the metadata of thousands of manifests.
#[test]
fn metadata_row_stays_small_for_large_manifest() {
    let mut fixture = Fixture::one_region();
    fixture.run_ok(sparse(true));
    let mut put = put("r", 100, &[], &[]);
    put.body = vec![b'x'; MANIFEST_BYTES_MAX].into();
    put.artifact_type = Some("a".repeat(MEDIA_TYPE_BYTES_MAX));
    let child = |at: usize| {
        let digest = Digest::from_raw(Algorithm::Sha256, &[at.to_be_bytes(); 4].concat()).unwrap();
        ManifestChild { digest, size: 1, exempt: false, may_be_manifest: false }
    };
    put.children = (0..MANIFEST_CHILDREN_MAX).map(child).collect();
    fixture.put_ok(put);
    let key = space::manifest(&repo("r"), &digest(100));
    let row = fixture.database.read().unwrap().get(TABLE, &key).unwrap().unwrap();
    assert!(row.len() < 1024, "{} bytes", row.len());
    assert_eq!(fixture.view().manifest_body(&repo("r"), &digest(100)).unwrap().unwrap().len(), MANIFEST_BYTES_MAX);
}

#[test]
fn repeated_put_keeps_revision() {
    let mut fixture = Fixture::one_region();
    fixture.record("r", 1, 1);
    let first = fixture.put_ok(put("r", 100, &[1], &["a"]));
    assert_eq!(fixture.put_ok(put("r", 100, &[1], &["a"])), first);
    assert_eq!(fixture.put_ok(put("r", 100, &[1], &[])), first);
    assert_eq!(fixture.view().tag_history(&repo("r"), &tag("a"), 9).unwrap().len(), 1);
    let second = fixture.put_ok(put("r", 100, &[1], &["a", "b"]));
    assert_eq!(second, Revision(fixture.index), "one tag moved");
    assert_eq!(fixture.put_ok(put("r", 100, &[1], &["b", "a"])), second);
    assert_eq!(references(&fixture, 1), Some(1));
}

#[test]
fn latest_media_type_wins() {
    let mut fixture = Fixture::one_region();
    fixture.record("r", 1, 1);
    let typed = |name: &str| {
        let mut put = put("r", 100, &[1], &["a"]);
        put.media_type = name.to_owned();
        put.subject = subject(50);
        put.annotations = Some(2..5);
        put
    };
    let first = fixture.put_ok(typed("application/x"));
    let second = fixture.put_ok(typed("application/y"));
    assert_eq!(
        second,
        Revision(fixture.index),
        "a type change needs a new revision, so that reads at that revision see it"
    );
    assert_eq!(fixture.put_ok(typed("application/y")), second);
    let view = fixture.view();
    let row = view.manifest(&repo("r"), &digest(100)).unwrap().unwrap();
    assert_eq!((row.media_type.as_str(), row.revision), ("application/y", second));
    let listed = referrers(&view, None);
    assert_eq!(
        (listed.len(), listed[0].media_type.as_str(), listed[0].annotations.as_deref()),
        (1, "application/y", Some("ddd"))
    );
    assert_eq!(view.tag(&repo("r"), &tag("a")).unwrap().unwrap().revision, first, "the tag did not move");
    assert_eq!(references(&fixture, 1), Some(1));
    assert_eq!(view.repository(&repo("r")).unwrap().unwrap().manifests, 1);
    fixture.check_invariants();
}

/// A newer release may parse different children from the same body.
#[test]
fn reparsed_manifest_leaves_no_stale_references() {
    let mut fixture = Fixture::one_region();
    for number in [1, 2, 3] {
        fixture.record("r", number, 1);
    }
    let read = |media_type: &str, children: &[u8], subject_number| PutManifest {
        media_type: media_type.to_owned(),
        subject: subject(subject_number),
        ..put("r", 100, children, &[])
    };
    fixture.put_ok(read("application/x", &[1, 2], 50));
    fixture.put_ok(read("application/y", &[2, 3], 51));
    assert_eq!([1, 2, 3].map(|number| references(&fixture, number)), [Some(0), Some(1), Some(1)]);
    fixture.check_invariants();
}

#[test]
fn precondition_applies_to_each_tag_or_to_digest() {
    let mut fixture = Fixture::one_region();
    fixture.record("r", 1, 1);
    let matches = |numbers: &[u8]| Precondition::Matches(numbers.iter().map(|number| digest(*number)).collect());
    let failed = |current: Option<u8>| Refusal::Precondition { current: current.map(digest) };
    let conditional = |number, tags: &[&str], condition| only_if(put("r", number, &[1], tags), condition);
    assert_eq!(fixture.put_refused(conditional(100, &["a"], matches(&[100]))), failed(None));
    fixture.put_ok(conditional(100, &["a"], Precondition::Absent));
    assert_eq!(fixture.put_refused(conditional(101, &["a"], Precondition::Absent)), failed(Some(100)));
    assert_eq!(fixture.put_refused(conditional(101, &["new", "a"], Precondition::Absent)), failed(Some(100)));
    assert_eq!(fixture.put_refused(conditional(101, &["a"], matches(&[101, 102]))), failed(Some(100)));
    fixture.put_ok(conditional(101, &["a"], matches(&[99, 100])));
    assert_eq!(fixture.put_refused(conditional(101, &[], Precondition::Absent)), failed(Some(101)));
    fixture.put_ok(conditional(102, &[], Precondition::Absent));
    let differs = |number| Precondition::Differs(vec![digest(number)]);
    assert_eq!(fixture.put_refused(conditional(102, &[], differs(102))), failed(Some(102)));
    fixture.put_ok(conditional(101, &["unheard"], differs(101)));
    assert_eq!(fixture.put_refused(conditional(102, &["new", "unheard"], differs(101))), failed(Some(101)));
    fixture.put_ok(conditional(102, &["unheard"], differs(102)));
    fixture.put_ok(conditional(102, &[], matches(&[102])));
}

/// The durability, the holders besides region 1, the origin region, and the expected `NotYetDurable` (have, need).
type DurabilityCase = (Durability, &'static [u8], u32, Option<(u32, u32)>);

#[test]
fn put_requires_replicas_in_enough_ready_regions() {
    let cases: &[DurabilityCase] = &[
        (Durability::Local, &[], 1, None),
        (Durability::Local, &[], 2, Some((0, 1))),
        (Durability::Local, &[2], 2, None),
        (Durability::Majority, &[], 1, Some((1, 2))),
        (Durability::Majority, &[3], 1, None),
        (Durability::All, &[3], 1, Some((2, 3))),
        (Durability::All, &[2, 3], 1, None),
        (Durability::AtLeast(1), &[], 2, None),
        (Durability::AtLeast(3), &[2], 1, Some((2, 3))),
    ];
    for (durability, holders, origin, expected) in cases {
        let mut fixture = Fixture::three_regions();
        fixture.run_ok(policy(*durability));
        fixture.record("r", 1, 1);
        holders.iter().for_each(|store| fixture.replicate(*store, &[1]));
        fixture.member = MemberId(*origin);
        let outcome = fixture.put(put("r", 100, &[1], &["t"]));
        let not_durable = expected.map(|(have, need)| Refusal::NotYetDurable { digests: vec![digest(1)], have, need });
        match not_durable {
            Some(refusal) => assert_eq!(outcome, Outcome::Refused(refusal), "{durability} {holders:?}"),
            None => assert!(matches!(outcome, Outcome::ManifestPut { .. }), "{durability} {holders:?}: {outcome:?}"),
        }
    }
}

#[test]
fn durability_counts_cordoned_but_not_new_regions() {
    let mut fixture = Fixture::three_regions();
    fixture.record("r", 1, 1);
    fixture.replicate(2, &[1]);
    fixture.run_ok(Command::SetCordoned { member: MemberId(2), cordoned: true });
    fixture.put_ok(put("r", 100, &[1], &[]));
    // The replica of region 2 is lost with its node.
    fixture.run_ok(admit("b", Some(2), 118));
    let not_durable = Refusal::NotYetDurable { digests: vec![digest(1)], have: 1, need: 2 };
    assert_eq!(fixture.put_refused(put("r", 101, &[1], &[])), not_durable);
    fixture.run_ok(admit("d", None, 119));
    fixture.open(20, 5, 4);
    fixture.replicate(20, &[1]);
    assert_eq!(fixture.put_refused(put("r", 101, &[1], &[])), not_durable, "a new region does not count as it joins");
    fixture.set_state(4, MemberState::Backfilling);
    assert_eq!(fixture.put_refused(put("r", 101, &[1], &[])), not_durable, "nor during its backfill");
    fixture.finish_backfill(4);
    let of_four_regions = Refusal::NotYetDurable { digests: vec![digest(1)], have: 2, need: 3 };
    assert_eq!(fixture.put_refused(put("r", 101, &[1], &[])), of_four_regions);
    fixture.replicate(3, &[1]);
    fixture.put_ok(put("r", 101, &[1], &[]));
}

#[test]
fn index_children_resolve_to_manifests_or_blobs() {
    let mut fixture = Fixture::one_region();
    fixture.turn_trash_off();
    fixture.record("r", 1, 1);
    fixture.put_ok(put("r", 100, &[1], &[]));
    fixture.record("r", 2, 1);
    assert_eq!(fixture.put_refused(index(110, &[100, 2, 3], &[])), unknown(&[3]));
    assert_eq!(fixture.put_refused(put("r", 110, &[100], &[])), unknown(&[100]), "a layer is never a manifest");
    fixture.put_ok(index(110, &[100, 2], &["multi"]));
    assert_eq!((references(&fixture, 2), references(&fixture, 100)), (Some(1), None));
    // If the same bytes are later pushed as a blob, pushing the index again references that blob.
    fixture.record("r", 100, 1);
    fixture.put_ok(index(110, &[100, 2], &["multi"]));
    assert_eq!(references(&fixture, 100), Some(1));
    fixture.run_ok(delete(100));
    assert!(fixture.view().manifest(&repo("r"), &digest(110)).unwrap().is_some(), "the index stays");
    fixture.run_ok(delete(110));
    assert_eq!((references(&fixture, 2), references(&fixture, 100)), (Some(0), Some(0)));
    fixture.check_invariants();
}

/// Clients verify descriptor sizes, so they could never pull such an image.
#[test]
fn wrong_descriptor_size_is_refused_unless_sparse() {
    let mut fixture = Fixture::one_region();
    fixture.record("r", 1, 1);
    fixture.put_ok(put("r", 100, &[1], &[]));
    let wrong = |number, declared, actual| Refusal::SizeMismatch { digest: digest(number), declared, actual };
    let mut image = put("r", 101, &[1], &["t"]);
    image.children[0].size = 5;
    assert_eq!(fixture.put_refused(image.clone()), wrong(1, 5, 1001));
    let mut list = index(110, &[1, 100], &[]);
    list.children[1].size = 11;
    assert_eq!(fixture.put_refused(list), wrong(100, 11, 10));
    let mut referrer = put("r", 102, &[1], &[]);
    referrer.subject = subject(100).map(|subject| Subject { size: 0, ..subject });
    assert_eq!(fixture.put_refused(referrer), wrong(100, 0, 10));
    let mut missing = put("r", 103, &[1, 2], &[]);
    missing.children[0].size = 5;
    assert_eq!(fixture.put_refused(missing), unknown(&[2]), "a missing child is reported before a size mismatch");
    fixture.run_ok(sparse(true));
    fixture.put_ok(image);
}

#[test]
fn dry_run_matches_apply() {
    let mut fixture = Fixture::three_regions();
    fixture.record("r", 1, 1);
    let put = put("r", 100, &[1], &["t"]);
    let dry_run = |fixture: &Fixture, put| fixture.view().dry_run_ingest(put, fixture.member, None, &[]).unwrap();
    let not_durable = Refusal::NotYetDurable { digests: vec![digest(1)], have: 1, need: 2 };
    assert_eq!(dry_run(&fixture, &put), Some(not_durable.clone()));
    assert_eq!(fixture.put_refused(put.clone()), not_durable);
    let failing = only_if(put.clone(), Precondition::Matches(vec![digest(9)]));
    assert_eq!(
        dry_run(&fixture, &failing),
        Some(Refusal::Precondition { current: None }),
        "a failed precondition is reported before durability"
    );
    fixture.replicate(2, &[1]);
    assert_eq!(dry_run(&fixture, &put), None);
    fixture.put_ok(put);
}

#[test]
fn annotations_range_must_be_within_body() {
    let mut fixture = Fixture::one_region();
    let mut put = put("r", 100, &[], &[]);
    put.annotations = Some(5..11);
    fixture.put_ok(put.clone());
    put.digest = digest(101);
    put.subject = subject(50);
    assert_eq!(fixture.put_refused(put), InvalidCommand::Annotations.into());
}

#[test]
fn sparse_children_are_counted_and_become_present_when_recorded() {
    let mut fixture = Fixture::three_regions();
    assert_eq!(fixture.put_refused(put("r", 100, &[1], &[])), unknown(&[1]));
    fixture.run_ok(sparse(true));
    fixture.put_ok(put("r", 100, &[1], &["t"]));
    let entry = fixture.view().blob_entry(&repo("r"), &digest(1)).unwrap().unwrap();
    assert_eq!((entry.present, entry.references), (false, 1));
    assert_eq!(fixture.view().blob(&digest(1)).unwrap(), None, "blob rows exist only for recorded bytes");
    let delete_blob = Command::DeleteBlobEntry { repository: repo("r"), digest: digest(1) };
    assert_eq!(fixture.run_refused(delete_blob), unknown(&[1]));
    fixture.record("r", 1, 1);
    let entry = fixture.view().blob_entry(&repo("r"), &digest(1)).unwrap().unwrap();
    assert_eq!((entry.present, entry.references), (true, 1));
    assert_eq!(fixture.view().blob(&digest(1)).unwrap().unwrap().references, 1);
    fixture.run_ok(sparse(true));
    fixture.put_ok(put("r", 101, &[2], &[]));
    fixture.run_ok(delete(101));
    assert_eq!(fixture.view().blob_entry(&repo("r"), &digest(2)).unwrap(), None, "the placeholder entry is deleted");
}

#[test]
fn layer_may_be_missing_only_if_every_descriptor_is_exempt() {
    let mut fixture = Fixture::one_region();
    let mut foreign = put("r", 100, &[1, 1], &[]);
    foreign.children.iter_mut().for_each(|child| child.exempt = true);
    fixture.put_ok(foreign.clone());
    foreign.digest = digest(101);
    foreign.children[1].exempt = false;
    assert_eq!(fixture.put_refused(foreign), unknown(&[1]));
}

#[test]
fn referrers_are_listed_by_subject_whether_or_not_the_subject_exists() {
    let mut fixture = Fixture::one_region();
    fixture.record("r", 1, 1);
    for (number, kind) in [(100, "sbom"), (101, "signature"), (102, "sbom")] {
        let mut put = put("r", number, &[1], &[]);
        put.subject = subject(50);
        put.artifact_type = Some(kind.to_owned());
        put.annotations = (number == 101).then_some(0..10);
        fixture.put_ok(put);
    }
    let list = |last| referrers(&fixture.view(), last).iter().map(|row| row.digest.raw()[0]).collect::<Vec<_>>();
    assert_eq!(list(None), [100, 101, 102]);
    assert_eq!(list(Some(100)), [101, 102]);
    assert!(list(Some(102)).is_empty());
    let row = referrers(&fixture.view(), None).remove(1);
    assert_eq!((row.size, row.artifact_type.as_deref()), (10, Some("signature")));
    assert_eq!(row.annotations.as_deref(), Some("eeeeeeeeee"));
    fixture.run_ok(delete(101));
    assert_eq!(referrers(&fixture.view(), None).len(), 2);
}

#[test]
fn deleting_manifest_removes_tags_and_references() {
    let mut fixture = Fixture::one_region();
    fixture.turn_trash_off();
    fixture.record("r", 1, 1);
    fixture.put_ok(put("r", 100, &[1], &["a", "b"]));
    fixture.put_ok(put("r", 101, &[1], &["b", "c"]));
    fixture.advance_time(500);
    fixture.run_ok(delete(100));
    let view = fixture.view();
    assert_eq!(view.tag(&repo("r"), &tag("a")).unwrap(), None);
    assert!(view.tag(&repo("r"), &tag("b")).unwrap().is_some());
    assert_eq!(references(&fixture, 1), Some(1));
    assert_eq!(view.tag_history(&repo("r"), &tag("a"), 9).unwrap()[0].digest, None);
    assert_eq!(fixture.run_refused(delete(100)), Refusal::UnknownManifest);
    fixture.run_ok(delete(101));
    assert_eq!(references(&fixture, 1), Some(0));
    let view = fixture.view();
    let repository = view.repository(&repo("r")).unwrap().unwrap();
    assert_eq!((repository.manifests, repository.tags), (0, 0), "an empty repository stays");
    assert_eq!(view.blob_entry(&repo("r"), &digest(1)).unwrap().unwrap().unreferenced_since_ms, Some(500));
    let in_unknown_repository = Command::DeleteManifest { repository: repo("nobody"), digest: digest(1) };
    assert_eq!(fixture.run_refused(in_unknown_repository), Refusal::UnknownRepository);
}

/// One command must be able to delete the manifest with all its tags.
#[test]
#[ignore = "runs by area"]
fn tags_per_manifest_are_limited() {
    let mut fixture = Fixture::one_region();
    let name = |number: usize| format!("t{number}");
    let put_tags = |from: usize, count: usize| {
        let names: Vec<String> = (from..from + count).map(name).collect();
        put("r", 100, &[], &names.iter().map(String::as_str).collect::<Vec<_>>())
    };
    for from in (0..4_000).step_by(100) {
        fixture.put_ok(put_tags(from, 100));
    }
    fixture.put_ok(put_tags(4_000, 96));
    let full = InvalidCommand::TooMany { kind: LimitKind::TagsPerManifest, given: 4_097, allowed: 4_096 };
    assert_eq!(fixture.put_refused(put_tags(4_096, 1)), full.into());
    fixture.put_ok(put_tags(0, 100));
    fixture.put_ok(put("r", 101, &[], &["t0"]));
    fixture.put_ok(put_tags(4_096, 1));
    fixture.run_ok(Command::DeleteManifest { repository: repo("r"), digest: digest(100) });
    assert_eq!(fixture.view().tags(&repo("r"), None, 9).unwrap().len(), 1);
}
