//! `cordon` and `uncordon`: control whether new clients are routed to a region or a member.

use clap::Args;
use proto::admin::CordonRequest;

use super::members::Scope;
use crate::output::{outln, units};
use crate::{Client, Endpoints, Failure, WRITE};

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli cordon tokyo                     before maintenance
  cluster-cli uncordon tokyo                   after maintenance
  cluster-cli cordon paris --member paris-2    only this member; its siblings keep the region's clients

A cordoned member returns 503 from /readyz, so load balancers and DNS send clients elsewhere. It also hands off Raft
leadership, and gives up its read lease. It still serves requests that reach it, replicates blobs and counts towards
durability.")]
pub(crate) struct Cordon {
    #[command(flatten)]
    scope: Scope,
    #[command(flatten)]
    endpoints: Endpoints,
}

pub(crate) async fn set_cordoned(Cordon { scope, endpoints }: Cordon, cordoned: bool) -> Result<(), Failure> {
    let (region, member) = scope.to_wire();
    let request = CordonRequest { region, member, cordoned };
    let response = endpoints.call(WRITE, &request, Client::cordon).await?;
    let revision = units::thousands(response.revision);
    if cordoned {
        outln!("{scope} is cordoned as of revision {revision}: it keeps serving, but no new clients are routed to it");
    } else {
        outln!("{scope} is uncordoned as of revision {revision}");
    }
    Ok(())
}
