//! Checks that a command outside a read's scope cannot change its answer, and that routine commands are outside.

use std::collections::BTreeMap;

use domain::Revision;

use super::fixture::{Fixture, digest, put, repo, store_id};
use super::generator::CommandGenerator;
use crate::command::{AuthChange, Command, EventsChange, ExpireRequest, PullReport, TrashChange};
use crate::rows::TrashAction;
use crate::scope::{ReadScope, ReadTarget, WriteScope};
use crate::view::View;

fn scope_in(view: &View, target: ReadTarget<'_>) -> ReadScope {
    let mut scope = target.initial_scope();
    target.widen(&mut scope, view).unwrap();
    scope
}

/// Everything that the target's documentation allows a reader to use.
fn answer(view: &View, target: ReadTarget<'_>) -> String {
    let stored = |name, digest| view.blob_entry(name, digest).unwrap().filter(|entry| entry.present);
    let content = |digest| view.blob(digest).unwrap().map(|blob| (blob.size, blob.root));
    match target {
        ReadTarget::Everything => format!("{:?}", view.state_hash()),
        ReadTarget::Settings => {
            let access = view.access().unwrap();
            let grants = access.grants();
            let sessions: BTreeMap<_, _> = access.ended_sessions.iter().collect();
            let accounts = (
                access.is_login_required,
                access.principals(),
                Vec::from_iter(&access.roles),
                Vec::from_iter(&access.issuers),
            );
            let cluster = (view.signing_key(), view.policies(), view.nodes(), view.stores(), view.remotes());
            let grace_ms = view.meta().unwrap().unwrap().gc_grace_ms;
            let teams = (Vec::from_iter(&access.team_groups), &access.approved_issuers);
            format!("{:?}", (grants, sessions, accounts, Vec::from_iter(&access.rate_limits), cluster, grace_ms, teams))
        }
        ReadTarget::Catalog => format!("{:?}", view.repositories(None, 1000)),
        ReadTarget::Manifests(name) => {
            let rows = (97..120).map(digest).map(|digest| {
                let referrers: Vec<_> = view.referrers(name, &digest, None).unwrap().collect();
                let signers = view.manifest(name, &digest).unwrap().map(|_| view.verified_signers(name, &digest));
                (view.manifest(name, &digest), view.manifest_body(name, &digest), referrers, signers)
            });
            let exists = view.repository(name).unwrap().is_some();
            let gates = view.gates_of(name).unwrap().into_iter().map(|(_, row)| (row.gate, row.checked));
            let settings = (view.description(name), gates.collect::<Vec<_>>());
            format!("{:?}", (exists, view.tags(name, None, 1000), rows.collect::<Vec<_>>(), settings))
        }
        ReadTarget::Blob(name, digest) => stored(name, digest).map_or_else(String::new, |entry| {
            let idle_ms =
                entry.unreferenced_since_ms.map(|since| view.meta().unwrap().unwrap().cluster_time_ms - since);
            format!("{:?}", (content(digest), idle_ms, view.holders(digest).unwrap().is_empty()))
        }),
        ReadTarget::BlobData(name, digest, store) => stored(name, digest).map_or_else(String::new, |_| {
            let has_source =
                view.replica_in(digest, store).unwrap().is_some() || !view.holders(digest).unwrap().is_empty();
            format!("{:?}", (content(digest), has_source))
        }),
    }
}

/// Keeps each read's scope until a command conflicts with it, so this also covers runs of unapplied commands.
#[test]
#[ignore = "runs by area"]
fn random_commands_outside_scope_never_change_answer() {
    let first_seed = std::env::var("LONGSHORE_SEED").ok().and_then(|text| text.parse().ok()).unwrap_or(1);
    let (names, digests) = (["a", "team/api", "team/web", "hub/a"].map(repo), (0..60).map(digest).collect::<Vec<_>>());
    let mut targets = vec![ReadTarget::Everything, ReadTarget::Settings, ReadTarget::Catalog];
    for name in &names {
        targets.push(ReadTarget::Manifests(name));
        targets.extend(digests.iter().map(|digest| ReadTarget::Blob(name, digest)));
    }
    targets.extend(digests.iter().map(|digest| ReadTarget::BlobData(&names[1], digest, store_id(2))));
    let (mut outside, mut changed) = (0, 0);
    for seed in first_seed..first_seed + 3 {
        let (mut fixture, mut generator) = (Fixture::three_regions(), CommandGenerator::new(seed, true));
        fixture.set_grace(200_000);
        let view = fixture.view();
        let mut reads: Vec<_> = targets.iter().map(|at| (*at, scope_in(&view, *at), answer(&view, *at))).collect();
        drop(view);
        for _ in 0..1_200 {
            let command = generator.command(&fixture);
            let mut proposal = fixture.proposal(command.clone());
            generator.vary_source(&fixture.view(), &mut proposal);
            fixture.propose(&proposal);
            let (write, view) = (WriteScope::of(&command), fixture.view());
            for (target, scope, before) in &mut reads {
                let after = answer(&view, *target);
                if write.conflicts_with(scope) {
                    changed += usize::from(*before != after && *target != ReadTarget::Everything);
                    (*scope, *before) = (scope_in(&view, *target), after);
                } else {
                    outside += 1;
                    assert_eq!(*before, after, "LONGSHORE_SEED={seed}: {command:?} changed {target:?}");
                }
            }
        }
    }
    assert!(outside > 500_000 && changed > 1_000, "{outside} reads outside the scope, {changed} changed answers");
}

/// Repository `app` has an image with layer 1, and the unreferenced layer 2.
fn with_image() -> Fixture {
    let mut fixture = Fixture::three_regions();
    fixture.record("app", 1, 1);
    fixture.record("app", 2, 1);
    fixture.replicate(2, &[1]);
    fixture.put_ok(put("app", 100, &[1], &["v1"]));
    fixture
}

fn waits(fixture: &Fixture, target: ReadTarget<'_>, command: &Command) -> bool {
    WriteScope::of(command).conflicts_with(&scope_in(&fixture.view(), target))
}

/// Counts the reads that wait, among a tag GET, a blob GET, and the HEADs of an existing and a missing blob.
fn waiting_reads(fixture: &Fixture, command: &Command) -> usize {
    let (app, layer, missing) = (repo("app"), digest(1), digest(9));
    let targets = [
        ReadTarget::Manifests(&app),
        ReadTarget::BlobData(&app, &layer, store_id(1)),
        ReadTarget::Blob(&app, &layer),
        ReadTarget::Blob(&app, &missing),
    ];
    targets.into_iter().filter(|target| waits(fixture, *target, command)).count()
}

const TICK: Command = Command::Tick { elapsed_ms: 1, hash_index: Revision(0), hash: [0; 32] };

#[test]
fn reads_do_not_wait_for_other_repositories_even_with_shared_layers() {
    let fixture = with_image();
    for command in [
        fixture.record_command("other", 1, 1, 50),
        fixture.record_command("other", 9, 1, 50),
        Command::MountBlob { from: Some(repo("app")), to: repo("other"), digest: digest(1) },
        Command::PutManifest(Box::new(put("other", 100, &[1], &["v1"]))),
        Command::DeleteManifest { repository: repo("other"), digest: digest(100) },
        Command::CollectGarbage { blob_entries: vec![(repo("other"), digest(1))], blobs: vec![digest(9)] },
        Command::Trash(TrashChange::Repository { action: TrashAction::Delete, repository: repo("other"), since: None }),
    ] {
        assert_eq!(waiting_reads(&fixture, &command), 0, "{command:?}");
    }
}

#[test]
fn reads_do_not_wait_for_background_commands() {
    let fixture = with_image();
    for command in [
        TICK,
        fixture.replicate_command(3, &[1, 9], 50),
        Command::RecordPulls { manifests: vec![(repo("app"), digest(100))] },
        Command::CountPulls(PullReport { session: 1, sequence: 1, is_counting: true, images: Vec::new() }),
        Command::Events(EventsChange::Report(Vec::new())),
        Command::Events(EventsChange::ReportArrivals(domain::NodeId(1), Vec::new())),
        Command::Auth(AuthChange::FailedLogins(Vec::new())),
    ] {
        assert_eq!(waiting_reads(&fixture, &command), 0, "{command:?}");
        assert!(!waits(&fixture, ReadTarget::Catalog, &command), "{command:?}");
    }
}

#[test]
fn reads_do_not_wait_for_other_layers_of_their_repository() {
    let fixture = with_image();
    assert_eq!(waiting_reads(&fixture, &fixture.record_command("app", 3, 1, 50)), 0);
}

#[test]
fn all_reads_wait_for_permissions() {
    assert_eq!(waiting_reads(&with_image(), &Command::Auth(AuthChange::RequireLogin(true))), 4);
}

#[test]
fn unknown_repository_waits_for_its_first_blob() {
    let fixture = with_image();
    assert!(waits(&fixture, ReadTarget::Manifests(&repo("new")), &fixture.record_command("new", 3, 1, 50)));
}

#[test]
fn unreferenced_blob_waits_for_time() {
    assert!(waits(&with_image(), ReadTarget::Blob(&repo("app"), &digest(2)), &TICK));
}

#[test]
fn fetch_from_another_region_waits_for_new_replicas() {
    let fixture = with_image();
    let report = fixture.replicate_command(2, &[2], 50);
    assert!(waits(&fixture, ReadTarget::BlobData(&repo("app"), &digest(2), store_id(3)), &report));
}

/// Retention rarely deletes anything in a random log.
#[test]
fn reads_wait_for_retention_in_their_repository_only() {
    let waiting = |name| {
        let request = ExpireRequest { repository: repo(name), newest: vec![], tags: vec![], untagged: vec![] };
        waiting_reads(&with_image(), &Command::Expire(request))
    };
    assert_eq!(["app", "other"].map(waiting), [4, 0]);
}
