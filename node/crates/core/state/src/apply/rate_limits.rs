//! Sets and removes the rate limits of registry clients.

use domain::rate_limit::{RateLimit, is_account, is_subject};

use super::{ApplyContext, ApplyError, check_limit, require};
use crate::outcome::{InvalidCommand, LimitKind};
use crate::table::identity::named;
use crate::table::read::ReadState;
use crate::table::space::{self, Space};

/// Part of format level 14.
const RATE_LIMITS_MAX: usize = 1000;

impl ApplyContext<'_> {
    pub(super) fn set_rate_limit(&mut self, subject: &str, limit: Option<&RateLimit>) -> Result<(), ApplyError> {
        require(is_subject(subject), InvalidCommand::OperatorName)?;
        let key = named(Space::RateLimits, subject);
        if limit.is_some() && !self.state.contains_key(&key)? {
            // A misspelled name would limit nobody, and an exemption must not pass to a later account of that name.
            if is_account(subject) && !self.state.contains_key(&space::principal(subject))? {
                return Err(InvalidCommand::UnknownPrincipal.into());
            }
            check_limit(LimitKind::RateLimits, self.state.count_rows(Space::RateLimits)? + 1, RATE_LIMITS_MAX)?;
        }
        Ok(self.state.set(key, limit)?)
    }
}
