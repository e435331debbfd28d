//! A registry as the source of an import.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use domain::{Digest, Reference, RepositoryName, Tag};
use futures_util::{StreamExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use upstream::{Catalog, Client, ErrorKind};

use super::{BlobStream, Reply, Source, SourceError, SourceKind, SourceManifest};

pub(crate) struct RegistrySource {
    client: Client,
    catalog: Catalog,
    /// Some repository has answered a request to the referrers API.
    has_referrers_api: AtomicBool,
    /// Until then, each repository is asked once.
    referrers_probes: Mutex<HashMap<RepositoryName, Arc<OnceCell<()>>>>,
}

impl From<upstream::Error> for SourceError {
    fn from(error: upstream::Error) -> Self {
        let message = error.to_string();
        match error.kind {
            ErrorKind::NotFound => SourceError::NotFound(message),
            ErrorKind::RateLimited => SourceError::RateLimited { message, retry_after: error.retry_after },
            ErrorKind::Unavailable => SourceError::Transient(message),
            _ => SourceError::Permanent(message),
        }
    }
}

impl RegistrySource {
    pub(crate) fn new(client: Client, catalog: Catalog) -> Self {
        RegistrySource { client, catalog, has_referrers_api: false.into(), referrers_probes: Mutex::default() }
    }

    async fn probe_referrers(&self, repository: &RepositoryName, subject: &Digest) -> Result<(), SourceError> {
        match self.client.referrers_api(repository, subject).await {
            Ok(Some(_)) => self.has_referrers_api.store(true, Ordering::Relaxed),
            Ok(None) => {}
            // Older registries and their proxies reject routes that they do not know.
            Err(error) if matches!(error.kind, ErrorKind::Rejected | ErrorKind::Denied) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Leaves the last pulls of a rate limit to the account's other users.
    async fn check_budget(&self, repository: &RepositoryName, reference: &Reference) -> Result<(), SourceError> {
        let low_budget = || self.client.budget().filter(|budget| budget.is_below_reserve());
        if low_budget().is_some() {
            // HEAD is free, and reports the current budget.
            self.client.head_manifest(repository, reference).await?;
        }
        let Some(budget) = low_budget() else { return Ok(()) };
        let message = format!("the source's rate limit has only {} pulls left", budget.remaining);
        Err(SourceError::RateLimited { message, retry_after: None })
    }
}

impl Source for RegistrySource {
    fn kind(&self) -> SourceKind {
        SourceKind::Registry
    }

    fn ping(&self) -> Reply<'_, ()> {
        Box::pin(async { Ok(self.client.ping().await?) })
    }

    fn repositories(&self) -> Reply<'_, Vec<String>> {
        Box::pin(async { Ok(self.client.repositories(&self.catalog).collect().await?) })
    }

    fn tags<'a>(&'a self, repository: &'a RepositoryName) -> Reply<'a, Vec<String>> {
        Box::pin(async { Ok(self.client.tags(repository).collect().await?) })
    }

    fn manifests<'a>(&'a self, _repository: &'a RepositoryName) -> Reply<'a, Vec<Digest>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    fn resolve<'a>(&'a self, repository: &'a RepositoryName, tag: &'a Tag) -> Reply<'a, Digest> {
        Box::pin(async { Ok(self.client.head_manifest(repository, &Reference::Tag(tag.clone())).await?.digest) })
    }

    fn manifest<'a>(&'a self, repository: &'a RepositoryName, reference: &'a Reference) -> Reply<'a, SourceManifest> {
        Box::pin(async {
            self.check_budget(repository, reference).await?;
            let upstream::Manifest { digest, media_type, body } =
                self.client.get_manifest(repository, reference).await?;
            Ok(SourceManifest { digest, body, media_type, modified_ms: None })
        })
    }

    /// Without the API, referrers are under `sha256-…` tags, which are copied like any other tag.
    fn referrers<'a>(&'a self, repository: &'a RepositoryName, subject: &'a Digest) -> Reply<'a, Vec<Digest>> {
        Box::pin(async {
            if !self.has_referrers_api.load(Ordering::Relaxed) {
                let probe = self.referrers_probes.lock().entry(repository.clone()).or_default().clone();
                probe.get_or_try_init(|| self.probe_referrers(repository, subject)).await?;
            }
            if !self.has_referrers_api.load(Ordering::Relaxed) {
                return Ok(Vec::new());
            }
            let descriptors = self.client.referrers_api(repository, subject).await?.unwrap_or_default();
            Ok(descriptors.iter().map(|descriptor| descriptor.digest).collect())
        })
    }

    fn blob_size<'a>(&'a self, repository: &'a RepositoryName, digest: &'a Digest) -> Reply<'a, u64> {
        Box::pin(async { Ok(self.client.head_blob(repository, digest).await?) })
    }

    fn blob<'a>(&'a self, repository: &'a RepositoryName, digest: &'a Digest) -> Reply<'a, BlobStream> {
        Box::pin(async {
            let blob = self.client.get_blob_unverified(repository, digest, None, 0).await?;
            Ok(blob.body.map_err(SourceError::from).boxed())
        })
    }
}
