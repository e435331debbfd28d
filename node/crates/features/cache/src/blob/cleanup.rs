//! Deletes the interrupted downloads on this node that no upstream or cut-over will resume.

use std::sync::Arc;
use std::time::Duration;

use blobs::handle::{DownloadKey, TransferOwner};
use state::rows::ImportPhase;

use super::context::Context;
use super::error::Error;
use super::fetch;

const INTERVAL: Duration = Duration::from_secs(10);

pub(super) async fn run(context: Arc<Context>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        if let Err(error) = sweep(&context).await {
            tracing::debug!(%error, "failed to delete interrupted downloads; will retry");
        }
    }
}

async fn sweep(context: &Context) -> Result<(), Error> {
    let transfers = context.store.staged_transfers().await.map_err(Error::storage)?;
    if transfers.iter().any(|transfer| matches!(transfer.owner, TransferOwner::Cache(_))) {
        fetch::catch_up(context).await;
    }
    for transfer in transfers {
        let TransferOwner::Cache(key) = transfer.owner else { continue };
        if !may_resume(context, key)? {
            context.store.discard_transfer(transfer).await.map_err(Error::storage)?;
        }
    }
    Ok(())
}

/// False once the source has been changed or removed, the cluster has the blob, or residency may forbid its bytes.
fn may_resume(context: &Context, key: DownloadKey) -> Result<bool, Error> {
    let view = context.reads.local_view()?;
    let upstreams = view.upstreams()?.into_iter().map(|row| (row.changed, row.prefix));
    let cutovers = view.imports()?.into_iter().filter(|job| job.phase == ImportPhase::Cutover);
    let mut sources = upstreams.chain(cutovers.map(|job| (job.changed, job.names.prefix)));
    let Some((_, prefix)) = sources.find(|(changed, _)| changed.0 == key.owner) else { return Ok(false) };
    let zones = context.reads.zones()?;
    // A file does not name its repository, so any strict zone under the prefix could be the one.
    let is_permitted = zones.under(&prefix).iter().all(|zone| zone.permits(context.reads.region()));
    Ok(is_permitted && view.holders(&key.digest)?.is_empty())
}
