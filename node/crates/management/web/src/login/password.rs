//! The form with which users change their own password.
//!
//! It has no preview, which would carry the passwords, and no live updates, which would notice the end of the session
//! and cancel the form's request.

use std::sync::Arc;

use api::resources::users::{self, ChangePassword};
use api::{Backend, Error, ErrorKind, Request};
use auth::{Caller, Credentials};
use axum::body::Body;
use http::{Response, StatusCode};
use maud::{Html, html};

use super::common::{caller, start_session, with_cookie};
use super::page::LoginPage;
use crate::{Field, Params, error_page, layout, response, ui};

pub(super) const PATH: &str = "/console/account/password";
const ACCOUNT: &str = "/console/account";

pub(super) async fn show(backend: Arc<Backend>, request: Request) -> Response<Body> {
    let login = request.context(&backend).and_then(|context| context.require_account().map(drop));
    form(login.err().as_ref())
}

pub(super) async fn change(backend: Arc<Backend>, request: Request) -> Response<Body> {
    let fields = Params::parse(&request.body);
    let (name, unapplied) = match apply(&backend, &request, &fields).await {
        Ok(changed) => changed,
        Err(error) => return form(Some(&error)),
    };
    // The change has ended all of the user's sessions.
    let credentials = Credentials::Secret { name: name.clone(), secret: fields.raw("new_password").to_owned() };
    let login = backend.authorizer.log_in(&Caller { credentials, ..caller(&request) }).await;
    if let Some(unapplied) = unapplied {
        let body = html! { (unapplied) p.small { a href=(ACCOUNT) { "Back to your account" } } };
        let page = response::html(StatusCode::OK, layout::standalone("Your password was changed", body));
        let Ok(session) = login else { return page };
        return with_cookie(page, &api::set_session_cookie(&request.origin, &session.value, session.lifetime));
    }
    match login {
        Ok(session) => start_session(&request, &session, &ui::url(ACCOUNT, &[("password", "changed")])),
        Err(_) => {
            let problem = Some((StatusCode::OK, "your password was changed; log in with the new one"));
            LoginPage { next: ACCOUNT, username: &name, problem }.respond(&backend, &request)
        }
    }
}

/// Returns the user's name, and a notice if a region still accepts the old password.
async fn apply(backend: &Arc<Backend>, request: &Request, fields: &Params) -> Result<(String, Option<Html>), Error> {
    let context = request.context(backend)?;
    let name = context.require_account()?.to_owned();
    if fields.raw("new_password") != fields.raw("repeated_password") {
        return Err(Error::invalid("the new passwords do not match", "enter them again"));
    }
    let input = ChangePassword {
        current_password: fields.raw("current_password").to_owned(),
        new_password: fields.raw("new_password").to_owned(),
    };
    users::change_password(&context, input).await.map_err(|error| error.for_viewer(context.viewer()))?;
    Ok((name, ui::unapplied(&context)))
}

fn form(error: Option<&Error>) -> Response<Body> {
    if error.is_some_and(|error| error.kind == ErrorKind::Unauthenticated) {
        return response::redirect(&layout::login_url(PATH));
    }
    let body = html! {
        p.muted { "This ends your other sessions. Afterwards, run " code.nowrap { "docker login" } " again." }
        @if let Some(error) = error { (error_page::notice(error)) }
        form.stack method="post" action=(PATH) {
            div.field {
                label for="current-password" { "Current password" }
                input #current-password type="password" name="current_password" autocomplete="current-password"
                    required autofocus;
            }
            (Field::password("new_password", "New password").required().help("At least 8 characters."))
            (Field::password("repeated_password", "Repeat the new password").required())
            button.button.wide.primary type="submit" { "Change password" }
        }
        p.small { a href=(ACCOUNT) { "Back to your account" } }
    };
    response::html(error.map_or(StatusCode::OK, api::status), layout::standalone("Change password", body))
}
