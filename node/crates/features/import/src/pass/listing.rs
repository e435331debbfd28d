//! Lists the repositories and images of a source, and applies the job's filters and names.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use domain::{Digest, Reference, RepositoryName, Tag};
use futures_util::{StreamExt as _, stream};
use state::view::tag_subject;
use tokio::sync::Mutex;

use super::document::Document;
use super::{Mode, Pass, Step, next_page, proxy_caches};
use crate::failure::Failure;
use crate::progress::Position;
use crate::services::location;
use crate::source::{ENTRIES_MAX, Listing, REPOSITORIES_MAX};

/// Entries that stay in memory after the listing. Further repositories are listed again when their turn comes.
const ENTRIES_KEPT_MAX: u64 = 50_000;
/// Repositories that are listed concurrently.
const LISTINGS_MAX: usize = 32;
/// Manifests that each listing reads concurrently.
const INSPECTIONS_MAX: usize = 8;
const NO_IMAGES: &str = "the last full pass found no images; if it should have, check the filters and the account";

pub(crate) struct ListedRepository {
    pub(crate) source: RepositoryName,
    pub(crate) target: RepositoryName,
    pub(crate) tags: u64,
    pub(super) images: u64,
    pub(super) has_failed: bool,
    contents: Option<Contents>,
}

/// Signatures and other referrers that a tag filter leaves out, by subject. They are copied if their subject is.
pub(super) type Attachments = HashMap<Digest, Vec<Reference>>;

#[derive(Default)]
struct Contents {
    entries: Vec<Entry>,
    attachments: Attachments,
}

pub(super) struct Repository {
    pub(super) source: RepositoryName,
    pub(super) target: RepositoryName,
    pub(super) attachments: Attachments,
}

/// A tag, or a manifest that no tag reaches.
pub(super) struct Entry {
    pub(super) reference: Reference,
    pub(super) modified_ms: Option<u64>,
}

impl Entry {
    pub(super) fn new(reference: Reference) -> Entry {
        Entry { reference, modified_ms: None }
    }

    pub(super) fn position(&self, repository: &RepositoryName) -> Position {
        let (repository, reference) = (repository.to_string(), self.reference.to_string());
        Position { repository, modified_ms: self.modified_ms, reference }
    }
}

impl Pass {
    /// Returns the local name of each selected repository.
    pub(crate) async fn select_repositories(&self) -> Result<BTreeMap<RepositoryName, RepositoryName>, Failure> {
        let (given, map) = (&self.job.settings.options.repositories, &self.job.row.names);
        let mut names = given.clone();
        let mut caches = BTreeSet::new();
        if given.is_empty() {
            names = self.read_listing(self.source.repositories()).await?;
            caches = self.skip_proxy_caches(&mut names).await;
        }
        names.sort();
        names.dedup();
        let (total, mut sources) = (names.len(), BTreeMap::new());
        for name in &names {
            tokio::task::coop::consume_budget().await;
            match (RepositoryName::parse(name), map.to_local(name)) {
                _ if !map.selects(name) => {}
                (Err(error), _) => self.report_failure(name, "", &error.to_string()),
                (_, None) => self.report_failure(name, "", "its local name is empty or too long; change --map"),
                (Ok(source), Some(target)) => {
                    // The fallback of a cut-over prefers the same one.
                    let is_listed = |other: &RepositoryName| names.binary_search(&other.to_string()).is_ok();
                    match map.sources(&target).into_iter().find(is_listed).filter(|first| *first != source) {
                        Some(first) => {
                            self.report_failure(name, "", &format!("`{first}` also maps to `{target}`; change --map"));
                        }
                        None => drop(sources.insert(source, target)),
                    }
                }
            }
        }
        if let Some(backup) = self.source.backup() {
            self.check_restorable(&backup.describe(), &sources)?;
        }
        Err(Failure::Permanent(match sources.len() {
            // A site may be set up before its first image exists.
            0 if self.job.settings.options.follow => return Ok(sources),
            0 if !caches.is_empty() => {
                format!("no repository is left: {}", proxy_caches::describe(&caches, Mode::Copy))
            }
            0 if total == 0 => "the source lists no repositories; check its location and the account".to_owned(),
            0 => format!("none of the source's {total} repositories is selected; check --include, --exclude and --map"),
            1..=REPOSITORIES_MAX => return Ok(sources),
            _ => format!("the source has more than {REPOSITORIES_MAX} repositories; split the import with --include"),
        }))
    }

    fn check_restorable(&self, backup: &str, names: &BTreeMap<RepositoryName, RepositoryName>) -> Result<(), Failure> {
        if names.is_empty() {
            return Err(Failure::Permanent(format!(
                "{backup} has no such repository; check the name, or choose an earlier time with --at"
            )));
        }
        let view = self.view()?;
        for target in names.values() {
            if let Some((namespace, _)) = view.namespace_removal(target.as_str())? {
                return Err(Failure::Permanent(format!(
                    "the namespace `{namespace}` was removed; first run `cluster-cli namespace create {namespace} \
                     --keep-trash`, and set its policies again"
                )));
            }
        }
        Ok(())
    }

    pub(super) async fn list(&self) -> Result<Vec<ListedRepository>, Failure> {
        let names = Box::pin(self.select_repositories()).await?;
        if self.mode == Mode::Copy {
            let samples = location::samples(&*self.services.reads.zones()?, names.values());
            if !self.services.job_regions(&self.job, &samples)?.contains(&self.services.reads.region()) {
                return Err(Failure::Misplaced(samples));
            }
        }
        self.tally.lock().counts.repositories = names.len() as u64;
        let listings = stream::iter(names).map(|(source, target)| self.list_repository(source, target));
        let mut listings = listings.buffered(self.concurrent_listings());
        let (mut listed, mut images) = (Vec::new(), 0);
        while let Some(mut repository) = listings.next().await.transpose()? {
            images += repository.images;
            if images > ENTRIES_KEPT_MAX && repository.images > 0 {
                repository.contents = None;
            }
            listed.push(repository);
            let counts = &mut self.tally.lock().counts;
            counts.images = counts.images.max(images);
        }
        let mut tally = self.tally.lock();
        if images == 0 && self.job.settings.options.follow {
            tally.note(NO_IMAGES);
        } else if images == 0 {
            let cause =
                tally.problems.values().next().map_or("check --tags and the account's permissions", |text| text);
            return Err(Failure::Permanent(format!(
                "the source lists no images in the selected repositories: {cause}"
            )));
        }
        (tally.counts.images, tally.counts.is_listed) = (images, true);
        Ok(listed)
    }

    pub(super) fn concurrent_listings(&self) -> usize {
        LISTINGS_MAX.min(self.job.settings.options.concurrency())
    }

    fn list_repository(&self, source: RepositoryName, target: RepositoryName) -> Step<'_, ListedRepository> {
        Box::pin(async move {
            let result = self.read_contents(&source, &target).await;
            let contents = self.park(target.as_str(), "", result.map_err(|failure| self.inconclusive(failure)))?;
            self.tally.lock().counts.repositories_omitted += u64::from(contents.is_none());
            let (has_failed, contents) = (contents.is_none(), contents.unwrap_or_default());
            let tags = contents.entries.iter().filter(|entry| matches!(entry.reference, Reference::Tag(_))).count();
            let (tags, images) = (tags as u64, contents.entries.len() as u64);
            Ok(ListedRepository { source, target, tags, images, has_failed, contents: Some(contents) })
        })
    }

    pub(super) async fn take_entries(
        &self,
        listed: &mut ListedRepository,
    ) -> Result<(Arc<Repository>, Vec<Entry>), Failure> {
        let (source, target) = (listed.source.clone(), listed.target.clone());
        if listed.contents.is_none() {
            *listed = self.list_repository(source.clone(), target.clone()).await?;
        }
        let Contents { entries, attachments } = listed.contents.take().unwrap_or_default();
        Ok((Arc::new(Repository { source, target, attachments }), entries))
    }

    /// Each page has its own retries, so that a failure never restarts the listing.
    async fn read_listing(&self, listing: Listing<'_>) -> Result<Vec<String>, Failure> {
        let listing = Mutex::new(listing);
        let mut names = Vec::new();
        while let Some(page) = self.retry(&|| Box::pin(self.request_page(&listing))).await? {
            names.extend(page);
        }
        Ok(names)
    }

    async fn request_page(&self, listing: &Mutex<Listing<'_>>) -> Result<Option<Vec<String>>, Failure> {
        self.request(&|| Box::pin(next_page(listing))).await
    }

    /// Returns sorted, distinct names.
    pub(super) async fn list_tags(&self, source: &RepositoryName) -> Result<Vec<String>, Failure> {
        let mut tags = match self.read_listing(self.source.tags(source)).await {
            Err(Failure::Missing(_)) if self.may_be_missing(source)? => Vec::new(),
            result => result?,
        };
        if tags.len() > ENTRIES_MAX {
            return Err(Failure::Permanent(format!("the repository has more than {ENTRIES_MAX} tags")));
        }
        tags.sort();
        tags.dedup();
        Ok(tags)
    }

    /// distribution's catalog includes repositories that never had a tag, and answers 404 for their tags. A name from
    /// `--repository` is probably mistyped, unless it was copied before or may still be created.
    fn may_be_missing(&self, source: &RepositoryName) -> Result<bool, Failure> {
        let options = &self.job.settings.options;
        if options.repositories.is_empty() || options.follow {
            return Ok(true);
        }
        let Some(target) = self.job.row.names.to_local(source.as_str()) else { return Ok(false) };
        Ok(options.prune && self.view()?.repository(&target)?.is_some())
    }

    pub(super) async fn list_attachments(&self, repository: &Repository) -> Result<Attachments, Failure> {
        Ok(self.read_contents(&repository.source, &repository.target).await?.attachments)
    }

    async fn read_contents(&self, source: &RepositoryName, target: &RepositoryName) -> Result<Contents, Failure> {
        let options = &self.job.settings.options;
        // A gate needs the signatures before the tag, even those that are also copied under their own tags.
        let is_gated = self.mode == Mode::Copy && !self.view()?.gates_of(target)?.is_empty();
        let mut contents = Contents::default();
        let names = self.list_tags(source).await?;
        let mut deployed = Box::pin(self.list_deployed(source, target, &names)).await?;
        for name in names {
            tokio::task::coop::consume_budget().await;
            let is_selected = options.selects_tag(&name);
            let tag = match Tag::parse(&name) {
                Ok(tag) => tag,
                Err(error) if is_selected => {
                    self.report_failure(target.as_str(), &name, &error.to_string());
                    continue;
                }
                Err(_) => continue,
            };
            let is_selected = deployed.remove(&Reference::Tag(tag.clone())) || is_selected;
            if let Some(subject) = tag_subject(&tag).filter(|_| !options.no_tags && (is_gated || !is_selected)) {
                contents.attachments.entry(subject).or_default().push(Reference::Tag(tag.clone()));
            }
            if is_selected {
                contents.entries.push(Entry::new(Reference::Tag(tag)));
            }
        }
        if self.source.kind().lists_untagged() {
            self.add_times_and_untagged(source, &mut contents).await?;
        }
        contents.entries.extend(deployed.into_iter().map(Entry::new));
        contents.entries.sort_by_cached_key(|entry| (entry.modified_ms, entry.reference.to_string()));
        Ok(contents)
    }

    async fn add_times_and_untagged(&self, source: &RepositoryName, contents: &mut Contents) -> Result<(), Failure> {
        let listed = self.retry(&|| self.source.manifests(source)).await?;
        let mut untagged: HashSet<Digest> = listed.into_iter().collect();
        let tags = stream::iter(std::mem::take(&mut contents.entries));
        let mut tags = tags.map(|entry| self.inspect(source, entry.reference)).buffered(INSPECTIONS_MAX);
        while let Some((reference, document)) = tags.next().await.transpose()? {
            if let Some(document) = &document {
                untagged.remove(&document.digest);
            }
            contents.entries.push(Entry { reference, modified_ms: document.as_ref().and_then(|it| it.modified_ms) });
            for child in document.iter().flat_map(|document| &document.manifests) {
                untagged.remove(&child.digest);
            }
        }
        let untagged = untagged.into_iter().map(Reference::Digest);
        if self.job.settings.options.tags.is_empty() {
            contents.entries.extend(untagged.map(Entry::new));
            return Ok(());
        }
        let mut others = stream::iter(untagged).map(|digest| self.inspect(source, digest)).buffered(INSPECTIONS_MAX);
        while let Some((reference, document)) = others.next().await.transpose()? {
            if let Some(subject) = document.and_then(|document| document.subject) {
                contents.attachments.entry(subject).or_default().push(reference);
            }
        }
        Ok(())
    }

    /// Returns no document for a broken manifest, which is reported when its turn comes.
    fn inspect<'a>(&'a self, source: &'a RepositoryName, name: Reference) -> Step<'a, (Reference, Option<Document>)> {
        Box::pin(async move {
            match self.retry(&|| Box::pin(Document::fetch(&*self.source, source, &name))).await {
                Err(failure) if !failure.is_confined_to_image() => Err(failure),
                result => Ok((name, result.ok())),
            }
        })
    }
}
