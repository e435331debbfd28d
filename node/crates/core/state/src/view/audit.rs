//! Reads the audit log.

use domain::Revision;
use kv::database::Entry;

use super::{Error, View};
use crate::rows::{AuditChain, AuditEntry};
use crate::table::audit::AuditRow;
use crate::table::read::{ReadState, decode, parse_key};
use crate::table::space::{self, Space};

fn decode_entry((key, value): &Entry) -> Result<AuditEntry, Error> {
    Ok(decode::<AuditRow>(key, value)?.into_entry(parse_key(key, 1)?))
}

impl View {
    /// Returns the audit log's hash chain and retention settings.
    pub fn audit_chain(&self) -> Result<AuditChain, Error> {
        Ok(self.rows.row(&space::root(Space::AuditChain))?.unwrap_or_default())
    }

    /// Lists up to `limit` entries after a revision, oldest first.
    pub fn audit_entries_after(&self, after: Revision, limit: usize) -> Result<Vec<AuditEntry>, Error> {
        let entries = self.rows.entries_with_prefix(&space::root(Space::Audit), Some(&space::audit(after)), limit)?;
        entries.iter().map(decode_entry).collect()
    }

    /// Lists up to `limit` entries before a revision, newest first. `None` starts at the newest entry.
    pub fn audit_entries_before(&self, before: Option<Revision>, limit: usize) -> Result<Vec<AuditEntry>, Error> {
        let entries = self.rows.entries_descending(&space::root(Space::Audit), before.map(space::audit), limit)?;
        entries.iter().map(decode_entry).collect()
    }
}
