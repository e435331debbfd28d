//! Tests the order and the limits of the reports of edge sites.

use domain::Revision;
use domain::event::{Kind, Kinds, Position};
use domain::site::{SiteId, SiteState};

use super::fixture::{Fixture, put};
use crate::command::{Command, EventsChange, SiteReport};
use crate::level::{REMOTE_LEVEL, SAFETY_LEVEL};
use crate::outcome::Refusal;
use crate::rows::{Site, SiteContact, SiteCounts};

fn id(text: &str) -> SiteId {
    SiteId::parse(text).unwrap()
}

/// A poll whose revision and time are both `at`.
fn poll(site: &str, at: u64, applied: Option<Position>) -> SiteReport {
    let contact = SiteContact { revision: Revision(at), at_ms: at, state: SiteState::Idle, applied };
    SiteReport { site: id(site), is_new: true, contact }
}

fn report(reports: impl IntoIterator<Item = SiteReport>) -> Command {
    Command::Events(EventsChange::ReportSites(reports.into_iter().collect()))
}

fn remove(site: &str) -> Command {
    Command::Events(EventsChange::RemoveSite(id(site)))
}

fn stored(fixture: &Fixture, site: &str) -> Option<Site> {
    fixture.view().site(&id(site)).unwrap()
}

/// Pushes an image, and returns the position of the newest event.
fn push(fixture: &mut Fixture, number: u8) -> Position {
    fixture.put_ok(put("app", number, &[], &["v1"]));
    fixture.view().event_log().unwrap().newest
}

#[test]
fn delayed_report_does_not_replace_a_later_one() {
    let mut fixture = Fixture::one_region();
    let later = poll("a/ship", 9, None);
    let mut from_fast_clock = poll("a/ship", 8, None);
    from_fast_clock.contact.at_ms = 1_000;
    fixture.run_ok(report([later.clone()]));
    fixture.run_ok(report([from_fast_clock]));
    assert_eq!(stored(&fixture, "a/ship").unwrap().contact, later.contact);
}

#[test]
fn delayed_report_does_not_undo_a_removal() {
    let mut fixture = Fixture::one_region();
    fixture.run_ok(report([poll("a/ship", 1, None)]));
    fixture.run_ok(remove("a/ship"));
    fixture.run_ok(report([SiteReport { is_new: false, ..poll("a/ship", 2, None) }]));
    assert_eq!(stored(&fixture, "a/ship"), None);
}

#[test]
fn site_cannot_claim_future_events() {
    let mut fixture = Fixture::one_region();
    let newest = push(&mut fixture, 100);
    fixture.run_ok(report([poll("a/ship", 1, Some(Position::before(Revision(u64::MAX))))]));
    assert_eq!(stored(&fixture, "a/ship").unwrap().contact.applied, Some(newest));
}

#[test]
fn progress_time_stops_while_a_site_is_stuck() {
    let mut fixture = Fixture::one_region();
    let progress_after = |fixture: &mut Fixture, at: u64, applied: Option<Position>| {
        fixture.run_ok(report([poll("a/ship", at, applied)]));
        stored(fixture, "a/ship").unwrap().progress_at_ms
    };
    let first = push(&mut fixture, 100);
    assert_eq!(progress_after(&mut fixture, 1, None), 1);
    assert_eq!(progress_after(&mut fixture, 2, None), 1);
    assert_eq!(progress_after(&mut fixture, 3, Some(first)), 3);
    assert_eq!(progress_after(&mut fixture, 4, Some(first)), 4);
    push(&mut fixture, 101);
    assert_eq!(progress_after(&mut fixture, 5, Some(first)), 4);
}

#[test]
fn user_at_the_limit_does_not_keep_other_accounts_out() {
    let mut fixture = Fixture::one_region();
    let polls = Vec::from_iter((0..SiteCounts::MAX.of_owner).map(|number| poll(&format!("a/{number}"), 1, None)));
    for batch in polls.chunks(SiteReport::BATCH_MAX) {
        fixture.run_ok(report(batch.to_vec()));
    }
    fixture.run_ok(report([poll("a+ci/more", 2, None), poll("b/ship", 2, None), poll("a/0", 2, None)]));
    let contacts = ["a+ci/more", "b/ship", "a/0"].map(|site| stored(&fixture, site).map(|row| row.contact.at_ms));
    assert_eq!(contacts, [None, Some(2), Some(2)]);
    fixture.run_ok(remove("a/0"));
    fixture.run_ok(remove("a/0"));
    assert_eq!(fixture.view().site_counts("a").unwrap(), SiteCounts { of_owner: 4_999, total: 5_000 });
}

#[test]
fn changes_are_recorded_while_there_is_a_site() {
    let mut fixture = Fixture::one_region();
    let records_tags =
        |fixture: &Fixture| fixture.view().event_log().unwrap().recorded_kinds().contains(Kind::TagMoved);
    let nothing = EventsChange::SetRetention { events_max: None, age_ms_max: None, kinds: Some(Kinds(0)) };
    fixture.run_ok(Command::Events(nothing));
    fixture.run_ok(report([poll("a/one", 1, None), poll("a/two", 1, None)]));
    fixture.run_ok(remove("a/one"));
    assert!(records_tags(&fixture));
    fixture.run_ok(remove("a/two"));
    assert!(!records_tags(&fixture));
}

#[test]
fn reports_are_refused_until_every_node_is_upgraded() {
    let refusal = Fixture::initialized_at(REMOTE_LEVEL).run_refused(report([poll("a/ship", 1, None)]));
    assert_eq!(refusal, Refusal::LevelNotActive { needed: SAFETY_LEVEL, active: REMOTE_LEVEL });
}
