//! The routes that a browser passes through in single sign-on.
//!
//! They leave this origin through a page that forwards, because `form-action 'self'` also applies to the redirects that
//! follow a form.

use std::sync::Arc;
use std::time::Duration;

use api::resources::identity::login_options;
use api::{Backend, Request};
use auth::sso::{Callback, Completion, Destination, HelperRequest, Intent, SsoError};
use axum::body::Body;
use cookie::{Cookie, SameSite};
use http::{Response, StatusCode, header};

use super::common::{caller, console_path, query, start_session, with_cookie};
use super::page::{self, LoginPage};
use crate::{Params, layout, response, ui};

const INVALID_LINK: &str = "this login link is incomplete; copy the whole link from your terminal";

/// The cookie of a login in progress. It is `Lax`, so that it comes back with the issuer's redirect.
fn pending_cookie<'a>(request: &Request, value: &'a str, lifetime: Duration) -> Cookie<'a> {
    let is_https = request.origin.starts_with("https://");
    let name = if is_https { "__Host-longshore-login" } else { "longshore-login" };
    let cookie = Cookie::build((name, value)).path("/").http_only(true).same_site(SameSite::Lax).secure(is_https);
    cookie.max_age(lifetime.try_into().unwrap_or_default()).build()
}

fn parse_helper_request(encoded: &[u8]) -> Option<HelperRequest> {
    serde_urlencoded::from_bytes(encoded).ok().filter(HelperRequest::is_valid)
}

fn forward(url: &str) -> Response<Body> {
    response::html(StatusCode::OK, layout::forward(url))
}

fn forward_to_helper(port: u16, query: &[(&str, &str)]) -> Response<Body> {
    forward(&ui::url(&format!("http://127.0.0.1:{port}/callback"), query))
}

pub(super) async fn confirm_helper(backend: Arc<Backend>, request: Request) -> Response<Body> {
    let Some(helper) = parse_helper_request(query(&request)) else {
        return page::helper_failure(StatusCode::BAD_REQUEST, INVALID_LINK);
    };
    let (params, mut issuers) = (Params::parse(query(&request)), login_options(&backend).issuers);
    issuers.retain(|(name, _)| ["", name].contains(&params.get("issuer")));
    if issuers.is_empty() {
        let message = "this registry has no such identity provider; use `docker login` with a password";
        return page::helper_failure(StatusCode::NOT_FOUND, message);
    }
    response::html(StatusCode::OK, page::helper_confirmation(&request, &helper, &issuers))
}

pub(super) async fn start(backend: Arc<Backend>, request: Request) -> Response<Body> {
    let form = Params::parse(&request.body);
    let destination = match parse_helper_request(&request.body) {
        Some(helper) => Destination::Helper(helper),
        None if form.get("code_challenge").is_empty() => {
            Destination::Console(console_path(form.get("next")).to_owned())
        }
        None => return page::helper_failure(StatusCode::BAD_REQUEST, INVALID_LINK),
    };
    let (issuer, intent) = match (form.get("logout"), form.get("switch")) {
        ("", "") => (form.get("issuer"), Intent::LogIn),
        ("", issuer) => (issuer, Intent::SwitchAccount),
        (issuer, _) => (issuer, Intent::LogOut),
    };
    forward_to_issuer(&backend, &request, issuer, &destination, intent).await
}

async fn forward_to_issuer(
    backend: &Backend,
    request: &Request,
    issuer: &str,
    to: &Destination,
    intent: Intent,
) -> Response<Body> {
    let caller = caller(request);
    match backend.authorizer.begin_sso_login(&caller, issuer, &request.origin, to.clone(), intent).await {
        Ok((url, cookie)) => {
            with_cookie(forward(&url), &pending_cookie(request, &cookie.value, cookie.lifetime).to_string())
        }
        Err(error) => failure(backend, request, to, &error),
    }
}

pub(super) async fn callback(backend: Arc<Backend>, request: Request) -> Response<Body> {
    let callback: Callback = serde_urlencoded::from_bytes(query(&request)).unwrap_or_default();
    let removal = pending_cookie(&request, "", Duration::ZERO);
    let cookie = read_cookie(&request, removal.name()).unwrap_or_default();
    let pending = match backend.authorizer.pending_sso_login(&cookie, &callback).await {
        Ok(pending) => pending,
        // The cookie stays, so that a forged callback cannot cancel a login.
        Err(error) => return failure(&backend, &request, &Destination::Console("/console".to_owned()), &error),
    };
    let destination = pending.destination.clone();
    match pending.intent {
        Intent::LogIn => {}
        Intent::SwitchAccount => {
            return forward_to_issuer(&backend, &request, &pending.issuer, &destination, Intent::LogIn).await;
        }
        Intent::LogOut => return with_cookie(response::redirect("/console/login"), &removal.to_string()),
    }
    let response = match backend.authorizer.finish_sso_login(&caller(&request), pending, &callback).await {
        Ok(Completion::Console { session, path }) => start_session(&request, &session, &path),
        Ok(Completion::Helper { code, request: HelperRequest { port: Some(port), state, .. } }) => {
            forward_to_helper(port, &[("state", &state), ("code", &code)])
        }
        Ok(Completion::Helper { code, .. }) => response::html(StatusCode::OK, page::helper_code(&code)),
        Err(error) => failure(&backend, &request, &destination, &error),
    };
    with_cookie(response, &removal.to_string())
}

fn read_cookie(request: &Request, name: &str) -> Option<String> {
    let lines =
        request.parts.headers.get_all(header::COOKIE).iter().map(|line| String::from_utf8_lossy(line.as_bytes()));
    Some(lines.flat_map(Cookie::split_parse).flatten().find(|cookie| cookie.name() == name)?.value().to_owned())
}

fn failure(backend: &Backend, request: &Request, destination: &Destination, error: &SsoError) -> Response<Body> {
    let (status, code, message) = match error {
        SsoError::Refused(message) | SsoError::ClaimWithheld(message) => {
            (StatusCode::FORBIDDEN, "access_denied", message)
        }
        SsoError::Unavailable(message) => (StatusCode::SERVICE_UNAVAILABLE, "temporarily_unavailable", message),
    };
    match destination {
        Destination::Console(next) => {
            LoginPage { next, username: "", problem: Some((status, message)) }.respond(backend, request)
        }
        Destination::Helper(HelperRequest { port: Some(port), state, .. }) => {
            forward_to_helper(*port, &[("state", state), ("error", code), ("error_description", message)])
        }
        Destination::Helper(_) => page::helper_failure(status, message),
    }
}
