//! Hooks for deterministic simulation: a replaceable network, and injected bugs that the simulation must detect.
//!
//! Built only with the `simulated` feature, which production builds never enable.

use std::fmt;
use std::sync::Arc;

pub use domain::injected::{Bug, inject};
use tonic::transport::{Channel, Endpoint};

/// Creates the channel to a peer's endpoint.
#[derive(Clone)]
pub struct Dial(pub Arc<dyn Fn(&Endpoint) -> Channel + Send + Sync>);

impl fmt::Debug for Dial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Dial")
    }
}
