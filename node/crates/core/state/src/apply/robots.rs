//! Keeps a robot's previous secret during an overlap, and its last logins (format level 16 and later). From level 21,
//! it also keeps the robot's lifetime, and refuses a secret that any robot has lost.

use domain::Revision;

use super::{ApplyContext, ApplyError, check_limit, require};
use crate::command::SetPrincipal;
use crate::level::{NAMESPACES_LEVEL, SAFE_DEFAULTS_LEVEL};
use crate::outcome::{InvalidCommand, LimitKind};
use crate::rows::{PreviousSecret, Principal, RobotUses};
use crate::table::Error;
use crate::table::access::PrincipalRow;
use crate::table::cluster::Marker;
use crate::table::identity::{RobotLifetime, named};
use crate::table::read::ReadState;
use crate::table::space::{self, Space};

impl ApplyContext<'_> {
    pub(super) fn update_robot_rows(&mut self, set: &SetPrincipal, before: Option<&PrincipalRow>) -> Result<(), Error> {
        let credential = set.credential.as_ref().filter(|_| self.meta.format_level >= NAMESPACES_LEVEL);
        let Some(credential) = credential else { return Ok(()) };
        let is_robot = !Principal::is_user_credential(credential);
        let Some(before) = before else {
            let uses = RobotUses { created: self.index, times: Vec::new() };
            return self.state.set(named(Space::RobotUses, &set.name), is_robot.then_some(&uses));
        };
        // A repeated request must not end the overlap that it started.
        if set.overlap_ms > 0 && before.credential == *credential {
            return Ok(());
        }
        let now_ms = self.now_ms();
        // Security control: robot-overlap-unexpired
        let expires_ms = before.expires_ms.unwrap_or(u64::MAX);
        let has_secret = Principal::is_robot_credential(&before.credential) && now_ms < expires_ms;
        let previous = (is_robot && has_secret && set.overlap_ms > 0).then(|| PreviousSecret {
            credential: before.credential.clone(),
            generation: before.generation,
            until_ms: now_ms.saturating_add(set.overlap_ms).min(expires_ms),
        });
        self.state.set(named(Space::PreviousSecrets, &set.name), previous.as_ref())
    }

    /// A settings file may still name a secret that was replaced because it had leaked.
    pub(super) fn check_secret_is_new(
        &self,
        set: &SetPrincipal,
        before: Option<&PrincipalRow>,
    ) -> Result<(), ApplyError> {
        let changed = set.credential.as_ref().filter(|new| before.is_none_or(|row| row.credential != **new));
        let Some(credential) = changed else { return Ok(()) };
        require(!self.state.contains_key(&named(Space::RetiredSecrets, credential))?, InvalidCommand::AccountConflict)
    }

    /// Does nothing for a password or a CI identity.
    pub(super) fn retire_secret(&mut self, credential: &str) -> Result<(), Error> {
        if self.meta.format_level < SAFE_DEFAULTS_LEVEL || !Principal::is_robot_credential(credential) {
            return Ok(());
        }
        self.state.put(named(Space::RetiredSecrets, credential), &Marker)
    }

    pub(super) fn record_lifetime(&mut self, set: &SetPrincipal, credential: &str) -> Result<(), Error> {
        let is_recorded = self.meta.format_level >= SAFE_DEFAULTS_LEVEL && !Principal::is_user_credential(credential);
        let Some(ttl_ms) = set.ttl_ms.filter(|_| is_recorded) else { return Ok(()) };
        self.state.put(named(Space::RobotLifetimes, &set.name), &RobotLifetime(ttl_ms))
    }

    /// Deletes an account's own row, and those that only a robot has.
    pub(super) fn delete_account_rows(&mut self, name: &str) -> Result<(), Error> {
        if let Some(row) = self.state.row::<PrincipalRow>(&space::principal(name))? {
            self.retire_secret(&row.credential)?;
        }
        self.state.delete(space::principal(name))?;
        self.state.delete(named(Space::DisabledUsers, name))?;
        self.state.delete(named(Space::SelfDisabledRobots, name))?;
        self.state.delete(named(Space::RobotLifetimes, name))?;
        self.state.delete(named(Space::PreviousSecrets, name))?;
        self.state.delete(named(Space::RobotUses, name))
    }

    pub(super) fn record_robot_uses(&mut self, uses: &[(String, Revision, u64)]) -> Result<(), ApplyError> {
        check_limit(LimitKind::Principals, uses.len(), RobotUses::BATCH_MAX)?;
        for (name, generation, at_ms) in uses {
            if self.state.contains_key(&space::principal(name))? {
                let key = named(Space::RobotUses, name);
                self.state.update(key, |row: &mut RobotUses| row.record(*generation, *at_ms))?;
            }
        }
        Ok(())
    }
}
