//! Tests of mirrors.

use domain::event::{Kind, Kinds, Position};
use domain::{NodeId, Reference, Revision};

use crate::apply::tests::fixture::{Fixture, digest, put, repo, tag};
use crate::command::{
    Command, EventsChange, MirrorReport, RemoteChange, SentBatch, SentItem, SentReport, WorkerChange,
};
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::outcome::RemoteRefusal;
use crate::rows::PushMirror;

fn with_mirror() -> Fixture {
    let mut fixture = Fixture::one_region();
    fixture
        .change(RemoteChange::SetMirror(Box::new(PushMirror { name: "copy".into(), ..PushMirror::default() })))
        .unwrap();
    fixture
}

#[test]
fn only_the_first_claim_can_move_the_cursor() {
    let mut fixture = with_mirror();
    let (replaces, cursor) = (Revision(fixture.index), Position::before(Revision(9)));
    for expected in [Ok(()), Err(RemoteRefusal::StaleClaim)] {
        let claim = WorkerChange::Claim { node: NodeId(1), replaces };
        assert_eq!(fixture.change(RemoteChange::Mirror("copy".into(), claim)), expected);
        let report = MirrorReport { name: "copy".into(), fence: Revision(fixture.index), cursor, progress: Vec::new() };
        assert_eq!(fixture.change(RemoteChange::ReportMirror(report)), expected);
    }
    assert_eq!(fixture.view().mirror("copy").unwrap().unwrap().cursor, cursor);
}

#[test]
fn events_that_a_mirror_follows_cannot_be_turned_off() {
    let mut fixture = with_mirror();
    fixture.run_ok(Command::Events(EventsChange::SetRetention {
        events_max: None,
        age_ms_max: None,
        kinds: Some(Kinds(0)),
    }));
    fixture.put_ok(put("app", 100, &[], &["v1"]));
    assert_eq!(fixture.event_kinds(), [Kind::ManifestPushed, Kind::TagMoved]);
}

#[test]
fn deleted_tag_keeps_its_history_while_a_mirror_exists() {
    let mut fixture = with_mirror();
    fixture.turn_trash_off();
    fixture.set_grace(1_000);
    fixture.put_ok(put("app", 100, &[], &["v1"]));
    fixture.run_ok(Command::DeleteTag { repository: repo("app"), tag: tag("v1"), precondition: None });
    fixture.advance_time(5_000);
    for (change, expected) in [(WorkerChange::Pause(true), 2), (WorkerChange::Remove, 0)] {
        fixture.change(RemoteChange::Mirror("copy".into(), change)).unwrap();
        fixture.run_ok(Command::CollectGarbage { blob_entries: Vec::new(), blobs: Vec::new() });
        assert_eq!(fixture.view().tag_history(&repo("app"), &tag("v1"), 9).unwrap().len(), expected);
    }
}

#[test]
fn sent_records_belong_to_one_mirror_and_target() {
    let mut fixture = with_mirror();
    let claim = WorkerChange::Claim { node: NodeId(1), replaces: Revision(fixture.index) };
    fixture.change(RemoteChange::Mirror("copy".into(), claim)).unwrap();
    let item = SentItem { repository: repo("app"), target: 1, reference: Reference::Tag(tag("v1")) };
    for (fence, expected) in [(Revision(1), Err(RemoteRefusal::StaleClaim)), (Revision(fixture.index), Ok(()))] {
        let report = SentReport { name: "copy".into(), fence, item: item.clone(), digests: vec![digest(100)] };
        assert_eq!(fixture.change(RemoteChange::ReportSent(report.into())), expected);
    }
    assert_eq!(fixture.view().sent_digests("copy", &item).unwrap(), [digest(100)]);
    assert_eq!(fixture.view().sent_digests("copy", &SentItem { target: 2, ..item.clone() }).unwrap(), []);
    let next = |last| fixture.view().next_sent_repository("copy", last).unwrap();
    assert_eq!([next(None), next(Some("app"))], [Some(repo("app")), None]);
    fixture.change(RemoteChange::Mirror("copy".into(), WorkerChange::Remove)).unwrap();
    let same_name = PushMirror { name: "copy".into(), ..PushMirror::default() };
    fixture.change(RemoteChange::SetMirror(same_name.into())).unwrap();
    assert_eq!(fixture.view().sent_digests("copy", &item).unwrap(), []);
    assert_eq!(fixture.clean_up(), 1);
}

#[test]
fn batch_of_sent_records_needs_the_claim() {
    let mut fixture = with_mirror();
    let claim = WorkerChange::Claim { node: NodeId(1), replaces: Revision(fixture.index) };
    fixture.change(RemoteChange::Mirror("copy".into(), claim)).unwrap();
    let item = |name| SentItem { repository: repo("app"), target: 1, reference: Reference::Tag(tag(name)) };
    let records = vec![(item("a"), vec![digest(100)]), (item("b"), vec![digest(101)]), (item("a"), Vec::new())];
    let batch =
        |fence| RemoteChange::ReportSentBatch(SentBatch { name: "copy".into(), fence, records: records.clone() });
    let fence = Revision(fixture.index);
    assert_eq!(batch(fence).level(), SAFE_DEFAULTS_LEVEL);

    assert_eq!(fixture.change(batch(Revision(1))), Err(RemoteRefusal::StaleClaim));
    assert_eq!(fixture.view().sent_digests("copy", &item("b")).unwrap(), []);
    fixture.change(batch(fence)).unwrap();
    assert_eq!(fixture.view().sent_digests("copy", &item("a")).unwrap(), []);
    assert_eq!(fixture.view().sent_digests("copy", &item("b")).unwrap(), [digest(101)]);
}
