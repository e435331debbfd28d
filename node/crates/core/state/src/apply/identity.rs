//! Manages single sign-on issuers, the users who log in through them, and the end of sessions.

use std::collections::BTreeSet;

use domain::Revision;
use domain::role::{RESERVED_NAMES, is_operator_name};

use super::{ApplyContext, ApplyError, check_limit, require};
use crate::command::{IdentityChange, SsoLink};
use crate::level::SAFETY_LEVEL;
use crate::outcome::{InvalidCommand, LimitKind, Refusal};
use crate::rows::{EndedSessions, Principal, SsoAttempt, SsoIssuer, SsoUser};
use crate::table::access::PrincipalRow;
use crate::table::access_control::ReadAccess as _;
use crate::table::identity::{SsoAttempts, named};
use crate::table::read::ReadState;
use crate::table::space::{self, Space};

/// Part of format level 11.
const ISSUERS_MAX: usize = 16;
/// The groups that an issuer may give one user. Part of format level 14.
const MAPPED_GROUPS_MAX: usize = 1000;
/// An issuer keeps this many accepted logins, and as many refused ones. Part of format level 16.
const ATTEMPTS_MAX: usize = 10;

impl ApplyContext<'_> {
    pub(super) fn change_identity(&mut self, change: &IdentityChange) -> Result<(), ApplyError> {
        match change {
            IdentityChange::SetRole { grantee, role } => self.set_role(grantee, *role),
            IdentityChange::SetGroup { group, replace, add, remove } => self.set_group(group, *replace, add, remove),
            IdentityChange::EndSession { name, session } => {
                self.require_principal(name)?;
                let key = named(Space::EndedSessions, name);
                let mut ended: EndedSessions = self.state.row(&key)?.unwrap_or_default();
                // The refusal lets only one node redeem a login code.
                require(ended.insert(*session), InvalidCommand::UnknownToken)?;
                Ok(self.state.put(key, &ended)?)
            }
            IdentityChange::SetIssuer { name, issuer } => self.set_issuer(name, issuer),
            IdentityChange::RemoveIssuer { name } => {
                self.update_users_of(name, &self.require_issuer(name, None)?, None)?;
                self.state.delete(named(Space::SsoAttempts, name))?;
                Ok(self.state.delete(named(Space::SsoIssuers, name))?)
            }
            IdentityChange::ResealIssuer { name, changed, sealed_secret } => {
                let row =
                    SsoIssuer { sealed_secret: sealed_secret.clone(), ..self.require_issuer(name, Some(*changed))? };
                Ok(self.state.put(named(Space::SsoIssuers, name), &row)?)
            }
            IdentityChange::LogIn { link, issuer_revision, groups, renews } => {
                self.record_sso_login(link, *issuer_revision, groups, *renews)
            }
            IdentityChange::Link(link) => self.link_user(link),
            IdentityChange::Unlink { name } => {
                self.log_out_user(name)?;
                Ok(self.state.delete(named(Space::SsoUsers, name))?)
            }
            IdentityChange::LogOut { name } => self.log_out_user(name),
            IdentityChange::SetRateLimit { subject, limit } => self.set_rate_limit(subject, limit.as_ref()),
            IdentityChange::RecordRobotUses(uses) => self.record_robot_uses(uses),
            IdentityChange::RecordAttempt { issuer, attempt } => self.record_attempt(issuer, attempt),
        }
    }

    fn record_attempt(&mut self, issuer: &str, attempt: &SsoAttempt) -> Result<(), ApplyError> {
        self.require_issuer(issuer, None)?;
        let key = named(Space::SsoAttempts, issuer);
        let mut attempts = self.state.row::<SsoAttempts>(&key)?.unwrap_or_default().0;
        attempts.retain(|earlier| earlier.subject != attempt.subject);
        attempts.insert(0, attempt.clone());
        let mut alike = (0..attempts.len()).filter(|at| attempts[*at].refusal.is_empty() == attempt.refusal.is_empty());
        if let Some(oldest) = alike.nth(ATTEMPTS_MAX) {
            attempts.remove(oldest);
        }
        Ok(self.state.put(key, &SsoAttempts(attempts))?)
    }

    pub(super) fn require_principal(&self, name: &str) -> Result<PrincipalRow, ApplyError> {
        Ok(self.state.row(&space::principal(name))?.ok_or(InvalidCommand::UnknownPrincipal)?)
    }

    fn require_issuer(&self, name: &str, changed: Option<Revision>) -> Result<SsoIssuer, ApplyError> {
        let row: Option<SsoIssuer> = self.state.row(&named(Space::SsoIssuers, name))?;
        Ok(row
            .filter(|row| changed.is_none_or(|changed| row.changed == changed))
            .ok_or(InvalidCommand::UnknownIssuer)?)
    }

    fn set_issuer(&mut self, name: &str, issuer: &SsoIssuer) -> Result<(), ApplyError> {
        if !is_operator_name(name) || issuer.group_mappings.iter().any(|(_, group)| !is_operator_name(group)) {
            return Err(InvalidCommand::OperatorName.into());
        }
        let key = named(Space::SsoIssuers, name);
        if issuer.changed.0 > 0 || self.state.contains_key(&key)? {
            self.update_users_of(name, &self.require_issuer(name, Some(issuer.changed))?, Some(issuer))?;
        } else {
            let others = self.state.all::<String, SsoIssuer>(Space::SsoIssuers)?.len();
            check_limit(LimitKind::Issuers, others + 1, ISSUERS_MAX)?;
        }
        Ok(self.state.put(key, &SsoIssuer { changed: self.index, ..issuer.clone() })?)
    }

    /// Takes from an issuer's users what its new settings may no longer give them.
    fn update_users_of(
        &mut self,
        issuer: &str,
        before: &SsoIssuer,
        after: Option<&SsoIssuer>,
    ) -> Result<(), ApplyError> {
        let after = after.filter(|after| after.url == before.url);
        let is_removed =
            |mapping: &&(String, String)| after.is_none_or(|after| !after.group_mappings.contains(mapping));
        let unmapped: BTreeSet<_> = before.group_mappings.iter().filter(is_removed).map(|(_, group)| group).collect();
        let users = self.state.all::<String, SsoUser>(Space::SsoUsers)?;
        for (name, mut user) in users.into_iter().filter(|(_, user)| user.issuer == issuer) {
            let Some(after) = after else {
                self.log_out_user(&name)?;
                continue;
            };
            user.groups.retain(|group| !unmapped.contains(group));
            user.robots_until_ms = user.robots_until_ms.min(self.now_ms().saturating_add(after.robot_grace_ms));
            self.state.put(named(Space::SsoUsers, &name), &user)?;
        }
        Ok(())
    }

    fn log_out_user(&mut self, name: &str) -> Result<(), ApplyError> {
        let key = named(Space::SsoUsers, name);
        let user: SsoUser = self.state.row(&key)?.ok_or(InvalidCommand::UnknownPrincipal)?;
        let row = PrincipalRow { generation: self.index, ..self.require_principal(name)? };
        self.state.put(space::principal(name), &row)?;
        Ok(self.state.put(key, &SsoUser { groups: Vec::new(), robots_until_ms: 0, ..user })?)
    }

    fn record_sso_login(
        &mut self,
        link: &SsoLink,
        issuer_revision: Revision,
        groups: &BTreeSet<String>,
        renews: Option<Revision>,
    ) -> Result<(), ApplyError> {
        let issuer = self.require_issuer(&link.issuer, Some(issuer_revision))?;
        let groups_max = if self.meta.format_level >= SAFETY_LEVEL { MAPPED_GROUPS_MAX } else { self.rules.groups_max };
        check_limit(LimitKind::Groups, groups.len(), groups_max)?;
        let linked: Option<SsoUser> = self.state.row(&named(Space::SsoUsers, &link.name))?;
        if linked.is_some_and(|user| user.url == issuer.url && user.subject == link.subject) {
            let generation = self.active_principal(&link.name)?.map(|user| user.generation);
            require(renews.is_none() || renews == generation, Refusal::Denied)?;
        } else if renews.is_some() {
            return Err(Refusal::Denied.into());
        } else {
            self.check_subject_is_free(link, &issuer)?;
            // First logins leave a tenth of the accounts to operators.
            self.create_user(&link.name, self.rules.principals_max / 10 * 9)?;
        }
        self.put_link(link, &issuer, groups.iter().cloned().collect(), self.proposal.wall_ms)
    }

    fn link_user(&mut self, link: &SsoLink) -> Result<(), ApplyError> {
        let issuer = self.require_issuer(&link.issuer, None)?;
        self.check_subject_is_free(link, &issuer)?;
        match self.state.row::<PrincipalRow>(&space::principal(&link.name))? {
            None => self.create_user(&link.name, self.rules.principals_max)?,
            Some(row) if row.clone().into_principal(&link.name).is_user() => {
                let row = PrincipalRow { groups: row.groups, expires_ms: row.expires_ms, ..self.new_user() };
                self.state.put(space::principal(&link.name), &row)?;
            }
            Some(_) => return Err(InvalidCommand::AccountConflict.into()),
        }
        self.put_link(link, &issuer, Vec::new(), 0)
    }

    fn check_subject_is_free(&self, link: &SsoLink, issuer: &SsoIssuer) -> Result<(), ApplyError> {
        let access = self.state.access()?;
        let is_taken = access.linked_user(&issuer.url, &link.subject).is_some_and(|user| user.name != link.name);
        if is_taken { Err(InvalidCommand::AccountConflict.into()) } else { Ok(()) }
    }

    /// Refuses a name that another account has, in any letter case.
    fn create_user(&mut self, name: &str, accounts_max: usize) -> Result<(), ApplyError> {
        require(is_operator_name(name), InvalidCommand::OperatorName)?;
        let access = self.state.access()?;
        let mut taken = access.indexes.accounts_by_lowercase_name.get(&name.to_ascii_lowercase()).chain(RESERVED_NAMES);
        require(!taken.any(|other| other.eq_ignore_ascii_case(name)), InvalidCommand::AccountConflict)?;
        check_limit(LimitKind::Principals, access.account_count() + 1, accounts_max)?;
        let row = self.new_user();
        Ok(self.state.put(space::principal(name), &row)?)
    }

    fn new_user(&self) -> PrincipalRow {
        PrincipalRow {
            credential: Principal::NO_PASSWORD.to_owned(),
            groups: BTreeSet::new(),
            expires_ms: None,
            generation: self.index,
            actor: self.proposal.actor.clone(),
        }
    }

    fn put_link(
        &mut self,
        link: &SsoLink,
        issuer: &SsoIssuer,
        groups: Vec<String>,
        last_login_ms: u64,
    ) -> Result<(), ApplyError> {
        let user = SsoUser {
            issuer: link.issuer.clone(),
            url: issuer.url.clone(),
            subject: link.subject.clone(),
            groups,
            last_login_ms,
            robots_until_ms: self.now_ms().saturating_add(issuer.robot_grace_ms),
        };
        Ok(self.state.put(named(Space::SsoUsers, &link.name), &user)?)
    }
}
