//! Waits until every name server serves a zone change. The CA may query any of them, and does not retry.

use std::time::Duration;

use admin::phase::Services;
use consensus::ChannelClass;
use domain::{NodeId, Revision};
use futures_util::future::join_all;
use proto::admin::LookAroundRequest;
use proto::admin::admin_client::AdminClient;
use runtime::clock;
use state::view;

use crate::dns::DnsServer;

/// After this time the order proceeds anyway, and the CA may happen to query another server. One dead or stuck region
/// must not let the certificate of all regions expire.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(30);
const RPC_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

fn name_servers(services: &Services) -> Result<Vec<NodeId>, view::Error> {
    let (view, mut servers) = (services.metadata.local_view()?, Vec::new());
    for node in view.nodes()?.into_iter().filter(|node| !node.removed) {
        servers.extend((!view.dns_region(node.region)?.servers.is_empty()).then_some(node.id));
    }
    Ok(servers)
}

/// The revision of the zone that a node serves. `None` if the node is unreachable.
async fn served_revision(services: &Services, dns_server: &DnsServer, node: NodeId) -> Option<Revision> {
    if node == services.metadata.identity().node {
        return Some(dns_server.revision());
    }
    let mut client = AdminClient::new(services.metadata.channel(node, ChannelClass::Forward)?);
    let response = tokio::time::timeout(RPC_TIMEOUT, client.look_around(LookAroundRequest::default())).await;
    Some(Revision(response.ok()?.ok()?.into_inner().revision))
}

/// Waits until every name server has reached `revision`, or until the timeout.
pub(super) async fn wait_for_propagation(
    services: &Services,
    dns_server: &DnsServer,
    revision: Revision,
) -> Result<(), String> {
    let (servers, deadline) =
        (name_servers(services).map_err(|error| error.to_string())?, clock::now() + PROPAGATION_TIMEOUT);
    if servers.is_empty() {
        return Err("no node serves DNS: set dns.listen in the node configurations".to_owned());
    }
    let wait_for_node = |node| async move {
        while served_revision(services, dns_server, node).await < Some(revision) && clock::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    join_all(servers.into_iter().map(wait_for_node)).await;
    Ok(())
}
