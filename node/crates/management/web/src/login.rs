//! The login page, password login and logout.
//!
//! ```text
//! sso        the routes that a browser passes through in single sign-on
//! password   the form with which users change their password
//! tokens     the JSON routes of docker-credential-longshore
//! page       the forms and messages
//! common     what these routes read from requests and add to responses
//! ```

mod common;
mod page;
mod password;
mod sso;
mod tokens;

use std::sync::Arc;
use std::time::Duration;

use api::{Backend, Request};
use auth::{Caller, Credentials};
use axum::body::Body;
use http::{Method, Response, StatusCode};

use self::common::{caller, console_path, query, start_session, with_cookie};
use self::page::LoginPage;
use crate::{Params, Route, response, ui};

const FIELD_BYTES_MAX: usize = 1024;

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::public(Method::GET, "/console/login", show),
        Route::public(Method::POST, "/console/login", log_in),
        Route::public(Method::POST, "/console/logout", log_out),
        Route::public(Method::GET, password::PATH, password::show),
        Route::public(Method::POST, password::PATH, password::change),
        Route::public(Method::POST, "/console/sso/start", sso::start),
        Route::public(Method::GET, auth::sso::CALLBACK_PATH, sso::callback),
        Route::public(Method::GET, "/console/sso/cli", sso::confirm_helper),
        Route::public(Method::GET, "/console/sso/info", tokens::info),
        Route::public(Method::POST, "/console/sso/token", tokens::token),
        Route::public(Method::POST, "/console/sso/revoke", tokens::revoke),
    ]
}

async fn show(backend: Arc<Backend>, request: Request) -> Response<Body> {
    let params = Params::parse(query(&request));
    LoginPage { next: console_path(params.get("next")), username: "", problem: None }.respond(&backend, &request)
}

async fn log_in(backend: Arc<Backend>, request: Request) -> Response<Body> {
    let form = Params::parse(&request.body);
    let (username, password, next) = (form.get("username"), form.raw("password"), console_path(form.get("next")));
    if username.len().max(password.len()) > FIELD_BYTES_MAX {
        let message = format!("the user name or password is longer than {FIELD_BYTES_MAX} bytes; enter them again");
        let problem = Some((StatusCode::BAD_REQUEST, message.as_str()));
        return LoginPage { next, username: "", problem }.respond(&backend, &request);
    }
    let credentials = Credentials::Secret { name: username.to_owned(), secret: password.to_owned() };
    match backend.authorizer.log_in(&Caller { credentials, ..caller(&request) }).await {
        Ok(session) => start_session(&request, &session, next),
        Err(error) => {
            let message = error.to_string();
            let status = api::status(&error.into());
            LoginPage { next, username, problem: Some((status, &message)) }.respond(&backend, &request)
        }
    }
}

async fn log_out(backend: Arc<Backend>, request: Request) -> Response<Body> {
    let mut page = "/console/login".to_owned();
    if let Some(cookie) = api::session_cookie(&request.parts.headers, &request.origin)
        && let Some(issuer) = backend.authorizer.log_out(&cookie).await
    {
        page = ui::url(&page, &[("logged_out", issuer.as_str())]);
    }
    with_cookie(response::redirect(&page), &api::set_session_cookie(&request.origin, "", Duration::ZERO))
}
