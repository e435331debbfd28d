//! Reads the audit records of one namespace.

use domain::Revision;
use domain::audit::Record;

use super::{Error, View};
use crate::access::covers;
use crate::table::activity::{activity_key, list_prefix, listed_prefixes, subject};
use crate::table::audit::AuditRow;
use crate::table::read::{ReadState, parse_key};
use crate::table::space;

impl View {
    /// Reads up to `limit` index entries before a revision. Returns the namespace's records among them, newest first,
    /// and the revision before which older ones may follow.
    pub fn activity(
        &self,
        namespace: &str,
        before: Option<Revision>,
        limit: usize,
    ) -> Result<(Vec<Record>, Option<Revision>), Error> {
        let Some(listed) = listed_prefixes(namespace).next() else { return Ok((Vec::new(), None)) };
        let prefix = list_prefix(listed);
        let end = before.map(|revision| activity_key(listed, revision));
        let entries = self.rows.entries_descending(&prefix, end, limit)?;
        let mut records = Vec::new();
        let mut last = None;
        for (key, _) in &entries {
            let revision: Revision = parse_key(key, prefix.len())?;
            last = Some(revision);
            let row: Option<AuditRow> = self.rows.row(&space::audit(revision))?;
            let record = row.map(|row| row.into_entry(revision).record);
            if let Some(name) = record.as_ref().and_then(subject)
                && covers(namespace, self.audience(name, revision)?)
            {
                records.extend(record);
            }
        }
        Ok((records, last.filter(|_| entries.len() == limit)))
    }
}
