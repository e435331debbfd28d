//! Serves manifests through the cache. A cached digest or a recently checked tag needs only local state.

use boxed::boxed;
use bytes::Bytes;
use domain::{Digest, Reference, RepositoryName, Revision};
use registry::gate::Clearance;
use registry::manifest::StoredManifest;
use registry::{AsOf, ReadOptions};

use super::{Error, Handle, Served, Warning};
use crate::answer::{Answer, Content, Found, Mode, Query};
use crate::health::{Failure, increment};
use crate::source::Source;

/// A GET or HEAD of a manifest.
#[derive(Clone, Copy)]
pub struct ManifestRequest<'a> {
    pub repository: &'a RepositoryName,
    pub reference: &'a Reference,
    pub options: ReadOptions,
    pub is_head: bool,
    /// The client may be checking whether it has to push the manifest.
    pub may_be_pushing: bool,
}

impl Handle {
    #[boxed]
    pub async fn manifest(&self, request: ManifestRequest<'_>) -> Result<Served<StoredManifest>, Error> {
        if self.confirmed_source(request.repository).await?.is_none() {
            let result = self.read_confirmed(request).await;
            // The read may have applied the entry that adds a source.
            if self.confirmed_source(request.repository).await?.is_none() {
                return result;
            }
        }
        Box::pin(self.manifest_with_source(request)).await
    }

    async fn manifest_with_source(&self, request: ManifestRequest<'_>) -> Result<Served<StoredManifest>, Error> {
        // The read comes first, because it may apply an entry that changes or removes the source.
        let stored = self.read_stored(request, None).await?;
        match self.confirmed_source(request.repository).await? {
            None => self.read_confirmed(request).await,
            Some(source) if source.is_fallback() => {
                Box::pin(self.manifest_with_fallback(&source, request, stored)).await
            }
            Some(source) => {
                let served = self.cached_manifest(&source, request, stored).await?;
                if !request.is_head {
                    self.attestations.add(request.repository, served.value.digest);
                }
                Ok(served)
            }
        }
    }

    async fn cached_manifest(
        &self,
        source: &Source,
        request: ManifestRequest<'_>,
        mut cached: Option<StoredManifest>,
    ) -> Result<Served<StoredManifest>, Error> {
        let (settings, stats) = (&source.remote.settings, &source.remote.stats);
        increment(if cached.is_some() { &stats.hits } else { &stats.misses });
        if let Some(manifest) = cached.take_if(|_| matches!(request.reference, Reference::Digest(_))) {
            return Ok(manifest.into());
        }
        let query = Query::Manifest(request.reference.clone());
        // The second round replaces an answer whose manifest has since been evicted or deleted.
        for mode in [Mode::Cached, Mode::Refresh] {
            let timeout = cached.is_some().then(|| settings.timeout());
            let Answer { found, failure, revision, .. } = self.lookups.ask(source, &query, mode, timeout).await;
            match (found, failure, cached.take()) {
                (_, Some(failure), _) if failure.is_refusal => return Err(failure.into()),
                (_, Some(_), Some(value)) => {
                    increment(&stats.stale);
                    return Ok(Served { value, warning: Some(Warning::Stale) });
                }
                (Found::Unstored(content), failure, _) => {
                    let value = self.unstored(content);
                    return Ok(Served { value, warning: failure.map(|_| Warning::Stale) });
                }
                (_, Some(failure), None) => return Err(failure.into()),
                (Found::Stored(digest), None, Some(value)) if value.digest == digest => return Ok(value.into()),
                (Found::Missing, None, mut kept) => {
                    if kept.is_some() && settings.follows_deletions {
                        kept = self.read_stored(request, Some(revision)).await?;
                    }
                    let value = kept.ok_or_else(|| unknown(source, request.reference))?;
                    return Ok(Served { value, warning: Some(Warning::Gone) });
                }
                (_, None, _) => {
                    if let Some(value) = self.read_stored(request, Some(revision)).await? {
                        return Ok(value.into());
                    }
                }
            }
        }
        Err(Failure::other("the manifest was evicted as soon as it was cached; retry").into())
    }

    /// Reads the replicated state at `revision` or later. A miss is not confirmed with a quorum.
    async fn read_stored(
        &self,
        request: ManifestRequest<'_>,
        revision: Option<Revision>,
    ) -> Result<Option<StoredManifest>, Error> {
        let ManifestRequest { repository, reference, options, is_head, .. } = request;
        let options = ReadOptions { min_revision: options.min_revision.max(revision), ..options };
        Ok(self.registry.manifests().get_if_stored(repository, reference, options, is_head).await?)
    }

    /// Reads the manifest as if its repository had no source.
    pub(super) async fn read_confirmed(&self, request: ManifestRequest<'_>) -> Result<Served<StoredManifest>, Error> {
        let ManifestRequest { repository, reference, options, is_head, .. } = request;
        Ok(self.registry.manifests().get(repository, reference, options, is_head).await?.into())
    }

    /// Downloads a manifest without storing it. `None` if the repository has no source, or the source lacks it.
    #[boxed]
    pub async fn read_from_source(&self, repository: &RepositoryName, digest: Digest) -> Result<Option<Bytes>, Error> {
        let Some(source) = self.source(repository)? else { return Ok(None) };
        match self.lookups.ask(&source, &Query::Body(digest), Mode::Cached, None).await {
            Answer { found: Found::Unstored(content), .. } => Ok(Some(content.body)),
            Answer { failure, .. } => failure.map_or(Ok(None), |failure| Err(failure.into())),
        }
    }

    /// Keeps the body for a HEAD request too, because a block may cover one of its layers.
    pub(super) fn unstored(&self, content: Content) -> StoredManifest {
        let (Content { digest, media_type, body }, revisions) = (content, self.registry.revisions());
        let as_of = AsOf { revision: revisions.applied, stale: !revisions.is_current };
        let size = body.len() as u64;
        StoredManifest { digest, media_type, size, body, as_of, clearance: Clearance::Unstored }
    }
}

pub(super) fn unknown(source: &Source, reference: &Reference) -> Error {
    let (repository, upstream) = (source.remote_name.clone(), source.remote.name.clone());
    Error::Unknown { repository, reference: reference.clone(), upstream }
}
