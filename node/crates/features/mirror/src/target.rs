//! Makes one tag or manifest at the target equal to the local one. Every operation can be repeated.

mod deletion;
mod push;

use std::collections::HashMap;
use std::time::Duration;

use domain::reference::is_referrers_list;
use domain::reference::referrers_tag;
use domain::{Digest, Reference, RepositoryName, Tag};
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use remotes::KeyedLocks;
use runtime::{clock, pipeline};
use state::rows::PushMirror;
use tokio::sync::{OwnedMutexGuard, Semaphore};
use upstream::{Client, Descriptor};

use self::deletion::{DeletionSlots, UsageCache};
use crate::blobs::{BlobSender, found};
use crate::context::{Context, Error};
use crate::image::{self, LocalManifest};
use crate::item::Item;
use crate::ledger::{Ledger, RecordGroups};
use crate::overwrite::{Destination, RemoteValue};
use crate::presence::{Object, Presence};
use crate::progress::Progress;
use crate::settings::{Names, Settings};

/// The manifests of all running items. Many tags can point to one large index.
const MANIFEST_MEMORY_BYTES: u32 = 32 * 1024 * 1024;
/// A tag is compared again if its image took longer to send, because someone may have pushed to it meanwhile.
const COMPARISON_LIFETIME: Duration = Duration::from_secs(10);

/// By a repository's name at the target, and a digest.
type DigestLocks = KeyedLocks<(RepositoryName, Digest)>;

/// What a sync would do at the target.
pub(crate) enum Effect {
    Create,
    Move {
        tag: Tag,
        from: Digest,
        to: Digest,
    },
    Overwrite {
        tag: Tag,
        to: Digest,
    },
    Delete(Reference),
    /// The tag stays, because only the target has its image.
    Keep(Tag),
}

/// How the target is asked whether it has a manifest.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Probe {
    Head,
    /// Checks a HEAD's answer, for example after the target has refused an image for a missing part.
    Get,
}

pub(crate) struct Target {
    pub(crate) context: Context,
    /// The row at the time of the claim.
    pub(crate) row: PushMirror,
    pub(crate) deletes: bool,
    pub(crate) names: Names,
    pub(crate) progress: Mutex<Progress>,
    pub(crate) usage: UsageCache,
    pub(crate) presence: Presence,
    blobs: BlobSender,
    records: RecordGroups,
    manifest_memory: Semaphore,
    /// The child manifests that all items are sending.
    child_slots: Semaphore,
    deletion_slots: DeletionSlots,
    manifest_locks: DigestLocks,
    blob_locks: DigestLocks,
    /// Serializes the changes of each subject's referrers tag, which is read, modified and written.
    referrers_locks: DigestLocks,
    /// Repositories in which the target cannot delete tags, and its reason.
    tag_deletion_refusals: Mutex<HashMap<RepositoryName, upstream::Error>>,
}

impl Target {
    pub(crate) fn new(context: Context, row: PushMirror) -> Target {
        let Settings { deletes, strip_prefix, .. } = Settings::of(&row);
        let names = Names::new(&row.prefix, &row.remote.url, strip_prefix);
        let progress = Progress { is_restored: false, ..Progress::of(&row) };
        let blobs = BlobSender::new(context.registry.clone(), progress.chunk_bytes);
        Target {
            context,
            row,
            deletes,
            names,
            progress: Mutex::new(progress),
            usage: UsageCache::default(),
            presence: Presence::default(),
            blobs,
            records: RecordGroups::default(),
            manifest_memory: Semaphore::new(MANIFEST_MEMORY_BYTES as usize),
            child_slots: Semaphore::new(pipeline::DEPTH),
            deletion_slots: DeletionSlots::new(),
            manifest_locks: DigestLocks::default(),
            blob_locks: DigestLocks::default(),
            referrers_locks: DigestLocks::default(),
            tag_deletion_refusals: Mutex::default(),
        }
    }

    /// Returns `None` if there is nothing to send.
    fn open<'t>(&'t self, local: &'t RepositoryName) -> Result<Option<Repository<'t>>, Error> {
        let view = self.context.reads.local_view()?;
        if view.is_purging(local.as_str())? {
            return Ok(None);
        }
        let Some(remote) = self.names.to_remote(local.as_str()) else {
            let reason = "the name at the target would be empty or too long; change the path of the mirror's URL";
            return if view.repository(local)?.is_some() { Err(Error::Image(reason.to_owned())) } else { Ok(None) };
        };
        let ledger = Ledger::new(&self.records, &self.context, &self.row, local, &remote);
        let client = self.context.client(&self.row)?.for_mirror();
        Ok(Some(Repository { target: self, client, ledger, local, remote }))
    }

    pub(crate) async fn sync(&self, item: &Item) -> Result<(), Error> {
        let Some(repository) = self.open(&item.repository)? else { return Ok(()) };
        match &item.reference {
            Some(reference) => repository.sync(reference).await,
            None => repository.sync_deletions().await,
        }
    }

    /// Reports what [`Target::sync`] would do to tags, and which manifests it would delete.
    pub(crate) async fn preview(&self, item: &Item, report: &(impl Fn(Effect) + Sync)) -> Result<(), Error> {
        let Some(repository) = self.open(&item.repository)? else { return Ok(()) };
        match &item.reference {
            Some(Reference::Tag(tag)) => match repository.plan_local_tag(tag).await {
                Ok(Some((RemoteValue::Known(from), to))) => report(Effect::Move { tag: tag.clone(), from, to }),
                Ok(Some((RemoteValue::Withheld, to))) => report(Effect::Overwrite { tag: tag.clone(), to }),
                Ok(Some((RemoteValue::Absent, _))) => report(Effect::Create),
                Ok(None) => {}
                Err(Error::ForeignImage(_)) => report(Effect::Keep(tag.clone())),
                Err(error) => return Err(error),
            },
            None if self.deletes => {
                let mut cursor = None;
                while let Some(page) = repository.ledger.next_deleted(&mut cursor).await? {
                    let mut checks = Vec::new();
                    for reference in page {
                        checks.push(repository.preview_deletion(reference, report));
                    }
                    pipeline::try_run_all(checks).await?;
                }
            }
            _ => {}
        }
        Ok(())
    }
}

/// One repository, here and at the target.
struct Repository<'t> {
    target: &'t Target,
    client: Client,
    ledger: Ledger<'t>,
    local: &'t RepositoryName,
    remote: RepositoryName,
}

impl Repository<'_> {
    fn destination(&self) -> Destination<'_> {
        Destination { url: &self.target.row.remote.url, local: self.local, remote: &self.remote }
    }

    fn local_digest(&self, tag: &Tag) -> Result<Option<Digest>, Error> {
        Ok(self.target.context.reads.local_view()?.tag(self.local, tag)?.map(|row| row.digest))
    }

    /// True if neither a tag nor an index refers to the manifest.
    fn is_loose(&self, digest: &Digest) -> Result<bool, Error> {
        let view = self.target.context.reads.local_view()?;
        Ok(view.tags_of(self.local, digest, 1)?.is_empty() && view.parents(self.local, digest, 1)?.is_empty())
    }

    async fn remote_digest(&self, reference: Reference) -> Result<Option<Digest>, Error> {
        Ok(found(self.client.head_manifest(&self.remote, &reference).await)?.map(|head| head.digest))
    }

    async fn remote_value(&self, reference: &Reference, probe: Probe) -> Result<RemoteValue, Error> {
        let result = match probe {
            Probe::Head => self.client.head_manifest(&self.remote, reference).await.map(|head| head.digest),
            Probe::Get => self.client.get_manifest(&self.remote, reference).await.map(|manifest| manifest.digest),
        };
        Ok(match (found(result), reference) {
            // GitLab reads a missing referrers tag as a digest, and answers with the subject.
            (Ok(Some(digest)), Reference::Tag(tag))
                if image::referrers_subject(tag) == Some(digest) && !self.ledger.sent(reference)?.contains(&digest) =>
            {
                RemoteValue::Absent
            }
            (Ok(digest), _) => digest.map_or(RemoteValue::Absent, RemoteValue::Known),
            (Err(error), Reference::Digest(digest)) if is_blocked(&error) && probe == Probe::Head => {
                RemoteValue::Known(*digest)
            }
            (Err(error), _) if error.is_withheld() => RemoteValue::Withheld,
            (Err(error), _) => return Err(error.into()),
        })
    }

    async fn load(&self, digest: Digest) -> Result<LocalManifest, Error> {
        let repository = self.local.clone();
        self.target.context.read(move |view| image::load(view, &repository, digest)).await
    }

    async fn lock_referrers(&self, subject: Digest) -> OwnedMutexGuard<()> {
        self.target.referrers_locks.lock((self.remote.clone(), subject)).await
    }

    /// Returns the tag's value at the target and here, if it has to be sent.
    async fn plan_local_tag(&self, tag: &Tag) -> Result<Option<(RemoteValue, Digest)>, Error> {
        let Some(ours) = self.local_digest(tag)? else { return Ok(None) };
        Ok(self.plan_tag(tag, ours).await?.map(|theirs| (theirs, ours)))
    }

    /// Returns the tag's value at the target, if `ours` has to replace it.
    async fn plan_tag(&self, tag: &Tag, ours: Digest) -> Result<Option<RemoteValue>, Error> {
        match self.compare_tag(tag, ours, Probe::Head).boxed().await {
            // Only a GET proves a conflict.
            Err(Error::Image(_) | Error::ForeignImage(_)) => self.compare_tag(tag, ours, Probe::Get).boxed().await,
            result => result,
        }
    }

    async fn compare_tag(&self, tag: &Tag, ours: Digest, probe: Probe) -> Result<Option<RemoteValue>, Error> {
        let reference = Reference::Tag(tag.clone());
        let theirs = self.remote_value(&reference, probe).await?;
        if theirs == RemoteValue::Known(ours) {
            self.target.presence.record(&self.remote, Object::Manifest(ours), true);
            return Ok(None);
        }
        let is_sent = theirs == RemoteValue::Withheld && self.ledger.sent(&reference)?.first() == Some(&ours);
        match self.destination().may_replace(&self.target.context.reads.local_view()?, tag, theirs) {
            // The tag is protected, and no change is waiting for it.
            Err(Error::Image(_)) if is_sent => Ok(None),
            Ok(true) if self.is_foreign(tag, theirs)? && !self.target.progress.lock().is_overwriting => {
                Err(Error::ForeignImage(self.target.row.name.clone()))
            }
            may_replace => Ok(may_replace?.then_some(theirs)),
        }
    }

    /// True if moving the tag could lose an image. A referrers tag is merged, so it loses nothing.
    fn is_foreign(&self, tag: &Tag, theirs: RemoteValue) -> Result<bool, Error> {
        let Some(digest) = theirs.digest().filter(|_| image::referrers_subject(tag).is_none()) else {
            return Ok(false);
        };
        Ok(digest != deletion::placeholder(tag).0
            && !self.ledger.sent(&Reference::Tag(tag.clone()))?.contains(&digest)
            && self.destination().is_unknown(&self.target.context.reads.local_view()?, tag, &digest)?)
    }

    /// `None` if the tag or manifest was deleted here.
    fn manifest_bytes(&self, reference: &Reference) -> Result<Option<u32>, Error> {
        let view = self.target.context.reads.local_view()?;
        let digest = match reference {
            Reference::Tag(tag) => view.tag(self.local, tag)?.map(|row| row.digest),
            Reference::Digest(digest) => Some(*digest),
        };
        let Some(digest) = digest else { return Ok(None) };
        Ok(view.manifest(self.local, &digest)?.map(|row| row.size.min(MANIFEST_MEMORY_BYTES.into()) as u32))
    }

    async fn sync(&self, reference: &Reference) -> Result<(), Error> {
        let Some(bytes) = self.manifest_bytes(reference)? else { return self.follow_deletion(reference).boxed().await };
        let _memory = self.target.manifest_memory.acquire_many(bytes).await;
        match self.send(reference, Probe::Head).boxed().await {
            Err(Error::Target(error)) if matches!(error.status, Some(400 | 404)) => {
                self.send(reference, Probe::Get).boxed().await
            }
            result => result,
        }
    }

    async fn send(&self, reference: &Reference, probe: Probe) -> Result<(), Error> {
        match reference {
            Reference::Tag(tag) => self.send_tag(tag, probe).await,
            Reference::Digest(digest) => self.send_manifest(*digest, probe).await,
        }
    }

    async fn send_tag(&self, tag: &Tag, probe: Probe) -> Result<(), Error> {
        let Some((mut replaced, digest)) = self.plan_local_tag(tag).await? else { return Ok(()) };
        let compared_at = clock::now();
        if self.target.context.reads.local_view()?.is_outdated_list(self.local, &digest)? {
            let list = self.load(digest).await?;
            return self.send_entries(tag, &list, probe).boxed().await;
        }
        if let Some(subject) = image::referrers_subject(tag) {
            let manifest = self.load(digest).await?;
            if is_referrers_list(&manifest.body, &digest, std::slice::from_ref(tag)) {
                self.push_image(digest, probe).boxed().await?;
                return self.merge_list(tag, subject, replaced, manifest).boxed().await;
            }
        }
        let unsent = self.push_parts(digest, probe).boxed().await?;
        if compared_at.elapsed() > COMPARISON_LIFETIME {
            let Some(current) = self.plan_tag(tag, digest).await? else { return Ok(()) };
            replaced = current;
        }
        self.put_tag((tag, digest), replaced, unsent).boxed().await
    }

    /// A referrers tag must keep the entries that only the target's copy has.
    async fn merge_list(
        &self,
        tag: &Tag,
        subject: Digest,
        replaced: RemoteValue,
        manifest: LocalManifest,
    ) -> Result<(), Error> {
        let _guard = self.lock_referrers(subject).await;
        let theirs = found(self.client.get_manifest(&self.remote, &Reference::Tag(tag.clone())).await)?;
        let theirs = theirs.filter(|index| index.digest != subject);
        let ours = image::listed_referrers(&manifest.body);
        let is_ours = |entry: &Descriptor| ours.iter().any(|own| own.digest == entry.digest);
        if theirs.is_none_or(|index| image::listed_referrers(&index.body).iter().all(is_ours)) {
            return self.put(Reference::Tag(tag.clone()), replaced, manifest).await;
        }
        self.target.context.confirm_claim(&self.target.row).await?;
        for entry in ours {
            self.client.add_to_referrers_tag(&self.remote, &subject, entry).await?;
        }
        Ok(())
    }

    /// Sends what is left of a referrers list. The target would refuse the list itself.
    async fn send_entries(&self, tag: &Tag, list: &LocalManifest, probe: Probe) -> Result<(), Error> {
        for entry in image::listed_referrers(&list.body) {
            let (row, block) = {
                let view = self.target.context.reads.local_view()?;
                (view.manifest(self.local, &entry.digest)?, view.block_of(self.local, &entry.digest)?)
            };
            let subject = row.filter(|_| block.is_none()).and_then(|row| row.subject.or(image::referrers_subject(tag)));
            if let Some(subject) = subject {
                self.push_image(entry.digest, probe).await?;
                let _guard = self.lock_referrers(subject).await;
                self.client.add_to_referrers_tag(&self.remote, &subject, entry).await?;
            }
        }
        Ok(())
    }

    /// Lists a referrer at a target without the referrers API, unless an image needs that tag.
    async fn list_referrer(&self, subject: Digest, referrer: Digest) -> Result<(), Error> {
        let tag = referrers_tag(&subject);
        if let Some(digest) = self.local_digest(&tag)? {
            let body = self.load(digest).await?.body;
            if !is_referrers_list(&body, &digest, std::slice::from_ref(&tag)) {
                let reason =
                    format!("the target has no referrers API, and the tag `{tag}` that replaces it is an image");
                return Err(Error::Image(format!("the referrer is stored but not listed, because {reason}")));
            }
        }
        let descriptor = self.load(referrer).await?.descriptor;
        let _guard = self.lock_referrers(subject).await;
        Ok(self.client.add_to_referrers_tag(&self.remote, &subject, descriptor).await?)
    }

    async fn send_manifest(&self, digest: Digest, probe: Probe) -> Result<(), Error> {
        let row = self.target.context.reads.local_view()?.manifest(self.local, &digest)?;
        let Some(row) = row else { return Ok(()) };
        if self.destination().is_origin_of(&self.target.context.reads.local_view()?, &digest)? {
            return Ok(());
        }
        let (is_outdated, block) = {
            let view = self.target.context.reads.local_view()?;
            (view.is_outdated_list(self.local, &digest)?, view.block_within(self.local, digest)?)
        };
        // A tag reports its blocked image, so the platforms need not.
        if is_outdated
            || block.is_some()
                && (!self.is_loose(&digest)? || !self.ledger.sent(&Reference::Digest(digest))?.is_empty())
        {
            return Ok(());
        }
        self.push_image(digest, probe).boxed().await?;
        // No later request needs a referrer or a loose manifest, so none would expose a HEAD that wrongly announces it.
        let reference = Reference::Digest(digest);
        let is_unproven =
            (row.subject.is_some() || self.is_loose(&digest)?) && self.ledger.sent(&reference)?.is_empty();
        if is_unproven && matches!(self.remote_value(&reference, Probe::Get).await, Ok(RemoteValue::Absent)) {
            self.push_image(digest, Probe::Get).boxed().await?;
        }
        // This runs even if the target had the manifest, because an earlier worker may have stopped in between.
        // In doubt the tag is written: it does no harm beside the API, and without either the referrer is lost.
        if let Some(subject) = row.subject
            && !matches!(self.client.referrers_api(&self.remote, &subject).await, Ok(Some(_)))
        {
            self.list_referrer(subject, digest).boxed().await?;
        }
        Ok(())
    }
}

/// Harbor answers 412 for a manifest that it has, but that a vulnerability or signature policy forbids to pull.
fn is_blocked(error: &upstream::Error) -> bool {
    error.status == Some(412)
}
