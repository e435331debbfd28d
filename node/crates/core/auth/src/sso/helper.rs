//! The server side of `docker-credential-longshore`. The registry is the issuer's only client: the helper gets a login
//! code through the browser, and exchanges it for a secret and a refresh token that only the cluster can decrypt.

use boxed::boxed;
use credentials::{Pkce, Signer};
use domain::Revision;
use runtime::clock;
use serde::{Deserialize, Serialize};
use state::access::AccessControl;

use super::error::SsoError;
use super::provider::{Expected, Provider};
use super::settings::Issuer;
use crate::authorizer::Authorizer;
use crate::caller::Caller;
use crate::session::{Session, SessionKind};

const CODE_PREFIX: &str = "lsc1-";
const REFRESH_PREFIX: &str = "lsn1-";
const CODE_TTL_MS: u64 = 5 * 60_000;
const STATE_BYTES_MAX: usize = 128;
/// A SHA-256 hash in base64url.
const CHALLENGE_BYTES: usize = 43;

/// The parameters with which the helper opens the browser.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HelperRequest {
    pub code_challenge: String,
    #[serde(default)]
    pub state: String,
    /// The helper's port on 127.0.0.1. Without one, the user copies the code.
    pub port: Option<u16>,
}

impl HelperRequest {
    pub fn is_valid(&self) -> bool {
        let mut bytes = self.code_challenge.bytes().chain(self.state.bytes());
        bytes.all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
            && self.code_challenge.len() == CHALLENGE_BYTES
            && self.state.len() <= STATE_BYTES_MAX
            && self.port.is_none_or(|port| port >= 1024)
    }
}

/// The contents of the helper's refresh token.
#[derive(Serialize, Deserialize)]
pub(super) struct Renewal {
    pub(super) session: Session,
    pub(super) issuer: String,
    /// The issuer's refresh token, if it gave one.
    pub(super) token: Option<String>,
    /// The scopes to repeat with that token.
    #[serde(default)]
    pub(super) scope: String,
}

#[derive(Serialize)]
pub struct HelperCredentials {
    username: String,
    secret: String,
    /// Seconds.
    expires_in: u64,
    refresh_token: Option<String>,
}

pub struct RenewalError {
    pub error: SsoError,
    /// Replaces the helper's refresh token, because the issuer rotated its own before the renewal failed.
    pub refresh_token: Option<String>,
}

impl From<SsoError> for RenewalError {
    fn from(error: SsoError) -> RenewalError {
        RenewalError { error, refresh_token: None }
    }
}

/// A code is a short session of its own, which ends when the code is redeemed.
pub(super) fn issue_code(signer: &Signer, request: &HelperRequest, mut renewal: Renewal) -> String {
    renewal.session.expires_ms = clock::wall_ms() + CODE_TTL_MS;
    signer.seal(CODE_PREFIX, &(&request.code_challenge, renewal))
}

impl Renewal {
    /// The issuer and the user's subject there.
    fn account<'a>(&self, access: &'a AccessControl) -> Result<(Issuer, &'a str), SsoError> {
        let user = access.principal(&self.session.name).and_then(|user| user.sso.as_ref()).ok_or_else(ended)?;
        Ok((Issuer::find(access, &self.issuer, Some(&user.url))?, &user.subject))
    }

    fn to_credentials(&self, signer: &Signer, issuer: &Issuer) -> HelperCredentials {
        HelperCredentials {
            username: self.session.name.clone(),
            secret: self.session.encode(SessionKind::Helper, signer),
            expires_in: issuer.settings.login_ttl_ms / 1000,
            refresh_token: self.token.is_some().then(|| signer.seal(REFRESH_PREFIX, self)),
        }
    }
}

fn ended() -> SsoError {
    SsoError::refused("this login was revoked, or the cluster's keys were rotated; log in again")
}

impl Authorizer {
    #[boxed]
    pub async fn redeem_login_code(
        &self,
        caller: &Caller<'_>,
        code: &str,
        verifier: &str,
    ) -> Result<HelperCredentials, SsoError> {
        let (access, sessions) = (self.admit_sso_step(caller).await?, &self.authenticator.sessions);
        let signer = sessions.signer().await?;
        let invalid =
            || SsoError::refused("the login code is incomplete, expired, used, or from another login; log in again");
        let (challenge, mut renewal): (String, Renewal) = signer.open(CODE_PREFIX, code).ok_or_else(invalid)?;
        let is_valid = challenge == Pkce::challenge_for(verifier) && sessions.is_active(&access, &renewal.session);
        if !is_valid || !sessions.end(&renewal.session).await {
            return Err(invalid());
        }
        let (issuer, _) = renewal.account(&access)?;
        let Session { name, generation, host, .. } = renewal.session;
        renewal.session = Session { host, ..Session::new(&name, Revision(generation), issuer.settings.login_ttl_ms) };
        Ok(renewal.to_credentials(&signer, &issuer))
    }

    /// Asks the issuer about the user again, updates their groups, and extends the session.
    #[boxed]
    pub async fn renew_login(
        &self,
        caller: &Caller<'_>,
        refresh_token: &str,
    ) -> Result<HelperCredentials, RenewalError> {
        let (access, sessions) = (self.admit_sso_step(caller).await?, &self.authenticator.sessions);
        let signer = sessions.signer().await.map_err(SsoError::from)?;
        let renewal: Option<Renewal> = signer.open(REFRESH_PREFIX, refresh_token);
        let mut renewal =
            renewal.filter(|renewal| !sessions.is_revoked(&access, &renewal.session)).ok_or_else(ended)?;
        let (issuer, subject) = renewal.account(&access)?;
        let provider = Provider::connect(&self.authenticator.issuers, &issuer).await?;
        let token = renewal.token.as_deref().unwrap_or_default();
        let mut tokens = provider.refresh(&self.registry, token, &renewal.scope).await?;
        renewal.token = tokens.refresh_token.take().or(renewal.token);
        let renewed = async {
            let claims = provider.claims(&tokens, Expected::Subject(subject)).await?;
            self.start_sso_session(caller, &issuer, &claims, Some(Revision(renewal.session.generation))).await
        };
        match renewed.await {
            // The id stays, so that a logout also ends the earlier secrets.
            Ok(session) => renewal.session.expires_ms = session.expires_ms,
            Err(error @ SsoError::Refused(_)) => return Err(error.into()),
            Err(error) => {
                return Err(RenewalError { error, refresh_token: Some(signer.seal(REFRESH_PREFIX, &renewal)) });
            }
        }
        Ok(renewal.to_credentials(&signer, &issuer))
    }

    /// Ends the login that a secret or a refresh token belongs to. Unknown tokens are ignored, as in RFC 7009.
    #[boxed]
    pub async fn revoke_login(&self, caller: &Caller<'_>, token: &str) -> Result<(), SsoError> {
        self.admit_sso_step(caller).await?;
        let sessions = &self.authenticator.sessions;
        let renewal: Option<Renewal> = sessions.signer().await?.open(REFRESH_PREFIX, token);
        let session = renewal.map(|renewal| renewal.session).or_else(|| sessions.decode(SessionKind::Helper, token));
        if let Some(session) = session {
            sessions.end(&session).await;
        }
        Ok(())
    }
}
