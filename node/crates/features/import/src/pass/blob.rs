//! Brings a blob into a repository, downloading it at most once per job.
//!
//! Knowing a digest must not give access to a blob. A blob that the cluster holds is therefore reused only if the
//! source has proved that it has the bytes, and confirms that they belong to the repository.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use domain::manifest::{Child, UNKNOWN_SIZE};
use domain::{Digest, RepositoryName};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use remotes::KeyedLocks;
use tokio::sync::Semaphore;

use super::listing::Repository;
use super::{Mode, Pass, SMALL_BYTES_MAX, Step};
use crate::failure::Failure;
use crate::source::SourceKind;

const SMALL_PER_LARGE: usize = 4;
const BROKEN_MAX: usize = 10_000;
/// A dry run may count further blobs more than once.
const PLANNED_MAX: usize = 3_000_000;
const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A blob in one repository, or in any.
type LockKey = (Digest, Option<RepositoryName>);

pub(super) struct Transfers {
    locks: KeyedLocks<LockKey>,
    small: Semaphore,
    large: Semaphore,
    /// Keeps a corrupt base layer from being downloaded for every image. The key includes the declared size.
    broken: Mutex<HashMap<(RepositoryName, Digest, u64), Failure>>,
    /// The first bytes of the digests that a dry run has counted.
    planned: Mutex<HashSet<[u8; 8]>>,
}

impl Transfers {
    pub(super) fn new(concurrency: usize) -> Self {
        let (small, large) = (Semaphore::new(concurrency), Semaphore::new(concurrency.div_ceil(SMALL_PER_LARGE)));
        Transfers { locks: KeyedLocks::default(), small, large, broken: Mutex::default(), planned: Mutex::default() }
    }

    pub(super) fn slots(&self, size: u64) -> &Semaphore {
        if size <= SMALL_BYTES_MAX { &self.small } else { &self.large }
    }
}

impl Pass {
    /// Returns true if the blob was added to the repository.
    pub(super) fn visit_blob<'a>(&'a self, repository: &'a Repository, child: Child) -> Step<'a, bool> {
        Box::pin(async move {
            if self.has_intact_blob(repository, child.digest).await? || self.is_unfetched(repository, &child.digest) {
                return Ok(false);
            }
            let result = match self.mode {
                Mode::Copy => Box::pin(self.copy_blob(repository, &child)).await,
                Mode::Plan => self.plan_blob(repository, &child).await.map(|()| false),
                Mode::Verify => match self.source_blob_size(repository, &child.digest).await {
                    Err(failure) if self.source.omitted_root(&child.digest).is_none() => Err(failure),
                    _ => Err(Failure::Permanent("missing here".to_owned())),
                },
            };
            match result {
                Err(Failure::Missing(_)) if self.source.omitted_root(&child.digest).is_some() => {
                    let reason = format!(
                        "the incremental export omits blob {} of `{}`, which this registry lacks; repeat \
                         `cluster-cli import start` with a --base for each earlier export",
                        child.digest, repository.source
                    );
                    // A restore saves every image that it can.
                    Err(if self.job.settings.options.restore {
                        Failure::Permanent(reason)
                    } else {
                        Failure::MissingBase(reason)
                    })
                }
                // A foreign layer is copied only if the source itself holds it. Its URLs are never followed.
                Err(Failure::Missing(_)) if child.is_external => Ok(false),
                other => other.map_err(|failure| failure.about(format_args!("blob {}", child.digest))),
            }
        })
    }

    /// Keeps garbage collection from deleting a manifest's finished blobs while the others download. Otherwise two
    /// layers that each take longer than the grace period would never be here together. Runs until it is dropped.
    pub(super) fn keep_blobs<'a>(&'a self, repository: &'a Repository, blobs: Vec<Child>) -> BoxFuture<'a, !> {
        Box::pin(async move {
            loop {
                tokio::time::sleep(RENEWAL_CHECK_INTERVAL).await;
                for child in &blobs {
                    tokio::task::coop::consume_budget().await;
                    if let Err(error) = self.renew_blob(repository, child.digest).await {
                        tracing::debug!(%error, "failed to renew a blob of an unfinished image; will retry");
                    }
                }
            }
        })
    }

    /// Restarts the grace period of a blob that is in the repository, if it is half over.
    async fn renew_blob(&self, repository: &Repository, digest: Digest) -> Result<(), Failure> {
        let target = &repository.target;
        let is_stored = self.mode == Mode::Copy && self.view()?.contains_blob(target, &digest)?;
        if is_stored && !self.has_blob(repository, &digest)? {
            self.services.ingester.add_blob_entry(self.origin(None), Some(target), target, digest).await?;
        }
        Ok(())
    }

    /// Stores the bytes of a known blob that has no replica. Returns false if the source lacks them too.
    pub(super) async fn refill_blob(&self, repository: &Repository, digest: Digest) -> Result<bool, Failure> {
        let _only_download = self.transfers.locks.lock((digest, None)).await;
        let Some(blob) = self.view()?.blob(&digest)? else { return Ok(true) };
        if !self.view()?.holders(&digest)?.is_empty() {
            return Ok(true);
        }
        let child = Child { digest, size: blob.size, is_external: false, may_be_manifest: false };
        let result = match self.mode {
            Mode::Copy => Box::pin(self.download(repository, &child)).await,
            Mode::Plan => self.plan_blob(repository, &child).await,
            Mode::Verify => return Ok(false),
        };
        match result {
            Err(Failure::Missing(_)) => Ok(false),
            other => other.map(|()| true).map_err(|failure| failure.about(format_args!("blob {digest}"))),
        }
    }

    fn has_blob(&self, repository: &Repository, digest: &Digest) -> Result<bool, Failure> {
        Ok(self.services.ingester.blob_size(&repository.target, digest)?.is_some())
    }

    async fn has_intact_blob(&self, repository: &Repository, digest: Digest) -> Result<bool, Failure> {
        Ok(self.has_blob(repository, &digest)? && !self.services.ingester.is_damaged(digest).await?)
    }

    async fn copy_blob(&self, repository: &Repository, child: &Child) -> Result<bool, Failure> {
        let _in_repository = self.transfers.locks.lock((child.digest, Some(repository.target.clone()))).await;
        if self.has_intact_blob(repository, child.digest).await? {
            return Ok(true);
        }
        let key = (repository.target.clone(), child.digest, child.size);
        if let Some(failure) = self.transfers.broken.lock().get(&key) {
            return Err(failure.clone());
        }
        let result = self.reuse_or_download(repository, child).await;
        if let Some(failure) = result.as_ref().err().filter(|failure| failure.is_permanent()) {
            let mut broken = self.transfers.broken.lock();
            if broken.len() == BROKEN_MAX {
                broken.clear();
            }
            broken.insert(key, failure.clone());
        }
        result.map(|()| true)
    }

    async fn reuse_or_download(&self, repository: &Repository, child: &Child) -> Result<(), Failure> {
        let only_download = self.transfers.locks.lock((child.digest, None)).await;
        if self.may_reuse(repository, &child.digest).await? {
            drop(only_download);
            if self.is_confirmed(repository, &child.digest).await?
                && self
                    .services
                    .ingester
                    .add_blob_entry(self.origin(None), None, &repository.target, child.digest)
                    .await?
            {
                return Ok(());
            }
        }
        Box::pin(self.download(repository, child)).await
    }

    /// True if the cluster holds the blob, and the source has proved that it has the bytes or is trusted.
    async fn may_reuse(&self, repository: &Repository, digest: &Digest) -> Result<bool, Failure> {
        let view = self.view()?;
        let Some(blob) = view.blob(digest)? else { return Ok(false) };
        let is_proved =
            view.import_supplied(&self.job.row, digest)? || self.source.omitted_root(digest) == Some(blob.root);
        let is_trusted = self.job.settings.options.link_existing;
        let may_add_blob =
            is_proved || is_trusted && self.services.residency.may_add_blob(&repository.target, *digest).await?;
        Ok(may_add_blob && !view.holders(digest)?.is_empty())
    }

    /// Keeps one repository of the source from claiming the layers of another. A layout has no such boundaries. If the
    /// source does not confirm a blob, its download decides.
    async fn is_confirmed(&self, repository: &Repository, digest: &Digest) -> Result<bool, Failure> {
        if self.source.kind() == SourceKind::Layout {
            return Ok(true);
        }
        match self.source_blob_size(repository, digest).await {
            Err(failure) if !failure.is_confined_to_image() => Err(failure),
            result => Ok(result.is_ok()),
        }
    }

    async fn source_blob_size(&self, repository: &Repository, digest: &Digest) -> Result<u64, Failure> {
        self.request(&|| self.source.blob_size(&repository.source, digest)).await
    }

    async fn plan_blob(&self, repository: &Repository, child: &Child) -> Result<(), Failure> {
        if self.may_reuse(repository, &child.digest).await? {
            return Ok(());
        }
        let key = child.digest.raw().first_chunk().copied().unwrap_or_default();
        if self.transfers.planned.lock().contains(&key) {
            return Ok(());
        }
        let reported = self.source_blob_size(repository, &child.digest).await?;
        let size = if child.size == UNKNOWN_SIZE { reported } else { child.size };
        let mut planned = self.transfers.planned.lock();
        if planned.len() == PLANNED_MAX || planned.insert(key) {
            let counts = &mut self.tally.lock().counts;
            counts.blobs += 1;
            counts.bytes = counts.bytes.saturating_add(size);
        }
        Ok(())
    }
}
