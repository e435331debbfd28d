//! Hooks for deterministic simulation: a replaceable network, a pause inside reads, and injected bugs.
//!
//! Built only with the `simulated` feature, which production builds never enable.

use std::cell::Cell;
use std::sync::Arc;

pub use domain::injected::{Bug, inject};
use futures_util::future::BoxFuture;
use tonic::transport::{Channel, Endpoint};

/// Creates the channel to a peer's endpoint.
#[derive(Clone, derive_more::Debug)]
#[debug("Dial")]
pub struct Dial(pub Arc<dyn Fn(&Endpoint) -> Channel + Send + Sync>);

tokio::task_local! {
    static READ_PAUSE: Cell<Option<BoxFuture<'static, ()>>>;
}

/// Runs `read`. If it finds a valid read lease, it waits for `pause` right after that check.
pub async fn with_read_pause<T>(pause: BoxFuture<'static, ()>, read: impl Future<Output = T>) -> T {
    READ_PAUSE.scope(Cell::new(Some(pause)), read).await
}

pub(crate) async fn pause_leased_read() {
    if let Ok(Some(pause)) = READ_PAUSE.try_with(Cell::take) {
        pause.await;
    }
}
