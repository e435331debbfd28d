//! Tests of upstreams and of writes to their prefixes.

use domain::event::Kind;
use domain::{Durability, MemberId, NodeId};

use super::{add_upstream, cache, index, push, with_cache};
use crate::apply::tests::fixture::{Fixture, digest, policy, put, repo, tag};
use crate::command::{Arrival, Command, EventsChange, RemoteChange, SetPolicy, TrashChange};
use crate::outcome::{Refusal, RemoteRefusal};
use crate::rows::{RemoteKind, TrashAction, Upstream};
use crate::view::ImagePresence;

fn remove(purge: bool) -> RemoteChange {
    RemoteChange::RemoveUpstream { name: "hub".into(), purge }
}

#[test]
fn prefixes_of_upstreams_cannot_overlap() {
    let mut fixture = Fixture::one_region();
    fixture.change(add_upstream("hub", "cache/hub")).unwrap();
    for prefix in ["cache", "cache/hub", "cache/hub/library"] {
        let overlap = RemoteRefusal::PrefixOverlap { upstream: "hub".into(), prefix: "cache/hub".into() };
        assert_eq!(fixture.change(add_upstream("other", prefix)), Err(overlap));
    }
    assert_eq!(fixture.change(add_upstream("example.com:5000", "cache/hub-2")), Ok(()));
}

#[test]
fn invalid_upstreams_are_refused() {
    let mut fixture = with_cache();
    assert_eq!(fixture.change(add_upstream("a b", "a")), Err(RemoteRefusal::InvalidName));
    assert_eq!(fixture.change(add_upstream("a", "")), Err(RemoteRefusal::InvalidPrefix));
    assert_eq!(fixture.change(add_upstream("hub", "hub")), Err(RemoteRefusal::Conflict(RemoteKind::Upstream)));
    let moved = Upstream { prefix: "other".into(), ..fixture.view().upstream("hub").unwrap().unwrap() };
    assert_eq!(fixture.change(RemoteChange::SetUpstream(Box::new(moved))), Err(RemoteRefusal::PrefixChanged));
}

#[test]
fn prefix_cannot_cover_pushed_content_even_in_the_trash() {
    let mut fixture = Fixture::one_region();
    fixture.run_ok(Command::SetPolicy(SetPolicy { trash_ms: Some(60_000), ..policy("") }));
    fixture.store_as(None, put("hub/a", 100, &[1], &["v1"])).unwrap();
    for action in [TrashAction::Delete, TrashAction::Purge] {
        assert_eq!(
            fixture.change(add_upstream("hub", "hub")),
            Err(RemoteRefusal::PrefixInUse { repository: "hub/a".into() })
        );
        fixture.run_ok(Command::Trash(TrashChange::Repository { action, repository: repo("hub/a"), since: None }));
    }
    assert_eq!(fixture.change(add_upstream("hub", "hub")), Ok(()));
}

#[test]
fn cache_refuses_pushes_and_mounts() {
    let mut fixture = with_cache();
    fixture.record("team", 1, 1);
    let refusal = Refusal::from(RemoteRefusal::CacheReadOnly { upstream: "hub".into(), prefix: "hub".into() });
    let mount = Command::MountBlob { from: Some(repo("team")), to: repo("hub/a"), digest: digest(1) };
    for command in [mount, fixture.record_command("hub/a", 2, 1, 50), push(put("hub", 100, &[], &["v1"]))] {
        assert_eq!(fixture.run_refused(command), refusal);
    }
    assert_eq!(fixture.view().push_refusal(&repo("hub/a")).unwrap(), Some(refusal));
}

#[test]
fn cache_cannot_write_outside_its_prefix() {
    assert_eq!(with_cache().store_as(Some(&cache()), put("hub-2", 100, &[], &[])), Err(RemoteRefusal::OutOfScope));
}

#[test]
fn cached_manifest_does_not_expose_a_private_blob() {
    let mut fixture = with_cache();
    fixture.record("private", 1, 1);
    fixture.write_as(Some(&cache()), push(put("hub/a", 100, &[1], &["v1"]))).unwrap();
    assert!(!fixture.view().blob_entry(&repo("hub/a"), &digest(1)).unwrap().unwrap().present);
    let mount = Command::MountBlob { from: Some(repo("hub/a")), to: repo("team"), digest: digest(1) };
    assert_eq!(fixture.run_refused(mount), Refusal::UnknownDigests { digests: vec![digest(1)] });
}

#[test]
fn cache_has_its_own_defaults_until_it_is_removed() {
    let mut fixture = with_cache();
    fixture.run_ok(Command::SetPolicy(SetPolicy { immutable_tags: Some(vec!["*".into()]), ..policy("") }));
    let settings = |fixture: &Fixture| {
        let (_, policy) = fixture.view().policy(&repo("hub/a")).unwrap();
        (policy.durability, policy.immutable_tags.len())
    };
    assert_eq!(settings(&fixture), (Durability::Local, 0));
    fixture.change(remove(false)).unwrap();
    assert_eq!(settings(&fixture), (Durability::Majority, 1));
}

#[test]
fn removed_upstream_can_return_until_something_is_pushed() {
    let mut fixture = with_cache();
    fixture.store_cached(put("hub/a", 100, &[1], &["v1"]));
    for change in [remove(false), add_upstream("hub", "hub"), remove(false)] {
        fixture.change(change).unwrap();
        assert_eq!(fixture.manifest_numbers("hub/a"), [100]);
    }
    fixture.put_ok(put("hub/a", 101, &[1], &["v2"]));
    assert!(matches!(fixture.change(add_upstream("hub", "hub")), Err(RemoteRefusal::PrefixInUse { .. })));
}

#[test]
#[ignore = "runs by area"]
fn purge_empties_the_prefix_in_bounded_steps() {
    let mut fixture = with_cache();
    fixture.store_as(None, put("hub-2", 100, &[1], &["v1"])).unwrap();
    for number in 0..80 {
        fixture.store_cached(put(&format!("hub/r{}", number % 7), 100 + number, &[number], &[&format!("v{number}")]));
    }
    fixture.change(remove(true)).unwrap();
    let purging = Err(RemoteRefusal::Purging { prefix: "hub".into() });
    assert_eq!(fixture.store_as(None, put("hub/z", 100, &[], &[])), purging);
    assert_eq!(fixture.change(add_upstream("hub", "hub")), purging);
    assert!(fixture.clean_up() > 1 && fixture.changes_max <= 1_000);
    assert_eq!((fixture.view().repositories(None, 9).unwrap(), fixture.blob_numbers()), (vec![repo("hub-2")], vec![1]));
    assert_eq!(fixture.change(add_upstream("hub", "hub")), Ok(()));
}

#[test]
fn cached_image_is_ready_only_when_its_last_child_arrives() {
    let mut fixture = with_cache();
    let steps = [
        (push(index("hub/a", 110, &[100], &["v1"])), ImagePresence::Partial),
        (push(put("hub/a", 100, &[1], &[])), ImagePresence::Partial),
        (fixture.record_command("hub/a", 1, 1, 50), ImagePresence::Complete),
    ];
    for (command, expected) in steps {
        fixture.write_as(Some(&cache()), command).unwrap();
        let (repository, tag, since) = fixture.view().pending_tags(MemberId(1), None, 1).unwrap().remove(0);
        assert_eq!(fixture.view().presence(MemberId(1), &repository, &tag, 1).unwrap(), expected);
        let arrival = Arrival { repository, tag, since, is_complete: expected == ImagePresence::Complete };
        fixture.run_ok(Command::Events(EventsChange::ReportArrivals(NodeId(1), vec![arrival])));
    }
    assert_eq!(fixture.event_kinds().last(), Some(&Kind::RegionReady));
}

#[test]
fn tag_that_is_gone_upstream_causes_an_event() {
    let mut fixture = with_cache();
    fixture.store_cached(put("hub/a", 100, &[], &["v1"]));
    fixture.change(RemoteChange::ReportGone { repository: repo("hub/a"), tag: tag("v1") }).unwrap();
    assert_eq!(fixture.event_kinds().last(), Some(&Kind::UpstreamTagGone));
}

#[test]
fn reseal_never_replaces_a_newer_secret() {
    let mut fixture = with_cache();
    for sealed in [vec![1], vec![2]] {
        fixture
            .change(RemoteChange::Reseal { kind: RemoteKind::Upstream, name: "hub".into(), before: vec![], sealed })
            .unwrap();
    }
    assert_eq!(fixture.view().upstream("hub").unwrap().unwrap().remote.sealed, [1]);
}
