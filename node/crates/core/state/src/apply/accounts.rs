//! Disables and enables accounts, and lets users change their own password (format level 14 and later).

use domain::token::PASSWORD_HASH_PREFIX;

use super::{ApplyContext, ApplyError, require};
use crate::access::client_name;
use crate::level::SAFE_DEFAULTS_LEVEL;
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
        require(is_user || !is_disabled || self.can_disable_robots(), TeamRefusal::NotUser)?;
        let key = named(Space::DisabledUsers, name);
        let was_disabled = self.state.contains_key(&key)?;
        let is_client = self.client().is_some();
        // An operator also takes over a robot that its user or team has disabled.
        if !is_user && self.can_disable_robots() && (!is_client || was_disabled != is_disabled) {
            self.state.set(named(Space::SelfDisabledRobots, name), (is_client && is_disabled).then_some(&Marker))?;
        }
        if was_disabled == is_disabled {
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

    pub(super) fn can_disable_robots(&self) -> bool {
        self.meta.format_level >= SAFE_DEFAULTS_LEVEL
    }

    /// A user may disable their own robots and those of their namespaces, and enable those that no operator disabled.
    pub(super) fn authorize_disabling(&self, client: &str, name: &str, is_disabled: bool) -> Result<(), ApplyError> {
        require(self.can_disable_robots(), Refusal::Denied)?;
        let user = self.acting_user(client)?;
        match self.namespace_of(name)? {
            Some(namespace) => self.require_admin(&user, namespace)?,
            None => require(self.owner_of(name)? == Some(client), Refusal::Denied)?,
        }
        let is_by_operator = self.state.contains_key(&named(Space::DisabledUsers, name))?
            && !self.state.contains_key(&named(Space::SelfDisabledRobots, name))?;
        require(is_disabled || !is_by_operator, Refusal::Denied)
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
