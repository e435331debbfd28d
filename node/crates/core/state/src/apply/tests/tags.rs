//! Tests tag moves, history, immutability and pagination.

use domain::limits::TAG_HISTORY_MAX;

use super::fixture::{Fixture, digest, put, repo, tag};
use crate::command::{Command, Precondition, SetPolicy};
use crate::outcome::Refusal;

fn delete_tag(name: &str) -> Command {
    Command::DeleteTag { repository: repo("r"), tag: tag(name), precondition: None }
}

fn delete_tag_if(name: &str, precondition: Precondition) -> Command {
    Command::DeleteTag { repository: repo("r"), tag: tag(name), precondition: Some(precondition) }
}

#[test]
fn deleting_a_tag_keeps_the_manifest_and_the_history() {
    let mut fixture = Fixture::one_region();
    fixture.record("r", 1, 1);
    fixture.put_ok(put("r", 100, &[1], &["t"]));
    fixture.put_ok(put("r", 101, &[1], &["t"]));
    fixture.run_ok(delete_tag("t"));
    assert_eq!(fixture.run_refused(delete_tag("t")), Refusal::UnknownManifest);
    fixture.put_ok(put("r", 100, &[1], &["t"]));
    let moves = fixture.view().tag_history(&repo("r"), &tag("t"), 9).unwrap();
    let targets: Vec<_> = moves.iter().map(|row| row.digest.map(|digest| digest.raw()[0])).collect();
    assert_eq!(targets, [Some(100), None, Some(101), Some(100)], "newest first");
    assert!(moves.is_sorted_by(|newer, older| newer.revision > older.revision));
    assert!(fixture.view().manifest(&repo("r"), &digest(101)).unwrap().is_some());
    let in_unknown_repository = Command::DeleteTag { repository: repo("nobody"), tag: tag("t"), precondition: None };
    assert_eq!(fixture.run_refused(in_unknown_repository), Refusal::UnknownRepository);
}

#[test]
fn tag_delete_checks_precondition() {
    let mut fixture = Fixture::one_region();
    fixture.record("r", 1, 1);
    fixture.put_ok(put("r", 100, &[1], &["t"]));
    let refusal = Refusal::Precondition { current: Some(digest(100)) };
    let (one, other) = (vec![digest(100)], vec![digest(101)]);
    for condition in [
        Precondition::Matches(other.clone()),
        Precondition::Matches(Vec::new()),
        Precondition::Differs(one.clone()),
        Precondition::Differs(vec![digest(101), digest(100)]),
        Precondition::Absent,
    ] {
        assert_eq!(fixture.run_refused(delete_tag_if("t", condition)), refusal);
        assert_eq!(fixture.view().tag(&repo("r"), &tag("t")).unwrap().unwrap().digest, digest(100));
    }
    for condition in [
        Precondition::Matches(one),
        Precondition::Matches(vec![digest(101), digest(100)]),
        Precondition::Differs(other),
    ] {
        fixture.run_ok(delete_tag_if("t", condition.clone()));
        assert_eq!(
            fixture.run_refused(delete_tag_if("t", condition)),
            Refusal::UnknownManifest,
            "the tag is already deleted"
        );
        fixture.put_ok(put("r", 100, &[1], &["t"]));
    }
}

#[test]
fn history_keeps_newest_thousand_moves() {
    let mut fixture = Fixture::one_region();
    fixture.record("r", 1, 1);
    let other = fixture.put_ok(put("r", 102, &[1], &["t2"]));
    for number in 0..TAG_HISTORY_MAX + 5 {
        fixture.put_ok(put("r", 100 + (number % 2) as u8, &[1], &["t"]));
    }
    let moves = fixture.view().tag_history(&repo("r"), &tag("t"), TAG_HISTORY_MAX * 2).unwrap();
    assert_eq!(moves.len(), TAG_HISTORY_MAX);
    assert_eq!(moves[0].revision.0, fixture.index);
    let neighbour = fixture.view().tag_history(&repo("r"), &tag("t2"), 9).unwrap();
    assert_eq!(neighbour[0].revision, other, "a tag with the same name prefix keeps its history");
}

#[test]
fn immutable_tag_cannot_be_moved_or_deleted() {
    let mut fixture = Fixture::one_region();
    fixture.record("r", 1, 1);
    fixture.run_ok(Command::SetPolicy(SetPolicy {
        remove: false,
        trash_ms: None,
        inherit: Default::default(),
        schema1: None,
        strict_residency: None,
        scan: None,
        expire: None,
        prefix: "r".to_owned(),
        durability: None,
        sparse: None,
        immutable_tags: Some(vec!["v*".to_owned()]),
        gc_grace_ms: None,
        placement: None,
        quota: None,
        retention: None,
    }));
    fixture.put_ok(put("r", 100, &[1], &["v1", "latest"]));
    fixture.put_ok(put("r", 100, &[1], &["v1"]));
    let immutable = Refusal::Immutable { tag: "v1".to_owned(), prefix: "r".to_owned() };
    assert_eq!(fixture.put_refused(put("r", 101, &[1], &["latest", "v1"])), immutable);
    assert_eq!(fixture.view().tag(&repo("r"), &tag("latest")).unwrap().unwrap().digest, digest(100));
    assert_eq!(fixture.run_refused(delete_tag("v1")), immutable);
    assert_eq!(
        fixture.run_refused(delete_tag_if("v1", Precondition::Absent)),
        immutable,
        "immutability is checked before the precondition"
    );
    let manifest = Command::DeleteManifest { repository: repo("r"), digest: digest(100) };
    assert_eq!(fixture.run_refused(manifest), immutable);
    fixture.put_ok(put("r", 101, &[1], &["latest"]));
}

#[test]
fn pagination_accepts_any_cursor_and_respects_limit() {
    let mut fixture = Fixture::one_region();
    fixture.record("r", 1, 1);
    fixture.record("r/sub", 1, 1);
    fixture.record("q", 1, 1);
    fixture.record("r-2", 1, 1);
    fixture.put_ok(put("r", 100, &[1], &["a", "b", "b.1", "c"]));
    fixture.put_ok(put("r/sub", 100, &[1], &["z"]));
    let tags = |last, limit| {
        let page = fixture.view().tags(&repo("r"), last, limit).unwrap();
        page.iter().map(|(tag, _)| tag.to_string()).collect::<Vec<_>>()
    };
    assert_eq!(tags(None, 99), ["a", "b", "b.1", "c"]);
    assert_eq!(tags(Some("b"), 99), ["b.1", "c"]);
    assert_eq!(tags(Some("aa"), 1), ["b"]);
    assert_eq!(tags(Some("zz"), 9), Vec::<String>::new());
    let repositories = |last, limit| {
        let page = fixture.view().repositories(last, limit).unwrap();
        page.iter().map(ToString::to_string).collect::<Vec<_>>()
    };
    assert_eq!(repositories(None, 99), ["q", "r", "r-2", "r/sub"]);
    assert_eq!(repositories(Some("r"), 1), ["r-2"]);
    assert_eq!(repositories(Some("q0"), 1), ["r"]);
}
