//! The account behind a scan worker's request, and the errors that scan commands can get.

use std::collections::BTreeSet;
use std::sync::Arc;

use consensus::Origin;
use domain::{Digest, RepositoryName, Revision};
use state::access::AccessControl;
use state::command::{Command, ScanChange};
use state::outcome::{InvalidCommand, Refusal, ScanRefusal};

use crate::parse::parse_repository;
use crate::{Error, ErrorKind, Services};

/// An account that has `scan` on at least one prefix.
#[derive(Clone)]
pub struct Worker {
    pub(super) account: String,
    /// Never empty.
    pub(super) prefixes: BTreeSet<String>,
    pub(super) origin: Origin,
    access: Arc<AccessControl>,
}

impl Worker {
    /// `None` without the permission. No role replaces it, also in a registry that requires no login.
    pub fn new(access: &Arc<AccessControl>, account: &str, origin: Origin) -> Option<Worker> {
        let prefixes = access.scan_prefixes(account);
        // Security control: worker-needs-scan
        if prefixes.is_empty() {
            return None;
        }
        let origin = Origin { uses_role: false, ..origin };
        Some(Worker { account: account.to_owned(), prefixes, origin, access: Arc::clone(access) })
    }

    pub(super) fn covers(&self, repository: &RepositoryName) -> bool {
        self.access.permissions(Some(&self.account), repository).actions.scan
    }

    /// Parses the name of a repository that the worker may scan. The answer does not depend on whether it exists.
    pub(super) fn authorize(&self, name: &str) -> Result<RepositoryName, Error> {
        let repository = parse_repository(name)?;
        // Security control: worker-within-grant
        if self.covers(&repository) {
            return Ok(repository);
        }
        let message = format!("`{}` does not have `scan` on `{repository}`", self.account);
        Err(Error::new(ErrorKind::PermissionDenied, message, "drop the job, or ask an operator for the permission"))
    }

    pub(super) async fn propose(&self, services: &Services, change: ScanChange) -> Result<Revision, Error> {
        propose(services, self.origin.clone(), change).await
    }
}

/// Refuses a worker that runs Trivy without naming the version of its analysis, because its results can miss findings.
pub(super) fn check_scanner(scanner: &str) -> Result<(), Error> {
    if scanner.starts_with("trivy ") && !scanner.contains(" (analysis ") {
        let message = "this scan worker is too old, and can miss findings";
        return Err(Error::precondition(message, "upgrade the worker to the version of the nodes"));
    }
    Ok(())
}

pub(super) async fn propose(services: &Services, origin: Origin, change: ScanChange) -> Result<Revision, Error> {
    services.execute(origin, Command::Scan(change)).await.map(Revision).map_err(explain)
}

pub(super) fn explain(error: Error) -> Error {
    match error.cause.as_deref() {
        Some(Refusal::UnknownManifest | Refusal::UnknownRepository) => deleted_image(),
        Some(Refusal::Invalid(InvalidCommand::Scan(refusal))) => refused(*refusal),
        _ => error,
    }
}

pub(super) fn refused(refusal: ScanRefusal) -> Error {
    let is_malformed = matches!(refusal, ScanRefusal::Mismatch | ScanRefusal::TooLarge);
    if is_malformed { Error::invalid(refusal, "") } else { Error::precondition(refusal, "") }
}

pub(super) fn deleted_image() -> Error {
    Error::not_found("the image does not exist, or has been deleted", "there is nothing to scan")
}

pub(super) fn parse_digest(text: &str) -> Result<Digest, Error> {
    Digest::parse(text).map_err(|error| Error::invalid(error, "use the digest that the job names"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trivy_worker_must_name_its_analysis() {
        assert_eq!(check_scanner("trivy 0.70.0 (analysis 2)"), Ok(()));
        assert_eq!(check_scanner("trivy 0.70.0").unwrap_err().kind, ErrorKind::FailedPrecondition);
    }
}
