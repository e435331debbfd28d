//! Requests to an issuer. Logins are rare, so each fetches the current endpoints and keys. Pulls never come here.

use credentials::basic_auth_header;
use credentials::oidc::{self, Claims, DiscoveryDocument, KeySet, Validation};
use domain::query::escape;
use registry::Handle;
use runtime::clock;
use serde::Deserialize;
use state::rows::SsoIssuer;
use tls::HttpsClient;
use tokio::sync::OwnedSemaphorePermit;

use super::error::{SsoError, quote};
use super::settings::{Issuer, Settings, sealing_context};
use crate::oidc::{LIMITS, OidcVerifier, require_ok};

/// The answer of a token endpoint (RFC 6749 §5.1 and §5.2).
#[derive(Default, Deserialize)]
pub(super) struct Tokens {
    id_token: Option<String>,
    access_token: Option<String>,
    pub(super) refresh_token: Option<String>,
    error: Option<String>,
    error_description: Option<String>,
}

/// What ties an issuer's answer to our request.
#[derive(Clone, Copy)]
pub(super) enum Expected<'a> {
    Nonce(&'a str),
    Subject(&'a str),
}

pub(super) struct Provider<'a> {
    issuer: &'a Issuer,
    https: HttpsClient,
    discovery: DiscoveryDocument,
    _permit: OwnedSemaphorePermit,
}

/// Checks that this node can use an issuer. The error is meant for an operator.
pub async fn check_issuer(verifier: &OidcVerifier, row: &SsoIssuer, settings: &Settings) -> Result<(), String> {
    discover(verifier, row, settings).await.map(drop)
}

async fn discover(
    verifier: &OidcVerifier,
    row: &SsoIssuer,
    settings: &Settings,
) -> Result<(HttpsClient, DiscoveryDocument), String> {
    let https = verifier.https_trusting(&settings.ca_pem).await?;
    let response = require_ok(https.get(&DiscoveryDocument::url(&row.url), LIMITS).await)?;
    let discovery = DiscoveryDocument::parse(&row.url, &response.body)?;
    let is_https = |url: &str| url.starts_with("https://") && url.bytes().all(|byte| byte.is_ascii_graphic());
    let endpoints = [&discovery.authorization_endpoint, &discovery.token_endpoint, &discovery.jwks_uri];
    if !endpoints.iter().all(|url| url.as_deref().is_some_and(is_https)) {
        return Err(
            "the discovery document lacks an https authorization_endpoint, token_endpoint or jwks_uri".to_owned()
        );
    }
    Ok((https, discovery))
}

/// The cause is only logged, because anyone can start a login.
fn unavailable(issuer: &Issuer, reason: impl ToString) -> SsoError {
    let reason = reason.to_string();
    tracing::warn!(
        code = "sso_issuer_failed",
        issuer = issuer.name,
        reason,
        "request to a single sign-on issuer failed"
    );
    SsoError::Unavailable(format!(
        "the issuer `{}` is unreachable or misconfigured; retry later, or ask an operator to search the node's log for \
         `sso_issuer_failed`",
        issuer.name
    ))
}

fn lists(supported: Option<&Vec<String>>, name: &str) -> Option<bool> {
    supported.map(|all| all.iter().any(|item| item == name))
}

impl<'a> Provider<'a> {
    pub(super) async fn connect(verifier: &'a OidcVerifier, issuer: &'a Issuer) -> Result<Provider<'a>, SsoError> {
        let busy = || SsoError::Unavailable("too many logins are in progress; retry in a few seconds".to_owned());
        let _permit = verifier.login_slots.try_acquire(&issuer.name).ok_or_else(busy)?;
        let discovered = discover(verifier, &issuer.row, &issuer.settings).await;
        let (https, discovery) = discovered.map_err(|reason| unavailable(issuer, reason))?;
        Ok(Provider { issuer, https, discovery, _permit })
    }

    /// `is_offline` also asks for a refresh token.
    pub(super) fn authorization_url(&self, parameters: &[(&str, &str)], is_offline: bool) -> String {
        let Issuer { row, settings, .. } = self.issuer;
        let offers = |scope| lists(self.discovery.scopes_supported.as_ref(), scope);
        let mut scopes = vec!["openid"];
        scopes.extend(["profile", "email"].into_iter().filter(|scope| offers(scope) != Some(false)));
        let reads_groups = !row.group_mappings.is_empty() || settings.required_claims.contains_key("groups");
        scopes.extend((reads_groups && offers("groups") == Some(true)).then_some("groups"));
        let mut query = vec![("response_type", "code"), ("client_id", settings.client_id.as_str())];
        if is_offline {
            match offers("offline_access") {
                // Google's replacement for the scope.
                Some(false) => query.push(("access_type", "offline")),
                _ => scopes.push("offline_access"),
            }
            // Required by OpenID Connect Core 1.0 §11. Entra ID would ask an administrator for consent every time.
            query.extend((!row.url.starts_with("https://login.microsoftonline.")).then_some(("prompt", "consent")));
        }
        let extra: Vec<_> =
            settings.scopes.iter().map(String::as_str).filter(|scope| !scopes.contains(scope)).collect();
        let scope = [scopes, extra].concat().join(" ");
        query.push(("scope", &scope));
        let query: Vec<_> =
            query.iter().chain(parameters).map(|(name, value)| format!("{name}={}", escape(value))).collect();
        let endpoint = self.discovery.authorization_endpoint.as_deref().unwrap_or_default();
        format!("{endpoint}{}{}", if endpoint.contains('?') { '&' } else { '?' }, query.join("&"))
    }

    /// Checks a callback's `iss`, so that one issuer's code is not sent to another (RFC 9207).
    pub(super) fn is_sender(&self, iss: Option<&str>) -> bool {
        let is_required = self.discovery.authorization_response_iss_parameter_supported == Some(true);
        iss.map_or(!is_required, |iss| iss == self.issuer.row.url)
    }

    fn client_secret(&self, registry: &Handle) -> Result<Option<String>, SsoError> {
        let Issuer { name, row, .. } = self.issuer;
        if row.sealed_secret.is_empty() {
            return Ok(None);
        }
        let secret = registry.sealer().and_then(|sealer| sealer.open(&sealing_context(name), &row.sealed_secret));
        let reason = "cannot decrypt the client secret; set it again with `cluster-cli sso add --replace`";
        Ok(Some(String::from_utf8_lossy(&secret.ok_or_else(|| unavailable(self.issuer, reason))?).into_owned()))
    }

    /// Redeems an authorization code or a refresh token.
    pub(super) async fn exchange(&self, registry: &Handle, grant: &[(&str, &str)]) -> Result<Tokens, SsoError> {
        let (client_id, secret) = (&self.issuer.settings.client_id, self.client_secret(registry)?);
        let methods = self.discovery.token_endpoint_auth_methods_supported.as_ref();
        let (mut https, mut form) = (self.https.clone(), grant.to_vec());
        match secret.as_deref() {
            Some(secret) if lists(methods, "client_secret_basic") != Some(false) => {
                // RFC 6749 §2.3.1 requires the escaping.
                https = https.with_authorization(&basic_auth_header(&escape(client_id), &escape(secret)));
            }
            Some(secret) => form.extend([("client_id", client_id.as_str()), ("client_secret", secret)]),
            None => form.push(("client_id", client_id)),
        }
        let url = self.discovery.token_endpoint.as_deref().unwrap_or_default();
        let response = https.post_form(url, &form, LIMITS).await.map_err(|error| unavailable(self.issuer, error))?;
        let tokens: Tokens = serde_json::from_slice(&response.body).unwrap_or_default();
        let [error, description] =
            [&tokens.error, &tokens.error_description].map(|text| quote(text.as_deref().unwrap_or_default()));
        match (response.status, error.as_str()) {
            (200, "") => Ok(tokens),
            // Dex reports an expired refresh token as `invalid_request`.
            (400..500, "invalid_grant" | "invalid_request" | "access_denied") => Err(SsoError::Refused(format!(
                "the issuer no longer accepts this login ({}); log in again",
                if description.is_empty() { &error } else { &description }
            ))),
            (status, _) => {
                Err(unavailable(self.issuer, format!("token endpoint: HTTP {status} {error} {description}")))
            }
        }
    }

    /// The user's verified claims, from the ID token and, if it lacks some, from the userinfo endpoint.
    pub(super) async fn claims(&self, tokens: &Tokens, expected: Expected<'_>) -> Result<Claims, SsoError> {
        let no_id_token = || unavailable(self.issuer, "the token endpoint returned no ID token");
        let claims = match (&tokens.id_token, expected) {
            (Some(token), _) => self.verify(token, expected).await?,
            // A renewal need not include one (OpenID Connect Core 1.0 §12.2).
            (None, Expected::Subject(subject)) => return self.userinfo(tokens, subject).await?.ok_or_else(no_id_token),
            (None, Expected::Nonce(_)) => return Err(no_id_token()),
        };
        if self.issuer.has_all_claims(&claims) {
            return Ok(claims);
        }
        Ok(match self.userinfo(tokens, claims.subject()).await? {
            Some(userinfo) => claims.completed_by(userinfo),
            None => claims,
        })
    }

    async fn verify(&self, token: &str, expected: Expected<'_>) -> Result<Claims, SsoError> {
        let response = self.https.get_key_set(self.discovery.jwks_uri.as_deref().unwrap_or_default(), LIMITS).await;
        let response = require_ok(response).map_err(|reason| unavailable(self.issuer, reason))?;
        let keys = KeySet::parse(&response.body).ok_or_else(|| unavailable(self.issuer, "the JWKS is invalid"))?;
        let audience = &self.issuer.settings.client_id;
        let validation = Validation { issuer: &self.issuer.row.url, audience, now_s: clock::wall_ms() / 1000 };
        let claims = oidc::verify(token, &keys, &validation)
            .map_err(|reason| SsoError::Refused(format!("the issuer's ID token was rejected: {reason}")))?;
        let is_expected = match expected {
            Expected::Nonce(nonce) => claims.text("nonce") == Some(nonce),
            Expected::Subject(subject) => claims.subject() == subject,
        };
        if !is_expected || claims.text("azp").is_some_and(|party| party != audience) {
            return Err(SsoError::refused("the issuer's ID token belongs to another login; log in again"));
        }
        Ok(claims)
    }

    /// `None` if the issuer does not offer the endpoint to this client.
    async fn userinfo(&self, tokens: &Tokens, subject: &str) -> Result<Option<Claims>, SsoError> {
        let (Some(url), Some(token)) = (&self.discovery.userinfo_endpoint, &tokens.access_token) else {
            return Ok(None);
        };
        let response = self.https.clone().with_authorization(&format!("Bearer {token}")).get(url, LIMITS).await;
        if response.as_ref().is_ok_and(|response| [401, 403, 404].contains(&response.status)) {
            return Ok(None);
        }
        let response =
            require_ok(response).map_err(|reason| unavailable(self.issuer, format!("userinfo: {reason}")))?;
        let invalid = || unavailable(self.issuer, "the userinfo response is not JSON, or is about another subject");
        Claims::from_userinfo(&response.body, subject).ok_or_else(invalid).map(Some)
    }
}
