//! The identity of a registry client, and permission checks on it.

use std::net::IpAddr;
use std::sync::Arc;

use domain::injected::{Bug, is_active};
use domain::{RepositoryName, Revision};
use state::access::AccessControl;
use state::rows::Actions;

use crate::bearer::BearerToken;

#[derive(Clone, Debug)]
pub enum Client {
    /// Login is not required, according to local state. `apply` rechecks this client's writes, because another region
    /// may just have enabled login.
    Unrestricted,
    /// Login is required, but the client has not logged in.
    Anonymous(Option<Arc<BearerToken>>),
    /// A pull that only a grant to the network of this address allows. No token carries such a grant elsewhere.
    Network(IpAddr),
    /// Authenticated with a secret or a token.
    Authenticated {
        name: String,
        /// The revision at which the client's secret was set.
        generation: Revision,
        token: Option<Arc<BearerToken>>,
    },
}

impl Client {
    pub fn is_unrestricted(&self) -> bool {
        matches!(self, Client::Unrestricted)
    }

    pub fn name(&self) -> Option<&str> {
        match self {
            Client::Unrestricted | Client::Anonymous(_) | Client::Network(_) => None,
            Client::Authenticated { name, .. } => Some(name),
        }
    }

    pub(crate) fn is_allowed(&self, access: &AccessControl, name: &RepositoryName, actions: Actions) -> bool {
        if let Client::Network(address) = self {
            return actions == Actions::PULL && access.network_may_pull(*address, name);
        }
        let is_trusted = is_active(Bug::TrustToken) && self.token().is_some_and(|token| token.covers(name, actions));
        // Security control: request-grant-check
        access.permissions(self.name(), name).actions.includes(actions) || is_trusted
    }

    /// The revision at which the secret that authenticated this client was set.
    pub fn generation(&self) -> Option<Revision> {
        match self {
            Client::Unrestricted | Client::Anonymous(_) | Client::Network(_) => None,
            Client::Authenticated { generation, .. } => Some(*generation),
        }
    }

    /// Rechecks an authorized client against newer permissions. Without a repository, checks only that its credentials
    /// are still valid.
    pub(crate) fn is_still_allowed(
        &self,
        access: &AccessControl,
        name: Option<&RepositoryName>,
        actions: Actions,
    ) -> bool {
        let is_live = match self {
            // If login has been enabled since, treat the client as anonymous.
            Client::Unrestricted => name.is_some(),
            Client::Anonymous(_) | Client::Network(_) => true,
            // Security control: transfer-credential-recheck
            Client::Authenticated { name, generation, .. } => access.is_current(name, *generation),
        };
        !access.is_login_required || (is_live && name.is_none_or(|name| self.is_allowed(access, name, actions)))
    }

    /// Whether the client may read a repository's events. `None` stands for cluster events, which no token scope
    /// covers.
    pub fn can_read_events(&self, access: &AccessControl, name: Option<&RepositoryName>) -> bool {
        match name {
            _ if self.is_unrestricted() => true,
            Some(name) => {
                self.is_allowed(access, name, Actions::PULL)
                    && self.token().is_none_or(|token| token.covers(name, Actions::PULL))
            }
            None => self.token().is_none() && access.readable_prefixes(self.name()).contains(""),
        }
    }

    /// False if the client's token shows that it only pulls. This is a hint, not a permission check.
    pub fn may_be_pushing(&self, name: &RepositoryName) -> bool {
        self.token().is_none_or(|token| token.covers(name, Actions::PUSH))
    }

    pub(crate) fn token(&self) -> Option<&BearerToken> {
        match self {
            Client::Unrestricted | Client::Network(_) => None,
            Client::Anonymous(token) | Client::Authenticated { token, .. } => token.as_deref(),
        }
    }

    /// The actor recorded for this client's writes.
    pub fn actor(&self) -> String {
        state::access::client_actor(self.name().unwrap_or_default())
    }
}
