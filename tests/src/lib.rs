//! The end-to-end test harness. It runs nodes as separate processes, injects faults, and talks to them as a client.
//!
//! Tests never sleep for a fixed time: [`wait::until`] polls a condition up to a deadline. Nodes are black boxes,
//! observed only through their APIs, the CLI, their files and the process table.

pub mod admin;
pub mod api;
pub mod balancer;
pub mod binaries;
pub mod bucket;
pub mod certificate;
pub mod client;
pub mod cluster;
pub mod concurrent;
pub mod config;
pub mod console;
pub mod content;
pub mod environment;
pub mod faketime;
pub mod fuzz;
pub mod heap;
pub mod history;
pub mod image;
pub mod issuer;
pub mod layout;
pub mod leases;
pub mod logs;
pub mod mesh;
pub mod metrics;
pub mod operator;
pub mod peer_caller;
pub mod power;
pub mod process;
pub mod proxy;
pub mod real_clients;
pub mod receiver;
pub mod region;
pub mod registry;
pub mod resolver;
pub mod rollout;
pub mod scale;
pub mod scanning;
pub mod security_controls;
pub mod signing;
pub mod slots;
pub mod source_registry;
pub mod stolen_keys;
pub mod strace;
pub mod tripwire;
pub mod upload;
pub mod volume;
pub mod wait;
