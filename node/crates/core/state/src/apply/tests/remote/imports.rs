//! Tests of import jobs: claims, phases, tag ownership, tombstones and summaries.

use domain::event::Kind;
use domain::{MemberId, NodeId, Reference};

use super::push;
use crate::apply::tests::blocks::{block, unblock};
use crate::apply::tests::fixture::{Fixture, digest, policy, put, repo, tag};
use crate::command::{
    Command, ExpireRequest, ImportReport, Ingest, PassSummary, RemoteChange, SetPolicy, TrashChange, WorkerChange,
};
use crate::outcome::{Refusal, RemoteRefusal};
use crate::rows::{ImportJob, ImportPhase, NameMap, Remote, Retention, TrashAction};
use crate::table::read::ReadState;
use crate::table::space::{self, Space};

pub(super) fn job(name: &str) -> ImportJob {
    let remote = Remote { url: "https://old.example.com".into(), sealed: vec![1], ..Remote::default() };
    ImportJob { name: name.into(), remote, ..ImportJob::default() }
}

fn stored(fixture: &Fixture, name: &str) -> ImportJob {
    fixture.view().import(name).unwrap().unwrap()
}

fn claim(fixture: &mut Fixture, name: &str) -> Ingest {
    let claim = WorkerChange::Claim { node: NodeId(1), replaces: stored(fixture, name).claim.fence };
    fixture.change(RemoteChange::Import(name.into(), claim)).unwrap();
    let claim = stored(fixture, name).claim.fence;
    Ingest::Import { job: name.into(), claim, source_ms: Some(5_000), is_announced: false, is_edge_site: false }
}

pub(super) fn start(fixture: &mut Fixture, job: ImportJob) -> Ingest {
    fixture.change(RemoteChange::SetImport(Box::new(job.clone()))).unwrap();
    claim(fixture, &job.name)
}

pub(super) fn set_phase(fixture: &mut Fixture, phase: ImportPhase) {
    fixture.change(RemoteChange::SetImportPhase { name: "old".into(), phase }).unwrap();
}

/// Job `old` has copied manifest 100 as `app:v1`.
fn imported(phase: ImportPhase) -> (Fixture, Ingest) {
    let mut fixture = Fixture::one_region();
    let worker = start(&mut fixture, job("old"));
    fixture.store_as(Some(&worker), put("app", 100, &[1], &["v1"])).unwrap();
    set_phase(&mut fixture, phase);
    (fixture, worker)
}

#[test]
fn edge_site_prunes_without_the_default_trash() {
    for (is_edge_site, chosen_ms, is_restorable) in
        [(false, None, true), (true, None, false), (true, Some(9_000), true)]
    {
        let (mut fixture, _) = imported(ImportPhase::Copying);
        fixture.run_ok(Command::SetPolicy(crate::command::SetPolicy {
            prefix: "app".into(),
            trash_ms: chosen_ms,
            ..Default::default()
        }));
        let claim = stored(&fixture, "old").claim.fence;
        let worker = Ingest::Import { job: "old".into(), claim, source_ms: None, is_announced: true, is_edge_site };
        for command in [delete_v1(), Command::DeleteManifest { repository: repo("app"), digest: digest(100) }] {
            let mut proposal = fixture.proposal(command);
            proposal.source.ingest = Some(worker.clone());
            assert_eq!(fixture.propose(&proposal).outcome, crate::Outcome::Done);
        }
        let usage = fixture.view().trash_usage(&repo("app")).unwrap();
        assert_eq!([usage.tags, usage.manifests], [u64::from(is_restorable); 2]);
    }
}

#[test]
fn import_does_not_prune_a_blocked_image() {
    let (mut fixture, worker) = imported(ImportPhase::Copying);
    let prune = |fixture: &mut Fixture| {
        let mut proposal = fixture.proposal(Command::DeleteManifest { repository: repo("app"), digest: digest(100) });
        proposal.source.ingest = Some(worker.clone());
        fixture.propose(&proposal).outcome
    };
    fixture.write_as(Some(&worker), delete_v1()).unwrap();
    fixture.run_ok(block(100));
    assert!(matches!(prune(&mut fixture), crate::Outcome::Refused(Refusal::Blocked(_))));
    fixture.run_ok(unblock(100));
    assert_eq!(prune(&mut fixture), crate::Outcome::Done);
}

#[test]
fn cutover_does_not_fetch_the_layers_of_a_deleted_image_again() {
    let (mut fixture, _) = imported(ImportPhase::Cutover);
    let is_deleted = |fixture: &Fixture| fixture.view().is_blob_deleted(&repo("app"), &digest(1)).unwrap();
    assert!(!is_deleted(&fixture));
    fixture.run_ok(Command::DeleteManifest { repository: repo("app"), digest: digest(100) });
    let action = crate::rows::TrashAction::Purge;
    fixture.run_ok(Command::Trash(crate::command::TrashChange::Repository {
        action,
        repository: repo("app"),
        since: None,
    }));
    assert!(is_deleted(&fixture));
    // Another image of the source has the same layer.
    let mut proposal = fixture.proposal(Command::PutManifest(Box::new(put("app", 101, &[1], &["v2"]))));
    proposal.source.ingest = Some(Ingest::Fallback { job: "old".into() });
    fixture.propose(&proposal);
    assert!(!is_deleted(&fixture));
}

fn set_v1(fixture: &mut Fixture, writer: &Ingest, number: u8) -> Result<(), RemoteRefusal> {
    fixture.store_as(Some(writer), put("app", number, &[1], &["v1"]))
}

fn delete_v1() -> Command {
    Command::DeleteTag { repository: repo("app"), tag: tag("v1"), precondition: None }
}

fn conflict() -> Result<(), RemoteRefusal> {
    Err(RemoteRefusal::TagConflict { tag: "v1".into() })
}

fn report(fixture: &Fixture, report: ImportReport) -> RemoteChange {
    RemoteChange::ReportImport(Box::new(ImportReport {
        name: "old".into(),
        fence: stored(fixture, "old").claim.fence,
        ..report
    }))
}

fn count_rows(fixture: &Fixture, space: Space) -> usize {
    fixture.database.read().unwrap().entries_with_prefix(&space::root(space), None, usize::MAX).unwrap().len()
}

#[test]
fn replaced_or_paused_worker_is_fenced() {
    let (mut fixture, first) = imported(ImportPhase::Copying);
    let late_report = report(&fixture, ImportReport::default());
    let second = claim(&mut fixture, "old");
    assert_eq!(set_v1(&mut fixture, &first, 101), Err(RemoteRefusal::StaleClaim));
    assert_eq!(fixture.change(late_report), Err(RemoteRefusal::StaleClaim));
    assert_eq!(set_v1(&mut fixture, &second, 101), Ok(()));
    fixture.change(RemoteChange::Import("old".into(), WorkerChange::Pause(true))).unwrap();
    assert_eq!(set_v1(&mut fixture, &second, 102), Err(RemoteRefusal::StaleClaim));
}

#[test]
fn only_created_repositories_are_read_only_until_cutover() {
    let (mut fixture, worker) = imported(ImportPhase::Copying);
    for writer in [None, Some(&worker), None] {
        assert_eq!(fixture.store_as(writer, put("existing", 100, &[], &[])), Ok(()));
    }
    let pushed = put("app", 101, &[], &["v2"]);
    assert_eq!(fixture.store_as(None, pushed.clone()), Err(RemoteRefusal::ImportReadOnly { job: "old".into() }));
    set_phase(&mut fixture, ImportPhase::Cutover);
    assert_eq!(fixture.store_as(None, pushed), Ok(()));
}

#[test]
fn job_cannot_write_outside_its_mapping() {
    let mut fixture = Fixture::one_region();
    let worker =
        start(&mut fixture, ImportJob { names: NameMap { prefix: "old".into(), ..NameMap::default() }, ..job("old") });
    assert_eq!(set_v1(&mut fixture, &worker, 100), Err(RemoteRefusal::OutOfScope));
}

#[test]
fn fallback_works_only_during_cutover() {
    for (phase, expected) in [
        (ImportPhase::Copying, Err(RemoteRefusal::NotCutOver)),
        (ImportPhase::Cutover, Ok(())),
        (ImportPhase::Finished, Err(RemoteRefusal::Finished)),
    ] {
        let (mut fixture, _) = imported(phase);
        assert_eq!(fixture.view().fallbacks(&repo("app")).unwrap().is_empty(), expected.is_err());
        let sparse = push(put("app", 101, &[2], &["v1"]));
        assert_eq!(fixture.write_as(Some(&Ingest::Fallback { job: "old".into() }), sparse), expected);
    }
}

#[test]
fn local_push_wins_even_if_it_changed_nothing() {
    for pushed in [100, 101] {
        let (mut fixture, worker) = imported(ImportPhase::Cutover);
        fixture.put_ok(put("app", pushed, &[1], &["v1"]));
        assert_eq!(set_v1(&mut fixture, &worker, pushed), Ok(()));
        assert_eq!(set_v1(&mut fixture, &worker, 102), conflict());
        assert_eq!(fixture.write_as(Some(&worker), delete_v1()), conflict());
    }
}

#[test]
fn job_cannot_prune_a_manifest_that_a_client_pushed_by_digest() {
    for is_pushed in [false, true] {
        let (mut fixture, worker) = imported(ImportPhase::Cutover);
        if is_pushed {
            fixture.store_as(None, put("app", 100, &[1], &[])).unwrap();
        }
        let prune = Command::DeleteManifest { repository: repo("app"), digest: digest(100) };
        assert_eq!(fixture.write_as(Some(&worker), prune).is_err(), is_pushed);
    }
}

#[test]
fn overwrite_covers_only_tags_from_before_the_job() {
    let mut fixture = Fixture::three_regions_at(12);
    fixture.put_ok(put("app", 100, &[], &["v1", "v2"]));
    fixture.run_ok(Command::RaiseFormat { level: 13 });
    let worker = start(&mut fixture, ImportJob { overwrites: true, ..job("old") });
    fixture.put_ok(put("app", 100, &[], &["v1"]));
    let results = ["v1", "v2"].map(|name| fixture.store_as(Some(&worker), put("app", 101, &[], &[name])));
    assert_eq!(results, [conflict(), Ok(())]);
}

#[test]
fn only_a_layout_job_moves_the_tags_of_earlier_imports() {
    for (moves_imported_tags, expected) in [(false, conflict()), (true, Ok(()))] {
        let (mut fixture, _) = imported(ImportPhase::Finished);
        fixture.clean_up();
        let worker = start(&mut fixture, ImportJob { moves_imported_tags, ..job("delta") });
        assert_eq!(set_v1(&mut fixture, &worker, 101), expected);
    }
}

#[test]
fn locally_deleted_content_never_returns() {
    let (action, app, tag_deleted) =
        (TrashAction::Delete, || repo("app"), RemoteRefusal::TagDeleted { tag: "v1".into() });
    let image = TrashChange::Image { action, repository: app(), reference: Reference::Tag(tag("v1")), since: None };
    for (deletion, refusal) in [
        (delete_v1(), tag_deleted.clone()),
        (Command::Trash(TrashChange::DeleteTags { repository: app(), tags: vec![tag("v1")] }), tag_deleted),
        (Command::DeleteManifest { repository: app(), digest: digest(100) }, RemoteRefusal::Deleted),
        (Command::Trash(image), RemoteRefusal::Deleted),
    ] {
        let (mut fixture, worker) = imported(ImportPhase::Cutover);
        fixture.run_ok(deletion);
        for writer in [worker, Ingest::Fallback { job: "old".into() }] {
            assert_eq!(set_v1(&mut fixture, &writer, 100), Err(refusal.clone()));
        }
    }
}

#[test]
fn deleted_repository_receives_nothing_until_it_is_restored() {
    let (mut fixture, worker) = imported(ImportPhase::Cutover);
    fixture.run_ok(Command::SetPolicy(SetPolicy { trash_ms: Some(60_000), ..policy("") }));
    for (action, expected) in [(TrashAction::Delete, Err(RemoteRefusal::Deleted)), (TrashAction::Restore, Ok(()))] {
        fixture.run_ok(Command::Trash(TrashChange::Repository { action, repository: repo("app"), since: None }));
        assert_eq!(fixture.store_as(Some(&worker), put("app", 101, &[2], &["v2"])), expected);
    }
}

#[test]
fn pruned_tag_can_be_imported_again() {
    let (mut fixture, worker) = imported(ImportPhase::Copying);
    set_v1(&mut fixture, &worker, 100).unwrap();
    fixture.write_as(Some(&worker), delete_v1()).unwrap();
    assert_eq!(set_v1(&mut fixture, &worker, 100), Ok(()));
}

#[test]
fn imported_rows_keep_the_time_of_the_source() {
    let view = imported(ImportPhase::Copying).0.view();
    assert_eq!(view.manifest(&repo("app"), &digest(100)).unwrap().unwrap().pushed_at_ms, 5_000);
    assert_eq!(view.tag(&repo("app"), &tag("v1")).unwrap().unwrap().at_ms, 5_000);
}

#[test]
fn pass_causes_one_event_per_changed_repository_and_one_audit_record() {
    let (mut fixture, worker) = imported(ImportPhase::Copying);
    let audited = count_rows(&fixture, Space::Audit);
    for tags in [1, 0] {
        set_v1(&mut fixture, &worker, 101).unwrap();
        let pass = Some(PassSummary { serves: 1, tags, ..PassSummary::default() });
        fixture.change(report(&fixture, ImportReport { pass, ..ImportReport::default() })).unwrap();
        assert_eq!(
            (fixture.event_kinds(), count_rows(&fixture, Space::Audit)),
            (vec![Kind::RepositoryImported], audited + 1)
        );
    }
    assert_eq!(fixture.view().pending_tags(MemberId(1), None, 1).unwrap(), []);
}

#[test]
fn retention_waits_until_the_job_finishes() {
    let (mut fixture, _) = imported(ImportPhase::Cutover);
    let retention = Some(Retention { last: Some(1), ..Retention::default() });
    fixture.run_ok(Command::SetPolicy(SetPolicy { retention, ..policy("") }));
    fixture.put_ok(put("app", 101, &[], &["v2"]));
    let tags = vec![(tag("v1"), fixture.view().tag(&repo("app"), &tag("v1")).unwrap().unwrap().revision)];
    let request = ExpireRequest { repository: repo("app"), newest: vec![tag("v2")], tags, untagged: Vec::new() };
    for (phase, remaining) in [(ImportPhase::Cutover, 2), (ImportPhase::Finished, 1)] {
        set_phase(&mut fixture, phase);
        fixture.run_ok(Command::Expire(request.clone()));
        assert_eq!(count_rows(&fixture, Space::Tags), remaining);
    }
}

#[test]
fn finish_erases_the_credentials() {
    assert!(stored(&imported(ImportPhase::Finished).0, "old").remote.sealed.is_empty());
}

#[test]
#[ignore = "runs by area"]
fn problems_are_bounded_and_deleted_in_pages() {
    let (mut fixture, _) = imported(ImportPhase::Copying);
    for page in 0..21 {
        let problems = (0..500).map(|number| (format!("{page}/{number}"), Some(vec![1]))).collect();
        fixture.run_ok(Command::Remote(report(&fixture, ImportReport { problems, ..ImportReport::default() })));
    }
    set_phase(&mut fixture, ImportPhase::Finished);
    fixture.clean_up();
    assert_eq!(count_rows(&fixture, Space::ImportRecords) as u64, ImportReport::PROBLEMS_MAX);
    start(&mut fixture, job("old"));
    assert_eq!(fixture.view().import_problems(&stored(&fixture, "old"), None, 1).unwrap(), []);
    assert!(fixture.clean_up() > 1 && fixture.changes_max <= 1_000);
    assert_eq!(count_rows(&fixture, Space::ImportRecords), 0);
}

#[test]
fn restoring_import_changes_immutable_tags_only_if_the_backup_has_them() {
    let mut fixture = Fixture::one_region();
    fixture.run_ok(Command::SetPolicy(SetPolicy { immutable_tags: Some(vec!["v*".into()]), ..policy("app") }));
    fixture.store_as(None, put("app", 100, &[1], &["v1", "v2"])).unwrap();
    fixture.run_ok(Command::Recover { node: NodeId(1), incarnation: 9 });
    fixture.store_as(None, put("app", 100, &[1], &["v3"])).unwrap();
    fixture.change(RemoteChange::SetRestoringImport(job("old").into())).unwrap();
    let worker = claim(&mut fixture, "old");
    let delete = |name| Command::DeleteTag { repository: repo("app"), tag: tag(name), precondition: None };
    assert_eq!(set_v1(&mut fixture, &worker, 101), Ok(()));
    assert_eq!(fixture.write_as(Some(&worker), delete("v2")), Ok(()));
    for command in [delete("v3"), push(put("app", 101, &[1], &["v3"]))] {
        assert_eq!(fixture.write_as(Some(&worker), command), Err(RemoteRefusal::TagConflict { tag: "v3".into() }));
    }
}

#[test]
fn restored_repository_follows_its_source_again() {
    let (mut fixture, worker) = imported(ImportPhase::Copying);
    fixture.run_ok(Command::SetPolicy(SetPolicy { trash_ms: Some(60_000), ..policy("") }));
    let records = count_rows(&fixture, Space::ImportRecords);
    for action in [TrashAction::Delete, TrashAction::Restore] {
        fixture.run_ok(Command::Trash(TrashChange::Repository { action, repository: repo("app"), since: None }));
    }
    assert_eq!(count_rows(&fixture, Space::ImportRecords), records);
    let pushed = fixture.write_as(None, push(put("app", 102, &[], &[])));
    assert_eq!(pushed, Err(RemoteRefusal::ImportReadOnly { job: "old".into() }));
    assert_eq!(set_v1(&mut fixture, &worker, 101), Ok(()));
}

#[test]
fn restored_tag_is_not_pruned_again() {
    let (mut fixture, worker) = imported(ImportPhase::Copying);
    fixture.run_ok(Command::SetPolicy(SetPolicy { trash_ms: Some(60_000), ..policy("") }));
    fixture.write_as(Some(&worker), delete_v1()).unwrap();
    let reference = Reference::Tag(tag("v1"));
    fixture.run_ok(Command::Trash(TrashChange::Image {
        action: TrashAction::Restore,
        repository: repo("app"),
        reference,
        since: None,
    }));
    assert_eq!(fixture.write_as(Some(&worker), delete_v1()), conflict());
}

#[test]
fn announced_import_marks_its_tags_for_region_ready() {
    let (mut fixture, _) = imported(ImportPhase::Copying);
    let claim = stored(&fixture, "old").claim.fence;
    let worker = Ingest::Import { job: "old".into(), claim, source_ms: None, is_announced: true, is_edge_site: false };
    set_v1(&mut fixture, &worker, 101).unwrap();
    assert_eq!(fixture.view().pending_tags(MemberId(1), None, 9).unwrap().len(), 1);
}

#[test]
fn pruned_manifest_stays_restorable_for_its_trashed_tag() {
    let (mut fixture, worker) = imported(ImportPhase::Copying);
    fixture.run_ok(Command::SetPolicy(SetPolicy { trash_ms: Some(60_000), ..policy("") }));
    fixture.write_as(Some(&worker), delete_v1()).unwrap();
    fixture.run_ok(Command::SetPolicy(SetPolicy { trash_ms: Some(0), ..policy("") }));
    fixture.write_as(Some(&worker), Command::DeleteManifest { repository: repo("app"), digest: digest(100) }).unwrap();
    let reference = Reference::Tag(tag("v1"));
    let restore = TrashChange::Image { action: TrashAction::Restore, repository: repo("app"), reference, since: None };
    fixture.run_ok(Command::Trash(restore));
    assert!(fixture.view().manifest(&repo("app"), &digest(100)).unwrap().is_some());
    assert!(fixture.view().is_restored_from_trash(&repo("app"), &digest(100)).unwrap());
}

#[test]
fn new_source_has_supplied_no_blob() {
    let (mut fixture, _) = imported(ImportPhase::Copying);
    let is_supplied = |fixture: &Fixture| fixture.view().import_supplied(&stored(fixture, "old"), &digest(1)).unwrap();
    for (url, expected) in [("https://old.example.com", true), ("https://other.example.com", false)] {
        let mut job = stored(&fixture, "old");
        job.remote.url = url.into();
        fixture.change(RemoteChange::SetImport(Box::new(job))).unwrap();
        assert_eq!(is_supplied(&fixture), expected, "{url}");
        fixture.clean_up();
        assert_eq!(is_supplied(&fixture), expected, "{url}");
    }
}
