//! Fetches an image into the cache before clients need it.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::Duration;

use boxed::boxed;
use consensus::Origin;
use domain::manifest::Child;
use domain::manifest::parts::Parts;
use domain::text::escape;
use domain::{Digest, Reference, RepositoryName};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use proto::admin::{WarmUpstreamRequest, WarmUpstreamResponse};
use registry::manifest::StoredManifest;
use registry::{ReadFault, ReadOptions};
use remotes::{OperationError, TransferSlots};
use runtime::pipeline;
use state::outcome::BlockDenial;
use upstream::ErrorKind;

use super::Handle;
use super::manifests::unknown;
use crate::answer::{Answer, Found, Mode, Query};
use crate::blob;
use crate::health::{FailureKind, wait_for_rate_limit};
use crate::lookup::parse_parts;
use crate::platform::{self, Platform};
use crate::source::Source;

const MANIFESTS_MAX: usize = 1000;
const BLOBS_MAX: usize = 10_000;
const PLATFORMS_MAX: usize = 64;
/// Leaves a quarter of an upstream's downloads to clients.
const FAST: Concurrency = Concurrency { manifests: 96, small_blobs: 96 };
/// For a second attempt, if the upstream or this cluster has not kept up.
const CAUTIOUS: Concurrency = Concurrency { manifests: 1, small_blobs: LARGE_BLOBS_MAX };
const LARGE_BLOBS_MAX: u32 = 4;
/// How often one manifest or blob waits for a rate limit.
const RATE_LIMIT_WAITS_MAX: usize = 5;
/// Shorter than the CLI's deadline.
const WARM_TIMEOUT: Duration = Duration::from_mins(55);

#[derive(Clone, Copy)]
struct Concurrency {
    manifests: usize,
    small_blobs: u32,
}

/// What the manifests read so far refer to.
#[derive(Default)]
struct Plan {
    wanted: Vec<Platform>,
    offered: Vec<Platform>,
    manifests: HashSet<Digest>,
    /// A blob is external only if no manifest needs the upstream to hold it.
    blobs: BTreeMap<Digest, Child>,
    bytes: u64,
}

impl Plan {
    fn selects(&self, offered: &Platform) -> bool {
        self.wanted.is_empty() || self.wanted.iter().any(|wanted| wanted.matches(offered))
    }

    /// Returns the child manifests of the selected platforms, with their attestations.
    async fn add(&mut self, manifest: StoredManifest) -> Result<Vec<Child>, OperationError> {
        let parts = parse_parts(manifest.body.clone(), Some(manifest.media_type)).await;
        let Parts { mut manifests, blobs } = parts.map_err(invalid_image)?;
        let listed: HashSet<Digest> = manifests.iter().map(|child| child.digest).collect();
        let mut attestations = Vec::new();
        for entry in platform::entries(&manifest.body).map_err(invalid_image)? {
            let Some(digest) = entry.digest().filter(|digest| listed.contains(digest)) else { continue };
            attestations.extend(entry.subject().map(|subject| (digest, subject)));
            if entry.platform.as_ref().is_none_or(|offered| self.selects(offered)) {
                self.manifests.insert(digest);
            }
            self.offered.extend(entry.platform);
        }
        attestations.retain(|(_, subject)| self.manifests.contains(subject));
        self.manifests.extend(attestations.into_iter().map(|(attestation, _)| attestation));
        for child in blobs {
            let is_external = child.is_external;
            self.blobs.entry(child.digest).or_insert(child).is_external &= is_external;
        }
        self.bytes += manifest.size;
        // An image that is too large is refused before its children cost any pulls.
        if self.manifests.len().max(self.offered.len()) > MANIFESTS_MAX || self.blobs.len() > BLOBS_MAX {
            let message = format!("the image has more than {MANIFESTS_MAX} manifests or {BLOBS_MAX} blobs");
            return Err(OperationError::invalid(message, "warm its parts by digest"));
        }
        manifests.retain(|child| self.manifests.contains(&child.digest));
        Ok(manifests)
    }

    /// The selected platforms. Fails if the index lacks one that was asked for.
    fn platforms(&self) -> Result<Vec<String>, OperationError> {
        let names = |only_selected: bool| {
            let offered = self.offered.iter().filter(|offered| !only_selected || self.selects(offered));
            // BuildKit lists attestations under this name.
            let names: BTreeSet<_> = offered.map(Platform::name).filter(|name| name != "unknown/unknown").collect();
            Vec::from_iter(names)
        };
        match self.wanted.iter().find(|wanted| !self.offered.iter().any(|offered| wanted.matches(offered))) {
            Some(missing) if !self.offered.is_empty() => Err(OperationError::invalid(
                format!("the image has no platform {}", missing.name()),
                format!("use one of: {:.1000}", names(false).join(", ")),
            )),
            _ => Ok(names(true)),
        }
    }
}

impl Handle {
    /// A dry run only validates the request.
    #[boxed]
    pub async fn warm(
        &self,
        origin: Origin,
        request: WarmUpstreamRequest,
    ) -> Result<WarmUpstreamResponse, OperationError> {
        let reference = if request.reference.is_empty() { "latest" } else { &request.reference };
        let reference = Reference::parse(reference).map_err(|error| OperationError::invalid(error, ""))?;
        let wanted = parse_platforms(&request.platforms)?;
        self.reads.view(remotes::consistency_for(&origin), None).await.map(drop)?;
        let source = self.upstream_source(&request.repository)?;
        if let Some(outside) = self.registry.residency().outside(source.repository.as_str())? {
            return Err(OperationError::Conflict(outside.to_string()));
        }
        if origin.is_dry_run {
            return Ok(WarmUpstreamResponse { repository: source.repository.to_string(), ..Default::default() });
        }
        let result = tokio::time::timeout(WARM_TIMEOUT, self.warm_image(&source, reference, wanted)).await;
        result.map_err(|_| unavailable("the download takes too long; run the command again to continue it"))?
    }

    fn upstream_source(&self, name: &str) -> Result<Source, OperationError> {
        let completed = self.names.current()?.complete(name);
        let repository = RepositoryName::parse(completed.as_deref().unwrap_or(name));
        let repository = repository.map_err(|error| OperationError::invalid(error, ""))?;
        let source = self.source(&repository).map_err(|error| OperationError::invalid(error, ""))?;
        source.filter(|source| !source.is_fallback()).ok_or_else(|| {
            let message = format!("`{repository}` is not under the prefix of an upstream");
            OperationError::invalid(message, "`cluster-cli upstream list` shows the prefixes")
        })
    }

    async fn warm_image(
        &self,
        source: &Source,
        reference: Reference,
        wanted: Vec<Platform>,
    ) -> Result<WarmUpstreamResponse, OperationError> {
        let root = self.warm_manifest(source, reference).await?;
        match Box::pin(self.warm_parts(source, root.clone(), wanted.clone(), FAST)).await {
            // What has arrived is stored, so the second attempt fetches only the rest.
            Err(error) if may_come_from_load(&error) => Box::pin(self.warm_parts(source, root, wanted, CAUTIOUS)).await,
            result => result,
        }
    }

    async fn warm_parts(
        &self,
        source: &Source,
        root: StoredManifest,
        wanted: Vec<Platform>,
        concurrency: Concurrency,
    ) -> Result<WarmUpstreamResponse, OperationError> {
        let digest = root.digest;
        let mut plan = Plan { wanted, manifests: [digest].into(), ..Plan::default() };
        self.warm_children(source, root, &mut plan, concurrency.manifests).await?;
        let platforms = plan.platforms()?;
        let listed = plan.blobs.len() as u64;
        let slots = TransferSlots::new(concurrency.small_blobs, LARGE_BLOBS_MAX);
        let downloads = stream::iter(plan.blobs.into_values()).map(|blob| self.warm_blob_in_turn(source, &slots, blob));
        let mut downloads = downloads.buffer_unordered(concurrency.small_blobs as usize);
        let mut blobs = 0;
        while let Some(size) = downloads.next().await {
            if let Some(size) = size? {
                plan.bytes += size;
                blobs += 1;
            }
        }
        Ok(WarmUpstreamResponse {
            repository: source.repository.to_string(),
            digest: digest.to_string(),
            platforms,
            manifests: plan.manifests.len() as u64,
            blobs,
            bytes: plan.bytes,
            absent_foreign_layers: listed - blobs,
        })
    }

    /// Stores the selected manifests under `root`. A cache accepts an index before its children.
    async fn warm_children(
        &self,
        source: &Source,
        root: StoredManifest,
        plan: &mut Plan,
        concurrency: usize,
    ) -> Result<(), OperationError> {
        let mut seen = HashSet::from([root.digest]);
        let mut pending = plan.add(root).await?;
        while !pending.is_empty() {
            let mut fetches = Vec::new();
            for child in pending.drain(..pending.len().min(concurrency)) {
                if seen.insert(child.digest) {
                    fetches.push(Box::pin(self.warm_manifest(source, Reference::Digest(child.digest))));
                }
            }
            for manifest in pipeline::try_run_all(fetches).await? {
                pending.extend(plan.add(manifest).await?);
            }
        }
        Ok(())
    }

    fn warm_blob_in_turn<'a>(
        &'a self,
        source: &'a Source,
        slots: &'a TransferSlots,
        blob: Child,
    ) -> BoxFuture<'a, Result<Option<u64>, OperationError>> {
        Box::pin(async move {
            let _slot = slots.acquire(blob.size).await;
            self.warm_blob(source, blob.digest, blob.is_external).await
        })
    }

    /// Returns the size, or `None` for a foreign layer that the upstream lacks. Its URLs are never followed.
    pub(super) async fn warm_blob(
        &self,
        source: &Source,
        digest: Digest,
        is_foreign: bool,
    ) -> Result<Option<u64>, OperationError> {
        let mut result = self.blobs.ensure(source, digest).await;
        for _ in 0..RATE_LIMIT_WAITS_MAX {
            let Err(blob::Error::RateLimited { retry_after, .. }) = &result else { break };
            if !wait_for_rate_limit(*retry_after).await {
                break;
            }
            result = self.blobs.ensure(source, digest).await;
        }
        if is_foreign && matches!(result, Err(blob::Error::NotFound)) {
            return Ok(None);
        }
        result.map(Some).map_err(|error| {
            let message = format!("cannot cache blob {digest}: {error}");
            match error {
                blob::Error::NotKept { .. } | blob::Error::Permanent { .. } => OperationError::Conflict(message),
                blob::Error::NotFound | blob::Error::Invalid { .. } => invalid_image(message),
                _ => unavailable(message),
            }
        })
    }

    async fn block_denial(&self, repository: &RepositoryName, found: &Found) -> Result<Option<BlockDenial>, ReadFault> {
        match found {
            Found::Stored(digest) => {
                let block = self.reads.local_view()?.block_of(repository, digest)?;
                Ok(block.map(|block| BlockDenial::new(repository, *digest, block)))
            }
            Found::Unstored(content) => {
                self.registry.manifests().check_block(repository, &self.unstored(content.clone())).await
            }
            _ => Ok(None),
        }
    }

    pub(super) async fn warm_manifest(
        &self,
        source: &Source,
        reference: Reference,
    ) -> Result<StoredManifest, OperationError> {
        let query = Query::Manifest(reference.clone());
        let mut answer = self.lookups.ask(source, &query, Mode::Warm, None).await;
        for _ in 0..RATE_LIMIT_WAITS_MAX {
            let limit = answer.failure.as_ref().filter(|failure| failure.kind == FailureKind::RateLimited);
            let retry_after = limit.and_then(|failure| failure.retry_after);
            if !wait_for_rate_limit(retry_after).await {
                break;
            }
            answer = self.lookups.ask(source, &query, Mode::Warm, None).await;
        }
        if let Some(denial) = self.block_denial(&source.repository, &answer.found).await.map_err(unavailable)? {
            return Err(OperationError::Conflict(denial.to_string()));
        }
        // A lookup gives up on a slow write, because a client may be waiting. This caller can wait for it.
        if let (Reference::Digest(digest), Found::Unstored(content)) = (&reference, &answer.found)
            && self.lookups.put(source, content, None).await.is_ok()
        {
            answer.found = Found::Stored(*digest);
        }
        match answer {
            Answer { failure: Some(failure), .. } if failure.kind == FailureKind::RateLimited => {
                Err(upstream::Error::new(ErrorKind::RateLimited, failure).into())
            }
            Answer { failure: Some(failure), .. } if failure.kind == FailureKind::Permanent => {
                Err(OperationError::Conflict(failure.message))
            }
            Answer { failure: Some(failure), .. } => Err(unavailable(failure)),
            Answer { found: Found::Missing, .. } => {
                Err(OperationError::NotFound(unknown(source, &reference).to_string()))
            }
            Answer { found: Found::Stored(_), revision, .. } => {
                let options = ReadOptions { min_revision: Some(revision), ..ReadOptions::default() };
                let stored = self.registry.manifests().get(&source.repository, &reference, options, false).await;
                let stored = stored.map_err(unavailable)?;
                // The image must not be the first to be evicted.
                self.registry.record_use(&source.repository, stored.digest);
                Ok(stored)
            }
            _ => Err(OperationError::Conflict(format!(
                "`{reference}` was fetched but could not be stored; check the quota of `{}` and `cluster-cli status`",
                source.repository
            ))),
        }
    }
}

/// A manifest whose write has failed counts as not stored, which is a conflict.
fn may_come_from_load(error: &OperationError) -> bool {
    match error {
        OperationError::Remote(error) => matches!(error.kind, ErrorKind::RateLimited | ErrorKind::Unavailable),
        other => matches!(other, OperationError::Conflict(_)),
    }
}

fn parse_platforms(texts: &[String]) -> Result<Vec<Platform>, OperationError> {
    if texts.len() > PLATFORMS_MAX {
        let message = format!("more than {PLATFORMS_MAX} platforms");
        return Err(OperationError::invalid(message, "omit --platform to fetch all"));
    }
    let invalid = |text: &str| {
        let message = format!("invalid platform `{:.100}`", escape(text));
        OperationError::invalid(message, "use OS/ARCHITECTURE[/VARIANT], such as linux/arm64")
    };
    texts.iter().map(|text| Platform::parse(text).ok_or_else(|| invalid(text))).collect()
}

fn unavailable(error: impl std::fmt::Display) -> OperationError {
    upstream::Error::new(ErrorKind::Unavailable, error).into()
}

fn invalid_image(error: impl std::fmt::Display) -> OperationError {
    upstream::Error::new(ErrorKind::Invalid, error).into()
}
