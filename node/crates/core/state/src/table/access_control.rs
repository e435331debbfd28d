//! Derives [`AccessControl`] from the rows.

use std::sync::Arc;

use kv::database::Snapshot;

use super::Error;
use super::access::{GrantAuthor, PrincipalRow};
use super::derived::{self, DerivedIndex, Slot};
use super::identity::{RoleRow, named};
use super::read::{ReadState, parse_key};
use super::space::{self, Space};
use super::team::{TeamGroupRow, approved_issuers, groups_of};
use crate::access::AccessControl;
use crate::access::index::set_entry;
use crate::rows::Principal;

/// Each row of these spaces is one item of the snapshot.
const ITEM_SPACES: [Space; 9] = [
    Space::LoginRequired,
    Space::Roles,
    Space::SsoIssuers,
    Space::RateLimits,
    Space::EndedSessions,
    Space::TeamGroups,
    Space::Principals,
    Space::Grants,
    Space::GrantAuthors,
];
/// The rows of these spaces add details to accounts.
const DETAIL_SPACES: [Space; 5] =
    [Space::PreviousSecrets, Space::DisabledUsers, Space::SsoUsers, Space::TeamMemberships, Space::ApprovedIssuers];

pub(crate) trait ReadAccess: ReadState {
    /// The snapshot's cluster time is zero, so do not ask it whether an account is active.
    fn access(&self) -> Result<Arc<AccessControl>, Error>;
}

impl ReadAccess for Snapshot {
    fn access(&self) -> Result<Arc<AccessControl>, Error> {
        derived::read(self)
    }
}

impl DerivedIndex for AccessControl {
    const SLOT: Slot = Slot::Access;

    fn depends_on(key: &[u8]) -> bool {
        source_space(key).is_some()
    }

    fn load(rows: &Snapshot) -> Result<Self, Error> {
        load(rows)
    }

    fn update(&mut self, state: &impl ReadState, key: &[u8]) -> Result<(), Error> {
        update(self, state, key)
    }
}

/// The space of a key, if the snapshot depends on its row.
fn source_space(key: &[u8]) -> Option<Space> {
    ITEM_SPACES.into_iter().chain(DETAIL_SPACES).find(|space| key.first() == Some(&(*space as u8)))
}

pub(crate) fn load(rows: &Snapshot) -> Result<AccessControl, Error> {
    let mut access = AccessControl::default();
    access.approved_issuers = approved_issuers(rows)?.into();
    for space in ITEM_SPACES {
        for (key, _) in rows.entries_with_prefix(&space::root(space), None, usize::MAX)? {
            update(&mut access, rows, &key)?;
        }
    }
    Ok(access)
}

/// Reads the item that a key belongs to. The order of updates does not matter.
fn update(access: &mut AccessControl, state: &impl ReadState, key: &[u8]) -> Result<(), Error> {
    let Some(space) = source_space(key) else { return Ok(()) };
    let name: String = parse_key(key, 1)?;
    let parts = name.split_once('\0').ok_or(Error::Corrupt { space: space as u8, detail: "grantee is missing" });
    match space {
        Space::LoginRequired => access.is_login_required = state.contains_key(key)?,
        Space::Roles => set_entry(&mut access.roles, &name, state.row(key)?.map(|RoleRow(role)| role)),
        Space::SsoIssuers => set_entry(&mut access.issuers, &name, state.row(key)?),
        Space::RateLimits => set_entry(&mut access.rate_limits, &name, state.row(key)?),
        Space::EndedSessions => set_entry(&mut access.ended_sessions, &name, state.row(key)?),
        Space::TeamGroups => set_entry(&mut access.team_groups, &name, state.row(key)?.map(|TeamGroupRow(row)| row)),
        Space::GrantAuthors => access.set_author(&name, state.row(key)?.map(|GrantAuthor(author)| author)),
        Space::Grants => {
            let (prefix, grantee) = parts?;
            access.set_grant(prefix, grantee, state.row(key)?);
        }
        Space::TeamMemberships => {
            let (member, _) = parts?;
            access.set_account(member, read_account(state, member)?);
        }
        Space::ApprovedIssuers => {
            access.approved_issuers = approved_issuers(state)?.into();
            let (_, prefix) = parts?;
            for robot in access.clone().team_robots().filter(|robot| robot.name.starts_with(prefix)) {
                access.set_account(&robot.name, Some(robot.clone()));
            }
        }
        _ => access.set_account(&name, read_account(state, &name)?),
    }
    Ok(())
}

fn read_account(state: &impl ReadState, name: &str) -> Result<Option<Principal>, Error> {
    let Some(row) = state.row::<PrincipalRow>(&space::principal(name))? else { return Ok(None) };
    Ok(Some(Principal {
        sso: state.row(&named(Space::SsoUsers, name))?,
        team_groups: groups_of(state, name)?,
        is_disabled: state.contains_key(&named(Space::DisabledUsers, name))?,
        previous_secret: state.row(&named(Space::PreviousSecrets, name))?.map(Box::new),
        ..row.into_principal(name)
    }))
}
