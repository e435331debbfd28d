//! Tests pull statistics.

use domain::{MemberId, RegionId};

use super::fixture::{Fixture, digest, repo};
use crate::command::{Command, PullReport};
use crate::level::MANAGEMENT_LEVEL;
use crate::outcome::{InvalidCommand, Refusal};
use crate::rows::{Pulls, RepositoryPulls};

const DAY: u64 = 86_400_000;

fn pulls(count: u64, last_pull_ms: u64) -> Pulls {
    Pulls { count, last_pull_ms, ..Pulls::default() }
}

fn report(session: u64, sequence: u64, pulls: Pulls) -> Command {
    let images = vec![(repo("app"), digest(101), pulls)];
    Command::CountPulls(PullReport { session, sequence, is_counting: true, images })
}

fn setting(session: u64, is_counting: bool) -> Command {
    Command::CountPulls(PullReport { session, sequence: 1, is_counting, images: Vec::new() })
}

fn with_image() -> Fixture {
    let mut fixture = Fixture::one_region();
    fixture.image("app", 101, &["v1"]);
    fixture
}

/// The counts of the image and of its repository.
fn counts(fixture: &Fixture) -> (u64, u64) {
    let view = fixture.view();
    let image = view.image_pulls(&repo("app"), &digest(101)).unwrap();
    (image.total().count, view.repository_pulls(&repo("app")).unwrap().total().count)
}

#[test]
fn regions_are_counted_separately_and_keep_their_latest_time() {
    let mut fixture = with_image();
    fixture.run_ok(report(1, 1, pulls(2, 900)));
    fixture.run_ok(report(1, 2, pulls(3, 800)));
    fixture.member = MemberId(2);
    fixture.run_ok(report(1, 1, pulls(7, 500)));
    let image = fixture.view().image_pulls(&repo("app"), &digest(101)).unwrap();
    assert_eq!(image.0, [(RegionId(1), pulls(5, 900)), (RegionId(2), pulls(7, 500))]);
    assert_eq!(counts(&fixture), (12, 12));
}

#[test]
fn repeated_report_counts_once_even_after_a_restart() {
    let mut fixture = with_image();
    for (session, sequence) in [(1, 1), (1, 1), (1, 2), (1, 1), (2, 1), (1, 2), (2, 1)] {
        fixture.run_ok(report(session, sequence, pulls(1, 1)));
    }
    assert_eq!(counts(&fixture), (3, 3));
}

#[test]
fn deleted_image_counts_only_in_its_repository() {
    let mut fixture = with_image();
    fixture.turn_trash_off();
    fixture.run_ok(report(1, 1, pulls(2, 1)));
    fixture.run(Command::DeleteManifest { repository: repo("app"), digest: digest(101) });
    fixture.run_ok(report(1, 2, pulls(3, 1)));
    assert_eq!(counts(&fixture), (0, 5));
}

#[test]
fn report_for_a_missing_repository_creates_no_rows() {
    let mut fixture = Fixture::one_region();
    fixture.run_ok(report(1, 1, pulls(2, 1)));
    assert_eq!(counts(&fixture), (0, 0));
}

#[test]
fn oversized_report_is_refused() {
    let images = vec![(repo("app"), digest(101), pulls(1, 1)); PullReport::IMAGES_MAX + 1];
    let report = Command::CountPulls(PullReport { session: 1, sequence: 1, is_counting: true, images });
    assert!(matches!(with_image().run_refused(report), Refusal::Invalid(InvalidCommand::TooMany { .. })));
}

#[test]
fn counting_starts_when_the_format_level_is_raised() {
    let mut fixture = Fixture::three_regions_at(MANAGEMENT_LEVEL - 1);
    assert!(matches!(fixture.run_refused(setting(1, true)), Refusal::LevelNotActive { .. }));
    assert_eq!(fixture.view().pulls_counted_since().unwrap(), None);
    let raise = fixture.proposal(Command::RaiseFormat { level: MANAGEMENT_LEVEL });
    fixture.propose(&raise);
    fixture.run_ok(raise.command);
    assert_eq!(fixture.view().pulls_counted_since().unwrap(), Some(raise.wall_ms));
}

#[test]
fn counted_period_restarts_when_a_region_resumes_counting() {
    let mut fixture = Fixture::one_region();
    let created_ms = fixture.view().pulls_counted_since().unwrap().expect("set at genesis");
    fixture.run_ok(setting(1, false));
    assert_eq!(fixture.view().members_not_counting_pulls().unwrap(), [MemberId(1)]);
    fixture.run_ok(setting(2, true));
    assert_eq!(fixture.view().members_not_counting_pulls().unwrap(), []);
    assert!(fixture.view().pulls_counted_since().unwrap() > Some(created_ms));
}

#[test]
fn repository_keeps_thirty_daily_counts() {
    let mut row = RepositoryPulls::default();
    (1..=40).for_each(|day| row.record(RegionId(1), pulls(day, day * DAY)));
    assert_eq!(row.days.len(), 30);
    assert_eq!(row.daily(41 * DAY), (12..=40).chain([0]).collect::<Vec<_>>());
}
