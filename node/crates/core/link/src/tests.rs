//! Tests of whole links, without sockets and without real time.

mod bodies;
mod decisions;
mod network;
