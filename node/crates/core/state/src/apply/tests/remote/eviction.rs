//! Tests of eviction. A blob has about 1,000 bytes, and a manifest 10.

use super::{add_upstream, cache, index, with_cache};
use crate::apply::tests::blocks::{block, unblock};
use crate::apply::tests::fixture::{Fixture, digest, policy, put, repo, store_id, subject, tag};
use crate::command::{Command, Eviction, PutManifest, RemoteChange, SetPolicy};
use crate::rows::{EvictionLimits, Quota, Retention, Upstream};

fn set_limits(fixture: &mut Fixture, size_bytes: Option<u64>, unused_ms: Option<u64>) {
    let row = Upstream {
        limits: EvictionLimits { size_bytes, unused_ms },
        ..fixture.view().upstream("hub").unwrap().unwrap()
    };
    fixture.change(RemoteChange::SetUpstream(Box::new(row))).unwrap();
}

fn plan(fixture: &Fixture) -> Vec<Eviction> {
    let view = fixture.view();
    view.eviction_rules().unwrap().iter().flat_map(|rule| view.plan_eviction(rule).unwrap()).collect()
}

fn execute(fixture: &mut Fixture, plan: Vec<Eviction>) {
    plan.into_iter().for_each(|eviction| fixture.change(RemoteChange::Evict(Box::new(eviction))).unwrap());
}

fn evict(fixture: &mut Fixture) {
    execute(fixture, plan(fixture));
    assert_eq!(plan(fixture), [], "one plan must satisfy the limits");
}

fn shrink_to(fixture: &mut Fixture, bytes: u64) -> Vec<u8> {
    set_limits(fixture, Some(bytes), None);
    evict(fixture);
    fixture.manifest_numbers("hub/a")
}

/// Reports pulls as a node does. Returns false if no log entry was needed.
fn pull(fixture: &mut Fixture, numbers: &[u8]) -> bool {
    let pulls = numbers.iter().map(|number| (repo("hub/a"), digest(*number))).collect();
    let manifests = fixture.view().pulls_to_report(pulls).unwrap();
    (!manifests.is_empty()).then(|| fixture.run_ok(Command::RecordPulls { manifests })).is_some()
}

#[test]
fn cached_images_need_no_backup() {
    let mut fixture = three_images();
    let needs = |fixture: &Fixture| {
        let view = fixture.view();
        let mut blobs = Vec::new();
        view.visit_blobs_to_back_up(domain::RegionId(1), &mut |digest, _| blobs.push(digest)).unwrap();
        (view.has_images_outside_caches().unwrap(), blobs)
    };
    assert_eq!(needs(&fixture), (false, vec![]));
    fixture.store_as(None, put("team/app", 110, &[9], &["v1"])).unwrap();
    assert_eq!(needs(&fixture), (true, vec![digest(9)]));
}

/// Untagged images 101 to 103, each with its own layer and the shared layer 9.
fn three_images() -> Fixture {
    let mut fixture = with_cache();
    (1..=3).for_each(|number| fixture.store_cached(put("hub/a", 100 + number, &[number, 9], &[])));
    fixture
}

#[test]
fn least_recently_pulled_image_goes_first() {
    let mut fixture = three_images();
    pull(&mut fixture, &[103, 101]);
    assert_eq!(
        [4_500, 3_500, 2_500].map(|bytes| shrink_to(&mut fixture, bytes)),
        [vec![101, 102, 103], vec![101, 103], vec![101]]
    );
}

#[test]
fn eviction_frees_only_unshared_layers_and_skips_the_trash() {
    let mut fixture = three_images();
    fixture.run_ok(Command::SetPolicy(SetPolicy { trash_ms: Some(60_000), ..policy("") }));
    fixture.store_as(None, put("team", 100, &[2], &["v1"])).unwrap();
    shrink_to(&mut fixture, 2_500);
    assert_eq!(fixture.blob_numbers(), [2, 3, 9]);
    assert!(fixture.view().condemned(store_id(1), 99).unwrap().iter().any(|replica| replica.digest == digest(1)));
    let usage = fixture.view().cache_usage("hub").unwrap();
    assert_eq!((usage.bytes, usage.evicted_manifests, usage.evicted_bytes), (2_022, 2, 1_021));
}

#[test]
fn limit_spans_repositories_and_removes_empty_ones() {
    let mut fixture = three_images();
    fixture.store_cached(put("hub/b", 104, &[9], &["v1"]));
    assert_eq!(shrink_to(&mut fixture, 4_500).len(), 3, "the shared layer counts once");
    shrink_to(&mut fixture, 1_500);
    assert_eq!(fixture.view().repositories(None, 9).unwrap(), [repo("hub/b")]);
}

#[test]
fn signatures_and_referrers_share_the_fate_of_their_image() {
    let mut fixture = three_images();
    for image in [101, 102] {
        fixture.store_cached(put("hub/a", image + 10, &[], &[&format!("{}.sig", digest(image)).replace(':', "-")]));
        fixture.store_cached(PutManifest { subject: subject(image), ..put("hub/a", image + 20, &[], &[]) });
    }
    pull(&mut fixture, &[103, 112, 101]);
    assert_eq!(shrink_to(&mut fixture, 2_500), [101, 111, 121]);
}

#[test]
fn index_keeps_its_platforms() {
    let mut fixture = three_images();
    fixture.store_cached(index("hub/a", 110, &[101, 102, 109], &["v1"]));
    assert_eq!(shrink_to(&mut fixture, 2_500), [101, 102, 110]);
}

#[test]
fn platform_that_is_pulled_by_digest_outlives_its_index() {
    let mut fixture = three_images();
    fixture.store_cached(index("hub/a", 110, &[101, 102], &["v1"]));
    pull(&mut fixture, &[101, 103]);
    assert_eq!(shrink_to(&mut fixture, 3_500), [101, 103]);
}

#[test]
fn newest_image_stays_with_its_index_even_above_the_limit() {
    let mut fixture = three_images();
    fixture.store_cached(index("hub/a", 110, &[101], &["v1"]));
    pull(&mut fixture, &[110, 101]);
    assert_eq!(shrink_to(&mut fixture, 1), [101, 110]);
}

#[test]
fn blobs_without_a_manifest_go_before_images() {
    let mut fixture = three_images();
    fixture.write_as(Some(&cache()), fixture.record_command("hub/a", 5, 1, 500)).unwrap();
    shrink_to(&mut fixture, 4_500);
    assert_eq!(fixture.blob_numbers(), [1, 2, 3, 9]);
}

#[test]
fn unused_images_expire() {
    let mut fixture = three_images();
    set_limits(&mut fixture, None, Some(600_000));
    fixture.advance_time(540_000);
    assert_eq!(plan(&fixture), []);
    pull(&mut fixture, &[103]);
    for expected in [vec![103], vec![]] {
        fixture.advance_time(420_000);
        evict(&mut fixture);
        assert_eq!(fixture.manifest_numbers("hub/a"), expected);
    }
}

#[test]
fn pull_after_the_plan_saves_the_image_and_its_parts() {
    let mut fixture = three_images();
    fixture.store_cached(index("hub/a", 110, &[101], &["v1"]));
    fixture.store_cached(PutManifest { subject: subject(110), ..put("hub/a", 120, &[], &[]) });
    pull(&mut fixture, &[103]);
    set_limits(&mut fixture, Some(1), None);
    let outdated = plan(&fixture);
    pull(&mut fixture, &[110]);
    execute(&mut fixture, outdated);
    assert_eq!(fixture.manifest_numbers("hub/a"), [101, 103, 110, 120]);
}

#[test]
fn raised_limit_cancels_the_plan() {
    let mut fixture = three_images();
    set_limits(&mut fixture, Some(1), None);
    let outdated = plan(&fixture);
    set_limits(&mut fixture, Some(9_000), None);
    execute(&mut fixture, outdated);
    assert_eq!(fixture.manifest_numbers("hub/a"), [101, 102, 103]);
}

#[test]
fn pulls_that_keep_the_order_need_no_log_entry() {
    let mut fixture = three_images();
    let pulls: [&[u8]; 5] = [&[103], &[102, 103], &[103, 102], &[101], &[101]];
    assert_eq!(pulls.map(|numbers| pull(&mut fixture, numbers)), [false, false, true, true, false]);
}

fn size_policy(bytes: u64) -> SetPolicy {
    let retention = Retention { size_bytes: Some(bytes), matching: vec!["keep".into()], ..Retention::default() };
    SetPolicy { retention: Some(retention), immutable_tags: Some(vec!["release".into()]), ..policy("") }
}

#[test]
fn size_in_retention_evicts_older_pushes_except_protected_tags() {
    let mut fixture = Fixture::initialized_at(12);
    fixture.open(1, 1, 1);
    for (number, name) in [(5, "keep"), (4, "release"), (3, "a"), (2, "b"), (1, "c")] {
        fixture.store_as(None, put("team", 100 + number, &[number], &[name])).unwrap();
    }
    fixture.run_ok(Command::RaiseFormat { level: 13 });
    fixture.run_ok(Command::SetPolicy(size_policy(4_500)));
    evict(&mut fixture);
    assert_eq!(fixture.manifest_numbers("team"), [101, 102, 104, 105]);
    assert_eq!(fixture.view().gc_candidates(1, 9).unwrap().blob_entries, [(repo("team"), digest(3))]);
}

#[test]
fn cached_images_do_not_displace_pushed_ones() {
    let mut fixture = with_cache();
    fixture.run_ok(Command::SetPolicy(size_policy(1_500)));
    fixture.store_as(None, put("team", 100, &[5], &["v1"])).unwrap();
    fixture.store_cached(put("hub/a", 101, &[1], &["v1"]));
    assert_eq!(plan(&fixture), []);
}

#[test]
fn cache_inherits_no_retention() {
    let mut fixture = with_cache();
    fixture.store_cached(put("hub/a", 101, &[1], &["v1"]));
    fixture.store_cached(put("hub/a", 102, &[2], &["v2"]));
    for (prefix, remaining) in [("", 2), ("hub", 1)] {
        fixture.set_retention(prefix, Retention { last: Some(1), ..Retention::default() });
        fixture.expire("hub/a");
        assert_eq!(fixture.tags_of("hub/a").len(), remaining);
    }
}

#[test]
fn cache_counts_for_a_quota_above_it_only_without_its_upstream() {
    let mut fixture = Fixture::initialized_at(13);
    fixture.open(1, 1, 1);
    fixture.change(add_upstream("hub", "hub")).unwrap();
    let quota = Some(Quota { bytes: Some(1_500), ..Quota::default() });
    fixture.run_ok(Command::SetPolicy(SetPolicy { quota, ..policy("") }));
    fixture.store_cached(put("hub/a", 101, &[1], &["v1"]));
    fixture.run_ok(Command::RaiseFormat { level: 14 });
    fixture.store_cached(put("hub/a", 102, &[2], &["v2"]));
    fixture.store_as(None, put("team", 100, &[5], &["v1"])).unwrap();
    assert_eq!(fixture.usage("").manifests, 1);
    fixture.change(RemoteChange::RemoveUpstream { name: "hub".into(), purge: false }).unwrap();
    assert_eq!(fixture.usage("").manifests, 3);
    fixture.change(add_upstream("hub", "hub")).unwrap();
    assert_eq!(fixture.usage("").manifests, 1);
}

#[test]
fn images_of_a_removed_upstream_do_not_displace_pushed_ones() {
    for purge in [false, true] {
        let mut fixture = with_cache();
        fixture.run_ok(Command::SetPolicy(size_policy(2_500)));
        fixture.store_as(None, put("team", 100, &[98], &["v1"])).unwrap();
        fixture.store_as(None, put("team", 101, &[99], &["v2"])).unwrap();
        // So many tags take several steps to purge.
        for number in 2..12 {
            let tags = (0..30).map(|at| tag(&format!("t{number}-{at}"))).collect();
            fixture.store_cached(PutManifest { tags, ..put("hub/a", 100 + number, &[number], &[]) });
        }
        fixture.change(RemoteChange::RemoveUpstream { name: "hub".into(), purge }).unwrap();
        assert!(!fixture.manifest_numbers("hub/a").is_empty());
        assert!(plan(&fixture).iter().all(|eviction| eviction.repository == repo("hub/a")));
    }
}

#[test]
fn full_disk_shrinks_a_cache_only_if_that_helps() {
    let mut fixture = three_images();
    for (bytes_min, remaining) in [(99_000, vec![101, 102, 103]), (0, vec![102, 103])] {
        let plan = fixture.view().plan_cache_shrinking(domain::RegionId(1), bytes_min, bytes_min + 500).unwrap();
        execute(&mut fixture, plan);
        assert_eq!(fixture.manifest_numbers("hub/a"), remaining);
    }
}

#[test]
fn blocked_image_is_not_evicted() {
    let mut fixture = three_images();
    set_limits(&mut fixture, Some(2_500), None);
    let earlier = plan(&fixture);
    fixture.run_ok(block(101));
    execute(&mut fixture, earlier);
    // The image that was used last always stays.
    assert_eq!(shrink_to(&mut fixture, 1), [101, 103]);
    fixture.run_ok(unblock(101));
    assert_eq!(shrink_to(&mut fixture, 1), [103]);
}
