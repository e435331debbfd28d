//! End-to-end tests against real node processes. They share one test binary, so that tests that mostly wait run
//! concurrently.

mod access;
mod lifecycle;
mod management;
mod manual;
mod observability;
mod raft;
mod regions;
mod registry;
mod remotes;
mod security;
mod storage;
