//! Authorizes each request on the peer listener against the current replicated state.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use consensus::{CallerIdentity, ReadError, WatchTopic};
use domain::Role;
use tls::Caller;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};

use super::connections::{ConnectionInfo, Connections, Transport};
use super::errors::refuse;
use super::roles::{RequiredAccess, is_allowed, needs_current_state, required_access};
use crate::server::Server;

/// Access can end without a state change, so it is also polled: a removed node keeps access until Raft drops it, and a
/// login expires.
const REVOCATION_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The actor recorded in the audit log for local access.
const LOCAL_ACTOR: &str = "local";

pub(crate) fn with_authorization(routes: Router, server: Arc<Server>) -> Router {
    routes.layer(from_fn_with_state(server, authorize_request))
}

async fn authorize_request(State(server): State<Arc<Server>>, mut request: Request, next: Next) -> Response {
    let Some(connection) = request.extensions().get::<ConnectionInfo>().cloned() else {
        return refuse(Code::Internal, "connection info is missing from the request", "").into_http();
    };
    connection.has_sent_request.store(true, Ordering::Relaxed);
    match authorize_when_caught_up(&server, &connection, request.uri().path()).await {
        Ok(identity) => {
            if matches!(identity, CallerIdentity::Node(_) | CallerIdentity::Operator { .. }) {
                connection.is_authenticated.store(true, Ordering::Relaxed);
            }
            request.extensions_mut().insert(connection.caller);
            request.extensions_mut().insert(identity);
            next.run(request).await
        }
        Err(status) => status.into_http(),
    }
}

/// A node that is catching up may not know yet that an operator was added or removed, and would answer from the past.
async fn authorize_when_caught_up(
    server: &Server,
    connection: &ConnectionInfo,
    path: &str,
) -> Result<CallerIdentity, Status> {
    let identity = authorize(server, connection, path);
    let must_wait = needs_current_state(path) && !matches!(identity, Ok(CallerIdentity::Node(_)));
    let Some(services) = server.phase.get().services().filter(|_| must_wait) else { return identity };
    if !services.metadata.is_catching_up() {
        return identity;
    }
    let refusal = |error: ReadError| refuse(Code::Unavailable, error.to_string(), "retry, or use another node");
    services.metadata.finish_catching_up().await.map_err(refusal)?;
    authorize(server, connection, path)
}

/// Identifies the caller, and checks that it may call the method at `path`.
fn authorize(server: &Server, connection: &ConnectionInfo, path: &str) -> Result<CallerIdentity, Status> {
    let required = required_access(path).ok_or_else(|| Status::unimplemented("unknown method"))?;
    if required == RequiredAccess::Anonymous {
        return Ok(CallerIdentity::Unknown);
    }
    let local = CallerIdentity::Operator { name: LOCAL_ACTOR.to_owned(), role: Role::Own };
    let identity = match (connection.transport, server.keys()) {
        (Transport::Socket, _) => return Ok(local),
        (Transport::Tls, _) => match server.phase.get().services() {
            Some(services) => {
                let result = services.metadata.identify(&connection.caller);
                result.map_err(|error| refuse(Code::Unavailable, error.to_string(), "retry"))?
            }
            None => {
                let hint = "wait until it has started, or use the admin socket in its data directory";
                let message = "this node is still starting and cannot authenticate operators yet";
                return Err(refuse(Code::Unavailable, message, hint));
            }
        },
        // Let a repeated local `init` or `join` through, so that the node can report that it is already a member.
        (Transport::Plain { is_local: true }, Some(_)) if required == RequiredAccess::Local => return Ok(local),
        (Transport::Plain { .. }, Some(_)) => {
            let hint = "log in with `cluster-cli login`; a node joins with a token";
            return Err(refuse(Code::Unauthenticated, "this node only accepts TLS connections", hint));
        }
        (Transport::Plain { is_local }, None) => return authorize_plaintext(server, required, is_local, local),
    };
    // Security control: grpc-authorization
    if is_allowed(&identity, required) { Ok(identity) } else { Err(denial(&identity, required)) }
}

/// Authorizes a request to a node without keys. A cluster without mTLS trusts every caller. An unjoined node trusts
/// root and its own user on its machine.
fn authorize_plaintext(
    server: &Server,
    required: RequiredAccess,
    is_local: bool,
    local: CallerIdentity,
) -> Result<CallerIdentity, Status> {
    let is_insecure = server.phase.get().services().is_some() || server.config().peer.insecure;
    let is_admin = matches!(required, RequiredAccess::Local | RequiredAccess::NodeOr(_) | RequiredAccess::Operator(_));
    if is_insecure || (is_local && is_admin) {
        return Ok(local);
    }
    let hint = "run the command on that machine with sudo, and with --node set to its peer address";
    let message = "this node is not in a cluster yet and only accepts local requests from root or its own user";
    Err(refuse(Code::PermissionDenied, message, hint))
}

fn denial(identity: &CallerIdentity, required: RequiredAccess) -> Status {
    let hint = match required {
        RequiredAccess::Operator(role) | RequiredAccess::NodeOr(role) => {
            format!("ask a cluster owner to run `cluster-cli operator invite NAME --role {role}`")
        }
        _ => String::new(),
    };
    match identity {
        CallerIdentity::Operator { name, role } => {
            let message = format!("{name} has the role {role}, which does not permit this operation");
            refuse(Code::PermissionDenied, message, &hint)
        }
        CallerIdentity::Removed(node) => {
            refuse(Code::PermissionDenied, format!("node {node} was removed from the cluster"), "")
        }
        // The caller retries. If it really has joined, this node will know it by then.
        CallerIdentity::UnconfirmedNode(node) => {
            refuse(Code::Unavailable, format!("node {node} is not known here yet; checking with other nodes"), "")
        }
        CallerIdentity::Node(node) => {
            refuse(Code::PermissionDenied, format!("node {node} is not permitted to call this method"), "")
        }
        CallerIdentity::Unknown => {
            refuse(Code::Unauthenticated, "your credentials are unknown to this cluster, expired or revoked", &hint)
        }
    }
}

/// Closes the connections of removed nodes and operators, including their open streams.
pub(crate) async fn close_revoked(server: Arc<Server>, connections: Connections, shutdown: CancellationToken) {
    loop {
        let services = server.phase.get().services();
        // Subscribe before checking, so that no change is missed.
        let mut changes = services.as_ref().map(|services| services.metadata.watch(WatchTopic::Cluster));
        connections.close_unauthenticated();
        if let Some(services) = services.filter(|services| services.metadata.keys().is_some()) {
            let is_revoked = |caller: &Caller| {
                matches!(services.metadata.identify(caller), Ok(CallerIdentity::Removed(_) | CallerIdentity::Unknown))
            };
            let closed = connections.close_revoked(is_revoked);
            if closed > 0 {
                tracing::info!(connections = closed, "closed connections of removed nodes or operators");
            }
        }
        let changed = async {
            match &mut changes {
                Some(changes) => drop(changes.changed().await),
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = changed => {}
            () = tokio::time::sleep(REVOCATION_POLL_INTERVAL) => {}
        }
    }
}
