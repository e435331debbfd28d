//! The peer listener, which serves gRPC to other nodes and to `cluster-cli`.

pub(crate) mod auth;
pub(crate) mod connections;
pub(crate) mod detour;
mod errors;
mod roles;
mod routes;
mod service;

pub(crate) use routes::admin_routes;
