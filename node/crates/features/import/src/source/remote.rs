//! A registry as the source of an import.

mod projects;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use domain::site::DeployedManifest;
use domain::{Digest, Reference, RepositoryName, Tag};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use upstream::{Catalog, Client, ErrorKind, HistoryCheck, HistoryMark, Pages};

use super::{BlobStream, Deployed, Listing, Referrers, Reply, Source, SourceKind, SourceManifest};
use crate::failure::Failure;

/// Includes the wait for the probes of other images in the repository.
const PROBE_TIMEOUT: Duration = Duration::from_secs(30);
const GONE: u16 = 410;

pub(crate) struct RegistrySource {
    client: Client,
    catalog: Catalog,
    is_followed: bool,
    /// Some repository has answered a request to the referrers API.
    has_referrers_api: AtomicBool,
    /// Until then, each repository is asked once.
    referrers_probes: Mutex<HashMap<RepositoryName, Arc<OnceCell<()>>>>,
}

impl From<upstream::Error> for Failure {
    fn from(error: upstream::Error) -> Self {
        let message = error.to_string();
        match error.kind {
            ErrorKind::NotFound => Failure::Missing(message),
            _ if error.is_blocked => Failure::Skipped(message),
            _ if error.status == Some(GONE) => Failure::Missing(message),
            ErrorKind::RateLimited => Failure::Wait { reason: message, retry_after: error.retry_after },
            ErrorKind::Unavailable => Failure::Transient(message),
            _ => Failure::Permanent(message),
        }
    }
}

fn listing(pages: Pages) -> Listing<'static> {
    let pages = stream::unfold(pages, |mut pages| async move {
        let page = pages.next().await.map_err(Failure::from).transpose()?;
        Some((page, pages))
    });
    pages.boxed()
}

impl RegistrySource {
    pub(crate) fn new(client: Client, catalog: Catalog, is_followed: bool) -> Self {
        let has_referrers_api = AtomicBool::new(false);
        RegistrySource { client, catalog, is_followed, has_referrers_api, referrers_probes: Mutex::default() }
    }

    async fn probe_referrers(&self, repository: &RepositoryName, subject: &Digest) -> Result<(), Failure> {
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
    async fn check_budget(&self, repository: &RepositoryName, reference: &Reference) -> Result<(), Failure> {
        let low_budget = || self.client.budget().filter(|budget| budget.is_below_reserve());
        if low_budget().is_some() {
            self.client.refresh_budget(repository, reference).await;
        }
        let Some(budget) = low_budget() else { return Ok(()) };
        let reason = format!("the source's rate limit has only {} pulls left", budget.remaining);
        Err(Failure::Wait { reason, retry_after: None })
    }
}

impl Source for RegistrySource {
    fn kind(&self) -> SourceKind {
        SourceKind::Registry
    }

    fn has_pull_budget(&self) -> bool {
        self.client.budget().is_some()
    }

    fn ping(&self) -> Reply<'_, ()> {
        Box::pin(async { Ok(self.client.check_health().await?) })
    }

    fn check_history(&self, seen: Option<HistoryMark>) -> Reply<'_, Option<HistoryCheck>> {
        Box::pin(async move {
            match self.client.check_history(seen.as_ref()).await {
                Err(error) if error.is_retryable() => Err(error.into()),
                result => Ok(result.unwrap_or_default()),
            }
        })
    }

    fn repositories(&self) -> Listing<'_> {
        listing(self.client.repositories(&self.catalog).allow_empty(self.is_followed))
    }

    /// A URL with a path names one project, which the operator wants whatever it is.
    fn proxy_caches(&self) -> Listing<'_> {
        let is_whole = upstream::parse::registry_url(self.client.url()).is_ok_and(|url| url.namespace.is_empty());
        if is_whole && self.catalog == Catalog::Registry {
            projects::proxy_caches(&self.client)
        } else {
            stream::empty().boxed()
        }
    }

    fn tags<'a>(&'a self, repository: &'a RepositoryName) -> Listing<'a> {
        listing(self.client.tags(repository))
    }

    fn manifests<'a>(&'a self, _repository: &'a RepositoryName) -> Reply<'a, Vec<Digest>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    fn deployed<'a>(&'a self, repository: &'a RepositoryName) -> Reply<'a, Option<Deployed>> {
        Box::pin(async move {
            if !self.client.is_longshore() {
                return Ok(Some(Deployed::default()));
            }
            let reply = match self.client.deployed(repository).await {
                Err(error) if error.is_retryable() => return Err(error.into()),
                result => result.unwrap_or_default(),
            };
            let parse = |it: &DeployedManifest| Some((Digest::parse(&it.digest).ok()?, it.tagged));
            let manifests = reply.deployed.and_then(|listed| listed.iter().map(parse).collect());
            Ok(manifests.map(|manifests| Deployed { manifests, is_untagged_only: reply.untagged_only }))
        })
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
    fn referrers<'a>(&'a self, repository: &'a RepositoryName, subject: &'a Digest) -> Reply<'a, Referrers> {
        Box::pin(async {
            if !self.has_referrers_api.load(Ordering::Relaxed) {
                let probe = self.referrers_probes.lock().entry(repository.clone()).or_default().clone();
                let probing = probe.get_or_try_init(|| self.probe_referrers(repository, subject));
                let late = |_| Failure::Transient(format!("{} did not answer in time", self.client.url()));
                tokio::time::timeout(PROBE_TIMEOUT, probing).await.map_err(late)??;
            }
            if !self.has_referrers_api.load(Ordering::Relaxed) {
                return Ok(None);
            }
            // Some registries answer 404 for a manifest that has no referrers.
            let descriptors = self.client.referrers_api(repository, subject).await?.unwrap_or_default();
            Ok(Some(descriptors.iter().map(|descriptor| descriptor.digest).collect()))
        })
    }

    fn blob_size<'a>(&'a self, repository: &'a RepositoryName, digest: &'a Digest) -> Reply<'a, u64> {
        Box::pin(async { Ok(self.client.head_blob(repository, digest).await?) })
    }

    fn blob<'a>(&'a self, repository: &'a RepositoryName, digest: &'a Digest, offset: u64) -> Reply<'a, BlobStream> {
        Box::pin(async move {
            let blob = if self.is_followed {
                self.client.get_blob_in_ranges(repository, digest, offset).await?
            } else {
                self.client.get_blob_unverified(repository, digest, None, offset).await?
            };
            Ok(blob.body.map_err(Failure::from).boxed())
        })
    }
}
