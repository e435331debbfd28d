//! Issues bearer tokens and refresh tokens.

use std::collections::BTreeMap;
use std::time::Duration;

use boxed::boxed;
use credentials::Federation;
use domain::RepositoryName;
use runtime::clock;
use state::access::AccessControl;

use crate::authorizer::Authorizer;
use crate::bearer::{BearerToken, LIFETIME, MAPPED_ONLY, format_actions, parse_actions};
use crate::caller::{Caller, Credentials};
use crate::client::Client;
use crate::error::Error;
use crate::refresh;
use crate::session::is_helper_secret;

/// How long to wait for the signing key. Clients do not retry a 503 from the token endpoint.
const KEY_WAIT_MAX: Duration = Duration::from_secs(3);
/// Limits on the number and total size of scopes, because a token must fit in a header.
const SCOPES_MAX: usize = 100;
const GRANTED_BYTES_MAX: usize = 5000;

#[derive(Debug)]
pub struct TokenRequest<'a> {
    /// Each is `repository:NAME:ACTIONS` or `registry:catalog:*`. Others are ignored.
    pub scopes: Vec<&'a str>,
    /// The OAuth grant type is `refresh_token`.
    pub is_refresh_grant: bool,
    pub wants_refresh_token: bool,
    /// A name in `scopes` may be the name of a repository at an upstream.
    pub has_upstreams: bool,
    /// The client replaces its token after a 403, but not after a 401.
    pub renews_on_forbidden: bool,
}

pub struct IssuedTokens {
    pub access_token: String,
    /// The lifetime of the access token.
    pub expires_in: Duration,
    pub refresh_token: Option<String>,
}

impl Authorizer {
    #[boxed]
    pub async fn issue_tokens(&self, caller: &Caller<'_>, request: &TokenRequest<'_>) -> Result<IssuedTokens, Error> {
        let access = self.local_permissions().await?;
        let is_helper = matches!(&caller.credentials, Credentials::Secret { secret, .. } if is_helper_secret(secret));
        let client = match self.authenticate_for_token(&access, caller).await {
            Ok(Some(client)) => client,
            Err(failure)
                if !request.is_refresh_grant && !is_helper && !matches!(failure, Error::AccountInactive(_)) =>
            {
                return Err(failure);
            }
            // Another region may just have created or enabled the account, or made the key of the refresh token.
            refused => match self.registry.access_linearizable().await {
                Some(newer) => self.authenticate_for_token(&newer, caller).await?,
                None => refused?,
            }
            .ok_or_else(|| login_failed(request))?,
        };
        caller.record_for_access_log(&client);
        let signer = self.registry.wait_for_token_signer(KEY_WAIT_MAX).await?;
        let access = self.registry.access()?;
        let holder = match &client {
            Client::Authenticated { name, generation, .. } => Some((name.clone(), *generation)),
            Client::Unrestricted | Client::Anonymous(_) | Client::Network(_) => None,
        };
        let refresh_token = holder
            .as_ref()
            .filter(|(name, _)| should_issue_refresh_token(&access, name, caller, request))
            .map(|(name, generation)| refresh::issue(&signer, name, *generation, clock::wall_ms() / 1000));
        let mut token = BearerToken::new(holder, granted_scopes(&access, &client, request));
        token.renews_on_forbidden = request.renews_on_forbidden;
        token.denied_push = request.scopes.iter().take(SCOPES_MAX).find_map(|scope| denied_push(&token, scope));
        Ok(IssuedTokens { access_token: token.sign(&signer), expires_in: LIFETIME, refresh_token })
    }

    /// Whether the caller's token, which may have expired, was issued with [`TokenRequest::renews_on_forbidden`].
    pub fn should_challenge_with_forbidden(&self, caller: &Caller<'_>) -> bool {
        self.decode_token(caller).is_some_and(|token| token.renews_on_forbidden)
    }

    /// Whether the caller's token was requested for a push to this repository, and does not allow it.
    pub fn was_denied_push(&self, caller: &Caller<'_>, repository: &str) -> bool {
        self.decode_token(caller).is_some_and(|token| token.denied_push.as_deref() == Some(repository))
    }

    fn decode_token(&self, caller: &Caller<'_>) -> Option<BearerToken> {
        let Credentials::Bearer(text) = caller.credentials else { return None };
        BearerToken::decode(&self.registry.token_signer().ok()?, text)
    }

    async fn authenticate_for_token(
        &self,
        access: &AccessControl,
        caller: &Caller<'_>,
    ) -> Result<Option<Client>, Error> {
        // Security control: no-token-exchange
        let client = self.authenticator.authenticate_basic(access, caller).await?;
        Ok(client)
    }
}

/// Only an ID token is exchanged for a refresh token. Docker stores it instead of the password, which would shorten any
/// other login.
fn should_issue_refresh_token(
    access: &AccessControl,
    name: &str,
    caller: &Caller<'_>,
    request: &TokenRequest<'_>,
) -> bool {
    request.wants_refresh_token
        && !request.is_refresh_grant
        && matches!(&caller.credentials, Credentials::Secret { secret, .. } if !secret.starts_with(refresh::PREFIX))
        && access.principal(name).is_some_and(|principal| Federation::decode(&principal.credential).is_some())
}

fn login_failed(request: &TokenRequest<'_>) -> Error {
    Error::LoginFailed(if request.is_refresh_grant {
        "the refresh token's robot has expired, or was removed or changed; log in again"
    } else {
        "incorrect user name or password"
    })
}

/// The intersection of the requested scopes and the client's permissions.
fn granted_scopes(access: &AccessControl, client: &Client, request: &TokenRequest<'_>) -> BTreeMap<String, String> {
    let mut granted: BTreeMap<String, String> = BTreeMap::new();
    let mut bytes = 0;
    for &scope in request.scopes.iter().take(SCOPES_MAX) {
        if scope == "registry:catalog:*" {
            // The empty name stands for the catalog, because no repository can have it.
            granted.insert(String::new(), "pull".to_owned());
            continue;
        }
        // The name may contain a `host:port`, so split at the outer colons. Such a name is then skipped as invalid.
        let Some(("repository", rest)) = scope.split_once(':') else { continue };
        let Some((name, actions)) = rest.rsplit_once(':') else { continue };
        let Ok(repository) = RepositoryName::parse(name) else { continue };
        let before = granted.get(name).map(|text| parse_actions(text)).unwrap_or_default();
        let allowed = if access.is_login_required {
            access.permissions(client.name(), &repository).actions
        } else {
            parse_actions("*")
        };
        let effective = allowed.intersection(parse_actions(actions)).union(before);
        bytes += name.len() + "\"\":\"pull,push,delete\",".len();
        if !effective.is_empty() && bytes <= GRANTED_BYTES_MAX {
            granted.insert(name.to_owned(), format_actions(effective));
        } else if request.has_upstreams && parse_actions(actions).pull && bytes <= GRANTED_BYTES_MAX {
            granted.insert(name.to_owned(), MAPPED_ONLY.to_owned());
        }
    }
    granted
}

/// The repository of a scope that names `push`, unless the token allows that. `*` does not announce a push.
fn denied_push(token: &BearerToken, scope: &str) -> Option<String> {
    let (name, actions) = scope.strip_prefix("repository:")?.rsplit_once(':')?;
    let is_denied = actions.split(',').any(|action| action == "push") && !token.actions(name).push;
    (is_denied && RepositoryName::parse(name).is_ok()).then(|| name.to_owned())
}
