//! `pause` and `resume`: control background replication to a region.

use clap::Args;
use domain::RegionName;
use proto::admin::PauseRequest;

use crate::client::{Client, Endpoints, WRITE};
use crate::failure::Failure;
use crate::output::{outln, units};
use crate::value_parsers::region_name;

#[derive(Args, Clone, Debug)]
#[command(after_help = "A paused region still fetches the blobs that a client is waiting for.")]
pub(crate) struct Pause {
    /// Region name
    #[arg(value_name = "REGION", value_parser = region_name)]
    region: RegionName,
    #[command(flatten)]
    endpoints: Endpoints,
}

pub(crate) async fn set_paused(options: Pause, paused: bool) -> Result<(), Failure> {
    let Pause { region, endpoints } = options;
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
