//! Finds the runnable manifests of an image, and combines their scans. Any doubt keeps an image from being clean.

use std::collections::{BTreeSet, HashMap};

use domain::manifest::attachment::{Attachment, classify, unselectable_children};
use domain::media_type::{DOCKER_LIST, OCI_INDEX};
use domain::{Digest, RepositoryName, Severity};
use health::units::thousands;
use itertools::Itertools as _;
use runtime::clock;
use serde::Deserialize;
use state::rows::{PackageSet, ScanDatabase, ScanStatus};
use state::view::{Error, View};

use crate::local::inventory_index::platforms;
use crate::types::ScanPlatform;

/// The most manifests under one index that are examined.
const MANIFESTS_MAX: usize = 1000;
/// The severities that a summary names.
const SEVERITIES_SHOWN: usize = 2;

/// An index has the last of these that any of its platforms has. `Display` gives the code in a response.
#[derive(Clone, Copy, Debug, derive_more::Display, PartialEq, Eq, PartialOrd, Ord)]
#[display(rename_all = "snake_case")]
pub(super) enum Status {
    Scanned,
    Unsupported,
    NoPackages,
    Incomplete,
    Failed,
    NotScanned,
    Pending,
}

impl Status {
    fn label(self) -> &'static str {
        match self {
            Status::Scanned => "scanned",
            Status::Unsupported => "cannot be scanned",
            Status::NoPackages => "no packages recognized",
            Status::Incomplete => "not fully scanned",
            Status::Failed => "scan failed",
            Status::NotScanned => "not scanned",
            Status::Pending => "scan pending",
        }
    }
}

impl From<ScanStatus> for Status {
    fn from(status: ScanStatus) -> Status {
        match status {
            ScanStatus::Pending => Status::Pending,
            ScanStatus::Scanned => Status::Scanned,
            ScanStatus::NoPackages => Status::NoPackages,
            ScanStatus::Unsupported => Status::Unsupported,
            ScanStatus::Incomplete => Status::Incomplete,
            ScanStatus::Failed => Status::Failed,
        }
    }
}

/// A runnable manifest, and its scan.
pub(super) struct Platform {
    pub(super) digest: Digest,
    /// Such as `linux/arm64`. Empty unless an index states it.
    pub(super) name: String,
    pub(super) status: Status,
    reason: String,
    scanner: String,
    pub(super) sbom: Option<Digest>,
    set: Option<PackageSet>,
}

impl Platform {
    fn without_result(digest: Digest, name: String, status: Status, reason: &str) -> Platform {
        Platform { digest, name, status, reason: reason.to_owned(), scanner: String::new(), sbom: None, set: None }
    }

    /// `None` for a signature or an attestation.
    fn read(view: &View, repository: &RepositoryName, digest: Digest, name: String) -> Result<Option<Platform>, Error> {
        if let Some((scan, set)) = view.image_findings(repository, &digest)? {
            let status = Status::from(scan.effective_status());
            let is_unexplained = status == Status::Pending && scan.reason.is_empty();
            let reason = if is_unexplained { pending_reason(view)?.to_owned() } else { scan.reason };
            let scanner = scan.origin.map(|origin| origin.scanner).unwrap_or_default();
            let sbom = scan.documents.map(|documents| documents.sbom);
            return Ok(Some(Platform { digest, name, status, reason, scanner, sbom, set }));
        }
        if !view.is_scan_subject(repository, &digest)? {
            return Ok(None);
        }
        Ok(Some(if view.is_scanning(repository.as_str())? {
            Platform::without_result(digest, name, Status::Pending, pending_reason(view)?)
        } else {
            Platform::without_result(digest, name, Status::NotScanned, "scanning is off for this repository")
        }))
    }

    /// The document that lists its findings, unless it has none.
    pub(super) fn findings(&self) -> Option<Digest> {
        let findings = &self.set.as_ref()?.findings;
        findings.counts.worst().map(|_| findings.document)
    }

    pub(super) fn label(&self) -> String {
        if self.name.is_empty() { format!("{:.19}", self.digest.to_string()) } else { self.name.clone() }
    }

    fn is_outdated(&self, generation: u64) -> bool {
        self.set.as_ref().is_some_and(|set| set.generation < generation)
    }

    pub(super) fn describe(&self, generation: u64) -> ScanPlatform {
        ScanPlatform {
            digest: self.digest.to_string(),
            platform: self.name.clone(),
            status: self.status.to_string(),
            reason: self.reason.clone(),
            scanner: self.scanner.clone(),
            outdated: self.is_outdated(generation),
            has_sbom: self.sbom.is_some(),
        }
    }
}

fn pending_reason(view: &View) -> Result<&'static str, Error> {
    let has_database = view.scan_database()?.active.is_some();
    Ok(if has_database { "it is waiting for a scan worker" } else { "no advisory database is active yet" })
}

/// The image itself, or the runnable manifests under an index, including those that the repository lacks.
pub(super) fn platforms(view: &View, repository: &RepositoryName, image: Digest) -> Result<Vec<Platform>, Error> {
    let mut platforms = Vec::new();
    let mut seen = BTreeSet::new();
    // Each manifest comes with its platform, and with whether an index offers it to runtimes.
    let mut pending = vec![(image, String::new(), false)];
    while let Some((digest, name, is_offered)) = pending.pop() {
        let Some(row) = view.manifest(repository, &digest)? else {
            let reason = "the repository does not have this manifest";
            platforms.push(Platform::without_result(digest, name, Status::Incomplete, reason));
            continue;
        };
        if ![OCI_INDEX, DOCKER_LIST].contains(&row.media_type.as_str()) {
            let platform = Platform::read(view, repository, digest, name.clone())?;
            if platform.is_none() && is_offered && has_image_config(view, repository, &digest)? {
                let reason = "a runtime can select it, but its layers claim to be signatures or attestations";
                platforms.push(Platform::without_result(digest, name, Status::Incomplete, reason));
            }
            platforms.extend(platform);
            continue;
        }
        let body = view.manifest_body(repository, &digest)?.unwrap_or_default();
        let mut names = platform_names(&body);
        let unselectable = unselectable_children(&body);
        for child in view.children(repository, &digest)? {
            let is_offered = !unselectable.contains(&child.digest);
            if (child.manifest || (child.missing && is_offered)) && seen.insert((child.digest, is_offered)) {
                pending.push((child.digest, names.remove(&child.digest.to_string()).unwrap_or_default(), is_offered));
            }
        }
        if seen.len() > MANIFESTS_MAX {
            let reason = "the index has too many manifests to combine their scans; name one by its digest";
            return Ok(vec![Platform::without_result(image, String::new(), Status::Incomplete, reason)]);
        }
    }
    platforms.sort_by(|left, right| (&left.name, left.digest).cmp(&(&right.name, right.digest)));
    Ok(platforms)
}

/// True for an attachment that some runtimes would unpack.
fn has_image_config(view: &View, repository: &RepositoryName, digest: &Digest) -> Result<bool, Error> {
    let body = view.manifest_body(repository, digest)?.unwrap_or_default();
    Ok(matches!(classify(&body), Some(Attachment::ImageShaped { .. })))
}

/// By digest. The names are only displayed, so a malformed index has none.
fn platform_names(index: &[u8]) -> HashMap<String, String> {
    #[derive(Deserialize)]
    struct Child {
        digest: String,
        platform: Option<platforms::Platform>,
    }
    #[derive(Deserialize)]
    struct Index {
        manifests: Vec<Child>,
    }
    let children = serde_json::from_slice::<Index>(index).into_iter().flat_map(|index| index.manifests);
    children.map(|child| (child.digest, child.platform.unwrap_or_default().name())).collect()
}

/// What the scans of an image's platforms amount to.
pub(super) struct Combined {
    pub(super) status: Status,
    pub(super) reason: String,
    /// The most findings that any platform has, indexed by `Severity as usize`.
    pub(super) counts: [u64; 5],
    is_outdated: bool,
    is_stale: bool,
}

impl Combined {
    pub(super) fn of(platforms: &[Platform], database: &ScanDatabase) -> Combined {
        let (status, reason) = match platforms.iter().max_by_key(|platform| platform.status) {
            None => (Status::Unsupported, "it contains no runnable image".to_owned()),
            Some(last) if platforms.iter().all(|it| it.status == last.status && it.reason == last.reason) => {
                (last.status, last.reason.clone())
            }
            Some(last) => {
                let is_partial =
                    last.status <= Status::NoPackages && platforms.iter().any(|it| it.status != last.status);
                let cause = if last.reason.is_empty() { last.status.label() } else { &last.reason };
                (if is_partial { Status::Incomplete } else { last.status }, format!("{}: {cause}", last.label()))
            }
        };
        let sets = || platforms.iter().filter_map(|platform| platform.set.as_ref());
        let most = |severity: Severity| sets().map(|set| set.findings.counts.all[severity as usize]).max();
        Combined {
            status,
            reason,
            counts: Severity::ALL.map(|severity| u64::from(most(severity).unwrap_or(0))),
            is_outdated: platforms.iter().any(|platform| platform.is_outdated(database.generation)),
            is_stale: sets().next().is_some() && database.is_stale(clock::wall_ms()),
        }
    }

    pub(super) fn is_clean(&self) -> bool {
        let is_complete = self.status == Status::Scanned;
        is_complete && self.counts == [0; 5] && !self.is_outdated && !self.is_stale
    }

    /// `open` counts the findings without an exception, like [`Combined::counts`].
    pub(super) fn summary(&self, open: [u64; 5], excepted: u64) -> String {
        let mut parts = Vec::new();
        if self.status != Status::Scanned {
            parts.push(self.status.label().to_owned());
        }
        let found = Severity::ALL.into_iter().zip(open).rev().filter(|(_, count)| *count > 0).collect_vec();
        let (shown, others) = found.split_at(found.len().min(SEVERITIES_SHOWN));
        parts.extend(shown.iter().map(|(severity, count)| format!("{} {severity}", thousands(*count))));
        let others: u64 = others.iter().map(|(_, count)| count).sum();
        for (count, label) in [(others, "lower"), (excepted, "excepted")] {
            parts.extend((count > 0).then(|| format!("{} {label}", thousands(count))));
        }
        match (parts.is_empty(), self.is_clean()) {
            (true, true) => "no known vulnerabilities".to_owned(),
            (true, false) => "no findings in an outdated scan".to_owned(),
            (false, _) => parts.join(", "),
        }
    }

    pub(super) fn warnings(&self) -> Vec<String> {
        let warnings = [
            (self.is_outdated, "the findings come from an earlier advisory database, and a rescan is due"),
            (self.is_stale, "the advisory database is stale, and may lack recent advisories"),
        ];
        warnings.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn combine(statuses: &[Status]) -> Combined {
        let platform = |status: &Status| Platform::without_result(Digest::Sha256([1; 32]), String::new(), *status, "");
        Combined::of(&statuses.iter().map(platform).collect_vec(), &ScanDatabase::default())
    }

    #[test]
    fn index_is_clean_only_if_every_platform_is_scanned() {
        assert!(combine(&[Status::Scanned, Status::Scanned]).is_clean());
        assert!(!combine(&[]).is_clean());
        for (other, expected) in [
            (Status::Unsupported, Status::Incomplete),
            (Status::NoPackages, Status::Incomplete),
            (Status::Incomplete, Status::Incomplete),
            (Status::Failed, Status::Failed),
            (Status::NotScanned, Status::NotScanned),
            (Status::Pending, Status::Pending),
        ] {
            let combined = combine(&[Status::Scanned, other]);
            assert_eq!((combined.status, combined.is_clean()), (expected, false));
            assert_eq!(combined.summary([0; 5], 0), expected.label());
            assert_eq!(combine(&[other, other]).status, other);
        }
    }

    #[test]
    fn old_results_are_not_clean() {
        for (is_outdated, is_stale) in [(true, false), (false, true)] {
            let combined = Combined { is_outdated, is_stale, ..combine(&[Status::Scanned]) };
            assert!(!combined.is_clean() && combined.warnings().len() == 1);
            assert_eq!(combined.summary([0; 5], 0), "no findings in an outdated scan");
        }
    }

    #[test]
    fn summary_starts_with_the_worst() {
        assert_eq!(combine(&[Status::Scanned]).summary([1, 2, 0, 3, 4], 5), "4 critical, 3 high, 3 lower, 5 excepted");
        assert_eq!(combine(&[Status::Incomplete]).summary([0, 1, 0, 0, 0], 0), "not fully scanned, 1 low");
    }
}
