//! Tests that scans read a bounded number of rows, and make progress under steady writes.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use domain::{Digest, Durability, MemberId, Reference, RegionId, ReplicaId, Revision};
use kv::database::{CommitMode, Database};

use super::access::{grant, password_user, robot, run_as};
use super::backfill::{numbered_digest, record};
use super::fixture::{Fixture, digest, policy, put, repo, tag};
use super::gates::{set_gate, set_signer};
use super::teams::{group, remove};
use crate::command::{
    AuthChange, Command, IdentityChange, ManifestChild, PutManifest, ReplicaRef, SetPolicy, TeamChange, TrashChange,
};
use crate::rows::{Gate, Placement, Retention, TeamPolicy, TrashAction};
use crate::view::{Freshness, RetentionScan, View};
use crate::{Outcome, Resource};

const A: MemberId = MemberId(1);
const HOUR: u64 = 3_600_000;
const LAYERS: [u8; 8] = [1, 2, 3, 4, 5, 6, 7, 8];

/// Counts the rows that its views read.
struct Counter {
    database: Database,
    revision: Revision,
    rows: Arc<AtomicUsize>,
}

impl Counter {
    fn new(fixture: &Fixture) -> Counter {
        let rows = Arc::new(AtomicUsize::new(0));
        let shared = Arc::clone(&rows);
        let database = fixture.database.with_progress_hook(move || {
            shared.fetch_add(1, Ordering::Relaxed);
        });
        Counter { database, revision: Revision(fixture.index), rows }
    }

    fn view(&self) -> View {
        View::new(self.database.read().unwrap(), self.revision, Freshness::Local)
    }

    /// The rows read since the last call.
    fn take(&self) -> usize {
        self.rows.swap(0, Ordering::Relaxed)
    }
}

/// Repository `r` with the tags `t100` to `t199`, whose images share eight layers.
fn hundred_images() -> Fixture {
    let mut fixture = Fixture::one_region();
    LAYERS.into_iter().for_each(|layer| fixture.record("r", layer, 1));
    for number in 100..200 {
        fixture.put_ok(put("r", number, &LAYERS, &[format!("t{number}").as_str()]));
    }
    fixture
}

#[test]
fn listing_children_skips_the_further_references_of_shared_layers() {
    let fixture = hundred_images();
    let counter = Counter::new(&fixture);
    let first = counter.view().distinct_children(None, 3).unwrap();
    let rest = counter.view().distinct_children(first.last(), 100).unwrap();
    let digests = Vec::from_iter(first.iter().chain(&rest).map(|(_, child)| child.digest));
    assert_eq!(digests, LAYERS.map(digest));
    assert!(counter.take() < 30, "there are 800 references");
}

#[test]
fn retention_scan_resumes_and_reads_one_window_at_a_time() {
    let mut fixture = hundred_images();
    fixture.set_retention("r", Retention { last: Some(5), untagged_ms: Some(HOUR), ..Retention::default() });
    let counter = Counter::new(&fixture);
    let mut scan = RetentionScan::start(|| Ok(counter.view()), &repo("r"), usize::MAX).unwrap();
    let mut expired = Vec::new();
    for _ in 0..11 {
        assert!(scan.has_more());
        counter.take();
        let window = scan.advance(|| Ok(counter.view()), 10, usize::MAX).unwrap();
        assert!(counter.take() < 200, "the whole repository takes more than 500 rows");
        expired.extend(window.tags.into_iter().map(|(tag, _)| tag));
    }
    assert!(!scan.has_more());
    assert_eq!(expired, Vec::from_iter((100..195).map(|number| tag(&format!("t{number}")))));
}

#[test]
fn forecast_stops_reading_when_its_time_is_up() {
    let mut fixture = Fixture::one_region();
    for number in 0..20 {
        fixture.image(&format!("r/{number}"), 101, &["v1"]);
    }
    fixture.set_retention("r", Retention { pushed_ms: Some(HOUR), ..Retention::default() });
    let counter = Counter::new(&fixture);
    assert!(counter.view().forecast_deletions("r", 99, &|| true).unwrap().is_complete);
    let all_rows = counter.take();
    let checks = Cell::new(0);
    let has_time = || checks.replace(checks.get() + 1) < 3;
    assert!(!counter.view().forecast_deletions("r", 99, &has_time).unwrap().is_complete);
    assert!(counter.take() < all_rows / 3);
}

#[test]
fn prefix_within_its_size_limit_is_measured_without_reading_references() {
    let mut fixture = hundred_images();
    fixture.set_retention("r", Retention { size_bytes: Some(1 << 30), ..Retention::default() });
    let rule = fixture.view().eviction_rules().unwrap().remove(0);
    let counter = Counter::new(&fixture);
    assert!(counter.view().plan_eviction(&rule).unwrap().is_empty());
    assert!(counter.take() < 250, "there are 800 references");
}

/// The deleted repository `r`, with 12 manifests and 1,200 tags.
fn large_deleted_repository() -> Fixture {
    let mut fixture = Fixture::one_region();
    fixture.run_ok(Command::SetPolicy(SetPolicy { trash_ms: Some(HOUR), ..policy("r") }));
    fixture.record("r", 1, 1);
    for image in 100..112 {
        let tags = (0..100).map(|number| tag(&format!("t{image}-{number}"))).collect();
        fixture.put_ok(PutManifest { tags, ..put("r", image, &[1], &[]) });
    }
    let delete = TrashChange::Repository { action: TrashAction::Delete, repository: repo("r"), since: None };
    fixture.run_ok(Command::Trash(delete));
    (0..5).for_each(|_| fixture.run_ok(Command::Trash(TrashChange::Advance(repo("r")))));
    fixture
}

#[test]
fn trial_of_a_restore_stops_when_its_time_is_up() {
    let fixture = large_deleted_repository();
    let restore = TrashChange::Repository { action: TrashAction::Restore, repository: repo("r"), since: None };
    let commands = [Command::Trash(restore)];
    let restored = |has_time: bool| {
        let trial = fixture.view().try_commands(0, &commands, &|| has_time).unwrap().unwrap();
        (trial.is_complete, trial.after.repository(&repo("r")).unwrap().unwrap().tags)
    };
    assert_eq!(restored(true), (true, 1_200));
    assert!(matches!(restored(false), (false, 1..=400)), "{:?}", restored(false));
}

#[test]
fn preview_of_a_very_large_restore_only_counts_its_entries() {
    let fixture = large_deleted_repository();
    let counter = Counter::new(&fixture);
    let report = counter.view().preview_trash_job(TrashAction::Restore, &repo("r"), None).unwrap().unwrap();
    assert_eq!((report.manifests, report.tags.count), (12, 1_200));
    assert!(counter.take() < 1_300);
}

fn replicate(fixture: &mut Fixture, numbers: impl IntoIterator<Item = u32>) {
    let replica = |number| ReplicaRef { digest: numbered_digest(number), replica: ReplicaId([7; 16]) };
    let replicas = numbers.into_iter().map(replica).collect();
    fixture.run_ok(Command::ReplicasStored { claim: fixture.claim(2), replicas });
}

/// `None` once the decommission of region `a` has ended.
fn cursor(fixture: &Fixture) -> Option<Digest> {
    fixture.view().member(A).unwrap()?.decommission?.next
}

fn step(fixture: &mut Fixture, blobs: u32) {
    let from = cursor(fixture);
    fixture.run_ok(Command::AdvanceDecommission { member: A, from, blobs, unreachable: Vec::new() });
}

/// Regions `a` and `b` have blobs 100 to 599. When the cursor has reached 500, `a` alone receives blob 1.
fn leaving_with_new_blob() -> Fixture {
    let mut fixture = Fixture::three_regions();
    (100..600).for_each(|number| record(&mut fixture, number, 1));
    replicate(&mut fixture, 100..600);
    fixture.run_ok(Command::RemoveMember { member: A, force: false });
    step(&mut fixture, 400);
    record(&mut fixture, 1, 1);
    fixture
}

#[test]
fn push_to_a_leaving_region_does_not_rewind_a_long_scan_but_delays_its_end() {
    let mut fixture = leaving_with_new_blob();
    assert_eq!(cursor(&fixture), Some(numbered_digest(500)));
    step(&mut fixture, 400);
    step(&mut fixture, 400);
    fixture.check_invariants();
    assert_eq!(cursor(&fixture), Some(numbered_digest(599)), "the new blob has only one replica");
    assert_eq!(fixture.view().decommission_blocker(A, &[]).unwrap(), Some(numbered_digest(1)));
    replicate(&mut fixture, [1]);
    assert_eq!(fixture.view().decommission_blocker(A, &[]).unwrap(), None);
    step(&mut fixture, 400);
    assert!(!fixture.view().store(super::fixture::store_id(1)).unwrap().unwrap().open);
}

#[test]
fn cancelled_decommission_forgets_its_deferred_blobs() {
    let mut fixture = leaving_with_new_blob();
    fixture.run_ok(Command::CancelDecommission { member: A });
    fixture.check_invariants();
}

/// The rows that changes of one team's access read, with their dry runs and the snapshots after them.
fn rows_read_beside(other_teams: usize) -> usize {
    let mut fixture = Fixture::one_region();
    fixture.run_ok(Command::Auth(AuthChange::RequireLogin(true)));
    for team in (0..other_teams).map(|number| format!("pay{number}")).chain(["pay".to_owned()]) {
        fixture.run_ok(password_user(&team));
        fixture.run_ok(grant(&team, &team, "admin", &[]));
        fixture.run_ok(group(&format!("{team}/all"), &[&team]));
        assert_eq!(run_as(&mut fixture, &team, grant(&team, "guest", "pull", &[])), Outcome::Done);
    }
    // Neither a flush nor a durable commit may drop the snapshot.
    fixture.database.flush().commit(CommitMode::Visible).unwrap();
    crate::Batch::begin(&fixture.database).unwrap().commit(CommitMode::Durable).unwrap();
    let counter = Counter::new(&fixture);
    fixture.database = counter.database.clone();
    let set_group = IdentityChange::SetGroup {
        group: "dev".to_owned(),
        replace: true,
        add: ["ada".to_owned()].into(),
        remove: [].into(),
    };
    assert_eq!(run_as(&mut fixture, "pay", grant("pay/eu", "ada", "pull", &[])), Outcome::Done);
    for command in [
        password_user("ada"),
        robot("pay/ci"),
        grant("pay", "ada", "push", &[]),
        group("pay/eu", &["ada"]),
        Command::Auth(AuthChange::Identity(set_group)),
        group("pay/eu", &[]),
        remove("ada"),
    ] {
        let proposal = fixture.proposal(command);
        assert_eq!(fixture.view().dry_run(&proposal).unwrap(), Outcome::Done);
        assert_eq!(fixture.propose(&proposal).outcome, Outcome::Done);
        fixture.view().access().unwrap();
        fixture.view().resource_version(&Resource::Group("dev".to_owned())).unwrap();
    }
    counter.take()
}

#[test]
fn access_changes_read_no_rows_of_other_teams() {
    let [few, many] = [50, 150].map(rows_read_beside);
    assert!(many < few + 50, "{few} rows grew to {many}; a single scan would add 100");
}

fn policy_commands(prefix: &str) -> [Command; 2] {
    let operators = SetPolicy {
        durability: Some(Durability::All),
        placement: Some(Placement::Regions([RegionId(1)].into())),
        strict_residency: Some(true),
        retention: Some(Retention { last: Some(3), ..Retention::default() }),
        ..policy(prefix)
    };
    let team = TeamPolicy { immutable_tags: vec!["v*".to_owned()], ..TeamPolicy::default() };
    [Command::SetPolicy(operators), Command::Team(TeamChange::SetPolicy { prefix: prefix.to_owned(), policy: team })]
}

/// The rows that new policies read, with the zones after them and their forecasts.
fn rows_read_beside_policies(others: usize) -> usize {
    let mut fixture = Fixture::one_region();
    let commands = (0..others).flat_map(|number| policy_commands(&format!("other{number}")));
    commands.for_each(|command| fixture.run_ok(command));
    assert_eq!(fixture.view().zones().unwrap().under("").len(), others + 1);
    fixture.database.flush().commit(CommitMode::Visible).unwrap();
    let counter = Counter::new(&fixture);
    fixture.database = counter.database.clone();
    for prefix in ["pay/eu", "pay"] {
        policy_commands(prefix).into_iter().for_each(|command| fixture.run_ok(command));
        assert_eq!(fixture.view().zones().unwrap().of(prefix).prefix, prefix);
        assert!(fixture.view().forecast_deletions(prefix, 9, &|| true).unwrap().is_complete);
    }
    counter.take()
}

#[test]
fn policy_changes_read_no_rows_of_other_prefixes() {
    let [few, many] = [50, 150].map(rows_read_beside_policies);
    assert!(many < few + 50, "{few} rows grew to {many}; a single scan would add 100");
}

#[test]
fn nested_zone_follows_the_residency_of_its_parent() {
    let mut fixture = Fixture::one_region();
    let placement = Some(Placement::Regions([RegionId(1)].into()));
    fixture.run_ok(Command::SetPolicy(SetPolicy { placement, ..policy("pay/eu") }));
    let before = fixture.view().zones().unwrap();
    fixture.run_ok(Command::SetPolicy(SetPolicy { strict_residency: Some(true), ..policy("pay") }));
    assert!(fixture.view().zones().unwrap().of("pay/eu/app").is_strict);
    assert!(!before.has_strict(), "an earlier snapshot does not change");
    fixture.run_ok(Command::SetPolicy(SetPolicy { remove: true, ..policy("pay") }));
    assert_eq!(fixture.view().zones().unwrap(), before);
}

/// The rows that deleting, and then restoring, an index reads. Its children share a layer.
fn rows_read_to_move_image(parts: u32) -> [usize; 2] {
    let mut fixture = Fixture::one_region();
    fixture.record("r", 1, 1);
    let mut children = Vec::new();
    for digest in (1..=parts).map(numbered_digest) {
        fixture.put_ok(PutManifest { digest, ..put("r", 100, &[1], &[]) });
        children.push(ManifestChild { digest, size: 10, exempt: false, may_be_manifest: true });
    }
    fixture.put_ok(PutManifest { children, ..put("r", 101, &[], &["v1"]) });
    [TrashAction::Delete, TrashAction::Restore].map(|action| {
        let reference = Reference::Tag(tag("v1"));
        let change = TrashChange::Image { action, repository: repo("r"), reference, since: None };
        let proposal = fixture.proposal(Command::Trash(change));
        fixture.database.flush().commit(CommitMode::Visible).unwrap();
        let counter = Counter::new(&fixture);
        let outcome = counter.view().dry_run(&proposal).unwrap();
        assert!(matches!(&outcome, Outcome::Trash(report) if report.manifests == u64::from(parts) + 1), "{outcome:?}");
        assert_eq!(fixture.propose(&proposal).outcome, outcome);
        counter.take()
    })
}

#[test]
fn moving_an_image_reads_rows_in_proportion_to_its_parts() {
    let [few, many] = [60, 240].map(rows_read_to_move_image);
    assert!(many[0] < 5 * few[0] && many[1] < 5 * few[1], "{few:?} rows grew to {many:?}");
}

#[test]
fn gates_signers_and_owners_are_read_without_the_others() {
    let [few, many] = [20, 120].map(|others| {
        let mut fixture = Fixture::one_region();
        for name in (0..others).map(|number| format!("x{number}")).chain(["ci".to_owned()]) {
            fixture.run_ok(grant(&name, "*", "pull", &[]));
            fixture.run_ok(set_signer(&name, Some("key")));
            fixture.run_ok(set_gate(&name, Gate { signed_by: vec![name.clone()], pulls: true, ..Gate::default() }));
        }
        fixture.database.flush().commit(CommitMode::Visible).unwrap();
        let counter = Counter::new(&fixture);
        fixture.database = counter.database.clone();
        fixture.run_ok(set_signer("ci", Some("another key")));
        let view = fixture.view();
        assert!(view.gate("ci").unwrap().unwrap().pass_due.is_some() && view.has_enforcing_pull_gate().unwrap());
        assert_eq!(view.gates_naming("ci").unwrap(), ["ci"]);
        assert_eq!(Vec::from_iter(view.related_gates("ci/app").unwrap().into_keys()), ["ci"]);
        assert_eq!(view.gates_from("d").unwrap().next().unwrap().unwrap().0, "x0");
        assert_eq!(view.signers_from("d").unwrap().next().unwrap().unwrap().name, "x0");
        assert_eq!(view.setting_owners("", ["d", "", ""]).unwrap().next().unwrap().unwrap().0[0], "x0");
        counter.take()
    });
    assert!(many < few + 50, "{few} rows grew to {many}; a single scan would add 100");
}
