//! Passes a download on to a node that the caller cannot reach. The detour node stores nothing.

use domain::NodeId;
use http::{HeaderMap, Request, Response};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service as _;

use crate::transfer::{DETOUR_TO, Transfer};

/// Names the node for which a detour node is calling.
const DETOUR_FOR: &str = "longshore-relayed-for";

/// Removes and returns the node to which a request is to be passed on.
pub(crate) fn take_target(headers: &mut HeaderMap) -> Option<NodeId> {
    headers.remove(DETOUR_TO)?.to_str().ok()?.parse().ok().map(NodeId)
}

/// The node that receives the response after the caller, if the caller is a detour node. Residency applies to both.
pub fn detour_origin<T>(request: &tonic::Request<T>) -> Option<NodeId> {
    request.metadata().get(DETOUR_FOR)?.to_str().ok()?.parse().ok().map(NodeId)
}

pub(crate) async fn forward(transfer: Option<Transfer>, caller: NodeId, mut request: Request<Body>) -> Response<Body> {
    let Some(mut transfer) = transfer else {
        return Status::unavailable("the detour node does not know the node").into_http();
    };
    request.headers_mut().insert(DETOUR_FOR, caller.0.into());
    let call = async move {
        std::future::poll_fn(|context| transfer.poll_ready(context)).await?;
        transfer.call(request).await
    };
    call.await.unwrap_or_else(|_| Status::unavailable("the detour node cannot reach the node").into_http())
}
