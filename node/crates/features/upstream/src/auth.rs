//! Answers a registry's challenges with a password or a cached bearer token.
//!
//! Source: distribution's "Token Authentication Specification" and "OAuth2 Token Authentication".

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use domain::query::escape;
use http::Method;
use parking_lot::Mutex;
use runtime::clock::{self, Instant};
use runtime::retry::{Attempt, LastProgress, RetryPolicy};
use tls::Url;

use crate::error::{Denial, Error, ErrorKind, Responder, printable};
use crate::login::{Login, LoginSource};
use crate::parse::{self, Challenge, Token};
use crate::response::Response;
use crate::transport::{Credential, Request, Transport};

pub(crate) const CATALOG_SCOPE: &str = "registry:catalog:*";
const TOKENS_MAX: usize = 512;
const TOKEN_RESPONSE_BYTES_MAX: usize = 256 * 1024;
/// With this user name, the secret is an OAuth2 refresh token.
const REFRESH_TOKEN_USERNAME: &str = "<token>";
/// How long a scope that the realm calls invalid is not requested again.
const INVALID_SCOPE_AGE_MAX: Duration = Duration::from_secs(60);

/// The last token request for a scope. Its lock makes concurrent callers share one request.
type TokenSlot = Arc<tokio::sync::Mutex<Option<TokenRequest>>>;

struct TokenRequest {
    answered_at: Instant,
    /// The scopes that a challenge added, such as ACR's `metadata_read` for a tag list.
    added_scopes: String,
    result: Result<Token, Error>,
}

impl TokenRequest {
    fn is_reusable(&self, added_scopes: &str, rejected_at: Option<Instant>, asked_at: Instant) -> bool {
        let at = self.answered_at;
        match &self.result {
            Ok(token) => {
                let is_sufficient = added_scopes.is_empty() || added_scopes == self.added_scopes;
                is_sufficient && Some(at) > rejected_at && is_fresh(token, at, asked_at)
            }
            Err(error) => {
                let is_invalid_scope = error.is_repository_hidden() && error.status.is_none();
                let is_current = at > asked_at || (is_invalid_scope && asked_at < at + INVALID_SCOPE_AGE_MAX);
                is_current && added_scopes == self.added_scopes
            }
        }
    }
}

pub(crate) struct Authenticator {
    root: Url,
    /// The realm that was recorded when the registry was added.
    pub(crate) realm: Option<Url>,
    pub(crate) login: LoginSource,
    tokens: Mutex<HashMap<String, TokenSlot>>,
    pub(crate) login_status: Mutex<LoginStatus>,
}

/// What the registry last said about the login.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoginStatus {
    Accepted,
    /// A request was denied, and nothing shows whether the login is the cause.
    Doubtful,
    Rejected,
}

impl Authenticator {
    pub(crate) fn new(root: Url, realm: Option<Url>, login: LoginSource) -> Authenticator {
        Authenticator { root, realm, login, tokens: Mutex::default(), login_status: Mutex::new(LoginStatus::Accepted) }
    }

    /// Makes the next request for `scope` present the login.
    pub(crate) fn forget_token(&self, scope: &str) {
        self.tokens.lock().remove(scope);
    }

    /// Whether the registry itself may see the password. Harbor requires that for its catalog.
    pub(crate) fn allows_basic(&self, scope: &str) -> bool {
        self.realm.as_ref().is_none_or(|realm| {
            realm.origin() == self.root.origin() || (scope == CATALOG_SCOPE && realm.host() == self.root.host())
        })
    }

    fn is_recorded(&self, realm: &Url) -> bool {
        let recorded = self.realm.as_ref().unwrap_or(&self.root);
        let rest = realm.path().strip_prefix(recorded.path());
        realm.origin() == recorded.origin()
            && rest.is_some_and(|rest| rest.is_empty() || recorded.path().ends_with('/'))
    }

    fn realm_changed(&self, realm: &Url) -> Error {
        let realm = printable(&format!("{}{}", realm.origin().ascii_serialization(), realm.path()), 200);
        let message =
            format!("{} asks for the password at {realm}, which is not the recorded realm", self.root.authority());
        Error::new(ErrorKind::Misconfigured, message)
            .with_advice("the password was not sent. If you trust that address, pass the login again, with --realm")
    }

    /// `scope` is a space-separated list. A credential from before `rejected_at` is not used again.
    ///
    /// If the realm refuses only the scope, the error says that the repository is hidden.
    pub(crate) async fn answer(
        &self,
        transport: &Transport,
        challenge: &Challenge,
        scope: &str,
        rejected_at: Option<Instant>,
    ) -> Result<Option<Credential>, Error> {
        let result = Box::pin(self.credential(transport, challenge, scope, rejected_at)).await;
        result.map_err(|error| Error { responder: Responder::Login, ..error })
    }

    async fn credential(
        &self,
        transport: &Transport,
        challenge: &Challenge,
        scope: &str,
        rejected_at: Option<Instant>,
    ) -> Result<Option<Credential>, Error> {
        let Challenge::Bearer { realm, service, scope: demanded, .. } = challenge else {
            if !self.login.is_anonymous() && !self.allows_basic(scope) {
                return Err(self.realm_changed(&self.root));
            }
            return Ok(self.login.get(rejected_at).await?.map(basic));
        };
        let realm = self.realm_url(realm)?;
        if !self.login.is_anonymous() && !self.is_recorded(&realm) {
            return Err(self.realm_changed(&realm));
        }
        let (asked_at, slot) = (clock::now(), self.slot(scope));
        let mut slot = slot.lock().await;
        let added = Vec::from_iter(demanded.split_whitespace().filter(|it| !scope.split(' ').any(|own| own == *it)));
        let added_scopes = added.join(" ");
        let token = match slot.as_ref().filter(|last| last.is_reusable(&added_scopes, rejected_at, asked_at)) {
            Some(last) => last.result.clone()?,
            None => {
                let scopes = Vec::from_iter(scope.split_whitespace().chain(added));
                let result = self.fetch_or_explain(transport, &realm, service, &scopes).await;
                if result.is_ok() {
                    *self.login_status.lock() = LoginStatus::Accepted;
                }
                *slot = Some(TokenRequest { answered_at: clock::now(), added_scopes, result: result.clone() });
                result?
            }
        };
        let (value, mut secrets) = (format!("Bearer {}", token.value), vec![token.value]);
        if let LoginSource::Password(login) = &self.login {
            secrets.push(login.secret.clone());
        }
        Ok(Some(Credential { header: "authorization", value, secrets }))
    }

    pub(crate) fn realm_url(&self, realm: &str) -> Result<Url, Error> {
        let invalid =
            |_| Error::new(ErrorKind::Invalid, format!("{} sent an invalid token realm", self.root.authority()));
        self.root.join(realm).map_err(invalid)
    }

    fn slot(&self, scope: &str) -> TokenSlot {
        let mut tokens = self.tokens.lock();
        if tokens.len() >= TOKENS_MAX && !tokens.contains_key(scope) {
            tokens.retain(|_, slot| Arc::strong_count(slot) > 1);
        }
        tokens.entry(scope.to_owned()).or_default().clone()
    }

    /// After a denial, a request without scopes shows whether the login is at fault.
    async fn fetch_or_explain(
        &self,
        transport: &Transport,
        realm: &Url,
        service: &str,
        scopes: &[&str],
    ) -> Result<Token, Error> {
        let asked_at = clock::now();
        let mut result = self.fetch(transport, realm, service, scopes, None).await;
        let is_denied = result.as_ref().is_err_and(|error| error.kind == ErrorKind::Denied);
        if is_denied && matches!(self.login, LoginSource::Helper(_)) {
            result = self.fetch(transport, realm, service, scopes, Some(asked_at)).await;
        }
        let error = match result {
            Err(error) if error.kind == ErrorKind::Denied => error,
            result => return result,
        };
        let is_anonymous = self.login.is_anonymous();
        let is_scope_refused = if scopes.is_empty() {
            false
        } else if is_anonymous && error.status == Some(403) {
            // Some realms issue anonymous tokens only for a repository.
            true
        } else {
            match self.fetch(transport, realm, service, &[], None).await {
                Err(unscoped) if unscoped.is_retryable() => return Err(unscoped),
                unscoped => unscoped.is_ok(),
            }
        };
        let denial = match (is_scope_refused, is_anonymous) {
            (true, _) => Denial::Repository,
            (false, true) => Denial::Unexplained,
            (false, false) => Denial::Login,
        };
        Err(Error { denial, ..error })
    }

    /// A 429 is left to the rate limiter of the whole exchange.
    async fn send_to_realm(&self, transport: &Transport, request: &Request) -> Result<Response, Error> {
        // If the registry itself is unreachable, a token is of no use.
        let is_separate = request.url.origin() != self.root.origin();
        let attempt = |_| async move {
            transport.usage.lock().counters.token_requests += 1;
            let result = transport.send(request).await;
            let is_transient = match &result {
                Ok(response) => matches!(response.status.as_u16(), 408 | 500 | 502..=504),
                Err(error) => is_separate && error.kind == ErrorKind::Unavailable,
            };
            if is_transient { Attempt::Transient(result) } else { Attempt::Final(result) }
        };
        // By default 10 s and 2 s, which is less than a cache's client waits.
        let policy = RetryPolicy { window: transport.timeout / 3, silence: transport.timeout / 15, is_hedged: true };
        policy.run(&LastProgress::default(), attempt).await
    }

    async fn fetch(
        &self,
        transport: &Transport,
        realm: &Url,
        service: &str,
        scopes: &[&str],
        rejected_at: Option<Instant>,
    ) -> Result<Token, Error> {
        let login = self.login.get(rejected_at).await?;
        let secrets = login.clone().map(|login| basic(login).secrets).unwrap_or_default();
        let request = token_request(realm.clone(), service, scopes, login);
        let mut response = self.send_to_realm(transport, &request).await?;
        if response.status.is_success() {
            let body = response.read("a token", TOKEN_RESPONSE_BYTES_MAX).await?;
            return parse::token(&body)
                .ok_or_else(|| response.malformed(&body, "a token response without a valid token"));
        }
        let error = response.into_error(&secrets).await;
        let kind = match error.kind {
            // A missing realm says nothing about the image.
            ErrorKind::NotFound => ErrorKind::Unavailable,
            ErrorKind::Rejected => ErrorKind::Denied,
            kind => kind,
        };
        // Callers read other statuses as the registry's answer, for example that it has no referrers API.
        let status = error.status.filter(|status| [401, 403, 429].contains(status));
        Err(Error { kind, status, message: format!("cannot get a token: {error}"), ..error })
    }
}

/// A token is renewed early, so that it does not expire on its way to the registry.
fn is_fresh(token: &Token, received_at: Instant, now: Instant) -> bool {
    now < received_at + token.lifetime * 3 / 4
}

fn basic(Login { username, secret }: Login) -> Credential {
    let value = credentials::basic_auth_header(&username, &secret);
    let encoded = value.trim_start_matches("Basic ").to_owned();
    Credential { header: "authorization", value, secrets: vec![secret, encoded] }
}

fn token_request(mut realm: Url, service: &str, scopes: &[&str], login: Option<Login>) -> Request {
    if let Some(login) = login.as_ref().filter(|login| login.username == REFRESH_TOKEN_USERNAME) {
        let [service, scope, token] = [service, &scopes.join(" "), &login.secret].map(escape);
        let form = format!("grant_type=refresh_token&client_id=longshore&service={service}&scope={scope}");
        let form = format!("{form}&refresh_token={token}");
        return Request::new(Method::POST, realm).body("application/x-www-form-urlencoded", form.into());
    }
    let account = login.as_ref().map_or("", |login| &login.username);
    let pairs = [("service", service), ("account", account)].into_iter().chain(scopes.iter().map(|it| ("scope", *it)));
    realm.query_pairs_mut().extend_pairs(pairs.filter(|(_, value)| !value.is_empty()));
    Request { credential: login.map(basic), ..Request::new(Method::GET, realm) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_renewed_before_it_expires() {
        let (token, now) = (parse::token(br#"{"token":"a"}"#).unwrap(), clock::now());
        let is_fresh_after = |seconds| is_fresh(&token, now, now + Duration::from_secs(seconds));
        assert_eq!([44, 45].map(is_fresh_after), [true, false]);
    }

    #[test]
    fn realm_matches_exactly_unless_it_ends_with_a_slash() {
        for (recorded, realm, expected) in [
            ("https://auth.example.com/token", "https://auth.example.com/token?a=b", true),
            ("https://auth.example.com/token", "https://auth.example.com/token/b", false),
            ("https://auth.example.com/token", "http://auth.example.com/token", false),
            ("https://auth.example.com/a/", "https://auth.example.com/a/token", true),
            ("https://auth.example.com/a/", "https://auth.example.com/a/../token", false),
            ("", "https://example.com/token", true),
            ("", "https://auth.example.com/token", false),
        ] {
            let root = "https://example.com".parse().unwrap();
            let auth = Authenticator::new(root, recorded.parse().ok(), LoginSource::Anonymous);
            assert_eq!(auth.is_recorded(&realm.parse().unwrap()), expected, "{recorded} {realm}");
        }
    }
}
