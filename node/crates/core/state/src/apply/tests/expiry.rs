//! Tests expiry by tag pattern.

use domain::Reference;
use domain::site::SiteId;

use super::fixture::{Fixture, child, digest, policy, put, repo, subject, tag};
use crate::command::{
    Command, DeploymentReport, EventsChange, ExpireRequest, Inherit, ManifestChild, PutManifest, RemoteChange,
    SetPolicy, TeamChange, TrashChange,
};
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::outcome::{InvalidCommand, Outcome};
use crate::rows::{ExpiryRule, Retention, SiteUse, TeamPolicy, TrashAction, Upstream};
use crate::view::TagExpiry;

const APP: &str = "team/app";
const HOUR: u64 = 3_600_000;
const NOTHING: [&str; 0] = [];

fn rules(hours: &[(&str, u64)]) -> Vec<ExpiryRule> {
    hours.iter().map(|(pattern, hours)| ExpiryRule { pattern: (*pattern).to_owned(), age_ms: hours * HOUR }).collect()
}

fn by_operators(prefix: &str, hours: &[(&str, u64)]) -> Command {
    Command::SetPolicy(SetPolicy { expire: Some(rules(hours)), ..policy(prefix) })
}

fn by_team(hours: &[(&str, u64)], retention: Option<Retention>) -> Command {
    let policy = TeamPolicy { expire: rules(hours), retention, ..TeamPolicy::default() };
    Command::Team(TeamChange::SetPolicy { prefix: "team".to_owned(), policy })
}

fn use_of(number: u8) -> Command {
    Command::RecordPulls { manifests: vec![(repo(APP), digest(number))] }
}

fn index(number: u8, platforms: &[u8], tags: &[&str]) -> PutManifest {
    let children = platforms.iter().map(|number| ManifestChild { may_be_manifest: true, size: 10, ..child(*number) });
    PutManifest { children: children.collect(), ..put(APP, number, &[], tags) }
}

fn signature_tag(image: u8) -> String {
    format!("{}.sig", digest(image)).replace(':', "-")
}

fn last(count: u32) -> Retention {
    Retention { last: Some(count), ..Retention::default() }
}

/// One image for each tag, numbered from 101.
fn with_tags(names: &[&str]) -> Fixture {
    let mut fixture = Fixture::one_region();
    for (number, name) in (101..).zip(names) {
        fixture.image(APP, number, &[name]);
    }
    fixture
}

/// Runs the rules half an hour later than that, which exceeds their imprecision. Returns the remaining tags.
fn after_hours(fixture: &mut Fixture, hours: u64) -> Vec<String> {
    fixture.advance_time(hours * HOUR + HOUR / 2);
    fixture.expire(APP);
    fixture.tags_of(APP)
}

fn manifests(fixture: &Fixture) -> Vec<u8> {
    fixture.view().manifests(&repo(APP), None, 99).unwrap().iter().map(|digest| digest.raw()[0]).collect()
}

#[test]
fn each_tag_expires_at_its_longest_matching_age() {
    let mut fixture = with_tags(&["pr-1", "pr-long", "main-1", "v1"]);
    fixture.image(APP, 105, &[]);
    fixture.run_ok(by_operators("team", &[("pr-*", 1), ("*-long", 5), ("main-*", 3)]));
    assert_eq!(after_hours(&mut fixture, 0).len(), 4);
    assert_eq!(after_hours(&mut fixture, 1), ["main-1", "pr-long", "v1"]);
    assert_eq!(after_hours(&mut fixture, 1), ["pr-long", "v1"]);
    assert_eq!(after_hours(&mut fixture, 2), ["v1"]);
    assert_eq!(manifests(&fixture), [104, 105]);
}

#[test]
fn push_or_use_restarts_the_age() {
    let mut fixture = with_tags(&["pr-idle", "pr-pushed", "pr-used", "pr-digest"]);
    fixture.run_ok(by_operators("team", &[("pr-*", 2)]));
    fixture.advance_time(HOUR);
    fixture.put_ok(put(APP, 102, &[2], &["pr-pushed"]));
    fixture.put_ok(put(APP, 104, &[4], &[]));
    let used = vec![(repo(APP), digest(103))];
    assert_eq!(fixture.view().pulls_to_report(used.clone()).unwrap(), used);
    fixture.run_ok(use_of(103));
    assert_eq!(after_hours(&mut fixture, 1), ["pr-digest", "pr-pushed", "pr-used"]);
    assert_eq!(after_hours(&mut fixture, 1), NOTHING);
    assert!(manifests(&fixture).is_empty());
}

#[test]
fn use_between_the_scan_and_the_command_keeps_the_tag() {
    let mut fixture = with_tags(&["pr-1"]);
    fixture.run_ok(by_operators("team", &[("pr-*", 1)]));
    fixture.advance_time(2 * HOUR);
    let tags = vec![(tag("pr-1"), fixture.view().tag(&repo(APP), &tag("pr-1")).unwrap().unwrap().revision)];
    fixture.run_ok(use_of(101));
    fixture.run_ok(Command::Expire(ExpireRequest { repository: repo(APP), newest: vec![], tags, untagged: vec![] }));
    assert_eq!(fixture.tags_of(APP), ["pr-1"]);
}

#[test]
fn new_rule_waits_until_uses_have_been_recorded_for_its_age() {
    let mut fixture = with_tags(&["pr-1"]);
    fixture.advance_time(5 * HOUR);
    fixture.run_ok(by_operators("team", &[("pr-*", 2)]));
    assert_eq!(after_hours(&mut fixture, 1), ["pr-1"]);
    // A further pattern does not restart the wait.
    fixture.run_ok(by_operators("team", &[("pr-*", 2), ("tmp-*", 1)]));
    assert_eq!(after_hours(&mut fixture, 1), NOTHING);
}

#[test]
fn rule_that_was_cleared_waits_again() {
    let mut fixture = with_tags(&["pr-1"]);
    fixture.run_ok(by_team(&[("pr-*", 1)], None));
    fixture.run_ok(by_team(&[], None));
    assert_eq!(after_hours(&mut fixture, 3), ["pr-1"]);
    fixture.run_ok(by_team(&[("pr-*", 1)], None));
    assert_eq!(after_hours(&mut fixture, 0), ["pr-1"]);
}

#[test]
fn uses_are_recorded_where_a_longer_prefix_overrides_the_rule() {
    let pulled = Retention { pulled_ms: Some(2 * HOUR), ..Retention::default() };
    for (parent, exempt) in [
        (SetPolicy { expire: Some(rules(&[("pr-*", 2)])), ..policy("") }, by_operators("team", &[])),
        (
            SetPolicy { retention: Some(pulled), ..policy("") },
            Command::SetPolicy(SetPolicy { retention: Some(last(9)), ..policy("team") }),
        ),
    ] {
        let mut fixture = with_tags(&["pr-idle", "pr-used"]);
        fixture.run_ok(Command::SetPolicy(parent));
        fixture.run_ok(exempt);
        assert_eq!(after_hours(&mut fixture, 3), ["pr-idle", "pr-used"]);
        fixture.run_ok(use_of(102));
        let inherit = Inherit { expire: true, retention: true, ..Inherit::default() };
        fixture.run_ok(Command::SetPolicy(SetPolicy { inherit, ..policy("team") }));
        assert_eq!(after_hours(&mut fixture, 0), ["pr-used"]);
    }
}

#[test]
fn silent_edge_site_stops_the_clock() {
    let mut fixture = with_tags(&["pr-1"]);
    let site = SiteId::new("ship", "one").unwrap();
    let row = SiteUse { prefixes: vec!["team".to_owned()], ..SiteUse::default() };
    let report = Command::Events(EventsChange::ReportSiteUse(site, row));
    fixture.run_ok(by_operators("team", &[("pr-*", 1)]));
    fixture.run_ok(report.clone());
    assert_eq!(after_hours(&mut fixture, 3), ["pr-1"]);
    fixture.run_ok(report);
    assert_eq!(after_hours(&mut fixture, 0), NOTHING);
}

/// The index 110 is `pr-1`, and shares the platform 102 with the index 111, which is `v1`. It has two signatures.
fn signed_preview() -> Fixture {
    let mut fixture = Fixture::one_region();
    fixture.run_ok(Command::SetPolicy(SetPolicy { trash_ms: Some(9 * HOUR), ..policy("team") }));
    fixture.image(APP, 101, &[]);
    fixture.image(APP, 102, &[]);
    fixture.put_ok(index(110, &[101, 102], &["pr-1"]));
    fixture.put_ok(index(111, &[102], &["v1", "pr-2"]));
    fixture.run_ok(by_operators("team", &[("pr-*", 2), ("sha256-*", 1)]));
    fixture.advance_time(2 * HOUR);
    fixture.put_ok(PutManifest { subject: subject(110), ..put(APP, 120, &[], &[]) });
    fixture.put_ok(put(APP, 130, &[], &[&signature_tag(110)]));
    fixture
}

#[test]
fn image_goes_with_the_parts_that_nothing_else_needs() {
    let mut fixture = signed_preview();
    assert_eq!(after_hours(&mut fixture, 0), ["v1"]);
    assert_eq!(manifests(&fixture), [102, 111]);
}

#[test]
fn platform_that_is_used_by_itself_stays() {
    let mut fixture = signed_preview();
    fixture.run_ok(use_of(101));
    assert_eq!(after_hours(&mut fixture, 0), ["v1"]);
    assert_eq!(manifests(&fixture), [101, 102, 111]);
}

#[test]
fn signature_tag_stays_with_its_image_whatever_the_patterns() {
    let mut fixture = with_tags(&["v1", &signature_tag(101), &signature_tag(150)]);
    fixture.run_ok(by_operators("team", &[("sha256-*", 1)]));
    assert_eq!(after_hours(&mut fixture, 2).len(), 3, "image 150 may be in another repository");
    fixture.run_ok(Command::DeleteManifest { repository: repo(APP), digest: digest(101) });
    assert_eq!(after_hours(&mut fixture, 0), [signature_tag(150)]);
}

#[test]
fn restored_image_returns_whole_and_does_not_expire_again_at_once() {
    let mut fixture = signed_preview();
    after_hours(&mut fixture, 0);
    let reference = Reference::Tag(tag("pr-1"));
    let restore = TrashChange::Image { action: TrashAction::Restore, repository: repo(APP), reference, since: None };
    assert!(matches!(fixture.run(Command::Trash(restore)), Outcome::Trash(_)));
    assert_eq!(after_hours(&mut fixture, 3), ["pr-1", &signature_tag(110), "v1"]);
    assert_eq!(manifests(&fixture), [101, 102, 110, 111, 120, 130]);
    assert_eq!(after_hours(&mut fixture, 6), ["v1"]);
}

#[test]
fn immutable_matching_and_deployed_tags_stay() {
    let mut fixture = with_tags(&["immutable", "matching", "by-tag", "by-digest", "other"]);
    let retention = Some(Retention { matching: vec!["matching".to_owned()], ..last(99) });
    let immutable_tags = Some(vec!["immutable".to_owned()]);
    fixture.run_ok(Command::SetPolicy(SetPolicy { retention, immutable_tags, ..policy("team") }));
    let added = vec![(repo(APP), Reference::Tag(tag("by-tag"))), (repo(APP), Reference::Digest(digest(104)))];
    let report = DeploymentReport { reporter: "prod".to_owned(), added, ..Default::default() };
    fixture.run(Command::ReportDeployments(Box::new(report)));
    fixture.run_ok(by_operators("team", &[("*", 1)]));
    assert_eq!(after_hours(&mut fixture, 2), ["by-digest", "by-tag", "immutable", "matching"]);
}

#[test]
fn hold_of_operators_or_of_a_team_stops_expiry() {
    let hold = Some(Retention::default());
    for command in [by_team(&[], hold.clone()), Command::SetPolicy(SetPolicy { retention: hold, ..policy(APP) })] {
        let mut fixture = with_tags(&["pr-1"]);
        fixture.run_ok(by_operators("", &[("pr-*", 1)]));
        fixture.run_ok(command);
        assert_eq!(after_hours(&mut fixture, 2), ["pr-1"]);
    }
}

#[test]
fn team_cannot_delete_what_the_operators_keep() {
    let keeping = |retention| Command::SetPolicy(SetPolicy { retention: Some(retention), ..policy("") });
    for (operators, expected) in [
        (by_operators("", &[("*-1", 9)]), &["pr-1"][..]),
        (keeping(last(1)), &["pr-2"]),
        (keeping(Retention { pushed_ms: Some(9 * HOUR), ..Retention::default() }), &["pr-1", "pr-2"]),
        (keeping(Retention { pulled_ms: Some(9 * HOUR), ..Retention::default() }), &["pr-1", "pr-2"]),
    ] {
        let mut fixture = with_tags(&["pr-1", "pr-2"]);
        fixture.run_ok(operators);
        fixture.run_ok(by_team(&[("pr-*", 1)], Some(last(99))));
        assert_eq!(after_hours(&mut fixture, 2), expected);
    }
}

#[test]
fn untagged_rule_of_the_operators_decides_when_a_teams_image_goes() {
    let mut fixture = with_tags(&["pr-1"]);
    fixture.set_retention("", Retention { untagged_ms: Some(3 * HOUR), ..Retention::default() });
    fixture.run_ok(by_team(&[("pr-*", 1)], None));
    assert_eq!(after_hours(&mut fixture, 1), NOTHING);
    after_hours(&mut fixture, 0);
    assert_eq!(manifests(&fixture), [101]);
    after_hours(&mut fixture, 3);
    assert!(manifests(&fixture).is_empty());
}

#[test]
fn rule_for_all_repositories_leaves_the_rules_of_teams_in_effect() {
    for (team, expected) in [
        (by_team(&[("main-*", 1)], None), &["v1"][..]),
        (by_team(&[], Some(last(1))), &["v1"]),
        (by_team(&[], Some(last(2))), &["pr-1", "v1"]),
        (by_team(&[("pr-*", 9)], None), &["main-1", "pr-1", "v1"]),
    ] {
        let mut fixture = with_tags(&["main-1", "pr-1", "v1"]);
        fixture.run_ok(by_operators("", &[("pr-*", 1)]));
        fixture.run_ok(team);
        assert_eq!(after_hours(&mut fixture, 2), expected);
    }
}

#[test]
fn cache_has_only_the_rules_on_its_own_prefix() {
    let mut fixture = Fixture::one_region();
    let cache = Upstream { name: "hub".to_owned(), prefix: APP.to_owned(), ..Upstream::default() };
    fixture.run(Command::Remote(RemoteChange::SetUpstream(Box::new(cache))));
    let age_ms = |fixture: &Fixture| fixture.view().deletion_rules(APP).unwrap().expiry_age_ms("pr-1");
    fixture.run_ok(by_operators("team", &[("pr-*", 1)]));
    fixture.run_ok(by_team(&[("pr-*", 3)], None));
    assert_eq!(age_ms(&fixture), None);
    fixture.run_ok(by_operators(APP, &[("pr-*", 2)]));
    assert_eq!(age_ms(&fixture), Some(2 * HOUR));
}

#[test]
fn removed_policy_leaves_no_rule() {
    let mut fixture = with_tags(&["pr-1"]);
    fixture.run_ok(by_operators("team", &[("pr-*", 1)]));
    assert_eq!(fixture.view().expiry_ages_ms().unwrap(), [("team".to_owned(), HOUR)]);
    fixture.run_ok(Command::SetPolicy(SetPolicy { remove: true, ..policy("team") }));
    assert!(fixture.view().expiry_ages_ms().unwrap().is_empty());
    assert_eq!(fixture.view().deletion_rules(APP).unwrap().scan_prefix(), None);
}

#[test]
fn forecast_and_outlook_announce_the_deletion() {
    let mut fixture = with_tags(&["pr-1", "v1"]);
    fixture.run_ok(by_operators("team", &[("pr-*", 2)]));
    let view = fixture.view();
    let items = view.forecast_deletions("team", 99, &|| true).unwrap().items.into_iter();
    let listed = Vec::from_iter(items.map(|item| (item.tag, item.digest, item.is_due)));
    assert_eq!(listed, [(Some(tag("pr-1")), digest(101), false), (None, digest(101), false)]);
    let outlooks = |fixture: &Fixture| {
        let view = fixture.view();
        let outlooks = view.tag_outlooks(&repo(APP), &view.tags(&repo(APP), None, 9).unwrap()).unwrap();
        Vec::from_iter(outlooks.iter().map(|outlook| outlook.expiry))
    };
    assert_eq!(outlooks(&fixture), [TagExpiry::After { remaining_ms: 2 * HOUR }, TagExpiry::Never]);
    fixture.advance_time(3 * HOUR);
    assert_eq!(outlooks(&fixture), [TagExpiry::NextRun, TagExpiry::Never]);
}

#[test]
fn invalid_rules_are_refused() {
    let mut fixture = Fixture::one_region();
    assert_eq!(fixture.run_refused(by_operators("team", &[("a", 0)])), InvalidCommand::ZeroRetention.into());
    assert_eq!(fixture.run_refused(by_team(&[("a", 1), ("!b", 1)], None)), InvalidCommand::Glob { position: 2 }.into());
}

#[test]
fn rules_need_their_format_level() {
    let mut fixture = Fixture::initialized_at(SAFE_DEFAULTS_LEVEL - 1);
    for command in [by_operators("team", &[]), by_team(&[("a", 1)], None)] {
        assert_eq!(command.level(), SAFE_DEFAULTS_LEVEL);
        fixture.run_refused(command);
    }
}
