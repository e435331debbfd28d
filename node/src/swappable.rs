//! A shared value that can be replaced at runtime. Listeners use it to change their routes when the node becomes a
//! member.

use std::sync::Arc;
use std::task::{Context, Poll};

use axum::Router;
use axum::body::Body;
use http::{Request, Response};
use parking_lot::RwLock;
use tower::Service;

/// Cheap to clone. All clones see the same value.
#[derive(Clone)]
pub struct Swappable<T>(Arc<RwLock<T>>);

impl<T: Clone> Swappable<T> {
    pub fn new(first: T) -> Self {
        Swappable(Arc::new(RwLock::new(first)))
    }

    pub fn set(&self, next: T) {
        *self.0.write() = next;
    }

    pub fn get(&self) -> T {
        self.0.read().clone()
    }
}

impl Service<Request<Body>> for Swappable<Router> {
    type Response = Response<Body>;
    type Error = !;
    type Future = <Router as Service<Request<Body>>>::Future;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        self.get().call(request)
    }
}

#[cfg(test)]
mod tests {
    use axum::routing::get;
    use http::StatusCode;

    use super::*;

    async fn status(router: &mut Router, path: &str) -> StatusCode {
        let request = Request::builder().uri(path).body(Body::empty()).unwrap();
        router.call(request).await.unwrap().status()
    }

    #[tokio::test]
    async fn router_uses_swapped_routes() {
        let routes = Swappable::new(Router::new().route("/a", get(async || "a")));
        let mut router = Router::new().fallback_service(routes.clone());
        assert_eq!(status(&mut router, "/a").await, StatusCode::OK);
        assert_eq!(status(&mut router, "/b").await, StatusCode::NOT_FOUND);
        routes.set(Router::new().route("/b", get(async || "b")));
        assert_eq!(status(&mut router, "/a").await, StatusCode::NOT_FOUND);
        assert_eq!(status(&mut router, "/b").await, StatusCode::OK);
    }
}
