//! `transfer-leader`: moves Raft leadership to another node.

use clap::Args;
use domain::MemberName;
use health::cluster::describe_member;
use proto::admin::TransferLeaderRequest;

use super::members::{find_member, find_region};
use crate::client::wire::optional_node_id;
use crate::cluster::Cluster;
use crate::output::outln;
use crate::value_parsers::member_name;
use crate::{Client, Endpoints, Failure, WRITE};

#[derive(Args, Clone, Debug)]
pub(crate) struct TransferLeader {
    /// Region, member or node id of the new leader. Leadership is then pinned to its region. Default: the most
    /// up-to-date voter, without a pin
    #[arg(value_name = "REGION")]
    to: Option<String>,
    /// Transfer to this member of the region. Default: the region's most up-to-date voter
    #[arg(long, value_name = "NAME", value_parser = member_name, requires = "to")]
    member: Option<MemberName>,
    #[command(flatten)]
    endpoints: Endpoints,
}

pub(crate) async fn transfer(TransferLeader { to, member, endpoints }: TransferLeader) -> Result<(), Failure> {
    let mut request = TransferLeaderRequest { to: to.unwrap_or_default() };
    if let Some(member) = member {
        // The name alone could also be that of the region.
        request.to = find_node(&endpoints.cluster().await?, &request.to, member.as_str())?.to_string();
    }
    let response = endpoints.call(WRITE, &request, Client::transfer_leader).await?;
    match optional_node_id(response.leader) {
        Some(node) => {
            // The transfer has succeeded even if the region's name is unavailable.
            let cluster = endpoints.quiet().cluster().await.ok();
            let place = cluster.and_then(|cluster| {
                Some(format!(" in {}", describe_member(&cluster.region_of(node)?.name, &cluster.member_of(node)?.name)))
            });
            outln!("leadership transferred to node {node}{}", place.unwrap_or_default());
        }
        None => outln!("leadership transfer started; run `cluster-cli status --verbose` to see the new leader"),
    }
    if response.pinned {
        outln!("leadership is pinned there; run `cluster-cli leader auto` to let it follow writes again");
    } else if !response.pin_error.is_empty() {
        let message = format!("leadership is not pinned and may move again: {}", response.pin_error);
        return Err(Failure::unavailable(message, "run this command again"));
    }
    Ok(())
}

fn find_node(cluster: &Cluster, region: &str, member: &str) -> Result<u64, Failure> {
    let entry = find_member(find_region(cluster, region)?, member)?;
    let no_node = || Failure::refused(format!("{member} has no node, so it cannot lead"), "choose another member");
    entry.member.map(|member| member.node).ok_or_else(no_node)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::tests::cluster_with_siblings;
    use crate::failure::Exit;

    #[test]
    fn member_must_belong_to_the_named_region() {
        let cluster = cluster_with_siblings();
        assert_eq!(find_node(&cluster, "paris", "paris-2"), Ok(4));
        assert_eq!(find_node(&cluster, "tokyo", "paris-2").unwrap_err().exit, Exit::Usage);
    }
}
