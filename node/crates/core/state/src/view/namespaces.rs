//! Reads namespaces, and the work that is left of their removals.

use std::collections::{BTreeMap, BTreeSet};

use domain::{RepositoryName, Revision};

use super::{Error, View};
use crate::apply::namespace_removal::belongings::{Belonging, belongings, entries_under};
use crate::apply::namespace_removal::reachable_stage;
use crate::command::{Command, TeamChange, TrashChange};
use crate::rows::{NamespaceRemoval, NamespaceRow, Policy};
use crate::table::access_control::ReadAccess as _;
use crate::table::identity::named;
use crate::table::read::{ReadState, parse_key};
use crate::table::space::{Space, root};
use crate::table::team::{OwnerRow, owner_key};
use crate::table::trash::job_key;

/// The repositories of one namespace that are deleted at a time.
const REPOSITORIES_MAX: usize = 50;

impl View {
    /// All namespaces, and whether each was created as such. An admin makes a prefix a namespace too, and so does a
    /// team's robot, group or webhook outside all others. This is slow, so use `spawn_blocking`.
    pub fn namespaces(&self) -> Result<BTreeMap<String, bool>, Error> {
        let access = self.rows.access()?;
        let mut all = BTreeMap::new();
        for (prefix, grantee, grant) in access.grants() {
            if grant.actions.admin && !prefix.is_empty() && access.can_be_admin(grantee) {
                all.insert(prefix.to_owned(), false);
            }
        }
        let created = self.rows.all::<String, NamespaceRow>(Space::Namespaces)?;
        all.extend(created.into_iter().filter(|(_, row)| row.exists).map(|(name, _)| (name, true)));
        let removals = self.rows.all::<String, NamespaceRemoval>(Space::NamespaceRemovals)?;
        all.extend(removals.into_iter().map(|(name, _)| (name, false)));
        let webhooks = self.webhooks()?;
        let hooks = webhooks.iter().filter(|(_, hook)| hook.subscription.belongs_to_team).map(|(name, _)| name);
        let owned = hooks.chain(access.team_robots().map(|robot| &robot.name)).chain(access.team_groups.keys());
        for home in BTreeSet::from_iter(owned.filter_map(|name| name.rsplit_once('/')).map(|(home, _)| home)) {
            if !Policy::prefixes(home).any(|prefix| all.contains_key(prefix)) {
                all.insert(home.to_owned(), false);
            }
        }
        Ok(all)
    }

    /// The removed namespace that covers a name.
    pub fn namespace_removal(&self, name: &str) -> Result<Option<(String, NamespaceRemoval)>, Error> {
        Ok(self.rows.namespace_removal(name)?)
    }

    /// The settings that a removal would take. This is slow, so use `spawn_blocking`.
    pub fn belongings(&self, namespace: &str) -> Result<Vec<Belonging>, Error> {
        Ok(belongings(&self.rows, namespace)?)
    }

    /// The namespaces whose removal has not ended.
    pub fn removed_namespaces(&self) -> Result<BTreeSet<String>, Error> {
        Ok(self.rows.keys(&root(Space::NamespaceRemovals), None, usize::MAX)?.into_iter().collect())
    }

    fn removal_end(&self, namespace: &str) -> Result<Option<Revision>, Error> {
        Ok(self.rows.row::<NamespaceRow>(&named(Space::Namespaces, namespace))?.and_then(|row| row.removed))
    }

    /// True if a namespace that covers `name` has been removed completely since the revision.
    pub(super) fn is_before_removal(&self, name: &str, revision: Revision) -> Result<bool, Error> {
        for prefix in Policy::prefixes(name) {
            if self.removal_end(prefix)? >= Some(revision) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// True if the namespace `prefix` got its team after the revision, and no repository `name` has existed since then.
    fn is_before_creation(&self, prefix: &str, name: &str, revision: Revision) -> Result<bool, Error> {
        let created = self.rows.row::<NamespaceRow>(&named(Space::Namespaces, prefix))?.and_then(|row| row.created);
        if created <= Some(revision) || self.had_team(prefix, revision)? {
            return Ok(false);
        }
        let Ok(repository) = RepositoryName::parse(name) else { return Ok(true) };
        Ok(self.repository(&repository)?.is_none_or(|row| row.created > revision))
    }

    /// The prefix whose readers may learn what happened to `name` at a revision. That is `name` itself, unless its
    /// namespace has been removed since, or was created without it. It is then the nearest parent that already had its
    /// team, because a later team must not see the history of an earlier one.
    pub fn audience<'a>(&self, name: &'a str, revision: Revision) -> Result<&'a str, Error> {
        let mut audience = name;
        for (prefix, parent) in Policy::prefixes(name).zip(Policy::prefixes(name).skip(1)) {
            let is_removed = self.removal_end(prefix)? >= Some(revision)
                || self.rows.contains_key(&named(Space::NamespaceRemovals, prefix))?;
            // Security control: history-starts-with-team
            let is_too_new = audience != name && audience == prefix && !self.had_team(prefix, revision)?;
            if is_removed || is_too_new || self.is_before_creation(prefix, name, revision)? {
                audience = parent;
            }
        }
        Ok(audience)
    }

    /// True if an admin of the prefix has had its grant since before the revision. Without admins, any grant counts.
    fn had_team(&self, prefix: &str, revision: Revision) -> Result<bool, Error> {
        let access = self.rows.access()?;
        let mut grantees = access.admin_grantees(prefix);
        grantees.retain(|grantee| access.can_be_admin(grantee));
        if grantees.is_empty() {
            // Any user can grant anything to their own robot.
            grantees.extend(access.grantees_on(prefix).filter(|grantee| access.owner_of(grantee).is_none()));
        }
        for grantee in grantees {
            // A grant without this row is older than any removal.
            let owner: Option<OwnerRow> = self.rows.row(&owner_key(&format!("{prefix}\0grant {grantee}")))?;
            if owner.is_none_or(|owner| owner.changed < revision) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The next commands of all removals, each with the actor who started it.
    pub fn removal_steps(&self) -> Result<Vec<(String, Command)>, Error> {
        let mut steps = Vec::new();
        for (name, removal) in self.rows.all::<String, NamespaceRemoval>(Space::NamespaceRemovals)? {
            if removal.stage < reachable_stage(&self.rows, &name)? {
                let change = RepositoryName::parse(&name).ok().map(TeamChange::AdvanceRemoval);
                steps.extend(change.map(|change| (removal.actor, Command::Team(change))));
                continue;
            }
            let mut entries = entries_under(&self.rows, Space::Repositories, &name, REPOSITORIES_MAX)?;
            if entries.is_empty() && removal.trash_ms == 0 {
                entries = entries_under(&self.rows, Space::TrashUsage, &name, REPOSITORIES_MAX)?;
            }
            for (key, _) in entries {
                let repository: RepositoryName = parse_key(&key, 1)?;
                if !self.rows.contains_key(&job_key(&repository))? {
                    steps.push((removal.actor.clone(), Command::Trash(TrashChange::Clear(repository))));
                }
            }
        }
        Ok(steps)
    }
}
