//! Copies or checks one image: its blobs, child manifests, manifest, referrers and tag, in that order.

use std::collections::HashSet;
use std::sync::OnceLock;

use domain::manifest::walk::{LimitExceeded, Limits, Visit, Walk};
use domain::media_type::is_schema1;
use domain::reference::is_referrers_list;
use domain::text::escape;
use domain::{Digest, Reference, Tag};
use futures_util::{StreamExt as _, stream};
use registry::{Condition, ingest};
use state::outcome::RemoteRefusal;
use state::rows::{ImageParts, TagOwnership, TagRow};
use tokio_util::sync::CancellationToken;

use super::document::Document;
use super::listing::{Entry, Repository};
use super::{Mode, Pass, Step, rollback};
use crate::failure::Failure;
use crate::source::{SourceKind, SourceManifest};
use crate::tally::ProblemKind;

/// Referrers count as manifests of their image.
const LIMITS: Limits = Limits { depth: 8, manifests: 10_000 };
/// Blobs of one manifest that are copied concurrently.
const CONCURRENT_BLOBS_MAX: usize = 8;
const PARTIAL: &str = "it was only partly cached, so it is skipped; `policy set PREFIX --sparse accept` permits it";
const DELETED: &str = "it was deleted in this registry, so the import does not restore it";
const UNAVAILABLE: &str = "the source lists it, but answers that it does not exist";
const SKIPPED: &str = "the images of caches, and those that a newer export has replaced, which the import skips";
const HEAD_ONLY: &str = "whether a GET of each tag returns the digest that its HEAD names, because the source limits \
     the number of pulls";

struct ImageCopy<'a> {
    pass: &'a Pass,
    repository: &'a Repository,
    /// The first manifest that any attempt fetched. Retries would otherwise spend a scarce rate limit on it.
    first: &'a OnceLock<Document>,
    /// When the tag was pushed to the source. It also dates the parts that have no time of their own.
    modified_ms: Option<u64>,
    walk: Walk<OpenManifest>,
    /// Each with its subject.
    known_referrers: HashSet<(Reference, Digest)>,
    pending_referrers: Vec<(Reference, Digest)>,
    writes: u64,
}

/// A manifest whose children are stored, and what remains to be written for it.
struct Prepared {
    document: Document,
    needs_put: bool,
    /// The tag to set, and the value that it must still have.
    tag: Option<(Tag, Condition)>,
}

/// A manifest whose children are being visited.
struct OpenManifest {
    prepared: Prepared,
    /// The image's writes before the first child.
    writes: u64,
    /// It lists referrers, which may have been deleted since.
    is_list: bool,
    /// The first failure among the children.
    outcome: Result<(), Failure>,
}

impl From<LimitExceeded> for Failure {
    fn from(limit: LimitExceeded) -> Failure {
        Failure::Permanent(limit.to_string())
    }
}

/// Returns true if anything was written. The last write waits for `turn`.
pub(super) async fn visit(
    pass: &Pass,
    repository: &Repository,
    entry: &Entry,
    first: &OnceLock<Document>,
    turn: Option<&CancellationToken>,
) -> Result<bool, Failure> {
    let is_ignored = pass.is_cache(&repository.source, &repository.target)?
        || pass.is_overtaken(&repository.target)
        || pass.is_left_to_successor(repository, &entry.reference);
    if is_ignored || pass.should_skip_partial(repository, &entry.reference).await? {
        let mut tally = pass.tally.lock();
        if pass.mode == Mode::Verify {
            tally.counts.images_omitted += 1;
            tally.note(SKIPPED);
        } else if !is_ignored {
            tally.report(ProblemKind::Conflict, repository.target.as_str(), &entry.reference.to_string(), PARTIAL);
        }
        return Ok(false);
    }
    let mut image = ImageCopy {
        pass,
        repository,
        first,
        modified_ms: entry.modified_ms,
        walk: Walk::new(LIMITS),
        known_referrers: HashSet::new(),
        pending_referrers: Vec::new(),
        writes: 0,
    };
    let Some(mut root) = image.prepare(&entry.reference, None).await? else { return Ok(false) };
    root.document.modified_ms = entry.modified_ms.or(root.document.modified_ms);
    if !image.pending_referrers.is_empty() {
        // A client that sees the tag must also find its signatures.
        image.put(&root.document, std::mem::take(&mut root.needs_put), None).await?;
        image.visit_referrers().await?;
    }
    if let Some(turn) = turn {
        turn.cancelled().await;
    }
    image.put(&root.document, root.needs_put, root.tag).await?;
    Ok(image.writes > 0)
}

impl ImageCopy<'_> {
    /// Returns `None` if there is nothing to copy. A referrer comes with the subject for which it is listed.
    fn prepare<'a>(&'a mut self, reference: &'a Reference, subject: Option<Digest>) -> Step<'a, Option<Prepared>> {
        Box::pin(async move {
            let selected = match (reference, subject) {
                (Reference::Tag(tag), _) => self.select_tag(tag).await?,
                (Reference::Digest(digest), _) if self.is_deleted(digest)? => None,
                (Reference::Digest(digest), Some(subject)) => self.select_referrer(*digest, subject).await?,
                (Reference::Digest(digest), None) => Some(self.load(*digest).await?),
            };
            let Some(root) = selected else { return Ok(None) };
            let is_index = !root.document.manifests.is_empty();
            match self.visit_children(root).await {
                Err(Failure::Missing(reason)) if is_index => Err(Failure::Missing(format!(
                    "{reason}, which has only some platforms of this index; to import those, run `cluster-cli policy \
                     set {} --sparse accept`",
                    self.repository.target
                ))),
                result => result.map(Some),
            }
        })
    }

    /// A referrers list may be wrong, so only a manifest that names the subject is copied.
    async fn select_referrer(&self, digest: Digest, subject: Digest) -> Result<Option<Prepared>, Failure> {
        match self.load(digest).await {
            Err(Failure::Missing(_)) => Err(Failure::Unavailable(UNAVAILABLE.to_owned())),
            result => Ok(Some(result?).filter(|referrer| referrer.document.subject == Some(subject))),
        }
    }

    async fn select_tag(&self, tag: &Tag) -> Result<Option<Prepared>, Failure> {
        let pass = self.pass;
        let target = &self.repository.target;
        // The local tag is read before the source's, and the put is conditional on it, so a tag never moves back.
        let (ownership, local) = {
            let view = pass.view()?;
            match view.tag(target, tag)? {
                Some(row) if pass.job.settings.options.restore => {
                    let is_restored = view.is_tag_restored(target, tag, &row)?;
                    (if is_restored { TagOwnership::Job } else { TagOwnership::Local }, Some(row))
                }
                row => (view.tag_ownership(&pass.job.row, target, tag)?, row),
            }
        };
        if ownership == TagOwnership::Deleted {
            self.report_conflict(tag, DELETED);
            return Ok(None);
        }
        let here = local.as_ref().map(|row| row.digest);
        let (digest, fetched) = match self.resolve_known(tag, here, ownership == TagOwnership::Local).await? {
            Some(digest) => (digest, None),
            None => match self.fetch(Reference::Tag(tag.clone())).await {
                Ok(document) => (document.digest, Some(document)),
                Err(Failure::Missing(_)) => return Err(Failure::Unavailable(UNAVAILABLE.to_owned())),
                Err(failure) if here.is_some() => return Err(pass.inconclusive(failure)),
                Err(failure) => return Err(failure),
            },
        };
        if self.is_deleted(&digest)? {
            self.report_conflict(tag, DELETED);
            return Ok(None);
        }
        let tag = self.decide_tag(tag, ownership, local, digest)?.map(|condition| (tag.clone(), condition));
        Ok(Some(match fetched {
            Some(document) => Prepared { document, needs_put: pass.view()?.manifest(target, &digest)?.is_none(), tag },
            None => Prepared { tag, ..self.load(digest).await? },
        }))
    }

    /// Asks for a tag's digest, which costs no pull. The answer counts only if it changes nothing: it is the digest
    /// here, one that an earlier attempt has fetched, or that of a conflict whose image is stored.
    async fn resolve_known(&self, tag: &Tag, here: Option<Digest>, is_local: bool) -> Result<Option<Digest>, Failure> {
        let pass = self.pass;
        let Repository { source, target, .. } = self.repository;
        let known = [here, self.first.get().map(|first| first.digest)];
        if known == [None, None] {
            return Ok(None);
        }
        let digest = match pass.request(&|| pass.source.resolve(source, tag)).await {
            Err(failure) if failure.is_confined_to_image() => return Ok(None),
            result => result?,
        };
        // This follows the HEAD, because its response reports a pull budget.
        if self.needs_get(tag) {
            return Ok(None);
        }
        let is_conflict = is_local && pass.view()?.manifest(target, &digest)?.is_some();
        Ok((is_conflict || known.contains(&Some(digest))).then_some(digest))
    }

    /// A registry's HEAD can name an outdated digest. A verification and the last pass therefore download every tag,
    /// unless pulls are limited. Other passes download the tags that the last verification found to differ.
    fn needs_get(&self, tag: &Tag) -> bool {
        let pass = self.pass;
        if pass.source.kind() != SourceKind::Registry {
            return false;
        }
        let is_verifying = pass.mode == Mode::Verify;
        if (is_verifying || pass.job.is_finishing()) && !pass.source.has_pull_budget() {
            return true;
        }
        let mut tally = pass.tally.lock();
        if is_verifying {
            tally.note(HEAD_ONLY);
        }
        tally.was_different(self.repository.target.as_str(), tag.as_str())
    }

    /// Returns the condition under which to set the tag, or `None` to leave it.
    fn decide_tag(
        &self,
        tag: &Tag,
        ownership: TagOwnership,
        local: Option<TagRow>,
        digest: Digest,
    ) -> Result<Option<Condition>, Failure> {
        let is_verifying = self.pass.mode == Mode::Verify;
        let local = match local {
            None if is_verifying => return Err(Failure::Permanent(format!("missing here; the source has {digest}"))),
            None => return Ok(Some(Condition::Absent)),
            Some(local) if local.digest == digest => return Ok(None),
            Some(local) => local,
        };
        let difference = format!("the tag is {} here and {digest} at the source", local.digest);
        if let Some(reason) = self.pass.explain_newer_tag(self.repository, (tag, &local), self.modified_ms)? {
            self.report_conflict(tag, &format!("{difference}; {reason}, so it stays"));
            return Ok(None);
        }
        let reason = match ownership {
            TagOwnership::Local if self.pass.job.settings.options.restore => {
                format!("{difference}; it was set after the restore, so it stays")
            }
            // That is what a cut-over is for, so it is no difference.
            TagOwnership::Local if local.revision > self.pass.job.row.created => {
                format!("{difference}; it was pushed here after the import started, so it stays")
            }
            TagOwnership::Local => {
                let reason = format!("{difference}; it is older than the import, and only --overwrite moves it");
                if is_verifying {
                    return Err(Failure::Permanent(reason));
                }
                reason
            }
            _ if is_verifying => return Err(Failure::Permanent(difference)),
            _ if self.pass.is_additive() => {
                self.pass.withhold(&self.repository.target, tag.as_str(), &format!("{difference}; {}", rollback::KEPT));
                return Ok(None);
            }
            _ => {
                let name = &self.repository.target;
                self.pass.announce(format_args!("moves {name}:{tag} from {} to {digest}", local.digest));
                return Ok(Some(Condition::Matches(vec![local.digest])));
            }
        };
        self.report_conflict(tag, &reason);
        Ok(None)
    }

    /// Reads a manifest from the target repository, or else from the source.
    async fn load(&self, digest: Digest) -> Result<Prepared, Failure> {
        let target = &self.repository.target;
        let stored = {
            let view = self.pass.view()?;
            view.manifest(target, &digest)?.zip(view.manifest_body(target, &digest)?)
        };
        if let Some((row, body)) = stored {
            let stored = SourceManifest { digest, body, media_type: Some(row.media_type), modified_ms: None };
            return Ok(Prepared { document: Document::read(stored).await?, needs_put: false, tag: None });
        }
        Ok(Prepared { document: self.fetch(Reference::Digest(digest)).await?, needs_put: true, tag: None })
    }

    async fn fetch(&self, reference: Reference) -> Result<Document, Failure> {
        if let Some(first) = self.first.get().filter(|first| reference == Reference::Digest(first.digest)) {
            return Ok(first.clone());
        }
        let document = self.pass.fetch_document(&self.repository.source, &reference).await?;
        self.first.get_or_init(|| document.clone());
        Ok(document)
    }

    /// Stores all descendants of `root`. Every child is tried, because intact platforms are worth keeping.
    async fn visit_children(&mut self, root: Prepared) -> Result<Prepared, Failure> {
        self.open(root).await?;
        loop {
            let result = match self.walk.advance().expect("the root is still open") {
                Ok(Visit::Child(child)) => self.open_child(child.digest).await,
                Ok(Visit::Finished(root)) if self.walk.current().is_none() => return self.finish(root).await,
                Ok(Visit::Finished(child)) => self.store_child(child).await,
                Err(limit) => Err(limit.into()),
            };
            self.record(result)?;
        }
    }

    /// Copies a manifest's blobs. A stored manifest needs that too, because the fallback of a cut-over may have left it
    /// partial.
    async fn open(&mut self, prepared: Prepared) -> Result<(), Failure> {
        let ImageCopy { pass, repository, writes, .. } = *self;
        let document = &prepared.document;
        let parts = ImageParts {
            manifests: document.manifests.iter().map(|child| child.digest).collect(),
            blobs: document.blobs.iter().map(|child| child.digest).collect(),
        };
        let blocks = pass.services.ingester.blocks();
        let checked = blocks.check_unstored(&repository.target, document.digest, parts).await;
        if let Some(block) = checked.map_err(|error| Failure::Outage(error.to_string()))? {
            return Err(Failure::Skipped(format!("it is left out, because it is blocked: {}", escape(&block.reason))));
        }
        if pass.mode == Mode::Verify && prepared.needs_put {
            return Err(Failure::Permanent(format!("manifest {} is missing here", document.digest)));
        }
        if is_schema1(&document.media_type)
            && prepared.needs_put
            && !pass.view()?.accepts_schema1(repository.target.as_str())?
        {
            let refusal = RemoteRefusal::Schema1 { repository: repository.target.to_string() };
            return Err(Failure::Permanent(refusal.to_string()));
        }
        let mut manifests = Vec::new();
        for child in &document.manifests {
            if !pass.is_unfetched(repository, &child.digest) && !self.is_deleted(&child.digest)? {
                manifests.push(child.clone());
            }
        }
        let blobs = stream::iter(document.blobs.clone()).map(|child| pass.visit_blob(repository, child));
        let mut blobs = blobs.buffer_unordered(CONCURRENT_BLOBS_MAX);
        let mut keeping = pass.keep_blobs(repository, document.blobs.clone());
        let mut tags = pass.view()?.tags_of(&repository.target, &document.digest, 2)?;
        tags.extend(prepared.tag.iter().map(|(tag, _)| tag.clone()));
        let is_list = !manifests.is_empty() && is_referrers_list(&document.body, &document.digest, &tags);
        self.walk.open(OpenManifest { prepared, writes, is_list, outcome: Ok(()) }, manifests);
        // A failure cancels no other download, because that would have to be repeated.
        loop {
            let next = tokio::select! {
                biased;
                next = blobs.next() => next,
                never = &mut keeping => match never {},
            };
            let Some(result) = next else { return Ok(()) };
            self.writes += u64::from(result == Ok(true));
            self.record(result.map(drop))?;
        }
    }

    async fn open_child(&mut self, digest: Digest) -> Result<(), Failure> {
        let prepared = self.load(digest).await?;
        self.open(prepared).await
    }

    async fn finish(&mut self, manifest: OpenManifest) -> Result<Prepared, Failure> {
        let OpenManifest { mut prepared, writes, outcome, .. } = manifest;
        outcome?;
        prepared.needs_put |= self.writes > writes;
        self.queue_referrers(prepared.document.digest).await?;
        Ok(prepared)
    }

    async fn store_child(&mut self, child: OpenManifest) -> Result<(), Failure> {
        let prepared = self.finish(child).await?;
        self.put(&prepared.document, prepared.needs_put, None).await
    }

    /// Records the result of one child in its parent. A sparse prefix tolerates children that the source lacks. An
    /// error ends the whole image.
    fn record(&mut self, result: Result<(), Failure>) -> Result<(), Failure> {
        let failure = match result {
            Ok(()) => return Ok(()),
            Err(Failure::Missing(_) | Failure::Skipped(_)) if self.walk.current().is_some_and(|it| it.is_list) => {
                return Ok(());
            }
            Err(Failure::Missing(_)) if self.pass.view()?.policy(&self.repository.target)?.1.sparse => return Ok(()),
            Err(failure @ (Failure::Outage(_) | Failure::MissingBase(_))) => return Err(failure),
            Err(failure) => failure,
        };
        let is_retried = !failure.is_permanent();
        if let Some(parent) = self.walk.current().filter(|parent| parent.outcome.is_ok()) {
            parent.outcome = Err(failure);
            if is_retried {
                self.walk.skip_children();
            }
        }
        Ok(())
    }

    async fn queue_referrers(&mut self, subject: Digest) -> Result<(), Failure> {
        let repository = self.repository;
        let listed = self.pass.list_referrers(repository, subject).await?;
        self.pass.prune_unlisted_referrers(repository, &subject, &listed).await?;
        let attached = repository.attachments.get(&subject).into_iter().flatten().cloned();
        for referrer in listed.into_iter().map(Reference::Digest).chain(attached) {
            if self.known_referrers.insert((referrer.clone(), subject)) {
                self.walk.count()?;
                self.pending_referrers.push((referrer, subject));
            }
        }
        Ok(())
    }

    /// A broken referrer is reported by itself, and does not hold back its subject.
    async fn visit_referrers(&mut self) -> Result<(), Failure> {
        while let Some((referrer, subject)) = self.pending_referrers.pop() {
            let result = match self.prepare(&referrer, Some(subject)).await {
                Ok(Some(Prepared { document, needs_put, tag })) => self.put(&document, needs_put, tag).await,
                other => other.map(drop),
            };
            match result {
                Err(Failure::Missing(reason) | Failure::Permanent(reason)) if !self.walk.is_exhausted() => {
                    let target = self.repository.target.as_str();
                    self.pass.report_failure(target, &referrer.to_string(), &format!("referrer: {reason}"));
                }
                Err(failure @ (Failure::Unavailable(_) | Failure::Unchecked(_) | Failure::Skipped(_))) => {
                    self.pass.park::<()>(self.repository.target.as_str(), &referrer.to_string(), Err(failure))?;
                }
                other => other?,
            }
        }
        Ok(())
    }

    async fn put(&mut self, document: &Document, is_new: bool, tag: Option<(Tag, Condition)>) -> Result<(), Failure> {
        let (pass, has_tag) = (self.pass, tag.is_some());
        if let Some((tag, _)) = &tag {
            pass.plan_tag(&self.repository.target, tag, Some(document.digest));
        }
        if pass.mode == Mode::Copy && (is_new || has_tag) {
            let (tag, condition) = tag.unzip();
            let is_new_tag = matches!(condition, Some(Condition::Absent));
            if has_tag && !is_new_tag {
                pass.check_history().await?;
            }
            let manifest = ingest::Manifest {
                repository: self.repository.target.clone(),
                digest: document.digest,
                body: document.body.clone(),
                content_type: Some(document.media_type.clone()),
                tags: tag.into_iter().collect(),
                condition,
            };
            let date_ms = match document.modified_ms.or(self.modified_ms) {
                // A restore keeps the order of its export, in which a tag without a time has no place.
                None if !pass.job.settings.options.restore => {
                    Box::pin(pass.build_date(&manifest.repository, document)).await?
                }
                known_ms => known_ms,
            };
            Box::pin(pass.services.ingester.put_manifest(pass.origin(date_ms), manifest)).await?;
            self.writes += 1;
            if is_new_tag {
                pass.safeguards.record_new_tag(pass.job.progress.passes == 0, pass.services.cluster_time_ms()?);
            }
            let counts = &mut pass.tally.lock().counts;
            counts.manifests += u64::from(is_new);
            counts.tags += u64::from(has_tag);
        }
        self.walk.mark_complete(document.digest);
        Ok(())
    }

    fn is_deleted(&self, digest: &Digest) -> Result<bool, Failure> {
        let (view, job, target) = (self.pass.view()?, &self.pass.job.row, &self.repository.target);
        Ok(view.is_repository_deleted(job, target)? || view.is_manifest_deleted(job, target, digest)?)
    }

    fn report_conflict(&self, tag: &Tag, reason: &str) {
        if self.pass.mode != Mode::Verify {
            self.pass.tally.lock().report(ProblemKind::Conflict, self.repository.target.as_str(), tag.as_str(), reason);
        }
    }
}
