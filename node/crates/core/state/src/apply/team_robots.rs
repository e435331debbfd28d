//! Checks team robots, and manages the issuers whose CI identities they can be.

use domain::role::team_name;

use super::namespaces::first_component;
use super::{ApplyContext, ApplyError, check_limit, check_prefix, require};
use crate::command::SetPrincipal;
use crate::outcome::{InvalidCommand, LimitKind, TeamRefusal};
use crate::rows::{ApprovedIssuer, Principal};
use crate::table::access_control::ReadAccess as _;
use crate::table::cluster::Marker;
use crate::table::read::ReadState;
use crate::table::team::{approved_issuers, issuer_key};

/// These limits are part of format level 14.
const NAMESPACE_ROBOTS_MAX: usize = 200;
const TEAM_ROBOTS_MAX: usize = 20_000;
const APPROVALS_MAX: usize = 1000;

fn is_issuer_url(url: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_graphic() && !b"@?#".contains(&byte);
    let has_host = url.strip_prefix("https://").is_some_and(|rest| !rest.is_empty() && !rest.starts_with('/'));
    has_host && url.len() <= ApprovedIssuer::URL_BYTES_MAX && url.bytes().all(is_allowed)
}

impl ApplyContext<'_> {
    /// Checks a team robot's groups and credential, and that there is room for a new one.
    pub(super) fn check_team_robot(&self, set: &SetPrincipal, is_new: bool) -> Result<(), ApplyError> {
        let (namespace, _) = team_name(&set.name).ok_or(TeamRefusal::Name)?;
        require(set.groups.as_ref().is_none_or(|groups| groups.is_empty()), TeamRefusal::OperatorGroup)?;
        if let Some(credential) = &set.credential {
            // A user would be free of the namespace.
            // Security control: team-robot-never-user
            if Principal::is_user_credential(credential) {
                return Err(InvalidCommand::AccountConflict.into());
            }
            let robot = Principal { name: set.name.clone(), credential: credential.clone(), ..Principal::default() };
            // Security control: team-issuer-approved
            if robot.lacks_approval(&approved_issuers(self.state)?) {
                return Err(TeamRefusal::IssuerNotApproved.into());
            }
        }
        if !is_new {
            return Ok(());
        }
        let robots = &self.state.access()?.indexes.team_robots;
        let nearby = robots.with_prefix(format!("{}/", first_component(namespace)));
        let existing = nearby.map(|(_, namespace)| namespace.as_str());
        self.check_namespace_limit(LimitKind::NamespaceRobots, namespace, existing, NAMESPACE_ROBOTS_MAX)?;
        check_limit(LimitKind::TeamRobots, robots.len() + 1, TEAM_ROBOTS_MAX)
    }

    pub(super) fn approve_issuer(&mut self, url: &str, prefix: &str, is_approved: bool) -> Result<(), ApplyError> {
        require(is_issuer_url(url), TeamRefusal::IssuerUrl)?;
        check_prefix(prefix)?;
        let key = issuer_key(url, prefix);
        if self.state.contains_key(&key)? == is_approved {
            return Ok(());
        }
        let before = approved_issuers(self.state)?;
        if is_approved {
            check_limit(LimitKind::Issuers, before.len() + 1, APPROVALS_MAX)?;
            return Ok(self.state.put(key, &Marker)?);
        }
        self.state.delete(key)?;
        let after = approved_issuers(self.state)?;
        // A later approval must not revive their tokens.
        for robot in self.state.access()?.team_robots() {
            if robot.lacks_approval(&after) && !robot.lacks_approval(&before) {
                self.revoke_tokens(&robot.name)?;
            }
        }
        Ok(())
    }
}
