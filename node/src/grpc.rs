//! The peer listener, which serves gRPC to other nodes and to `cluster-cli`.

pub(crate) mod auth;
pub(crate) mod connections;
mod errors;
mod roles;
mod service;

pub use service::AdminService;
