//! Calls to the admin API of other nodes. This is the only module of the crate that uses gRPC.

use std::error::Error as _;
use std::time::Duration;

use boxed::boxed;
use consensus::ChannelClass;
use domain::{ClusterId, NodeId};
use futures_util::future::join_all;
use proto::admin::{AdminClient, HINT_KEY};
use tonic::transport::Endpoint;
use tonic::{Code, Status};

use crate::error::LEADER_HINT;
use crate::types::{
    ConfirmRestoreRequest, NodeStatusRequest, NodeStatusResponse, ReadPullLogRequest, ReadPullLogResponse,
    ReportPullsRequest, TransferLeaderRequest, TransferLeaderResponse, UnconfirmedStore,
};
use crate::{Error, ErrorKind, Services};

/// Timeout for a status request to another node.
const NODE_TIMEOUT: Duration = Duration::from_secs(1);
/// Longer than a node waits for the scan of its store.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for connecting to a peer address and reading its cluster id.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(5);

/// Also records the result for the availability check. The error is only the cause, and callers word the rest.
pub(crate) async fn fetch_status(services: &Services, node: NodeId) -> Result<NodeStatusResponse, String> {
    let answer = request_status(services, node).await;
    services.availability.observe(node, answer.as_ref().ok());
    answer
}

/// Asks the other nodes for their status now, and returns the answers.
pub(crate) async fn poll_peers(services: &Services) -> Result<Vec<NodeStatusResponse>, Error> {
    let answers = join_all(services.peer_nodes()?.into_iter().map(|node| fetch_status(services, node.id))).await;
    Ok(answers.into_iter().flatten().collect())
}

/// Asks another node for its status, with a deadline.
#[boxed]
pub async fn request_status(services: &Services, node: NodeId) -> Result<NodeStatusResponse, String> {
    request_node_status(&services.metadata, node).await
}

pub(crate) async fn request_node_status(
    metadata: &consensus::Handle,
    node: NodeId,
) -> Result<NodeStatusResponse, String> {
    let Some(channel) = metadata.channel(node, ChannelClass::Forward) else {
        return Err("its address is unknown".to_owned());
    };
    let response =
        tokio::time::timeout(NODE_TIMEOUT, AdminClient::new(channel).node_status(NodeStatusRequest {})).await;
    let response = response.map_err(|_| format!("no response within {} s", NODE_TIMEOUT.as_secs()))?;
    let mut response = response.map_err(|status| root_cause(&status))?;
    response.clock_offset_ms = response.wall_ms.wrapping_sub(runtime::clock::wall_ms()).cast_signed();
    // Another process may have taken over the address.
    if response.node == node.0 { Ok(response) } else { Err("a different node is listening at its address".to_owned()) }
}

/// Confirms a restore at another node.
pub(crate) async fn forward_confirmation(
    services: &Services,
    node: NodeId,
    dry_run: bool,
) -> Result<UnconfirmedStore, String> {
    // A different node at this address would forward the request to itself without end.
    fetch_status(services, node).await?;
    let channel = services.metadata.channel(node, ChannelClass::Forward).ok_or("its address is unknown")?;
    let request = ConfirmRestoreRequest { dry_run, nodes: vec![node.0] };
    match tokio::time::timeout(CONFIRM_TIMEOUT, AdminClient::new(channel).confirm_restore(request)).await {
        Ok(Ok(mut response)) => response.stores.pop().ok_or_else(|| "it is not a member".to_owned()),
        Ok(Err(status)) => Err(root_cause(&status)),
        Err(_) => Err(format!("no response within {} s", CONFIRM_TIMEOUT.as_secs())),
    }
}

/// Asks another node to report its pulls. A node that is down reports none.
pub(crate) async fn request_pull_report(services: &Services, node: NodeId, timeout: Duration) {
    if let Some(channel) = services.metadata.channel(node, ChannelClass::Forward) {
        let _result =
            tokio::time::timeout(timeout, AdminClient::new(channel).report_pulls(ReportPullsRequest {})).await;
    }
}

/// Searches another node's pull log. `None` if its release has none.
pub(crate) async fn read_pull_log(
    services: &Services,
    node: NodeId,
    request: ReadPullLogRequest,
    timeout: Duration,
) -> Result<Option<ReadPullLogResponse>, String> {
    let channel = services.metadata.channel(node, ChannelClass::Forward).ok_or("its address is unknown")?;
    match tokio::time::timeout(timeout, AdminClient::new(channel).read_pull_log(request)).await {
        Ok(Ok(response)) if response.node == node.0 => Ok(Some(response)),
        Ok(Ok(_)) => Err("a different node is listening at its address".to_owned()),
        Ok(Err(status)) if status.code() == Code::Unimplemented => Ok(None),
        Ok(Err(status)) => Err(root_cause(&status)),
        Err(_) => Err(format!("no response within {} s", timeout.as_secs())),
    }
}

/// Queries the cluster id of the node at peer address `member`.
pub(crate) async fn fetch_cluster_id(services: &Services, member: &str) -> Result<ClusterId, Error> {
    let hint = "use the peer address (host:port) of a running member";
    let unreachable = |cause: &str| Error::unavailable(format!("member {member} cannot be reached: {cause}"), hint);
    let endpoint = Endpoint::from_shared(format!("http://{member}"));
    let endpoint =
        endpoint.map_err(|_| Error::invalid(format!("`{member}` is not an address of the form host:port"), hint))?;
    let dialer = services.metadata.keys().map_or_else(tls::PeerDialer::plaintext, |keys| keys.client().dialer(None));
    let channel = endpoint.connect_with_connector(dialer).await;
    let client =
        AdminClient::new(channel.map_err(|error| unreachable(&root_cause(&Status::from_error(error.into()))))?);
    let response = tokio::time::timeout(MEMBER_TIMEOUT, client.node_status(NodeStatusRequest {})).await;
    let response =
        response.map_err(|_| unreachable("timed out"))?.map_err(|status| unreachable(&root_cause(&status)))?;
    let cluster = ClusterId::from_hex(&response.cluster);
    cluster.ok_or_else(|| Error::unavailable(format!("{member} is not in a cluster yet"), hint))
}

pub(crate) async fn forward_transfer(
    services: &Services,
    leader: NodeId,
    to: Option<NodeId>,
) -> Result<TransferLeaderResponse, Error> {
    let unreachable =
        |cause: &str| Error::unavailable(format!("cannot reach the leader, node {leader}: {cause}"), LEADER_HINT);
    let channel = services.metadata.channel(leader, ChannelClass::Forward);
    let channel = channel.ok_or_else(|| unreachable("its address is unknown"))?;
    let request = TransferLeaderRequest { to: to.map_or(String::new(), |node| node.to_string()) };
    let limit = services.metadata.failover_wait() + NODE_TIMEOUT;
    match tokio::time::timeout(limit, AdminClient::forwarding(channel).transfer_leader(request)).await {
        Ok(Ok(response)) => Ok(response),
        Ok(Err(status)) if status.source().is_some() => Err(unreachable(&root_cause(&status))),
        // The leader rejected the request. Keep its message and hint.
        Ok(Err(status)) => Err(transfer_error(&status)),
        Err(_) => Err(unreachable("timed out")),
    }
}

fn transfer_error(status: &Status) -> Error {
    let kind = match status.code() {
        Code::InvalidArgument => ErrorKind::InvalidArgument,
        Code::FailedPrecondition => ErrorKind::FailedPrecondition,
        Code::Unauthenticated => ErrorKind::Unauthenticated,
        Code::PermissionDenied => ErrorKind::PermissionDenied,
        Code::Unavailable => ErrorKind::Unavailable,
        _ => ErrorKind::Internal,
    };
    let hint = status.metadata().get_bin(HINT_KEY).and_then(|hint| hint.to_bytes().ok()).unwrap_or_default();
    Error::new(kind, status.message(), &*String::from_utf8_lossy(&hint))
}

/// Describes the innermost cause of a failed call.
fn root_cause(status: &Status) -> String {
    let mut cause: Option<&(dyn std::error::Error + 'static)> = status.source();
    let mut message = status.message().to_owned();
    while let Some(current) = cause {
        message = match current.downcast_ref::<std::io::Error>().map(std::io::Error::kind) {
            Some(std::io::ErrorKind::ConnectionRefused) => "connection refused".to_owned(),
            Some(std::io::ErrorKind::TimedOut) => "timed out".to_owned(),
            _ => current.to_string(),
        };
        cause = current.source();
    }
    message
}
