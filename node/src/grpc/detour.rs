//! Passes a node's request on to a node that it cannot reach. Downloads of blobs take their detour in the `link` crate.

use std::sync::Arc;

use admin::Services;
use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use consensus::{CallerIdentity, ChannelClass, PeerChannels};
use domain::NodeId;
use tonic::Status;
use tower::ServiceExt as _;

use super::roles::SESSIONS;
use crate::server::Server;

/// Authorization must come first.
pub(crate) fn with_detour(routes: Router, server: Arc<Server>) -> Router {
    routes.layer(from_fn_with_state(server, async |State(server): State<Arc<Server>>, request: Request, next: Next| {
        match request.uri().host().and_then(PeerChannels::detour_target) {
            Some(target) => detour(&server, target, request).await.unwrap_or_else(Status::into_http),
            None => next.run(request).await,
        }
    }))
}

/// The caller sets the deadline.
async fn detour(server: &Server, target: NodeId, request: Request) -> Result<Response, Status> {
    let caller = if let Some(CallerIdentity::Node(node)) = request.extensions().get() { Some(*node) } else { None };
    // The target sees this node as the caller, so anyone else would gain its rights.
    if caller.is_none() && server.keys().is_some() {
        return Err(Status::permission_denied("only nodes may use a detour"));
    }
    let unreachable = || Status::unavailable(format!("the detour node cannot reach node {target}"));
    let services = server.phase.get().services().ok_or_else(unreachable)?;
    if request.uri().path().starts_with(SESSIONS) && may_see_uploads(&services, caller, target) != Some(true) {
        return Err(Status::unavailable("the link is broken, and strict residency allows no other route"));
    }
    // One hop at most, so that no request can travel in a circle.
    let peers = &services.metadata.peers;
    let channel = peers.channel(target, ChannelClass::Forward).filter(|_| peers.detours(target).is_empty());
    let response = channel.ok_or_else(unreachable)?.oneshot(request.map(tonic::body::Body::new)).await;
    Ok(response.map_err(|_| unreachable())?.map(axum::body::Body::new))
}

/// The repository of a forwarded upload is unknown here. So this region must be permitted wherever both ends are.
fn may_see_uploads(services: &Services, caller: Option<NodeId>, target: NodeId) -> Option<bool> {
    let view = services.metadata.local_view().ok()?;
    let region_of = |node| view.region_of(view.node(node).ok()??.member).ok();
    let ends = [region_of(target)?, region_of(caller.unwrap_or(target))?];
    let zones = services.metadata.zones().ok()?;
    Some(!zones.excluding(services.metadata.region()).any(|zone| ends.iter().all(|region| zone.permits(*region))))
}
