//! Makes one tag or manifest at the target equal to the local one. Every operation can be repeated.

mod deletion;

use domain::media_type::OCI_INDEX;
use domain::{Digest, Reference, RepositoryName, Tag};
use parking_lot::Mutex;
use state::rows::PushMirror;
use tokio::sync::Mutex as AsyncMutex;
use upstream::{Client, Descriptor};

use self::deletion::{UsageCache, Verdict};
use crate::blobs::{BlobSender, found};
use crate::context::{Context, Error};
use crate::image::{self, LocalManifest};
use crate::item::Item;
use crate::ledger::Ledger;
use crate::overwrite::Destination;
use crate::progress::Progress;
use crate::settings::{Names, Settings};

/// What a sync would do at the target.
pub(crate) enum Effect {
    Create,
    Move { tag: Tag, from: Digest, to: Digest },
    Delete(Reference),
}

pub(crate) struct Target {
    pub(crate) context: Context,
    /// The row at the time of the claim.
    pub(crate) row: PushMirror,
    pub(crate) deletes: bool,
    pub(crate) names: Names,
    pub(crate) progress: Mutex<Progress>,
    pub(crate) usage: UsageCache,
    blobs: BlobSender,
    /// One lock for each first byte of a digest.
    manifests: Vec<AsyncMutex<()>>,
    /// Serializes changes of referrers tags, which are read, modified and written.
    referrers: AsyncMutex<()>,
}

impl Target {
    pub(crate) fn new(context: Context, row: PushMirror) -> Target {
        let Settings { deletes, strip_prefix, .. } = Settings::of(&row);
        let names = Names::new(&row.prefix, &row.remote.url, strip_prefix);
        let progress = Mutex::new(Progress { is_restored: false, ..Progress::of(&row) });
        let manifests = (0..=u8::MAX).map(|_| AsyncMutex::new(())).collect();
        Target {
            context,
            row,
            deletes,
            names,
            progress,
            manifests,
            usage: UsageCache::default(),
            blobs: BlobSender::default(),
            referrers: AsyncMutex::new(()),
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
        let ledger = Ledger::new(&self.context, &self.row, local, &remote);
        Ok(Some(Repository { target: self, client: self.context.client(&self.row)?, ledger, local, remote }))
    }

    pub(crate) async fn sync(&self, item: &Item) -> Result<(), Error> {
        let Some(repository) = self.open(&item.repository)? else { return Ok(()) };
        match &item.reference {
            Some(Reference::Tag(tag)) => repository.sync_tag(tag).await,
            Some(Reference::Digest(digest)) => repository.sync_manifest(*digest).await,
            None => repository.sync_deletions().await,
        }
    }

    /// Reports what [`Target::sync`] would do to tags, and which manifests it would delete.
    pub(crate) async fn preview(&self, item: &Item, report: &(impl Fn(Effect) + Sync)) -> Result<(), Error> {
        let Some(repository) = self.open(&item.repository)? else { return Ok(()) };
        match &item.reference {
            Some(Reference::Tag(tag)) => match repository.plan_tag(tag).await? {
                Some((Some(from), to)) => report(Effect::Move { tag: tag.clone(), from, to }),
                Some((None, _)) => report(Effect::Create),
                None => {}
            },
            None if self.deletes => {
                let mut cursor = None;
                while let Some(page) = repository.ledger.next_deleted(&mut cursor).await? {
                    for reference in page {
                        if repository.check_ownership(&reference).await? == Verdict::Sent {
                            report(Effect::Delete(reference));
                        }
                    }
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

    async fn remote_digest(&self, reference: Reference) -> Result<Option<Digest>, Error> {
        Ok(found(self.client.head_manifest(&self.remote, &reference).await)?.map(|head| head.digest))
    }

    async fn load(&self, digest: Digest) -> Result<LocalManifest, Error> {
        let repository = self.local.clone();
        self.target.context.read(move |view| image::load(view, &repository, digest)).await
    }

    /// `theirs` is the value that the request replaces.
    async fn put(&self, reference: Reference, theirs: Option<Digest>, manifest: LocalManifest) -> Result<(), Error> {
        let Descriptor { digest, media_type, .. } = manifest.descriptor;
        let mut before = self.ledger.sent(&reference)?;
        before.retain(|sent| Some(*sent) == theirs);
        let is_cached = self.destination().is_cached(&self.target.context.reads.local_view()?, &digest)?;
        let sent = if is_cached { Vec::new() } else { [&[digest], &before[..]].concat() };
        self.ledger.record(&reference, sent).await?;
        let result = self.client.put_manifest(&self.remote, &reference, &media_type, manifest.body).await;
        // Someone else may later push what the target did not accept from this mirror.
        if result.is_err() && self.remote_digest(reference.clone()).await.is_ok_and(|now| now != Some(digest)) {
            self.ledger.record(&reference, before).await?;
        }
        Ok(result?)
    }

    /// Returns the tag's value at the target and here, if it has to be sent.
    async fn plan_tag(&self, tag: &Tag) -> Result<Option<(Option<Digest>, Digest)>, Error> {
        let Some(ours) = self.local_digest(tag)? else { return Ok(None) };
        let theirs = self.remote_digest(Reference::Tag(tag.clone())).await?;
        let view = self.target.context.reads.local_view()?;
        Ok((theirs != Some(ours) && self.destination().may_replace(&view, tag, theirs)?).then_some((theirs, ours)))
    }

    async fn sync_tag(&self, tag: &Tag) -> Result<(), Error> {
        let Target { context, row, .. } = self.target;
        if self.local_digest(tag)?.is_none() {
            return self.follow_deletion(&Reference::Tag(tag.clone())).await;
        }
        let Some((replaced, digest)) = self.plan_tag(tag).await? else { return Ok(()) };
        self.push_image(digest).await?;
        let manifest = self.load(digest).await?;
        context.confirm_claim(row).await?;
        let Some(subject) = image::referrers_subject(tag).filter(|_| manifest.descriptor.media_type == OCI_INDEX)
        else {
            return self.put(Reference::Tag(tag.clone()), replaced, manifest).await;
        };
        // A referrers tag must keep the entries that only the target's copy has.
        let _guard = self.target.referrers.lock().await;
        let theirs = found(self.client.get_manifest(&self.remote, &Reference::Tag(tag.clone())).await)?;
        let ours = image::listed_referrers(&manifest.body);
        let is_ours = |entry: &Descriptor| ours.iter().any(|own| own.digest == entry.digest);
        if theirs.is_none_or(|index| image::listed_referrers(&index.body).iter().all(is_ours)) {
            return self.put(Reference::Tag(tag.clone()), replaced, manifest).await;
        }
        for entry in ours {
            self.client.add_to_referrers_tag(&self.remote, &subject, entry).await?;
        }
        Ok(())
    }

    async fn sync_manifest(&self, digest: Digest) -> Result<(), Error> {
        let row = self.target.context.reads.local_view()?.manifest(self.local, &digest)?;
        let Some(row) = row else {
            return self.follow_deletion(&Reference::Digest(digest)).await;
        };
        if self.destination().is_origin_of(&self.target.context.reads.local_view()?, &digest)? {
            return Ok(());
        }
        self.push_image(digest).await?;
        // This runs even if the target had the manifest, because an earlier worker may have stopped in between.
        if let Some(subject) = row.subject
            && self.client.referrers_api(&self.remote, &subject).await?.is_none()
        {
            let descriptor = self.load(digest).await?.descriptor;
            let _guard = self.target.referrers.lock().await;
            self.client.add_to_referrers_tag(&self.remote, &subject, descriptor).await?;
        }
        Ok(())
    }

    async fn push_image(&self, root: Digest) -> Result<(), Error> {
        let Target { context, blobs, progress, .. } = self.target;
        let repository = self.local.clone();
        for digest in context.read(move |view| image::push_order(view, &repository, root)).await? {
            // Several tags and indexes can need one manifest at the same time.
            let _guard = self.target.manifests[usize::from(digest.raw()[0])].lock().await;
            if self.remote_digest(Reference::Digest(digest)).await?.is_some() {
                continue;
            }
            let mut manifest = self.load(digest).await?;
            for (blob, row) in std::mem::take(&mut manifest.blobs) {
                let size = row.size;
                if blobs.send(&context.registry, &self.client, &self.remote, blob, row).await? {
                    let mut progress = progress.lock();
                    progress.blobs += 1;
                    progress.bytes += size;
                }
            }
            self.put(Reference::Digest(digest), None, manifest).await?;
            progress.lock().manifests += 1;
        }
        Ok(())
    }
}
