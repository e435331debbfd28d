//! Remembers the package sets of each repository until its rows change, so that a search reads two rows for it.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use domain::media_type::{DOCKER_LIST, OCI_INDEX};
use domain::{Digest, RepositoryName, Revision};
use state::access::covers;
use state::rows::{Repository, ScanCounts, ScanStatus};
use state::view::{Content, ContentKind, Error, View};

use super::terms::DocumentKind;

/// Repositories and package sets, at about 200 bytes each. Further repositories are read for every search.
const ROWS_MAX: usize = 1_000_000;

/// The images of a repository that have the same packages.
pub(crate) struct SetSummary {
    pub(crate) packages: Digest,
    findings: Digest,
    pub(crate) images: u64,
    pub(crate) generation: u64,
}

impl SetSummary {
    pub(crate) fn document(&self, kind: DocumentKind) -> Digest {
        match kind {
            DocumentKind::Findings => self.findings,
            DocumentKind::Packages => self.packages,
        }
    }
}

pub(crate) struct Summary {
    pub(crate) repository: RepositoryName,
    pub(crate) sets: Vec<SetSummary>,
    /// The container images that have no complete result. Some of them may be in a set.
    pub(crate) unscanned: u64,
    /// The rows that it was made from.
    row: Repository,
    changed: Revision,
}

impl Summary {
    fn read(view: &View, repository: &RepositoryName, row: Repository, counts: &ScanCounts) -> Result<Summary, Error> {
        let mut sets = Vec::new();
        view.visit_package_sets(repository, |packages, set| {
            let findings = set.findings.document;
            if set.images > 0 {
                sets.push(SetSummary { packages, findings, images: set.images, generation: set.generation });
            }
        })?;
        let with_row: u64 = counts.statuses.iter().sum();
        let [scanned, unsupported] =
            [ScanStatus::Scanned, ScanStatus::Unsupported].map(|it| counts.statuses[it as usize]);
        let mut unscanned = with_row - scanned - unsupported;
        let may_lack_rows =
            with_row < row.manifests && (view.is_scan_backfill_running()? || !view.is_scanning(repository.as_str())?);
        if may_lack_rows || unsupported > 0 {
            unscanned += count_unread_images(view, repository)?;
        }
        Ok(Summary { repository: repository.clone(), sets, unscanned, row, changed: counts.changed })
    }

    /// A rescan that finds the same does not move `changed`, so a summary with outdated sets is never current.
    fn is_current(&self, row: &Repository, counts: &ScanCounts, generation: u64) -> bool {
        self.row == *row && self.changed == counts.changed && self.sets.iter().all(|set| set.generation >= generation)
    }

    fn rows(&self) -> usize {
        1 + self.sets.len()
    }
}

/// The container images that have no scan row, or that no scanner can read. Other artifacts have no packages to miss.
fn count_unread_images(view: &View, repository: &RepositoryName) -> Result<u64, Error> {
    let mut candidates = Vec::new();
    view.scan_content(ContentKind::Manifest, Some(repository), |_, rows| {
        for row in rows {
            if let Content::Manifest(digest, Some(manifest)) = row
                && ![OCI_INDEX, DOCKER_LIST].contains(&manifest.media_type.as_str())
            {
                candidates.push(digest);
            }
        }
    })?;
    let mut count = 0;
    for digest in &candidates {
        let is_unread = view.image_scan(repository, digest)?.is_none_or(|scan| scan.status == ScanStatus::Unsupported);
        count += u64::from(is_unread && view.is_container_image(repository, digest)?);
    }
    Ok(count)
}

#[derive(Default)]
pub(crate) struct Summaries {
    cached: HashMap<RepositoryName, Arc<Summary>>,
    rows: usize,
}

impl Summaries {
    /// The repositories under the disjoint `prefixes`, sorted by name.
    pub(crate) fn current(&mut self, view: &View, prefixes: &[String]) -> Result<Vec<Arc<Summary>>, Error> {
        let generation = view.scan_database()?.generation;
        let mut summaries = Vec::new();
        for prefix in prefixes {
            let counts: HashMap<_, _> = view.repository_scan_counts(prefix)?.into_iter().collect();
            for (name, row) in view.repositories_starting_with(prefix)? {
                if !covers(prefix, name.as_str()) {
                    continue;
                }
                let counts = counts.get(&name).copied().unwrap_or_default();
                let cached = self.cached.get(&name).filter(|cached| cached.is_current(&row, &counts, generation));
                summaries.push(match cached {
                    Some(cached) => Arc::clone(cached),
                    None => self.remember(Summary::read(view, &name, row, &counts)?),
                });
            }
        }
        summaries.sort_by(|left, right| left.repository.cmp(&right.repository));
        Ok(summaries)
    }

    fn remember(&mut self, summary: Summary) -> Arc<Summary> {
        let summary = Arc::new(summary);
        self.rows -= self.cached.remove(&summary.repository).map_or(0, |old| old.rows());
        if self.rows + summary.rows() <= ROWS_MAX {
            self.rows += summary.rows();
            self.cached.insert(summary.repository.clone(), Arc::clone(&summary));
        }
        summary
    }

    /// Forgets the deleted repositories. Returns the documents of the others, and those of `in_use`.
    pub(crate) fn live_documents(&mut self, view: &View, in_use: &[Arc<Summary>]) -> HashSet<Digest> {
        // A summary that the running search holds is known to be current.
        self.cached.retain(|name, cached| Arc::strong_count(cached) > 1 || !matches!(view.repository(name), Ok(None)));
        self.rows = self.cached.values().map(|cached| cached.rows()).sum();
        let sets = self.cached.values().chain(in_use).flat_map(|summary| &summary.sets);
        sets.flat_map(|set| [set.packages, set.findings]).collect()
    }
}
