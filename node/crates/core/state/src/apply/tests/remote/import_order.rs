//! Tests how retention and eviction rank imported tags.

use domain::{Reference, Revision};

use super::imports::{job, set_phase, start};
use crate::apply::tests::fixture::{Fixture, policy, put, repo, tag};
use crate::command::{Command, ExpireRequest, Ingest, RemoteChange, SetPolicy, TrashChange};
use crate::level::SAFE_DEFAULTS_LEVEL;
use crate::rows::{ImportPhase, Retention, TagOrder, TrashAction};

fn keep_last(fixture: &mut Fixture, count: u32) {
    fixture.set_retention("", Retention { last: Some(count), ..Retention::default() });
}

/// Imports each tag with its own image and this date, in the given order, and finishes the import.
fn import(fixture: &mut Fixture, tags: &[(&str, Option<u64>)]) {
    let Ingest::Import { job, claim, .. } = start(fixture, job("old")) else { panic!("a worker imports") };
    for (number, (name, source_ms)) in (1..).zip(tags) {
        let worker =
            Ingest::Import { job: job.clone(), claim, source_ms: *source_ms, is_announced: false, is_edge_site: false };
        fixture.store_as(Some(&worker), put("app", 100 + number, &[number], &[name])).unwrap();
    }
    set_phase(fixture, ImportPhase::Finished);
}

fn survivors(fixture: &mut Fixture, count: u32) -> Vec<String> {
    keep_last(fixture, count);
    fixture.expire("app");
    fixture.tags_of("app")
}

#[test]
fn dates_rank_imported_tags_and_an_undated_tag_stays() {
    let mut fixture = Fixture::one_region();
    import(&mut fixture, &[("none", None), ("v10", Some(10)), ("v11", Some(11)), ("v2", Some(2)), ("v9", Some(9))]);
    assert_eq!(survivors(&mut fixture, 2), ["none", "v10", "v11"]);
    fixture.put_ok(put("app", 150, &[], &["v12"]));
    assert_eq!(survivors(&mut fixture, 2), ["none", "v11", "v12"]);
}

#[test]
fn tags_of_one_date_do_not_displace_each_other() {
    let mut fixture = Fixture::one_region();
    import(&mut fixture, &[("a", Some(5)), ("b", Some(5)), ("c", Some(5)), ("old", Some(4))]);
    assert_eq!(survivors(&mut fixture, 1), ["a", "b", "c"]);
}

#[test]
fn old_image_that_is_imported_later_does_not_displace_a_push() {
    let mut fixture = Fixture::one_region();
    fixture.put_ok(put("app", 150, &[], &["pushed"]));
    import(&mut fixture, &[("v1", Some(1)), ("v2", Some(2))]);
    assert_eq!(survivors(&mut fixture, 2), ["pushed", "v2"]);
}

#[test]
fn repeated_push_makes_an_imported_tag_the_newest() {
    let mut fixture = Fixture::one_region();
    import(&mut fixture, &[("none", None), ("v1", Some(1)), ("v2", Some(2))]);
    fixture.put_ok(put("app", 101, &[1], &["none"]));
    fixture.put_ok(put("app", 102, &[2], &["v1"]));
    assert_eq!(survivors(&mut fixture, 1), ["v1"]);
}

#[test]
fn apply_refuses_a_proposal_that_ranks_by_the_order_of_copying() {
    let mut fixture = Fixture::one_region();
    import(&mut fixture, &[("v10", Some(10)), ("v2", Some(2))]);
    keep_last(&mut fixture, 1);
    let revision: Revision = fixture.view().tag(&repo("app"), &tag("v10")).unwrap().unwrap().revision;
    let tags = vec![(tag("v10"), revision)];
    let request = ExpireRequest { repository: repo("app"), newest: vec![tag("v2")], tags, untagged: Vec::new() };
    fixture.run_ok(Command::Expire(request));
    assert_eq!(fixture.tags_of("app"), ["v10", "v2"]);
}

#[test]
fn tags_that_an_earlier_release_imported_yield_only_to_later_pushes() {
    let mut fixture = Fixture::initialized_at(SAFE_DEFAULTS_LEVEL - 1);
    fixture.open(1, 1, 1);
    import(&mut fixture, &[("v10", None), ("v2", None)]);
    fixture.run_ok(Command::RaiseFormat { level: SAFE_DEFAULTS_LEVEL });
    assert_eq!(survivors(&mut fixture, 1), ["v10", "v2"]);
    fixture.put_ok(put("app", 150, &[], &["v11"]));
    assert_eq!(survivors(&mut fixture, 1), ["v11"]);
}

#[test]
fn restored_tag_keeps_its_date() {
    let mut fixture = Fixture::one_region();
    fixture.run_ok(Command::SetPolicy(SetPolicy { trash_ms: Some(3_600_000), ..policy("") }));
    import(&mut fixture, &[("v1", Some(1))]);
    for action in [TrashAction::Delete, TrashAction::Restore] {
        let reference = Reference::Tag(tag("v1"));
        fixture.run(Command::Trash(TrashChange::Image { action, repository: repo("app"), reference, since: None }));
        assert_eq!(fixture.tags_of("app").is_empty(), action == TrashAction::Delete);
    }
    let row = fixture.view().tag(&repo("app"), &tag("v1")).unwrap().unwrap();
    assert_eq!((row.order, row.at_ms), (TagOrder::Date, 1));
}

#[test]
fn size_limit_evicts_the_oldest_imported_image_first() {
    let mut fixture = Fixture::one_region();
    fixture.set_retention("", Retention { size_bytes: Some(1), ..Retention::default() });
    import(&mut fixture, &[("v10", Some(10)), ("v2", Some(2))]);
    let view = fixture.view();
    for eviction in view.plan_eviction(&view.eviction_rules().unwrap()[0]).unwrap() {
        fixture.change(RemoteChange::Evict(Box::new(eviction))).unwrap();
    }
    assert_eq!(fixture.tags_of("app"), ["v10"]);
}
