//! Admin operation for `cluster-cli verify`. It checks manifests, blobs and the replicas of every member, in
//! time-limited batches.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use boxed::boxed;
use domain::manifest::digest_of;
use domain::{Digest, NodeId, Reference, RepositoryName};
use health::images::ImageState;
use itertools::Itertools as _;
use registry::manifest::GetError;
use registry::read::ReadOptions;
use replication::handle::{CheckOptions, ReplicaCondition};
use runtime::clock;
use serde::{Deserialize, Serialize};
use state::rows::ReplicaAccess;
use state::view::{Error as StateError, View};

use crate::local::availability::conditions::Conditions;
use crate::local::availability::content::{Checker, Dependents};
use crate::paging::decode_cursor;
use crate::types::{IntegrityProblem, VerifyRequest, VerifyResponse};
use crate::{Error, Services};

/// Time budget of one request. The last round may exceed it.
const BATCH_DURATION: Duration = Duration::from_secs(1);
/// Manifests or blob entries per page.
const PAGE_SIZE: usize = 100;
/// Blobs per page when their contents are read.
const DEEP_PAGE_SIZE: usize = 10;
/// A round reads pages until they have this many blobs, or this many manifests and pages. It then asks each member
/// about all of them together, so that small repositories do not cost a round trip each.
const ROUND_BLOBS: u64 = 500;
const ROUND_READS: usize = 2_000;
/// Maximum number of problems listed per response.
const PROBLEMS_LISTED_MAX: usize = 100;
/// Bounds the search for the tags that one problem affects.
const DEPENDENTS_MAX: usize = 200;

/// Where verification resumes. Opaque to the client.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Cursor {
    repository: Option<String>,
    /// The repository's manifests are done, and its blobs are being checked.
    blobs: bool,
    /// The last manifest or blob checked in the repository.
    after: Option<String>,
}

/// The metadata for one page of a repository.
struct Page {
    repository: RepositoryName,
    is_first_page: bool,
    /// The last manifest or blob of a full page.
    last: Option<Digest>,
    rows: PageContent,
}

/// Consecutive pages at one revision.
struct Round {
    revision: u64,
    pages: Vec<Page>,
    /// `None` at the end.
    next: Option<Cursor>,
}

/// What each node found for the replicas of a round. A node that did not answer is absent.
type Answers = BTreeMap<(NodeId, Digest), ReplicaCondition>;

enum PageContent {
    Manifests(ManifestPage),
    Blobs(BlobPage),
}

#[derive(Default)]
struct ManifestPage {
    count: u64,
    /// The manifests whose body does not match their digest.
    suspects: Vec<Digest>,
    /// The manifests whose rows cannot be read, each with the error.
    unreadable: Vec<(Digest, StateError)>,
    tags: u64,
    partial: u64,
    /// Pairs of a manifest and a child that the repository should have and does not.
    absent: Vec<(Digest, Digest)>,
}

#[derive(Default)]
struct BlobPage {
    count: u64,
    /// Blobs that an image needs, and that neither an open store nor another registry can supply.
    lost: Vec<Digest>,
    /// True in a cache, which fetches a blob again once its bad replicas are discarded.
    is_cache: bool,
    /// Blobs that the repository has only in its trash.
    trashed: Vec<Digest>,
    /// The owner and its blobs, by the node that holds them.
    replicas: BTreeMap<NodeId, (Owner, Vec<Digest>)>,
}

/// The names of the member that stores a replica, and of its region.
struct Owner {
    region: String,
    member: String,
}

/// Accumulates the results of one request.
struct Batch<'a> {
    services: &'a Services,
    options: CheckOptions,
    response: VerifyResponse,
}

#[boxed]
pub async fn verify(services: &Services, request: VerifyRequest) -> Result<VerifyResponse, Error> {
    let VerifyRequest { prefix, deep, repair, after } = request;
    let mut cursor: Cursor = decode_cursor(&after)?;
    let deadline = clock::now() + BATCH_DURATION;
    let mut batch = Batch { services, options: CheckOptions { deep, repair }, response: VerifyResponse::default() };
    let prefix: Arc<str> = prefix.into();
    loop {
        let (metadata, prefix) = (services.metadata.clone(), prefix.clone());
        // Open a new view for each round, because a long-lived view pins pages of the state file.
        let reading = runtime::spawn_blocking(move || read_round(&metadata.local_view()?, &prefix, cursor, deep));
        let Round { revision, pages, next } = reading.await??;
        batch.response.revision = revision;
        let answers = batch.ask_holders(&pages).await;
        for Page { repository, is_first_page, rows, .. } in pages {
            batch.response.repositories += u64::from(is_first_page);
            match rows {
                PageContent::Manifests(rows) => batch.check_manifests(&repository, rows).await,
                PageContent::Blobs(rows) => batch.check_blobs(&repository, rows, &answers),
            }
        }
        let Some(next) = next else { return Ok(batch.response) };
        if clock::now() >= deadline {
            batch.response.next = serde_json::to_vec(&next).unwrap_or_default().into();
            return Ok(batch.response);
        }
        cursor = next;
    }
}

impl Page {
    fn next_cursor(&self) -> Cursor {
        let is_blobs = matches!(self.rows, PageContent::Blobs(_));
        Cursor {
            repository: Some(self.repository.to_string()),
            // The order is a repository's manifests, then its blobs, then the next repository.
            blobs: is_blobs || self.last.is_none(),
            after: match (self.last, is_blobs) {
                (Some(last), _) => Some(last.to_string()),
                (None, false) => Some(String::new()),
                (None, true) => None,
            },
        }
    }
}

fn read_round(view: &View, prefix: &str, mut cursor: Cursor, deep: bool) -> Result<Round, Error> {
    let mut round = Round { revision: view.revision().0, pages: Vec::new(), next: None };
    // Reading contents takes much longer than a round trip, so a deep round ends with its first blobs.
    let blobs_max = if deep { 1 } else { ROUND_BLOBS };
    let mut blobs = 0;
    let mut reads = 0;
    while blobs < blobs_max && reads < ROUND_READS {
        let Some(page) = read_page(view, prefix, &cursor, deep)? else { return Ok(round) };
        reads += 1;
        match &page.rows {
            PageContent::Manifests(rows) => reads += rows.count as usize,
            PageContent::Blobs(rows) => blobs += rows.count,
        }
        cursor = page.next_cursor();
        round.pages.push(page);
    }
    Ok(Round { next: Some(cursor), ..round })
}

/// Divides the distinct replicas of the pages into calls.
fn plan_calls(pages: &[Page]) -> Vec<(NodeId, Vec<Digest>)> {
    let mut by_node: BTreeMap<NodeId, BTreeSet<Digest>> = BTreeMap::new();
    for page in pages {
        let PageContent::Blobs(rows) = &page.rows else { continue };
        for (node, (_, digests)) in &rows.replicas {
            by_node.entry(*node).or_default().extend(digests);
        }
    }
    let mut calls = Vec::new();
    for (node, digests) in by_node {
        // A node checks the blobs of one call in turn, which is slow in a bucket.
        calls.extend(Vec::from_iter(digests).chunks(PAGE_SIZE).map(|digests| (node, digests.to_vec())));
    }
    calls
}

/// Reads the page at the cursor. Returns `None` at the end.
fn read_page(view: &View, prefix: &str, cursor: &Cursor, deep: bool) -> Result<Option<Page>, StateError> {
    let resumed = cursor.repository.as_deref().filter(|_| cursor.after.is_some());
    let resumed = resumed.and_then(|resumed| RepositoryName::parse(resumed).ok());
    let is_first_page = resumed.is_none();
    let next = if is_first_page { next_repository(view, prefix, cursor.repository.as_deref())? } else { resumed };
    let Some(repository) = next else { return Ok(None) };
    let after = cursor.after.as_deref().filter(|_| !is_first_page).and_then(|after| Digest::parse(after).ok());
    let (rows, last) = if cursor.blobs && !is_first_page {
        let size = if deep { DEEP_PAGE_SIZE } else { PAGE_SIZE };
        let (page, last) = read_blob_entries(view, &repository, after.as_ref(), size)?;
        (PageContent::Blobs(page), last)
    } else {
        let digests = view.manifests(&repository, after.as_ref(), PAGE_SIZE)?;
        let last = digests.last().copied().filter(|_| digests.len() == PAGE_SIZE);
        (PageContent::Manifests(read_manifests(view, &repository, &digests)?), last)
    };
    Ok(Some(Page { repository, is_first_page, last, rows }))
}

/// Includes deleted repositories that can still be restored.
fn next_repository(view: &View, prefix: &str, last: Option<&str>) -> Result<Option<RepositoryName>, StateError> {
    Ok(view.next_repository_under(prefix, last)?.into_iter().chain(view.next_trash_under(prefix, last)?).min())
}

/// Reads the next live or trashed blobs. Also returns the last digest of a full page.
fn read_blob_entries(
    view: &View,
    repository: &RepositoryName,
    after: Option<&Digest>,
    size: usize,
) -> Result<(BlobPage, Option<Digest>), StateError> {
    let blob_entries = BTreeMap::from_iter(view.blob_entries(repository, after, size)?);
    let is_live = |digest: &Digest| blob_entries.get(digest).is_some_and(|entry| entry.present);
    let mut trashed = view.trashed_blobs(repository, after, size)?;
    trashed.retain(|digest| !is_live(digest));
    let digests: BTreeSet<Digest> = blob_entries.keys().chain(&trashed).copied().collect();
    let mut page =
        read_blobs(view, digests.iter().take(size).filter(|digest| is_live(digest) || trashed.contains(digest)))?;
    let conditions = Conditions::default();
    let mut checker = Checker::new(view, &conditions, repository)?;
    page.is_cache = view.upstream_of(repository)?.is_some();
    for digest in std::mem::take(&mut page.lost) {
        if trashed.contains(&digest) && !page.is_cache || checker.breakage(digest)?.is_some() {
            page.lost.push(digest);
        }
    }
    Ok((BlobPage { trashed, ..page }, digests.into_iter().nth(size - 1)))
}

fn read_manifests(view: &View, repository: &RepositoryName, digests: &[Digest]) -> Result<ManifestPage, StateError> {
    let conditions = Conditions::default();
    let mut checker = Checker::new(view, &conditions, repository)?;
    let mut page = ManifestPage { count: digests.len() as u64, ..ManifestPage::default() };
    for digest in digests {
        if let Err(error) = read_manifest(&mut checker, digest, &mut page) {
            page.unreadable.push((*digest, error));
        }
    }
    Ok(page)
}

fn read_manifest(checker: &mut Checker<'_>, digest: &Digest, page: &mut ManifestPage) -> Result<(), StateError> {
    let Checker { view, repository, .. } = *checker;
    page.tags += view.tags_of(repository, digest, usize::MAX)?.len() as u64;
    if view.manifest_body(repository, digest)?.is_none_or(|body| digest_of(digest.algorithm(), &body) != *digest) {
        page.suspects.push(*digest);
    }
    let mut is_partial = view.is_partly_fetched(repository, digest)?;
    for child in view.children(repository, digest)? {
        match checker.child(*digest, child)? {
            ImageState::MissingLayers => page.absent.push((*digest, child.digest)),
            ImageState::PartlyCached | ImageState::Sparse => is_partial = true,
            // The check of the blobs reports each lost one once.
            ImageState::Available | ImageState::Unavailable => {}
        }
    }
    page.partial += u64::from(is_partial);
    Ok(())
}

fn read_blobs<'a>(view: &View, digests: impl Iterator<Item = &'a Digest>) -> Result<BlobPage, StateError> {
    let members = view.members()?;
    let mut result = BlobPage::default();
    for digest in digests {
        result.count += 1;
        let holders = view.holders(digest)?;
        if holders.is_empty() {
            result.lost.push(*digest);
        }
        // In a shared bucket, each member checks only the replicas that it stored.
        for holder in holders.into_iter().filter(|holder| holder.access == ReplicaAccess::Local) {
            let owner = || match members.iter().find(|row| row.id == holder.member) {
                Some(row) => Owner { region: row.region_name.to_string(), member: row.name.to_string() },
                None => Owner { region: format!("node {}", holder.node), member: format!("node {}", holder.node) },
            };
            let (_, replicas) = result.replicas.entry(holder.node).or_insert_with(|| (owner(), Vec::new()));
            // A node may have more than one store.
            if replicas.last() != Some(digest) {
                replicas.push(*digest);
            }
        }
    }
    Ok(result)
}

impl Batch<'_> {
    /// Some of the tags whose images contain a manifest or blob.
    fn affected_tags(&self, repository: &RepositoryName, digest: &Digest) -> Vec<String> {
        let view = self.services.metadata.local_view();
        let found = view.and_then(|view| Dependents::of(&view, repository, [*digest].into(), DEPENDENTS_MAX));
        found.unwrap_or_default().tags.iter().map(ToString::to_string).collect()
    }

    fn report_problem(&mut self, repository: &RepositoryName, digest: &Digest, owner: Option<&Owner>, message: &str) {
        self.response.broken += 1;
        if self.response.breaks.len() < PROBLEMS_LISTED_MAX {
            let tags = self.affected_tags(repository, digest);
            self.response.breaks.push(IntegrityProblem {
                repository: repository.to_string(),
                digest: digest.to_string(),
                region: owner.map(|owner| owner.region.clone()).unwrap_or_default(),
                member: owner.map(|owner| owner.member.clone()).unwrap_or_default(),
                what: message.to_owned(),
                tags,
            });
        }
    }

    /// Checks that each manifest matches its digest and that its blobs exist.
    async fn check_manifests(&mut self, repository: &RepositoryName, rows: ManifestPage) {
        let ManifestPage { count, suspects, unreadable, tags, partial, absent } = rows;
        self.response.manifests += count;
        self.response.tags += tags;
        self.response.partial += partial;
        for (digest, child) in absent {
            // Clients delete an untagged index and its platforms in any order.
            if !self.affected_tags(repository, &digest).is_empty() {
                self.response.unrepairable += 1;
                let message = format!("references {child}, which the repository lacks");
                self.report_problem(repository, &digest, None, &message);
            }
        }
        for (digest, error) in unreadable {
            self.report_problem(repository, &digest, None, &format!("manifest is unreadable: {error}"));
        }
        // A pull of a corrupt manifest makes the node repair its state. Other manifests are not pulled, because
        // retention and eviction would count that as a use.
        for digest in &suspects {
            let reference = Reference::Digest(*digest);
            match self.services.registry.manifests().get(repository, &reference, ReadOptions::default(), false).await {
                // An unknown manifest was deleted concurrently.
                Ok(_) | Err(GetError::Unknown { .. } | GetError::UnknownRepository { .. }) => {}
                Err(error) => {
                    self.report_problem(repository, digest, None, &format!("manifest is unreadable: {error}"))
                }
            }
        }
    }

    /// Asks all members concurrently about the replicas that the metadata lists.
    async fn ask_holders(&self, pages: &[Page]) -> Answers {
        let health = self.services.replication.health();
        let options = self.options;
        let calls = plan_calls(pages).into_iter().map(|(node, digests)| async move {
            let result = health.check_at(node, &digests, options).await;
            (node, digests, result)
        });
        let mut answers = Answers::new();
        for (node, digests, result) in futures_util::future::join_all(calls).await {
            match result {
                Ok(findings) => answers.extend(digests.into_iter().map(|digest| (node, digest)).zip(findings)),
                Err(error) => tracing::debug!(%node, error, "failed to verify replicas"),
            }
        }
        answers
    }

    /// Checks that every replica in the metadata exists in its store.
    fn check_blobs(&mut self, repository: &RepositoryName, rows: BlobPage, answers: &Answers) {
        self.response.blobs += rows.count;
        let describe = |digest: &Digest, problem: &str| {
            if !rows.trashed.contains(digest) {
                return problem.to_owned();
            }
            format!("{problem} (in the trash); if it is not needed, run `cluster-cli trash purge {repository}`")
        };
        for digest in &rows.lost {
            self.report_problem(repository, digest, None, &describe(digest, "no active region holds a replica"));
        }
        self.response.unrepairable += rows.lost.len() as u64;
        let replicas = rows.replicas.values().flat_map(|(_, digests)| digests).copied().counts();
        let mut bad = Vec::new();
        for (node, (owner, digests)) in &rows.replicas {
            for digest in digests {
                let Some(finding) = answers.get(&(*node, *digest)) else {
                    if !self.response.silent.contains(&owner.region) {
                        self.response.silent.push(owner.region.clone());
                    }
                    if !self.response.silent_members.contains(&owner.member) {
                        self.response.silent_members.push(owner.member.clone());
                    }
                    continue;
                };
                self.response.copies += 1;
                let message = match finding {
                    // `Absent` means that the metadata changed concurrently, which is not a problem.
                    ReplicaCondition::Intact | ReplicaCondition::Absent => continue,
                    ReplicaCondition::Missing => "replica is missing from the store",
                    ReplicaCondition::Corrupt => "replica is corrupt",
                };
                self.report_problem(repository, digest, Some(owner), &describe(digest, message));
                bad.push(*digest);
            }
        }
        if !rows.is_cache {
            let without_source =
                bad.into_iter().counts().into_iter().filter(|(digest, bad)| replicas.get(digest) == Some(bad));
            self.response.unrepairable += without_source.map(|(_, bad)| bad as u64).sum::<u64>();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica_scan::tests::fixture_with_blobs;

    #[test]
    fn small_repositories_share_a_round_trip() {
        // 30 repositories with 20 blobs each.
        let fixture = fixture_with_blobs(600);
        let view = fixture.view().unwrap();
        let first = read_round(&view, "", Cursor::default(), false).unwrap();
        let sizes = |pages: &[Page]| plan_calls(pages).iter().map(|(_, digests)| digests.len()).collect_vec();
        assert_eq!(sizes(&first.pages), [100; 5]);
        let second = read_round(&view, "", first.next.unwrap(), false).unwrap();
        assert_eq!(sizes(&second.pages), [100]);
        assert!(second.next.is_none());
        assert_eq!(first.pages.iter().chain(&second.pages).filter(|page| page.is_first_page).count(), 30);
        assert_eq!(sizes(&read_round(&view, "", Cursor::default(), true).unwrap().pages), [DEEP_PAGE_SIZE]);
    }
}
