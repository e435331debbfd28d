//! Sends a change of the cluster-wide settings.

use std::time::Duration;

use proto::admin::SetConsensusRequest;
use proto::admin::set_consensus_request::Change;

use crate::cluster::Cluster;
use crate::output::{errln, units};
use crate::{Client, CommonArgs, Failure, WRITE};

/// Time for the other nodes to act on a change, before a note says that they have not.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// Prints `done` with the revision, and then the `note` that says why the change has no full effect yet, if any.
pub(super) async fn change(
    CommonArgs { endpoints, output }: CommonArgs,
    change: Change,
    done: &str,
    note: impl Fn(&Cluster) -> Option<String>,
) -> Result<(), Failure> {
    let request = SetConsensusRequest { change: Some(change) };
    let response = endpoints.call(WRITE, &request, Client::set_consensus).await?;
    output.print(&response, |_| format!("{done} as of revision {}\n", units::thousands(response.revision)))?;
    // The change has succeeded even if the status is unavailable.
    let endpoints = endpoints.quiet();
    let current_note = async || note(&endpoints.cluster().await.ok()?);
    if current_note().await.is_some() {
        tokio::time::sleep(SETTLE_TIME).await;
        if let Some(note) = current_note().await {
            errln!("note: {note}");
        }
    }
    Ok(())
}
