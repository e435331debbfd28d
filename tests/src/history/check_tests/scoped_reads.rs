//! Tests of linearizable reads that report a revision below an acknowledged write.

use super::*;

/// Revision 6 is a write to another repository.
fn after_unrelated_write() -> HistoryBuilder {
    let mut history = HistoryBuilder::prepared();
    history.add(Request::PushBlob { repository: "other".into(), digest: "c1".into() }, success(201, 6));
    history
}

fn add_at_second_node(history: &mut HistoryBuilder, request: Request, reply: Reply) {
    history.add(request, reply);
    history.events.last_mut().expect("an event was added").node = 2;
}

#[test]
fn read_may_skip_unrelated_write() {
    let mut history = after_unrelated_write();
    history.add(tag("a"), shows("m1", 5));
    history.add(tag("c"), absent("MANIFEST_UNKNOWN", 5));
    history.add(page(9, None, 0), lists(&["a", "b"], false, 5));
    assert_eq!(history.assert_consistent().exact, 3);
}

#[test]
fn read_must_not_skip_related_write_that_was_reverted() {
    let mut history = after_unrelated_write();
    history.add(put("m2", &["a"]), success(201, 7));
    history.add(put("m1", &["a"]), success(201, 8));
    history.add(tag("a"), shows("m1", 5));
    history.assert_violation("stale read: at revision 7 the model returns 200, m2");
}

#[test]
fn read_must_not_skip_unacknowledged_write_that_another_node_served() {
    let mut history = after_unrelated_write();
    history.add_unknown(put("m2", &["a"]));
    history.add(tag("a"), shows("m2", 7));
    add_at_second_node(&mut history, tag("a"), shows("m1", 5));
    history.assert_violation("stale read: at revision 7");
}

#[test]
fn read_must_not_skip_pending_write_that_precedes_an_observed_one() {
    let mut history = after_unrelated_write();
    history.add_during(history.clock, history.clock + 20, put("m2", &["a"]), success(201, 7));
    history.add(push("x"), success(201, 8));
    history.add(tag("a"), shows("m1", 6));
    history.assert_violation("stale read: at revision 7");
}

#[test]
fn current_response_must_match_its_reported_revision() {
    let mut history = after_unrelated_write();
    history.add(tag("a"), shows("m1", 4));
    history.assert_violation("at revision 4 the model returns 404");
}

#[test]
fn revisions_are_monotonic_per_node() {
    let mut history = after_unrelated_write();
    history.add(tag("a"), shows("m1", 6));
    add_at_second_node(&mut history, tag("a"), shows("m1", 5));
    history.assert_consistent();
    history.add(tag("a"), shows("m1", 5));
    history.assert_violation("stale read: revision 6");
}

#[test]
fn min_revision_includes_unrelated_writes() {
    let mut history = after_unrelated_write();
    let Request::Read(read) = tag("a") else { unreachable!("a tag request is a read") };
    history.add(Request::Read(Read { min_revision: Some(6), ..read }), shows("m1", 5));
    history.assert_violation("stale read: revision 6");
}

#[test]
fn upload_must_not_be_confirmed_from_before_a_deletion() {
    let mut history = after_unrelated_write();
    history.add(push("empty"), success(201, 5));
    history.assert_consistent();
    history.add(delete_blob("empty"), success(202, 7));
    history.add(push("empty"), success(201, 6));
    history.assert_violation("stale read: at revision 7");
}
