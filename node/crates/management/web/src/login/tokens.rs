//! The JSON routes of `docker-credential-longshore`. They ignore cookies, and report errors as in RFC 6749 §5.2.

use std::sync::Arc;

use api::resources::identity::login_options;
use api::{Backend, Request, json_response};
use auth::sso::{RenewalError, SsoError};
use axum::body::Body;
use http::{Response, StatusCode};
use serde_json::json;

use super::common::caller;
use crate::params::Params;

pub(super) async fn info(backend: Arc<Backend>, _: Request) -> Response<Body> {
    let issuers: Vec<_> = login_options(&backend).issuers.into_iter().map(|(name, _)| name).collect();
    json_response(StatusCode::OK, &json!({ "service": backend.services.registry.service(), "issuers": issuers }))
}

pub(super) async fn token(backend: Arc<Backend>, request: Request) -> Response<Body> {
    let (form, caller, authorizer) = (Params::parse(&request.body), caller(&request), &backend.authorizer);
    let issued = match form.get("grant_type") {
        "authorization_code" => {
            authorizer.redeem_login_code(&caller, form.get("code"), form.get("code_verifier")).await.map_err(Into::into)
        }
        "refresh_token" => authorizer.renew_login(&caller, form.get("refresh_token")).await,
        _ => {
            let message = "grant_type must be authorization_code or refresh_token";
            let body = json!({ "error": "invalid_request", "error_description": message });
            return json_response(StatusCode::BAD_REQUEST, &body);
        }
    };
    issued.map_or_else(refusal, |credentials| {
        let mut body = json!(credentials);
        body["service"] = json!(backend.services.registry.service());
        body["registries"] = json!(admin::accounts::sso::registry_urls(&backend.services).unwrap_or_default());
        json_response(StatusCode::OK, &body)
    })
}

pub(super) async fn revoke(backend: Arc<Backend>, request: Request) -> Response<Body> {
    match backend.authorizer.revoke_login(&caller(&request), Params::parse(&request.body).get("token")).await {
        Ok(()) => json_response(StatusCode::OK, &json!({})),
        Err(error) => refusal(error.into()),
    }
}

fn refusal(RenewalError { error, refresh_token }: RenewalError) -> Response<Body> {
    let (status, code) = match error {
        SsoError::Refused(_) => (StatusCode::BAD_REQUEST, "invalid_grant"),
        // The helper keeps its refresh token.
        SsoError::Unavailable(_) | SsoError::ClaimWithheld(_) => {
            (StatusCode::SERVICE_UNAVAILABLE, "temporarily_unavailable")
        }
    };
    json_response(
        status,
        &json!({ "error": code, "error_description": error.to_string(), "refresh_token": refresh_token }),
    )
}
