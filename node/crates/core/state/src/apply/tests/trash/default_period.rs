//! The trash period that applies where no policy sets one.

use super::*;
use crate::command::{Inherit, RemoteChange, TeamChange};
use crate::level::{DEFAULT_TRASH_MS, IN_USE_LEVEL, SAFE_DEFAULTS_LEVEL};
use crate::outcome::Refusal;
use crate::rows::TrashAction::{Delete, Purge, Restore};
use crate::rows::{Quota, Retention, TeamPolicy, Upstream};

fn period(fixture: &Fixture, name: &str) -> u64 {
    fixture.view().deletion_rules(name).unwrap().trash_ms
}

fn set_team_period(fixture: &mut Fixture, prefix: &str, trash_ms: Option<u64>) {
    let policy = TeamPolicy { trash_ms, scan: true, ..TeamPolicy::default() };
    fixture.run_ok(Command::Team(TeamChange::SetPolicy { prefix: prefix.to_owned(), policy }));
}

#[test]
fn client_that_deletes_an_image_with_two_tags_loses_neither() {
    let mut fixture = Fixture::one_region();
    fixture.image("r", 101, &["pr-17", "prod"]);
    fixture.run_ok(delete_manifest(101));
    fixture.trash_report(image(Restore, "pr-17"));
    assert_eq!(fixture.tags_of("r"), ["pr-17", "prod"]);
}

#[test]
fn upgrade_turns_the_trash_on_unless_somebody_chose() {
    let mut fixture = Fixture::three_regions_at(IN_USE_LEVEL);
    fixture.set(SetPolicy { trash_ms: Some(0), ..policy("off") });
    fixture.set(SetPolicy { sparse: Some(true), ..policy("r") });
    assert_eq!(period(&fixture, "r"), 0);
    fixture.run_ok(Command::RaiseFormat { level: SAFE_DEFAULTS_LEVEL });
    assert_eq!(["r", "other", "off/a"].map(|name| period(&fixture, name)), [DEFAULT_TRASH_MS, DEFAULT_TRASH_MS, 0]);
    assert_eq!(fixture.view().trash_period("r").unwrap().1, None, "the default is not stored");
}

#[test]
fn any_choice_replaces_the_default() {
    let mut fixture = Fixture::one_region();
    for chosen in [0, 1_000, 2 * DEFAULT_TRASH_MS] {
        set_team_period(&mut fixture, "team", Some(chosen));
        fixture.set(SetPolicy { trash_ms: Some(chosen), ..policy("") });
        assert_eq!(period(&fixture, "other"), chosen);
        fixture.set(SetPolicy { inherit: Inherit { trash: true, ..Inherit::default() }, ..policy("") });
        assert_eq!(["team/a", "other"].map(|name| period(&fixture, name)), [chosen, DEFAULT_TRASH_MS]);
    }
    set_team_period(&mut fixture, "team", None);
    assert_eq!(period(&fixture, "team/a"), DEFAULT_TRASH_MS);
}

#[test]
fn cache_has_no_default_trash() {
    let mut fixture = Fixture::one_region();
    let cache = Upstream { name: "hub".to_owned(), prefix: "hub".to_owned(), ..Upstream::default() };
    fixture.run_ok(Command::Remote(RemoteChange::SetUpstream(Box::new(cache))));
    assert_eq!(period(&fixture, "hub/a"), 0);
}

#[test]
fn size_limit_frees_space_although_retention_uses_the_trash() {
    let mut fixture = Fixture::one_region();
    fixture.set_retention("", Retention { last: Some(1), size_bytes: Some(2_500), ..Retention::default() });
    for (number, name) in [(101, "v1"), (102, "v2"), (103, "v3")] {
        fixture.image("r", number, &[name]);
    }
    assert_eq!(super::undo::run_rules(&mut fixture), ["v3"]);
    assert_eq!((fixture.live_manifests(), fixture.listed_trash()), (vec![102, 103], vec![(102, 0)]));
    assert_eq!(fixture.trash_report(image(Delete, "v3")).period_ms, DEFAULT_TRASH_MS);
}

/// The quota fits two images. Returns the number of images that were pushed and deleted before a refusal.
fn churn(fixture: &mut Fixture) -> u8 {
    fixture.set(SetPolicy { quota: Some(Quota { bytes: Some(2_500), ..Quota::default() }), ..policy("r") });
    for blob in 1..=20 {
        let upload = fixture.record_command("r", blob, 1, blob.into());
        if let Outcome::Refused(refusal) = fixture.run(upload) {
            assert!(matches!(refusal, Refusal::QuotaExceeded { .. }), "{refusal}");
            return blob - 1;
        }
        fixture.put_ok(put("r", 100 + blob, &[blob], &[&format!("v{blob}")]));
        fixture.run_ok(delete_manifest(100 + blob));
        fixture.assert_invariants();
    }
    panic!("the trash grows without a bound");
}

#[test]
fn default_trash_counts_where_it_exceeds_the_quota() {
    let mut fixture = Fixture::one_region();
    assert_eq!(churn(&mut fixture), 4);
    let view = fixture.view();
    assert_eq!(view.quotas().unwrap()[0].1.used.bytes, view.trash_bytes_under("r").unwrap() - 2_500);
    assert_eq!(view.quota_cause("r", 1_550, 1_005, 2_500), crate::outcome::QuotaCause::Trash);
    fixture.trash_report(image(Purge, "v1"));
    fixture.record("r", 5, 1);
}

#[test]
fn full_default_trash_prevents_no_undo() {
    let undos: [fn(&mut Fixture); 3] = [
        |fixture| drop(fixture.trash_report(image(Restore, "v1"))),
        |fixture| fixture.image("r", 101, &["v1"]),
        |fixture| fixture.run_ok(Command::PutManifest(Box::new(put("r", 101, &[1], &["v1"])))),
    ];
    for undo in undos {
        let mut fixture = Fixture::one_region();
        churn(&mut fixture);
        undo(&mut fixture);
        fixture.assert_invariants();
        assert_eq!(fixture.target_of("v1"), Some(101));
    }
}

#[test]
fn purge_helps_a_full_disk_only_if_it_frees_layers_there() {
    let mut fixture = Fixture::three_regions();
    fixture.set(SetPolicy { durability: Some(domain::Durability::Local), ..policy("") });
    let blobs = Vec::from_iter(1..=70);
    blobs.iter().for_each(|blob| fixture.record("r", *blob, 1));
    fixture.put_ok(put("r", 101, &blobs, &[]));
    fixture.put_ok(put("r", 102, &blobs, &[]));
    let helps =
        |fixture: &Fixture| [1, 2].map(|id| fixture.view().would_purge_free_space(domain::MemberId(id)).unwrap());
    fixture.run_ok(delete_manifest(101));
    assert_eq!(helps(&fixture), [false, false], "another image needs the layers");
    fixture.run_ok(delete_manifest(102));
    assert_eq!(helps(&fixture), [true, false]);
}
