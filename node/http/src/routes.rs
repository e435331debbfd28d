//! The type-erased request handler that a listener serves.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use futures_util::future::BoxFuture;
use http::{Request, Response};
use tower::Service as _;

/// Handles every request of a listener. Cheap to clone.
///
/// The registry routes by hand. An axum router allocates and copies for each request, which is a large part of the cost
/// of a manifest pull.
#[derive(Clone)]
pub struct Routes(Arc<dyn Fn(Request<Body>) -> BoxFuture<'static, Response<Body>> + Send + Sync>);

impl Routes {
    pub fn new<A>(handler: impl Fn(Request<Body>) -> A + Send + Sync + 'static) -> Self
    where
        A: Future<Output = Response<Body>> + Send + 'static,
    {
        Routes(Arc::new(move |request| Box::pin(handler(request))))
    }

    pub fn handle(&self, request: Request<Body>) -> BoxFuture<'static, Response<Body>> {
        (self.0)(request)
    }
}

impl From<Router> for Routes {
    fn from(router: Router) -> Self {
        Routes::new(move |request| {
            let mut router = router.clone();
            async move { router.call(request).await.unwrap_or_else(|never| match never {}) }
        })
    }
}
