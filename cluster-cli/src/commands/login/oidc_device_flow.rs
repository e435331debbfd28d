//! OIDC device flow: the operator logs in with a browser, and the CLI polls the issuer for an ID token. See RFC 8628
//! and OpenID Connect Discovery 1.0.

use std::time::Duration;

use credentials::Pkce;
use credentials::oidc::{self, DiscoveryDocument, IdTokenError};
use domain::text;
use domain::token::OidcLoginToken;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tls::{Client, HttpsClient, HttpsError, HttpsLimits, Protocol};
use tokio::time::Instant;

use crate::Failure;
use crate::options::warn_about_secret;

const LIMITS: HttpsLimits = HttpsLimits { body_bytes_max: oidc::RESPONSE_BYTES_MAX, timeout: Duration::from_secs(10) };
/// Some providers, such as Google, require a client secret even for installed applications.
const SECRET_VARIABLE: &str = "LONGSHORE_OIDC_CLIENT_SECRET";
/// Entra ID's default Conditional Access policy blocks the flow.
const BLOCKED_HINT: &str = "if the identity provider blocks the device flow, have it allowed, or ask an owner for a \
                            token from `cluster-cli operator invite NAME`";
const GRANT_TYPE: &str = "urn:ietf:params:oauth:grant-type:device_code";
/// These scopes add the claims that identify the user to the ID token.
const SCOPE: &str = "openid profile email";
/// Default polling interval, and the increase after a `slow_down` error (RFC 8628, section 3.5).
const POLL_INTERVAL_S: u64 = 5;
/// Maximum wait for the login, even if the device code is valid for longer.
const WAIT_MAX: Duration = Duration::from_mins(30);

#[derive(Deserialize)]
struct DeviceAuthorization {
    device_code: String,
    user_code: String,
    // Some issuers use this non-standard field name.
    #[serde(alias = "verification_url")]
    verification_uri: String,
    verification_uri_complete: Option<String>,
    expires_in: u64,
    interval: Option<u64>,
}

#[derive(Deserialize)]
struct TokenResponse {
    id_token: Option<String>,
}

/// See RFC 6749, section 5.2.
#[derive(Deserialize)]
struct ErrorResponse {
    error: String,
    #[serde(default)]
    error_description: String,
}

/// How many seconds to add to the polling interval after an error response (RFC 8628). `None` if the login has failed.
fn backoff_s(status: u16, error: &str) -> Option<u64> {
    match (error, status) {
        ("authorization_pending", _) => Some(0),
        ("slow_down", _) | (_, 429) => Some(POLL_INTERVAL_S),
        _ => (status >= 500).then_some(0),
    }
}

fn temporary_failure(issuer: &str, reason: impl std::fmt::Display) -> Failure {
    Failure::unavailable(format!("{issuer}: {reason}"), "run the command again")
}

fn oversized_token(issuer: &str) -> Failure {
    Failure::refused(format!("{issuer}: {}", IdTokenError::TooLarge), "")
}

fn parse_response<T: DeserializeOwned>(issuer: &str, body: &[u8]) -> Result<T, Failure> {
    serde_json::from_slice(body)
        .map_err(|_| temporary_failure(issuer, "the identity provider sent an invalid response"))
}

/// Converts an OAuth error response into a failure.
fn rejection_failure(issuer: &str, body: &[u8]) -> Failure {
    let reason = serde_json::from_slice(body).map_or_else(
        |_| "login rejected without a reason".to_owned(),
        |ErrorResponse { error, error_description }| {
            format!("login rejected: {error} {error_description}").trim_end().to_owned()
        },
    );
    let hint = format!("if the client has a secret, set {SECRET_VARIABLE}; {BLOCKED_HINT}");
    Failure::refused(format!("{issuer}: {}", sanitize(&reason)), hint)
}

/// Runs the device flow and returns the ID token. Prints login instructions to standard error.
pub(crate) async fn fetch_id_token(oidc_login: &OidcLoginToken) -> Result<String, Failure> {
    let OidcLoginToken { issuer, client, .. } = oidc_login;
    let tls_client = tokio::task::spawn_blocking(|| Client::system(Protocol::Http1)).await;
    let tls_client = tls_client.map_err(|error| Failure::failed(error.to_string(), ""))?;
    let https =
        HttpsClient::new(tls_client.map_err(|error| Failure::failed(error.to_string(), "install ca-certificates"))?);
    let discovery =
        https.get(&DiscoveryDocument::url(issuer), LIMITS).await.map_err(|error| temporary_failure(issuer, error))?;
    let discovery =
        DiscoveryDocument::parse(issuer, &discovery.body).map_err(|reason| temporary_failure(issuer, reason))?;
    let (Some(device_url), Some(token_url)) = (discovery.device_authorization_endpoint, discovery.token_endpoint)
    else {
        let hint = "log in with an enrollment token from `cluster-cli operator invite NAME`";
        return Err(Failure::refused(format!("{issuer} does not support the OIDC device flow"), hint));
    };
    let (pkce, secret) = (Pkce::generate(), std::env::var(SECRET_VARIABLE).unwrap_or_default());
    warn_about_secret("the client secret", text::first_line(&secret));
    let secret = Some(("client_secret", text::first_line(&secret))).filter(|(_, secret)| !secret.is_empty());
    let mut form = vec![("client_id", client.as_str()), ("scope", SCOPE)];
    form.extend(
        [("code_challenge", pkce.challenge.as_str()), ("code_challenge_method", "S256")].into_iter().chain(secret),
    );
    let authorization = https.post_form(&device_url, &form, LIMITS).await;
    let authorization = authorization.map_err(|error| temporary_failure(issuer, error))?;
    if authorization.status != 200 {
        return Err(rejection_failure(issuer, &authorization.body));
    }
    let authorization: DeviceAuthorization = parse_response(issuer, &authorization.body)?;
    let (uri, code) = (sanitize(&authorization.verification_uri), sanitize(&authorization.user_code));
    let _pause = spinner::pause();
    eprintln!("open {uri} and enter the code {code}");
    if let Some(complete_uri) = &authorization.verification_uri_complete {
        eprintln!("or open {}", sanitize(complete_uri));
    }
    let mut form =
        vec![("grant_type", GRANT_TYPE), ("device_code", authorization.device_code.as_str()), ("client_id", client)];
    form.extend([("code_verifier", pkce.verifier.as_str())].into_iter().chain(secret));
    poll_for_token(&https, issuer, &token_url, &form, &authorization).await
}

/// Escapes terminal control characters in untrusted text and limits its length.
fn sanitize(text: &str) -> String {
    text::escape(text).chars().take(2000).collect()
}

async fn poll_for_token(
    https: &HttpsClient,
    issuer: &str,
    endpoint: &str,
    form: &[(&str, &str)],
    authorization: &DeviceAuthorization,
) -> Result<String, Failure> {
    let mut interval = Duration::from_secs(authorization.interval.unwrap_or(POLL_INTERVAL_S).clamp(1, 60));
    let (started, timeout) = (Instant::now(), Duration::from_secs(authorization.expires_in).min(WAIT_MAX));
    while started.elapsed() < timeout {
        tokio::time::sleep(interval).await;
        let response = match https.post_form(endpoint, form, LIMITS).await {
            Ok(response) => response,
            Err(HttpsError::TooLarge { .. }) => return Err(oversized_token(issuer)),
            // The device code is still valid after a network error.
            Err(_) => continue,
        };
        if response.status == 200 {
            let TokenResponse { id_token } = parse_response(issuer, &response.body)?;
            let token = id_token
                .ok_or_else(|| temporary_failure(issuer, "the identity provider's response contains no ID token"))?;
            oidc::check_size(&token).map_err(|_| oversized_token(issuer))?;
            return Ok(token);
        }
        let error = serde_json::from_slice(&response.body).map(|body: ErrorResponse| body.error).unwrap_or_default();
        let backoff = backoff_s(response.status, &error).ok_or_else(|| rejection_failure(issuer, &response.body))?;
        interval += Duration::from_secs(backoff);
    }
    let hint = format!("run the command again; {BLOCKED_HINT}");
    Err(Failure::unavailable("login timed out before the code was entered", hint))
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn issuer_errors_are_classified_and_sanitized() {
        assert_eq!(backoff_s(400, "authorization_pending"), Some(0));
        assert_eq!(backoff_s(400, "slow_down"), Some(POLL_INTERVAL_S));
        assert_eq!(backoff_s(429, ""), Some(POLL_INTERVAL_S));
        assert_eq!(backoff_s(503, ""), Some(0));
        for error in ["access_denied", "expired_token", "", "invalid_grant"] {
            assert_eq!(backoff_s(400, error), None, "{error}");
        }
        let body = br#"{"error":"access_denied","error_description":"ada said no"}"#;
        let message = rejection_failure("https://id.example.com", body).to_string();
        assert!(message.contains("https://id.example.com: login rejected: access_denied ada said no"), "{message}");
        assert_eq!(sanitize("https://id.example.com/\u{1b}[2J"), r"https://id.example.com/\u{1b}[2J");
    }
}
