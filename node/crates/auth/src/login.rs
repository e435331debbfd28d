//! Password login to the console, and logout.

use std::time::Duration;

use credentials::Federation;

use crate::authorizer::Authorizer;
use crate::caller::Caller;
use crate::error::Error;
use crate::session::{CookieValue, Session, SessionKind};

const SESSION_TTL_MS: u64 = 12 * 3_600_000;

impl Authorizer {
    /// Exchanges a password or a robot secret for a console session.
    pub async fn log_in(&self, caller: &Caller<'_>) -> Result<CookieValue, Error> {
        let viewer = self.viewer(caller, None).await?;
        let account = viewer.name().and_then(|name| viewer.access().principal(name));
        // A session must not extend the life of a short-lived token.
        let account = account
            .filter(|account| !viewer.has_session() && Federation::decode(&account.credential).is_none())
            .ok_or(Error::PasswordRequired)?;
        let sessions = &self.authenticator.sessions;
        sessions.count_login(&account.name)?;
        let session = Session::new(&account.name, account.generation, SESSION_TTL_MS);
        let value = session.encode(SessionKind::Console, &sessions.signer().await?);
        Ok(CookieValue { value, lifetime: Duration::from_millis(SESSION_TTL_MS) })
    }

    /// Ends a session, so that a copy of the cookie is useless too.
    pub async fn log_out(&self, cookie: &str) {
        let sessions = &self.authenticator.sessions;
        if let Some(session) = sessions.decode(SessionKind::Console, cookie) {
            sessions.end(&session).await;
        }
    }
}
