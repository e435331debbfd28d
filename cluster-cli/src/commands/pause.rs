//! `pause` and `resume`: control background replication to a region.

use proto::admin::PauseRequest;

use crate::client::{Client, Endpoints, WRITE};
use crate::commands::cordon::Cordon;
use crate::failure::Failure;
use crate::output::{outln, units};

pub(crate) async fn set_paused(options: Cordon, paused: bool) -> Result<(), Failure> {
    let Cordon { region, endpoints } = options;
    let revision = send_pause(&endpoints, region.as_str(), paused).await?;
    let revision = units::thousands(revision);
    if paused {
        outln!("replication to {region} paused at revision {revision}; blobs that clients wait for are still fetched");
    } else {
        outln!("replication to {region} resumed at revision {revision}");
    }
    Ok(())
}

/// Pauses or resumes replication to a region and returns the revision.
async fn send_pause(endpoints: &Endpoints, region: &str, paused: bool) -> Result<u64, Failure> {
    let request = PauseRequest { region: region.to_owned(), paused };
    Ok(endpoints.call(WRITE, &request, Client::pause).await?.revision)
}
