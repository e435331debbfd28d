//! Finds or creates the user of a verified login, and records the groups that the issuer gives them.

use std::sync::Arc;
use std::time::Duration;

use consensus::Origin;
use credentials::oidc::Claims;
use domain::Revision;
use registry::{WriteFault, permissions};
use state::access::{AccessControl, Inactivity};
use state::command::{AuthChange, IdentityChange, SsoLink};
use state::outcome::InvalidCommand;
use state::rows::SsoAttempt;

use super::error::{SsoError, quote};
use super::settings::Issuer;
use crate::authorizer::Authorizer;
use crate::caller::Caller;
use crate::denial::describe_inactivity;
use crate::session::Session;

/// Source: OpenID Connect Core 1.0 §2.
const SUBJECT_BYTES_MAX: usize = 255;
const RECORD_TIMEOUT: Duration = Duration::from_secs(3);
const NO_QUORUM: &str = "your account has to be created or updated, and this region cannot reach a majority of the \
    regions; retry later, or use another region";

impl Authorizer {
    /// Counts a step of a login against the caller's address. Returns the newest permissions that are available.
    pub(super) async fn admit_sso_step(&self, caller: &Caller<'_>) -> Result<Arc<AccessControl>, SsoError> {
        if !self.sso_limiter.try_acquire(caller.address.clone()) {
            return Err(SsoError::Unavailable("too many logins from this address; try again in a minute".to_owned()));
        }
        let local = self.local_permissions().await?;
        Ok(self.newest_permissions().await.unwrap_or(local))
    }

    /// Starts a session for the user whom `claims` describe. `renews` is the generation of a session that is renewed.
    pub(super) async fn start_sso_session(
        &self,
        caller: &Caller<'_>,
        issuer: &Issuer,
        claims: &Claims,
        renews: Option<Revision>,
    ) -> Result<Session, SsoError> {
        let subject = quote(claims.subject());
        self.authenticator.sessions.count_login(&format!("{} {subject}", issuer.name))?;
        let result = self.admit_user(caller, issuer, claims, renews).await;
        let refusal = match &result {
            Ok(_) if renews.is_none() => String::new(),
            Err(SsoError::Refused(reason) | SsoError::ClaimWithheld(reason)) => reason.clone(),
            Ok(_) | Err(SsoError::Unavailable(_)) => return result,
        };
        if self.registry.time_without_quorum().is_none() {
            let claims = issuer.describe_claims(claims);
            let attempt = SsoAttempt { at_ms: runtime::clock::wall_ms(), subject, refusal, claims };
            let change = AuthChange::Identity(IdentityChange::RecordAttempt { issuer: issuer.name.clone(), attempt });
            // The record only helps operators, so the login does not depend on it.
            let recording = self.registry.metadata().change_permissions(Origin::system(), change);
            tokio::time::timeout(RECORD_TIMEOUT, recording).await.ok();
        }
        result
    }

    async fn admit_user(
        &self,
        caller: &Caller<'_>,
        issuer: &Issuer,
        claims: &Claims,
        renews: Option<Revision>,
    ) -> Result<Session, SsoError> {
        let (access, subject) = (self.local_permissions().await?, claims.subject());
        if subject.len() > SUBJECT_BYTES_MAX || subject.contains(domain::text::is_unprintable) {
            return Err(SsoError::refused("the identity provider's `sub` claim is not up to 255 printable characters"));
        }
        let user = access.linked_user(&issuer.row.url, subject);
        if let Some(user) = user.filter(|user| user.is_disabled) {
            self.registry.record_failed_login(Some(&user.name), caller.address.as_str());
            return Err(SsoError::Refused(describe_inactivity(user, Inactivity::Disabled)));
        }
        let known = user.and_then(|user| user.sso.as_ref()).filter(|known| known.issuer == issuer.name);
        let origin =
            Origin { address: caller.address.as_str().to_owned(), ..Origin::new(format!("sso:{}", issuer.name)) };
        let propose = |change| self.registry.metadata().change_permissions(origin, AuthChange::Identity(change));
        if let Some(claim) = issuer.unmet_claim(claims) {
            self.registry.record_failed_login(user.map(|user| user.name.as_str()), caller.address.as_str());
            if let Some(user) = user.filter(|_| known.is_some_and(|known| known.robots_until_ms > 0)) {
                // If this fails, the user's other sessions still end when they expire.
                tokio::time::timeout(RECORD_TIMEOUT, propose(IdentityChange::LogOut { name: user.name.clone() }))
                    .await
                    .ok();
            }
            return Err(not_admitted(claim, claims));
        }
        if let Some(claim) = issuer.withheld_claim(claims) {
            return Err(claim_withheld(issuer, claim, subject));
        }
        let name = match user {
            Some(user) => &user.name,
            None => issuer.username(claims).map_err(|reason| ask_for_link(&reason, issuer, subject))?,
        };
        let groups = issuer.groups(claims);
        // Without a quorum, a known user can log in as long as the stored groups give no more than the issuer does.
        let needs_quorum = known.is_none_or(|known| known.groups.iter().any(|group| !groups.contains(group)));
        if needs_quorum || self.registry.time_without_quorum().is_none() {
            let link = SsoLink { name: name.to_owned(), issuer: issuer.name.clone(), subject: subject.to_owned() };
            let recording =
                propose(IdentityChange::LogIn { link, issuer_revision: issuer.row.changed, groups, renews });
            let recorded = tokio::time::timeout(RECORD_TIMEOUT, recording).await;
            match recorded.unwrap_or(Err(WriteFault::OutcomeUnknown.into())) {
                Ok(_) => {}
                Err(permissions::Error::Invalid(InvalidCommand::AccountConflict)) => {
                    let reason = format!("the name `{name}` belongs to another account");
                    return Err(ask_for_link(&reason, issuer, subject));
                }
                Err(permissions::Error::Fault(WriteFault::Denied)) => return Err(inactive_account()),
                Err(permissions::Error::Fault(_)) if !needs_quorum => {}
                Err(permissions::Error::Fault(_)) => return Err(SsoError::Unavailable(NO_QUORUM.to_owned())),
                Err(error) => return Err(SsoError::Unavailable(format!("cannot record your login: {error}"))),
            }
        }
        let access = self.local_permissions().await?;
        let user = access.linked_user(&issuer.row.url, subject).and_then(|user| access.principal(&user.name));
        let user = user.filter(|user| renews.is_none_or(|generation| user.generation == generation));
        let user = user.ok_or_else(inactive_account)?;
        let session = Session::new(&user.name, user.generation, issuer.settings.login_ttl_ms);
        caller.record_for_access_log(&session.client());
        Ok(session)
    }
}

fn not_admitted(claim: &str, claims: &Claims) -> SsoError {
    let cause = if claims.contains(claim) { "" } else { ", because the identity provider did not send it" };
    SsoError::Refused(format!(
        "your `{claim}` claim does not allow you to use this registry{cause}; ask an operator, who can see the \
         received claims in `cluster-cli sso list`"
    ))
}

fn claim_withheld(issuer: &Issuer, claim: &str, subject: &str) -> SsoError {
    tracing::warn!(
        code = "sso_claim_withheld",
        issuer = issuer.name,
        claim,
        subject,
        "identity provider left a claim out of the ID token; have it send fewer groups, or use app roles"
    );
    SsoError::ClaimWithheld(format!(
        "the identity provider left your `{claim}` claim out of the ID token (an overage), usually because you are in \
         too many groups; ask an operator to have it send only the groups that are assigned to this application, or \
         app roles"
    ))
}

fn inactive_account() -> SsoError {
    SsoError::refused("your account has expired or was just logged out; log in again, or ask an operator")
}

fn ask_for_link(reason: &str, issuer: &Issuer, subject: &str) -> SsoError {
    let subject = quote(subject).replace('\'', r"'\''");
    SsoError::Refused(format!(
        "{reason}; ask an owner of the cluster to choose your account with `cluster-cli sso link USER --issuer {} \
         --subject '{subject}'`",
        issuer.name
    ))
}
