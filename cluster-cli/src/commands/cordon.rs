//! `cordon` and `uncordon`: control whether new clients are routed to a region.

use clap::Args;
use domain::RegionName;
use proto::admin::CordonRequest;

use crate::client::{Client, Endpoints, WRITE};
use crate::failure::Failure;
use crate::output::{outln, units};
use crate::value_parsers::region_name;

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli cordon tokyo          before maintenance
  cluster-cli uncordon tokyo        after maintenance

A cordoned region returns 503 from /readyz, so load balancers and DNS send clients elsewhere. It also hands off Raft
leadership. It still serves requests that reach it, replicates blobs and counts towards durability.")]
pub(crate) struct Cordon {
    /// Region name
    #[arg(value_name = "REGION", value_parser = region_name)]
    pub(crate) region: RegionName,
    #[command(flatten)]
    pub(crate) endpoints: Endpoints,
}

pub(crate) async fn set_cordoned(Cordon { region, endpoints }: Cordon, cordoned: bool) -> Result<(), Failure> {
    let request = CordonRequest { region: region.to_string(), cordoned };
    let revision = units::thousands(endpoints.call(WRITE, &request, Client::cordon).await?.revision);
    if cordoned {
        outln!("{region} is cordoned as of revision {revision}: it keeps serving, but no new clients are routed to it");
    } else {
        outln!("{region} is uncordoned as of revision {revision}");
    }
    Ok(())
}
