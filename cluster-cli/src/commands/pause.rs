//! `pause` and `resume`: control background replication to a region or a member.

use clap::Args;
use proto::admin::PauseRequest;

use super::members::Scope;
use crate::output::{outln, units};
use crate::{Client, Endpoints, Failure, WRITE};

#[derive(Args, Clone, Debug)]
#[command(after_help = "A paused member still fetches the blobs that a client is waiting for.")]
pub(crate) struct Pause {
    #[command(flatten)]
    scope: Scope,
    #[command(flatten)]
    endpoints: Endpoints,
}

pub(crate) async fn set_paused(Pause { scope, endpoints }: Pause, paused: bool) -> Result<(), Failure> {
    let (region, member) = scope.to_wire();
    let request = PauseRequest { region, member, paused };
    let response = endpoints.call(WRITE, &request, Client::pause).await?;
    let revision = units::thousands(response.revision);
    if paused {
        outln!("replication to {scope} paused at revision {revision}; blobs that clients wait for are still fetched");
    } else {
        outln!("replication to {scope} resumed at revision {revision}");
    }
    Ok(())
}
