//! Finds the handler for a request, and applies the checks that all routes share.

use std::sync::Arc;

use api::ErrorKind;
use axum::body::Body;
use boxed::boxed;
use http::{HeaderValue, Method, Response, header};
use itertools::Itertools;
use maud::html;

use crate::live::{LivePage, LiveViews};
use crate::request::PageTarget;
use crate::route::Handler;
use crate::{Page, Params, Route, assets, error_page, layout, response, short_link, ui};

const LIVE_PATH: &str = "/console/live";
const URL_BYTES_MAX: usize = 4096;

fn routes() -> Vec<Route> {
    let areas = [
        crate::repositories::routes(),
        crate::administration::routes(),
        crate::namespace::routes(),
        crate::deployed::routes(),
        crate::pulls::routes(),
        crate::login::routes(),
        crate::regions::routes(),
        short_link::routes(),
    ];
    areas.into_iter().flatten().collect()
}

/// The web console of one node.
pub struct Console {
    backend: Arc<api::Backend>,
    routes: Vec<Route>,
    live_views: Arc<LiveViews>,
}

impl Console {
    pub fn new(backend: Arc<api::Backend>) -> Console {
        Console { backend, routes: routes(), live_views: Arc::new(LiveViews::new()) }
    }

    /// Answers a request for `/`, for `/console` or a path below it, or for a short link.
    #[boxed]
    pub async fn serve(&self, request: api::Request) -> Response<Body> {
        let (uri, is_https) = (request.parts.uri.clone(), request.origin.starts_with("https://"));
        let mut response = match self.dispatch(request).await {
            Ok(response) => response,
            Err(error) if error.kind == ErrorKind::Unauthenticated && uri.path() != LIVE_PATH => {
                response::redirect(&layout::login_url(path_and_query(&uri)))
            }
            Err(error) => refusal(&error),
        };
        response::add_security_headers(&mut response, is_https);
        response
    }

    async fn dispatch(&self, request: api::Request) -> Result<Response<Body>, api::Error> {
        request.check_same_origin()?;
        let (method, uri) = (&request.parts.method, &request.parts.uri);
        let path = uri.path();
        if method == Method::GET || method == Method::HEAD {
            if let Some(asset) = assets::serve(uri) {
                return Ok(asset);
            } else if path == LIVE_PATH {
                return self.stream(&request);
            } else if path == "/" {
                return Ok(response::redirect("/console"));
            } else if path == "/console" && request.viewer.as_ref().is_ok_and(lands_on_repositories) {
                return Ok(response::redirect("/console/repositories"));
            } else if let Some(url) = short_link::target(path) {
                return Ok(response::redirect(&url));
            } else if path.trim_end_matches('/') == "/console/admin" {
                return Ok(response::redirect("/console/admin/policies"));
            } else if let Some(page) = path.strip_suffix('/').filter(|page| self.find(method, page).is_some()) {
                check_length(path_and_query(uri))?;
                return Ok(response::redirect(&path_and_query(uri).replacen(path, page, 1)));
            }
        }
        let handler = self.find(method, path);
        if let Some(Handler::Public(_, handler)) = handler {
            return Ok(handler(Arc::clone(&self.backend), request).await);
        }
        if handler.is_none() && self.routes.iter().any(|route| route.path == path) {
            return Ok(self.method_not_allowed(path));
        }
        let page_request = self.target(&request, path_and_query(uri))?.open()?;
        let recover = |error| error_page::recover(&page_request, error);
        let page = match handler {
            Some(Handler::Page(handler)) => handler(page_request.clone()).await.or_else(recover),
            Some(Handler::Action(handler)) => {
                let posted = (method == Method::POST).then(|| Params::parse(&request.body));
                handler(page_request.clone(), posted).await.or_else(recover).map(Page::without_updates)
            }
            _ => Ok(error_page::page(unknown_page()).without_updates()),
        }?;
        Ok(response::html(page.status, layout::document(&page_request, &page)))
    }

    fn find(&self, method: &Method, path: &str) -> Option<&Handler> {
        self.routes.iter().find(|route| route.path == path && route.accepts(method)).map(|route| &route.handler)
    }

    fn target(&self, request: &api::Request, url: &str) -> Result<PageTarget, api::Error> {
        check_length(url)?;
        Ok(PageTarget {
            backend: Arc::clone(&self.backend),
            viewer: request.viewer.clone()?,
            address: request.address.clone(),
            origin: request.origin.clone(),
            url: url.to_owned(),
        })
    }

    fn stream(&self, request: &api::Request) -> Result<Response<Body>, api::Error> {
        let params = Params::parse(request.parts.uri.query().unwrap_or_default().as_bytes());
        let target = self.target(request, params.get("page"))?;
        let handler = match self.find(&Method::GET, &target.open()?.path) {
            Some(Handler::Page(handler)) => Some(Arc::clone(handler)),
            _ if target.url.is_empty() => None,
            _ => return Err(unknown_page()),
        };
        Ok(self.live_views.stream(LivePage { target, handler }, &request.parts.headers))
    }

    fn method_not_allowed(&self, path: &str) -> Response<Body> {
        let methods = [Method::GET, Method::HEAD, Method::POST];
        let allowed = methods.iter().filter(|method| self.find(method, path).is_some()).join(", ");
        let message = format!("this address accepts only {allowed}");
        let mut response = refusal(&api::Error::new(ErrorKind::MethodNotAllowed, message, "use the console's buttons"));
        response.headers_mut().extend(HeaderValue::try_from(allowed).map(|value| (header::ALLOW, value)));
        response
    }
}

fn lands_on_repositories(viewer: &auth::Viewer) -> bool {
    viewer.name().is_some() && viewer.role().is_none()
}

fn check_length(url: &str) -> Result<(), api::Error> {
    if url.len() > URL_BYTES_MAX {
        let message = format!("the address is longer than {URL_BYTES_MAX} bytes");
        return Err(api::Error::invalid(message, "shorten the search text"));
    }
    Ok(())
}

fn path_and_query(uri: &http::Uri) -> &str {
    uri.path_and_query().map_or("/", |url| url.as_str())
}

fn unknown_page() -> api::Error {
    api::Error::not_found("the console has no page at this address", "check the link, or use the menu")
}

/// The answer to a request that cannot reach a [`Console`]. The page's own stylesheet and images are still served.
pub fn failure_page(uri: &http::Uri, error: &api::Error) -> Response<Body> {
    let mut response = assets::serve(uri).unwrap_or_else(|| refusal(error));
    response::add_security_headers(&mut response, false);
    response
}

/// An error page for a request whose viewer is unknown.
fn refusal(error: &api::Error) -> Response<Body> {
    let body = html! { (error_page::notice(error)) (ui::button("Open the console", "/console")) };
    response::html(api::status(error), layout::standalone(error_page::title(error), body))
}
