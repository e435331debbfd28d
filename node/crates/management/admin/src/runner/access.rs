//! The access rule that every route of the API and the console declares. Their routers enforce it.

use super::context::Context;
use crate::{Error, Operation};

/// The least that a caller needs. The query or change then decides about the things that the request names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Grants decide, and may include anonymous callers.
    Anyone,
    Account,
    /// An account, unless the registry requires no login.
    AccountOrOpen,
    /// A role that permits the operation.
    Role(Operation),
    /// That role, unless the registry requires no login.
    RoleOrOpen(Operation),
    /// That role, or `admin` on some namespace.
    RoleOrTeam(Operation),
}

impl Access {
    pub fn check(self, caller: &Context) -> Result<(), Error> {
        match self {
            Access::Anyone => Ok(()),
            Access::AccountOrOpen | Access::RoleOrOpen(_) if caller.viewer().is_registry_open() => Ok(()),
            Access::RoleOrTeam(_) if !caller.administered_prefixes().is_empty() => Ok(()),
            Access::RoleOrTeam(operation) => {
                caller.authorize(operation).map_err(|_| caller.needs_admin("the namespace", operation))
            }
            Access::Account | Access::AccountOrOpen => caller.require_account().map(drop),
            Access::Role(operation) | Access::RoleOrOpen(operation) => caller.authorize(operation),
        }
    }
}
