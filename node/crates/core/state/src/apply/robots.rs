//! Keeps a robot's previous secret during an overlap, and its last logins (format level 16 and later).

use domain::Revision;

use super::{ApplyContext, ApplyError, check_limit};
use crate::command::SetPrincipal;
use crate::level::NAMESPACES_LEVEL;
use crate::outcome::LimitKind;
use crate::rows::{PreviousSecret, Principal, RobotUses};
use crate::table::Error;
use crate::table::access::PrincipalRow;
use crate::table::identity::named;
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

    pub(super) fn delete_robot_rows(&mut self, name: &str) -> Result<(), Error> {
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
