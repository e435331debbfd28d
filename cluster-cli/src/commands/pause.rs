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

pub(crate) async fn set_paused(Pause { region, endpoints }: Pause, paused: bool) -> Result<(), Failure> {
    let request = PauseRequest { region: region.to_string(), paused };
    let revision = units::thousands(endpoints.call(WRITE, &request, Client::pause).await?.revision);
    if paused {
        outln!("replication to {region} paused at revision {revision}; blobs that clients wait for are still fetched");
    } else {
        outln!("replication to {region} resumed at revision {revision}");
    }
    Ok(())
}
