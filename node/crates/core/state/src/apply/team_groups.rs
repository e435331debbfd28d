//! Manages the groups of teams, and the index of each account's memberships.

use std::collections::BTreeSet;

use domain::role::team_name;

use super::namespaces::first_component;
use super::{ApplyContext, ApplyError, check_limit};
use crate::access::{GROUP_PREFIX, covers};
use crate::outcome::{LimitKind, TeamRefusal};
use crate::table::Error;
use crate::table::access::PrincipalRow;
use crate::table::access_control::ReadAccess as _;
use crate::table::cluster::Marker;
use crate::table::read::ReadState;
use crate::table::space::{self};
use crate::table::team::{TeamGroupRow, group_key, groups_of, membership_key};

/// These limits are part of format level 14.
const NAMESPACE_GROUPS_MAX: usize = 100;
const TEAM_GROUPS_MAX: usize = 10_000;
const MEMBERS_MAX: usize = 1000;
/// A refusal repeats this much of a name. No account has a longer one.
const NAME_CHARACTERS_MAX: usize = 255;

impl ApplyContext<'_> {
    pub(super) fn set_team_group(&mut self, name: &str, members: &BTreeSet<String>) -> Result<(), ApplyError> {
        let (namespace, _) = team_name(name).ok_or(TeamRefusal::Name)?;
        check_limit(LimitKind::GroupMembers, members.len(), MEMBERS_MAX)?;
        members.iter().try_for_each(|member| self.check_group_member(namespace, member))?;
        let before: Option<TeamGroupRow> = self.state.row(&group_key(name))?;
        if members.is_empty() {
            let group = format!("{GROUP_PREFIX}{name}");
            self.delete_grants(&group, |grantee| grantee == group)?;
        } else if before.is_none() {
            let groups = &self.state.access()?.team_groups;
            let outermost = format!("{}/", first_component(namespace));
            let nearby = groups.range(outermost.clone()..).take_while(|(group, _)| group.starts_with(&outermost));
            let existing = nearby.filter_map(|(group, _)| group.rsplit_once('/')).map(|(namespace, _)| namespace);
            self.check_namespace_limit(LimitKind::NamespaceGroups, namespace, existing, NAMESPACE_GROUPS_MAX)?;
            check_limit(LimitKind::TeamGroups, groups.size() + 1, TEAM_GROUPS_MAX)?;
        }
        for former in before.unwrap_or_default().0.iter().filter(|former| !members.contains(*former)) {
            self.state.delete(membership_key(former, name))?;
        }
        for member in members {
            self.state.put(membership_key(member, name), &Marker)?;
        }
        Ok(self.write_team_group(name, members.iter().cloned().collect())?)
    }

    /// Another namespace's robot gets the same refusal whether or not it exists.
    fn check_group_member(&self, namespace: &str, name: &str) -> Result<(), ApplyError> {
        let row: Option<PrincipalRow> = self.state.row(&space::principal(name))?;
        let account = row.map(|row| row.into_principal(name));
        // Security control: team-group-members
        let is_allowed = account
            .is_some_and(|account| account.is_user() || account.namespace().is_some_and(|own| covers(namespace, own)));
        if is_allowed {
            return Ok(());
        }
        Err(TeamRefusal::Member { name: name.chars().take(NAME_CHARACTERS_MAX).collect() }.into())
    }

    /// Takes a removed account out of its team groups. A group ends with its last member, but its grants stay.
    pub(super) fn leave_team_groups(&mut self, account: &str) -> Result<(), Error> {
        for group in groups_of(self.state, account)? {
            let TeamGroupRow(mut members) = self.state.row(&group_key(&group))?.unwrap_or_default();
            members.retain(|member| member != account);
            self.write_team_group(&group, members)?;
            self.state.delete(membership_key(account, &group))?;
        }
        Ok(())
    }

    fn write_team_group(&mut self, name: &str, members: Vec<String>) -> Result<(), Error> {
        let row = (!members.is_empty()).then_some(TeamGroupRow(members));
        self.state.set(group_key(name), row.as_ref())
    }
}
