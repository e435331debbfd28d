//! Lists audit records under their namespaces, so that a quiet team's activity is found without reading everyone
//! else's (format level 14 and later).

use domain::audit::Record;

use super::ApplyContext;
use crate::level::TEAMS_LEVEL;
use crate::table::Error;
use crate::table::activity::keys_of;
use crate::table::cluster::Marker;

impl ApplyContext<'_> {
    pub(super) fn index_activity(&mut self, record: &Record) -> Result<(), Error> {
        if self.meta.format_level < TEAMS_LEVEL {
            return Ok(());
        }
        keys_of(record).into_iter().try_for_each(|key| self.state.put(key, &Marker))
    }

    /// Called when the audit log evicts the record.
    pub(super) fn unindex_activity(&mut self, record: &Record) -> Result<(), Error> {
        if self.meta.format_level < TEAMS_LEVEL {
            return Ok(());
        }
        keys_of(record).into_iter().try_for_each(|key| self.state.delete(key))
    }
}
