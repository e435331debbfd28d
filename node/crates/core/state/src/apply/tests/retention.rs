//! Tests quotas, retention and the removal log.

use domain::{Revision, Tag};

use super::fixture::{Fixture, digest, policy, put, repo, size, subject, tag};
use crate::command::{Command, ExpireRequest, ManifestChild, SetPolicy};
use crate::outcome::{InvalidCommand, QuotaResource, Refusal};
use crate::rows::{Quota, QuotaRow, RemovedItem, Retention, Usage};
use crate::view::invariants;
use crate::view::{RetentionCandidates, UntaggedManifest, scan_retention};

const HOUR: u64 = 3_600_000;

pub(super) fn quota(prefix: &str, quota: Quota) -> Command {
    Command::SetPolicy(SetPolicy { quota: Some(quota), ..policy(prefix) })
}

fn bytes(bytes: u64) -> Quota {
    Quota { bytes: Some(bytes), ..Quota::default() }
}

impl Fixture {
    pub(super) fn check_invariants(&self) {
        invariants::check(self.database.read().unwrap(), false);
    }

    pub(super) fn usage(&self, prefix: &str) -> Usage {
        let quotas = self.view().quotas().unwrap();
        quotas.into_iter().find(|(at, _)| at == prefix).expect("the prefix has a quota").1.used
    }

    pub(super) fn set_retention(&mut self, prefix: &str, retention: Retention) {
        self.run_ok(Command::SetPolicy(SetPolicy { retention: Some(retention), ..policy(prefix) }));
    }

    fn scan(&self, repository: &str) -> RetentionCandidates {
        scan_retention(|| Ok(self.view()), &repo(repository), 1_000).unwrap()
    }

    /// Runs one retention scan and applies its result, as the leader does.
    pub(super) fn expire(&mut self, repository: &str) {
        let RetentionCandidates { newest, tags, untagged } = self.scan(repository);
        let tags = tags.into_iter().map(|(tag, row)| (tag, row.revision)).collect();
        let untagged = untagged.into_iter().map(|manifest| manifest.digest).collect();
        self.run_ok(Command::Expire(ExpireRequest { repository: repo(repository), newest, tags, untagged }));
        self.check_invariants();
    }

    pub(super) fn tags_of(&self, repository: &str) -> Vec<String> {
        let tags = self.view().tags(&repo(repository), None, 1_000).unwrap();
        tags.into_iter().map(|(tag, _)| tag.to_string()).collect()
    }

    /// Pushes image `number` with one unique blob.
    pub(super) fn image(&mut self, repository: &str, number: u8, tags: &[&str]) {
        self.record(repository, number - 100, 1);
        self.put_ok(put(repository, number, &[number - 100], tags));
    }
}

#[test]
fn quota_counts_blob_per_repository_and_refuses_excess() {
    let mut fixture = Fixture::one_region();
    let limit = size(&digest(1)) + size(&digest(2));
    fixture.run_ok(quota("team", bytes(limit)));
    fixture.record("team/a", 1, 1);
    fixture.record("team/a", 1, 1);
    fixture.record("other", 3, 1);
    assert_eq!(fixture.usage("team").bytes, size(&digest(1)));
    let mount = |number| Command::MountBlob { from: None, to: repo("team/b"), digest: digest(number) };
    let refused = Refusal::QuotaExceeded {
        prefix: "team".to_owned(),
        resource: QuotaResource::Bytes,
        used: size(&digest(1)),
        requested: size(&digest(3)),
        allowed: limit,
    };
    assert_eq!(fixture.run_refused(mount(3)), refused, "blob 3 is one byte larger than blob 2");
    fixture.record("team/b", 2, 1);
    assert!(matches!(fixture.run_refused(mount(1)), Refusal::QuotaExceeded { .. }));
    let again = fixture.record_command("team/a", 1, 1, 77);
    fixture.run_ok(again);
    fixture.run_ok(Command::DeleteBlobEntry { repository: repo("team/a"), digest: digest(1) });
    fixture.run_ok(mount(1));
    assert_eq!(fixture.usage("team").bytes, limit);
    fixture.check_invariants();
}

#[test]
fn all_enclosing_quotas_apply() {
    let mut fixture = Fixture::one_region();
    let limits = |manifests, tags| Quota { manifests, tags, ..Quota::default() };
    fixture.run_ok(quota("", limits(Some(3), None)));
    fixture.run_ok(quota("team/app", limits(Some(100), Some(2))));
    fixture.put_ok(put("team/app", 101, &[], &["a", "b"]));
    let refused = |prefix: &str, resource, used, allowed| Refusal::QuotaExceeded {
        prefix: prefix.to_owned(),
        resource,
        used,
        requested: 1,
        allowed,
    };
    assert_eq!(fixture.put_refused(put("team/app", 102, &[], &["c"])), refused("team/app", QuotaResource::Tags, 2, 2));
    fixture.put_ok(put("team/app", 102, &[], &["b"]));
    fixture.put_ok(put("x", 103, &[], &["c"]));
    assert_eq!(fixture.put_refused(put("team/app", 104, &[], &["b"])), refused("", QuotaResource::Manifests, 3, 3));
    assert_eq!(fixture.usage(""), Usage { bytes: 30, manifests: 3, tags: 3, repositories: 2 });
    fixture.run_ok(Command::DeleteManifest { repository: repo("x"), digest: digest(103) });
    fixture.put_ok(put("team/app", 104, &[], &["b"]));
    fixture.run_ok(quota("", Quota::default()));
    fixture.put_ok(put("x", 103, &[], &["c"]));
    assert_eq!(fixture.view().quotas().unwrap().len(), 1);
    fixture.check_invariants();
}

/// The scan takes several commands, while content changes on both sides of the cursor.
#[test]
fn existing_usage_is_counted_incrementally() {
    let mut fixture = Fixture::one_region();
    for number in 0..1_500 {
        super::backfill::record(&mut fixture, number, 1);
    }
    fixture.record("a", 1, 1);
    fixture.image("z", 101, &["t"]);
    fixture.run_ok(quota("", Quota { bytes: Some(u64::MAX), manifests: Some(9), ..Quota::default() }));
    let cursor = |fixture: &Fixture| fixture.view().quotas().unwrap().remove(0).1.cursor;
    assert!(cursor(&fixture).is_some(), "the scan must take more than one command");
    fixture.check_invariants();
    fixture.run_ok(Command::DeleteBlobEntry { repository: repo("a"), digest: digest(1) });
    fixture.image("z", 102, &["t"]);
    super::backfill::record(&mut fixture, 2_000, 1);
    fixture.check_invariants();
    while cursor(&fixture).is_some() {
        fixture.run_ok(Command::CountUsage { prefix: String::new() });
        fixture.check_invariants();
    }
    assert_eq!((fixture.usage("").manifests, fixture.usage("").tags), (2, 1));
    let QuotaRow { allowed, used, cursor } = fixture.view().quotas().unwrap().remove(0).1;
    assert!(used.bytes > 1_500 && cursor.is_none() && allowed.manifests == Some(9));
}

#[test]
fn newest_and_matching_tags_are_kept() {
    let mut fixture = Fixture::one_region();
    for (number, tags) in (101..).zip([["v1"], ["a"], ["b"], ["c"], ["d"]]) {
        fixture.image("app", number, &tags);
    }
    // Signature tags follow their image and do not count among the newest tags.
    let signature = |number: u8| format!("sha256-{}.sig", domain::digest::encode_hex(digest(number).raw()));
    for (number, image) in [(110, 102), (111, 105)] {
        fixture.put_ok(put("app", number, &[], &[&signature(image)]));
    }
    fixture.set_retention("app", Retention { last: Some(2), matching: vec!["v*".to_owned()], ..Retention::default() });
    fixture.expire("app");
    assert_eq!(fixture.tags_of("app"), ["c", "d", &signature(102), &signature(105), "v1"]);
    fixture.run_ok(Command::DeleteManifest { repository: repo("app"), digest: digest(102) });
    fixture.expire("app");
    assert!(fixture.tags_of("app").contains(&signature(102)), "a signature may be pushed before its image");
    fixture.image("app", 106, &["e"]);
    fixture.image("app", 107, &["f"]);
    fixture.expire("app");
    assert_eq!(
        fixture.tags_of("app"),
        ["e", "f", &signature(105), "v1"],
        "an untagged image still keeps its signature"
    );
    let report = fixture.view().removals(None, 10).unwrap();
    let removed: Vec<RemovedItem> = report.into_iter().rev().flat_map(|removal| removal.removed).collect();
    let tags: Vec<RemovedItem> =
        [("a", 102), ("b", 103)].map(|(name, number)| RemovedItem::Tag(repo("app"), tag(name), digest(number))).into();
    assert_eq!(removed[..2], tags);
    assert_eq!(removed.len(), 5);
}

#[test]
fn candidates_are_rechecked_at_apply_time() {
    let mut fixture = Fixture::one_region();
    for (number, name) in (101..).zip(["a", "b", "c"]) {
        fixture.image("app", number, &[name]);
    }
    fixture.set_retention("app", Retention { last: Some(1), ..Retention::default() });
    let revision =
        |fixture: &Fixture, name: &str| fixture.view().tag(&repo("app"), &tag(name)).unwrap().unwrap().revision;
    let expire_command = |newest: &[&str], tags: &[(&str, Revision)]| {
        Command::Expire(ExpireRequest {
            repository: repo("app"),
            newest: newest.iter().map(|name| tag(name)).collect(),
            tags: tags.iter().map(|(name, revision)| (tag(name), *revision)).collect::<Vec<(Tag, Revision)>>(),
            untagged: vec![],
        })
    };
    let (a, b) = (revision(&fixture, "a"), revision(&fixture, "b"));
    // Without `c`, nothing shows that `b` is not the newest tag.
    fixture.run_ok(Command::DeleteTag { repository: repo("app"), tag: tag("c"), precondition: None });
    fixture.run_ok(expire_command(&["c"], &[("b", b)]));
    fixture.image("app", 104, &["a"]);
    fixture.run_ok(expire_command(&["b", "a"], &[("a", a)]));
    assert_eq!(fixture.tags_of("app"), ["a", "b"], "`a` was pushed again after the scan");
    fixture.run_ok(Command::SetPolicy(SetPolicy { immutable_tags: Some(vec!["b".to_owned()]), ..policy("app") }));
    fixture.expire("app");
    assert_eq!(fixture.tags_of("app"), ["a", "b"], "an immutable tag stays");
}

#[test]
#[ignore = "runs by area"]
fn tag_never_expires_early() {
    let mut fixture = Fixture::one_region();
    fixture.image("app", 101, &["old"]);
    fixture.set_retention("app", Retention { pushed_ms: Some(10 * HOUR), ..Retention::default() });
    let mut deleted_after_ms = 0;
    while fixture.tags_of("app").contains(&"old".to_owned()) {
        fixture.advance_time(HOUR / 4);
        deleted_after_ms += HOUR / 4;
        fixture.expire("app");
    }
    assert!((10 * HOUR..11 * HOUR).contains(&deleted_after_ms), "{deleted_after_ms}");
    // The number of age samples grows only logarithmically.
    fixture.advance_time(400 * HOUR);
    let ages = fixture.database.read().unwrap().scan_prefix(crate::table::TABLE, &[0x08]).unwrap().count();
    assert!(ages < 700, "{ages}");
}

#[test]
fn recent_pull_keeps_tag() {
    let mut fixture = Fixture::one_region();
    for (number, name) in [(101, "used"), (102, "unused")] {
        fixture.image("app", number, &[name]);
    }
    fixture.advance_time(5 * HOUR);
    let pulled = |number| Command::RecordPulls { manifests: vec![(repo("app"), digest(number))] };
    fixture.run_ok(pulled(101));
    assert_eq!(fixture.view().pulled_at(&repo("app"), &digest(101)).unwrap(), None, "no policy tracks pulls");
    fixture.set_retention("app", Retention { pulled_ms: Some(2 * HOUR), ..Retention::default() });
    fixture.expire("app");
    assert_eq!(fixture.tags_of("app").len(), 2, "pulls have not been tracked for long enough");
    fixture.advance_time(HOUR);
    fixture.run_ok(pulled(101));
    fixture.advance_time(HOUR + HOUR / 2);
    fixture.expire("app");
    assert_eq!(fixture.tags_of("app"), ["used"]);
    fixture.advance_time(HOUR);
    fixture.expire("app");
    assert_eq!(fixture.tags_of("app"), [""; 0]);
}

#[test]
fn untagged_manifest_expires_with_children_and_referrers() {
    let mut fixture = Fixture::one_region();
    let index = |number: u8, children: &[u8], tags: &[&str]| {
        let mut put = put("app", number, &[], tags);
        let child = |number: &u8| ManifestChild { may_be_manifest: true, ..super::fixture::child(*number) };
        put.children = children.iter().map(child).collect();
        put
    };
    for number in [101, 102, 103] {
        fixture.image("app", number, &[]);
    }
    fixture.put_ok(index(110, &[101, 102], &["latest"]));
    let mut signed = put("app", 111, &[], &[]);
    signed.subject = subject(110);
    fixture.put_ok(signed);
    fixture.set_retention("app", Retention { untagged_ms: Some(2 * HOUR), ..Retention::default() });
    fixture.expire("app");
    let stored_manifests = |fixture: &Fixture| -> Vec<u8> {
        let all = fixture.view().manifests(&repo("app"), None, 99).unwrap();
        all.iter().map(|digest| digest.raw()[0]).collect()
    };
    assert_eq!(fixture.scan("app").untagged, [], "every manifest is referenced or already marked");
    fixture.advance_time(3 * HOUR);
    assert_eq!(
        fixture.scan("app").untagged,
        [UntaggedManifest { digest: digest(103), since_ms: Some(0), is_expired: true }]
    );
    fixture.expire("app");
    assert_eq!(stored_manifests(&fixture), [101, 102, 110, 111]);
    // Moving the tag leaves the first index unreferenced.
    fixture.put_ok(index(112, &[102], &["latest"]));
    fixture.expire("app");
    fixture.advance_time(HOUR);
    fixture.expire("app");
    assert_eq!(stored_manifests(&fixture), [101, 102, 110, 111, 112]);
    // An age counts from the next tick that is still recorded.
    fixture.advance_time(HOUR + 180_000);
    fixture.expire("app");
    assert_eq!(
        stored_manifests(&fixture),
        [101, 102, 111, 112],
        "the child and referrer inherit the index's mark and expire in the next scan"
    );
    fixture.expire("app");
    assert_eq!(stored_manifests(&fixture), [102, 112]);
}

/// A mark from an earlier untagged period must not shorten a later one.
#[test]
fn untagged_period_restarts_when_tag_is_removed() {
    let mut fixture = Fixture::one_region();
    fixture.image("app", 101, &[]);
    fixture.set_retention("app", Retention { untagged_ms: Some(2 * HOUR), ..Retention::default() });
    fixture.expire("app");
    fixture.advance_time(HOUR);
    fixture.put_ok(put("app", 101, &[1], &["t"]));
    fixture.advance_time(5 * HOUR);
    fixture.run_ok(Command::DeleteTag { repository: repo("app"), tag: tag("t"), precondition: None });
    fixture.expire("app");
    fixture.expire("app");
    assert!(fixture.view().manifest(&repo("app"), &digest(101)).unwrap().is_some());
}

#[test]
fn invalid_retention_policy_is_refused() {
    let mut fixture = Fixture::one_region();
    let set = |retention| Command::SetPolicy(SetPolicy { retention: Some(retention), ..policy("") });
    for retention in [
        Retention { last: Some(0), ..Retention::default() },
        Retention { untagged_ms: Some(0), ..Retention::default() },
    ] {
        assert_eq!(fixture.run_refused(set(retention)), InvalidCommand::ZeroRetention.into());
    }
    let glob = Retention { matching: vec!["[v]".to_owned()], ..Retention::default() };
    assert_eq!(fixture.run_refused(set(glob)), InvalidCommand::Glob { position: 1 }.into());
    assert!(matches!(
        fixture.run_refused(set(Retention { last: Some(1_001), ..Retention::default() })),
        Refusal::Invalid(InvalidCommand::TooMany { .. })
    ));
}

#[test]
fn gc_writes_removal_log() {
    let mut fixture = Fixture::one_region();
    fixture.set_grace(HOUR);
    fixture.record("app", 1, 1);
    fixture.advance_time(2 * HOUR);
    let candidates = fixture.view().gc_candidates(HOUR, 9).unwrap();
    fixture.run_ok(Command::CollectGarbage { blob_entries: candidates.blob_entries, blobs: candidates.blobs });
    let report = fixture.view().removals(None, 9).unwrap();
    assert_eq!(report.len(), 1);
    assert_eq!(
        report[0].removed,
        [RemovedItem::BlobEntry(repo("app"), digest(1)), RemovedItem::Blob(digest(1), size(&digest(1)))]
    );
    assert_eq!(fixture.view().removals(Some(report[0].revision), 9).unwrap(), []);
}
