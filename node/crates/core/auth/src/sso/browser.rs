//! The browser's part of a login: the redirect to the issuer, and the callback.

use std::time::Duration;

use boxed::boxed;
use credentials::Pkce;
use domain::digest::encode_hex;
use runtime::{clock, random};
use serde::{Deserialize, Serialize};

use super::error::{SsoError, quote};
use super::helper::{HelperRequest, Renewal, issue_code};
use super::provider::{Expected, Provider};
use super::scopes;
use super::settings::{CALLBACK_PATH, Issuer};
use crate::authorizer::Authorizer;
use crate::caller::Caller;
use crate::session::{CookieValue, SessionKind};

/// How long a user may take at the issuer.
const LOGIN_MS_MAX: u64 = 15 * 60_000;
const COOKIE_PREFIX: &str = "lsb1-";
const SCOPE_ADVICE: &str = "; ask an owner of the cluster to allow the client these scopes at the identity provider, \
    or to list the allowed ones with `--exact-scopes` and `--scope` of `cluster-cli sso create`";

/// Where a login leads.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Destination {
    /// The path of a console page.
    Console(String),
    Helper(HelperRequest),
}

/// Why the browser is sent to the issuer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Intent {
    #[default]
    LogIn,
    SwitchAccount,
    LogOut,
}

/// A login that waits for the issuer's callback. Only the browser that started it has the cookie that holds it.
#[derive(Serialize, Deserialize)]
pub struct PendingLogin {
    pub destination: Destination,
    /// Unless this is `LogIn`, the callback follows a logout and has no code.
    #[serde(default)]
    pub intent: Intent,
    pub issuer: String,
    url: String,
    origin: String,
    state: String,
    nonce: String,
    verifier: String,
    expires_ms: u64,
}

/// The query parameters of the issuer's redirect.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Callback {
    state: String,
    code: String,
    iss: Option<String>,
    error: Option<String>,
    error_description: Option<String>,
}

pub enum Completion {
    Console { session: CookieValue, path: String },
    Helper { code: String, request: HelperRequest },
}

impl Authorizer {
    /// Returns the URL to send the browser to, and the cookie that it must bring back to `origin`.
    #[boxed]
    pub async fn begin_sso_login(
        &self,
        caller: &Caller<'_>,
        issuer: &str,
        origin: &str,
        destination: Destination,
        intent: Intent,
    ) -> Result<(String, CookieValue), SsoError> {
        let issuer = Issuer::find(&*self.admit_sso_step(caller).await?, issuer, None)?;
        let Pkce { challenge, verifier } = Pkce::generate();
        let [state, nonce] = [(); 2].map(|()| encode_hex(&random::bytes::<16>()));
        let callback = format!("{origin}{CALLBACK_PATH}");
        let parameters = [
            ("redirect_uri", callback.as_str()),
            ("state", &state),
            ("nonce", &nonce),
            ("code_challenge", &challenge),
            ("code_challenge_method", "S256"),
        ];
        let is_offline = matches!(destination, Destination::Helper(_));
        let provider = Provider::connect(&self.authenticator.issuers, &issuer).await?;
        let is_switch = intent == Intent::SwitchAccount;
        // With `prompt=login`, Keycloak only asks for the password of the same user.
        let (target, intent) = if intent == Intent::LogOut || (is_switch && provider.has_logout_redirect()) {
            (provider.logout_url(&callback, &state)?, intent)
        } else {
            (provider.authorization_url(&parameters, is_offline, is_switch), Intent::LogIn)
        };
        drop(provider);
        let (origin, expires_ms) = (origin.to_owned(), clock::wall_ms() + LOGIN_MS_MAX);
        let (url, issuer) = (issuer.row.url, issuer.name);
        let pending = PendingLogin { destination, intent, issuer, url, origin, state, nonce, verifier, expires_ms };
        let value = self.authenticator.sessions.signer().await?.seal(COOKIE_PREFIX, &pending);
        Ok((target, CookieValue { value, lifetime: Duration::from_millis(LOGIN_MS_MAX) }))
    }

    /// The login that a callback answers, if this browser started it.
    #[boxed]
    pub async fn pending_sso_login(&self, cookie: &str, callback: &Callback) -> Result<PendingLogin, SsoError> {
        let pending: Option<PendingLogin> = self.authenticator.sessions.signer().await?.open(COOKIE_PREFIX, cookie);
        pending.filter(|pending| pending.state == callback.state && clock::wall_ms() < pending.expires_ms).ok_or_else(
            || SsoError::refused("this login has expired, or was started in another browser or tab; log in again"),
        )
    }

    #[boxed]
    pub async fn finish_sso_login(
        &self,
        caller: &Caller<'_>,
        pending: PendingLogin,
        callback: &Callback,
    ) -> Result<Completion, SsoError> {
        if let Some(error) = &callback.error {
            let reason = quote(callback.error_description.as_ref().unwrap_or(error));
            let advice = if error == "invalid_scope" { SCOPE_ADVICE } else { "" };
            return Err(SsoError::Refused(format!("the identity provider refused the login: {reason}{advice}")));
        }
        let issuer = Issuer::find(&*self.admit_sso_step(caller).await?, &pending.issuer, Some(&pending.url))?;
        let provider = Provider::connect(&self.authenticator.issuers, &issuer).await?;
        if !provider.is_sender(callback.iss.as_deref()) {
            return Err(SsoError::refused(
                "the answer came from another identity provider than the one you chose; log in again",
            ));
        }
        let grant = [
            ("grant_type", "authorization_code"),
            ("code", &callback.code),
            ("redirect_uri", &format!("{}{CALLBACK_PATH}", pending.origin)),
            ("code_verifier", &pending.verifier),
        ];
        let tokens = provider.exchange(&self.registry, &grant).await?;
        let claims = provider.claims(&tokens, Expected::Nonce(&pending.nonce)).await?;
        let mut session = self.start_sso_session(caller, &issuer, &claims, None).await?;
        let signer = self.authenticator.sessions.signer().await?;
        Ok(match pending.destination {
            Destination::Console(path) => {
                let lifetime = Duration::from_millis(issuer.settings.login_ttl_ms);
                let session = CookieValue { value: session.encode(SessionKind::Console, &signer), lifetime };
                Completion::Console { session, path }
            }
            Destination::Helper(request) => {
                pending.origin.trim_start_matches("https://").clone_into(&mut session.host);
                let scope = scopes::for_renewal(&provider.scope(true), tokens.scope.as_str());
                let renewal = Renewal { session, issuer: pending.issuer, token: tokens.refresh_token, scope };
                Completion::Helper { code: issue_code(&signer, &request, renewal), request }
            }
        })
    }
}
