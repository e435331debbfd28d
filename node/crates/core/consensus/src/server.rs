//! The gRPC services that this crate provides to peers.

mod join;
mod metadata;
mod release_check;
mod snapshot;

use domain::limits;
use proto::raft::metadata_server::MetadataServer;
use tonic::service::RoutesBuilder;
use tonic::service::interceptor::InterceptedService;
use tonic::{Request, Status};

use crate::network::join_protocol::JoinServer;
use crate::network::peers::{CLUSTER_HEADER, header};
use crate::propose::Proposer;
use crate::raft_node::RaftNode;
use crate::read::Reader;

/// Registers the services on the peer listener.
pub(crate) fn add_services(routes: &mut RoutesBuilder, proposer: &Proposer, reader: &Reader) {
    let service = Service { raft_node: proposer.raft_node.clone(), proposer: proposer.clone(), reader: reader.clone() };
    let metadata = MetadataServer::new(service.clone())
        .max_decoding_message_size(limits::PEER_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(limits::PEER_MESSAGE_BYTES_MAX);
    let identity = &service.raft_node.identity;
    let expected = header(identity.cluster, service.raft_node.incarnation, identity.node);
    let check = move |request: Request<()>| -> Result<Request<()>, Status> {
        if request.metadata().get(CLUSTER_HEADER) == Some(&expected) {
            Ok(request)
        } else {
            Err(Status::failed_precondition("the request is addressed to a different cluster, incarnation or node"))
        }
    };
    routes.add_service(InterceptedService::new(metadata, check));
    routes.add_service(JoinServer::new(service));
}

#[derive(Clone)]
struct Service {
    raft_node: RaftNode,
    proposer: Proposer,
    reader: Reader,
}

fn outdated() -> Status {
    Status::unavailable("this node's state is outdated")
}
