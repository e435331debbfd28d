//! For which client's request a task works: said in errors, in log lines and to the peers that are asked.
//!
//! It is no span of `tracing`: those have their fields written down when they begin, and few requests ever log a line.

use std::future::Future;
use std::sync::Arc;

use domain::CorrelationId;
use tokio_util::either::Either;

use crate::random;

/// What a request asks, for those who log a line on its behalf.
pub trait About: Send + Sync {
    /// Its method.
    fn method(&self) -> &str;
    /// Its path, without what is secret.
    fn path(&self) -> String;
}

/// A request that is worked for.
#[derive(Clone)]
pub struct Request {
    /// By which it is found again.
    pub id: CorrelationId,
    /// None where another node passed it on.
    pub about: Option<Arc<dyn About>>,
}

impl From<CorrelationId> for Request {
    fn from(id: CorrelationId) -> Self {
        Request { id, about: None }
    }
}

tokio::task_local! {
    static CURRENT: Request;
}

/// The id of the request that runs; none outside of one.
pub fn current() -> Option<CorrelationId> {
    CURRENT.try_with(|request| request.id.clone()).ok()
}

/// The request that runs; none outside of one.
pub fn request() -> Option<Request> {
    CURRENT.try_with(Clone::clone).ok()
}

/// A new id.
pub fn new_id() -> CorrelationId {
    CorrelationId::from_random(random::bytes())
}

/// Works for a request.
pub fn scope<F: Future>(request: impl Into<Request>, work: F) -> impl Future<Output = F::Output> {
    CURRENT.scope(request.into(), work)
}

/// Takes the request along to where the work is done: in a task of its own, or while the body of an answer is read, when the
/// request that gave it has ended.
pub fn carry<F: Future>(work: F) -> impl Future<Output = F::Output> {
    match request() {
        Some(request) => Either::Left(CURRENT.scope(request, work)),
        None => Either::Right(work),
    }
}
