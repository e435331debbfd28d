//! Finds images by advisory or package, and says where they were last used.
//!
//! A search reads only this node's state and blobs. It works on package sets, and lists the images of a repository only
//! if they are on the page or must be filtered by their use.
//!
//! ```text
//! coverage, usage   the wording for what a search could not see; pulls of images and their indexes
//! query             the arguments
//! ```

mod coverage;
mod query;
pub(crate) mod usage;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use boxed::boxed;
use domain::{Digest, RepositoryName};
use itertools::Itertools as _;
use state::View;
use state::rows::ScanException;

use self::query::Query;
pub use self::query::TERM_CHARS_MAX;
use crate::images::deployments;
use crate::local::findings_index::Tables;
use crate::local::findings_index::summaries::{SetSummary, Summary};
use crate::local::findings_index::terms::{Entry, Matches, Term, Terms};
use crate::types::{FindImagesRequest, FindImagesResponse, FoundImage, FoundPackage, ScanCoverage};
use crate::{Context, Error};

/// How long a client without live updates waits for the index.
pub const REQUEST_WAIT: Duration = Duration::from_secs(20);
const PACKAGES_MAX: usize = 10;
/// A page ends early after this many bytes of package names and versions.
const PAGE_BYTES_MAX: usize = 1 << 20;

/// The result of one search of the index as it is.
#[derive(Default)]
struct Pass {
    response: FindImagesResponse,
    coverage: ScanCoverage,
    /// The local documents that the index lacks. `coverage.indexing` counts their images.
    missing: HashSet<Digest>,
    page_bytes: usize,
    /// A searched image has the term, even if a filter leaves that image out.
    has_term: bool,
}

/// Waits up to `wait` for documents that are not in the index yet. The coverage counts the images that it still lacks.
#[boxed]
pub async fn find(context: &Context, request: FindImagesRequest, wait: Duration) -> Result<FindImagesResponse, Error> {
    if request.deployed && !deployments::is_shown_to(context) {
        context.require_account()?;
    }
    let services = context.services();
    let query = Arc::new(Query::parse(context.view(), context.visibility(), &request)?);
    coverage::require_reporter(context.view(), &query)?;
    let search = || {
        let search = Search {
            view: context.shared_view(),
            query: Arc::clone(&query),
            replication: services.replication.clone(),
        };
        services.findings.read(move |tables| search.run(tables))
    };
    let mut pass = search().await?;
    if !pass.missing.is_empty() {
        let replication = services.replication.clone();
        let has_ended =
            services.findings.load(services.blobs.clone(), replication, query.kind(), pass.missing, wait).await;
        pass = search().await?;
        if has_ended {
            pass.coverage.unavailable += std::mem::take(&mut pass.coverage.indexing);
        }
    }
    coverage::require_known_id(&query, pass.coverage, pass.has_term)?;
    pass.response.items.iter_mut().for_each(|image| deployments::redact(context, &mut image.deployed));
    coverage::explain(context.view(), &query, pass.coverage, pass.response)
}

struct Search {
    view: Arc<View>,
    query: Arc<Query>,
    replication: replication::Handle,
}

/// A package set, and its entries that match.
type Hit<'a> = (&'a SetSummary, &'a [&'a Entry]);

impl Search {
    fn run(&self, tables: &mut Tables) -> Result<Pass, Error> {
        let summaries = tables.summaries.current(&self.view, &self.query.prefixes)?;
        let mut pass = Pass::default();
        self.measure_coverage(&tables.terms, &summaries, &mut pass)?;
        if !pass.missing.is_empty() {
            tables.terms.collect_garbage(&tables.summaries.live_documents(&self.view, &summaries));
        }
        let matches = self.find_entries(&tables.terms, &summaries);
        for summary in &summaries {
            let hits = summary.sets.iter().filter_map(|set| {
                let number = tables.terms.number(&set.document(self.query.kind()))?;
                Some((set, matches.get(&number)?.as_slice()))
            });
            let hits = hits.collect_vec();
            pass.has_term |= !hits.is_empty();
            self.add_images(&summary.repository, &hits, &mut pass)?;
        }
        Ok(pass)
    }

    /// An alias also finds the results that name only the advisory's main id, as those of older workers do.
    fn find_entries<'a>(&self, terms: &'a Terms, summaries: &[Arc<Summary>]) -> Matches<'a> {
        let mut matches = terms.search(&self.query.term, |entry| self.query.accepts(entry));
        let Some(requested) = self.query.advisory() else { return matches };
        let sets = summaries.iter().flat_map(|summary| &summary.sets);
        let visible = sets.filter_map(|set| matches.get(&terms.number(&set.document(self.query.kind()))?)).flatten();
        let others = visible.filter(|entry| !entry.advisory.eq_ignore_ascii_case(requested));
        for id in BTreeSet::from_iter(others.map(|entry| entry.advisory.to_ascii_lowercase())) {
            for (number, found) in terms.search(&Term::Advisory(id), |_| true) {
                let entries = matches.entry(number).or_default();
                entries.extend(found);
                entries.sort();
                entries.dedup();
            }
        }
        matches
    }

    fn measure_coverage(&self, terms: &Terms, summaries: &[Arc<Summary>], pass: &mut Pass) -> Result<(), Error> {
        let generation = self.view.scan_database()?.generation;
        let Pass { coverage, missing, .. } = pass;
        coverage.unscanned = summaries.iter().map(|summary| summary.unscanned).sum();
        for set in summaries.iter().flat_map(|summary| &summary.sets) {
            let document = set.document(self.query.kind());
            if terms.number(&document).is_some() {
                coverage.searched += set.images;
                coverage.outdated += if set.generation < generation { set.images } else { 0 };
            } else if self.replication.readable_replica(document).is_some() {
                coverage.indexing += set.images;
                missing.insert(document);
            } else {
                coverage.unavailable += set.images;
            }
        }
        Ok(())
    }

    /// Counts the matching images of a repository, and describes those that are on the page.
    fn add_images(&self, repository: &RepositoryName, hits: &[Hit<'_>], pass: &mut Pass) -> Result<(), Error> {
        let Query { after, limit, usage, is_deployed, .. } = &*self.query;
        let Pass { response, page_bytes, .. } = pass;
        let is_off_page = response.next.is_some() || after.as_ref().is_some_and(|(name, _)| name > repository);
        if hits.is_empty() || (is_off_page && usage.is_none() && !is_deployed) {
            response.total += hits.iter().map(|(set, _)| set.images).sum::<u64>();
            return Ok(());
        }
        let mut images = self.list_images(repository, hits)?;
        if *is_deployed {
            images = self.select_deployed(repository, images)?;
        }
        response.total += images.len() as u64;
        if is_off_page {
            return Ok(());
        }
        images.retain(|(digest, _)| after.as_ref().is_none_or(|(name, last)| name < repository || last < digest));
        let may_have_exceptions = !images.is_empty() && self.has_exceptions(repository)?;
        for (digest, entries) in images.into_iter().k_smallest_by_key(limit + 1, |(digest, _)| *digest) {
            if response.items.len() == *limit || *page_bytes > PAGE_BYTES_MAX {
                response.next = response.items.last().map(|last| format!("{}@{}", last.repository, last.digest));
                break;
            }
            let exceptions =
                if may_have_exceptions { self.view.image_exceptions(repository, &digest)? } else { Vec::new() };
            let packages = entries.iter().k_smallest(PACKAGES_MAX).map(|entry| describe_entry(entry, &exceptions));
            let image = FoundImage {
                packages: packages.dedup().collect(),
                has_more_packages: entries.len() > PACKAGES_MAX,
                ..usage::describe(&self.view, repository, digest)?
            };
            let sizes = image.packages.iter().map(|it| it.package.len() + it.version.len() + it.fixed_version.len());
            *page_bytes += sizes.sum::<usize>();
            response.items.push(image);
        }
        Ok(())
    }

    fn list_images<'a>(
        &self,
        repository: &RepositoryName,
        hits: &[Hit<'a>],
    ) -> Result<Vec<(Digest, &'a [&'a Entry])>, Error> {
        let used =
            self.query.usage.map(|filter| self.view.images_used_since(repository, filter.since_ms, filter.region));
        let mut used: Option<BTreeSet<Digest>> = used.transpose()?;
        // A deployed image is in use, but in no particular region.
        if let Some(used) = &mut used
            && self.query.usage.is_some_and(|filter| filter.region.is_none())
        {
            used.extend(self.view.deployed_manifests(repository)?);
        }
        if let Some(used) = used.take_if(|used| used.len() < hits.len()) {
            return self.select_used(repository, used, hits);
        }
        let mut images = Vec::new();
        for (set, entries) in hits {
            let digests = self.view.package_set_images(repository, &set.packages, usize::MAX)?;
            images.extend(digests.into_iter().map(|digest| (digest, *entries)));
        }
        if let Some(used) = used {
            let used = usage::include_children(&self.view, repository, used, images.iter().map(|(digest, _)| *digest))?;
            images.retain(|(digest, _)| used.contains(digest));
        }
        Ok(images)
    }

    /// Starts from the images in use, which is cheaper if they are fewer than the package sets.
    fn select_used<'a>(
        &self,
        repository: &RepositoryName,
        used: BTreeSet<Digest>,
        hits: &[Hit<'a>],
    ) -> Result<Vec<(Digest, &'a [&'a Entry])>, Error> {
        let sets: HashMap<Digest, _> = hits.iter().map(|(set, entries)| (set.packages, *entries)).collect();
        let mut images = Vec::new();
        for digest in usage::with_children(&self.view, repository, used)? {
            let scan = self.view.image_scan(repository, &digest)?.filter(|scan| !scan.is_trashed);
            let entries = scan.and_then(|scan| scan.documents).and_then(|documents| sets.get(&documents.packages));
            images.extend(entries.map(|entries| (digest, *entries)));
        }
        Ok(images)
    }

    fn select_deployed<T>(
        &self,
        repository: &RepositoryName,
        images: Vec<(Digest, T)>,
    ) -> Result<Vec<(Digest, T)>, Error> {
        let mut deployed = Vec::new();
        for image in images {
            if self.view.reporters_of(repository, &image.0)?.values().any(|row| row.until_ms.is_none()) {
                deployed.push(image);
            }
        }
        Ok(deployed)
    }

    fn has_exceptions(&self, repository: &RepositoryName) -> Result<bool, Error> {
        Ok(self.query.advisory().is_some() && !self.view.inherited_scan_exceptions(repository.as_str())?.is_empty())
    }
}

fn describe_entry(entry: &Entry, exceptions: &[ScanException]) -> FoundPackage {
    let Entry { package, version, advisory, severity, fixed_version, purl, alias: _ } = entry.clone();
    let Some(severity) = severity else { return FoundPackage { package, version, ..FoundPackage::default() } };
    let finding = scans::Finding {
        advisory,
        package,
        version,
        severity,
        fixed_version,
        title: String::new(),
        url: String::new(),
        purl,
        aliases: Vec::new(),
    };
    let excepted = super::exceptions::covering(exceptions, &finding).is_some();
    let scans::Finding { advisory, package, version, fixed_version, .. } = finding;
    FoundPackage { package, version, advisory, severity: severity.to_string(), fixed_version, excepted }
}
