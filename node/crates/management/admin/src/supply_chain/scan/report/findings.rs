//! Merges the findings of an image's platforms, and applies their exceptions.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use domain::{Digest, RepositoryName};
use scans::{Finding, Findings};
use state::view::{Error, View};

use super::status::Platform;
use crate::Visibility;
use crate::supply_chain::scan::exceptions;
use crate::types::{ScanException, ScanFinding};

/// A page ends early after about this many bytes.
const PAGE_BYTES_MAX: usize = 1 << 20;

pub(super) type Documents = HashMap<Digest, Arc<Findings>>;

pub(super) struct Merged<'a> {
    finding: &'a Finding,
    exception: Option<ScanException>,
    /// Empty unless the image is an index.
    platforms: Vec<&'a Platform>,
}

/// The most severe first, and those with an exception last. A finding that has an exception on only some platforms
/// appears twice.
pub(super) fn merge<'a>(
    view: &View,
    visibility: &Visibility,
    repository: &RepositoryName,
    image: Digest,
    platforms: &'a [Platform],
    documents: &'a Documents,
) -> Result<Vec<Merged<'a>>, Error> {
    let now_ms = view.cluster_time_ms()?;
    let mut merged = BTreeMap::new();
    for platform in platforms {
        let Some(findings) = platform.findings().and_then(|document| documents.get(&document)) else { continue };
        let mut by_advisory: HashMap<String, Vec<_>> = HashMap::new();
        for exception in view.image_exceptions(repository, &platform.digest)? {
            by_advisory.entry(exception.key.advisory.to_ascii_lowercase()).or_default().push(exception);
        }
        for finding in findings.iter() {
            let candidates = by_advisory.get(&finding.advisory.to_ascii_lowercase());
            let exception = candidates.and_then(|candidates| exceptions::covering(candidates, finding));
            // Without the package URL, which names the architecture.
            let identity = [&finding.advisory, &finding.package, &finding.version, &finding.fixed_version];
            let entry = merged.entry((exception.is_some(), Reverse(finding.severity), identity)).or_insert_with(|| {
                let exception = exception.map(|exception| exceptions::describe(exception, now_ms, visibility));
                Merged { finding, exception, platforms: Vec::new() }
            });
            entry.platforms.extend((platform.digest != image).then_some(platform));
            entry.platforms.dedup_by_key(|platform| platform.digest);
        }
    }
    Ok(merged.into_values().collect())
}

/// The findings without an exception, indexed by `Severity as usize`, and the number of the others.
pub(super) fn count(merged: &[Merged<'_>]) -> ([u64; 5], u64) {
    let mut open = [0; 5];
    for item in merged.iter().filter(|item| item.exception.is_none()) {
        open[item.finding.severity as usize] += 1;
    }
    (open, merged.len() as u64 - open.iter().sum::<u64>())
}

pub(super) fn page(merged: &[Merged<'_>], start: usize, limit: usize) -> Vec<ScanFinding> {
    let mut items = Vec::new();
    let mut bytes = 0;
    for Merged { finding, exception, platforms } in merged.iter().skip(start).take(limit) {
        let Finding { advisory, package, version, severity, fixed_version, title, url, .. } = Finding::clone(finding);
        let platforms: Vec<String> = platforms.iter().map(|platform| platform.label()).collect();
        let texts = [&package, &version, &fixed_version, &title, &url].into_iter().chain(&platforms);
        bytes += texts.chain(exception.as_ref().map(|exception| &exception.reason)).map(String::len).sum::<usize>();
        let severity = severity.to_string();
        let exception = exception.clone();
        items.push(ScanFinding {
            advisory,
            severity,
            package,
            version,
            fixed_version,
            title,
            url,
            platforms,
            exception,
        });
        if bytes > PAGE_BYTES_MAX {
            break;
        }
    }
    items
}
