//! `/token`: issues bearer tokens for a password, a robot secret or anonymous access. Docker and most clients use GET;
//! containerd and BuildKit use POST. Source: distribution's "Token Authentication Specification" and "OAuth2 Token
//! Authentication".

use auth::{Credentials, TokenRequest};
use domain::limits::CREDENTIALS_BYTES_MAX;
use domain::query::Query;
use http::request::Parts;
use http::{Method, header};
use serde_json::json;

use super::body::RequestBody;
use super::error::HttpResult;
use super::{HttpState, access, ollama, request_source, uncached_json};

pub(super) async fn serve(shared: &HttpState, parts: &Parts, body: RequestBody) -> HttpResult {
    let form = match parts.method {
        Method::POST => {
            parse_form(&String::from_utf8_lossy(&body.collect_unauthenticated(CREDENTIALS_BYTES_MAX).await?))
        }
        _ => parse_form(parts.uri.query().unwrap_or_default()),
    };
    let address = request_source::client(&parts.extensions);
    let mut caller = access::caller(parts, &address);
    if parts.method == Method::POST {
        caller.credentials = form_credentials(&form);
    }
    if access::is_host_alias(shared, parts) {
        shared.authorizer.drop_foreign_credentials(&mut caller).await;
    }
    if matches!(caller.credentials, Credentials::Unrecognized) && ollama::is_client(&parts.headers) {
        return Err(access::to_api_error(shared, parts)(auth::Error::LoginFailed(ollama::LOGIN_UNSUPPORTED)));
    }
    let request = TokenRequest {
        has_upstreams: shared.cache.names().current().is_ok_and(|namespaces| !namespaces.is_empty()),
        scopes: form.all("scope").flat_map(|text| text.split(' ')).filter(|text| !text.is_empty()).collect(),
        is_refresh_grant: form.get("grant_type") == Some("refresh_token"),
        wants_refresh_token: form.get("offline_token") == Some("true") || form.get("access_type") == Some("offline"),
        // oras-py names itself only in this request. Source: `do_request` and `request_token` in oras-py 0.2.43.
        renews_on_forbidden: parts.headers.get(header::USER_AGENT).is_some_and(|agent| agent == "oras-py"),
    };
    let issued =
        shared.authorizer.issue_tokens(&caller, &request).await.map_err(access::to_api_error(shared, parts))?;
    let token = issued.access_token;
    let mut body = json!({ "token": token, "access_token": token, "expires_in": issued.expires_in.as_secs() });
    if let Some(refresh_token) = issued.refresh_token {
        body["refresh_token"] = refresh_token.into();
    }
    Ok(uncached_json(&body))
}

/// Parses a form body or query string, treating `+` as a space.
fn parse_form(text: &str) -> Query {
    Query::parse(&text.replace('+', "%20"))
}

fn form_credentials(form: &Query) -> Credentials<'_> {
    let field = |name| form.get(name).unwrap_or_default();
    match field("grant_type") {
        "password" => Credentials::from_password(field("username").to_owned(), field("password").to_owned()),
        "refresh_token" => Credentials::Refresh(field("refresh_token")),
        // Clients fall back to GET after a 400.
        _ => Credentials::InvalidRequest("grant_type must be password or refresh_token"),
    }
}
