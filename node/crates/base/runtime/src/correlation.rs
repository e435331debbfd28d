//! Tracks which client request a task is serving, so that errors, logs and peer calls can carry its id.
//!
//! This uses a task-local instead of a `tracing` span. A span formats its fields when it is created, and most requests
//! never log.

use std::sync::Arc;

use domain::CorrelationId;
use tokio_util::either::Either;

use crate::{random, trace};

/// Request details that are only computed when a line is logged.
pub trait RequestDetails: Send + Sync {
    fn method(&self) -> &str;
    /// The path, with secrets removed.
    fn path(&self) -> String;
}

/// The request that the current task is serving.
#[derive(Clone)]
pub struct Request {
    pub id: CorrelationId,
    /// None if another node forwarded the request.
    pub details: Option<Arc<dyn RequestDetails>>,
}

impl From<CorrelationId> for Request {
    fn from(id: CorrelationId) -> Self {
        Request { id, details: None }
    }
}

tokio::task_local! {
    static CURRENT: Request;
}

/// The current request's id, or None outside a request.
pub fn current() -> Option<CorrelationId> {
    CURRENT.try_with(|request| request.id.clone()).ok()
}

/// The current request, or None outside a request.
pub fn request() -> Option<Request> {
    CURRENT.try_with(Clone::clone).ok()
}

pub fn new_id() -> CorrelationId {
    CorrelationId::from_random(random::bytes())
}

/// Runs `work` with `request` as the current request.
pub fn scope<F: Future>(request: impl Into<Request>, work: F) -> impl Future<Output = F::Output> {
    CURRENT.scope(request.into(), work)
}

/// Attaches the current request and span to a future that runs elsewhere: in another task, or in a response body after
/// the handler has returned.
pub fn propagate<F: Future>(work: F) -> impl Future<Output = F::Output> {
    let work = trace::scope(trace::current(), work);
    match request() {
        Some(request) => Either::Left(CURRENT.scope(request, work)),
        None => Either::Right(work),
    }
}
