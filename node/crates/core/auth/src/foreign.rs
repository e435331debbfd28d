//! Recognizes credentials that are meant for another registry. dockerd sends its Docker Hub login to every mirror.

use crate::authorizer::Authorizer;
use crate::bearer::BearerToken;
use crate::caller::{Caller, Credentials};
use crate::passwords::{LoginOutcome, previous_generation};
use crate::refresh;
use crate::session::is_helper_secret;

impl Authorizer {
    /// Makes the caller anonymous unless its credentials are this registry's.
    ///
    /// A wrong password is not a failed login here, and causes no lockout on the registry's other names. It counts
    /// against a separate limit, beyond which no password is checked. Otherwise passwords could be guessed freely.
    pub async fn drop_foreign_credentials(&self, caller: &mut Caller<'_>) {
        if !self.has_local_credentials(caller).await {
            caller.credentials = Credentials::Absent;
        }
    }

    async fn has_local_credentials(&self, caller: &Caller<'_>) -> bool {
        let Some(access) = self.registry.access().ok().filter(|access| access.is_login_required) else { return false };
        match &caller.credentials {
            Credentials::Absent | Credentials::Unrecognized => false,
            Credentials::InvalidRequest(_) => true,
            Credentials::Refresh(token) => token.starts_with(refresh::PREFIX),
            Credentials::Bearer(token) => {
                self.registry.token_signer().is_ok_and(|signer| BearerToken::verify(&signer, token, true).is_some())
            }
            Credentials::Secret { name, secret } => {
                is_helper_secret(secret)
                    || (name.is_empty() && secret.starts_with(refresh::PREFIX))
                    || previous_generation(&access, name, secret).is_some()
                    || self.alias_passwords.check(access.principal(name), name, secret, caller.address).await
                        == Ok(LoginOutcome::Correct)
            }
        }
    }
}
