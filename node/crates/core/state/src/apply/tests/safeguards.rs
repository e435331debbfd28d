//! Retention, immutability, grants and quotas at format level 10.

use bytes::Bytes;

use super::access::{grant, is_denied, password_user, robot, run_as};
use super::fixture::{Fixture, child, digest, is_refused, policy, put, repo};
use super::retention::quota;
use crate::codec::Row;
use crate::command::{AuthChange, Command, ManifestChild, PutManifest, SetPolicy};
use crate::outcome::{InvalidCommand, LimitKind, Outcome, QuotaResource, Refusal};
use crate::rows::{Placement, Quota, QuotaRow, Retention, Usage};

const SECOND: u64 = 1_000;

fn untagged(age_ms: u64) -> Retention {
    Retention { untagged_ms: Some(age_ms), ..Retention::default() }
}

fn immutable(globs: &[&str]) -> Command {
    let globs = globs.iter().map(|glob| (*glob).to_owned()).collect();
    Command::SetPolicy(SetPolicy { immutable_tags: Some(globs), ..policy("app") })
}

fn index(number: u8, manifest: u8, tags: &[&str]) -> PutManifest {
    let children = vec![ManifestChild { may_be_manifest: true, size: 10, ..child(manifest) }];
    PutManifest { children, ..put("app", number, &[], tags) }
}

fn signature_tag(image: u8) -> String {
    format!("{}.sig", digest(image).to_string().replace(':', "-"))
}

fn too_many(outcome: &Outcome) -> Option<LimitKind> {
    match outcome {
        Outcome::Refused(Refusal::Invalid(InvalidCommand::TooMany { kind, .. })) => Some(*kind),
        _ => None,
    }
}

impl Fixture {
    fn has_manifest(&self, number: u8) -> bool {
        self.view().manifest(&repo("app"), &digest(number)).unwrap().is_some()
    }

    /// Advances time by `seconds`, and runs retention after each second.
    fn run_retention_for(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.tick(SECOND);
            self.expire("app");
        }
    }

    fn with_logins() -> Fixture {
        let mut fixture = Fixture::one_region();
        fixture.run_ok(Command::Auth(AuthChange::RequireLogin(true)));
        fixture
    }
}

#[test]
fn pushing_a_manifest_again_restarts_its_untagged_time() {
    let mut fixture = Fixture::one_region();
    fixture.set_retention("app", untagged(8 * SECOND));
    for _ in 0..4 {
        fixture.put_ok(put("app", 101, &[], &[]));
        fixture.run_retention_for(8);
        assert!(fixture.has_manifest(101));
    }
    fixture.run_retention_for(2);
    assert!(!fixture.has_manifest(101));
}

#[test]
fn child_that_was_pushed_again_outlives_its_old_index() {
    let mut fixture = Fixture::one_region();
    fixture.set_retention("app", untagged(8 * SECOND));
    fixture.put_ok(put("app", 101, &[], &[]));
    fixture.put_ok(index(102, 101, &[]));
    fixture.run_retention_for(7);
    fixture.put_ok(put("app", 101, &[], &[]));
    fixture.run_retention_for(6);
    assert!(!fixture.has_manifest(102) && fixture.has_manifest(101));
}

#[test]
fn pushing_a_tag_again_makes_it_the_newest() {
    let pushed = Retention { pushed_ms: Some(8 * SECOND), ..Retention::default() };
    for retention in [pushed, Retention { last: Some(1), ..Retention::default() }] {
        let mut fixture = Fixture::one_region();
        fixture.put_ok(put("app", 101, &[], &["again"]));
        fixture.put_ok(put("app", 101, &[], &["once"]));
        fixture.run_retention_for(6);
        fixture.put_ok(put("app", 101, &[], &["again"]));
        fixture.set_retention("app", retention);
        fixture.run_retention_for(6);
        assert_eq!(fixture.tags_of("app"), ["again"]);
    }
}

#[test]
fn age_counts_from_the_tick_after_an_event() {
    let mut fixture = Fixture::one_region();
    fixture.set_retention("app", Retention { pulled_ms: Some(8 * SECOND), ..untagged(8 * SECOND) });
    fixture.put_ok(put("app", 101, &[], &["pulled"]));
    fixture.put_ok(put("app", 102, &[], &["moved"]));
    fixture.tick(SECOND);
    fixture.tick(20 * SECOND);
    // Both happen just before a tick that adds a whole minute.
    fixture.run_ok(Command::RecordPulls { manifests: vec![(repo("app"), digest(101))] });
    fixture.expire("app");
    fixture.expire("app");
    assert_eq!(fixture.tags_of("app"), ["pulled"]);
    fixture.tick(60 * SECOND);
    fixture.run_retention_for(7);
    assert!(fixture.has_manifest(102) && fixture.tags_of("app") == ["pulled"]);
    fixture.run_retention_for(2);
    assert!(!fixture.has_manifest(102) && fixture.tags_of("app").is_empty());
}

#[test]
fn signature_tags_follow_a_deleted_image_but_not_one_that_was_never_here() {
    let mut fixture = Fixture::one_region();
    fixture.run_ok(immutable(&["*"]));
    fixture.set_retention("app", untagged(2 * SECOND));
    fixture.put_ok(put("app", 101, &[], &[]));
    fixture.put_ok(put("app", 110, &[], &[&signature_tag(101)]));
    fixture.put_ok(put("app", 111, &[], &[&signature_tag(102)]));
    fixture.run_retention_for(12);
    assert_eq!(fixture.tags_of("app"), [signature_tag(102)]);
    assert!(!fixture.has_manifest(101) && !fixture.has_manifest(110));
}

#[test]
fn immutable_signature_tag_accepts_more_signatures_but_loses_none() {
    let signed = |number, config: u8, layers: &[u8], tag: &str| {
        let body = Bytes::from(format!(r#"{{"config":{{"digest":"{}"}}}}"#, digest(config)));
        PutManifest { body, ..put("app", number, &[&[config], layers].concat(), &[tag]) }
    };
    let mut fixture = Fixture::one_region();
    fixture.run_ok(immutable(&["*"]));
    (1..=5).for_each(|number| fixture.record("app", number, 1));
    let tag = signature_tag(101);
    fixture.put_ok(signed(110, 1, &[2], &tag));
    fixture.put_ok(signed(111, 3, &[2, 4], &tag));
    for dropping in [signed(112, 5, &[4], &tag), signed(113, 2, &[3, 4], &tag)] {
        assert!(matches!(fixture.put_refused(dropping), Refusal::Immutable { .. }));
    }
    fixture.put_ok(signed(110, 1, &[2], "v1"));
    assert!(matches!(fixture.put_refused(signed(111, 3, &[2, 4], "v1")), Refusal::Immutable { .. }));
}

#[test]
fn exclusion_leaves_a_tag_mutable() {
    let mut fixture = Fixture::one_region();
    assert_eq!(fixture.run_refused(immutable(&["!latest"])), InvalidCommand::Glob { position: 1 }.into());
    fixture.run_ok(immutable(&["*", "!latest"]));
    fixture.put_ok(put("app", 101, &[], &["latest", "v1"]));
    fixture.put_ok(put("app", 102, &[], &["latest"]));
    assert!(matches!(fixture.put_refused(put("app", 102, &[], &["v1"])), Refusal::Immutable { .. }));
}

#[test]
fn media_type_changes_only_if_every_tag_of_the_manifest_allows_it() {
    let retyped = |number| PutManifest { media_type: "text/plain".to_owned(), ..put("app", number, &[], &[]) };
    let mut fixture = Fixture::with_logins();
    fixture.run_ok(robot("ci"));
    fixture.run_ok(grant("app", "ci", "pull,push", &["pr-*"]));
    fixture.put_ok(put("app", 101, &[], &["v1"]));
    fixture.put_ok(put("app", 102, &[], &[]));
    fixture.put_ok(index(103, 102, &["v2"]));
    fixture.put_ok(put("app", 104, &[], &["pr-1"]));
    for (number, is_allowed) in [(101, false), (102, false), (104, true)] {
        let outcome = run_as(&mut fixture, "ci", Command::PutManifest(Box::new(retyped(number))));
        assert_eq!(!is_denied(&outcome), is_allowed, "{number}");
    }
    fixture.run_ok(immutable(&["v*"]));
    for number in [101, 102] {
        assert!(matches!(fixture.put_refused(retyped(number)), Refusal::Immutable { .. }), "{number}");
    }
}

#[test]
fn quota_counts_manifest_bytes_and_repositories() {
    let mut fixture = Fixture::one_region();
    fixture.run_ok(quota("", Quota { bytes: Some(25), repositories: Some(1), ..Quota::default() }));
    fixture.put_ok(put("app", 101, &[], &[]));
    assert!(matches!(
        fixture.put_refused(put("other", 101, &[], &[])),
        Refusal::QuotaExceeded { resource: QuotaResource::Repositories, .. }
    ));
    fixture.put_ok(put("app", 102, &[], &[]));
    assert!(matches!(
        fixture.put_refused(put("app", 103, &[], &[])),
        Refusal::QuotaExceeded { resource: QuotaResource::Bytes, .. }
    ));
    for number in [101, 102] {
        fixture.run_ok(Command::DeleteManifest { repository: repo("app"), digest: digest(number) });
    }
    assert_eq!(fixture.usage(""), Usage::default());
    fixture.put_ok(put("other", 101, &[], &[]));
    let (_, row) = fixture.view().quotas().unwrap().remove(0);
    assert_eq!(QuotaRow::decode(&row.encode()), Ok(row));
}

#[test]
fn upgrade_counts_existing_quotas_again() {
    let mut fixture = Fixture::initialized_at(9);
    fixture.open(1, 1, 1);
    fixture.run_ok(quota("", Quota { tags: Some(9), ..Quota::default() }));
    fixture.image("app", 101, &["v1"]);
    let before = fixture.usage("");
    fixture.run_ok(Command::RaiseFormat { level: 10 });
    fixture.run_ok(Command::CountUsage { prefix: String::new() });
    assert_eq!(fixture.usage(""), Usage { bytes: before.bytes + 10, repositories: 1, ..before });
    fixture.check_invariants();
}

#[test]
fn grants_count_against_their_author() {
    let mut fixture = Fixture::with_logins();
    for command in [password_user("eve"), password_user("vic"), robot("vic+x"), grant("team", "eve", "admin", &[])] {
        fixture.run_ok(command);
    }
    let mut grant_as =
        |author, number: usize| run_as(&mut fixture, author, grant(&format!("team/{number}"), "vic+x", "pull", &[]));
    assert!((0..500).all(|number| !is_refused(&grant_as("eve", number))));
    assert_eq!(too_many(&grant_as("eve", 500)), Some(LimitKind::GrantsPerAuthor));
    assert!((500..600).all(|number| !is_refused(&grant_as("vic", number))));
    assert_eq!(too_many(&grant_as("vic", 600)), Some(LimitKind::RobotGrantsPerUser));
    fixture.run_ok(grant("team/0", "vic+x", "", &[]));
    assert!(!is_refused(&run_as(&mut fixture, "eve", grant("team/new", "vic", "pull", &[]))));
}

#[test]
fn prefix_admin_cannot_open_writes_or_make_an_admin_with_globs() {
    let mut fixture = Fixture::with_logins();
    fixture.run_ok(password_user("eve"));
    fixture.run_ok(grant("team", "eve", "admin", &[]));
    assert!(is_denied(&run_as(&mut fixture, "eve", grant("team", "*", "pull,push", &[]))));
    assert!(!is_refused(&run_as(&mut fixture, "eve", grant("team", "*", "pull", &[]))));
    assert!(is_refused(&run_as(&mut fixture, "eve", grant("team", "vic", "admin", &["pr-*"]))));
}

#[test]
fn write_that_needs_too_many_glob_comparisons_is_refused() {
    let mut fixture = Fixture::with_logins();
    fixture.run_ok(robot("ci"));
    let mut name = "a".to_owned();
    for _ in 0..50 {
        name.push_str("/a");
        fixture.run_ok(grant(&name, "ci", "pull,push", &["*"; 16]));
    }
    let tags: Vec<String> = (0..100).map(|number| format!("t{number}")).collect();
    let tags: Vec<&str> = tags.iter().map(String::as_str).collect();
    let mut push = |tags| run_as(&mut fixture, "ci", Command::PutManifest(Box::new(put(&name, 101, &[], tags))));
    assert_eq!(too_many(&push(&tags)), Some(LimitKind::GlobMatches));
    assert!(!is_refused(&push(&tags[..50])));
}

#[test]
fn removed_policy_inherits_everything() {
    let mut fixture = Fixture::three_regions();
    let placement = Some(Placement::Regions([domain::RegionId(1)].into()));
    let (quota, retention) = (Some(Quota { tags: Some(1), ..Quota::default() }), Some(untagged(SECOND)));
    fixture.run_ok(Command::SetPolicy(SetPolicy { placement, quota, retention, ..policy("app/one") }));
    (1..=20).for_each(|number| fixture.record("app/one", number, 1));
    fixture.run_ok(immutable(&["v*"]));
    let remove = || Command::SetPolicy(SetPolicy { remove: true, ..policy("app/one") });
    fixture.run_ok(remove());
    while let Some(placement_move) = fixture.view().placement_move().unwrap() {
        fixture.run_ok(Command::AdvancePlacementMove { from: placement_move.last });
    }
    let view = fixture.view();
    assert_eq!(view.policy(&repo("app/one")).unwrap().1.immutable_tags, ["v*"]);
    assert!(
        view.placements().unwrap().is_empty()
            && view.quotas().unwrap().is_empty()
            && view.retentions().unwrap().is_empty()
    );
    assert!(view.is_wanted(domain::MemberId(2), &digest(20)).unwrap());
    fixture.check_invariants();
    assert_eq!(fixture.run_refused(remove()), InvalidCommand::Prefix.into());
}
