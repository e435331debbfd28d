//! Password login to the console, logout, and the check of a password before it is changed.

use std::time::Duration;

use boxed::boxed;
use credentials::Federation;
use domain::fair_share;
use state::rows::Principal;

use crate::authorizer::Authorizer;
use crate::caller::Caller;
use crate::error::Error;
use crate::passwords::LoginOutcome;
use crate::session::{CookieValue, Session, SessionKind};

const SESSION_TTL_MS: u64 = 12 * 3_600_000;

impl Authorizer {
    /// Exchanges a password or a robot secret for a console session.
    #[boxed]
    pub async fn log_in(&self, caller: &Caller<'_>) -> Result<CookieValue, Error> {
        let viewer = self.viewer(caller, None).await?;
        let account = viewer.name().and_then(|name| viewer.access().principal(name));
        // A session must not extend the life of a short-lived token.
        let account = account
            .filter(|account| !viewer.has_session() && Federation::decode(&account.credential).is_none())
            .ok_or(Error::PasswordRequired)?;
        let sessions = &self.authenticator.sessions;
        sessions.count_login(&account.name)?;
        // The session of a robot's previous secret ends with that secret.
        let generation = viewer.client().generation().ok_or(Error::PasswordRequired)?;
        let session = Session::new(&account.name, generation, SESSION_TTL_MS);
        let value = session.encode(SessionKind::Console, &sessions.signer().await?);
        Ok(CookieValue { value, lifetime: Duration::from_millis(SESSION_TTL_MS) })
    }

    /// Fails unless `password` is that of `user`, who is logged in already.
    #[boxed]
    pub async fn confirm_password(
        &self,
        user: &Principal,
        password: &str,
        from: &fair_share::Client,
    ) -> Result<(), Error> {
        let outcome = self.current_passwords.check(Some(user), &user.name, password, from).await?;
        // Security control: password-change-needs-current
        if outcome == LoginOutcome::Correct {
            return Ok(());
        }
        self.registry.record_failed_login(Some(&user.name), from.as_str());
        Err(if outcome == LoginOutcome::RateLimited {
            Error::TooManyLogins("too many wrong passwords from this address; try again in a minute")
        } else {
            Error::Denied("the current password is incorrect".to_owned())
        })
    }

    /// Ends a session, so that a copy of the cookie is useless too. Returns the user's single sign-on issuer, if any.
    #[boxed]
    pub async fn log_out(&self, cookie: &str) -> Option<String> {
        let sessions = &self.authenticator.sessions;
        let session = sessions.decode(SessionKind::Console, cookie)?;
        sessions.end(&session).await;
        let access = self.registry.access().ok()?;
        Some(access.account(&session.name)?.sso.as_ref()?.issuer.clone())
    }
}
