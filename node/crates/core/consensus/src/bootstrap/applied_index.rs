//! Lets the simulation see what a node's state file would contain after a power loss.

use std::io;
use std::path::Path;

use kv::database::Database;

use crate::state_machine::{StateFile, TABLES};

/// The last entry that a state file contains. No node may have the file open.
pub fn applied_index(path: &Path) -> io::Result<Option<u64>> {
    let database = Database::open(path, 1 << 20, TABLES).map_err(io::Error::other)?;
    let meta = StateFile::read_meta(&database.read().map_err(io::Error::other)?)?;
    Ok(meta.last_log_id.map(|id| id.index))
}
