//! Manages registry users, robots and grants, and authorizes client writes.

use domain::injected::{Bug, is_active};
use domain::rate_limit::is_account;
use domain::role::{is_operator_name, is_user_name, is_user_robot_name, robot_owner};
use domain::{Digest, RepositoryName, Tag};

use super::namespaces::check_inside;
use super::roles::is_content_change;
use super::{ApplyContext, ApplyError, ApplyResult, check_limit, check_prefix, require};
use crate::access::{effective_permissions, grantee_network, is_grantee, union_of_grants};
use crate::command::{AuthChange, Command, GateChange, NO_EXPIRY, SetPrincipal, TeamChange};
use crate::condition::Resource;
use crate::glob;
use crate::level::{
    IDENTITY_LEVEL, MANAGEMENT_LEVEL, NAMESPACES_LEVEL, REMOTE_LEVEL, SAFEGUARDS_LEVEL, SAFETY_LEVEL, TEAMS_LEVEL,
};
use crate::outcome::{InvalidCommand, LimitKind, Outcome, Refusal, RemoteRefusal};
use crate::rows::{Actions, Gate, Grant, Permissions, Principal, TagFilter};
use crate::table::Error;
use crate::table::access::{GrantAuthor, PrincipalRow};
use crate::table::access_control::ReadAccess as _;
use crate::table::identity::named;
use crate::table::read::{ReadState, decode};
use crate::table::space::{self, Space};
use crate::table::team::{approved_issuers, groups_of};

const PULL: Actions = Actions::PULL;
const PUSH: Actions = Actions::PUSH;
const DELETE: Actions = Actions::DELETE;

impl ApplyContext<'_> {
    pub(super) fn set_principal(&mut self, set: &SetPrincipal) -> ApplyResult {
        let SetPrincipal { name, credential, groups, ttl_ms, .. } = set;
        let key = space::principal(name);
        let before: Option<PrincipalRow> = self.state.row(&key)?;
        let owner = self.check_account_name(set, before.as_ref())?;
        self.check_secret_is_new(set, before.as_ref())?;
        require(groups.iter().flatten().all(|group| is_operator_name(group)), InvalidCommand::Grantee)?;
        check_limit(LimitKind::Groups, groups.as_ref().map_or(0, |groups| groups.len()), self.rules.groups_max)?;
        // A secret would let the user in after the issuer has disabled them.
        if credential.is_some() && self.state.contains_key(&named(Space::SsoUsers, name))? {
            return Err(InvalidCommand::AccountConflict.into());
        }
        if before.is_none() {
            let existing = self.state.access()?.account_count();
            check_limit(LimitKind::Principals, existing + 1, self.limit_for_actor(self.rules.principals_max))?;
        }
        if let Some(owner) = owner {
            self.check_user_robot(owner, credential.as_deref(), before.is_none())?;
        } else if before.is_none()
            && let Some(user) = robot_owner(name)
            && self.state.contains_key(&space::principal(user))?
        {
            // That user could grant anything to this name, because a robot's permissions are limited to its owner's.
            self.delete_grants(name, |grantee| grantee == name.as_str())?;
        }
        let (credential, generation) = match (credential, &before) {
            (Some(credential), _) => (credential.clone(), self.index),
            (None, Some(before)) => (before.credential.clone(), before.generation),
            (None, None) => return Err(InvalidCommand::UnknownPrincipal.into()),
        };
        self.update_robot_rows(set, before.as_ref())?;
        self.record_lifetime(set, &credential)?;
        if let Some(replaced) = before.as_ref().filter(|row| row.credential != credential) {
            self.retire_secret(&replaced.credential)?;
        }
        let now_ms = self.now_ms();
        let row = PrincipalRow {
            credential,
            // Security control: group-removal
            groups: groups.clone().or_else(|| before.as_ref().map(|row| row.groups.clone())).unwrap_or_default(),
            expires_ms: match ttl_ms {
                Some(NO_EXPIRY) if self.meta.format_level >= MANAGEMENT_LEVEL => None,
                Some(ttl_ms) => Some(now_ms.saturating_add(*ttl_ms)),
                None => before.and_then(|row| row.expires_ms),
            },
            generation,
            actor: self.proposal.actor.clone(),
        };
        self.state.put(key, &row)?;
        Ok(Outcome::Done)
    }

    /// Checks that the account may have its name. Returns the owner if the account is a user's robot.
    fn check_account_name<'a>(
        &self,
        set: &'a SetPrincipal,
        before: Option<&PrincipalRow>,
    ) -> Result<Option<&'a str>, ApplyError> {
        let name = set.name.as_str();
        if is_operator_name(name) {
            return Ok(None);
        }
        let was_user = before.map(|row| Principal::is_user_credential(&row.credential));
        let is_user = set.credential.as_deref().map(Principal::is_user_credential).or(was_user) == Some(true);
        // A client may only manage its own robots, which must not become users.
        let may_be_user = self.is_user_name(name) && self.client().is_none();
        match was_user {
            None | Some(true) if is_user && may_be_user => Ok(None),
            Some(true) => Err(InvalidCommand::AccountConflict.into()),
            None | Some(false) if self.is_team_name(name) => {
                self.check_team_robot(set, before.is_none()).map(|()| None)
            }
            None | Some(false) => Ok(Some(self.robot_owner(name).ok_or(InvalidCommand::OperatorName)?)),
        }
    }

    /// True if the format level lets users have the names of other registries, and this is one.
    fn is_user_name(&self, name: &str) -> bool {
        self.meta.format_level >= SAFETY_LEVEL && is_user_name(name)
    }

    /// True if a user has this name, and not a robot.
    pub(super) fn is_user(&self, name: &str) -> Result<bool, Error> {
        let row: Option<PrincipalRow> = self.state.row(&space::principal(name))?;
        Ok(row.is_some_and(|row| Principal::is_user_credential(&row.credential)))
    }

    /// Like [`crate::access::AccessControl::owner_of`].
    pub(super) fn owner_of<'a>(&self, name: &'a str) -> Result<Option<&'a str>, ApplyError> {
        let Some(owner) = robot_owner(name) else { return Ok(None) };
        Ok(if self.is_user(name)? { None } else { Some(owner) })
    }

    /// The accounts named `USER+…`: first the user's robots, and then the users who only have such a name.
    pub(super) fn accounts_named_after(&self, user: &str) -> Result<(Vec<String>, Vec<String>), ApplyError> {
        let mut robots = Vec::new();
        let mut users = Vec::new();
        for (key, value) in self.state.entries_with_prefix(&space::robots_prefix(user), None, usize::MAX)? {
            let name = String::from_utf8_lossy(key.get(1..).unwrap_or_default()).into_owned();
            if Principal::is_user_credential(&decode::<PrincipalRow>(&key, &value)?.credential) {
                users.push(name);
            } else {
                robots.push(name);
            }
        }
        Ok((robots, users))
    }

    pub(super) fn rehash_password(&mut self, name: &str, before: &str, after: &str) -> Result<(), Error> {
        let key = space::principal(name);
        match self.state.row::<PrincipalRow>(&key)? {
            Some(row) if row.credential == before && Principal::is_bcrypt(before) => {
                self.state.put(key, &PrincipalRow { credential: after.to_owned(), ..row })
            }
            _ => Ok(()),
        }
    }

    pub(super) fn remove_principal(&mut self, name: &str) -> ApplyResult {
        let key = space::principal(name);
        require(self.state.contains_key(&key)?, InvalidCommand::UnknownPrincipal)?;
        self.has_removed_team_robot = self.namespace_of(name)?.is_some();
        self.delete_account_rows(name)?;
        for space in [Space::Roles, Space::SsoUsers, Space::EndedSessions] {
            self.state.delete(named(space, name))?;
        }
        self.leave_team_groups(name)?;
        // A team must not shed an operator's limit by creating its robot again.
        let keeps_limit = self.has_removed_team_robot && self.client().is_some();
        if is_account(name) && !keeps_limit {
            self.state.delete(named(Space::RateLimits, name))?;
        }
        self.forget_refusals(name)?;
        let (robots, users) = self.accounts_named_after(name)?;
        for robot in robots {
            self.state.delete(named(Space::EndedSessions, &robot))?;
            self.delete_account_rows(&robot)?;
            self.forget_refusals(&robot)?;
        }
        // Delete the grants, so that a future principal with the same name does not inherit them.
        let is_robot = |grantee: &str| robot_owner(grantee) == Some(name) && !users.iter().any(|user| user == grantee);
        // Security control: grants-removed-with-account
        let is_removed = |grantee: &str| grantee == name || is_robot(grantee);
        self.delete_grants(name, is_removed)?;
        Ok(Outcome::Done)
    }

    /// Deletes the selected ones of the grants to `name` and to `name+ROBOT`.
    pub(super) fn delete_grants(&mut self, name: &str, is_selected: impl Fn(&str) -> bool) -> Result<(), ApplyError> {
        for (prefix, grantee) in self.state.access()?.grants_named_after(name).filter(|(_, to)| is_selected(to)) {
            self.record_owner(&Resource::Grant { prefix: prefix.to_owned(), grantee: grantee.to_owned() }, true)?;
            let key = space::grant(prefix, grantee);
            self.set_author(&key, None)?;
            self.state.delete(key)?;
        }
        Ok(())
    }

    /// Returns the part of `limit` that the actor may use. Half is reserved for operators.
    fn limit_for_actor(&self, limit: usize) -> usize {
        if self.client().is_some() { limit / 2 } else { limit }
    }

    /// Returns the owner if `name` is a user's robot and the format level supports such robots.
    fn robot_owner<'a>(&self, name: &'a str) -> Option<&'a str> {
        robot_owner(name).filter(|_| self.meta.format_level >= IDENTITY_LEVEL && is_user_robot_name(name))
    }

    /// Checks that the owner exists, that the credential is a robot secret, and that the owner stays within the robot
    /// limit.
    fn check_user_robot(&self, owner: &str, credential: Option<&str>, is_new: bool) -> Result<(), ApplyError> {
        let row: Option<PrincipalRow> = self.state.row(&space::principal(owner))?;
        if row.is_none() || credential.is_some_and(|credential| !Principal::is_robot_credential(credential)) {
            return Err(InvalidCommand::UnknownPrincipal.into());
        }
        let robots = self.accounts_named_after(owner)?.0.len();
        // Security control: robots-per-user-limit
        check_limit(LimitKind::RobotsPerUser, robots + usize::from(is_new), self.rules.robots_per_user_max)
    }

    pub(super) fn set_grant(&mut self, prefix: &str, grantee: &str, grant: Option<&Grant>) -> ApplyResult {
        check_prefix(prefix)?;
        let owner = self.robot_owner(grantee);
        let is_network = grantee_network(grantee).is_some();
        let namespace = self.namespace_of(grantee)?;
        let is_valid = owner.is_some() || namespace.is_some() || is_grantee(grantee) || self.is_user_name(grantee);
        if !is_valid || (is_network && self.meta.format_level < REMOTE_LEVEL) {
            return Err(InvalidCommand::Grantee.into());
        }
        let key = space::grant(prefix, grantee);
        let Some(grant) = grant.filter(|grant| !grant.actions.is_empty()) else {
            self.set_author(&key, None)?;
            self.state.delete(key)?;
            return Ok(Outcome::Done);
        };
        if self.meta.format_level < NAMESPACES_LEVEL {
            namespace.map_or(Ok(()), |namespace| check_inside(namespace, prefix))?;
        }
        require(!is_network || grant.actions == PULL, RemoteRefusal::NetworkGrant)?;
        self.check_globs(&grant.tags)?;
        let has_safeguards = self.meta.format_level >= SAFEGUARDS_LEVEL;
        if has_safeguards && grant.actions.admin && !grant.tags.is_empty() {
            // An admin can grant any tag, so globs would limit nothing.
            return Err(InvalidCommand::Glob { position: 1 }.into());
        }
        let author = self.client();
        if !self.state.contains_key(&key)? {
            let access = self.state.access()?;
            check_limit(LimitKind::Grants, access.grant_count() + 1, self.limit_for_actor(self.rules.grants_max))?;
            if has_safeguards {
                self.check_author_limits(author, owner)?;
            } else if let Some(owner) = owner {
                let robot_grants = access.grants_named_after(owner).filter(|(_, to)| *to != owner).count();
                check_limit(LimitKind::RobotGrantsPerUser, robot_grants + 1, self.rules.robot_grants_per_user_max)?;
            }
            self.check_namespace_grants(prefix, grantee)?;
            self.set_author(&key, author)?;
        }
        let tags = if grant.actions.admin { Vec::new() } else { grant.tags.clone() };
        self.state.put(key, &Grant { actions: grant.actions.with_implied(), tags })?;
        Ok(Outcome::Done)
    }

    /// Records or clears the user who created a grant. Grants created by operators have no author.
    fn set_author(&mut self, grant: &[u8], author: Option<&str>) -> Result<(), Error> {
        match author {
            _ if self.meta.format_level < SAFEGUARDS_LEVEL => Ok(()),
            Some(author) => self.state.put(space::grant_author(grant), &GrantAuthor(author.to_owned())),
            None => self.state.delete(space::grant_author(grant)),
        }
    }

    /// Enforces the per-user grant limits. A grant counts against its author, never against the grantee.
    fn check_author_limits(&self, author: Option<&str>, owner: Option<&str>) -> Result<(), ApplyError> {
        let Some(author) = author else { return Ok(()) };
        let (mut authored, mut to_own_robots) = (0, 0);
        for grant in self.state.access()?.indexes.grants_by_author.get(author) {
            authored += 1;
            to_own_robots += usize::from(grant.split_once('\0').is_some_and(|(_, to)| robot_owner(to) == Some(author)));
        }
        if owner == Some(author) {
            check_limit(LimitKind::RobotGrantsPerUser, to_own_robots + 1, self.rules.robot_grants_per_user_max)?;
        }
        check_limit(LimitKind::GrantsPerAuthor, authored + 1, self.rules.grants_per_author_max)
    }

    /// Authorizes a change to an existing manifest. The client needs push permission for all of its `tags`. A client
    /// that is restricted to certain tags may not change an index child or a referrer.
    pub(super) fn authorize_manifest_change(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        tags: &[Tag],
    ) -> Result<(), ApplyError> {
        let Some(client) = self.client() else { return Ok(()) };
        if !self.state.contains_key(&space::root(Space::LoginRequired))? {
            return Ok(());
        }
        self.check_permission(client, repository, PUSH, tags)?;
        let is_limited = self.permissions(client, repository)?.push_tags != TagFilter::default();
        if is_limited && self.is_child_or_referrer(repository, digest)? { Err(Refusal::Denied.into()) } else { Ok(()) }
    }

    /// Authorizes a client's change to access control. Users may manage their own robots. A prefix admin may manage the
    /// grants and team robots under that prefix.
    fn authorize_access_change(&self, client: &str, change: &AuthChange) -> Result<(), ApplyError> {
        let denied = || Refusal::Denied.into();
        let login_required = self.state.contains_key(&space::root(Space::LoginRequired))?;
        if self.meta.format_level < IDENTITY_LEVEL {
            // Must match the result in older releases. The HTTP layer never proposes such a command at these levels.
            return if login_required { Err(denied()) } else { Ok(()) };
        }
        if !login_required {
            return Err(denied());
        }
        let user = self.acting_user(client)?;
        let account = match change {
            AuthChange::SetPrincipal(set) => set.name.as_str(),
            AuthChange::RemovePrincipal { name } | AuthChange::Grant { grantee: name, .. } => name.as_str(),
            _ => return Err(denied()),
        };
        if !matches!(change, AuthChange::Grant { .. })
            && let Some(namespace) = self.namespace_of(account)?
        {
            return self.require_admin(&user, namespace);
        }
        if let AuthChange::Grant { prefix, grantee, grant } = change {
            let before: Grant = self.state.row(&space::grant(prefix, grantee))?.unwrap_or_default();
            let after = grant.as_ref().map_or(Actions::NONE, |grant| grant.actions);
            // Security control: reserved-permissions
            if before.actions.reserved() != after.reserved() {
                return Err(denied());
            }
        }
        let is_own_robot = self.owner_of(account)? == Some(client);
        let is_allowed = match change {
            // Security control: robot-update-ownership
            // Security control: no-self-assigned-groups
            AuthChange::SetPrincipal(set) => is_own_robot && set.groups.is_none(),
            // Security control: robot-removal-ownership
            AuthChange::RemovePrincipal { .. } => is_own_robot,
            // Only a cluster owner may allow anonymous writes.
            AuthChange::Grant { grantee, grant: Some(grant), .. }
                if self.meta.format_level >= SAFEGUARDS_LEVEL
                    && crate::access::allows_anonymous_writes(grantee, grant.actions) =>
            {
                false
            }
            // Safe, because a robot never has more permissions than its owner.
            AuthChange::Grant { .. } if is_own_robot => true,
            // Security control: grant-requires-prefix-admin
            AuthChange::Grant { prefix, .. } => self.is_prefix_admin(&user, prefix)?,
            _ => false,
        };
        if is_allowed { Ok(()) } else { Err(denied()) }
    }

    /// True if the user has `admin` on the prefix or on one of its parents.
    pub(super) fn is_prefix_admin(&self, user: &Principal, prefix: &str) -> Result<bool, ApplyError> {
        let find = |prefix: &str, grantee: &str| self.state.row::<Grant>(&space::grant(prefix, grantee));
        Ok(union_of_grants(prefix, Some(user), find)?.actions.admin)
    }

    /// Looks up a client that changes permissions or settings without a role. Denies all but active users.
    pub(super) fn acting_user(&self, client: &str) -> Result<Principal, ApplyError> {
        // Security control: only-users-manage-access
        let user = self.active_principal(client)?.filter(Principal::is_user).ok_or(Refusal::Denied)?;
        Ok(user)
    }

    /// Authorizes a client's command again, because permissions may have changed since the HTTP layer checked them.
    pub(super) fn authorize(&self, command: &Command) -> Result<(), ApplyError> {
        if let Command::Team(TeamChange::ChangePassword { name, .. }) = command {
            return self.authorize_password_change(name);
        }
        if self.proposal.source.uses_role {
            return self.authorize_role(command);
        }
        let Some(client) = self.client() else { return Ok(()) };
        if is_active(Bug::TrustDoor) {
            return Ok(());
        }
        if let Command::Auth(change) = command {
            // Security control: access-change-permission
            return self.authorize_access_change(client, change);
        }
        if let Command::Scan(change) = command {
            return self.authorize_scan(client, change);
        }
        if !self.state.contains_key(&space::root(Space::LoginRequired))? {
            let is_allowed = self.meta.format_level < MANAGEMENT_LEVEL || is_content_change(command);
            return if is_allowed { Ok(()) } else { Err(Refusal::Denied.into()) };
        }
        match command {
            // Security control: blob-push-permission
            Command::RecordBlob { repository, .. } => self.check_permission(client, repository, PUSH, &[]),
            Command::MountBlob { from, to, .. } => {
                self.check_permission(client, to, PUSH, &[])?;
                match from {
                    // Security control: mount-source-permission
                    Some(from) => self.check_permission(client, from, PULL, &[]),
                    // Knowing a digest does not imply access to the blob, so require pull on all repositories.
                    // Security control: mount-without-source
                    None => self.check_pull_everywhere(client),
                }
            }
            // Security control: tag-push-globs
            Command::PutManifest(put) => self.check_permission(client, &put.repository, PUSH, &put.tags),
            // Security control: blob-delete-permission
            Command::DeleteBlobEntry { repository, .. } => self.check_permission(client, repository, DELETE, &[]),
            Command::DeleteTag { repository, tag, .. } => {
                // Security control: tag-delete-globs
                self.check_permission(client, repository, DELETE, std::slice::from_ref(tag))
            }
            Command::DeleteManifest { repository, digest } => {
                // Deleting a manifest also deletes its tags.
                let tags = self.state.tags_of(repository, digest)?;
                // Security control: manifest-delete-globs
                self.check_permission(client, repository, DELETE, &tags)?;
                // A client that is restricted to certain tags must not break the images behind other tags.
                let is_limited = self.permissions(client, repository)?.delete_tags != TagFilter::default();
                // Security control: child-manifest-delete
                if is_limited && self.is_child_or_referrer(repository, digest)? {
                    Err(Refusal::Denied.into())
                } else {
                    Ok(())
                }
            }
            Command::Trash(change) => self.authorize_trash(client, change),
            Command::ReportDeployments(report) => self.authorize_report(client, report),
            Command::Team(change) => self.authorize_team_change(client, change),
            Command::Gate(GateChange::SetGate { prefix, .. }) if Gate::is_team(prefix) => {
                self.require_admin(&self.acting_user(client)?, Gate::prefix_of(prefix))
            }
            Command::Events(change) if self.meta.format_level >= TEAMS_LEVEL => {
                self.authorize_team_webhook(&self.acting_user(client)?, change)
            }
            // Clients send no other commands.
            _ => Err(Refusal::Denied.into()),
        }
    }

    fn check_pull_everywhere(&self, client: &str) -> Result<(), ApplyError> {
        let find = |prefix: &str, grantee: &str| self.state.row::<Grant>(&space::grant(prefix, grantee));
        for name in std::iter::once(client).chain(self.owner_of(client)?) {
            require(union_of_grants("", self.active_principal(name)?.as_ref(), find)?.actions.pull, Refusal::Denied)?;
        }
        Ok(())
    }

    /// Looks up a client. Returns `None` for an anonymous client, and denies a deleted or inactive one.
    pub(super) fn active_principal(&self, name: &str) -> Result<Option<Principal>, ApplyError> {
        if name.is_empty() {
            return Ok(None);
        }
        let row: Option<PrincipalRow> = self.state.row(&space::principal(name))?;
        // Security control: account-expiry
        let row = row.filter(|row| row.expires_ms.is_none_or(|expiry_ms| self.now_ms() < expiry_ms));
        let principal = row.ok_or(Refusal::Denied)?.into_principal(name);
        // Security control: disabled-user-write
        if self.state.contains_key(&named(Space::DisabledUsers, name))? {
            return Err(Refusal::Denied.into());
        }
        if principal.namespace().is_some() && principal.lacks_approval(&approved_issuers(self.state)?) {
            return Err(Refusal::Denied.into());
        }
        let sso = self.state.row(&named(Space::SsoUsers, name))?;
        Ok(Some(Principal { sso, team_groups: groups_of(self.state, name)?, ..principal }))
    }

    /// True if an index references the manifest, or if the manifest has a subject.
    fn is_child_or_referrer(&self, repository: &RepositoryName, digest: &Digest) -> Result<bool, ApplyError> {
        let in_index = self.state.contains_prefix(&space::parents_prefix(repository, digest))?;
        let manifest = self.state.manifest(repository, digest)?;
        Ok(in_index || manifest.is_some_and(|manifest| manifest.subject.is_some()))
    }

    /// Returns a client's permissions in a repository. Denies a deleted or expired client.
    pub(super) fn permissions(&self, client: &str, repository: &RepositoryName) -> Result<Permissions, ApplyError> {
        self.permissions_under(client, repository.as_str())
    }

    /// Like [`ApplyContext::permissions`], for a repository or a prefix.
    pub(super) fn permissions_under(&self, client: &str, name: &str) -> Result<Permissions, ApplyError> {
        let principal = self.active_principal(client)?;
        let owner = self.owner_of(client)?.map(|owner| self.active_principal(owner)).transpose()?.flatten();
        require(owner.as_ref().is_none_or(|owner| owner.has_active_robots(self.now_ms())), Refusal::Denied)?;
        let find = |prefix: &str, grantee: &str| self.state.row::<Grant>(&space::grant(prefix, grantee));
        Ok(effective_permissions(name, principal.as_ref(), owner.as_ref(), find)?)
    }

    pub(super) fn check_permission(
        &self,
        client: &str,
        repository: &RepositoryName,
        needed: Actions,
        tags: &[Tag],
    ) -> Result<(), ApplyError> {
        let permissions = self.permissions(client, repository)?;
        let globs = if needed.push { &permissions.push_tags } else { &permissions.delete_tags };
        require(permissions.actions.includes(needed), Refusal::Denied)?;
        let comparisons = globs.0.iter().map(Vec::len).sum::<usize>().saturating_mul(tags.len());
        check_limit(LimitKind::GlobMatches, comparisons, self.rules.glob_matches_max)?;
        for alternatives in &globs.0 {
            let mut unmatched: Vec<&Tag> = tags.iter().collect();
            for text in alternatives {
                if unmatched.is_empty() {
                    break;
                }
                let glob = glob::Glob::new(text);
                unmatched.retain(|tag| !glob.matches(tag.as_str()));
            }
            require(unmatched.is_empty(), Refusal::Denied)?;
        }
        Ok(())
    }
}
