//! Golden bytes for event, webhook, site and certificate commands and rows.

use domain::digest::encode_hex;
use domain::event::Kind as EventKind;
use domain::{Digest, MemberId};
use prost::Message as _;

use super::*;
use crate::codec::Row;
use crate::rows::{Certificate, EventData, EventLog, EventOrigin, Site, Webhook};
use crate::table::events::{
    EventsRow, PendingTagRow, TagScanRow, deliveries_key, events_key, pending_tag_key, tag_scan_key, webhook_key,
};
use crate::table::sites::{SiteCountRow, site_count_key, site_key};
use crate::table::space::{Space, root};

fn at(revision: u64) -> Position {
    Position { revision: Revision(revision), number: 2 }
}

fn subscription() -> Subscription {
    crate::apply::tests::events::subscription()
}

fn deliveries() -> Deliveries {
    let [done, dead_lettered, redeliver] = [10, 11, 12].map(|revision| vec![at(revision)]);
    let progress = DeliveryProgress { cursor: at(9), done, dead_lettered, redeliver, delivered: 7, failed: 3, gaps: 0 };
    Deliveries { progress, attempts: vec![Attempt { position: at(10), at_ms: 1_000, took_ms: 5, result: 204 }] }
}

fn egress() -> Egress {
    Egress { networks: vec!["10.0.0.0/8".parse().unwrap()], ports: vec![8080], plain: true }
}

fn commands() -> String {
    let (name, repository, tag) = (|| "ci".to_owned(), read_repository("a/b").unwrap(), read_tag("v1").unwrap());
    let set = WebhookChange::Set { subscription: Box::new(subscription()), replaces: Some(Revision(4)) };
    let all = [
        ("keep", EventsChange::SetRetention { events_max: Some(5), age_ms_max: Some(6), kinds: Some(Kinds(0)) }),
        ("allow", EventsChange::SetEgress(egress())),
        ("set", EventsChange::Webhook(name(), set)),
        ("remove", EventsChange::Webhook(name(), WebhookChange::Remove)),
        ("resume", EventsChange::Webhook(name(), WebhookChange::Pause(false))),
        ("replay", EventsChange::Webhook(name(), WebhookChange::Replay(Revision(0)))),
        ("redeliver", EventsChange::Webhook(name(), WebhookChange::Redeliver(vec![at(9)]))),
        ("discard", EventsChange::Webhook(name(), WebhookChange::Discard)),
        ("claim", EventsChange::Claim(NodeId(2), vec![name()])),
        (
            "report",
            EventsChange::Report(vec![DeliveryReport { name: name(), fence: Revision(8), deliveries: deliveries() }]),
        ),
        (
            "arrived",
            EventsChange::ReportArrivals(
                NodeId(2),
                vec![Arrival { repository, tag, since: Revision(9), is_complete: true }],
            ),
        ),
        ("await-more", EventsChange::AdvanceTagScan(MemberId(3))),
    ];
    let line = |(name, change): (&str, EventsChange)| {
        let bytes = events(&change).encode_to_vec();
        assert_eq!(read_events(log::Events::decode(&bytes[..]).unwrap()).unwrap(), change);
        format!("{name} {}\n", encode_hex(&bytes))
    };
    all.map(line).concat()
}

fn row<R: Row + PartialEq + std::fmt::Debug>(name: &str, key: &[u8], row: R) -> String {
    let value = row.encode();
    assert!((0..value.len()).all(|length| R::decode(&value[..length]).is_err()), "{name}");
    assert_eq!(R::decode(&value), Ok(row));
    format!("{name} {} {}\n", encode_hex(key), encode_hex(&value))
}

fn rows() -> String {
    let (repository, tag) = (read_repository("a/b").unwrap(), read_tag("v1").unwrap());
    let [actor, region, address, request, media_type, name] =
        ["ada", "paris", "192.0.2.1", "r-1", "a/b", "tokyo"].map(String::from);
    let (size, previous) = (Some(5), Some(Digest::Sha256([2; 32])));
    let moved = EventData::for_content(EventKind::TagMoved, &repository, &Digest::Sha256([1; 32]));
    let events = vec![EventData { tag: Some(tag.clone()), media_type, size, previous, name, is_tagged: true, ..moved }];
    let origin = EventOrigin { incarnation: 2, at_ms: 1_000, actor, region, address, request };
    #[rustfmt::skip]
    let log = EventLog {
        events_max: 1, age_ms_max: 2, kinds: Kinds(3), subscribed: Kinds(4), written: 5, retained: 6,
            dropped: at(7), newest: at(8),
        recoveries: vec![(2, Revision(9))],
    };
    let (changed, owner, fence) = (Revision(4), Some(NodeId(2)), Revision(8));
    [
        row("events", &events_key(Revision(9)), EventsRow { earlier: 4, origin, events }),
        row("event-log", &root(Space::EventLog), log),
        row("awaited", &pending_tag_key(MemberId(3), &repository, &tag), PendingTagRow::new(Revision(9))),
        row("refill", &tag_scan_key(MemberId(3)), TagScanRow { since: Revision(9), last: Some(vec![0x14]) }),
        row(
            "webhook",
            &webhook_key("ci"),
            Webhook { subscription: subscription(), changed, is_paused: true, owner, fence },
        ),
        row("deliveries", &deliveries_key("ci"), deliveries()),
        row("egress", &root(Space::Egress), egress()),
    ]
    .concat()
}

fn certificate() -> String {
    let [chain, directory, failure] = ["PEM", "https://acme.example.com", "no"].map(String::from);
    let set =
        Certificate { changed: Revision(4), chain, sealed: vec![1], directory, is_due: true, failures: 2, failure };
    let message = crate::wire::auth::certificate(&set);
    assert_eq!(crate::wire::auth::read_certificate(message.clone()), set);
    format!("set-certificate {}\n", encode_hex(&message.encode_to_vec()))
        + &row("certificate", &root(Space::Certificate), set)
}

fn gaps() -> String {
    let mut deliveries = deliveries();
    deliveries.progress.gaps = 2;
    let change = EventsChange::Report(vec![DeliveryReport {
        name: "ci".to_owned(),
        fence: Revision(8),
        deliveries: deliveries.clone(),
    }]);
    assert_eq!(read_events(events(&change)).unwrap(), change);
    format!("report-gaps {}\n", encode_hex(&events(&change).encode_to_vec()))
        + &row("deliveries-gaps", &deliveries_key("ci"), deliveries)
}

fn sites() -> String {
    let site = read_site("a/b").unwrap();
    let contact = SiteContact { revision: Revision(4), at_ms: 5, state: SiteState::Failing, applied: Some(at(3)) };
    let command = |name: &str, change: EventsChange| {
        assert_eq!(read_events(events(&change)).unwrap(), change);
        format!("{name} {}\n", encode_hex(&events(&change).encode_to_vec()))
    };
    [
        command("sites", EventsChange::ReportSites(vec![SiteReport { site: site.clone(), is_new: true, contact }])),
        command("remove-site", EventsChange::RemoveSite(site.clone())),
        row("site", &site_key(&site), Site { contact, progress_at_ms: 6 }),
        row("site-count", &site_count_key("a"), SiteCountRow(7)),
    ]
    .concat()
}

/// A line of `events_golden.txt` never changes; new lines may be added.
#[test]
fn commands_and_rows_match_golden_bytes() {
    let lines = commands() + &rows() + &certificate() + &gaps() + &sites();
    assert_eq!(lines, include_str!("../events_golden.txt"), "\n{lines}");
}

#[test]
fn team_webhook_extends_the_encodings_of_an_operators_webhook() {
    let hook = |subscription| Webhook {
        subscription,
        changed: Revision(4),
        is_paused: false,
        owner: None,
        fence: Revision(8),
    };
    let first_version = hook(subscription()).encode();
    for skip_backfill in [false, true] {
        let teams = Subscription { belongs_to_team: true, skip_backfill, ..subscription() };
        let value = hook(teams.clone()).encode();
        assert_eq!(value, [&[3][..], &first_version[1..], &[u8::from(skip_backfill)]].concat());
        assert_eq!(Webhook::decode(&value), Ok(hook(teams.clone())));
        let set = WebhookChange::Set { subscription: Box::new(teams), replaces: None };
        let change = EventsChange::Webhook("team/ci".to_owned(), set);
        assert_eq!(read_events(events(&change)).unwrap(), change);
    }
}
