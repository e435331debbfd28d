//! Fetches the attestations of the platforms that clients pull, in the background.
//!
//! Docker 29.1 and later pull their platform's attestation, and fail without it. Other clients do not, so an image that
//! only they have pulled would fail for Docker while the upstream is down.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use domain::{Digest, Reference, RepositoryName};
use parking_lot::Mutex;
use remotes::OperationError;
use runtime::Lru;
use runtime::clock::{self, Instant};
use state::view;
use tokio::sync::Notify;

use super::Handle;
use crate::platform;
use crate::source::Source;

/// A later pull repeats a fetch that failed, and keeps the attestation from being evicted before its image.
const RECHECK_AFTER: Duration = Duration::from_mins(10);
const FETCH_TIMEOUT: Duration = Duration::from_mins(2);
const QUEUED_MAX: usize = 1_000;
const REMEMBERED_MAX: usize = 10_000;
const PARENTS_MAX: usize = 8;
/// BuildKit writes one manifest for a platform, with a layer for each of its few statements.
const MANIFESTS_MAX: usize = 4;
const BLOBS_MAX: usize = 16;

type ImageKey = (RepositoryName, Digest);

/// The pulled images whose attestations have yet to be looked for.
#[derive(Default)]
pub(super) struct Queue {
    waiting: Mutex<VecDeque<ImageKey>>,
    queued_at: Mutex<Lru<ImageKey, Instant, REMEMBERED_MAX>>,
    has_news: Notify,
}

impl Queue {
    pub(super) fn add(&self, repository: &RepositoryName, digest: Digest) {
        let image = (repository.clone(), digest);
        let mut queued_at = self.queued_at.lock();
        if queued_at.get(&image).is_some_and(|time| time.elapsed() < RECHECK_AFTER) {
            return;
        }
        let mut waiting = self.waiting.lock();
        if waiting.len() < QUEUED_MAX {
            queued_at.insert(image.clone(), clock::now());
            waiting.push_back(image);
            self.has_news.notify_one();
        }
    }
}

impl Handle {
    pub(super) async fn fetch_attestations(self) {
        loop {
            let next = self.attestations.waiting.lock().pop_front();
            let Some((repository, image)) = next else {
                self.attestations.has_news.notified().await;
                continue;
            };
            let Ok(Some(source)) = self.source(&repository) else { continue };
            if !matches!(self.registry.residency().outside(repository.as_str()), Ok(None)) {
                continue;
            }
            for digest in self.attestations_of(&repository, image).unwrap_or_default().into_iter().take(MANIFESTS_MAX) {
                let result = tokio::time::timeout(FETCH_TIMEOUT, self.fetch_attestation(&source, digest)).await;
                if let Ok(Err(error)) = result {
                    tracing::info!(%repository, %digest, %error, "failed to fetch the attestation of a cached image");
                }
            }
        }
    }

    fn attestations_of(&self, repository: &RepositoryName, image: Digest) -> Result<BTreeSet<Digest>, view::Error> {
        let view = self.reads.local_view()?;
        let mut found = BTreeSet::new();
        for index in view.parents(repository, &image, PARENTS_MAX)? {
            let body = view.manifest_body(repository, &index)?.unwrap_or_default();
            let entries = platform::entries(&body).unwrap_or_default();
            found.extend(entries.iter().filter(|entry| entry.subject() == Some(image)).filter_map(|it| it.digest()));
        }
        Ok(found)
    }

    async fn fetch_attestation(&self, source: &Source, digest: Digest) -> Result<(), OperationError> {
        self.warm_manifest(source, Reference::Digest(digest)).await?;
        let missing = self.reads.local_view().and_then(|view| view.unfetched_children(&source.repository, &digest));
        for blob in missing.unwrap_or_default().into_iter().take(BLOBS_MAX) {
            self.warm_blob(source, blob, false).await?;
        }
        Ok(())
    }
}
