//! Deletes at the target what the mirror has sent and nothing there still uses.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use domain::media_type::{DOCKER_MANIFEST, OCI_INDEX, OCI_MANIFEST};
use domain::{Algorithm, Digest, Reference, RepositoryName, Tag, manifest};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use parking_lot::Mutex;
use runtime::pipeline;
use serde_json::json;
use tokio::sync::{OnceCell, Semaphore};
use upstream::ErrorKind;

use super::{Effect, Probe, Repository, is_blocked};
use crate::blobs::found;
use crate::context::Error;
use crate::image::referrers_subject;
use crate::overwrite::RemoteValue;

const CONCURRENT_TAGS: usize = 64;
const CONCURRENT_INDEXES: usize = 32;
/// Few enough that a deletion follows its check without a long wait.
const CONCURRENT_DELETIONS: usize = 64;
/// The tags that point to a placeholder at one time.
const PLACEHOLDERS_MAX: usize = 8;
/// In a repository with more tags, those that the mirror maintains are assumed to be as it sent them.
const RESOLVED_TAGS_MAX: usize = 1_000;
const USED_MANIFESTS_MAX: usize = 1_000_000;
const REFUSALS_MAX: usize = 10_000;
const REFUSAL_ADVICE: &str = "delete it at the target by other means, or replace the mirror without --prune";

type Usage = Arc<OnceCell<HashSet<Digest>>>;

/// The manifests that the target's tags reach. One batch of deletions reads them once for each repository.
pub(crate) type UsageCache = Mutex<HashMap<RepositoryName, Usage>>;

pub(super) struct DeletionSlots {
    all: Semaphore,
    placeholders: Semaphore,
}

impl DeletionSlots {
    pub(super) fn new() -> DeletionSlots {
        DeletionSlots { all: Semaphore::new(CONCURRENT_DELETIONS), placeholders: Semaphore::new(PLACEHOLDERS_MAX) }
    }
}

/// The state at the target of something that was deleted here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Absent,
    Foreign,
    /// The mirror sent the manifest, but a tag reaches it, or someone else has attached a referrer.
    InUse,
    Sent,
}

impl Repository<'_> {
    /// Handles the event of a deletion.
    pub(super) async fn follow_deletion(&self, reference: &Reference) -> Result<(), Error> {
        if self.target.deletes && matches!(self.delete(reference).await?, Verdict::Foreign | Verdict::InUse) {
            self.target.progress.lock().kept += 1;
        }
        Ok(())
    }

    /// Finds the deletions that had no event or had to wait.
    pub(super) async fn sync_deletions(&self) -> Result<(), Error> {
        let mut cursor = None;
        let mut outcome = Ok(());
        while let Some(page) = self.ledger.next_deleted(&mut cursor).await? {
            // A manifest stays at the target while a tag there points to it.
            let (tags, manifests): (Vec<_>, Vec<_>) = page.into_iter().partition(|it| matches!(it, Reference::Tag(_)));
            for references in [tags, manifests] {
                let mut deletions = Vec::new();
                for reference in references {
                    deletions.push(self.sync_deletion(reference));
                }
                if let Some(refusal) = pipeline::try_run_all(deletions).await?.into_iter().flatten().next() {
                    outcome = Err(refusal);
                }
            }
        }
        outcome
    }

    /// Returns a refusal that concerns only this deletion.
    fn sync_deletion(&self, reference: Reference) -> BoxFuture<'_, Result<Option<Error>, Error>> {
        Box::pin(async move {
            if !self.target.deletes {
                return self.expire_record(&reference).boxed().await.map(|()| None);
            }
            match self.delete(&reference).await {
                // Some registries refuse to delete a child before its index.
                Err(Error::Target(error)) if error.is_withheld() => Ok(Some(error.into())),
                Err(error @ Error::Image(_)) => Ok(Some(error)),
                other => other.map(|_| None),
            }
        })
    }

    /// Without `--prune`, a record lasts as long as the tag's history or the trash entry.
    async fn expire_record(&self, reference: &Reference) -> Result<(), Error> {
        let reads = &self.target.context.reads;
        let is_remembered = match reference {
            Reference::Tag(tag) => !reads.local_view()?.full_tag_history(self.local, tag, 1)?.is_empty(),
            Reference::Digest(digest) => reads.local_view()?.is_in_trash(self.local, digest)?,
        };
        if is_remembered { Ok(()) } else { self.ledger.forget(reference).await }
    }

    pub(super) fn preview_deletion<'a>(
        &'a self,
        reference: Reference,
        report: &'a (dyn Fn(Effect) + Sync),
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let _slot = self.target.deletion_slots.all.acquire().await;
            match self.check_ownership(&reference).boxed().await {
                Ok(Verdict::Sent) => report(Effect::Delete(reference)),
                // A sync continues with the other deletions too.
                Ok(_) | Err(Error::Image(_)) => {}
                Err(error) => return Err(error),
            }
            Ok(())
        })
    }

    async fn check_ownership(&self, reference: &Reference) -> Result<Verdict, Error> {
        let theirs = match self.remote_value(reference, Probe::Head).await? {
            RemoteValue::Absent => return Ok(Verdict::Absent),
            RemoteValue::Known(digest) => digest,
            RemoteValue::Withheld if self.ledger.sent(reference)?.is_empty() => return Ok(Verdict::Foreign),
            RemoteValue::Withheld => {
                let reason = format!("the target refuses to show whether `{reference}` is still what the mirror sent");
                return Err(Error::Image(format!("{reason}; {REFUSAL_ADVICE}")));
            }
        };
        Ok(match reference {
            // An interrupted deletion can leave the placeholder behind.
            Reference::Tag(tag) if theirs == placeholder(tag).0 => Verdict::Sent,
            _ if !self.ledger.sent(reference)?.contains(&theirs) => Verdict::Foreign,
            Reference::Digest(digest) if self.is_in_use(digest).boxed().await? => Verdict::InUse,
            _ => Verdict::Sent,
        })
    }

    async fn is_in_use(&self, digest: &Digest) -> Result<bool, Error> {
        let usage = self.target.usage.lock().entry(self.local.clone()).or_default().clone();
        if usage.get_or_try_init(|| self.read_usage()).await?.contains(digest) {
            return Ok(true);
        }
        // Some registries delete referrers with their subject.
        for referrer in self.client.referrers(&self.remote, digest).await? {
            let referrer = Reference::Digest(referrer.digest);
            if self.ledger.sent(&referrer)?.is_empty() && self.remote_digest(referrer).await?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn read_usage(&self) -> Result<HashSet<Digest>, Error> {
        let names = match self.client.tags(&self.remote).collect().await {
            Err(error) if error.is_not_found() => Vec::new(),
            other => other?,
        };
        let trusts_ledger = names.len() > RESOLVED_TAGS_MAX;
        let tags: Vec<Tag> = names.iter().filter_map(|name| Tag::parse(name).ok()).collect();
        let roots = stream::iter(tags).map(|tag| self.resolve_remaining(tag, trusts_ledger).boxed());
        let mut roots = roots.buffer_unordered(CONCURRENT_TAGS);
        let mut pending = Vec::new();
        while let Some(root) = roots.next().await {
            pending.extend(root?);
        }
        let mut used = HashSet::new();
        while !pending.is_empty() {
            let mut reads = Vec::new();
            while reads.len() < CONCURRENT_INDEXES
                && let Some((digest, has_children)) = pending.pop()
            {
                if used.insert(digest) && has_children {
                    reads.push(self.read_children(digest).boxed());
                }
            }
            pending.extend(pipeline::try_run_all(reads).await?.into_iter().flatten());
            if used.len() + pending.len() > USED_MANIFESTS_MAX {
                let reason =
                    format!("the target's tags reach more than {USED_MANIFESTS_MAX} manifests; delete it there");
                return Err(Error::Image(reason));
            }
        }
        Ok(used)
    }

    /// The entries of an index at the target, and whether each may have children.
    async fn read_children(&self, digest: Digest) -> Result<Vec<(Digest, bool)>, Error> {
        let index = found(self.client.get_manifest(&self.remote, &Reference::Digest(digest)).await)?;
        let children = index.map(|index| manifest::index_entries(&index.body)).unwrap_or_default();
        Ok(children.iter().map(|child| (child.digest, may_be_index(&child.media_type))).collect())
    }

    /// The manifest of a tag that stays at the target, and whether the tag also needs its child manifests.
    async fn resolve_remaining(&self, tag: Tag, trusts_ledger: bool) -> Result<Option<(Digest, bool)>, Error> {
        tokio::task::consume_budget().await;
        let ours = self.local_digest(&tag)?;
        let lists_referrers = referrers_subject(&tag).is_some();
        let reference = Reference::Tag(tag);
        let sent = self.ledger.sent(&reference)?;
        let is_maintained = ours.is_some_and(|ours| sent.first() == Some(&ours));
        if trusts_ledger && is_maintained {
            return Ok(None);
        }
        let head = match found(self.client.head_manifest(&self.remote, &reference).await) {
            Err(error) if is_blocked(&error) && is_maintained => None,
            head => head?,
        };
        let head = head.filter(|head| ours.is_some() || !sent.contains(&head.digest));
        Ok(head.map(|head| (head.digest, !lists_referrers && head.media_type.as_deref().is_none_or(may_be_index))))
    }

    async fn delete(&self, reference: &Reference) -> Result<Verdict, Error> {
        let _slot = self.target.deletion_slots.all.acquire().await;
        self.delete_in_turn(reference).boxed().await
    }

    async fn delete_in_turn(&self, reference: &Reference) -> Result<Verdict, Error> {
        let verdict = self.check_ownership(reference).await?;
        if verdict == Verdict::InUse
            || self.target.context.confirm_claim(&self.target.row).await?.contains(self.local, reference)?
        {
            return Ok(verdict);
        }
        if verdict == Verdict::Sent {
            let result = match reference {
                Reference::Tag(tag) => self.delete_tag(tag).boxed().await,
                Reference::Digest(digest) => self.delete_manifest(*digest).boxed().await,
            };
            // Some registries delete a manifest with its tag, or blobs with their manifest.
            self.target.presence.clear();
            result.map_err(advise_on_refusal)?;
            self.target.progress.lock().deleted += 1;
        }
        self.ledger.forget(reference).await?;
        Ok(verdict)
    }

    async fn delete_tag(&self, tag: &Tag) -> Result<(), Error> {
        let reference = Reference::Tag(tag.clone());
        match self.client.delete_manifest(&self.remote, &reference).await {
            // After a 404 for a tag that exists, the target has no such route.
            Err(error) if error.kind == ErrorKind::Rejected && error.status != Some(404) => {
                self.delete_tag_by_digest(tag).await
            }
            other => Ok(other?),
        }
    }

    /// distribution 2 and Harbor delete only by digest, which would take other tags along. This moves the tag to a
    /// manifest of its own and deletes that. Docker Hub refuses to delete a tagged manifest, so the tag may move back.
    async fn delete_tag_by_digest(&self, tag: &Tag) -> Result<(), Error> {
        let Repository { client, remote, target, .. } = self;
        let _slot = target.deletion_slots.placeholders.acquire().await;
        let reference = Reference::Tag(tag.clone());
        let (digest, body) = placeholder(tag);
        let by_digest = Reference::Digest(digest);
        let Some(mut original) = found(client.get_manifest(remote, &reference).await)? else { return Ok(()) };
        if original.digest == digest {
            // An earlier attempt was interrupted.
            if let Some(sent) = self.ledger.sent(&reference)?.first().copied().map(Reference::Digest) {
                original = found(client.get_manifest(remote, &sent).await)?.unwrap_or(original);
            }
        } else {
            let known_refusal = target.tag_deletion_refusals.lock().get(self.local).cloned();
            known_refusal.map_or(Ok(()), Err)?;
            if !self.ledger.sent(&reference)?.contains(&original.digest) {
                return Err(Error::Image(format!("the tag has moved at the target, so it stays; {REFUSAL_ADVICE}")));
            }
            // This fails if the target allows no deletion at all.
            client.delete_manifest(remote, &by_digest).await?;
            client.put_manifest(remote, &reference, OCI_INDEX, body).await?;
        }
        let Err(error) = client.delete_manifest(remote, &by_digest).await else { return Ok(()) };
        let parsed = manifest::parse(&original.body, original.media_type.as_deref());
        let media_type = parsed.map_or_else(|_| OCI_MANIFEST.to_owned(), |parsed| parsed.media_type);
        client.put_manifest(remote, &reference, &media_type, original.body).await?;
        let _only_untidy_if_refused = client.delete_manifest(remote, &by_digest).await;
        let mut refusals = target.tag_deletion_refusals.lock();
        if !error.is_retryable() && refusals.len() < REFUSALS_MAX {
            refusals.insert(self.local.clone(), error.clone());
        }
        Err(error.into())
    }

    async fn delete_manifest(&self, digest: Digest) -> Result<(), Error> {
        let reference = Reference::Digest(digest);
        let subject = match found(self.client.get_manifest(&self.remote, &reference).await) {
            Ok(Some(theirs)) => {
                manifest::parse(&theirs.body, theirs.media_type.as_deref()).ok().and_then(|parsed| parsed.subject)
            }
            Ok(None) => return Ok(()),
            // A registry with such policies has the referrers API.
            Err(error) if is_blocked(&error) => None,
            Err(error) => return Err(error.into()),
        };
        if let Some(subject) = subject {
            let _guard = self.lock_referrers(subject.digest).await;
            self.client.remove_from_referrers_tag(&self.remote, &subject.digest, &digest).await?;
        }
        Ok(self.client.delete_manifest(&self.remote, &reference).await?)
    }
}

fn advise_on_refusal(error: Error) -> Error {
    match error {
        Error::Target(mut refusal) if refusal.is_withheld() => {
            refusal.message = format!("{refusal}; {REFUSAL_ADVICE}");
            refusal.into()
        }
        other => other,
    }
}

fn may_be_index(media_type: &str) -> bool {
    ![OCI_MANIFEST, DOCKER_MANIFEST].contains(&media_type)
}

/// An empty index that only this tag points to.
pub(super) fn placeholder(tag: &Tag) -> (Digest, Bytes) {
    let annotations = json!({"org.opencontainers.image.ref.name": tag.as_str()});
    let body = json!({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": [], "annotations": annotations});
    let body = Bytes::from(body.to_string());
    (manifest::digest_of(Algorithm::Sha256, &body), body)
}
