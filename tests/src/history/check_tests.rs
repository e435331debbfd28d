//! Tests the checker on small histories: consistent ones pass, and each kind of anomaly is detected.

mod scoped_reads;

use std::sync::Arc;

use super::{
    Condition, Contradiction, Event, ManifestCatalog, ManifestRefs, Name, Outcome, Put, Read, ReadConsistency,
    ReadTarget, RecordedResponse, Request, ResponseDetail, Summary, check,
};

/// Three images that share a layer, a referrer of the first, and an index of the first two.
fn contents() -> Arc<ManifestCatalog> {
    let content = |blobs: &[&str]| ManifestRefs { blobs: names(blobs), ..ManifestRefs::default() };
    let signature =
        ManifestRefs { subject: Some("m1".into()), artifact_type: Some("sig".into()), ..content(&["empty"]) };
    let index = ManifestRefs { manifests: names(&["m1", "m2"]), ..ManifestRefs::default() };
    let all = [
        ("m1", content(&["c1", "layer"])),
        ("m2", content(&["c2", "layer"])),
        ("m3", content(&["c1", "c2", "layer"])),
        ("s1", signature),
        ("i1", index),
    ];
    Arc::new(all.into_iter().map(|(digest, content)| (digest.into(), content)).collect())
}

fn names(names: &[&str]) -> Vec<Name> {
    names.iter().map(|name| Name::from(*name)).collect()
}

#[derive(Default)]
struct HistoryBuilder {
    events: Vec<Event>,
    clock: u64,
}

/// Status, revision and detail of a response.
struct Reply(u16, Option<u64>, ResponseDetail);

fn success(status: u16, revision: u64) -> Reply {
    Reply(status, Some(revision), ResponseDetail::Nothing)
}

fn code(status: u16, code: &str) -> Reply {
    Reply(status, None, ResponseDetail::Code(code.into()))
}

fn absent(code: &str, revision: u64) -> Reply {
    Reply(404, Some(revision), ResponseDetail::Code(code.into()))
}

fn shows(digest: &str, revision: u64) -> Reply {
    Reply(200, Some(revision), ResponseDetail::Digest(digest.into()))
}

fn lists(tags: &[&str], more: bool, revision: u64) -> Reply {
    Reply(200, Some(revision), ResponseDetail::Tags { tags: names(tags), more })
}

fn push(digest: &str) -> Request {
    Request::PushBlob { repository: "app".into(), digest: digest.into() }
}

fn mount(from: Option<&str>, digest: &str) -> Request {
    Request::MountBlob { repository: "app".into(), from: from.map(Name::from), digest: digest.into() }
}

fn delete_blob(digest: &str) -> Request {
    Request::DeleteBlob { repository: "app".into(), digest: digest.into() }
}

fn delete(digest: &str) -> Request {
    Request::DeleteManifest { repository: "app".into(), digest: digest.into() }
}

fn untag(tag: &str) -> Request {
    Request::DeleteTag { repository: "app".into(), tag: tag.into() }
}

fn put(digest: &str, tags: &[&str]) -> Request {
    put_if(digest, tags, Condition::Always)
}

fn put_if(digest: &str, tags: &[&str], condition: Condition) -> Request {
    Request::PutManifest(Put { repository: "app".into(), digest: digest.into(), tags: names(tags), condition })
}

fn read(target: ReadTarget) -> Request {
    read_as(target, ReadConsistency::Usual)
}

fn read_as(target: ReadTarget, consistency: ReadConsistency) -> Request {
    Request::Read(Read { repository: "app".into(), target, consistency, min_revision: None })
}

fn tag(tag: &str) -> Request {
    read(ReadTarget::Tag(tag.into()))
}

fn page(rows: usize, last: Option<&str>, walk: u64) -> Request {
    read(ReadTarget::Tags { rows: Some(rows), last: last.map(Name::from), walk })
}

fn matches(digest: &str) -> Condition {
    Condition::Matches(names(&[digest]))
}

impl HistoryBuilder {
    /// Pushes all blobs and tags `m1` as `a` and `b`, using revisions 1 to 5.
    fn prepared() -> HistoryBuilder {
        let mut history = HistoryBuilder::default();
        for (revision, blob) in (1..).zip(["c1", "c2", "layer", "empty"]) {
            history.add(push(blob), success(201, revision));
        }
        history.add(put("m1", &["a", "b"]), success(201, 5));
        history
    }

    /// Adds a request that overlaps no other.
    fn add(&mut self, request: Request, reply: Reply) {
        let start = self.clock;
        self.clock += 2;
        self.add_during(start, start + 1, request, reply);
    }

    /// Adds requests that all overlap.
    fn add_concurrent(&mut self, all: impl IntoIterator<Item = (Request, Reply)>) {
        let start = self.clock;
        self.clock += 2;
        for (request, reply) in all {
            self.add_during(start, start + 1, request, reply);
        }
    }

    fn add_during(&mut self, start: u64, end: u64, request: Request, Reply(status, revision, detail): Reply) {
        let outcome = Outcome::Answered(RecordedResponse { status, revision, is_stale: false, detail });
        self.events.push(Event { client: self.events.len(), region_index: 0, start, end, node: 1, request, outcome });
    }

    fn add_unknown(&mut self, request: Request) {
        let (start, outcome) = (self.clock, Outcome::Unknown);
        self.clock += 2;
        self.events.push(Event { client: 0, region_index: 0, start, end: start + 1, node: 0, request, outcome });
    }

    #[track_caller]
    fn assert_consistent(&self) -> Summary {
        check(&contents(), &self.events).unwrap_or_else(|contradiction| panic!("{}", contradiction.findings.join("\n")))
    }

    /// Asserts that the check fails with a finding that contains `text`.
    #[track_caller]
    fn assert_violation(&self, text: &str) {
        let Contradiction { findings, is_certain } =
            check(&contents(), &self.events).expect_err("the history is inconsistent");
        assert!(is_certain, "a small history must be searched exhaustively");
        assert!(findings.join("\n").contains(text), "{}", findings.join("\n"));
    }
}

#[test]
fn consistent_history_passes() {
    let mut history = HistoryBuilder::prepared();
    history.add(tag("a"), shows("m1", 5));
    history.add(put_if("m2", &["a"], Condition::Absent), Reply(412, None, ResponseDetail::Current(Some("m1".into()))));
    history.add(put_if("m2", &["a"], matches("m1")), success(201, 7));
    history.add(delete_blob("layer"), code(405, "DENIED"));
    history.add(put("i1", &[]), success(201, 8));
    history.add(put("s1", &[]), success(201, 9));
    history.add(
        read(ReadTarget::Referrers { subject: "m1".into(), artifact_type: None }),
        Reply(200, Some(9), ResponseDetail::Referrers(names(&["s1"]))),
    );
    history.add(delete("m1"), success(202, 10));
    history.add(tag("b"), absent("MANIFEST_UNKNOWN", 10));
    history.add(put("i1", &["c"]), Reply(400, None, ResponseDetail::Missing(names(&["m1"]))));
    history.add(delete_blob("c1"), success(202, 12));
    history.add(put("m1", &["a"]), Reply(400, None, ResponseDetail::Missing(names(&["c1"]))));
    history.add(mount(None, "c1"), Reply(202, None, ResponseDetail::Nothing));
    history.add(page(5, None, 0), lists(&["a"], false, 13));
    let summary = history.assert_consistent();
    assert_eq!((summary.writes, summary.exact, summary.between, summary.listings), (10, 4, 5, 1));
}

#[test]
fn noop_put_reports_older_revision() {
    let mut history = HistoryBuilder::prepared();
    history.add(put("m1", &["a"]), success(201, 5));
    history.add(put_if("m1", &["b"], Condition::Present), success(201, 5));
    assert_eq!(history.assert_consistent().unchanged, 2);
    history.add(put("m2", &["a"]), success(201, 8));
    history.add(put("m1", &["a"]), success(201, 5));
    history.assert_violation("no state during the request matches the response");
}

/// The first attempt's response is lost. Another write precedes the retry, which is a no-op.
#[test]
fn retried_put_reports_revision_of_first_attempt() {
    let mut history = HistoryBuilder::prepared();
    history.add_unknown(put("m2", &["z"]));
    history.add(push("x"), success(201, 12));
    history.add(put("m2", &["z"]), success(201, 10));
    history.assert_consistent();
}

/// The first attempts' responses are lost. The session owner is unreachable for the retries, so a linearizable read
/// confirms them.
#[test]
fn retried_upload_may_report_read_revision() {
    let blobs = ["x", "y", "z", "empty"];
    let mut history = HistoryBuilder::prepared();
    blobs.into_iter().for_each(|blob| history.add_unknown(push(blob)));
    history.add_concurrent(blobs.map(|blob| (push(blob), success(201, 12))));
    history.assert_consistent();
    // Alternatively, the owner applied the uploads and only its responses were lost.
    let mut history = HistoryBuilder::prepared();
    history.add_concurrent(blobs.map(|blob| (push(blob), success(201, 12))));
    history.assert_consistent();
    // Here no free revision is left at which the uploads could have been applied.
    let mut history = HistoryBuilder::prepared();
    history.add_concurrent(blobs.map(|blob| (push(blob), success(201, 6))));
    history.assert_violation("4 writes claim this revision");
}

#[test]
fn only_one_put_per_revision_changes_state() {
    let mut history = HistoryBuilder::prepared();
    history.add_concurrent([
        (put("m2", &["a"]), success(201, 6)),
        (put_if("m2", &["c"], Condition::Absent), success(201, 7)),
        (put("m2", &["a", "c"]), success(201, 7)),
    ]);
    assert_eq!(history.assert_consistent().unchanged, 1);
    let mut history = HistoryBuilder::prepared();
    let absent = || put_if("m2", &["c"], Condition::Absent);
    history.add_concurrent([(absent(), success(201, 7)), (absent(), success(201, 7))]);
    history.assert_violation("no state during the request matches the response");
}

#[test]
fn detects_lost_update() {
    let mut history = HistoryBuilder::prepared();
    history.add_concurrent([
        (put_if("m2", &["a"], matches("m1")), success(201, 6)),
        (put_if("s1", &["a"], matches("m1")), success(201, 7)),
    ]);
    history.assert_violation("before this write, the model returns 412, current m2");
}

#[test]
fn detects_ignored_precondition() {
    let mut history = HistoryBuilder::prepared();
    history.add(put_if("m2", &["a"], Condition::Absent), success(201, 6));
    history.assert_violation("before this write, the model returns 412, current m1");
    let mut history = HistoryBuilder::prepared();
    history.add(put_if("m2", &["new"], Condition::Present), success(201, 6));
    history.assert_violation("before this write, the model returns 412, current none");
    let mut history = HistoryBuilder::prepared();
    history.add(put_if("m2", &["a"], matches("m1")), Reply(412, None, ResponseDetail::Current(Some("m1".into()))));
    history.assert_violation("the model returns 201");
}

#[test]
fn detects_stale_read() {
    let mut history = HistoryBuilder::prepared();
    history.add(put("m2", &["a"]), success(201, 6));
    history.add(tag("a"), shows("m1", 5));
    history.assert_violation("stale read");
    // The same stale value, reported with a current revision.
    let mut history = HistoryBuilder::prepared();
    history.add(put("m2", &["a"]), success(201, 6));
    history.add(tag("a"), shows("m1", 6));
    history.assert_violation("at revision 6 the model returns 200, m2");
    // An earlier read already saw the newer value.
    let mut history = HistoryBuilder::prepared();
    history.add_concurrent([(put("m2", &["a"]), success(201, 6)), (tag("a"), shows("m2", 6))]);
    history.add(tag("a"), shows("m1", 5));
    history.assert_violation("stale read");
}

#[test]
fn detects_stale_not_found() {
    let history = |revision| {
        let mut history = HistoryBuilder::prepared();
        history.add(untag("a"), success(202, 6));
        history.add(put("m2", &["a"]), success(201, 7));
        history.add(tag("a"), Reply(404, revision, ResponseDetail::Code("MANIFEST_UNKNOWN".into())));
        history
    };
    history(Some(6)).assert_violation("stale read");
    history(Some(7)).assert_violation("at revision 7 the model returns 200, m2");
    history(None).assert_violation("a read reports no revision");
    // A rejected write has no revision, and this one matches no state during the request.
    let mut history = HistoryBuilder::prepared();
    history.add(untag("a"), success(202, 6));
    history.add(put("m2", &["a"]), success(201, 7));
    history.add(untag("a"), code(404, "MANIFEST_UNKNOWN"));
    history.assert_violation(
        "no state during the request matches the response; last state checked: the model returns 202",
    );
}

#[test]
fn concurrent_read_may_see_either_value() {
    for reply in [shows("m1", 5), shows("m2", 6)] {
        let mut history = HistoryBuilder::prepared();
        history.add_concurrent([(put("m2", &["a"]), success(201, 6)), (tag("a"), reply)]);
        assert_eq!(history.assert_consistent().exact, 1);
    }
    for reply in [absent("MANIFEST_UNKNOWN", 6), shows("m1", 5)] {
        let mut history = HistoryBuilder::prepared();
        history.add_concurrent([(untag("a"), success(202, 6)), (tag("a"), reply)]);
        assert_eq!(history.assert_consistent().writes, 6);
    }
}

#[test]
fn order_must_respect_real_time() {
    let mut history = HistoryBuilder::prepared();
    history.add(put("m2", &["a"]), success(201, 8));
    history.add(untag("b"), success(202, 7));
    history.assert_violation("revision 8 was observed before this write started");
    // A read sees a tag from a write that has not started yet.
    let mut history = HistoryBuilder::prepared();
    history.add(tag("new"), shows("m1", 6));
    history.add(put("m1", &["new"]), success(201, 6));
    history.assert_violation("at revision 6 the model returns 404");
    let mut history = HistoryBuilder::prepared();
    history.add(untag("a"), code(404, "MANIFEST_UNKNOWN"));
    history.add(untag("a"), success(202, 6));
    history.assert_violation("possible revisions: 5 to 5");
}

#[test]
fn detects_lost_or_duplicated_write() {
    let mut history = HistoryBuilder::prepared();
    history.add_concurrent([(untag("a"), success(202, 6)), (untag("a"), success(202, 7))]);
    history.assert_violation("before this write, the model returns 404, MANIFEST_UNKNOWN");
    let mut history = HistoryBuilder::prepared();
    history.add_concurrent([(untag("a"), success(202, 6)), (untag("a"), success(202, 6))]);
    history.assert_violation("2 writes claim this revision");
    let mut history = HistoryBuilder::prepared();
    history.add(put("m2", &["a"]), success(201, 6));
    history.add(read(ReadTarget::Manifest("m2".into())), absent("MANIFEST_UNKNOWN", 6));
    history.assert_violation("at revision 6 the model returns 200, m2");
}

#[test]
fn detects_resurrected_tag() {
    let mut history = HistoryBuilder::prepared();
    history.add(delete("m1"), success(202, 6));
    history.add(tag("b"), shows("m1", 7));
    history.assert_violation("at revision 7 the model returns 404");
    let mut history = HistoryBuilder::prepared();
    history.add(untag("a"), success(202, 6));
    history.add(page(9, None, 0), lists(&["a", "b"], false, 6));
    history.assert_violation("at revision 6 the model returns 200, [b]");
}

#[test]
fn detects_wrong_tag_list() {
    for tags in [&["a", "a", "b"][..], &["b", "a"], &["a"], &["a", "b", "c"]] {
        let mut history = HistoryBuilder::prepared();
        history.add(page(9, None, 0), lists(tags, false, 5));
        history.assert_violation("at revision 5 the model returns 200, [a b]");
    }
    let mut history = HistoryBuilder::prepared();
    history.add(page(2, None, 0), lists(&["a", "b"], true, 5));
    history.assert_violation("at revision 5 the model returns 200, [a b]");
}

#[test]
fn pages_must_be_contiguous() {
    let mut history = HistoryBuilder::prepared();
    history.add(page(1, None, 3), lists(&["a"], true, 5));
    history.add(put("m1", &["c"]), success(201, 6));
    history.add(page(1, Some("a"), 3), lists(&["b"], true, 6));
    history.add(page(1, Some("b"), 3), lists(&["c"], false, 6));
    assert_eq!(history.assert_consistent().listings, 1);
    // A page repeats the last entry of the previous page.
    let mut history = HistoryBuilder::prepared();
    history.add(page(1, None, 3), lists(&["a"], true, 5));
    history.add(page(1, Some("a"), 3), lists(&["a"], true, 5));
    history.assert_violation("at revision 5 the model returns 200, [b]");
    let mut history = HistoryBuilder::prepared();
    history.add(page(2, None, 3), lists(&["a", "b"], false, 5));
    history.add(page(2, Some("b"), 3), lists(&[], false, 5));
    history.assert_violation("the listing continues after its final page");
    // A page must not show an older state than the previous page.
    let mut history = HistoryBuilder::prepared();
    let second = |revision| lists(&["b"], false, revision);
    history.add_concurrent([(put("m1", &["0"]), success(201, 6)), (page(2, None, 3), lists(&["0", "a"], true, 6))]);
    history.events.push(Event { start: 11, ..history.events.last().expect("a page").clone() });
    let Outcome::Answered(response) = &mut history.events.last_mut().expect("a page").outcome else {
        panic!("answered")
    };
    let Reply(_, revision, detail) = second(5);
    (response.revision, response.detail) = (revision, detail);
    history.events.last_mut().expect("a page").request = page(2, Some("a"), 3);
    history.assert_violation("the page has an older revision than the previous page");
}

#[test]
fn blob_get_may_lag_but_is_monotonic() {
    let get = || read(ReadTarget::GetBlob("empty".into()));
    let mut history = HistoryBuilder::prepared();
    history.add(delete_blob("empty"), success(202, 6));
    history.add(get(), success(200, 5));
    assert_eq!(history.assert_consistent().exact, 1, "the region may not have applied the delete yet");
    history.add(read_as(ReadTarget::GetBlob("empty".into()), ReadConsistency::Strict), success(200, 5));
    history.assert_violation("stale read");

    let mut history = HistoryBuilder::prepared();
    history.add(delete_blob("empty"), success(202, 6));
    history.add(read(ReadTarget::HeadBlob("empty".into())), absent("BLOB_UNKNOWN", 6));
    history.add(get(), success(200, 6));
    history.assert_violation("at revision 6 the model returns 404, BLOB_UNKNOWN");

    let mut history = HistoryBuilder::prepared();
    history.add(delete_blob("empty"), success(202, 6));
    history.add(tag("a"), shows("m1", 6));
    history.add(get(), success(200, 5));
    history.assert_violation("stale read: revision 6");
}

#[test]
fn read_must_honor_min_revision() {
    let local = |min_revision| {
        let mut history = HistoryBuilder::prepared();
        let read = Read {
            repository: "app".into(),
            target: ReadTarget::Tag("a".into()),
            consistency: ReadConsistency::Local,
            min_revision,
        };
        history.add(put("m2", &["a"]), success(201, 6));
        history.add(Request::Read(read), shows("m1", 5));
        history
    };
    assert_eq!(local(None).assert_consistent().exact, 1);
    local(Some(6)).assert_violation("stale read: revision 6");
}

#[test]
fn negative_local_read_must_be_linearizable() {
    let list = |rows, tags: &[&str]| {
        let mut history = HistoryBuilder::prepared();
        history.add(untag("a"), success(202, 6));
        history.add(untag("b"), success(202, 7));
        history.add(put("m1", &["a"]), success(201, 8));
        let target = ReadTarget::Tags { rows: Some(rows), last: None, walk: 0 };
        history.add(read_as(target, ReadConsistency::Local), lists(tags, false, 7));
        history
    };
    list(9, &[]).assert_violation("stale read");
    assert_eq!(list(0, &[]).assert_consistent().exact, 1, "a page of size zero makes no claim");
    let mut history = HistoryBuilder::prepared();
    history.add(put("m2", &["c"]), success(201, 6));
    history.add(read_as(ReadTarget::Tag("c".into()), ReadConsistency::Local), absent("MANIFEST_UNKNOWN", 5));
    history.assert_violation("stale read");
}

#[test]
fn mount_result_must_match_links() {
    let mut history = HistoryBuilder::prepared();
    history.add(mount(Some("base"), "c1"), success(201, 6));
    history.assert_violation("before this write, the model returns 202");
    let mut history = HistoryBuilder::prepared();
    history.add(mount(Some("app"), "c1"), Reply(202, None, ResponseDetail::Nothing));
    history.assert_violation("the model returns 201");
    // The node may see the blob before a concurrent delete, but not after a completed one.
    let mut history = HistoryBuilder::prepared();
    history.add_concurrent([(delete_blob("empty"), success(202, 6)), (mount(None, "empty"), success(201, 7))]);
    assert_eq!(history.assert_consistent().writes, 7);
    let mut history = HistoryBuilder::prepared();
    history.add(delete_blob("empty"), success(202, 6));
    history.add(mount(None, "empty"), success(201, 7));
    history.assert_violation(
        "no state during the request matches the response; last state checked: the model returns 202",
    );
    // An acknowledged mount that created no link.
    let mut history = HistoryBuilder::prepared();
    history.add(delete_blob("empty"), success(202, 6));
    history.add(push("empty"), success(201, 7));
    history.add(mount(None, "empty"), success(201, 8));
    history.add(read(ReadTarget::HeadBlob("empty".into())), absent("BLOB_UNKNOWN", 8));
    history.assert_violation("at revision 8 the model returns 200");
}

#[test]
fn referenced_blob_cannot_be_deleted() {
    let mut history = HistoryBuilder::prepared();
    history.add(delete_blob("layer"), success(202, 6));
    history.assert_violation("before this write, the model returns 405, DENIED");
    let mut history = HistoryBuilder::prepared();
    history.add(delete_blob("c2"), code(405, "DENIED"));
    history.assert_violation("the model returns 202");
}

#[test]
fn rejection_must_list_exactly_the_missing_blobs() {
    let mut history = HistoryBuilder::prepared();
    history.add(delete("m1"), success(202, 6));
    history.add(delete_blob("c1"), success(202, 7));
    history.add(delete_blob("layer"), success(202, 8));
    let refused = |missing: &[&str]| (put("m1", &["a"]), Reply(400, None, ResponseDetail::Missing(names(missing))));
    history.add_concurrent([refused(&["c1", "layer"])]);
    assert_eq!(history.assert_consistent().between, 1);
    history.add_concurrent([refused(&["c1"])]);
    history.assert_violation("the model returns 400, missing [c1 layer]");
}

#[test]
fn detects_unexpected_status() {
    for (request, reply) in [
        (untag("a"), code(404, "NAME_UNKNOWN")),
        (put("m2", &["a"]), code(400, "MANIFEST_INVALID")),
        (push("c1"), code(404, "BLOB_UPLOAD_UNKNOWN")),
    ] {
        let mut history = HistoryBuilder::prepared();
        history.add(request, reply);
        history.assert_violation("no state during the request matches the response");
    }
    let referrers = read(ReadTarget::Referrers { subject: "m1".into(), artifact_type: None });
    for (request, reply) in [
        (tag("a"), Reply(403, Some(5), ResponseDetail::Code("DENIED".into()))),
        (tag("c"), absent("NAME_UNKNOWN", 5)),
        (referrers, absent("MANIFEST_UNKNOWN", 5)),
    ] {
        let mut history = HistoryBuilder::prepared();
        history.add(request, reply);
        history.assert_violation("at revision 5 the model returns");
    }
    let mut history = HistoryBuilder::prepared();
    history.add(put("m2", &["a"]), Reply(201, None, ResponseDetail::Nothing));
    history.assert_violation("reports no revision");
}

#[test]
fn unknown_write_may_apply_at_any_later_time() {
    let mut history = HistoryBuilder::prepared();
    history.add_unknown(put("m2", &["a"]));
    history.add(tag("a"), shows("m1", 5));
    assert_eq!(history.assert_consistent().assumed, 0);
    history.add(tag("a"), shows("m2", 6));
    assert_eq!(history.assert_consistent().assumed, 1);
    history.add(tag("a"), shows("m1", 7));
    // The last two reads cannot both be right.
    history.assert_violation("at revision 6 the model returns 200, m1");
}

#[test]
fn trailing_unknown_writes_are_tried_in_both_orders() {
    let mut history = HistoryBuilder::default();
    for (revision, blob) in (1..).zip(["c1", "c2", "layer"]) {
        history.add(push(blob), success(201, revision));
    }
    history.add(put("m1", &["a", "b"]), success(201, 4));
    history.add_unknown(untag("b"));
    history.add_unknown(put("m2", &["a", "b"]));
    // This put cannot have been applied, because its blob was never pushed.
    history.add_unknown(put("s1", &["a", "b"]));
    history.add(tag("b"), absent("MANIFEST_UNKNOWN", 9));
    history.add(tag("a"), shows("m2", 9));
    assert_eq!(history.assert_consistent().assumed, 2);
}

#[test]
fn a_short_page_is_explained_by_several_unknown_deletions() {
    let mut history = HistoryBuilder::prepared();
    history.add(put("m1", &["a", "b", "c", "d", "e"]), success(201, 6));
    history.add_unknown(untag("c"));
    history.add_unknown(untag("a"));
    // Either deletion by itself only produces a different wrong page.
    history.add(page(2, None, 1), lists(&["b", "d"], true, 9));
    assert_eq!(history.assert_consistent().assumed, 2);
}

/// When the manifest was validated, only the first of its three blobs existed.
#[test]
fn rejection_orders_unknown_push_before_concurrent_pushes() {
    let mut history = HistoryBuilder::default();
    history.add(push("empty"), success(201, 1));
    history.add_unknown(push("c1"));
    let missing = ResponseDetail::Missing(names(&["c2", "layer"]));
    history.add_during(history.clock, history.clock + 20, put("m3", &["a"]), Reply(400, None, missing));
    history.clock += 2;
    history.add(push("c2"), success(201, 4));
    history.add(push("layer"), success(201, 6));
    assert_eq!(history.assert_consistent().assumed, 1);
}

/// The condition was checked after the upload, and before the other put took the first tag.
#[test]
fn failed_condition_orders_unknown_push_before_concurrent_put() {
    let mut history = HistoryBuilder::default();
    history.add(push("c1"), success(201, 1));
    history.add(push("layer"), success(201, 2));
    history.add(put("m1", &["b"]), success(201, 3));
    history.add_unknown(push("c2"));
    let current = ResponseDetail::Current(Some("m1".into()));
    history.add(push("empty"), success(201, 4));
    history.add_concurrent([
        (put_if("m2", &["a", "b"], Condition::Absent), Reply(412, None, current)),
        (put("s1", &["a"]), success(201, 7)),
    ]);
    assert_eq!(history.assert_consistent().assumed, 1);
}

/// The session owner was unreachable. The receiving node confirmed the blob with a read, at the revision of another
/// write.
#[test]
fn upload_may_report_revision_of_later_write() {
    let mut history = HistoryBuilder::prepared();
    history.add_concurrent([(push("new"), success(201, 7)), (put("m2", &["a"]), success(201, 7))]);
    history.add(read(ReadTarget::HeadBlob("new".into())), success(200, 7));
    history.assert_consistent();
}

/// The read is the first response that needs the upload, but the refusal needs it earlier.
#[test]
fn unknown_upload_may_precede_a_refusal_that_ends_after_a_read() {
    let mut history = HistoryBuilder::default();
    history.add(push("c1"), success(201, 1));
    history.add_unknown(push("layer"));
    history.add_concurrent([
        (put("m3", &["a"]), Reply(400, None, ResponseDetail::Missing(names(&["c2"])))),
        (push("c2"), success(201, 5)),
        (read(ReadTarget::HeadBlob("layer".into())), Reply(200, Some(7), ResponseDetail::Nothing)),
    ]);
    history.assert_consistent();
}

/// Only the states between the deletion and the second upload explain the mount.
#[test]
fn unknown_deletion_may_precede_a_mount_that_overlaps_a_later_upload() {
    let mut history = HistoryBuilder::default();
    history.add(Request::PushBlob { repository: "base".into(), digest: "c1".into() }, success(201, 1));
    history.add_unknown(Request::DeleteBlob { repository: "base".into(), digest: "c1".into() });
    history.add_concurrent([
        (mount(None, "c1"), Reply(202, None, ResponseDetail::Nothing)),
        (push("c1"), success(201, 5)),
    ]);
    history.add(push("c2"), success(201, 9));
    history.assert_consistent();
}
