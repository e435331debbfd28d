//! Layer 11: the registry's HTTP server, with one module per resource of the OCI distribution specification.
//!
//! It parses paths from the right, turns requests into calls on [`registry::Handle`], and maps errors to status codes
//! ([`error`]). Its only state is its [`limits`]: concurrent requests, buffered manifest bytes and body timeouts.
//! Responses under `/v2/` are never compressed, and HEAD responses include `Content-Length` whenever the length is
//! known.
//!
//! Every push and pull passes through this crate, so the release profile optimises it for speed. Code that runs rarely
//! belongs in `node`.
//!
//! ```text
//! listener                                          accepts connections, and serves HTTP/1.1 and HTTP/2 on them
//! management                                        the adapter of the management API and the console
//! blobs, manifests, uploads                         pushes and pulls
//! base, listings, referrers                         the version check; lists
//! account, token, feed                              logins; the event feed
//! blocks                                            refuses what a block covers
//! site_uses                                         the uses that edge sites report
//! admission, refusals, site_feed                    waits for a permit; records refusals; polls of edge sites
//! limits, names                                     the limits of a listener; names of mirrored repositories
//! ollama, repeat                                    responses for Ollama; redirects that extend a wait
//! access, body                                      authorization; request bodies
//! scheduler                                         shares the CPU between transfers
//! pools, rate_limit, unauthenticated                queues and limits
//! endpoint, framing, headers, paging                parts of a request
//! request_source                                    the client's address and the request id
//! compression, identity_headers, upstream_warning   parts of a response
//! caching                                           who may store a response
//! error                                             status codes and error bodies
//! connection_limit, deadline, fair_share            counters and timers
//! byteranges, forwarded, header_names, log_path     formats
//! routes, settings, surface                         shared types
//! ```

mod access;
mod account;
mod admission;
mod base;
mod blobs;
mod blocks;
mod body;
mod byteranges;
mod caching;
mod compression;
mod connection_limit;
mod deadline;
mod endpoint;
mod error;
mod fair_share;
mod feed;
mod forwarded;
mod framing;
mod header_names;
mod headers;
mod identity_headers;
mod limits;
pub mod listener;
mod listings;
mod log_path;
mod management;
mod manifests;
mod names;
mod ollama;
mod paging;
mod pools;
mod rate_limit;
mod referrers;
mod refusals;
mod repeat;
mod request_source;
mod routes;
mod scheduler;
mod settings;
mod site_feed;
mod site_uses;
mod surface;
mod token;
mod unauthenticated;
mod uploads;
mod upstream_warning;

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::body::Body;
use axum::response::IntoResponse as _;
use consensus::Origin;
use domain::path::{Path, Resource};
use domain::query::Query;
use domain::{Digest, RepositoryName};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use registry::{Handle, ReadOptions};
use runtime::Tasks;

pub use auth::AuthenticatedName;
pub use caching::with_cache_control;
pub use limits::Limits;
pub use listener::serve;
pub use log_path::{log_context, redacted_path};
pub use management::{with_management, without_management};
pub use request_source::{RequestSource, propagate_request_id};
pub use routes::Routes;
pub use settings::Settings;
pub use surface::Surface;

use admission::Admission;
use body::RequestBody;
pub use body::{BodyObserver, ObservedBody};
use endpoint::Endpoint;
pub use endpoint::{HEALTH_PATHS, METRICS_PATH, route_template};
use error::{ApiError, Code, HttpResult};
pub use error::{Overload, RETRY_AFTER_S};
use identity_headers::IdentityHeaders;
use names::Mapping;
use pools::{Pool, RequestPermit};
use rate_limit::ClientLimiter;

/// A request that takes longer than this moves to the waiters pool.
const SLOW_REQUEST_THRESHOLD: Duration = Duration::from_secs(1);

/// State shared by all handlers.
struct HttpState {
    registry: Handle,
    cache: cache::Handle,
    feed: events::Feed,
    sites: events::Sites,
    refusals: events::Refusals,
    pulls: pull_log::PullLog,
    limits: Limits,
    tasks: Tasks,
    authorizer: Arc<auth::Authorizer>,
    identity_headers: IdentityHeaders,
}

/// An authorized request without its body, as passed to the handlers.
struct RequestContext {
    shared: Arc<HttpState>,
    method: Method,
    headers: HeaderMap,
    query: Query,
    read_options: ReadOptions,
    client: auth::Client,
    /// The client's address, if known.
    address: Option<IpAddr>,
    /// The same address, unless it belongs to a proxy.
    grant_address: Option<IpAddr>,
    /// The scheme and host that the client dialled, for the challenge of a mount. Empty for other resources, and if
    /// login is not required.
    origin: String,
    is_encrypted: bool,
    permit: Arc<RequestPermit>,
    /// The client's token buckets, if it has a rate limit.
    rate_limit: Option<ClientLimiter>,
}

impl RequestContext {
    fn registry(&self) -> &Handle {
        &self.shared.registry
    }

    fn cache(&self) -> &cache::Handle {
        &self.shared.cache
    }

    fn authorizer(&self) -> &auth::Authorizer {
        &self.shared.authorizer
    }

    fn is_head(&self) -> bool {
        self.method == Method::HEAD
    }

    /// The response to a successful DELETE.
    fn accepted(&self, as_of: registry::AsOf) -> HttpResult {
        let response = Response::builder().status(StatusCode::ACCEPTED).header(header::CONTENT_LENGTH, 0);
        headers::finish(headers::with_as_of(response, as_of, &self.registry().region()), Body::empty())
    }

    /// The actor of a write, for the audit log and for the final permission check in `apply`.
    fn origin(&self) -> Origin {
        let address = self.address.map(|address| address.to_string()).unwrap_or_default();
        Origin { address, generation: self.client.generation(), ..Origin::new(self.client.actor()) }
    }
}

/// The registry's routes: everything under `/v2`, plus the token and account endpoints.
pub fn routes(
    registry: Handle,
    cache: cache::Handle,
    events: &events::Handle,
    pulls: pull_log::PullLog,
    authorizer: Arc<auth::Authorizer>,
    limits: Limits,
    tasks: Tasks,
) -> Routes {
    let identity_headers = IdentityHeaders::new(&registry.region(), registry.node());
    let shared = Arc::new(HttpState {
        registry,
        cache,
        feed: events.feed(),
        sites: events.sites().clone(),
        refusals: events.refusals().clone(),
        pulls,
        limits,
        tasks,
        authorizer,
        identity_headers,
    });
    Routes::new(move |request| respond(shared.clone(), request))
}

/// Routes that reject every request with an error chosen by its path.
fn reject_all(limits: Limits, tasks: Tasks, refusal: impl Fn(&str) -> ApiError + Send + Sync + 'static) -> Routes {
    Routes::new(move |request: Request<Body>| {
        let (parts, body) = request.into_parts();
        // Dropping the body drains it, so that a client that is still sending receives the response.
        let _body = RequestBody::new(body, &parts.headers, limits.settings().body_idle_max, tasks.clone());
        let error = refusal(parts.uri.path());
        std::future::ready(match Surface::of(parts.uri.path()) {
            Some(surface) => management::error_response(surface, &parts.uri, error),
            None => error.into_response(),
        })
    })
}

/// Routes for a node that is not serving: 503 with `reason` for `/v2`, logins, the API and the console, and 404
/// elsewhere. `None` means that the node has not started yet.
pub fn unavailable_routes(limits: Limits, tasks: Tasks, reason: Option<&str>) -> Routes {
    let error = reason.map_or_else(ApiError::not_started, ApiError::unavailable);
    reject_all(limits, tasks, move |path| {
        if path.starts_with("/v2/") || route_template(path).is_some() || Surface::of(path).is_some() {
            error.clone()
        } else {
            ApiError::unknown_path(path)
        }
    })
}

/// Routes for plain HTTP on a TLS port. Any credentials in the request are already exposed. They are not used, and
/// there is no redirect that would make the client resend them.
fn tls_required_routes(limits: Limits, tasks: Tasks) -> Routes {
    reject_all(limits, tasks, |_path| {
        ApiError::unsupported("this port only serves https://").with_header(header::CONNECTION, "close")
    })
}

/// A 405 response for read-only paths outside `/v2/`, in the same format as registry errors.
pub fn method_not_allowed(method: &Method) -> Response<Body> {
    ApiError::wrong_method(method, &[Method::GET, Method::HEAD]).into_response()
}

async fn respond(shared: Arc<HttpState>, request: Request<Body>) -> Response<Body> {
    let start = tracing::enabled!(tracing::Level::DEBUG).then(runtime::clock::now);
    let (mut parts, body) = request.into_parts();
    // Wrap the body before any check can fail. Dropping it drains it, so that a client that is still sending receives
    // the response.
    let body = RequestBody::new(body, &parts.headers, shared.limits.settings().body_idle_max, shared.tasks.clone());
    let body = body.with_long_drain(parts.version);
    let abandoned = body.abandoned.clone();
    let mut mapping = Mapping::default();
    refusals::watch(&mut parts);
    let mut result = handle_request(&shared, &mut parts, body, &mut mapping).await;
    // The name was translated before the linearizable read, which may have applied a change of the upstreams.
    if matches!(parts.method, Method::GET | Method::HEAD) && mapping.is_outdated(&shared) {
        // The first response holds a permit.
        drop(result);
        mapping = Mapping::default();
        let idle_max = shared.limits.settings().body_idle_max;
        let body = RequestBody::new(Body::empty(), &HeaderMap::new(), idle_max, shared.tasks.clone());
        result = Box::pin(handle_request(&shared, &mut parts, body, &mut mapping)).await;
    }
    let mut response =
        result.unwrap_or_else(|error| refusals::review(&shared, &parts, &mapping, error).into_response());
    mapping.restore(response.headers_mut());
    ollama::adapt_response(&parts, &mut response);
    response.headers_mut().insert(header_names::API_VERSION, header_names::API_VERSION_VALUE);
    headers::forbid_rendering(response.headers_mut());
    if abandoned.load(Ordering::Relaxed) {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    shared.identity_headers.add_to(response.headers_mut(), &shared.registry.region());
    let elapsed_ms = start.map(runtime::clock::elapsed_ms);
    tracing::debug!(status = response.status().as_u16(), elapsed_ms, "request handled");
    response
}

/// Holds the request's permit until the response has been sent.
fn hold_permit(permit: Arc<RequestPermit>, response: Response<Body>) -> Response<Body> {
    response.map(|body| Body::new(ObservedBody { body, observer: permit }))
}

/// Runs a read, and moves it to the waiters pool if it is slow. If that pool is full the read is cancelled, which is
/// always safe.
async fn run_read(mut handling: Pin<&mut impl Future<Output = HttpResult>>, permit: &RequestPermit) -> HttpResult {
    tokio::select! {
        biased;
        result = &mut handling => return result,
        () = async { tokio::time::sleep(SLOW_REQUEST_THRESHOLD).await } => {}
    }
    move_to_waiters(permit)?;
    let result = handling.await;
    permit.stop_waiting();
    result
}

fn move_to_waiters(permit: &RequestPermit) -> Result<(), ApiError> {
    if permit.start_waiting() {
        Ok(())
    } else {
        Err(ApiError::too_many(Overload::Waiters, "too many requests are waiting in this region"))
    }
}

fn parse_digest(text: &str) -> Result<Digest, ApiError> {
    Digest::parse(text).map_err(|error| ApiError::bad_request(Code::DigestInvalid, error))
}

/// Leaves `parts` as it was, so that a read can be repeated.
async fn handle_request(
    shared: &Arc<HttpState>,
    parts: &mut Parts,
    body: RequestBody,
    mapping: &mut Mapping,
) -> HttpResult {
    framing::check(parts)?;
    names::refuse_loop(shared, &parts.headers)?;
    let (start, address) = (runtime::clock::now(), request_source::client(&parts.extensions));
    let Path { name, resource } = match Endpoint::resolve(&parts.method, parts.uri.path())? {
        Endpoint::Registry(path) => path,
        Endpoint::Events => return Box::pin(feed::serve(shared, parts.clone(), body)).await,
        Endpoint::Account(resource) => return Box::pin(account::serve(shared, parts, resource, body)).await,
        Endpoint::Token => {
            let body_bytes = body.buffered_bytes_max(domain::limits::CREDENTIALS_BYTES_MAX);
            let serving = Box::pin(token::serve(shared, parts, body));
            return shared.limits.unauthenticated().run(&address, body_bytes, serving).await;
        }
    };
    let name = match name {
        Some(name) => {
            let resolved = mapping.resolve(shared, parts, &address, name).await;
            RepositoryName::parse(&resolved.map_err(|error| access::adapt_steps(shared, None, error))?)
                .map_err(|error| ApiError::bad_request(Code::NameInvalid, error))
        }
        None => Err(ApiError::unknown_path(parts.uri.path())),
    };
    let both_names = name.as_ref().ok().map(|local| (local, mapping.requested_name()));
    let authorization = Box::pin(access::authorize(shared, parts, &address, &resource, both_names));
    let (client, permissions) = shared.limits.unauthenticated().run(&address, 0, authorization).await?;
    let read_options = headers::read_options(&parts.headers)?;
    // The version check does no work, and serves as a health check, so it needs no permit.
    match resource {
        Resource::Base => return Ok(base::show()),
        Resource::BaseWithoutSlash => return Ok(base::redirect(parts.uri.query())),
        _ => {}
    }
    let response_max = shared.registry.response_max();
    let applicant = admission::Applicant { client: &client, address, permissions: &permissions, start, response_max };
    let admitting = admission::admit(&shared.limits, &shared.tasks, applicant, parts, &body.timer, &resource);
    let Some(Admission { permit, rate_limit, push }) = Box::pin(admitting).await? else {
        return repeat::redirect(parts).ok_or_else(pools::overloaded);
    };
    if let Some(min_revision) = read_options.min_revision
        && headers::is_ahead(min_revision, &shared.registry.revisions())?
    {
        move_to_waiters(&permit)?;
    }
    // A read is authorized again once its response is ready. Writes are rechecked in `apply`.
    let authorized_read = access::is_read(&parts.method, &resource).then(|| name.as_ref().ok().cloned());
    let needs_origin = resource == Resource::Uploads && !client.is_unrestricted();
    let request = RequestContext {
        address: parts.extensions.get::<RequestSource>().map(|source| source.address),
        grant_address: request_source::grant_address(&parts.extensions),
        is_encrypted: parts.extensions.get::<RequestSource>().is_some_and(|source| source.is_encrypted),
        origin: if needs_origin { access::origin(parts) } else { String::new() },
        client,
        shared: shared.clone(),
        query: Query::parse(parts.uri.query().unwrap_or_default()),
        read_options,
        method: parts.method.clone(),
        headers: std::mem::take(&mut parts.headers),
        permit,
        rate_limit,
    };
    let result = dispatch_with_deadline(&request, resource, name, body, start.elapsed()).await;
    parts.headers = request.headers;
    if let Some(name) = authorized_read
        && result.is_ok()
        && !shared.authorizer.is_still_allowed(&request.client, name.as_ref(), &permissions)?
    {
        return Err(ApiError::unavailable("permissions changed during the request; retry"));
    }
    let result = admission::finish_push(push, parts, result);
    let response = result.map_err(|error| error.with_quota_usage(&request.client, &permissions))?;
    Ok(hold_permit(request.permit, response))
}

/// `waited` is the time already spent on authentication and in the queue.
async fn dispatch_with_deadline(
    request: &RequestContext,
    resource: Resource,
    name: Result<RepositoryName, ApiError>,
    body: RequestBody,
    waited: Duration,
) -> HttpResult {
    let write = match (access::required_access(&request.method, &resource), &name) {
        (auth::RequiredAccess::Repository(actions), Ok(name)) if actions != auth::PULL => Some((name.clone(), actions)),
        _ => None,
    };
    let timer = body.timer.clone();
    // If there is a body, its timer already includes that time.
    let limit = request.registry().response_max().saturating_sub(if body.is_empty() { waited } else { Duration::ZERO });
    let handling = std::pin::pin!(async {
        tokio::select! {
            biased;
            result = dispatch(request, resource, name, body) => result,
            () = timer.expired(limit) => Err(timed_out(&request.method)),
        }
    });
    let result = if Pool::for_method(&request.method) == Pool::Pulls {
        run_read(handling, &request.permit).await
    } else {
        handling.await
    };
    result.map_err(|error| access::explain(request, write.as_ref().map(|(name, actions)| (name, *actions)), error))
}

/// The response to a request that took too long. A write that has begun continues, as it does when its client
/// disconnects.
fn timed_out(method: &Method) -> ApiError {
    if Pool::for_method(method) == Pool::Pulls {
        ApiError::unavailable("the request took too long; retry")
    } else {
        registry::WriteFault::OutcomeUnknown.into()
    }
}

async fn dispatch(
    request: &RequestContext,
    resource: Resource,
    name: Result<RepositoryName, ApiError>,
    body: RequestBody,
) -> HttpResult {
    // Box each handler. Otherwise every request would move around a future as large as the largest handler's.
    match resource {
        Resource::Base | Resource::BaseWithoutSlash => Ok(base::show()),
        Resource::Catalog => Box::pin(listings::catalog(request)).await,
        Resource::Tags => Box::pin(listings::tags(request, name?)).await,
        Resource::Manifest(reference) => Box::pin(manifests::serve(request, name?, &reference, body)).await,
        Resource::Blob(digest) => Box::pin(blobs::serve(request, name?, &digest)).await,
        Resource::Uploads => Box::pin(uploads::begin(request, name?, body)).await,
        Resource::Upload(id) => Box::pin(uploads::serve(request, name?, &id, body)).await,
        Resource::Referrers(digest) => Box::pin(referrers::list(request, name?, &digest)).await,
    }
}

/// A JSON response with length, ETag and revision, or 304 if the client's ETag matches.
fn json_page(
    request: &RequestContext,
    kind: &'static str,
    body: Vec<u8>,
    as_of: registry::AsOf,
    link: Option<String>,
) -> HttpResult {
    let tag = format!("\"{}\"", registry::manifest::fingerprint(&body));
    let mut response = Response::builder().header(header::ETAG, &tag);
    if let Some(link) = link {
        response = response.header(header::LINK, link);
    }
    response = headers::with_as_of(response, as_of, &request.registry().region());
    if headers::if_none_match(&request.headers, &tag) {
        return headers::not_modified(response);
    }
    let response = response.header(header::CONTENT_TYPE, kind).header(header::CONTENT_LENGTH, body.len());
    headers::finish(response, if request.is_head() { Body::empty() } else { Body::from(body) })
}

fn uncached_json(body: &impl serde::Serialize) -> Response<Body> {
    let body = serde_json::to_string(body).unwrap_or_default();
    let headers = [(header::CONTENT_TYPE, "application/json"), (header::CACHE_CONTROL, "no-store")];
    (headers, [(header::CONTENT_LENGTH, body.len())], Body::from(body)).into_response()
}

#[cfg(test)]
mod tests;
