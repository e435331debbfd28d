//! Sends the blobs and manifests of an image, and records each manifest and tag before its request.

use domain::{Algorithm, Digest, Reference, Tag};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use runtime::pipeline;
use state::rows;
use tokio::sync::OwnedMutexGuard;
use upstream::{Descriptor, ErrorKind};

use super::{Probe, Repository, Target};
use crate::blobs::Expectation;
use crate::context::Error;
use crate::image::{self, LocalManifest};
use crate::overwrite::RemoteValue;
use crate::presence::Object;

/// The blobs of one manifest that are sent together.
const CONCURRENT_BLOBS: usize = 32;

/// A manifest that the target lacks, and whose parts it has.
pub(super) struct Unsent {
    manifest: LocalManifest,
    theirs: RemoteValue,
    /// Several tags and indexes can need one manifest at the same time.
    _lock: OwnedMutexGuard<()>,
}

/// A change of the ledger, and the value that undoes it.
struct Record {
    reference: Reference,
    sent: Vec<Digest>,
    before: Vec<Digest>,
}

impl Repository<'_> {
    pub(super) async fn push_image(&self, root: Digest, probe: Probe) -> Result<(), Error> {
        let Some(unsent) = self.push_parts(root, probe).await? else { return Ok(()) };
        self.put_by_digest(unsent).await
    }

    /// Sends everything below `root`. Returns `root` itself if the target lacks it.
    pub(super) async fn push_parts(&self, root: Digest, probe: Probe) -> Result<Option<Unsent>, Error> {
        let repository = self.local.clone();
        let mut levels = self.target.context.read(move |view| image::push_order(view, &repository, root)).await?;
        if levels.pop().is_none() {
            return Ok(None);
        }
        for level in levels {
            let mut pushes = Vec::new();
            for digest in level {
                pushes.push(self.push_child(digest, probe));
            }
            pipeline::try_run_all(pushes).await?;
        }
        // A full sync visits each child by itself.
        let should_check_blobs = self.target.progress.lock().should_check_blobs();
        self.push_blobs(root, probe, should_check_blobs).boxed().await
    }

    fn push_child(&self, digest: Digest, probe: Probe) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let _slot = self.target.child_slots.acquire().await;
            let Some(unsent) = self.push_blobs(digest, probe, false).boxed().await? else { return Ok(()) };
            self.put_by_digest(unsent).boxed().await
        })
    }

    /// Returns the manifest if the target lacks it.
    async fn push_blobs(&self, digest: Digest, probe: Probe, should_check: bool) -> Result<Option<Unsent>, Error> {
        let presence = &self.target.presence;
        let lock = self.target.manifest_locks.lock((self.remote.clone(), digest)).await;
        let theirs = if probe == Probe::Head && presence.contains(&self.remote, Object::Manifest(digest)) {
            RemoteValue::Known(digest)
        } else {
            self.remote_value(&Reference::Digest(digest), probe).await?
        };
        let is_present = theirs == RemoteValue::Known(digest);
        presence.record(&self.remote, Object::Manifest(digest), is_present);
        let expectation = match probe {
            Probe::Get => Expectation::Doubtful,
            Probe::Head if !is_present => Expectation::Absent,
            Probe::Head if should_check => Expectation::Present,
            Probe::Head => return Ok(None),
        };
        let mut manifest = self.load(digest).await?;
        let blobs = std::mem::take(&mut manifest.blobs);
        for group in blobs.chunks(CONCURRENT_BLOBS) {
            let mut pushes = Vec::new();
            for (blob, row) in group {
                pushes.push(self.push_blob(*blob, row.clone(), expectation));
            }
            pipeline::try_run_all(pushes).await?;
        }
        Ok((!is_present).then_some(Unsent { manifest, theirs, _lock: lock }))
    }

    fn push_blob(&self, digest: Digest, row: rows::Blob, expectation: Expectation) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let Target { presence, blobs, blob_locks, .. } = self.target;
            let _lock = blob_locks.lock((self.remote.clone(), digest)).await;
            if expectation != Expectation::Doubtful && presence.contains(&self.remote, Object::Blob(digest)) {
                return Ok(());
            }
            let size = row.size;
            let sent = blobs.send(&self.client, &self.remote, digest, row, expectation).boxed().await;
            presence.record(&self.remote, Object::Blob(digest), sent.is_ok());
            if sent? {
                let mut progress = self.target.progress.lock();
                progress.blobs += 1;
                progress.bytes += size;
                progress.chunk_bytes = blobs.limit.bytes();
            }
            Ok(())
        })
    }

    async fn put_by_digest(&self, unsent: Unsent) -> Result<(), Error> {
        let Unsent { manifest, theirs, _lock } = unsent;
        let digest = manifest.descriptor.digest;
        self.put(Reference::Digest(digest), theirs, manifest).await?;
        self.count_manifest(digest);
        Ok(())
    }

    /// Points a tag to an image whose parts the target has. Usually one request stores `unsent` too.
    pub(super) async fn put_tag(
        &self,
        (tag, digest): (&Tag, Digest),
        replaced: RemoteValue,
        unsent: Option<Unsent>,
    ) -> Result<(), Error> {
        let reference = Reference::Tag(tag.clone());
        // The record of a withheld tag depends on that of its manifest. Not every target can tag other digests.
        let may_combine = replaced != RemoteValue::Withheld && digest.algorithm() == Algorithm::Sha256;
        match unsent {
            Some(Unsent { manifest, theirs, _lock }) if may_combine => {
                let of_manifest = self.plan_record(Reference::Digest(digest), theirs, digest)?;
                let records = vec![of_manifest, self.plan_record(reference.clone(), replaced, digest)?];
                self.put_recorded(reference, records, manifest).boxed().await?;
                self.count_manifest(digest);
                return Ok(());
            }
            Some(unsent) => self.put_by_digest(unsent).await?,
            None => {}
        }
        let manifest = self.load(digest).await?;
        self.put(reference, replaced, manifest).await
    }

    fn count_manifest(&self, digest: Digest) {
        self.target.presence.record(&self.remote, Object::Manifest(digest), true);
        self.target.progress.lock().manifests += 1;
    }

    /// `theirs` is the value that the request replaces.
    pub(super) async fn put(
        &self,
        reference: Reference,
        theirs: RemoteValue,
        manifest: LocalManifest,
    ) -> Result<(), Error> {
        let record = self.plan_record(reference.clone(), theirs, manifest.descriptor.digest)?;
        self.put_recorded(reference, vec![record], manifest).boxed().await
    }

    fn plan_record(&self, reference: Reference, theirs: RemoteValue, digest: Digest) -> Result<Record, Error> {
        let mut before = self.ledger.sent(&reference)?;
        let is_new = if theirs == RemoteValue::Withheld {
            before.truncate(1);
            // The target may have had this very value, unless its manifest came from this mirror.
            !self.ledger.sent(&Reference::Digest(digest))?.is_empty()
        } else {
            before.retain(|sent| RemoteValue::Known(*sent) == theirs);
            true
        };
        let is_cached = self.destination().is_cached(&self.target.context.reads.local_view()?, &digest)?;
        let mut sent = if is_cached || !is_new { Vec::new() } else { [&[digest], &before[..]].concat() };
        sent.dedup();
        Ok(Record { reference, sent, before })
    }

    async fn put_recorded(
        &self,
        reference: Reference,
        records: Vec<Record>,
        manifest: LocalManifest,
    ) -> Result<(), Error> {
        let Descriptor { digest, media_type, .. } = manifest.descriptor;
        let changes = Vec::from_iter(records.iter().map(|record| (record.reference.clone(), record.sent.clone())));
        // A commit has confirmed the claim too.
        if !self.ledger.record(changes).await? && matches!(reference, Reference::Tag(_)) {
            self.target.context.confirm_claim(&self.target.row).await?;
        }
        let result = match &reference {
            Reference::Tag(tag) if digest.algorithm() != Algorithm::Sha256 => {
                self.client.put_with_digest(&self.remote, (tag, digest), &media_type, manifest.body).await
            }
            _ => self.client.put_manifest(&self.remote, &reference, &media_type, manifest.body).await,
        };
        let Err(error) = result else { return Ok(()) };
        // Someone else may later push what the target did not accept from this mirror.
        let is_refused = error.is_withheld() || error.kind == ErrorKind::RateLimited;
        let mut undone = Vec::new();
        for Record { reference, before, .. } in records {
            if is_refused || self.remote_digest(reference.clone()).await.is_ok_and(|now| now != Some(digest)) {
                undone.push((reference, before));
            }
        }
        self.ledger.record(undone).await?;
        Err(error.into())
    }
}
