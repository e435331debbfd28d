//! Tests the event log, image arrivals and webhook state.

use domain::event::{Format, Kind, Kinds, Position};
use domain::{MemberId, NodeId, RegionId, Revision};

use super::fixture::{Fixture, admit, child, digest, policy, put, repo, tag};
use crate::command::{Arrival, Command, DeliveryReport, EventsChange, ManifestChild, ReplicaRef, WebhookChange};
use crate::outcome::{InvalidCommand, Refusal};
use crate::rows::{Deliveries, DeliveryProgress, Event, MemberState, Subscription};
use crate::view::{ImagePresence, View};

pub(crate) fn subscription() -> Subscription {
    Subscription {
        receiver: "https://ci.example.com".to_owned(),
        sealed: vec![1, 2, 3],
        format: Format::DockerV1,
        kinds: Kinds::from_slice(&[Kind::TagMoved, Kind::BlobMounted]),
        prefix: "team".to_owned(),
        tags: vec!["v*".to_owned()],
        region: Some(RegionId(3)),
        timeout_ms: 500,
        threshold: 5,
        backoff_ms: 1_000,
        skip_backfill: false,
        belongs_to_team: false,
    }
}

/// Returns the arrivals that the member's node would report now.
pub(super) fn arrivals(view: &View, member: MemberId) -> Vec<Arrival> {
    let to_arrival = |(repository, tag, since)| match view.presence(member, &repository, &tag, 1).unwrap() {
        ImagePresence::Missing(_) => None,
        presence => Some(Arrival { repository, tag, since, is_complete: presence == ImagePresence::Complete }),
    };
    view.pending_tags(member, None, 500).unwrap().into_iter().filter_map(to_arrival).collect()
}

/// Formats the events of the last log entry.
pub(super) fn last_events(fixture: &Fixture) -> Vec<String> {
    let events = fixture.view().events(Position::before(Revision(fixture.index)), usize::MAX).unwrap();
    let describe = |Event { data, .. }| {
        format!("{} {}{}", data.kind.name(), data.tag.map_or(String::new(), |tag| format!("{tag} ")), data.name)
    };
    events.into_iter().map(|event| describe(event).trim().to_owned()).collect()
}

pub(super) fn report(fixture: &mut Fixture, number: u32) -> Vec<String> {
    fixture.run_ok(Command::Events(EventsChange::ReportArrivals(
        NodeId(number.into()),
        arrivals(&fixture.view(), MemberId(number)),
    )));
    last_events(fixture)
}

fn hook(change: WebhookChange) -> Command {
    Command::Events(EventsChange::Webhook("ci".to_owned(), change))
}

#[test]
fn changes_emit_events_once_and_no_ops_emit_none() {
    let mut fixture = Fixture::one_region();
    fixture.record("r", 1, 1);
    assert_eq!(last_events(&fixture), ["repository-created"]);
    fixture.put_ok(put("r", 100, &[1], &["a", "b"]));
    assert_eq!(last_events(&fixture), ["manifest-pushed", "tag-moved a", "tag-moved b"]);
    let newest = fixture.view().event_log().unwrap().newest;
    fixture.propose(&fixture.log.last().unwrap().clone());
    fixture.put_ok(put("r", 100, &[1], &["a"]));
    fixture.put_refused(put("r", 101, &[2], &["a"]));
    fixture.run_ok(Command::MountBlob { from: None, to: repo("r"), digest: digest(1) });
    assert_eq!(fixture.view().event_log().unwrap().newest, newest);
    fixture.run_ok(Command::DeleteManifest { repository: repo("r"), digest: digest(100) });
    assert_eq!(last_events(&fixture), ["tag-deleted a", "tag-deleted b", "manifest-deleted"]);
    assert_eq!(fixture.view().count_events(newest.previous()).unwrap(), 4);
    let replica = fixture.view().holders(&digest(1)).unwrap()[0].replica;
    fixture.run_ok(Command::ReplicasLost {
        claim: fixture.claim(1),
        replicas: vec![ReplicaRef { digest: digest(1), replica }],
    });
    assert_eq!(last_events(&fixture), ["copy-damaged a"]);
    fixture.run_ok(Command::Recover { node: NodeId(1), incarnation: 2 });
    assert_eq!(last_events(&fixture), ["cluster-recovered"]);
    assert_eq!(fixture.view().event_log().unwrap().recoveries, [(2, Revision(fixture.index))]);
}

#[test]
fn events_are_evicted_by_count_and_age() {
    let mut fixture = Fixture::initialized_at(7);
    fixture.open(1, 1, 1);
    fixture.put_ok(put("r", 100, &[], &["before"]));
    fixture.run_ok(Command::RaiseFormat { level: 8 });
    assert_eq!(fixture.view().event_log().unwrap().dropped, Position::before(Revision(fixture.index)));
    fixture.run_ok(Command::Events(EventsChange::SetRetention {
        events_max: Some(4),
        age_ms_max: Some(600_000),
        kinds: None,
    }));
    let revisions = [101, 102, 103].map(|number| fixture.put_ok(put("r", number, &[], &["t"])));
    let retained = |fixture: &Fixture| {
        (fixture.view().event_log().unwrap().dropped, fixture.view().count_events(Position::default()).unwrap())
    };
    fixture.advance_time(300_000);
    assert_eq!(retained(&fixture), (Position { revision: revisions[0], number: 2 }, 4));
    fixture.advance_time(3_600_000);
    assert_eq!(retained(&fixture), (Position { revision: revisions[2], number: 2 }, 0));
}

#[test]
fn region_ready_waits_for_all_blobs_of_current_image() {
    let mut fixture = Fixture::three_regions();
    for blob in [1, 2] {
        fixture.record("r", blob, 1);
        fixture.replicate(2, &[blob]);
        fixture.put_ok(put("r", 100 + blob, &[blob], &[]));
    }
    fixture.put_ok(put("r", 101, &[1], &["t"]));
    fixture.replicate(3, &[1]);
    let late = arrivals(&fixture.view(), MemberId(3));
    assert_eq!(late.len(), 1);
    let mut index = put("r", 110, &[], &["t"]);
    index.children = [101, 102].map(|number| ManifestChild { may_be_manifest: true, ..child(number) }).to_vec();
    fixture.put_ok(index);
    fixture.run_ok(Command::Events(EventsChange::ReportArrivals(NodeId(3), late)));
    assert!(
        last_events(&fixture).is_empty() && report(&mut fixture, 3).is_empty(),
        "the tag now points to an incomplete image"
    );
    fixture.replicate(3, &[2]);
    assert_eq!(report(&mut fixture, 3), ["region-ready t c"]);
    assert!(report(&mut fixture, 3).is_empty());
    fixture.run_ok(Command::DeleteManifest { repository: repo("r"), digest: digest(102) });
    assert_eq!(fixture.view().presence(MemberId(2), &repo("r"), &tag("t"), 1).unwrap(), ImagePresence::Unavailable);
    assert!(report(&mut fixture, 2).is_empty());
}

#[test]
fn new_region_reports_all_existing_tags() {
    let mut fixture = Fixture::one_region();
    for hundred in 0..6 {
        let tags: Vec<_> = (0..100).map(|number| format!("t{hundred}-{number}")).collect();
        fixture.put_ok(put("r", 100, &[], &tags.iter().map(String::as_str).collect::<Vec<_>>()));
    }
    fixture.run_ok(admit("b", None, 2));
    fixture.open(2, 2, 2);
    fixture.set_state(2, MemberState::Backfilling);
    fixture.set_state(2, MemberState::Ready);
    assert_eq!(last_events(&fixture), ["region-joined b"]);
    for expected in [500, 100] {
        fixture.run_ok(Command::Events(EventsChange::AdvanceTagScan(MemberId(2))));
        assert_eq!(report(&mut fixture, 2).len(), expected);
    }
    assert!(!fixture.view().has_tag_scan(MemberId(2)).unwrap());
}

#[test]
fn only_latest_claim_advances_cursor() {
    let mut fixture = Fixture::three_regions();
    let add = || hook(WebhookChange::Set { subscription: Box::new(subscription()), replaces: None });
    fixture.run_ok(add());
    assert_eq!(fixture.run_refused(add()), InvalidCommand::WebhookConflict.into());
    let log = fixture.view().event_log().unwrap();
    assert!(log.recorded_kinds().contains(Kind::BlobMounted));
    let [old, new] = [1, 2].map(|node| {
        fixture.run_ok(Command::Events(EventsChange::Claim(NodeId(node), vec!["ci".to_owned()])));
        Revision(fixture.index)
    });
    let far = Position::before(Revision(99));
    let cursor_after = |fixture: &mut Fixture, fence| {
        let deliveries = Deliveries {
            progress: DeliveryProgress { cursor: far, ..DeliveryProgress::default() },
            attempts: Vec::new(),
        };
        fixture.run_ok(Command::Events(EventsChange::Report(vec![DeliveryReport {
            name: "ci".to_owned(),
            fence,
            deliveries,
        }])));
        fixture.view().deliveries("ci").unwrap().progress.cursor
    };
    assert_eq!(cursor_after(&mut fixture, old), log.newest);
    assert_eq!(cursor_after(&mut fixture, new), far);
    fixture.run_ok(hook(WebhookChange::Replay(Revision(1))));
    assert_eq!(
        cursor_after(&mut fixture, new),
        Position::before(Revision(1)),
        "an in-flight report must not undo a replay"
    );
    fixture.run_ok(hook(WebhookChange::Remove));
    assert_eq!(fixture.view().event_log().unwrap().recorded_kinds(), Kinds::DEFAULT);
}

#[test]
fn level_9_cancels_redeliveries_and_counts_gaps() {
    let mut fixture = Fixture::initialized_at(8);
    fixture.open(1, 1, 1);
    fixture.put_ok(put("r", 100, &[], &["t"]));
    let event = fixture.view().event_log().unwrap().newest;
    fixture.run_ok(hook(WebhookChange::Set { subscription: Box::new(subscription()), replaces: None }));
    let progress = |fixture: &Fixture| fixture.view().deliveries("ci").unwrap().progress;
    let redeliveries_after = |fixture: &mut Fixture, change| {
        fixture.run_ok(hook(WebhookChange::Redeliver(vec![event])));
        fixture.run_ok(hook(change));
        progress(fixture).redeliver.len()
    };
    let changes = || [WebhookChange::Discard, WebhookChange::Replay(Revision(99))];
    let gaps = |fixture: &Fixture| {
        let progress =
            DeliveryProgress { gaps: 2, dead_lettered: vec![event], redeliver: vec![event], ..progress(fixture) };
        let (fence, attempts) = (fixture.view().webhook("ci").unwrap().unwrap().fence, Vec::new());
        let deliveries = Deliveries { progress, attempts };
        Command::Events(EventsChange::Report(vec![DeliveryReport { name: "ci".to_owned(), fence, deliveries }]))
    };
    assert_eq!(changes().map(|change| redeliveries_after(&mut fixture, change)), [1, 1]);
    assert_eq!(fixture.run_refused(gaps(&fixture)), Refusal::LevelNotActive { needed: 9, active: 8 });
    fixture.run_ok(Command::RaiseFormat { level: 9 });
    assert_eq!(changes().map(|change| redeliveries_after(&mut fixture, change)), [0, 0]);
    fixture.run_ok(gaps(&fixture));
    fixture.run_ok(hook(WebhookChange::Replay(Revision(99))));
    assert_eq!(
        (progress(&fixture).gaps, progress(&fixture).redeliver),
        (2, vec![event]),
        "a dead-lettered event keeps its pending redelivery"
    );
    fixture.run_ok(hook(WebhookChange::Discard));
    assert_eq!(progress(&fixture), DeliveryProgress { cursor: event, ..DeliveryProgress::default() });
}

#[test]
fn operator_actions_and_enabled_blob_kinds_emit_events() {
    let (mut fixture, member) = (Fixture::three_regions(), MemberId(3));
    fixture.record("r", 1, 1);
    let kinds = Some(Kinds::DEFAULT.union(Kinds::from_slice(&[Kind::BlobDeleted])));
    fixture.run_ok(Command::Events(EventsChange::SetRetention { events_max: None, age_ms_max: None, kinds }));
    for (command, expected) in [
        (Command::DeleteBlobEntry { repository: repo("r"), digest: digest(1) }, &["blob-deleted"][..]),
        (Command::SetPolicy(policy("team")), &["policy-changed team"]),
        (Command::SetCordoned { member, cordoned: true }, &["region-cordoned c"]),
        (Command::SetCordoned { member, cordoned: true }, &[]),
        (Command::SetCordoned { member, cordoned: false }, &["region-uncordoned c"]),
        (Command::RemoveMember { member, force: true }, &["region-left c"]),
    ] {
        fixture.run_ok(command);
        assert_eq!(last_events(&fixture), expected);
    }
}

#[test]
fn missing_blob_scan_wraps_around_repositories() {
    let mut fixture = Fixture::three_regions();
    for (blob, name) in [(1, "a"), (2, "a"), (3, "a"), (4, "a/b"), (5, "c")] {
        fixture.record(name, blob, 1);
        fixture.replicate(2, &[blob]);
        fixture.put_ok(put(name, 100 + blob, &[blob], &[&format!("t{blob}")]));
    }
    let missing = |after: Option<&str>| {
        let missing = fixture.view().missing_blobs_by_repository(MemberId(3), after.map(repo), 2, 2).unwrap();
        missing.into_values().flatten().map(|blob| blob.raw()[0]).collect::<Vec<_>>()
    };
    assert_eq!([missing(None), missing(Some("a")), missing(Some("a/b"))], [vec![1, 2, 4], vec![4, 5], vec![1, 2, 5]]);
}
