//! Keys and row encodings for roles, single sign-on, ended sessions and the logins of robots.

use domain::Role;

use super::space::{KeyBuilder, Space};
use crate::codec::impl_row;
use crate::rows::{EndedSessions, PreviousSecret, RobotUses, SsoAttempt, SsoIssuer, SsoUser};

/// The key of a row in a space that is keyed by one name.
pub(crate) fn named(space: Space, name: &str) -> Vec<u8> {
    KeyBuilder::new(space).raw(name.as_bytes()).build()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RoleRow(pub(crate) Role);

/// Newest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SsoAttempts(pub(crate) Vec<SsoAttempt>);

/// In milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RobotLifetime(pub(crate) u64);

impl_row!(RobotLifetime(_));
impl_row!(RoleRow(_));
impl_row!(SsoIssuer { url, settings, sealed_secret, group_mappings, robot_grace_ms, changed });
impl_row!(SsoUser { issuer, url, subject, groups, last_login_ms, robots_until_ms });
impl_row!(EndedSessions { through, ids });
impl_row!(PreviousSecret { credential, generation, until_ms });
impl_row!(RobotUses { created, times });
impl_row!(SsoAttempt { at_ms, subject, refusal, claims });
impl_row!(SsoAttempts(_));
