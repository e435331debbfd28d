//! Makes one tag or manifest at the target equal to the local one. Every operation can be repeated.

use bytes::Bytes;
use domain::media_type::OCI_INDEX;
use domain::{Algorithm, Digest, Reference, RepositoryName, Tag, manifest};
use parking_lot::Mutex;
use serde_json::json;
use state::rows::PushMirror;
use tokio::sync::Mutex as AsyncMutex;
use upstream::{Client, Descriptor, ErrorKind};

use crate::blobs::{BlobSender, found};
use crate::context::{Context, Error};
use crate::image::{self, LocalManifest};
use crate::item::Item;
use crate::overwrite::Destination;
use crate::progress::Progress;
use crate::settings::{Names, Settings};

pub(crate) struct Target {
    pub(crate) context: Context,
    /// The row at the time of the claim.
    pub(crate) row: PushMirror,
    pub(crate) deletes: bool,
    pub(crate) names: Names,
    pub(crate) progress: Mutex<Progress>,
    blobs: BlobSender,
    /// One lock for each first byte of a digest.
    manifests: Vec<AsyncMutex<()>>,
    /// Serializes changes of referrers tags, which are read, modified and written.
    referrers: AsyncMutex<()>,
}

impl Target {
    pub(crate) fn new(context: Context, row: PushMirror) -> Target {
        let Settings { deletes, strip_prefix, .. } = Settings::of(&row);
        let (names, progress) = (Names::new(&row.prefix, &row.remote.url, strip_prefix), Progress::of(&row).into());
        let manifests = (0..=u8::MAX).map(|_| AsyncMutex::new(())).collect();
        Target {
            context,
            row,
            deletes,
            names,
            progress,
            manifests,
            blobs: BlobSender::default(),
            referrers: AsyncMutex::new(()),
        }
    }

    pub(crate) async fn sync(&self, Item { repository: local, reference }: &Item) -> Result<(), Error> {
        let Some(remote) = self.names.to_remote(local.as_str()) else {
            let exists = self.context.reads.local_view()?.repository(local)?.is_some();
            let reason = "the name at the target would be empty or too long; change the path of the mirror's URL";
            return if exists { Err(Error::Image(reason.to_owned())) } else { Ok(()) };
        };
        let client = self.context.client(&self.row)?;
        let repository = Repository { target: self, client, local, remote };
        match reference {
            Some(Reference::Tag(tag)) => repository.sync_tag(tag).await,
            Some(Reference::Digest(digest)) => repository.sync_manifest(*digest).await,
            None if self.deletes => repository.sync_deleted_tags().await,
            None => Ok(()),
        }
    }
}

/// One repository, here and at the target.
struct Repository<'t> {
    target: &'t Target,
    client: Client,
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

    async fn put(&self, reference: Reference, manifest: LocalManifest) -> Result<(), Error> {
        self.client.put_manifest(&self.remote, &reference, &manifest.descriptor.media_type, manifest.body).await?;
        Ok(())
    }

    async fn sync_tag(&self, tag: &Tag) -> Result<(), Error> {
        let Target { context, row, deletes, .. } = self.target;
        let ours = self.local_digest(tag)?;
        if ours.is_none() && !deletes {
            return Ok(());
        }
        let theirs = self.remote_digest(Reference::Tag(tag.clone())).await?;
        // An interrupted deletion can leave the placeholder behind.
        if ours.is_none() && theirs == Some(placeholder(tag).0) {
            return self.delete_tag(tag).await;
        }
        if ours == theirs || !self.destination().may_replace(&context.reads.local_view()?, tag, theirs)? {
            return Ok(());
        }
        let Some(digest) = ours else { return self.delete_tag(tag).await };
        self.push_image(digest).await?;
        let manifest = self.load(digest).await?;
        context.confirm_claim(row).await?;
        let subject = Digest::parse(&tag.as_str().replacen('-', ":", 1)).ok();
        let Some(subject) = subject.filter(|_| manifest.descriptor.media_type == OCI_INDEX) else {
            return self.put(Reference::Tag(tag.clone()), manifest).await;
        };
        // A referrers tag must keep the entries that only the target's copy has.
        let _guard = self.target.referrers.lock().await;
        let theirs = found(self.client.get_manifest(&self.remote, &Reference::Tag(tag.clone())).await)?;
        let ours = image::listed_referrers(&manifest.body);
        let is_ours = |entry: &Descriptor| ours.iter().any(|own| own.digest == entry.digest);
        if theirs.is_none_or(|index| image::listed_referrers(&index.body).iter().all(is_ours)) {
            return self.put(Reference::Tag(tag.clone()), manifest).await;
        }
        for entry in ours {
            self.client.add_to_referrers_tag(&self.remote, &subject, entry).await?;
        }
        Ok(())
    }

    async fn sync_manifest(&self, digest: Digest) -> Result<(), Error> {
        let row = self.target.context.reads.local_view()?.manifest(self.local, &digest)?;
        let Some(row) = row else {
            return if self.target.deletes { self.delete_manifest(digest).await } else { Ok(()) };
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
            self.put(Reference::Digest(digest), manifest).await?;
            progress.lock().manifests += 1;
        }
        Ok(())
    }

    async fn sync_deleted_tags(&self) -> Result<(), Error> {
        // List everything first, because some registries refuse to continue after a deleted tag.
        for name in found(self.client.tags(&self.remote).collect().await)?.unwrap_or_default() {
            let Ok(tag) = Tag::parse(&name) else { continue };
            let last = self.target.context.reads.local_view()?.tag_history(self.local, &tag, 1)?;
            if last.first().is_some_and(|entry| entry.digest.is_none()) {
                self.sync_tag(&tag).await?;
            }
            tokio::task::consume_budget().await;
        }
        Ok(())
    }

    async fn delete_tag(&self, tag: &Tag) -> Result<(), Error> {
        if self.target.context.confirm_claim(&self.target.row).await?.tag(self.local, tag)?.is_some() {
            return Ok(());
        }
        let reference = Reference::Tag(tag.clone());
        match self.client.delete_manifest(&self.remote, &reference).await {
            // distribution 2 deletes only by digest, which would take other tags along. Move the tag to a manifest of
            // its own and delete that. The first deletion fails if the target allows none.
            Err(error) if error.kind == ErrorKind::Rejected => {
                let (placeholder, body) = placeholder(tag);
                self.client.delete_manifest(&self.remote, &Reference::Digest(placeholder)).await?;
                self.client.put_manifest(&self.remote, &reference, OCI_INDEX, body).await?;
                self.client.delete_manifest(&self.remote, &Reference::Digest(placeholder)).await?;
            }
            other => other?,
        }
        self.target.progress.lock().deleted += 1;
        Ok(())
    }

    async fn delete_manifest(&self, digest: Digest) -> Result<(), Error> {
        let reference = Reference::Digest(digest);
        let Some(theirs) = found(self.client.get_manifest(&self.remote, &reference).await)? else { return Ok(()) };
        if self.target.context.confirm_claim(&self.target.row).await?.manifest(self.local, &digest)?.is_some() {
            return Ok(());
        }
        let parsed = manifest::parse(&theirs.body, theirs.media_type.as_deref());
        if let Some(subject) = parsed.ok().and_then(|parsed| parsed.subject) {
            let _guard = self.target.referrers.lock().await;
            self.client.remove_from_referrers_tag(&self.remote, &subject.digest, &digest).await?;
        }
        self.client.delete_manifest(&self.remote, &reference).await?;
        self.target.progress.lock().deleted += 1;
        Ok(())
    }
}

/// An empty index that only this tag points to.
fn placeholder(tag: &Tag) -> (Digest, Bytes) {
    let annotations = json!({"org.opencontainers.image.ref.name": tag.as_str()});
    let body = json!({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": [], "annotations": annotations});
    let body = Bytes::from(body.to_string());
    (manifest::digest_of(Algorithm::Sha256, &body), body)
}
