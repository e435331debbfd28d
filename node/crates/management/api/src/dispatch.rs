//! Answers an HTTP request by calling the resource function of its route.

use std::sync::{Arc, LazyLock};

use admin::resources::short_digest;
use admin::runner::{ATTEMPTS_MAX, Backend, Context, Precondition};
use admin::{Error, ErrorKind};
use axum::body::Body;
use boxed::boxed;
use domain::{Revision, ShortDigest};
use http::{HeaderMap, Method, Response, StatusCode, Uri};
use itertools::Itertools as _;
use serde_json::{Value, json};

use crate::request::Request;
use crate::response::{encode, encoded_response, error_response, json_response, next_link, set_header};
use crate::route::{BoxedHandler, Responder, Route};
use crate::router::{self, ROUTES};
use crate::{ambiguity, input, openapi, rpc};

const ROUTES_HINT: &str = "see /api/v1/openapi.json for the operations";

/// Keeps responses short that repeat the query, such as the `Link` header.
const URL_BYTES_MAX: usize = 8192;

static DOCUMENT: LazyLock<String> = LazyLock::new(|| encode(&openapi::document(&ROUTES)));

/// Serves `/api/*`, `/v1/search` and `/v1/_ping`.
#[boxed]
pub async fn serve(backend: &Arc<Backend>, request: Request) -> Response<Body> {
    respond(backend, &request).await.unwrap_or_else(|error| {
        if error.kind == ErrorKind::Internal {
            tracing::error!(code = "api_request_failed", reason = %error, "management API request failed");
        }
        match &request.viewer {
            Ok(viewer) => error_response(error.for_viewer(viewer)),
            Err(_) => error_response(error),
        }
    })
}

/// Documents that are the same for every caller.
fn constant(path: &str) -> Option<&'static str> {
    match path {
        "/api/v1/openapi.json" => Some(&DOCUMENT),
        "/api/v1" | "/api/v1/" => Some(r#"{"openapi":"/api/v1/openapi.json"}"#),
        // Docker sends its credentials with a search only if the registry calls itself standalone.
        "/v1/_ping" => Some(r#"{"standalone":true}"#),
        _ => None,
    }
}

async fn respond(backend: &Arc<Backend>, request: &Request) -> Result<Response<Body>, Error> {
    request.check_same_origin()?;
    let (parts, path) = (&request.parts, request.parts.uri.path());
    if parts.uri.path_and_query().is_some_and(|url| url.as_str().len() > URL_BYTES_MAX) {
        let message = format!("the path and query are longer than {URL_BYTES_MAX} bytes");
        return Err(Error::invalid(message, "shorten the names and parameters"));
    }
    let method = if parts.method == Method::HEAD { Method::GET } else { parts.method.clone() };
    match constant(path) {
        Some(text) if method == Method::GET => return Ok(encoded_response(StatusCode::OK, text.into())),
        Some(_) => return Ok(method_not_allowed("GET")),
        None => {}
    }
    match path.strip_prefix(rpc::PATH) {
        Some(name) if method == Method::POST => return rpc::respond(backend, request, name).await,
        Some(_) => return Ok(method_not_allowed("POST")),
        None => {}
    }
    let found = router::find(ROUTES.iter().map(|route| route.path.as_str()), path);
    let found = found.ok_or_else(|| Error::not_found("the API has no such path", ROUTES_HINT))?;
    let candidates = || ROUTES.iter().filter(|route| route.path == found.template);
    let Some(route) = candidates().find(|route| route.method == method) else {
        return Ok(method_not_allowed(&candidates().map(|route| &route.method).join(", ")));
    };
    let viewer = request.viewer.clone()?;
    admin::resources::inventory::docker_search::refuse_anonymous_podman(parts, &viewer)?;
    let mut input = input::parse(route, found.parameters, parts, &request.body)?;
    wait_for_consistency(backend, &parts.headers).await?;
    let context = Context::new(backend, viewer, &request.address)?.with_dry_run(input.is_dry_run);
    let context = context.with_origin(&request.origin).with_precondition(Precondition::from_headers(&parts.headers));
    ambiguity::check(&context, route, path).await?;
    complete_digests(&context, route, &mut input.fields).await?;
    match &route.handler {
        Responder::Json(handler) => {
            let output = call(route, handler, &context, input.fields).await?;
            Ok(success(route, &context, &parts.uri, output))
        }
        Responder::Upload(handler) => {
            route.access.check(&context)?;
            let output = handler(context.clone(), request.body.clone()).await?;
            Ok(success(route, &context, &parts.uri, output))
        }
        Responder::File(media_type, handler) => {
            route.access.check(&context)?;
            let file = handler(context.with_dry_run(parts.method == Method::HEAD), input.fields).await?;
            if file.size.is_none() && parts.version == http::Version::HTTP_10 {
                let message = "this download needs HTTP/1.1, because HTTP/1.0 cannot show that it was cut short";
                let hint = "have the proxy use HTTP/1.1; in nginx, set `proxy_http_version 1.1`";
                return Err(Error::new(ErrorKind::InvalidArgument, message, hint));
            }
            let mut response = encoded_response(StatusCode::OK, Body::from_stream(file.body));
            set_header(&mut response, "content-type", media_type);
            set_header(&mut response, "content-disposition", &format!("attachment; filename=\"{}\"", file.name));
            let length = file.size.map(|size| (http::header::CONTENT_LENGTH, http::HeaderValue::from(size)));
            response.headers_mut().extend(length);
            Ok(response)
        }
    }
}

async fn complete_digests(context: &Context, route: &Route, fields: &mut Value) -> Result<(), Error> {
    let repository = fields["repository"].as_str().unwrap_or_default().to_owned();
    for name in short_digest::FIELDS {
        let Some(value) = fields[name].as_str().filter(|value| ShortDigest::split(value).is_some()) else { continue };
        route.access.check(context)?;
        if let Some(complete) = short_digest::complete(context, value, &repository).await? {
            fields[name] = complete.into();
        }
    }
    Ok(())
}

fn method_not_allowed(allowed: &str) -> Response<Body> {
    let mut response =
        error_response(Error::new(ErrorKind::MethodNotAllowed, format!("this path allows {allowed}"), ROUTES_HINT));
    set_header(&mut response, "allow", &allowed.replace("GET", "GET, HEAD"));
    response
}

/// Waits only if the client asks for more than the local state, with the same headers as under `/v2`.
async fn wait_for_consistency(backend: &Backend, headers: &HeaderMap) -> Result<(), Error> {
    let text = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    let revision = text("longshore-min-revision").map(|text| text.parse().map(Revision)).transpose();
    let revision = revision.map_err(|_| Error::invalid("Longshore-Min-Revision is invalid", "use a whole number"))?;
    match text("longshore-consistency") {
        None | Some("local") if revision.is_none() => Ok(()),
        None | Some("local") => backend.wait_for(false, revision).await,
        Some("strict") => backend.wait_for(true, revision).await,
        Some(_) => Err(Error::invalid("Longshore-Consistency is invalid", "use strict or local")),
    }
}

/// Repeats a change whose resource was changed between reading and writing, unless the client wants to be told.
async fn call(route: &Route, handler: &BoxedHandler<Value>, context: &Context, input: Value) -> Result<Value, Error> {
    let mut context = context.clone();
    for attempt in 0..ATTEMPTS_MAX {
        let may_be_behind = attempt == 0 && !route.method.is_safe() && context.viewer().name().is_some();
        let result = match route.access.check(&context) {
            Ok(()) => handler(context.clone(), input.clone()).await,
            Err(denial) => Err(denial),
        };
        match result {
            Err(error) if context.should_retry(&error) => {}
            // Another region may just have given the caller the role or grant.
            Err(error) if may_be_behind && matches!(error.kind, ErrorKind::PermissionDenied | ErrorKind::NotFound) => {
                context.try_catch_up().await;
                let newer = context.refreshed()?;
                if newer.as_of().revision == context.as_of().revision {
                    return Err(error);
                }
                context = newer;
            }
            result => return result,
        }
    }
    Err(Error::precondition("other requests keep changing this resource", "retry"))
}

fn success(route: &Route, context: &Context, uri: &Uri, mut output: Value) -> Response<Body> {
    let mut as_of = context.as_of();
    // Inventory queries open a view of their own.
    as_of.revision = as_of.revision.max(output["revision"].as_u64().unwrap_or(0));
    if !route.method.is_safe() {
        as_of.revision = as_of.revision.max(context.applied_revision());
    }
    if let Some(fields) = output.as_object_mut().filter(|_| route.is_versioned()) {
        fields.insert("as_of".to_owned(), json!(as_of));
    }
    let text = |field: &str| output[field].as_str().filter(|text| !text.is_empty());
    let is_created = route.method == Method::PUT && output["created"] == true && !context.is_dry_run();
    // There is no 304, because an ETag covers the settings of a resource but not its live figures.
    let mut response = json_response(if is_created { StatusCode::CREATED } else { StatusCode::OK }, &output);
    set_header(&mut response, "longshore-revision", &as_of.revision.to_string());
    if let Some(etag) = text("etag") {
        set_header(&mut response, "etag", &format!("\"{etag}\""));
    }
    if let Some(next) = text("next") {
        set_header(&mut response, "link", &next_link(uri, next));
    }
    response
}
