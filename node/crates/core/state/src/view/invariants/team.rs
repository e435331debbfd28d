//! The invariants of teams, disabled users and descriptions.

use std::collections::{BTreeMap, BTreeSet};

use domain::RepositoryName;
use domain::role::team_name;

use super::Rows;
use crate::access::covers;
use crate::rows::Principal;
use crate::table::access::PrincipalRow;
use crate::table::identity::named;
use crate::table::read::ReadState;
use crate::table::space::Space;
use crate::table::team::TeamGroupRow;
use crate::table::trash::usage_key;

pub(super) fn check(rows: &Rows<'_>) {
    let principals = rows.map::<String, PrincipalRow>(Space::Principals).into_iter();
    let accounts: BTreeMap<_, _> = principals.map(|(name, row)| (name.clone(), row.into_principal(&name))).collect();
    check_groups(rows, &accounts);
    for (name, robot) in accounts.iter().filter(|(_, account)| account.namespace().is_some()) {
        assert!(team_name(name).is_some(), "team robot {name} has an invalid name");
        assert!(robot.groups.is_empty(), "team robot {name} is in an operator's group");
        assert!(!rows.0.contains_key(&named(Space::Roles, name)).unwrap(), "team robot {name} has a role");
    }
    let of_robots = [Space::PreviousSecrets, Space::RobotUses, Space::RobotLifetimes];
    for name in of_robots.into_iter().flat_map(|space| rows.keys::<String>(space)) {
        assert!(accounts.contains_key(&name), "a row of the deleted robot {name} remains");
    }
    for name in rows.keys::<String>(Space::DisabledUsers) {
        assert!(accounts.contains_key(&name), "disabled user {name} does not exist");
    }
    for name in rows.keys::<String>(Space::SelfDisabledRobots) {
        assert!(accounts.get(&name).is_some_and(|account| !account.is_user()), "{name} is not a robot");
        assert!(rows.0.contains_key(&named(Space::DisabledUsers, &name)).unwrap(), "{name} is not disabled");
    }
    for name in rows.keys::<RepositoryName>(Space::Descriptions) {
        assert!(rows.0.repository(&name).unwrap().is_some(), "the description of {name} has no repository");
    }
    for name in rows.keys::<RepositoryName>(Space::TrashedDescriptions) {
        let is_known = rows.0.repository(&name).unwrap().is_some() || rows.0.contains_key(&usage_key(&name)).unwrap();
        assert!(is_known, "the trashed description of {name} would never be deleted");
    }
}

fn check_groups(rows: &Rows<'_>, accounts: &BTreeMap<String, Principal>) {
    let mut memberships = BTreeSet::new();
    for (group, TeamGroupRow(members)) in rows.map::<String, TeamGroupRow>(Space::TeamGroups) {
        let (namespace, _) = team_name(&group).unwrap();
        assert!(!members.is_empty() && members.is_sorted(), "members of {group}");
        for member in members {
            let is_allowed = |account: &Principal| account.namespace().is_none_or(|own| covers(namespace, own));
            assert!(accounts.get(&member).is_some_and(is_allowed), "{member} cannot be in {group}");
            memberships.insert(format!("{member}\0{group}"));
        }
    }
    assert_eq!(rows.keys::<String>(Space::TeamMemberships), memberships, "index of team memberships");
}
