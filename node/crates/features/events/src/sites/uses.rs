//! Records how far a site has reported its uses, and hands it the blocks.

use boxed::boxed;
use consensus::{Origin, ProposeError, ReadConsistency, ReadError};
use domain::RepositoryName;
use domain::site::{
    DeployedManifest, DeployedReply, SiteBlock, SiteId, UseReply, UseReport, blocks_version, fingerprint,
};
use state::command::{Command, EventsChange};
use state::rows::SiteUse;
use state::view::{self, View};

use super::{Scope, Sites};

/// Limits the log entries that one site can cause.
const INTERVAL_MS_MIN: u64 = 500;

#[derive(Debug, thiserror::Error)]
pub enum ExchangeError {
    #[error(transparent)]
    Read(#[from] view::Error),
    #[error(transparent)]
    Stale(#[from] ReadError),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
    #[error(transparent)]
    Write(#[from] ProposeError),
}

impl Sites {
    /// Answers a site's report, whose images the caller has recorded. Leaves the reply's interval at 0.
    #[boxed]
    pub async fn exchange(
        &self,
        site: Option<SiteId>,
        scope: &Scope,
        report: &UseReport,
    ) -> Result<UseReply, ExchangeError> {
        let metadata = &self.reporter.metadata;
        let (reply, row) = decide(&metadata.reads.local_view()?, site.as_ref(), scope, report)?;
        if let Some((site, row)) = site.zip(row) {
            metadata.writes.propose(Origin::system(), Command::Events(EventsChange::ReportSiteUse(site, row))).await?;
        }
        Ok(reply)
    }

    /// The deployed manifests of a repository, which a site or an import must keep.
    #[boxed]
    pub async fn deployed(&self, repository: RepositoryName) -> Result<DeployedReply, ExchangeError> {
        // A site would prune the images that a stale list lacks.
        let view = self.reads.view(ReadConsistency::Linearizable, None).await?;
        Ok(runtime::spawn_blocking(move || list_deployed(&view, &repository)).await??)
    }
}

fn list_deployed(view: &View, repository: &RepositoryName) -> Result<DeployedReply, view::Error> {
    let mut deployed = Vec::new();
    for digest in view.deployed_manifests(repository)? {
        let tagged = !view.tags_of(repository, &digest, 1)?.is_empty();
        deployed.push(DeployedManifest { digest: digest.to_string(), tagged });
    }
    Ok(DeployedReply { deployed: Some(deployed), untagged_only: false })
}

/// The reply, and the row to store, if any.
fn decide(
    view: &View,
    site: Option<&SiteId>,
    scope: &Scope,
    report: &UseReport,
) -> Result<(UseReply, Option<SiteUse>), view::Error> {
    let stored = site.map(|site| view.site_use(site)).transpose()?.flatten();
    let now_ms = view.cluster_time_ms()?;
    let unreported_ms = stored.as_ref().map(|row| now_ms.saturating_sub(row.through_ms));
    let mut reply = blocks_for(view, report)?;
    reply.unreported_ms = unreported_ms;
    let stored = stored.unwrap_or_default();
    let mut row = SiteUse { prefixes: scope.prefixes().map(str::to_owned).collect(), ..stored };
    if row.prefixes.len() > SiteUse::PREFIXES_MAX {
        row.prefixes = vec![String::new()];
    }
    if reply.blocks.is_none() {
        row.blocks = view.blocks_revision()?;
    }
    let is_due = report.complete && (row != stored || unreported_ms.is_none_or(|ms| ms >= INTERVAL_MS_MIN));
    Ok((reply, is_due.then_some(row)))
}

/// A reply with the blocks, unless the site has them. A site that cannot store a part of them never has.
fn blocks_for(view: &View, report: &UseReport) -> Result<UseReply, view::Error> {
    let blocks = view.site_blocks(None)?;
    let lifted = view.lifted_blocks()?;
    let version = blocks_version(&blocks, &lifted);
    let is_plain = |block: &SiteBlock| block.layers.is_empty() && block.more_parts.is_empty();
    let is_current = match &report.applied {
        Some(applied) => *applied == version,
        None => blocks.iter().all(is_plain) && fingerprint(&blocks) == report.blocks,
    };
    if is_current {
        return Ok(UseReply::default());
    }
    Ok(UseReply { blocks: Some(blocks), lifted, version, ..UseReply::default() })
}
