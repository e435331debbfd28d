//! Requests to an issuer. Logins are rare, so each fetches the current endpoints and keys. Pulls never come here.

use boxed::boxed;
use credentials::basic_auth_header;
use credentials::oidc::{self, Claims, DiscoveryDocument, IdTokenError, KeySet, Validation};
use domain::query::escape;
use registry::Handle;
use runtime::clock;
use serde::Deserialize;
use state::rows::SsoIssuer;
use tls::{HttpsClient, HttpsError};
use tokio::sync::OwnedSemaphorePermit;

use super::error::{SsoError, quote};
use super::scopes::{self, OFFLINE_ACCESS};
use super::settings::{Issuer, Settings, sealing_context};
use crate::oidc::{LIMITS, OidcVerifier, require_ok};

/// The answer of a token endpoint (RFC 6749 §5.1 and §5.2).
#[derive(Default, Deserialize)]
pub(super) struct Tokens {
    id_token: Option<String>,
    access_token: Option<String>,
    pub(super) refresh_token: Option<String>,
    /// Usually the granted scopes, separated by spaces.
    #[serde(default)]
    pub(super) scope: serde_json::Value,
    error: Option<String>,
    error_description: Option<String>,
}

/// True if a token endpoint's error is about this login, so that a new one can help. Other errors are about the client
/// or the issuer. Status 401 means that the client's secret is wrong (RFC 6749 §5.2).
fn needs_new_login(status: u16, error: &str) -> bool {
    let is_about_login = match error {
        "invalid_grant" | "expired_token" => true,
        // Dex reports an expired refresh token as `invalid_request`.
        "invalid_request" | "access_denied" => status != 401,
        // Such as `interaction_required` and `consent_required` (OpenID Connect Core 1.0 §3.1.2.6), or `mfa_required`.
        _ => error.ends_with("_required"),
    };
    is_about_login && (400..500).contains(&status) && status != 429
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

/// Returns a warning for the operator if logins through this issuer are likely to fail.
#[boxed]
pub async fn check_issuer(verifier: &OidcVerifier, row: &SsoIssuer, settings: &Settings) -> Option<String> {
    match discover(verifier, row, settings).await {
        Ok((_, discovery)) => settings.username_warning(&discovery.claims_supported.unwrap_or_default()),
        Err(reason) => Some(format!("logins will fail until the nodes can use the identity provider: {reason}")),
    }
}

async fn discover(
    verifier: &OidcVerifier,
    row: &SsoIssuer,
    settings: &Settings,
) -> Result<(HttpsClient, DiscoveryDocument), String> {
    let https = verifier.https_trusting(&settings.ca_pem).await?;
    let response = require_ok(https.get(&DiscoveryDocument::url(&row.url), LIMITS).await)?;
    let discovery = DiscoveryDocument::parse(&row.url, &response.body)?;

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
    tracing::warn!(code = "sso_issuer_failed", issuer = issuer.name, reason, "request to an identity provider failed");
    SsoError::Unavailable(format!(
        "the identity provider `{}` is unreachable or misconfigured; retry later, or ask an operator to search the \
         node's log for `sso_issuer_failed`",
        issuer.name
    ))
}

fn is_https(url: &str) -> bool {
    url.starts_with("https://") && url.bytes().all(|byte| byte.is_ascii_graphic())
}

fn with_query(endpoint: &str, query: &[(&str, &str)]) -> String {
    let query: Vec<_> = query.iter().map(|(name, value)| format!("{name}={}", escape(value))).collect();
    format!("{endpoint}{}{}", if endpoint.contains('?') { '&' } else { '?' }, query.join("&"))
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

    /// The scopes to request at a login. `is_offline` also asks for a refresh token.
    pub(super) fn scope(&self, is_offline: bool) -> String {
        scopes::for_login(self.issuer, self.discovery.scopes_supported.as_deref(), is_offline)
    }

    /// `is_switch` makes the issuer ask for an account, even if the browser is logged in there.
    pub(super) fn authorization_url(&self, parameters: &[(&str, &str)], is_offline: bool, is_switch: bool) -> String {
        let Issuer { row, settings, .. } = self.issuer;
        let mut query = vec![("response_type", "code"), ("client_id", settings.client_id.as_str())];
        let switch = if row.url == "https://accounts.google.com" { "select_account" } else { "login" };
        let mut prompts = Vec::from_iter(is_switch.then_some(switch));
        if is_offline {
            if lists(self.discovery.scopes_supported.as_ref(), OFFLINE_ACCESS) == Some(false) {
                // Google's replacement for the scope.
                query.push(("access_type", "offline"));
            }
            // Required by OpenID Connect Core 1.0 §11. Entra ID would ask an administrator for consent every time.
            prompts.extend((!row.url.starts_with("https://login.microsoftonline.")).then_some("consent"));
        }
        let prompt = prompts.join(" ");
        query.extend((!prompt.is_empty()).then_some(("prompt", prompt.as_str())));
        let scope = self.scope(is_offline);
        query.push(("scope", &scope));
        query.extend_from_slice(parameters);
        with_query(self.discovery.authorization_endpoint.as_deref().unwrap_or_default(), &query)
    }

    /// True for Keycloak, which accepts a client's redirect URIs after a logout too. Other issuers refuse a logout with
    /// a URI that is not registered for that purpose.
    pub(super) fn has_logout_redirect(&self) -> bool {
        self.discovery.end_session_endpoint.as_ref().is_some_and(|url| url.ends_with("/protocol/openid-connect/logout"))
    }

    pub(super) fn logout_url(&self, callback: &str, state: &str) -> Result<String, SsoError> {
        let endpoint = self.discovery.end_session_endpoint.as_deref();
        // Okta's endpoint requires the ID token, which a session does not keep.
        let Some(endpoint) = endpoint.filter(|url| is_https(url) && !url.ends_with("/v1/logout")) else {
            let message = "this identity provider does not let the registry log you out; log out on its own website";
            return Err(SsoError::refused(message));
        };
        let mut query = vec![("client_id", self.issuer.settings.client_id.as_str())];
        if self.has_logout_redirect() {
            query.extend([("post_logout_redirect_uri", callback), ("state", state)]);
        }
        Ok(with_query(endpoint, &query))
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
        let reason = "cannot decrypt the client secret; ask an owner of the cluster to set it again";
        Ok(Some(String::from_utf8_lossy(&secret.ok_or_else(|| unavailable(self.issuer, reason))?).into_owned()))
    }

    /// Redeems an authorization code.
    pub(super) async fn exchange(&self, registry: &Handle, grant: &[(&str, &str)]) -> Result<Tokens, SsoError> {
        self.accept(self.request_tokens(registry, grant).await?)
    }

    /// Redeems a refresh token. `scope` is empty if the stored login has none.
    pub(super) async fn refresh(&self, registry: &Handle, token: &str, scope: &str) -> Result<Tokens, SsoError> {
        let grant = [("grant_type", "refresh_token"), ("refresh_token", token), ("scope", scope)];
        if !scope.is_empty() {
            let (status, tokens) = self.request_tokens(registry, &grant).await?;
            // Without the parameter, the issuer uses the scopes that it has granted.
            if tokens.error.as_deref() != Some("invalid_scope") {
                return self.accept((status, tokens));
            }
        }
        self.exchange(registry, &grant[..2]).await
    }

    /// Returns the token endpoint's status and answer.
    async fn request_tokens(&self, registry: &Handle, grant: &[(&str, &str)]) -> Result<(u16, Tokens), SsoError> {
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
        match https.post_form(url, &form, LIMITS).await {
            Ok(response) => Ok((response.status, serde_json::from_slice(&response.body).unwrap_or_default())),
            Err(HttpsError::TooLarge { .. }) => Err(SsoError::Refused(IdTokenError::TooLarge.to_string())),
            Err(error) => Err(unavailable(self.issuer, error)),
        }
    }

    fn accept(&self, (status, tokens): (u16, Tokens)) -> Result<Tokens, SsoError> {
        let [error, description] =
            [&tokens.error, &tokens.error_description].map(|text| quote(text.as_deref().unwrap_or_default()));
        if status == 200 && error.is_empty() {
            return Ok(tokens);
        }
        if needs_new_login(status, &error) {
            let reason = if description.is_empty() { &error } else { &description };
            return Err(SsoError::Refused(format!(
                "the identity provider no longer accepts this login ({reason}); log in again"
            )));
        }
        Err(unavailable(self.issuer, format!("token endpoint: HTTP {status} {error} {description}")))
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
            .map_err(|reason| SsoError::Refused(format!("the identity provider's ID token was rejected: {reason}")))?;
        let is_expected = match expected {
            Expected::Nonce(nonce) => claims.text("nonce") == Some(nonce),
            Expected::Subject(subject) => claims.subject() == subject,
        };
        if !is_expected || claims.text("azp").is_some_and(|party| party != audience) {
            return Err(SsoError::refused("the identity provider's ID token belongs to another login; log in again"));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_about_the_login_ask_for_a_new_one() {
        for (status, error) in [(400, "interaction_required"), (400, "consent_required"), (403, "mfa_required")] {
            assert!(needs_new_login(status, error), "{error}");
        }
        let others =
            [(401, "invalid_client"), (401, "access_denied"), (429, "invalid_request"), (503, "invalid_grant")];
        for (status, error) in others {
            assert!(!needs_new_login(status, error), "{status} {error}");
        }
    }
}
