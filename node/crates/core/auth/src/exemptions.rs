//! Finds out whether a reader is a scanner, or may pull past the pull gate.
//!
//! No token carries these permissions. They follow the account's current grants, even where login is not required.

use boxed::boxed;
use domain::RepositoryName;
use registry::ReadFault;

use crate::authorizer::Authorizer;
use crate::caller::{Caller, Credentials};
use crate::client::Client;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Exemptions {
    /// Its reads count neither as pulls, nor for retention or eviction.
    pub is_scanner: bool,
    pub may_bypass: bool,
}

impl Authorizer {
    /// For a client that has logged in, or is anonymous.
    pub fn exemptions(&self, client: &Client, repository: &RepositoryName) -> Result<Exemptions, ReadFault> {
        let access = self.registry.access()?;
        if !access.has_reserved_grants() {
            return Ok(Exemptions::default());
        }
        let actions = access.permissions(client.name(), repository).actions;
        Ok(Exemptions { is_scanner: actions.scan, may_bypass: actions.scan || actions.bypass })
    }

    /// Where login is not required, authorization ignores credentials. This verifies them if they can exempt the
    /// caller. Wrong ones leave it anonymous.
    #[boxed]
    pub async fn identify_reader(&self, caller: &Caller<'_>, repository: &RepositoryName) -> Option<Client> {
        let access = self.registry.access().ok().filter(|access| access.has_reserved_grants())?;
        // Checking a password is expensive, and a wrong one is recorded.
        if let Credentials::Secret { name, .. } = &caller.credentials
            && access.permissions(Some(name.as_str()), repository).actions.reserved().is_empty()
        {
            return None;
        }
        self.authenticator.authenticate(&access, caller, false).await.ok().flatten()
    }
}
