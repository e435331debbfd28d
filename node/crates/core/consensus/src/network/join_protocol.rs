//! Descriptive names for the join service and its messages. The protobuf names stay for compatibility.

pub(crate) use proto::raft::birth_client::BirthClient as JoinClient;
pub(crate) use proto::raft::birth_server::{Birth as JoinService, BirthServer as JoinServer};
pub(crate) use proto::raft::{
    Handed as IssuedCredentials, MintReply as AdmitReply, MintRequest as AdmitRequest,
    StandingReply as NodeStatusReply, StandingRequest as NodeStatusRequest,
};
