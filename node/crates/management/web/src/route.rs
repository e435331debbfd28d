//! An entry of the route table.

use std::sync::Arc;

use axum::body::Body;
use futures_util::future::BoxFuture;
use http::{Method, Response};

use crate::{Page, PageRequest, Params};

type PageFuture = BoxFuture<'static, Result<Page, api::Error>>;
pub(crate) type PageHandler = Arc<dyn Fn(PageRequest) -> PageFuture + Send + Sync>;
type PublicHandler = Box<dyn Fn(Arc<api::Backend>, api::Request) -> BoxFuture<'static, Response<Body>> + Send + Sync>;

pub(crate) enum Handler {
    Page(PageHandler),
    /// The second argument is the body of a POST.
    Action(Box<dyn Fn(PageRequest, Option<Params>) -> PageFuture + Send + Sync>),
    Public(Method, PublicHandler),
}

pub(crate) struct Route {
    pub(crate) path: &'static str,
    pub(crate) handler: Handler,
}

impl Route {
    /// A page that only reads. Live updates call `handler` again and again.
    pub(crate) fn page<F>(path: &'static str, access: api::Access, handler: fn(PageRequest) -> F) -> Route
    where
        F: Future<Output = Result<Page, api::Error>> + Send + 'static,
    {
        let checked = move |request: PageRequest| -> PageFuture {
            Box::pin(async move {
                access.check(&request.api)?;
                handler(request.with_complete_digests().await?).await
            })
        };
        Route { path, handler: Handler::Page(Arc::new(checked)) }
    }

    /// A route that needs no login and builds its own response.
    pub(crate) fn public<F>(
        method: Method,
        path: &'static str,
        handler: fn(Arc<api::Backend>, api::Request) -> F,
    ) -> Route
    where
        F: Future<Output = Response<Body>> + Send + 'static,
    {
        let handler: PublicHandler = Box::new(move |backend, request| Box::pin(handler(backend, request)));
        Route { path, handler: Handler::Public(method, handler) }
    }

    pub(crate) fn accepts(&self, method: &Method) -> bool {
        let method = if method == Method::HEAD { &Method::GET } else { method };
        match &self.handler {
            Handler::Page(_) => method == Method::GET,
            Handler::Action(_) => method == Method::GET || method == Method::POST,
            Handler::Public(accepted, _) => method == accepted,
        }
    }
}
