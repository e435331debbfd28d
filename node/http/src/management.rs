//! Connects the management API and the web console to the registry's listener, under the listener's limits.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use api::LargeBody;
use axum::body::Body;
use bytes::Bytes;
use futures_util::future::Either;
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, header};
use runtime::Tasks;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::body::{CollectError, RequestBody};
use super::endpoint::route_template;
use super::error::{ApiError, Cause, Code, HttpResult, Overload};
use super::fair_share::{Account, Holder};
use super::limits::Limits;
use super::pools::{Pool, Priority};
use super::request_source::{self, RequestSource};
use super::routes::Routes;
use super::surface::Surface;
use super::{access, compression, framing, hold_permit, timed_out};

const BODY_BYTES_MAX: usize = 256 * 1024;
const BODY_TIME_MAX: Duration = Duration::from_secs(10);
/// Scan results and reports of deployed images above that size that are buffered at the same time.
const SUBMISSIONS_MAX: usize = 16;
const SUBMISSION_TIME_MAX: Duration = Duration::from_secs(60);

struct Management {
    backend: Arc<api::Backend>,
    console: web::Console,
    limits: Limits,
    tasks: Tasks,
    submissions: Semaphore,
}

/// Adds the API and the console to the registry's routes.
pub fn with_management(registry: Routes, backend: Arc<api::Backend>, limits: Limits, tasks: Tasks) -> Routes {
    let console = web::Console::new(backend.clone());
    let submissions = Semaphore::new(SUBMISSIONS_MAX);
    let management = Arc::new(Management { console, backend, limits, tasks, submissions });
    Routes::new(move |request| {
        let surface = Surface::of(request.uri().path()).or_else(|| is_short_link(&request).then_some(Surface::Console));
        match surface {
            Some(surface) => Either::Left(Box::pin(management.clone().respond(surface, request))),
            None => Either::Right(registry.handle(request)),
        }
    })
}

/// True if a browser opens an image's name, such as `/team/app:v1`. Other clients get the registry's 404.
fn is_short_link(request: &Request<Body>) -> bool {
    let path = request.uri().path();
    let is_html = |accepted: &HeaderValue| accepted.to_str().is_ok_and(|types| types.contains("text/html"));
    !path.starts_with("/v2/")
        && !path.starts_with("/v1/")
        && request.method() == Method::GET
        && request.headers().get_all(header::ACCEPT).iter().any(is_html)
        && route_template(path).is_none()
        && web::is_short_link(path)
}

/// Answers the paths of the API and the console with 404.
pub fn without_management(routes: Routes) -> Routes {
    Routes::new(move |request| {
        if Surface::of(request.uri().path()).is_none() {
            return Either::Left(routes.handle(request));
        }
        let message = "the console and the management API are off on this node, because `http.management` is false";
        let error = ApiError::new(StatusCode::NOT_FOUND, Code::Unsupported, message);
        Either::Right(std::future::ready(error.into_response()))
    })
}

impl Management {
    async fn respond(self: Arc<Self>, surface: Surface, request: Request<Body>) -> Response<Body> {
        let (parts, body) = request.into_parts();
        let body = RequestBody::new(body, &parts.headers, self.limits.settings().body_idle_max, self.tasks.clone());
        let uri = parts.uri.clone();
        let abandoned = body.abandoned.clone();
        let result = self.handle(surface, parts, body).await;
        let mut response = result.unwrap_or_else(|error| error_response(surface, &uri, error));
        if abandoned.load(Ordering::Relaxed) {
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        response
    }

    async fn handle(&self, surface: Surface, parts: Parts, body: RequestBody) -> HttpResult {
        framing::check(&parts)?;
        // A query takes no permit from pushes, and is safe to repeat after a timeout.
        let method = if api::is_rpc_query(parts.uri.path()) { Method::GET } else { parts.method.clone() };
        let may_compress = compression::is_wanted(&parts.method, &parts.headers);
        let is_large = body.length().is_none_or(|length| length > BODY_BYTES_MAX as u64);
        let (request, _submission) = if is_large && let Some(kind) = LargeBody::of(&method, parts.uri.path()) {
            self.receive_submission(parts, body, kind).await?
        } else {
            (self.authenticate(parts, Some(body)).await?, None)
        };
        let holder = match &request.viewer {
            Ok(viewer) => Holder::new(viewer.client(), viewer.access(), request.client.clone()),
            Err(_) => Holder { account: Account::Anonymous, address: request.client.clone() },
        };
        // These requests are few, and an operator may need them most during an overload.
        let permit = self.limits.pools().acquire(&method, holder.clone(), Priority::Continued, Duration::ZERO).await?;
        let serving = async {
            match surface {
                Surface::Api => api::serve(&self.backend, request).await,
                Surface::Console => self.console.serve(request).await,
            }
        };
        let deadline = self.backend.services.registry.response_max();
        let response = tokio::time::timeout(deadline, serving).await.map_err(|_| timed_out(&method))?;
        if is_event_stream(&response) {
            // An open page must not hold a permit that a pull needs.
            let pool = if holder.account == Account::Anonymous { Pool::AnonymousEvents } else { Pool::Events };
            let busy = || ApiError::too_many(Overload::Waiters, "too many live views are open in this region");
            return Ok(hold_permit(self.limits.pools().try_acquire(pool, holder).ok_or_else(busy)?, response));
        }
        Ok(hold_permit(permit, compression::encode(response, may_compress).await?))
    }

    /// Reads the body first, so that a slow body cannot outlast the credentials.
    async fn authenticate(&self, parts: Parts, body: Option<RequestBody>) -> Result<api::Request, ApiError> {
        let (client, origin) = (request_source::client(&parts.extensions), access::origin(&parts));
        let body_bytes = body.as_ref().map_or(0, |body| body.buffered_bytes_max(BODY_BYTES_MAX));
        let authenticating = async {
            let body = match body {
                Some(body) => read_body(body, BODY_BYTES_MAX, BODY_TIME_MAX).await?,
                None => Bytes::new(),
            };
            let session = api::session_cookie(&parts.headers, &origin);
            Ok((body, self.backend.authorizer.viewer(&access::caller(&parts, &client), session.as_deref()).await))
        };
        let (body, viewer) = self.limits.unauthenticated().run(&client, body_bytes, authenticating).await?;
        let source = parts.extensions.get::<RequestSource>();
        let address = source.map(|source| source.address.to_string()).unwrap_or_default();
        Ok(api::Request { parts, body, address, client, origin, viewer })
    }

    /// Buffers a large body only for a caller who may send it. The API refuses others, and checks the login again.
    async fn receive_submission(
        &self,
        parts: Parts,
        body: RequestBody,
        kind: LargeBody,
    ) -> Result<(api::Request, Option<SemaphorePermit<'_>>), ApiError> {
        let mut request = self.authenticate(parts, None).await?;
        if !request.viewer.as_ref().is_ok_and(kind.is_allowed) {
            return Ok((request, None));
        }
        let Ok(Ok(permit)) = tokio::time::timeout(BODY_TIME_MAX, self.submissions.acquire()).await else {
            return Err(ApiError::too_many(
                Overload::Uploads,
                "too many scan results or reports are being submitted; retry",
            ));
        };
        request.body = read_body(body, kind.bytes_max, SUBMISSION_TIME_MAX).await?;
        Ok((request, Some(permit)))
    }
}

fn is_event_stream(response: &Response<Body>) -> bool {
    response.headers().get(header::CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"text/event-stream"))
}

async fn read_body(body: RequestBody, bytes_max: usize, time_max: Duration) -> Result<Bytes, ApiError> {
    let collected = tokio::time::timeout(time_max, body.collect(bytes_max, &[], Duration::ZERO)).await;
    let (status, problem) = match collected {
        Ok(Ok((bytes, _))) => return Ok(bytes),
        Ok(Err(CollectError::TooLarge { .. })) => {
            (StatusCode::PAYLOAD_TOO_LARGE, format!("is larger than {bytes_max} bytes"))
        }
        Ok(Err(_)) => (StatusCode::BAD_REQUEST, "is incomplete; send it again".to_owned()),
        Err(_) => (StatusCode::REQUEST_TIMEOUT, format!("did not arrive within {} s", time_max.as_secs())),
    };
    Err(ApiError::new(status, Code::Unsupported, format!("the request body {problem}")))
}

/// Turns one of the listener's own errors into a page, or into an error of the management API.
pub(super) fn error_response(surface: Surface, uri: &Uri, error: ApiError) -> Response<Body> {
    let message = error.message().to_owned();
    let cause = error.cause;
    let (original, _) = error.into_response().into_parts();
    let error = explain(original.status, cause, &message);
    let mut response =
        if surface == Surface::Console { web::failure_page(uri, &error) } else { api::error_response(error) };
    if !response.status().is_success() {
        *response.status_mut() = original.status;
        *response.extensions_mut() = original.extensions;
    }
    for name in [header::RETRY_AFTER, header::CONNECTION] {
        response.headers_mut().extend(original.headers.get(&name).map(|value| (name, value.clone())));
    }
    response
}

fn explain(status: StatusCode, cause: Option<Cause>, message: &str) -> api::Error {
    let (code, hint) = match status {
        StatusCode::PAYLOAD_TOO_LARGE => (api::ErrorKind::TooLarge, "split the change into several requests"),
        StatusCode::TOO_MANY_REQUESTS => (api::ErrorKind::ResourceExhausted, "retry in a few seconds"),
        StatusCode::INTERNAL_SERVER_ERROR => (api::ErrorKind::Internal, "ask an operator to check the node's log"),
        StatusCode::SERVICE_UNAVAILABLE if cause == Some(Cause::NotStarted) => (
            api::ErrorKind::Unavailable,
            "if this is a new node, its operator runs `cluster-cli init` or `cluster-cli join`",
        ),
        StatusCode::SERVICE_UNAVAILABLE => (api::ErrorKind::Unavailable, "use another region, or tell an operator"),
        // Unlike a push, a change such as a rollback is not safe to repeat.
        StatusCode::GATEWAY_TIMEOUT => {
            let message = "the change was not confirmed in time, and may still take effect";
            return api::Error::new(api::ErrorKind::OutcomeUnknown, message, "check its result before you repeat it");
        }
        _ => (api::ErrorKind::InvalidArgument, ""),
    };
    api::Error::new(code, message, hint)
}
