//! The caller of a management operation: an account, an anonymous visitor or an operator's key.

use std::sync::Arc;
use std::time::Duration;

use boxed::boxed;
use consensus::Origin;
use domain::{RepositoryName, Role};
use state::access::AccessControl;
use state::rows::{Actions, Permissions, Principal};

use crate::authorizer::Authorizer;
use crate::caller::{Caller, Credentials};
use crate::client::Client;
use crate::error::Error;
use crate::session::{Session, SessionKind};

/// How long refused credentials wait for changes that another region has just made.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// An identity together with the permissions that were current when it was verified.
#[derive(Clone, Debug)]
pub struct Viewer {
    client: Client,
    access: Arc<AccessControl>,
    session: Option<Session>,
    /// The name and role of an operator's key. Such a caller has no account.
    operator: Option<(String, Role)>,
}

impl Viewer {
    /// The account. `None` for an anonymous visitor and for an operator's key.
    pub fn name(&self) -> Option<&str> {
        self.client.name()
    }

    pub fn role(&self) -> Option<Role> {
        match &self.operator {
            Some((_, role)) => Some(*role),
            None => self.access.role(self.name()?),
        }
    }

    /// True for an operator's key, as opposed to an account with a role.
    pub fn is_operator(&self) -> bool {
        self.operator.is_some()
    }

    /// True for this role or a higher one.
    pub fn has_role(&self, role: Role) -> bool {
        self.role() >= Some(role)
    }

    /// True with any role, and for an anonymous visitor of an open registry. Other viewers are not shown `cluster-cli`.
    pub fn may_be_operator(&self) -> bool {
        self.role().is_some() || (self.is_registry_open() && self.name().is_none())
    }

    /// False for robots, CI identities and anonymous visitors.
    pub fn is_user(&self) -> bool {
        self.name().and_then(|name| self.access.principal(name)).is_some_and(Principal::is_user)
    }

    /// True if the viewer can log out.
    pub fn has_session(&self) -> bool {
        self.session.is_some()
    }

    pub fn client(&self) -> &Client {
        &self.client
    }

    pub fn is_registry_open(&self) -> bool {
        !self.access.is_login_required
    }

    /// What the viewer may do in a repository under `/v2`. Roles add nothing to it.
    pub fn permissions(&self, repository: &RepositoryName) -> Permissions {
        if self.is_registry_open() {
            return Permissions { actions: Actions { admin: false, ..Actions::ALL }, ..Permissions::default() };
        }
        self.access.permissions(self.name(), repository)
    }

    pub fn access(&self) -> &Arc<AccessControl> {
        &self.access
    }

    /// The origin of the viewer's changes, which `apply` authorizes again.
    pub fn origin(&self, address: impl Into<String>) -> Origin {
        if let Some((name, _)) = &self.operator {
            return Origin { address: address.into(), ..Origin::new(name) };
        }
        Origin {
            address: address.into(),
            generation: self.client.generation(),
            uses_role: self.has_role(Role::Operate),
            ..Origin::new(self.client.actor())
        }
    }
}

impl Authorizer {
    /// Identifies a caller by their credentials or, if there are none, by a session cookie. A visitor whose session has
    /// ended is anonymous.
    #[boxed]
    pub async fn viewer(&self, caller: &Caller<'_>, cookie: Option<&str>) -> Result<Viewer, Error> {
        let viewer = match &caller.credentials {
            Credentials::Absent => self.session_viewer(cookie).await?,
            // Clients hand these tokens to builders and mirrors, so they must never carry a role.
            Credentials::Bearer(_) => {
                return Err(Error::invalid_credentials(
                    "bearer tokens are valid only under /v2; use Basic authentication",
                ));
            }
            _ => self.account_viewer(caller).await?,
        };
        caller.record_for_access_log(&viewer.client);
        Ok(viewer)
    }

    /// An operator whom the peer listener has authenticated.
    pub fn operator(&self, name: &str, role: Role) -> Result<Viewer, Error> {
        let access = self.registry.access()?;
        Ok(Viewer {
            client: self.anonymous_client(&access),
            access,
            session: None,
            operator: Some((name.to_owned(), role)),
        })
    }

    async fn account_viewer(&self, caller: &Caller<'_>) -> Result<Viewer, Error> {
        let mut access = self.local_permissions().await?;
        let mut verified = self.authenticator.authenticate_basic(&access, caller).await;
        if matches!(verified, Ok(None) | Err(Error::InvalidCredentials { .. } | Error::AccountInactive(_)))
            && let Some(newer) = self.newest_permissions().await.filter(|newer| !Arc::ptr_eq(newer, &access))
        {
            access = newer;
            verified = self.authenticator.authenticate_basic(&access, caller).await;
        }
        let client = verified?.ok_or_else(|| Error::invalid_credentials("incorrect user name or password"))?;
        let session = match &caller.credentials {
            Credentials::Secret { secret, .. } => self.authenticator.sessions.decode(SessionKind::Helper, secret),
            _ => None,
        };
        Ok(Viewer { client, access, session, operator: None })
    }

    async fn session_viewer(&self, cookie: Option<&str>) -> Result<Viewer, Error> {
        let (mut access, sessions) = (self.local_permissions().await?, &self.authenticator.sessions);
        let session = cookie.and_then(|cookie| sessions.decode(SessionKind::Console, cookie));
        if session.as_ref().is_some_and(|session| session.may_be_newer_than(&access)) {
            access = self.newest_permissions().await.unwrap_or(access);
        }
        let session = session.filter(|session| sessions.is_active(&access, session));
        let client = session.as_ref().map_or_else(|| self.anonymous_client(&access), Session::client);
        Ok(Viewer { client, access, session, operator: None })
    }

    fn anonymous_client(&self, access: &AccessControl) -> Client {
        if access.is_login_required { Client::Anonymous(None) } else { Client::Unrestricted }
    }

    /// The permissions after a linearizable read, if that succeeds quickly.
    pub(crate) async fn newest_permissions(&self) -> Option<Arc<AccessControl>> {
        if self.registry.time_without_quorum().is_some() {
            return None;
        }
        tokio::time::timeout(CATCH_UP_TIMEOUT, self.registry.access_linearizable()).await.ok()?
    }

    /// The same viewer with the current permissions, for long responses. Fails once their login has ended.
    #[boxed]
    pub async fn refresh_viewer(&self, viewer: &Viewer) -> Result<Viewer, Error> {
        self.local_permissions().await?;
        self.recheck(viewer)
    }

    /// Like [`Authorizer::refresh_viewer`], but does not enforce the limit on stale permissions.
    pub fn recheck(&self, viewer: &Viewer) -> Result<Viewer, Error> {
        let access = self.registry.access()?;
        let Client::Authenticated { name, generation, .. } = &viewer.client else {
            return Ok(Viewer { client: self.anonymous_client(&access), access, session: None, ..viewer.clone() });
        };
        let is_active = |session| self.authenticator.sessions.is_active(&access, session);
        if !access.is_current(name, *generation) || !viewer.session.as_ref().is_none_or(is_active) {
            return Err(Error::invalid_credentials("your login has ended; log in again"));
        }
        Ok(Viewer { access, ..viewer.clone() })
    }

    /// Counts one change against the viewer's rate limit. The role `operate` has none.
    pub fn count_change(&self, viewer: &Viewer) -> Result<(), Error> {
        let name = viewer.name().unwrap_or_default();
        let is_allowed = viewer.has_role(Role::Operate) || self.change_limiter.try_acquire(name.to_owned());
        is_allowed.then_some(()).ok_or(Error::TooManyChanges)
    }

    /// False once a viewer has looked up as many names as they could make changes. It leaves that limit unused.
    pub fn count_lookup(&self, viewer: &Viewer) -> bool {
        self.change_limiter.try_acquire(format!("{} lookups", viewer.name().unwrap_or_default()))
    }
}
