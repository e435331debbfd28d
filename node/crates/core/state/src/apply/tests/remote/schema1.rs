//! Tests of the schema 1 policy.

use domain::manifest::UNKNOWN_SIZE;
use domain::media_type::DOCKER_SCHEMA_1_SIGNED;

use super::index;
use crate::apply::tests::fixture::{Fixture, child, digest, policy, put, repo};
use crate::command::{Command, Inherit, ManifestChild, PutManifest, SetPolicy};
use crate::outcome::{Refusal, RemoteRefusal};

fn signed(repository: &str, body: &'static str) -> PutManifest {
    let children = vec![ManifestChild { size: UNKNOWN_SIZE, ..child(1) }];
    PutManifest {
        media_type: DOCKER_SCHEMA_1_SIGNED.into(),
        body: body.into(),
        children,
        ..put(repository, 100, &[], &[])
    }
}

fn accepting() -> Fixture {
    let mut fixture = Fixture::one_region();
    fixture.run_ok(Command::SetPolicy(SetPolicy { schema1: Some(true), ..policy("old") }));
    fixture
}

#[test]
fn schema1_follows_the_longest_prefix() {
    let mut fixture = accepting();
    fixture.run_ok(Command::SetPolicy(SetPolicy { schema1: Some(false), ..policy("old/a") }));
    for name in ["new", "old/a"] {
        assert_eq!(fixture.store_as(None, signed(name, "x")), Err(RemoteRefusal::Schema1 { repository: name.into() }));
    }
    fixture.run_ok(Command::SetPolicy(SetPolicy {
        inherit: Inherit { schema1: true, ..Inherit::default() },
        ..policy("old/a")
    }));
    assert_eq!(fixture.store_as(None, signed("old/a", "x")), Ok(()));
}

#[test]
fn first_signature_is_kept() {
    let mut fixture = accepting();
    for body in ["first", "second signature"] {
        fixture.store_as(None, signed("old", body)).unwrap();
    }
    assert_eq!(fixture.view().manifest_body(&repo("old"), &digest(100)).unwrap().unwrap(), "first");
}

#[test]
fn only_schema1_is_exempt_from_size_checks() {
    let mut fixture = accepting();
    fixture.store_as(None, signed("old", "x")).unwrap();
    fixture.put_ok(index("old", 110, &[100], &[]));
    let modern = PutManifest { children: signed("old", "").children, ..put("old", 101, &[], &[]) };
    assert!(matches!(fixture.put_refused(modern), Refusal::SizeMismatch { .. }));
}

#[test]
fn schema1_waits_for_the_upgrade() {
    let refusal = Fixture::initialized_at(12).put_refused(signed("old", "x"));
    assert_eq!(refusal, Refusal::LevelNotActive { needed: 13, active: 12 });
}
