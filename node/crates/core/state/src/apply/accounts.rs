//! Disables and enables users, and lets users change their own password (format level 14 and later).

use domain::token::PASSWORD_HASH_PREFIX;

use super::{ApplyContext, ApplyError, require};
use crate::access::client_name;
use crate::outcome::{Refusal, TeamRefusal};
use crate::rows::Principal;
use crate::table::Error;
use crate::table::access::PrincipalRow;
use crate::table::cluster::Marker;
use crate::table::identity::named;
use crate::table::read::ReadState;
use crate::table::space::{self, Space};

impl ApplyContext<'_> {
    pub(super) fn set_disabled(&mut self, name: &str, is_disabled: bool) -> Result<(), ApplyError> {
        let is_user = Principal::is_user_credential(&self.require_principal(name)?.credential);
        require(is_user || !is_disabled, TeamRefusal::NotUser)?;
        let key = named(Space::DisabledUsers, name);
        if self.state.contains_key(&key)? == is_disabled {
            return Ok(());
        }
        self.state.set(key, is_disabled.then_some(&Marker))?;
        let (robots, _) = self.accounts_named_after(name)?;
        for account in robots.iter().map(String::as_str).chain([name]) {
            // Security control: enabling-revives-no-session
            self.revoke_tokens(account)?;
        }
        Ok(())
    }

    /// Ends all tokens and sessions of an account. Only its current secret stays valid.
    pub(super) fn revoke_tokens(&mut self, name: &str) -> Result<(), Error> {
        self.state.delete(named(Space::PreviousSecrets, name))?;
        let key = space::principal(name);
        let row = self.state.row::<PrincipalRow>(&key)?.map(|row| PrincipalRow { generation: self.index, ..row });
        self.state.set(key, row.as_ref())
    }

    /// A client may change only its own password, whatever its role.
    pub(super) fn authorize_password_change(&self, name: &str) -> Result<(), ApplyError> {
        let Some(client) = client_name(&self.proposal.actor) else { return Ok(()) };
        // Security control: own-password-only
        if client != name {
            return Err(Refusal::Denied.into());
        }
        self.acting_user(client).map(drop)
    }

    pub(super) fn change_password(&mut self, name: &str, before: &str, after: &str) -> Result<(), ApplyError> {
        let row = self.require_principal(name)?;
        let has_password = Principal::is_user_credential(&row.credential) && row.credential != Principal::NO_PASSWORD;
        require(has_password && after.starts_with(PASSWORD_HASH_PREFIX), TeamRefusal::NoPassword)?;
        // A client that knew the old password must not undo an operator's reset.
        require(row.credential == before, TeamRefusal::PasswordConflict)?;
        let actor = self.proposal.actor.clone();
        let row = PrincipalRow { credential: after.to_owned(), generation: self.index, actor, ..row };
        Ok(self.state.put(space::principal(name), &row)?)
    }
}
