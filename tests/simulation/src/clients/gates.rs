//! Races promotions against the removal of their signer and the expiry of their exception.
//!
//! Clients gather evidence from a node's local state and propose it late. The final check does not use the verdict
//! function. It compares the tag's history with the audit log, and with the times at which nodes saw exceptions expire.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use consensus::{Origin, ProposeError};
use domain::manifest::Subject;
use domain::{Blake3Root, Digest, Durability, Reference, ReplicaId, RepositoryName, Revision, Severity};
use futures_util::future::join_all;
use state::command::{
    DatabaseCheck, Evidence, GateChange, JobOutcome, JobResult, ManifestChild, NewException, PutManifest, ScanChange,
    SetPolicy, TrashChange, VerifiedSignature,
};
use state::outcome::{Outcome, Refusal};
use state::rows::{
    Assessment, DatabaseCandidate, DatabaseReference, DatabaseSource, ExceptionKey, FindingCounts, Gate, OpenFindings,
    ScanDocuments, ScanFindings, ScanJobId, ScanJobKind, ScanStatus, SignatureFact, SignerTrust, TrashAction,
};
use state::{Command, View};
use tokio::time::{sleep, timeout};

use super::{Clients, TAG_HISTORY_MAX};
use crate::host::Host;
use crate::oracle::Key;

const GUARDED: Key = Key { repository: "gated/app", tag: "prod" };
const SIGNER: &str = "ci";
const ADVISORY: &str = "CVE-2099-0001";
/// Both have a critical finding. The signature of an image has its number plus 10.
const IMAGES: [u8; 2] = [1, 2];
/// The database's archive, and every scan document.
const BLOB: Digest = Digest::Sha256([20; 32]);
const DATABASE: u8 = 21;
const PROMOTING_CLIENTS: usize = 4;
/// Short, so that a client soon tries another node.
const PROPOSAL_TIMEOUT: Duration = Duration::from_millis(800);

/// How the gate has answered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GateCounts {
    pub pushes: u64,
    pub restores: u64,
    pub unsigned: u64,
    pub without_exception: u64,
}

#[derive(Default)]
pub struct GateHistory {
    pub counts: GateCounts,
    /// By the revision that set the exception, the first revision at which a node saw it expired.
    expiries: BTreeMap<Revision, Revision>,
}

fn digest(number: u8) -> Digest {
    Digest::Sha256([number; 32])
}

fn manifest(number: u8) -> PutManifest {
    PutManifest {
        repository: GUARDED.repository(),
        digest: digest(number),
        media_type: domain::media_type::OCI_MANIFEST.to_owned(),
        body: Bytes::from_static(b"{}"),
        children: Vec::new(),
        subject: None,
        artifact_type: Some("application/vnd.oci.image.config.v1+json".to_owned()),
        annotations: None,
        tags: Vec::new(),
        precondition: None,
    }
}

fn push(put: PutManifest) -> Command {
    Command::PutManifest(Box::new(put))
}

fn set_signer(is_trusted: bool) -> Command {
    let trust = is_trusted.then(|| SignerTrust::Key("key".to_owned()));
    Command::Gate(GateChange::SetSigner { name: SIGNER.to_owned(), trust })
}

fn exception_key() -> ExceptionKey {
    ExceptionKey { prefix: GUARDED.repository.to_owned(), advisory: ADVISORY.to_owned(), ..ExceptionKey::default() }
}

/// Everything up to the claim of the images' scans.
fn setup_commands(record_blob: Command) -> Vec<Command> {
    let prefix = GUARDED.repository.to_owned();
    let policy = SetPolicy {
        prefix: prefix.clone(),
        durability: Some(Durability::Local),
        trash_ms: Some(600_000),
        ..SetPolicy::default()
    };
    let archive = ManifestChild { digest: BLOB, size: 1, exempt: false, may_be_manifest: false };
    let reference = Reference::Digest(digest(DATABASE));
    let advisories = DatabaseReference { repository: GUARDED.repository(), reference };
    let source = DatabaseSource { advisories, java: None, max_age_ms: u64::MAX, accepted: None };
    let candidate = Box::new(DatabaseCandidate { advisories: digest(DATABASE), java: None });
    let check = DatabaseCheck::Passed { built_ms: 1, layer: BLOB, java_layer: None };
    let gate = Gate {
        tags: vec![GUARDED.tag.to_owned()],
        signed_by: vec![SIGNER.to_owned()],
        deny: Some(Severity::Critical),
        ..Gate::default()
    };
    let mut commands = vec![
        Command::SetPolicy(policy),
        record_blob,
        push(PutManifest { children: vec![archive], artifact_type: None, ..manifest(DATABASE) }),
        Command::Scan(ScanChange::SetDatabase(Some(Box::new(source)))),
        Command::Scan(ScanChange::CheckDatabase { prefix: prefix.clone(), candidate, check }),
        set_signer(true),
        Command::Gate(GateChange::SetGate { prefix, gate: Some(gate) }),
    ];
    for image in IMAGES {
        let subject = Some(Subject { digest: digest(image), size: 2 });
        commands.push(push(manifest(image)));
        commands.push(push(PutManifest { subject, artifact_type: None, ..manifest(image + 10) }));
    }
    commands.push(Command::Scan(ScanChange::Claim { jobs: IMAGES.map(scan_job).into(), lease_ms: 600_000 }));
    commands
}

fn scan_job(image: u8) -> ScanJobId {
    ScanJobId { kind: ScanJobKind::Catalog, digest: digest(image), repository: GUARDED.repository() }
}

fn submit_scans(fence: Revision) -> Command {
    let result = |image| {
        let counts = FindingCounts { all: [0, 0, 0, 0, 1], fixable: [0; 5] };
        let findings =
            ScanFindings { document: BLOB, counts, previous: None, gained: Vec::new(), uncovered: String::new() };
        let content = Some(Box::new((ScanDocuments { sbom: BLOB, packages: BLOB }, findings)));
        let outcome = JobOutcome::Catalogued { status: ScanStatus::Scanned, reason: String::new(), content };
        JobResult { job: scan_job(image), fence, outcome }
    };
    let results = IMAGES.map(result).into();
    Command::Scan(ScanChange::Submit { scanner: "scanner".to_owned(), generation: 1, results })
}

/// What a node with this state would find out.
fn gather_evidence(view: &View, repository: &RepositoryName) -> Option<Evidence> {
    let signer = view.signer(SIGNER).ok()?;
    let mut evidence = Evidence::default();
    for number in IMAGES {
        let image = digest(number);
        if let Some(signer) = &signer {
            let fact = SignatureFact { signer_revision: signer.changed.revision, manifest: digest(number + 10) };
            evidence.signatures.push(VerifiedSignature { image, signer: SIGNER.to_owned(), fact });
        }
        let expires_ms = view.image_exceptions(repository, &image).ok()?.first().map(|row| row.until_ms);
        let open = OpenFindings::group(expires_ms.is_none().then_some((Severity::Critical, false, ADVISORY)));
        let exceptions = view.exceptions_revision(repository).ok()?;
        evidence.assessments.push((image, Assessment { findings: BLOB, exceptions, expires_ms, open }));
    }
    Some(evidence)
}

/// If the exception has expired in this state, the revision that set it and that of the state.
fn expired_exception(view: &View) -> Option<(Revision, Revision)> {
    let exception = view.scan_exceptions("").ok()?.into_iter().find(|it| it.key == exception_key())?;
    let set_at = view.exceptions_revision(&GUARDED.repository()).ok()?;
    (exception.until_ms <= view.meta().ok()??.cluster_time_ms).then_some((set_at, view.revision()))
}

impl Clients<'_> {
    /// See [`crate::plan::Event::RacePromotions`].
    pub(crate) async fn race_promotions(&self, leader: &Host, duration: Duration) {
        let race = async {
            if let Err(problem) = self.set_up_gate(leader).await {
                return self.verdict.fail(self.trace, format!("cannot set up the gate: {problem}"));
            }
            let promotions = join_all((0..PROMOTING_CLIENTS).map(|_| self.keep_promoting()));
            tokio::join!(promotions, self.keep_changing_trust(), self.watch_expiries());
        };
        _ = timeout(duration, race).await;
    }

    async fn set_up_gate(&self, host: &Host) -> Result<(), String> {
        let record_blob = Command::RecordBlob {
            repository: GUARDED.repository(),
            digest: BLOB,
            size: 1,
            root: Blake3Root([20; 32]),
            claim: host.inspect(|handle| handle.claim()).flatten().ok_or("the store is not open")?,
            replica: ReplicaId([20; 16]),
            is_repair: false,
        };
        let run = async |command: Command| match host.propose(Origin::new("operator"), command).await {
            Some(Ok(applied)) => Ok(applied.revision),
            other => Err(format!("{other:?}")),
        };
        let mut last = Revision(0);
        for command in setup_commands(record_blob) {
            last = run(command).await?;
        }
        run(submit_scans(last)).await.map(drop)
    }

    async fn keep_changing_trust(&self) {
        loop {
            let command = match self.rng.in_range(0..10) {
                0 | 1 => set_signer(false),
                2..7 => set_signer(true),
                _ => {
                    let ttl_ms = self.rng.in_range(100..700);
                    let new =
                        NewException { key: exception_key(), reason: "unused".to_owned(), ttl_ms, expires_at_ms: 0 };
                    Command::Scan(ScanChange::SetExceptions { set: vec![new], remove: Vec::new() })
                }
            };
            _ = timeout(PROPOSAL_TIMEOUT, self.rng.pick(self.hosts).propose(Origin::new("operator"), command)).await;
            sleep(self.rng.millis(10..200)).await;
        }
    }

    async fn watch_expiries(&self) {
        loop {
            for host in self.hosts {
                let expired = host.inspect(|handle| expired_exception(&handle.local_view().ok()?));
                if let Some((set_at, seen_at)) = expired.flatten() {
                    let mut history = self.history.borrow_mut();
                    let first = history.gates.expiries.entry(set_at).or_insert(seen_at);
                    *first = seen_at.min(*first);
                }
            }
            sleep(Duration::from_millis(5)).await;
        }
    }

    async fn keep_promoting(&self) {
        let repository = GUARDED.repository();
        loop {
            let host = self.rng.pick(self.hosts);
            let gathered = host.inspect(|handle| gather_evidence(&handle.local_view().ok()?, &repository));
            // Without evidence, a rollback or a restore relies on the stored facts.
            let evidence = gathered.flatten().filter(|_| self.rng.percent(70)).unwrap_or_default();
            sleep(self.rng.millis(1..150)).await;
            let origin = Origin { evidence, ..Origin::new("client") };
            let Ok(Some(result)) = timeout(PROPOSAL_TIMEOUT, host.propose(origin, self.pick_tag_change())).await else {
                continue;
            };
            let mut history = self.history.borrow_mut();
            let counts = &mut history.gates.counts;
            match result.map(|applied| applied.outcome) {
                Ok(Outcome::ManifestPut { .. }) => counts.pushes += 1,
                Ok(Outcome::Trash(report)) => counts.restores += report.tags.count,
                Err(ProposeError::Refused(Refusal::Gated(denial))) => {
                    for (_, cause) in &denial.reasons {
                        counts.unsigned += u64::from(cause.code() == "unsigned");
                        counts.without_exception += u64::from(["unassessed", "vulnerable"].contains(&cause.code()));
                    }
                }
                Ok(_) | Err(_) => {}
            }
        }
    }

    fn pick_tag_change(&self) -> Command {
        let repository = GUARDED.repository();
        let action = TrashAction::Restore;
        match self.rng.in_range(0..10) {
            0..3 => Command::DeleteTag { repository, tag: GUARDED.tag(), precondition: None },
            3..5 => Command::Trash(TrashChange::Image {
                action,
                repository,
                reference: Reference::Tag(GUARDED.tag()),
                since: None,
            }),
            5 => Command::Trash(TrashChange::Repository { action, repository, since: None }),
            _ => push(PutManifest { tags: vec![GUARDED.tag()], ..manifest(*self.rng.pick(&IMAGES)) }),
        }
    }

    /// Checks that the signer was trusted and the exception valid whenever the tag moved to an image.
    pub(super) fn check_promotions(&self, view: &View) {
        let moves = view.tag_history(&GUARDED.repository(), &GUARDED.tag(), TAG_HISTORY_MAX).unwrap_or_default();
        if moves.is_empty() {
            return;
        }
        let audit = view.audit_entries_after(Revision(0), usize::MAX).unwrap_or_default();
        let history = self.history.borrow();
        for at in moves.iter().filter(|entry| entry.digest.is_some()).map(|entry| entry.revision) {
            let last = |action: &str| {
                let mut records = audit.iter().map(|entry| &entry.record);
                records.rfind(|record| record.revision < at && record.action.starts_with(action))
            };
            if last("signer.").is_none_or(|record| record.action != "signer.set") {
                self.verdict.fail(self.trace, format!("{GUARDED} moved at revision {at}, after its signer's removal"));
            }
            let has_expired = |set_at| history.gates.expiries.get(&set_at).is_some_and(|expired| *expired < at);
            if last("scan.exception.set").is_none_or(|record| has_expired(record.revision)) {
                self.verdict.fail(self.trace, format!("{GUARDED} moved at revision {at}, without a valid exception"));
            }
        }
    }
}
