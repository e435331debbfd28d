//! Fetches the layers that scans are waiting for, in the background. The state says which are missing, so the work
//! continues after a restart or an outage.
//!
//! The leader does this, or under strict residency every node inside the placement. Those nodes also fetch the layers
//! of the signatures that a pull has found outside.

use std::collections::HashMap;
use std::time::Duration;

use domain::manifest::attachment;
use domain::{Digest, RepositoryName};
use futures_util::future::join_all;
use registry::read::blocking;
use runtime::clock::{self, Instant};
use state::rows::ScanStatus;
use state::{View, view};
use tokio::time::{sleep, timeout};

use super::{Error, Handle};

const INTERVAL: Duration = Duration::from_secs(2);
/// The pause after a search, as a multiple of its duration.
const SEARCH_PAUSE_FACTOR: u32 = 20;
const IMAGES_PER_ROUND: usize = 8;
/// Downloads that have started continue after it.
const ROUND_TIMEOUT: Duration = Duration::from_secs(30);
/// Beyond a quota, each attempt downloads the layers in vain. A refused pull does not wait for this delay.
const RETRY_DELAY_MAX: Duration = Duration::from_hours(6);

type ImageKey = (RepositoryName, Digest);

#[derive(Clone, Copy)]
struct Retry {
    due: Instant,
    delay: Duration,
}

impl Handle {
    pub(super) async fn complete_images(self) {
        let mut retries = HashMap::new();
        loop {
            if let Err(error) = self.complete_next_images(&mut retries).await {
                tracing::debug!(%error, "failed to list the cached images that lack layers; will retry");
            }
            sleep(INTERVAL).await;
        }
    }

    async fn complete_next_images(&self, retries: &mut HashMap<ImageKey, Retry>) -> Result<(), Error> {
        if !self.reads.quorum().has_quorum || self.sources.upstreams()?.is_empty() {
            return Ok(());
        }
        let started = clock::now();
        let handle = self.clone();
        let images = blocking(move || handle.incomplete_images()).await??;
        let pause = sleep(started.elapsed() * SEARCH_PAUSE_FACTOR);
        let earlier = std::mem::take(retries);
        let mut downloads = Vec::new();
        for image in images {
            let mut retry = earlier.get(&image).copied().unwrap_or(Retry { due: started, delay: INTERVAL });
            if retry.due <= started && downloads.len() < IMAGES_PER_ROUND {
                retry = Retry { due: started + retry.delay, delay: (retry.delay * 2).min(RETRY_DELAY_MAX) };
                downloads.push(self.complete_image(image.clone()));
            }
            retries.insert(image, retry);
        }
        let _timed_out = timeout(ROUND_TIMEOUT, join_all(downloads)).await;
        pause.await;
        Ok(())
    }

    async fn complete_image(&self, (repository, digest): ImageKey) {
        let Ok(Some(source)) = self.source(&repository) else { return };
        if let Err(error) = self.fetch_blobs(&source, digest).await {
            tracing::info!(%repository, %digest, %error, "failed to fetch the layers of a cached image; will retry");
        }
    }

    /// Those that this node is responsible for.
    fn incomplete_images(&self) -> Result<Vec<ImageKey>, view::Error> {
        let view = self.reads.local_view()?;
        let zones = self.reads.zones()?;
        let is_leader = self.reads.quorum().is_leader;
        let has_work = is_leader && view.scan_counts()?.statuses[ScanStatus::Incomplete as usize] > 0;
        let mut images = Vec::new();
        for upstream in view.upstreams()?.iter().filter(|_| has_work || zones.has_strict()) {
            let mut next = view.next_repository_under(&upstream.prefix, None)?;
            while let Some(repository) = next {
                let zone = zones.of(repository.as_str());
                let is_responsible = if zone.is_strict { zone.permits(self.reads.region()) } else { is_leader };
                let with_attachments = zone.is_strict && !view.gates_of(&repository)?.is_empty();
                if is_responsible && (with_attachments || view.is_scanning(repository.as_str())?) {
                    images.extend(incomplete_in(&view, &repository, with_attachments)?);
                }
                next = view.next_repository_under(&upstream.prefix, Some(repository.as_str()))?;
            }
        }
        Ok(images)
    }
}

fn incomplete_in(
    view: &View,
    repository: &RepositoryName,
    with_attachments: bool,
) -> Result<Vec<ImageKey>, view::Error> {
    let mut images = Vec::new();
    for digest in view.manifests(repository, None, usize::MAX)? {
        let is_wanted = match view.image_scan(repository, &digest)? {
            Some(scan) => scan.is_fetching(),
            None if !with_attachments || view.unfetched_children(repository, &digest)?.is_empty() => false,
            None => view.manifest_body(repository, &digest)?.is_some_and(|body| attachment::classify(&body).is_some()),
        };
        images.extend(is_wanted.then(|| (repository.clone(), digest)));
    }
    Ok(images)
}
