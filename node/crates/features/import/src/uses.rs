//! Tells a Longshore source which of its images are used here, so that its retention keeps them. A site also copies the
//! source's blocks.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use consensus::Origin;
use domain::site::{SiteBlock, UseReply, UseReport, fingerprint};
use domain::{Digest, RepositoryName};
use runtime::{Backoff, clock};
use state::command::{Command, GateChange};
use state::view::{Error, View};
use tokio::sync::watch;

use crate::job::Job;
use crate::services::Services;

/// Another node of this cluster may add a use to the statistics this much later.
const OVERLAP_MS: u64 = 120_000;
const RETRY_FIRST: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(30);

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Reports as often as the source needs, and whenever its `rules` change. Runs until it is dropped.
pub(crate) async fn follow(services: &Services, job: &Job, mut rules: watch::Receiver<String>) -> ! {
    let mut reporter = UseReporter::default();
    let mut backoff = Backoff::new(RETRY_FIRST, RETRY_MAX);
    while rules.wait_for(|rules| !rules.is_empty()).await.is_ok() {
        let interval = reporter.exchange(services, job).await.inspect(|_| backoff.reset());
        drop(tokio::time::timeout(interval.unwrap_or_else(|| backoff.next_delay()), rules.changed()).await);
    }
    std::future::pending().await
}

#[derive(Default)]
pub(crate) struct UseReporter {
    /// The Unix time up to which the source knows the uses. A site learns it from the source.
    since_ms: Option<u64>,
    /// The images of the last report, with the time of their last use.
    reported: HashMap<String, u64>,
}

impl UseReporter {
    pub(crate) fn since(since_ms: u64) -> Self {
        UseReporter { since_ms: Some(since_ms), ..UseReporter::default() }
    }

    /// Returns the time until the next exchange, or `None` after a failure.
    pub(crate) async fn exchange(&mut self, services: &Services, job: &Job) -> Option<Duration> {
        let exchanged = Box::pin(self.try_exchange(services, job)).await;
        exchanged.inspect_err(|error| tracing::debug!(import = job.row.name, %error, "could not report uses")).ok()
    }

    async fn try_exchange(&mut self, services: &Services, job: &Job) -> Result<Duration, BoxError> {
        let started_ms = clock::wall_ms();
        let since_ms = match self.since_ms {
            Some(since_ms) => since_ms,
            None => started_ms.saturating_sub(send(services, job, Vec::new(), false).await?.unreported_ms.unwrap_or(0)),
        };
        let is_counted = services.ingester.report_pulls().await;
        let is_counted = is_counted && services.reads.local_view()?.members_not_counting_pulls()?.is_empty();
        let scanned = job.clone();
        let used = services.scan(move |view| used_since(view, &scanned, since_ms.saturating_sub(OVERLAP_MS))).await?;
        let is_new = |(image, at_ms): &(&String, &u64)| self.reported.get(*image) != Some(at_ms);
        let mut images = Vec::from_iter(used.iter().filter(is_new).map(|(image, _)| image.clone()));
        while images.len() > UseReport::IMAGES_MAX {
            send(services, job, images.split_off(images.len() - UseReport::IMAGES_MAX), false).await?;
        }
        let mut reply = send(services, job, images, is_counted).await?;
        *self = UseReporter { since_ms: Some(if is_counted { started_ms } else { since_ms }), reported: used };
        if reply.blocks.is_some() {
            // This confirms the new blocks.
            reply = send(services, job, Vec::new(), is_counted).await?;
        }
        Ok(Duration::from_millis(reply.interval_ms).max(RETRY_FIRST))
    }
}

/// Sends one report, and stores the blocks of its reply.
async fn send(services: &Services, job: &Job, images: Vec<String>, complete: bool) -> Result<UseReply, BoxError> {
    let name = job.row.name.clone();
    let stored = services.scan(move |view| view.site_blocks(Some(&name))).await?;
    let site = job.settings.options.follow.then(|| job.settings.site());
    let report = UseReport { images, complete, blocks: fingerprint(&stored) };
    let reply = services.current_client(job)?.report_use(site, report).await?;
    let Some(blocks) = &reply.blocks else { return Ok(reply) };
    let mut stored = BTreeMap::from_iter(stored.into_iter().map(|block| (block.digest.clone(), block)));
    for block in blocks {
        if stored.remove(&block.digest).as_ref() != Some(block) {
            set_block(services, job, block, Some(block.reason.clone())).await?;
        }
    }
    for block in stored.values() {
        set_block(services, job, block, None).await?;
    }
    Ok(reply)
}

async fn set_block(services: &Services, job: &Job, block: &SiteBlock, reason: Option<String>) -> Result<(), BoxError> {
    let parts = block.parts.iter().map(|part| Digest::parse(part)).collect::<Result<_, _>>()?;
    let change =
        GateChange::SetBlock { digest: Digest::parse(&block.digest)?, import: job.row.name.clone(), reason, parts };
    Ok(services.writes.propose(Origin::system(), Command::Gate(change)).await.map(drop)?)
}

/// The job's images that were used since a Unix time, by their names at the source.
fn used_since(view: &View, job: &Job, since_ms: u64) -> Result<HashMap<String, u64>, Error> {
    let mut used = HashMap::new();
    let mut last = None;
    while let Some(name) = view.next_repository_under("", last.as_ref().map(RepositoryName::as_str))? {
        if view.repository_pulls(&name)?.total().last_used_ms() >= since_ms
            && let Some(source) = job.row.names.to_source(&name).filter(|source| job.selects(source))
        {
            for digest in view.images_used_since(&name, since_ms, None)? {
                used.insert(format!("{source}@{digest}"), view.image_pulls(&name, &digest)?.total().last_used_ms());
            }
        }
        last = Some(name);
    }
    Ok(used)
}
