//! The rules that all of a team's things share: who may change them, where they count, and how many there may be.

use std::collections::BTreeSet;

use domain::role::{robot_owner, team_name};

use super::{ApplyContext, ApplyError, check_limit};
use crate::access::{covers, grantee_namespace};
use crate::level::TEAMS_LEVEL;
use crate::outcome::{LimitKind, Refusal, TeamRefusal};
use crate::rows::{Grant, Policy, Principal};
use crate::table::Error;
use crate::table::access::GrantAuthor;
use crate::table::identity::named;
use crate::table::read::{ReadState, decode, parse_key};
use crate::table::space::{self, Space};

/// The grants that users create in one namespace. Part of format level 14.
const NAMESPACE_GRANTS_MAX: usize = 2000;

/// Refuses a prefix that reaches outside the namespace.
pub(super) fn check_inside(namespace: &str, prefix: &str) -> Result<(), ApplyError> {
    // Security control: team-grant-inside-namespace
    if !covers(namespace, prefix) {
        return Err(TeamRefusal::OutsideNamespace { namespace: namespace.to_owned() }.into());
    }
    Ok(())
}

pub(super) fn first_component(namespace: &str) -> &str {
    namespace.split_once('/').map_or(namespace, |(first, _)| first)
}

/// The namespace whose limits apply to `namespace`: the nearest one of `created`, or else the outermost.
fn accountable<'a>(created: &BTreeSet<String>, namespace: &'a str) -> &'a str {
    let nearest = Policy::prefixes(namespace).find(|prefix| created.contains(*prefix));
    nearest.unwrap_or_else(|| first_component(namespace))
}

impl ApplyContext<'_> {
    /// True if the format level has teams, and this is the name of a team's robot or group.
    pub(super) fn is_team_name(&self, name: &str) -> bool {
        self.meta.format_level >= TEAMS_LEVEL && team_name(name).is_some()
    }

    /// Like [`crate::access::AccessControl::namespace_of`].
    pub(super) fn namespace_of<'a>(&self, grantee: &'a str) -> Result<Option<&'a str>, Error> {
        let namespace = grantee_namespace(grantee).filter(|_| self.meta.format_level >= TEAMS_LEVEL);
        Ok(if namespace.is_some() && self.is_user(grantee)? { None } else { namespace })
    }

    pub(super) fn require_admin(&self, user: &Principal, namespace: &str) -> Result<(), ApplyError> {
        // Security control: team-change-requires-admin
        if self.is_prefix_admin(user, namespace)? { Ok(()) } else { Err(Refusal::Denied.into()) }
    }

    /// Checks that `namespace` may have one more item. `existing` has the namespace of each item with the same
    /// first component.
    ///
    /// A team can create nested namespaces at will, so only those that an operator has created have their own limit.
    pub(super) fn check_namespace_limit<'a>(
        &self,
        kind: LimitKind,
        namespace: &str,
        existing: impl IntoIterator<Item = &'a str>,
        allowed: usize,
    ) -> Result<(), ApplyError> {
        let outermost = first_component(namespace);
        let nearby: Vec<&str> = existing.into_iter().filter(|other| covers(outermost, other)).collect();
        if nearby.len() < allowed {
            return Ok(());
        }
        let created = self.created_namespaces(outermost)?;
        let own = accountable(&created, namespace);
        let count = nearby.into_iter().filter(|other| accountable(&created, other) == own).count();
        // The count may include namespaces that the client cannot see.
        check_limit(kind, count.min(allowed) + 1, allowed)
    }

    /// The names in a key space that begin with the first component of `namespace`.
    pub(super) fn names_near(&self, space: Space, namespace: &str) -> Result<Vec<String>, Error> {
        let entries = self.state.entries_with_prefix(&named(space, first_component(namespace)), None, usize::MAX)?;
        entries.iter().map(|(key, _)| parse_key(key, 1)).collect()
    }

    /// The prefixes under `outermost` on which an operator has granted `admin`.
    fn created_namespaces(&self, outermost: &str) -> Result<BTreeSet<String>, Error> {
        let mut created = BTreeSet::new();
        let below = named(Space::Grants, &format!("{outermost}/"));
        for (key, value) in self.state.entries_with_prefix(&below, None, usize::MAX)? {
            // Security control: nested-namespaces-share-limits
            let is_by_operator = !self.state.contains_key(&space::grant_author(&key))?;
            if is_by_operator && decode::<Grant>(&key, &value)?.actions.admin {
                created.extend(space::parse_grant_key(&key).map(|(prefix, _)| prefix.to_owned()));
            }
        }
        Ok(created)
    }

    /// Checks that a client may add a grant on `prefix`. Grants to one's own robots do not count, because any user can
    /// create those in any namespace.
    pub(super) fn check_namespace_grants(&self, prefix: &str, grantee: &str) -> Result<(), ApplyError> {
        let Some(author) = self.client().filter(|_| self.meta.format_level >= TEAMS_LEVEL) else { return Ok(()) };
        if prefix.is_empty() || robot_owner(grantee) == Some(author) {
            return Ok(());
        }
        let mut prefixes = Vec::new();
        let scan = |separator: char| {
            let start = named(Space::GrantAuthors, &format!("{}{separator}", first_component(prefix)));
            self.state.entries_with_prefix(&start, None, usize::MAX)
        };
        for (key, value) in scan('\0')?.into_iter().chain(scan('/')?) {
            let GrantAuthor(author) = decode(&key, &value)?;
            let grant = space::parse_grant_key(&key).filter(|(_, to)| robot_owner(to) != Some(author.as_str()));
            prefixes.extend(grant.map(|(prefix, _)| prefix.to_owned()));
        }
        let existing = prefixes.iter().map(String::as_str);
        self.check_namespace_limit(LimitKind::NamespaceGrants, prefix, existing, NAMESPACE_GRANTS_MAX)
    }
}
