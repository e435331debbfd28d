//! Copies or checks one image: its blobs, child manifests, manifest, referrers and tag, in that order.
//!
//! The children of an index are copied concurrently, and so are the referrers.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use domain::manifest::Child;
use domain::media_type::is_schema1;
use domain::reference::is_referrers_list;
use domain::text::escape;
use domain::{Digest, Reference, Tag};
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use registry::{Condition, ingest};
use remotes::TransferSlots;
use remotes::walk::{LimitExceeded, Limits, Walk};
use runtime::pipeline;
use state::outcome::RemoteRefusal;
use state::rows::{ImageParts, TagOwnership, TagRow};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::document::Document;
use super::listing::{Entry, Repository};
use super::turn::Turn;
use super::{Mode, Pass, Step, rollback};
use crate::failure::Failure;
use crate::source::{SourceKind, SourceManifest};
use crate::tally::ProblemKind;

/// Referrers count as manifests of their image.
const LIMITS: Limits = Limits { depth: 8, manifests: 10_000 };
/// The small and the large blobs of one image that wait for the job's transfers. Other images queue behind these.
const SMALL_BLOBS_MAX: u32 = 32;
const LARGE_BLOBS_MAX: u32 = 8;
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
    walk: OnceLock<Walk<PartOutcome>>,
    blob_slots: TransferSlots,
    referrers: Mutex<Referrers>,
    /// A failure that ends this attempt. No further manifest is fetched, but running downloads finish.
    interruption: OnceLock<Failure>,
    has_written: AtomicBool,
}

/// True if the part, or anything below it, was added to the repository.
type PartOutcome = Result<bool, Failure>;

/// Each with its subject.
#[derive(Default)]
struct Referrers {
    known: HashSet<(Reference, Digest)>,
    pending: Vec<(Reference, Digest)>,
}

/// A manifest whose children are stored, and what remains to be written for it.
struct Prepared {
    document: Document,
    needs_put: bool,
    /// The tag to set, and the value that it must still have.
    tag: Option<(Tag, Condition)>,
}

/// The parts of one manifest that have been visited.
#[derive(Default)]
struct VisitedParts {
    /// The manifest lists referrers, which may have been deleted since.
    is_list: bool,
    has_written: bool,
    /// The first one.
    failure: Option<Failure>,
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
    turn: Option<&Turn>,
) -> Result<bool, Failure> {
    let is_ignored = pass.is_cache(&repository.source, &repository.target)?
        || pass.is_overtaken(&repository.target)
        || pass.leaves_to_successor(repository, &entry.reference);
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
    let image = ImageCopy {
        pass,
        repository,
        first,
        modified_ms: entry.modified_ms,
        walk: OnceLock::new(),
        blob_slots: TransferSlots::new(SMALL_BLOBS_MAX, LARGE_BLOBS_MAX),
        referrers: Mutex::default(),
        interruption: OnceLock::new(),
        has_written: AtomicBool::new(false),
    };
    let Some(mut root) = image.prepare(&entry.reference, None).await? else { return Ok(false) };
    root.document.modified_ms = entry.modified_ms.or(root.document.modified_ms);
    let has_referrers = !image.referrers.lock().pending.is_empty();
    if has_referrers {
        // A client that sees the tag must also find its signatures.
        image.put(&root.document, std::mem::take(&mut root.needs_put), None, None).await?;
        image.visit_referrers().await?;
    }
    let next = if let Some(turn) = turn { turn.begin().await } else { None };
    image.put(&root.document, root.needs_put, root.tag, next).await?;
    Ok(image.has_written.load(Ordering::Relaxed))
}

impl ImageCopy<'_> {
    /// Created after the image's first response, which says whether the source rations its pulls. Concurrent children
    /// would then use up the part that is reserved for clients.
    fn walk(&self) -> &Walk<PartOutcome> {
        self.walk.get_or_init(|| {
            let is_rationed = self.pass.source.has_pull_budget();
            Walk::new(LIMITS, if is_rationed { Arc::new(Semaphore::new(0)) } else { self.pass.manifest_slots.clone() })
        })
    }

    /// Returns `None` if there is nothing to copy. A referrer comes with the subject for which it is listed.
    fn prepare<'a>(&'a self, reference: &'a Reference, subject: Option<Digest>) -> Step<'a, Option<Prepared>> {
        Box::pin(async move {
            let selected = match (reference, subject) {
                (Reference::Tag(tag), _) => self.select_tag(tag).await?,
                (Reference::Digest(digest), _) if self.is_deleted(digest)? => None,
                (Reference::Digest(digest), Some(subject)) => self.select_referrer(*digest, subject).await?,
                (Reference::Digest(digest), None) => Some(self.load(*digest).await?),
            };
            let Some(mut root) = selected else { return Ok(None) };
            let is_index = !root.document.manifests.is_empty();
            let result = self.visit_parts(&mut root, 0).await;
            match result {
                Err(Failure::Missing(reason)) if is_index => Err(Failure::Missing(format!(
                    "{reason}, which has only some platforms of this index; to import those, run `cluster-cli policy \
                     set {} --sparse accept`",
                    self.repository.target
                ))),
                result => result.map(|()| Some(root)),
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

    /// Stores all descendants of a manifest that has `depth` indexes above it. Every child is tried, because intact
    /// platforms are worth keeping. A stored manifest needs that too, because the fallback of a cut-over may have left
    /// it partial.
    async fn visit_parts(&self, prepared: &mut Prepared, depth: usize) -> Result<(), Failure> {
        let ImageCopy { pass, repository, .. } = *self;
        self.check_manifest(prepared).await?;
        let document = &prepared.document;
        let mut children = Vec::new();
        for child in &document.manifests {
            if !pass.is_unfetched(repository, &child.digest) && !self.is_deleted(&child.digest)? {
                children.push(self.visit_child(child.digest, depth + 1));
            }
        }
        let mut tags = pass.view()?.tags_of(&repository.target, &document.digest, 2)?;
        tags.extend(prepared.tag.iter().map(|(tag, _)| tag.clone()));
        let is_list = !children.is_empty() && is_referrers_list(&document.body, &document.digest, &tags);
        let mut parts = VisitedParts { is_list, ..VisitedParts::default() };
        self.visit_blobs(&document.blobs, &mut parts).await?;
        for outcome in pipeline::run_all(children).await {
            self.record(&mut parts, outcome)?;
        }
        parts.failure.map_or(Ok(()), Err)?;
        prepared.needs_put |= parts.has_written;
        self.queue_referrers(prepared.document.digest).await
    }

    /// Fails for a manifest that must not be copied.
    async fn check_manifest(&self, prepared: &Prepared) -> Result<(), Failure> {
        let ImageCopy { pass, repository, .. } = *self;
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
        Ok(())
    }

    async fn visit_blobs(&self, blobs: &[Child], parts: &mut VisitedParts) -> Result<(), Failure> {
        let mut keeping = self.pass.keep_blobs(self.repository, blobs.to_vec());
        let visits = stream::iter(blobs.to_vec()).map(|child| self.visit_blob(child));
        let mut visits = visits.buffer_unordered(SMALL_BLOBS_MAX as usize);
        // A failure cancels no other download, because that would have to be repeated.
        loop {
            let next = tokio::select! {
                biased;
                next = visits.next() => next,
                never = &mut keeping => match never {},
            };
            let Some(outcome) = next else { return Ok(()) };
            self.record(parts, outcome)?;
        }
    }

    fn visit_blob(&self, child: Child) -> Step<'_, bool> {
        Box::pin(async move {
            let _slot = self.blob_slots.acquire(child.size).await;
            let has_written = self.pass.visit_blob(self.repository, child).await?;
            self.has_written.fetch_or(has_written, Ordering::Relaxed);
            Ok(has_written)
        })
    }

    fn visit_child(&self, digest: Digest, depth: usize) -> Step<'_, bool> {
        Box::pin(async move {
            // An index has thousands of these futures, so the large one is allocated only in its turn.
            let work = async { self.unless_interrupted(self.copy_child(digest, depth)).await };
            self.walk().visit(digest, depth, work).await?
        })
    }

    fn copy_child(&self, digest: Digest, depth: usize) -> Step<'_, bool> {
        Box::pin(async move {
            let mut child = self.load(digest).await?;
            self.visit_parts(&mut child, depth).await?;
            self.put(&child.document, child.needs_put, None, None).await?;
            Ok(child.needs_put && self.pass.mode == Mode::Copy)
        })
    }

    /// Runs a step, unless another has failed in a way that repeats the image or ends the pass.
    async fn unless_interrupted(&self, step: Step<'_, bool>) -> PartOutcome {
        if let Some(failure) = self.interruption.get() {
            return Err(failure.clone());
        }
        let outcome = step.await;
        if let Err(failure) = &outcome
            && (!failure.is_permanent() || matches!(failure, Failure::MissingBase(_)))
        {
            self.interruption.get_or_init(|| failure.clone());
        }
        outcome
    }

    /// Records the outcome of one part in its manifest. A sparse prefix tolerates parts that the source lacks. An error
    /// ends the whole image.
    fn record(&self, parts: &mut VisitedParts, outcome: PartOutcome) -> Result<(), Failure> {
        match outcome {
            Ok(has_written) => parts.has_written |= has_written,
            Err(Failure::Missing(_) | Failure::Skipped(_)) if parts.is_list => {}
            Err(Failure::Missing(_)) if self.pass.view()?.policy(&self.repository.target)?.1.sparse => {}
            Err(failure @ (Failure::Outage(_) | Failure::MissingBase(_))) => return Err(failure),
            Err(failure) => {
                // A failure that may pass comes first, so that the parts that it has interrupted get another attempt.
                if parts.failure.as_ref().is_none_or(|first| first.is_permanent() && !failure.is_permanent()) {
                    parts.failure = Some(failure);
                }
            }
        }
        Ok(())
    }

    async fn queue_referrers(&self, subject: Digest) -> Result<(), Failure> {
        let repository = self.repository;
        let listed = self.pass.list_referrers(repository, subject).await?;
        self.pass.prune_unlisted_referrers(repository, &subject, &listed).await?;
        let attached = repository.attachments.get(&subject).into_iter().flatten().cloned();
        let mut referrers = self.referrers.lock();
        for referrer in listed.into_iter().map(Reference::Digest).chain(attached) {
            if referrers.known.insert((referrer.clone(), subject)) {
                self.walk().count()?;
                referrers.pending.push((referrer, subject));
            }
        }
        Ok(())
    }

    /// Each round finds the referrers of the previous one.
    async fn visit_referrers(&self) -> Result<(), Failure> {
        loop {
            let pending = std::mem::take(&mut self.referrers.lock().pending);
            if pending.is_empty() {
                return Ok(());
            }
            // A tag may list the other referrers, which would be fetched twice if both ran together.
            let (tags, digests): (Vec<_>, Vec<_>) =
                pending.into_iter().partition(|(referrer, _)| matches!(referrer, Reference::Tag(_)));
            for referrers in [tags, digests] {
                let mut visits = Vec::new();
                for (referrer, subject) in referrers {
                    visits.push(self.visit_referrer(referrer, subject));
                }
                pipeline::try_run_all(visits).await?;
            }
        }
    }

    /// A broken referrer is reported by itself, and does not hold back its subject.
    fn visit_referrer(&self, referrer: Reference, subject: Digest) -> Step<'_, ()> {
        Box::pin(async move {
            let work = async { self.unless_interrupted(self.copy_referrer(referrer.clone(), subject)).await };
            let result = self.walk().visit_root(work).await;
            let target = self.repository.target.as_str();
            match result {
                Err(Failure::Missing(reason) | Failure::Permanent(reason)) if !self.walk().is_exhausted() => {
                    self.pass.report_failure(target, &referrer.to_string(), &format!("referrer: {reason}"));
                    Ok(())
                }
                Err(failure @ (Failure::Unavailable(_) | Failure::Unchecked(_) | Failure::Skipped(_))) => {
                    self.pass.park::<()>(target, &referrer.to_string(), Err(failure)).map(drop)
                }
                other => other.map(drop),
            }
        })
    }

    fn copy_referrer(&self, referrer: Reference, subject: Digest) -> Step<'_, bool> {
        Box::pin(async move {
            let Some(prepared) = self.prepare(&referrer, Some(subject)).await? else { return Ok(false) };
            self.put(&prepared.document, prepared.needs_put, prepared.tag, None).await?;
            Ok(prepared.needs_put)
        })
    }

    /// `next` starts the next image's turn.
    async fn put(
        &self,
        document: &Document,
        is_new: bool,
        tag: Option<(Tag, Condition)>,
        next: Option<CancellationToken>,
    ) -> Result<(), Failure> {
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
            pass.services.ingester.put_manifest_before(pass.origin(date_ms), manifest, next).await?;
            self.has_written.store(true, Ordering::Relaxed);
            if is_new_tag {
                pass.safeguards.record_new_tag(pass.job.progress.passes == 0, pass.services.cluster_time_ms()?);
            }
            let counts = &mut pass.tally.lock().counts;
            counts.manifests += u64::from(is_new);
            counts.tags += u64::from(has_tag);
        }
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
