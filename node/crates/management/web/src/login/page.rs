//! The forms and messages of the login pages.

use api::resources::identity::{LoginOptions, login_options};
use api::{Backend, Request};
use auth::sso::HelperRequest;
use axum::body::Body;
use http::{Response, StatusCode};
use maud::{Html, html};

use super::common::query;
use crate::{Field, Params, Tone, layout, response, ui};

fn host(request: &Request) -> &str {
    request.origin.rsplit('/').next().unwrap_or_default()
}

fn issuer_buttons(issuers: &[(String, String)], hidden: &[Field], has_logout: impl Fn(&str) -> bool) -> Html {
    html! {
        form.stack.issuers method="post" action="/console/sso/start" {
            @for field in hidden { (field) }
            @for (name, label) in issuers {
                button.button.primary.wide name="issuer" value=(name) { span { "Continue with " (ui::text(label)) } }
                button.button.wide name="switch" value=(name) { span { "Use another account at " (ui::text(label)) } }
                @if has_logout(name) {
                    button.button.wide name="logout" value=(name) { span { "Log out of " (ui::text(label)) } }
                }
            }
        }
    }
}

fn alert(message: &str) -> Html {
    html! { div role="alert" { (ui::notice(Tone::BAD, &ui::sentence(message), "", "")) } }
}

pub(super) struct LoginPage<'a> {
    pub(super) next: &'a str,
    pub(super) username: &'a str,
    pub(super) problem: Option<(StatusCode, &'a str)>,
}

impl LoginPage<'_> {
    pub(super) fn respond(&self, backend: &Backend, request: &Request) -> Response<Body> {
        let LoginOptions { issuers, can_browse, has_users } = login_options(backend);
        let params = Params::parse(query(request));
        let logged_out = params.get("logged_out");
        let is_refused = self.problem.is_some_and(|(status, _)| status == StatusCode::FORBIDDEN);
        let body = html! {
            p.muted { "Use your account for " strong { (host(request)) } "." }
            @if let Some((_, message)) = self.problem { (alert(message)) }
            @if let Some((_, label)) = issuers.iter().find(|(name, _)| name == logged_out) {
                @let cause = format!("You may still be logged in to {label}, so one click can log you in again.");
                (ui::notice(Tone::WARNING, "Logged out of the registry", &cause, "Log out there too."))
            }
            @if !issuers.is_empty() {
                (issuer_buttons(&issuers, &[Field::hidden("next", self.next)], |name| is_refused || name == logged_out))
                p.separator.muted.small { "or" }
            }
            (self.password_form(issuers.is_empty()))
            @if can_browse { p.small { a href="/console/repositories" { "Browse without logging in" } } }
            @if has_users {
                @if issuers.is_empty() { p.muted.small { "For an account or a new password, ask an operator." } }
            } @else if issuers.is_empty() {
                (ui::disclosure("No account yet?", html! {
                    p.muted.small { "An owner of the cluster creates the first administrator with:" }
                    (ui::command("cluster-cli user create admin"))
                    (ui::command("cluster-cli role set admin operate"))
                }))
            }
        };
        response::html(self.problem.map_or(StatusCode::OK, |(status, _)| status), layout::standalone("Log in", body))
    }

    fn password_form(&self, is_primary: bool) -> Html {
        let is_retry = !self.username.is_empty();
        html! {
            form.stack method="post" action="/console/login" {
                (Field::hidden("next", self.next))
                div.field {
                    label for="username" { "User name" }
                    input #username type="text" name="username" value=(self.username) autocomplete="username"
                        autocapitalize="none" spellcheck="false" required autofocus[is_primary && !is_retry];
                }
                div.field {
                    label for="password" { "Password" }
                    input #password type="password" name="password" autocomplete="current-password" required
                        autofocus[is_retry];
                }
                button.button.wide.primary[is_primary] type="submit" { "Log in" }
            }
        }
    }
}

pub(super) fn helper_confirmation(request: &Request, helper: &HelperRequest, issuers: &[(String, String)]) -> Html {
    let mut hidden =
        vec![Field::hidden("code_challenge", &helper.code_challenge), Field::hidden("state", &helper.state)];
    hidden.extend(helper.port.map(|port| Field::hidden("port", port)));
    let body = html! {
        p { "Your command-line tools will use " strong { (host(request)) } " with all of your permissions." }
        p.muted {
            "Continue only if you just ran " code.nowrap { "cluster-cli login" } " or "
            code.nowrap { "docker-credential-longshore login" } " yourself."
        }
        (issuer_buttons(issuers, &hidden, |_| false))
    };
    layout::standalone("Log in from the command line", body)
}

pub(super) fn helper_code(code: &str) -> Html {
    let body = html! {
        p { "Paste this code into your terminal. It works once, within five minutes." }
        div #login-code { (ui::copyable("login code", code)) }
        (ui::notice(Tone::WARNING, "Never send this code to anyone", "It would give them your access.", ""))
    };
    layout::standalone("Your login code", body)
}

pub(super) fn helper_failure(status: StatusCode, message: &str) -> Response<Body> {
    let body = html! {
        (alert(message))
        p.muted { "To start again, repeat the login command in your terminal." }
    };
    response::html(status, layout::standalone("Login failed", body))
}
