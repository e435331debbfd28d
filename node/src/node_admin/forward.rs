//! Forwards a diagnostic request to another member, for operators who can reach only this node.

use std::time::Duration;

use admin::{Error, ErrorKind};
use consensus::ChannelClass;
use domain::NodeId;
use tonic::Status;

use crate::peer_probe::{Client, call};
use crate::server::Server;

const HINT: &str = "check the node with `cluster-cli status --verbose`";

/// Returns `None` if `node` is this node, or 0.
pub(super) fn client_for(server: &Server, node: u64) -> Result<Option<Client>, Error> {
    if is_local(server, node) {
        return Ok(None);
    }
    let channel = server.phase.get().require_services()?.metadata.channel(NodeId(node), ChannelClass::Forward);
    let channel = channel.ok_or_else(|| Error::invalid(format!("node {node} is not a member"), HINT))?;
    Ok(Some(Client::forwarding(channel)))
}

/// Refuses a second hop. Without mTLS, a wrong peer address could otherwise make a request circle forever.
pub(crate) fn check_hops(server: &Server, node: u64, is_forwarded: bool) -> Result<(), Error> {
    if is_forwarded && !is_local(server, node) {
        return Err(Error::new(ErrorKind::Unavailable, "a different node is listening at its address", HINT));
    }
    Ok(())
}

fn is_local(server: &Server, node: u64) -> bool {
    node == 0 || server.phase.get().services().is_some_and(|services| services.metadata.identity().node.0 == node)
}

pub(super) async fn response<T>(
    timeout: Duration,
    request: impl Future<Output = Result<T, Status>>,
) -> Result<T, Error> {
    call(timeout, request).await.map_err(|error| Error::new(ErrorKind::Unavailable, error, HINT))
}
