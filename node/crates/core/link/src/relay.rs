//! Passes a download on to a node that the caller cannot reach. The relay stores nothing.

use domain::NodeId;
use http::{HeaderMap, Request, Response};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service as _;

use crate::transfer::{RELAY_TO, Transfer};

/// Names the node for which a relay is calling.
const RELAYED_FOR: &str = "longshore-relayed-for";

/// Removes and returns the node to which a request is to be relayed.
pub(crate) fn take_target(headers: &mut HeaderMap) -> Option<NodeId> {
    headers.remove(RELAY_TO)?.to_str().ok()?.parse().ok().map(NodeId)
}

/// The node that receives the response after the caller, if the caller is a relay. Residency applies to both.
pub fn relayed_for<T>(request: &tonic::Request<T>) -> Option<NodeId> {
    request.metadata().get(RELAYED_FOR)?.to_str().ok()?.parse().ok().map(NodeId)
}

pub(crate) async fn forward(transfer: Option<Transfer>, caller: NodeId, mut request: Request<Body>) -> Response<Body> {
    let Some(mut transfer) = transfer else {
        return Status::unavailable("the relay does not know the node").into_http();
    };
    request.headers_mut().insert(RELAYED_FOR, caller.0.into());
    let call = async move {
        std::future::poll_fn(|context| transfer.poll_ready(context)).await?;
        transfer.call(request).await
    };
    call.await.unwrap_or_else(|_| Status::unavailable("the relay cannot reach the node").into_http())
}
