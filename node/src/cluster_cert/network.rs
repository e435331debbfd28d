//! Waits until every name server serves a zone change. The CA may query any of them, and does not retry.

use std::time::Duration;

use admin::Services;
use domain::{NodeId, Revision};
use futures_util::future::join_all;
use proto::admin::LookAroundRequest;
use runtime::clock;
use state::view;

use crate::dns::{DnsServer, query_node};

/// After this time the order proceeds anyway, and the CA may happen to query another server. One dead or stuck node
/// must not let the certificate of all nodes expire.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(30);
const RPC_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

fn name_servers(services: &Services) -> Result<Vec<NodeId>, view::Error> {
    let (view, mut servers) = (services.metadata.local_view()?, Vec::new());
    for node in view.nodes()?.into_iter().filter(|node| !node.removed) {
        servers.extend((!view.dns_member(node.member)?.servers.is_empty()).then_some(node.id));
    }
    Ok(servers)
}

/// The revision of the zone that a node serves. `None` if the node is unreachable.
async fn served_revision(services: &Services, dns: &DnsServer, node: NodeId) -> Option<Revision> {
    if node == services.metadata.identity().node {
        return Some(dns.revision());
    }
    Some(Revision(query_node(services, node, LookAroundRequest::default(), RPC_TIMEOUT).await?.revision))
}

/// Waits until every name server has reached `revision`, or until the timeout.
pub(super) async fn wait_for_zone(services: &Services, dns: &DnsServer, revision: Revision) -> Result<(), String> {
    let servers = name_servers(services).map_err(|error| error.to_string())?;
    let deadline = clock::now() + PROPAGATION_TIMEOUT;
    if servers.is_empty() {
        return Err("no node serves DNS: set dns.listen in the node configurations".to_owned());
    }
    let wait_for_node = |node| async move {
        while served_revision(services, dns, node).await < Some(revision) && clock::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    join_all(servers.into_iter().map(wait_for_node)).await;
    Ok(())
}
