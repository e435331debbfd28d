//! Sample values for the golden tests of scan rows and commands.

use domain::{Digest, Reference, RepositoryName, Severity};

use super::scan::{FindingCounts, NewAdvisory, ScanDocuments, ScanFindings, ScanWorkerReport};
use super::scan_database::{DatabaseCandidate, DatabaseReference, DatabaseSource};
use super::scan_exceptions::ExceptionKey;

pub(crate) const CANDIDATE: DatabaseCandidate = DatabaseCandidate { advisories: digest(1), java: Some(digest(2)) };
pub(crate) const DOCUMENTS: ScanDocuments = ScanDocuments { sbom: digest(2), packages: digest(3) };

pub(crate) const fn digest(number: u8) -> Digest {
    Digest::Sha256([number; 32])
}

pub(crate) fn repository() -> RepositoryName {
    RepositoryName::parse("a").unwrap()
}

pub(crate) fn findings() -> ScanFindings {
    let counts = FindingCounts { all: [1, 2, 3, 4, 5], fixable: [0, 0, 0, 0, 1] };
    let gained = vec![NewAdvisory { id: "C".into(), severity: Severity::Critical }];
    ScanFindings { document: digest(3), counts, previous: Some(digest(4)), gained, uncovered: "u".into() }
}

pub(crate) fn source() -> DatabaseSource {
    let advisories = DatabaseReference { repository: repository(), reference: Reference::parse("v").unwrap() };
    DatabaseSource { java: Some(advisories.clone()), advisories, max_age_ms: 9, accepted: None }
}

pub(crate) fn exception_key() -> ExceptionKey {
    ExceptionKey { prefix: "a".into(), advisory: "C".into(), digest: Some(digest(1)), package: Some("p".into()) }
}

pub(crate) fn report() -> ScanWorkerReport {
    ScanWorkerReport { name: "n".into(), scanner: "t".into(), isolation: "i".into() }
}
