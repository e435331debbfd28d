//! Deletes at the target what the mirror has sent and nothing there still uses.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use domain::media_type::{DOCKER_MANIFEST, OCI_INDEX, OCI_MANIFEST};
use domain::{Algorithm, Digest, Reference, RepositoryName, Tag, manifest};
use futures_util::{FutureExt as _, StreamExt as _, stream};
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::OnceCell;
use upstream::ErrorKind;

use super::Repository;
use crate::blobs::found;
use crate::context::Error;
use crate::image::referrers_subject;

const CONCURRENT_TAGS: usize = 8;
/// In a repository with more tags, those that the mirror maintains are assumed to be as it sent them.
const RESOLVED_TAGS_MAX: usize = 1_000;
const USED_MANIFESTS_MAX: usize = 1_000_000;

type Usage = Arc<OnceCell<HashSet<Digest>>>;

/// The manifests that the target's tags reach. One batch of deletions reads them once for each repository.
#[derive(Default)]
pub(crate) struct UsageCache(Mutex<HashMap<RepositoryName, Usage>>);

impl UsageCache {
    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }
}

/// The state at the target of something that was deleted here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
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
            for reference in &page {
                if !self.target.deletes {
                    self.expire_record(reference).await?;
                    continue;
                }
                match self.delete(reference).await {
                    // Some registries refuse to delete a child before its index.
                    Err(Error::Target(error)) if error.kind == ErrorKind::Rejected => outcome = Err(error.into()),
                    other => other.map(drop)?,
                }
            }
        }
        outcome
    }

    /// Without `--deletes`, a record lasts as long as the tag's history or the trash entry.
    async fn expire_record(&self, reference: &Reference) -> Result<(), Error> {
        let reads = &self.target.context.reads;
        let is_remembered = match reference {
            Reference::Tag(tag) => !reads.local_view()?.tag_history(self.local, tag, 1)?.is_empty(),
            Reference::Digest(digest) => reads.local_view()?.is_in_trash(self.local, digest)?,
        };
        if is_remembered { Ok(()) } else { self.ledger.forget(reference).await }
    }

    pub(super) async fn check_ownership(&self, reference: &Reference) -> Result<Verdict, Error> {
        let Some(theirs) = self.remote_digest(reference.clone()).await? else { return Ok(Verdict::Absent) };
        Ok(match reference {
            // An interrupted deletion can leave the placeholder behind.
            Reference::Tag(tag) if theirs == placeholder(tag).0 => Verdict::Sent,
            _ if !self.ledger.sent(reference)?.contains(&theirs) => Verdict::Foreign,
            Reference::Digest(digest) if self.is_in_use(digest).boxed().await? => Verdict::InUse,
            _ => Verdict::Sent,
        })
    }

    async fn is_in_use(&self, digest: &Digest) -> Result<bool, Error> {
        let usage = self.target.usage.0.lock().entry(self.local.clone()).or_default().clone();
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
        while let Some((digest, has_children)) = pending.pop() {
            if used.insert(digest)
                && has_children
                && let Some(index) = found(self.client.get_manifest(&self.remote, &Reference::Digest(digest)).await)?
            {
                let children = manifest::index_entries(&index.body);
                pending.extend(children.iter().map(|child| (child.digest, may_be_index(&child.media_type))));
            }
            if used.len() + pending.len() > USED_MANIFESTS_MAX {
                let reason =
                    format!("the target's tags reach more than {USED_MANIFESTS_MAX} manifests; delete it there");
                return Err(Error::Image(reason));
            }
        }
        Ok(used)
    }

    /// The manifest of a tag that stays at the target, and whether the tag also needs its child manifests.
    async fn resolve_remaining(&self, tag: Tag, trusts_ledger: bool) -> Result<Option<(Digest, bool)>, Error> {
        tokio::task::consume_budget().await;
        let ours = self.local_digest(&tag)?;
        let lists_referrers = referrers_subject(&tag).is_some();
        let reference = Reference::Tag(tag);
        let sent = self.ledger.sent(&reference)?;
        if trusts_ledger && ours.is_some_and(|ours| sent.first() == Some(&ours)) {
            return Ok(None);
        }
        let head = found(self.client.head_manifest(&self.remote, &reference).await)?;
        let head = head.filter(|head| ours.is_some() || !sent.contains(&head.digest));
        Ok(head.map(|head| (head.digest, !lists_referrers && head.media_type.as_deref().is_none_or(may_be_index))))
    }

    async fn delete(&self, reference: &Reference) -> Result<Verdict, Error> {
        let verdict = self.check_ownership(reference).await?;
        if verdict == Verdict::InUse
            || self.target.context.confirm_claim(&self.target.row).await?.contains(self.local, reference)?
        {
            return Ok(verdict);
        }
        if verdict == Verdict::Sent {
            match reference {
                Reference::Tag(tag) => self.delete_tag(tag).boxed().await?,
                Reference::Digest(digest) => self.delete_manifest(*digest).boxed().await?,
            }
            self.target.progress.lock().deleted += 1;
        }
        self.ledger.forget(reference).await?;
        Ok(verdict)
    }

    async fn delete_tag(&self, tag: &Tag) -> Result<(), Error> {
        let reference = Reference::Tag(tag.clone());
        match self.client.delete_manifest(&self.remote, &reference).await {
            // distribution 2 deletes only by digest, which would take other tags along. Move the tag to a manifest of
            // its own and delete that. The first deletion fails if the target allows none.
            Err(error) if error.kind == ErrorKind::Rejected => {
                let (placeholder, body) = placeholder(tag);
                self.client.delete_manifest(&self.remote, &Reference::Digest(placeholder)).await?;
                self.client.put_manifest(&self.remote, &reference, OCI_INDEX, body).await?;
                Ok(self.client.delete_manifest(&self.remote, &Reference::Digest(placeholder)).await?)
            }
            other => Ok(other?),
        }
    }

    async fn delete_manifest(&self, digest: Digest) -> Result<(), Error> {
        let reference = Reference::Digest(digest);
        let Some(theirs) = found(self.client.get_manifest(&self.remote, &reference).await)? else { return Ok(()) };
        let parsed = manifest::parse(&theirs.body, theirs.media_type.as_deref());
        if let Some(subject) = parsed.ok().and_then(|parsed| parsed.subject) {
            let _guard = self.target.referrers.lock().await;
            self.client.remove_from_referrers_tag(&self.remote, &subject.digest, &digest).await?;
        }
        Ok(self.client.delete_manifest(&self.remote, &reference).await?)
    }
}

fn may_be_index(media_type: &str) -> bool {
    ![OCI_MANIFEST, DOCKER_MANIFEST].contains(&media_type)
}

/// An empty index that only this tag points to.
fn placeholder(tag: &Tag) -> (Digest, Bytes) {
    let annotations = json!({"org.opencontainers.image.ref.name": tag.as_str()});
    let body = json!({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": [], "annotations": annotations});
    let body = Bytes::from(body.to_string());
    (manifest::digest_of(Algorithm::Sha256, &body), body)
}
