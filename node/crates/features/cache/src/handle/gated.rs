//! Fetches the signatures and layers on which gates decide. No client asks for them while its pull is refused.
//!
//! Lookups and downloads are shared and outlive their callers, so a request can stop waiting at any point.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::Duration;

use boxed::boxed;
use domain::manifest::Child;
use domain::manifest::attachment::unselectable_children;
use domain::media_type::{DOCKER_LIST, OCI_INDEX};
use domain::{Digest, Reference, RepositoryName};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use registry::ReadOptions;
use registry::manifest::StoredManifest;
use registry::read::blocking;
use remotes::TransferSlots;
use runtime::clock::{self, Instant};
use runtime::pipeline;
use signatures::signature_tag;
use state::outcome::GateCause;
use state::view::{GateExemption, GatePurpose, GateQuery, Verdict};
use tokio::time::{sleep, timeout_at};

use super::{Error, Handle, ManifestRequest};
use crate::answer::{Answer, Content, Found, Mode, Query};
use crate::blob;
use crate::health::{Failure, FailureKind};
use crate::lookup::{parse_parts, signature_digests};
use crate::source::Source;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The platforms or signatures of one request. With their large blobs, they leave a quarter of an upstream's downloads
/// to other clients.
const STEPS_MAX: usize = 24;
const LARGE_BLOBS_MAX: u32 = 4;
/// Manifests or small blobs that one request fetches concurrently.
const FETCHES_MAX: usize = 64;
const MANIFESTS_MAX: usize = 1000;
/// The indexes above an image whose signatures are fetched.
const PARENTS_MAX: usize = 8;

type Step<'a> = BoxFuture<'a, Result<(), Error>>;

/// The manifests of an image that have been fetched, and what they refer to.
#[derive(Default)]
struct ImageContents {
    manifests: Vec<Digest>,
    /// A blob is external only if no manifest needs the source to hold it.
    blobs: BTreeMap<Digest, Child>,
}

impl ImageContents {
    fn add_blobs(&mut self, blobs: impl Iterator<Item = Child>) {
        for child in blobs {
            let is_external = child.is_external;
            self.blobs.entry(child.digest).or_insert(child).is_external &= is_external;
        }
    }
}

fn refusing_causes(verdict: &Verdict) -> Vec<GateCause> {
    let gates = verdict.gates.iter().filter(|gate| !gate.is_observed && verdict.exemption.is_none());
    gates.flat_map(|gate| gate.causes.clone()).collect()
}

fn is_unsigned(cause: &GateCause) -> bool {
    matches!(cause, GateCause::Unsigned { .. })
}

fn is_pending(cause: &GateCause) -> bool {
    matches!(cause, GateCause::ScanPending { .. } | GateCause::Unassessed { .. })
}

fn blob_failure(digest: Digest, error: &blob::Error) -> Error {
    let kind = match error {
        blob::Error::RateLimited { .. } => FailureKind::RateLimited,
        blob::Error::NotFound | blob::Error::Permanent { .. } => FailureKind::Permanent,
        _ => FailureKind::Failed,
    };
    Failure::new(kind, format!("a gate needs blob {digest}: {error}")).into()
}

/// Returns the first error only at the end, so that one broken part does not hold back the others.
fn run_all(steps: Vec<Step<'_>>, concurrency: usize) -> Step<'_> {
    let results = stream::iter(steps).buffer_unordered(concurrency);
    Box::pin(results.fold(Ok(()), |first: Result<(), Error>, next| std::future::ready(first.and(next))))
}

async fn within(
    source: &Source,
    deadline: Instant,
    work: impl Future<Output = Result<(), Error>>,
) -> Result<(), Error> {
    timeout_at(deadline, work).await.unwrap_or_else(|_| Err(source.timeout_failure().into()))
}

impl Handle {
    /// Reads a manifest as a client's GET does, but without the pull gate.
    #[boxed]
    pub async fn resolve(&self, repository: &RepositoryName, reference: &Reference) -> Result<StoredManifest, Error> {
        let options = ReadOptions::default();
        let request = ManifestRequest { repository, reference, options, is_head: false, may_be_pushing: false };
        Ok(self.manifest(request).await?.value)
    }

    /// Fetches what the pull gate lacks about one manifest, and waits for its scan. An error matters only if the gate
    /// then refuses the pull.
    #[boxed]
    pub async fn prepare_pull(&self, repository: &RepositoryName, digest: Digest) -> Result<(), Error> {
        let Some(source) = self.source(repository)? else { return Ok(()) };
        self.supply_gates(&source, digest, self.gate_deadline()).await
    }

    /// Like [`Handle::prepare_pull`], for the pulls of all platforms.
    #[boxed]
    pub async fn prepare_check(&self, source: &Source, digest: Digest) -> Result<(), Error> {
        let deadline = self.gate_deadline();
        self.supply_gates(source, digest, deadline).await?;
        let verdict = self.stored_verdict(source, digest).await?;
        if verdict.gates.is_empty() || !verdict.is_allowed() {
            return Ok(());
        }
        let mut image = ImageContents::default();
        let listed = within(source, deadline, self.fetch_children(source, digest, &mut image, true)).await;
        let children = image.manifests.into_iter().filter(|child| *child != digest);
        let pulls = Vec::from_iter(children.map(|child| self.supply_gates(source, child, deadline)));
        run_all(pulls, STEPS_MAX).await.and(listed)
    }

    /// Fetches the whole image and its signatures, for a copy to another repository.
    #[boxed]
    pub async fn prepare_promotion(&self, source: &Source, digest: Digest) -> Result<(), Error> {
        let deadline = self.gate_deadline();
        let content = async {
            let mut image = ImageContents::default();
            self.fetch_children(source, digest, &mut image, false).await?;
            self.fetch_missing(source, image).await
        };
        // During an outage, the gates decide on the stored signatures.
        let (_signatures, content) =
            tokio::join!(self.fetch_signatures(source, digest, deadline), within(source, deadline, content));
        content?;
        // The source's pull gate applies to most callers, and reports its own refusal.
        let _result = timeout_at(deadline, self.prepare_check(source, digest)).await;
        Ok(())
    }

    /// Leaves time for the verdict before the request's own deadline.
    fn gate_deadline(&self) -> Instant {
        clock::now() + self.registry.response_max() * 3 / 5
    }

    async fn stored_verdict(&self, source: &Source, digest: Digest) -> Result<Verdict, Error> {
        let view = self.reads.local_view()?;
        let repository = source.repository.clone();
        Ok(blocking(move || view.verdict(&GateQuery::new(&repository, digest, GatePurpose::Pull(None)))).await??)
    }

    #[boxed]
    async fn supply_gates(&self, source: &Source, digest: Digest, deadline: Instant) -> Result<(), Error> {
        let mut verdict = self.stored_verdict(source, digest).await?;
        if !verdict.is_allowed() {
            within(source, deadline, self.await_stored(source, digest)).await?;
            // The image must not be evicted while it waits for its scan.
            self.registry.record_use(&source.repository, digest);
            verdict = self.stored_verdict(source, digest).await?;
        }
        match &verdict.exemption {
            _ if !self.reads.quorum().has_quorum => return Ok(()),
            Some(GateExemption::Attachment { unverified_layers }) if !unverified_layers.is_empty() => {
                return within(source, deadline, self.fetch_blobs(source, digest)).await;
            }
            Some(_) => return Ok(()),
            None => {}
        }
        if verdict.gates.iter().any(|gate| gate.causes.iter().any(is_unsigned)) {
            // A gate that only observes delays a pull no longer than the check of a tag does.
            let limit = if verdict.is_allowed() { clock::now() + source.remote.settings.timeout() } else { deadline };
            let fetched = self.fetch_signatures(source, digest, limit.min(deadline)).await;
            verdict = self.stored_verdict(source, digest).await?;
            if refusing_causes(&verdict).iter().any(is_unsigned) {
                // The source of a cut-over may be gone for good.
                return if source.is_fallback() { Ok(()) } else { fetched };
            }
        }
        timeout_at(deadline, self.await_scans(source, digest, refusing_causes(&verdict))).await.unwrap_or(Ok(()))
    }

    /// A cut-over stores a manifest in the background, after its children.
    async fn await_stored(&self, source: &Source, digest: Digest) -> Result<(), Error> {
        while self.reads.local_view()?.manifest(&source.repository, &digest)?.is_none() {
            if !source.is_fallback() || !self.reads.quorum().has_quorum {
                let message = format!(
                    "a gate cannot examine {digest}, because it could not be stored; retry, or ask an operator to \
                     check the quota of `{}` and the cluster's status",
                    source.repository
                );
                return Err(Failure::other(message).into());
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn await_scans(&self, source: &Source, digest: Digest, causes: Vec<GateCause>) -> Result<(), Error> {
        let mut downloads = Vec::new();
        for cause in causes {
            if let GateCause::ScanPending { image } | GateCause::NotScanned { image, .. } = cause {
                downloads.push(self.fetch_blobs(source, image));
            }
        }
        run_all(downloads, STEPS_MAX).await?;
        loop {
            let causes = refusing_causes(&self.stored_verdict(source, digest).await?);
            if causes.is_empty() || !causes.iter().all(is_pending) {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Fetches the manifests under `root`, at any depth. One that the source lacks is left out.
    #[boxed]
    async fn fetch_children(
        &self,
        source: &Source,
        root: Digest,
        image: &mut ImageContents,
        only_runnable: bool,
    ) -> Result<(), Error> {
        let mut seen = HashSet::from([root]);
        let mut pending = vec![root];
        while !pending.is_empty() {
            let mut fetches = Vec::new();
            for digest in pending.split_off(pending.len().saturating_sub(FETCHES_MAX)) {
                fetches.push(self.fetch_manifest(source, digest));
            }
            for manifest in pipeline::try_run_all(fetches).await?.into_iter().flatten() {
                image.manifests.push(manifest.digest);
                let skipped = if only_runnable { unselectable_children(&manifest.body) } else { Default::default() };
                let parts = parse_parts(manifest.body, Some(manifest.media_type)).await?;
                image.add_blobs(parts.blobs.into_iter());
                for Child { digest, .. } in parts.manifests {
                    if !skipped.contains(&digest) && seen.len() < MANIFESTS_MAX && seen.insert(digest) {
                        pending.push(digest);
                    }
                }
            }
        }
        Ok(())
    }

    #[boxed]
    async fn fetch_manifest(&self, source: &Source, digest: Digest) -> Result<Option<StoredManifest>, Error> {
        let manifest = match self.resolve(&source.repository, &Reference::Digest(digest)).await {
            Err(Error::Unknown { .. }) => return Ok(None),
            result => result?,
        };
        // A lookup gives up on a slow write. A cut-over stores the manifest later, after its children.
        if !source.is_fallback() && self.reads.local_view()?.manifest(&source.repository, &digest)?.is_none() {
            let content = Content { digest, media_type: manifest.media_type.clone(), body: manifest.body.clone() };
            let _reported_by_the_gate = self.lookups.put(source, &content, None).await;
        }
        Ok(Some(manifest))
    }

    fn missing_blobs(&self, source: &Source, manifest: Digest) -> Result<BTreeSet<Digest>, Error> {
        let view = self.reads.local_view()?;
        let row = view.manifest(&source.repository, &manifest)?;
        if row.is_none_or(|row| [OCI_INDEX, DOCKER_LIST].contains(&row.media_type.as_str())) {
            return Ok(BTreeSet::new());
        }
        Ok(view.unfetched_children(&source.repository, &manifest)?)
    }

    /// Ends when the local state has all blobs of a manifest, so the caller needs a deadline. Outside a strict
    /// placement, it waits for the background task of the nodes inside.
    #[boxed]
    pub(super) async fn fetch_blobs(&self, source: &Source, manifest: Digest) -> Result<(), Error> {
        if self.missing_blobs(source, manifest)?.is_empty() {
            return Ok(());
        }
        let mut image = ImageContents { manifests: vec![manifest], ..ImageContents::default() };
        let stored = {
            let view = self.reads.local_view()?;
            view.manifest(&source.repository, &manifest)?.zip(view.manifest_body(&source.repository, &manifest)?)
        };
        let Some((row, body)) = stored else { return Ok(()) };
        let blobs = parse_parts(body, Some(row.media_type)).await?.blobs;
        image.add_blobs(blobs.into_iter().filter(|child| !child.is_external));
        self.fetch_missing(source, image).await
    }

    /// Foreign layers are fetched if the source holds them. An image is complete without the others.
    #[boxed]
    async fn fetch_missing(&self, source: &Source, image: ImageContents) -> Result<(), Error> {
        if self.registry.residency().outside(source.repository.as_str())?.is_none() {
            let mut missing = BTreeSet::new();
            for manifest in &image.manifests {
                missing.extend(self.missing_blobs(source, *manifest)?);
            }
            let slots = TransferSlots::new(FETCHES_MAX as u32, LARGE_BLOBS_MAX);
            let blobs = image.blobs.into_values().filter(|blob| blob.is_external || missing.contains(&blob.digest));
            let downloads = Vec::from_iter(blobs.map(|blob| self.fetch_blob(source, &slots, blob)));
            run_all(downloads, FETCHES_MAX).await?;
        }
        for manifest in image.manifests {
            while !self.missing_blobs(source, manifest)?.is_empty() {
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    #[boxed]
    async fn fetch_blob(&self, source: &Source, slots: &TransferSlots, blob: Child) -> Result<(), Error> {
        let _slot = slots.acquire(blob.size).await;
        match self.blobs.ensure(source, blob.digest).await {
            Err(blob::Error::NotFound) if blob.is_external => Ok(()),
            result => result.map(drop).map_err(|error| blob_failure(blob.digest, &error)),
        }
    }

    /// Fetches and verifies the signatures of an image, and of the indexes that can lend it theirs.
    #[boxed]
    pub async fn fetch_signatures(&self, source: &Source, image: Digest, deadline: Instant) -> Result<(), Error> {
        let mut subjects = self.reads.local_view()?.parents(&source.repository, &image, PARENTS_MAX)?;
        subjects.push(image);
        let mut steps: Vec<Step<'_>> = Vec::new();
        for &subject in &subjects {
            steps.extend(signature_tag(&subject).map(|tag| self.fetch_signature(source, Reference::Tag(tag))));
            steps.push(self.fetch_signing_referrers(source, subject));
        }
        let fetched = within(source, deadline, run_all(steps, STEPS_MAX)).await;
        for subject in subjects {
            self.registry.gates().record_signatures(&source.repository, subject).await?;
        }
        fetched
    }

    #[boxed]
    async fn fetch_signing_referrers(&self, source: &Source, subject: Digest) -> Result<(), Error> {
        let query = Query::Referrers(subject);
        let Answer { found, failure, .. } = self.lookups.ask(source, &query, Mode::Cached, None).await;
        if let Found::Referrers(rows) = found {
            let references = signature_digests(&rows).into_iter().map(Reference::Digest);
            let steps = Vec::from_iter(references.map(|reference| self.fetch_signature(source, reference)));
            run_all(steps, STEPS_MAX).await?;
        }
        failure.map_or(Ok(()), |failure| Err(failure.into()))
    }

    /// A signature that the source will never deliver counts as absent.
    #[boxed]
    async fn fetch_signature(&self, source: &Source, reference: Reference) -> Result<(), Error> {
        let fetch = async {
            let digest = self.resolve(&source.repository, &reference).await?.digest;
            self.await_stored(source, digest).await?;
            self.fetch_blobs(source, digest).await
        };
        match fetch.await {
            Err(Error::Unknown { .. } | Error::Source(Failure { kind: FailureKind::Permanent, .. })) => Ok(()),
            result => result,
        }
    }
}
