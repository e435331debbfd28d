//! Deletes the partial downloads on this node that no import needs any more.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use blobs::handle::PartialDownload;
use consensus::{ReadConsistency, WatchTopic};

use crate::job::Job;
use crate::services::Services;

const INTERVAL: Duration = Duration::from_secs(3);

/// Runs until it is dropped.
pub(crate) async fn run(services: Arc<Services>) {
    let mut changes = services.reads.watch(WatchTopic::Remotes);
    loop {
        let result = sweep(&services).await;
        if let Err(error) = &result {
            tracing::debug!(%error, "failed to delete partial downloads; will retry");
        }
        tokio::time::sleep(INTERVAL).await;
        // A worker that downloads also reports.
        if matches!(result, Ok(0)) && changes.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Returns how many partial downloads there were.
async fn sweep(services: &Services) -> Result<usize, Box<dyn Error + Send + Sync>> {
    let store = services.ingester.store();
    let downloads = store.partial_downloads().await?;
    if downloads.is_empty() {
        return Ok(0);
    }
    let mut unneeded = Vec::new();
    {
        // After a crash, the local state may not have the job yet.
        let view = services.reads.view(ReadConsistency::Linearizable, None).await?;
        let zones = services.reads.zones()?;
        let region = services.reads.region();
        let mut jobs: Vec<Job> = view.imports()?.into_iter().map(Job::decode).collect::<Result<_, _>>()?;
        // A file does not name its repository, so any strict zone of the job could be the one.
        jobs.retain(|job| zones.under(&job.row.names.prefix).iter().all(|zone| zone.permits(region)));
        for download in &downloads {
            let is_needed = match jobs.iter().find(|job| may_resume(job, download)) {
                Some(job) => !has_stored(&view, job, download)?,
                None => false,
            };
            unneeded.extend((!is_needed).then_some(download.key));
        }
    }
    for key in unneeded {
        store.discard_download(key).await?;
    }
    Ok(downloads.len())
}

fn may_resume(job: &Job, download: &PartialDownload) -> bool {
    job.row.created.0 == download.key.owner
        && !job.is_finished()
        && download.modified_ms >= job.progress.downloads_needed_since_ms
}

/// True if another node has completed the download.
fn has_stored(view: &state::View, job: &Job, download: &PartialDownload) -> Result<bool, state::view::Error> {
    let digest = &download.key.digest;
    Ok(view.import_supplied(&job.row, digest)? && !view.holders(digest)?.is_empty())
}

#[cfg(test)]
mod tests {
    use blobs::handle::DownloadKey;
    use domain::{Digest, Revision};
    use state::rows::ImportPhase;

    use super::*;

    #[test]
    fn download_is_kept_until_its_job_has_done_without_it() {
        let key = DownloadKey { owner: 7, digest: Digest::Sha256([1; 32]) };
        let download = PartialDownload { key, modified_ms: 1000 };
        let mut job = Job::default();
        assert!(!may_resume(&job, &download), "it is another job's");
        job.row.created = Revision(7);
        assert!(may_resume(&job, &download));
        job.progress.downloads_needed_since_ms = 1001;
        assert!(!may_resume(&job, &download));
        job.progress.downloads_needed_since_ms = 0;
        job.row.phase = ImportPhase::Finished;
        assert!(!may_resume(&job, &download));
    }
}
