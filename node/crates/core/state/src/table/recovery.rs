//! Changes that `restore` and `recover` make to the state of a stopped node, outside the log.
//!
//! That node is the only one left and its log is reset, so every other node gets these rows in a snapshot. They use no
//! new encoding, and so work at the format level of any backup.

use domain::Revision;

use super::events::event_log;
use super::identity::named;
use super::read::ReadState as _;
use super::space::{self, Space};
use super::{Batch, Error};
use crate::level::EVENTS_LEVEL;
use crate::rows::{ImportJob, PushMirror};

impl Batch {
    /// Records the last revision that was kept. Several entries precede `Recover`, so its own revision is too late.
    pub fn mark_restore_point(&mut self, incarnation: u32, last: Revision) -> Result<(), Error> {
        let Some(meta) = self.meta()?.filter(|meta| meta.format_level >= EVENTS_LEVEL) else { return Ok(()) };
        let mut log = event_log(self)?;
        // Drop the mark of an incarnation that never started.
        log.recoveries.retain(|(earlier, _)| *earlier <= meta.incarnation);
        log.recoveries.push((incarnation, Revision(last.0 + 1)));
        self.put(space::root(Space::EventLog), &log)
    }

    /// Stores an existing mirror as paused.
    pub fn pause_mirror(&mut self, mut row: PushMirror) -> Result<(), Error> {
        row.is_paused = true;
        row.claim.owner = None;
        self.put(named(Space::Mirrors, &row.name), &row)
    }

    /// Stores an existing, unfinished import as paused.
    pub fn pause_import(&mut self, mut row: ImportJob) -> Result<(), Error> {
        row.is_paused = true;
        row.claim.owner = None;
        self.put(named(Space::Imports, &row.name), &row)
    }
}
