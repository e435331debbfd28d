//! `transfer-leader`: moves Raft leadership to another node.

use clap::Args;
use proto::admin::TransferLeaderRequest;

use crate::client::wire::optional_node_id;
use crate::client::{Client, Endpoints, WRITE};
use crate::failure::Failure;
use crate::output::{errln, outln};

#[derive(Args, Clone, Debug)]
pub(crate) struct TransferLeader {
    /// Region name or node id of the new leader, to which leadership is then pinned. Default: the most up-to-date
    /// voter, without a pin
    #[arg(value_name = "REGION")]
    to: Option<String>,
    #[command(flatten)]
    endpoints: Endpoints,
}

pub(crate) async fn transfer(TransferLeader { to, endpoints }: TransferLeader) -> Result<(), Failure> {
    let request = TransferLeaderRequest { to: to.unwrap_or_default() };
    let response = endpoints.call(WRITE, &request, Client::transfer_leader).await?;
    match optional_node_id(response.leader) {
        Some(node) => {
            // The transfer has succeeded even if the region's name is unavailable.
            let cluster = endpoints.quiet().cluster().await.ok();
            let region = cluster.and_then(|cluster| Some(format!(" in {}", cluster.region_of(node)?.name)));
            outln!("leadership transferred to node {node}{}", region.unwrap_or_default());
        }
        None => outln!("leadership transfer started; run `cluster-cli status --verbose` to see the new leader"),
    }
    if response.pinned {
        outln!("leadership is pinned there; run `cluster-cli leader auto` to let it follow writes again");
    } else if !response.pin_error.is_empty() {
        errln!("warning: leadership is not pinned and may move again: {}", response.pin_error);
    }
    Ok(())
}
