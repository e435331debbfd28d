//! A mock of a node whose release is older than 853f3a62.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use boxed::boxed;
use runtime::{TaskKind, Tasks};
use state::{FORMAT_LEVEL_MIN, wire};
use tonic::service::InterceptorLayer;
use tonic::{Request, Response, Status};

use super::{TIMEOUT, active_connections, bind};
use crate::network::join_protocol::{
    AdmitReply, AdmitRequest, JoinServer, JoinService, NodeStatusReply, NodeStatusRequest,
};
use crate::network::peers::CLUSTER_HEADER;

pub(crate) struct OlderPeer {
    calls: Arc<AtomicUsize>,
    tasks: Tasks,
}

impl OlderPeer {
    pub(crate) async fn start(address: SocketAddr) -> Self {
        let listener = bind(&address.to_string()).await;
        let calls = Arc::new(AtomicUsize::new(0));
        let joins = JoinServer::new(OlderJoins { calls: calls.clone() });
        let counter = calls.clone();
        let count = move |request: Request<()>| -> Result<Request<()>, Status> {
            counter.fetch_add(usize::from(request.metadata().contains_key(CLUSTER_HEADER)), Ordering::Relaxed);
            Ok(request)
        };
        let tasks = Tasks::new();
        let stop = tasks.token();
        tasks.spawn(TaskKind::Listener, "older-peer", async move {
            let server = tonic::transport::Server::builder().layer(InterceptorLayer::new(count)).add_service(joins);
            server.serve_with_incoming_shutdown(active_connections(listener), stop.cancelled()).await.unwrap();
        });
        OlderPeer { calls, tasks }
    }

    /// Returns the number of joins and Raft calls that it received.
    pub(crate) async fn stop(self) -> usize {
        self.tasks.cancel();
        assert!(self.tasks.drain(TIMEOUT).await, "the listener should exit");
        self.calls.load(Ordering::Relaxed)
    }
}

struct OlderJoins {
    calls: Arc<AtomicUsize>,
}

#[boxed]
impl JoinService for OlderJoins {
    async fn mint(&self, request: Request<AdmitRequest>) -> Result<Response<AdmitReply>, Status> {
        if wire::decode_proposal(request.into_inner().proposal).unwrap().level() >= FORMAT_LEVEL_MIN {
            return Err(Status::invalid_argument("log field `command` is missing or malformed"));
        }
        self.calls.fetch_add(1, Ordering::Relaxed);
        Err(Status::permission_denied("a real node would have admitted the caller"))
    }

    async fn standing(&self, _: Request<NodeStatusRequest>) -> Result<Response<NodeStatusReply>, Status> {
        Ok(Response::new(NodeStatusReply::default()))
    }
}
