//! Verifies a caller's credentials and returns the client that they identify.

use std::sync::Arc;

use credentials::Federation;
use domain::fair_share;
use registry::Handle;
use runtime::clock;
use state::access::{AccessControl, Inactivity};

use crate::bearer::TokenCache;
use crate::caller::{Caller, Credentials};
use crate::client::Client;
use crate::denial::describe_inactivity;
use crate::error::Error;
use crate::oidc::{OidcVerifier, Verdict};
use crate::passwords::{LoginOutcome, PasswordVerifier, previous_generation};
use crate::refresh;
use crate::rehash::Rehasher;
use crate::session::{Sessions, is_helper_secret};

pub(crate) struct Authenticator {
    registry: Handle,
    passwords: Arc<PasswordVerifier>,
    rehasher: Rehasher,
    tokens: TokenCache,
    pub(crate) issuers: Arc<OidcVerifier>,
    pub(crate) sessions: Sessions,
}

impl Authenticator {
    pub(crate) fn new(registry: Handle, issuers: Arc<OidcVerifier>) -> Authenticator {
        let sessions = Sessions::new(registry.clone(), issuers.tasks.clone());
        let rehasher = Rehasher::new(registry.clone(), issuers.tasks.clone());
        let tokens = TokenCache::default();
        Authenticator { registry, rehasher, passwords: Arc::default(), tokens, issuers, sessions }
    }

    /// Returns `None` if the request's credentials are invalid.
    pub(crate) async fn authenticate(
        &self,
        access: &AccessControl,
        caller: &Caller<'_>,
        is_upload: bool,
    ) -> Result<Option<Client>, Error> {
        let Credentials::Bearer(text) = caller.credentials else {
            return self.authenticate_basic(access, caller).await;
        };
        let signer = self.registry.token_signer()?;
        let Some(token) = self.tokens.verify(&signer, text, is_upload) else { return Ok(None) };
        let Some((name, generation)) = token.holder() else { return Ok(Some(Client::Anonymous(Some(token)))) };
        // Security control: bearer-token-revocation
        let is_live = access.is_current(name, generation);
        let name = name.to_owned();
        Ok(is_live.then_some(Client::Authenticated { name, generation, token: Some(token) }))
    }

    /// Authenticates with a secret or a refresh token, or as anonymous. Bearer tokens are rejected, because a stolen
    /// token could otherwise be renewed forever.
    pub(crate) async fn authenticate_basic(
        &self,
        access: &AccessControl,
        caller: &Caller<'_>,
    ) -> Result<Option<Client>, Error> {
        let client = match &caller.credentials {
            Credentials::Absent => Ok(Some(Client::Anonymous(None))),
            Credentials::Secret { name, secret } => {
                self.verify_secret(access, name.clone(), secret, caller.address).await
            }
            Credentials::Refresh(token) if token.starts_with(refresh::PREFIX) => {
                self.verify_refresh_token(access, token)
            }
            Credentials::Refresh(_) => {
                Err(Error::InvalidRequest("this registry did not issue the refresh token; log in again".to_owned()))
            }
            Credentials::Bearer(_) | Credentials::Unrecognized => Ok(None),
            Credentials::InvalidRequest(reason) => Err(Error::InvalidRequest((*reason).to_owned())),
        }?;
        if let Some(Client::Authenticated { name, generation, .. }) = &client
            && access.account(name).is_some_and(|account| !account.is_user())
        {
            self.registry.record_robot_login(name, *generation);
        }
        Ok(client)
    }

    /// Verifies a password, robot secret, ID token or refresh token. Returns `None` if it is wrong.
    async fn verify_secret(
        &self,
        access: &AccessControl,
        name: String,
        secret: &str,
        from: &fair_share::Client,
    ) -> Result<Option<Client>, Error> {
        // No other secret is that long. The answer is the same for every name, so it reveals no account.
        credentials::oidc::check_size(secret).map_err(|error| Error::invalid_credentials(error.to_string()))?;
        let principal = access.account(&name);
        let inactivity = access.inactivity(&name);
        // containerd repeats a refused refresh grant as a GET, with the token as the password and no name.
        if secret.starts_with(refresh::PREFIX) && name.is_empty() {
            return self.verify_refresh_token(access, secret);
        }
        if is_helper_secret(secret) {
            return self.sessions.verify_helper_secret(access, secret).map(Some);
        }
        if let Some(generation) = previous_generation(access, &name, secret) {
            return Ok(Some(Client::Authenticated { name, generation, token: None }));
        }
        // The node must not contact an issuer whose approval was withdrawn.
        let federated = principal.filter(|_| !matches!(inactivity, Some(Inactivity::IssuerNotApproved)));
        let verdict = match federated.and_then(|account| Federation::decode(&account.credential)) {
            Some(federation) => self.verify_id_token(&name, &federation, secret).await?,
            None => Verdict::Invalid,
        };
        let outcome = match verdict {
            Verdict::Valid => LoginOutcome::Correct,
            Verdict::Expired { ago_s } => {
                self.registry.record_failed_login(Some(&name), from.as_str());
                let message = format!("the ID token expired {ago_s} s ago; log in again with a new one");
                return Err(Error::InvalidCredentials { scope: String::new(), message });
            }
            // Treat it like any wrong password, so that the response does not reveal which accounts use OIDC.
            Verdict::Invalid => self.passwords.check(principal, &name, secret, from).await?,
        };
        if [LoginOutcome::Wrong, LoginOutcome::RateLimited].contains(&outcome) {
            self.registry.record_failed_login(principal.map(|account| account.name.as_str()), from.as_str());
        }
        // Security control: unknown-account-rate-limit
        if outcome == LoginOutcome::RateLimited {
            let message = "too many wrong passwords from this address; try again in a minute";
            return Err(Error::TooManyLogins(message));
        }
        let Some(account) = principal.filter(|_| outcome == LoginOutcome::Correct) else { return Ok(None) };
        // Security control: inactive-account-login
        if let Some(inactivity) = inactivity {
            self.registry.record_failed_login(Some(&name), from.as_str());
            return Err(Error::AccountInactive(describe_inactivity(account, inactivity)));
        }
        self.rehasher.on_login(account, secret);
        Ok(Some(Client::Authenticated { name, generation: account.generation, token: None }))
    }

    /// The robot that a refresh token was issued to. `None` if it has since been removed, been renewed or expired.
    fn verify_refresh_token(&self, access: &AccessControl, token: &str) -> Result<Option<Client>, Error> {
        let verified = refresh::verify(&self.registry.token_signer()?, token, clock::wall_ms() / 1000);
        let (name, generation) =
            verified.map_err(|error| Error::InvalidCredentials { scope: String::new(), message: error.to_string() })?;
        // Security control: refresh-token-revocation
        Ok(access.is_current(&name, generation).then_some(Client::Authenticated { name, generation, token: None }))
    }

    async fn verify_id_token(&self, name: &str, federation: &Federation, token: &str) -> Result<Verdict, Error> {
        // The cause is only logged. It would reveal the issuer's response to an unauthenticated client.
        let unavailable =
            |_| Error::Unavailable("cannot fetch the signing keys of the token's identity provider; retry later");
        self.issuers.verify(name, federation, &self.registry.service(), token).await.map_err(unavailable)
    }
}
