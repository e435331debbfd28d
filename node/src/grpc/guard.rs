//! Each request at the peer door is judged by who asks, as the state knows them at that moment.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use consensus::{Watched, Who};
use domain::Role;
use tls::Caller;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status};

use super::connections::{Connections, Link, Way};
use super::refusal::refuse;
use super::roles::{Needs, may, needs};
use crate::assemble::House;

/// How often it is looked whether somebody with an open connection is out, also where no row says so: a node that was taken out counts until
/// Raft has let go of it, and a login ends with its time.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// Name of whoever runs the node, as the history of the cluster has it.
const NEAR: &str = "local";

/// Lets through what its sender may ask for.
pub(crate) fn guarded(routes: Router, house: Arc<House>) -> Router {
    routes.layer(from_fn_with_state(house, judge))
}

async fn judge(State(house): State<Arc<House>>, mut request: Request, next: Next) -> Response {
    let Some(link) = request.extensions().get::<Link>().cloned() else {
        return refuse(Code::Internal, "the connection is not known", "").into_http();
    };
    link.has_asked.store(true, Ordering::Relaxed);
    match who(&house, &link, request.uri().path()) {
        Ok(who) => {
            if !matches!(who, Who::Stranger | Who::Removed(_) | Who::NewNode(_)) {
                link.was_known.store(true, Ordering::Relaxed);
            }
            request.extensions_mut().insert(link.caller);
            request.extensions_mut().insert(who);
            next.run(request).await
        }
        Err(refused) => refused.into_http(),
    }
}

/// Who asks, if they may ask for that.
fn who(house: &House, link: &Link, path: &str) -> Result<Who, Status> {
    let needs = needs(path).ok_or_else(|| Status::unimplemented("there is no such method here"))?;
    let local = Who::Operator { name: NEAR.to_owned(), role: Role::Own };
    let who = match (link.way, house.keys()) {
        (Way::Socket, _) => return Ok(local),
        (Way::Encrypted, _) => match house.phase().get().rooms() {
            Some(rooms) => {
                let known = rooms.metadata.who(&link.caller);
                known.map_err(|error| refuse(Code::Unavailable, error.to_string(), "run it again"))?
            }
            None => {
                let next = "wait until it has started, or ask through the socket in its data directory";
                return Err(refuse(Code::Unavailable, "this node starts, and does not know its operators yet", next));
            }
        },
        // It says what it is already.
        (Way::Plain { is_near: true }, Some(_)) if needs == Needs::Near => return Ok(local),
        (Way::Plain { .. }, Some(_)) => {
            let next = "log in with `cluster-cli login`; a node joins with a token";
            return Err(refuse(Code::Unauthenticated, "this node answers encrypted connections alone", next));
        }
        (Way::Plain { is_near }, None) => return plain(house, needs, is_near, local),
    };
    if may(&who, needs) { Ok(who) } else { Err(refused(&who, needs)) }
}

/// A node without keys: of a cluster without certificates, which trusts everybody who reaches it, or of none yet.
fn plain(house: &House, needs: Needs, is_near: bool, local: Who) -> Result<Who, Status> {
    let is_free = house.phase().get().rooms().is_some() || house.config().peer.insecure;
    if is_free || (is_near && matches!(needs, Needs::Near | Needs::NodeOr(_) | Needs::Operator(_))) {
        return Ok(local);
    }
    let next = "run the command on that machine, with --node and the address of its own peer door";
    let what = "this node belongs to no cluster yet, and obeys its own machine alone";
    Err(refuse(Code::PermissionDenied, what, next))
}

fn refused(who: &Who, needs: Needs) -> Status {
    let next = match needs {
        Needs::Operator(role) | Needs::NodeOr(role) => {
            format!("ask somebody who owns the cluster for `cluster-cli operator invite NAME --role {role}`")
        }
        _ => String::new(),
    };
    match who {
        Who::Operator { name, role } => {
            refuse(Code::PermissionDenied, format!("{name} has the role {role} and may not do that"), &next)
        }
        Who::Removed(node) => refuse(Code::PermissionDenied, format!("node {node} was taken out of the cluster"), ""),
        // It comes again, and is known by then if it has joined.
        Who::NewNode(node) => {
            refuse(Code::Unavailable, format!("this node does not know node {node} yet, and asks the others"), "")
        }
        Who::Node(node) => refuse(Code::PermissionDenied, format!("node {node} may not ask for that"), ""),
        Who::Stranger => refuse(Code::Unauthenticated, "this cluster does not know you, or knows you no longer", &next),
    }
}

/// Closes the connections of nodes and operators that were taken out, with the streams on them.
pub(crate) async fn end_those_out(house: Arc<House>, connections: Connections, ended: CancellationToken) {
    loop {
        let rooms = house.phase().get().rooms();
        // Before anybody is judged: no change falls in between.
        let mut changes = rooms.as_ref().map(|rooms| rooms.metadata.watch(Watched::Cluster));
        connections.end_strangers();
        if let Some(rooms) = rooms.filter(|rooms| rooms.metadata.keys().is_some()) {
            let is_out = |caller: &Caller| matches!(rooms.metadata.who(caller), Ok(Who::Removed(_) | Who::Stranger));
            let ended = connections.end(is_out);
            if ended > 0 {
                tracing::info!(connections = ended, "connections of those who are out were closed");
            }
        }
        let changed = async {
            match &mut changes {
                Some(changes) => drop(changes.changed().await),
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = ended.cancelled() => return,
            () = changed => {}
            () = tokio::time::sleep(LOOK_EVERY) => {}
        }
    }
}
