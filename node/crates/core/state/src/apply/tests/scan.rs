//! Tests of vulnerability scanning, with helpers that check the invariants after every command.

mod documents;
mod jobs;
mod random;
mod settings;

use domain::event::Position;
use domain::{Durability, Reference, RegionId, Revision, Severity};

use super::access::{grant, run_as};
use super::fixture::{Fixture, digest, is_refused, policy, put, repo, tag};
use crate::command::{
    AuthChange, Command, DatabaseCheck, JobOutcome, JobResult, PullReport, PutManifest, ScanChange, SetPolicy,
    SetPrincipal,
};
use crate::outcome::{InvalidCommand, Outcome, ScanRefusal};
use crate::rows::{
    DatabaseCandidate, DatabaseReference, DatabaseSource, FindingCounts, NewAdvisory, Pulls, ScanDocuments,
    ScanFindings, ScanJobId, ScanJobKind, ScanStatus,
};
use crate::view::invariants;

const LEASE_MS: u64 = 60_000;
const GRACE_MS: u64 = 60_000;
/// Has `scan` on every repository.
const WORKER: &str = "worker";
/// The blobs of the usual result.
const SBOM: u8 = 50;
const PACKAGES: u8 = 60;
const FINDINGS: u8 = 70;
/// Database `n` has this layer plus `n`, in the manifest whose number is 100 higher.
const DATABASE_LAYERS: u8 = 80;

/// A cluster that scans the prefix `team` with database 1.
struct Scans(Fixture);

fn refused(refusal: ScanRefusal) -> Outcome {
    Outcome::Refused(InvalidCommand::Scan(refusal).into())
}

fn catalog_job(repository: &str, image: u8) -> ScanJobId {
    ScanJobId { kind: ScanJobKind::Catalog, digest: digest(image), repository: repo(repository) }
}

fn match_job(repository: &str, packages: u8) -> ScanJobId {
    ScanJobId { kind: ScanJobKind::Match, ..catalog_job(repository, packages) }
}

fn image(repository: &str, number: u8, layers: &[u8]) -> PutManifest {
    let artifact_type = Some("application/vnd.oci.image.config.v1+json".to_owned());
    PutManifest { artifact_type, ..put(repository, number, layers, &[&format!("v{number}")]) }
}

/// Findings with one critical advisory.
fn findings(document: u8, previous: Option<u8>) -> ScanFindings {
    let gained = previous.map(|_| NewAdvisory { id: format!("CVE-{document}"), severity: Severity::Critical });
    ScanFindings {
        document: digest(document),
        counts: FindingCounts { all: [0, 0, 0, 0, 1], fixable: [0; 5] },
        previous: previous.map(digest),
        gained: Vec::from_iter(gained),
        uncovered: String::new(),
    }
}

fn scanned(packages: u8, findings: ScanFindings) -> JobOutcome {
    let documents = ScanDocuments { sbom: digest(SBOM), packages: digest(packages) };
    let content = Some(Box::new((documents, findings)));
    JobOutcome::Catalogued { status: ScanStatus::Scanned, reason: String::new(), content }
}

fn failure() -> JobOutcome {
    JobOutcome::Failed { reason: "out of memory".to_owned() }
}

impl Scans {
    fn new() -> Scans {
        let mut scans = Scans(Fixture::three_regions());
        scans.0.set_grace(GRACE_MS);
        scans.set(SetPolicy { durability: Some(Durability::Local), ..policy("") });
        scans.set(SetPolicy { scan: Some(true), ..policy("team") });
        scans.add_account(WORKER, "", "scan");
        let advisories = DatabaseReference { repository: repo("db"), reference: Reference::Tag(tag("2")) };
        let source = DatabaseSource { advisories, java: None, max_age_ms: 1_000, accepted: None };
        scans.run(Command::Scan(ScanChange::SetDatabase(Some(Box::new(source)))));
        scans.activate(1);
        scans
    }

    fn check(&self) {
        invariants::check(self.0.database.read().unwrap(), false);
    }

    fn run(&mut self, command: Command) {
        self.0.run_ok(command);
        self.check();
    }

    fn change(&mut self, account: &str, change: ScanChange) -> Outcome {
        let outcome = run_as(&mut self.0, account, Command::Scan(change));
        self.check();
        outcome
    }

    fn set(&mut self, change: SetPolicy) {
        self.run(Command::SetPolicy(change));
    }

    /// Adds a user with one grant.
    fn add_account(&mut self, name: &str, prefix: &str, actions: &str) {
        let credential = Some(format!("{}x", domain::token::PASSWORD_HASH_PREFIX));
        let account = SetPrincipal { name: name.to_owned(), credential, groups: None, ttl_ms: None, overlap_ms: 0 };
        self.0.run_ok(Command::Auth(AuthChange::SetPrincipal(account)));
        self.0.run_ok(grant(prefix, name, actions, &[]));
    }

    /// Pushes a database, and reports that it is usable.
    fn offer_database(&mut self, number: u8, built_ms: u64) -> Outcome {
        let layer = DATABASE_LAYERS + number;
        self.0.record("db", layer, 1);
        self.0.put_ok(put("db", 100 + layer, &[layer], &["2"]));
        self.check_database(number, DatabaseCheck::Passed { built_ms, layer: digest(layer), java_layer: None })
    }

    fn check_database(&mut self, number: u8, check: DatabaseCheck) -> Outcome {
        let candidate = Box::new(DatabaseCandidate { advisories: digest(100 + DATABASE_LAYERS + number), java: None });
        self.change(WORKER, ScanChange::CheckDatabase { prefix: String::new(), candidate, check })
    }

    fn activate(&mut self, number: u8) {
        assert_eq!(self.offer_database(number, number.into()), Outcome::Done);
        assert_eq!(self.generation(), u64::from(number));
    }

    fn generation(&self) -> u64 {
        self.0.view().scan_database().unwrap().generation
    }

    /// Pushes an image with the layer 1.
    fn push(&mut self, repository: &str, number: u8) {
        self.0.record(repository, 1, 1);
        self.0.put_ok(image(repository, number, &[1]));
        self.check();
    }

    fn pull(&mut self, repository: &str, number: u8) {
        let pulls = Pulls { count: 1, last_pull_ms: 1_700_000_000_000, ..Pulls::default() };
        let images = vec![(repo(repository), digest(number), pulls)];
        self.run(Command::CountPulls(PullReport { session: 1, sequence: self.0.index, is_counting: true, images }));
    }

    fn store_documents(&mut self, repository: &str, numbers: &[u8]) {
        for number in numbers {
            let command = self.0.record_command(repository, *number, 1, self.0.index);
            let mut proposal = self.0.proposal(command);
            proposal.actor = ScanChange::DOCUMENT_ACTOR.to_owned();
            assert!(!is_refused(&self.0.propose(&proposal).outcome));
        }
        self.check();
    }

    /// Returns the fence, if the claim won the job.
    fn claim(&mut self, account: &str, job: &ScanJobId) -> Option<Revision> {
        let claim = ScanChange::Claim { jobs: vec![job.clone()], lease_ms: LEASE_MS };
        assert_eq!(self.change(account, claim), Outcome::Done);
        let lease = self.0.view().scan_lease(job).unwrap();
        lease.map(|lease| lease.fence).filter(|fence| fence.0 == self.0.index)
    }

    fn submit(&mut self, account: &str, job: &ScanJobId, fence: Revision, outcome: JobOutcome) -> Outcome {
        let results = vec![JobResult { job: job.clone(), fence, outcome }];
        let generation = self.generation();
        self.change(account, ScanChange::Submit { scanner: "trivy 1.0".to_owned(), generation, results })
    }

    fn finish(&mut self, account: &str, job: &ScanJobId, outcome: JobOutcome) {
        let fence = self.claim(account, job).expect("the job is free");
        assert_eq!(self.submit(account, job, fence, outcome), Outcome::Done);
    }

    /// Gives an image the usual result.
    fn catalog(&mut self, account: &str, repository: &str, image: u8) {
        self.store_documents(repository, &[SBOM, PACKAGES, FINDINGS]);
        self.finish(account, &catalog_job(repository, image), scanned(PACKAGES, findings(FINDINGS, None)));
    }

    fn status(&self, repository: &str, image: u8) -> Option<ScanStatus> {
        self.0.view().image_scan(&repo(repository), &digest(image)).unwrap().map(|row| row.status)
    }

    fn queue(&self) -> Vec<ScanJobId> {
        self.0.view().scan_jobs(|_| true, 999).unwrap().into_iter().map(|(job, _)| job).collect()
    }

    fn claimable(&self, region: u32) -> Vec<ScanJobId> {
        self.0.view().claimable_scan_jobs(RegionId(region), |_| true, 999).unwrap()
    }

    /// The repository and the advisory of each `vulnerability-found` event.
    fn announced(&self) -> Vec<String> {
        let events = self.0.view().events(Position::default(), 9_999).unwrap().into_iter();
        events
            .filter_map(|event| Some(format!("{} {}", event.data.repository.as_ref()?, event.data.advisory()?.id)))
            .collect()
    }

    /// Lets the grace period pass, collects garbage, and says which of these blobs are left.
    fn collect<const N: usize>(&mut self, blobs: [u8; N]) -> [bool; N] {
        self.0.advance_time(GRACE_MS);
        let candidates = self.0.view().gc_candidates(u64::MAX, 99).unwrap();
        self.run(Command::CollectGarbage { blob_entries: candidates.blob_entries, blobs: candidates.blobs });
        blobs.map(|blob| self.0.view().blob(&digest(blob)).unwrap().is_some())
    }
}
