//! Tells a Longshore source which of its images are used here, so that its retention keeps them. A site also copies the
//! source's blocks.

use std::collections::HashMap;
use std::time::Duration;

use consensus::Origin;
use domain::RepositoryName;
use domain::site::{UseReply, UseReport, fingerprint};
use runtime::{Backoff, clock, pipeline};
use state::command::{Command, GateChange};
use state::rows::Block;
use state::view::{Error, View};
use tokio::sync::watch;

use crate::blocks::{self, SourceBlocks};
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
    /// The version of the source's blocks that has been stored here.
    blocks_version: String,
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
            None => {
                started_ms.saturating_sub(self.send(services, job, Vec::new(), false).await?.unreported_ms.unwrap_or(0))
            }
        };
        let is_counted = services.ingester.report_pulls().await;
        let is_counted = is_counted && services.reads.local_view()?.members_not_counting_pulls()?.is_empty();
        let scanned = job.clone();
        let used = services.scan(move |view| used_since(view, &scanned, since_ms.saturating_sub(OVERLAP_MS))).await?;
        let is_new = |(image, at_ms): &(&String, &u64)| self.reported.get(*image) != Some(at_ms);
        let mut images = Vec::from_iter(used.iter().filter(is_new).map(|(image, _)| image.clone()));
        while images.len() > UseReport::IMAGES_MAX {
            self.send(services, job, images.split_off(images.len() - UseReport::IMAGES_MAX), false).await?;
        }
        let mut reply = self.send(services, job, images, is_counted).await?;
        self.since_ms = Some(if is_counted { started_ms } else { since_ms });
        self.reported = used;
        if reply.blocks.is_some() {
            // This confirms the new blocks.
            reply = self.send(services, job, Vec::new(), is_counted).await?;
        }
        Ok(Duration::from_millis(reply.interval_ms).max(RETRY_FIRST))
    }

    /// Sends one report, and stores the blocks of its reply.
    async fn send(
        &mut self,
        services: &Services,
        job: &Job,
        images: Vec<String>,
        complete: bool,
    ) -> Result<UseReply, BoxError> {
        let name = job.row.name.clone();
        let stored = services.scan(move |view| view.site_blocks(Some(&name))).await?;
        let has_details = services.reads.format_level() >= state::SAFE_DEFAULTS_LEVEL;
        let site = job.settings.options.follow.then(|| job.settings.site());
        let applied = has_details.then(|| self.blocks_version.clone());
        let report = UseReport { images, complete, blocks: fingerprint(&stored), applied };
        let reply = services.current_client(job)?.report_use(site, report).await?;
        if let Some(blocks) = &reply.blocks {
            copy_blocks(services, job, &SourceBlocks { blocks, lifted: &reply.lifted }, has_details).await?;
            if has_details {
                self.blocks_version.clone_from(&reply.version);
            }
        }
        Ok(reply)
    }
}

async fn copy_blocks(
    services: &Services,
    job: &Job,
    source: &SourceBlocks<'_>,
    has_details: bool,
) -> Result<(), BoxError> {
    let stored = services.scan(View::blocks).await?.into_iter();
    let copies = stored.filter(|((_, import), _)| *import == job.row.name).map(|((digest, _), block)| (digest, block));
    let mut additions = Vec::new();
    let mut removals = Vec::new();
    for mut change in blocks::changes(&job.row.name, copies.collect(), source, has_details)? {
        // The source may know only the digest of an image that is stored here.
        if has_details && let GateChange::SetBlock { digest, reason: Some(_), parts, details, .. } = &mut change {
            let digest = *digest;
            let stored = services.scan(move |view| view.all_parts(&digest)).await?.unwrap_or_default();
            parts.extend(&stored.manifests - &parts.iter().copied().collect());
            parts.truncate(Block::DIGESTS_MAX);
            details.blobs.extend(stored.blobs);
        }
        let is_removal = matches!(change, GateChange::SetBlock { reason: None, .. });
        let proposals = if is_removal { &mut removals } else { &mut additions };
        proposals.push(services.writes.propose(Origin::system(), Command::Gate(change)));
    }
    // A new block may replace one that is lifted, and the image must not be served in between.
    pipeline::try_run_all(additions).await?;
    pipeline::try_run_all(removals).await?;
    Ok(())
}

/// The job's images that are deployed or were used since a Unix time, by their names at the source.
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
        let deployed = view.deployed_manifests(&name)?;
        if !deployed.is_empty()
            && let Some(source) = job.row.names.to_source(&name).filter(|source| job.selects(source))
        {
            used.extend(deployed.iter().map(|digest| (format!("{source}@{digest}"), clock::wall_ms())));
        }
        last = Some(name);
    }
    Ok(used)
}
