//! Lists audit records under their namespaces, so that a quiet team's activity is found without reading everyone
//! else's (format level 14 and later).

use domain::audit::Record;

use super::ApplyContext;
use crate::level::TEAMS_LEVEL;
use crate::table::Error;
use crate::table::activity::keys_of;
use crate::table::cluster::Marker;

impl ApplyContext<'_> {
    /// Adds a record to the index, or removes it when the audit log evicts it.
    pub(super) fn index_activity(&mut self, record: &Record, is_added: bool) -> Result<(), Error> {
        if self.meta.format_level < TEAMS_LEVEL {
            return Ok(());
        }
        keys_of(record).into_iter().try_for_each(|key| self.state.set(key, is_added.then_some(&Marker)))
    }
}
