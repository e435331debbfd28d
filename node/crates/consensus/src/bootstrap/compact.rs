//! Compacts the database files of a stopped node to reclaim disk space.

use std::path::PathBuf;

use kv::database::{self, Database};

use super::Error;
use super::files::{file_error, log_path, state_path, storage_error};
use crate::log::layout;
use crate::model::Config;
use crate::state_machine;

/// The result of compacting one file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CompactedFile {
    pub file: PathBuf,
    /// Size in bytes before compaction.
    pub before: u64,
    /// Size in bytes after compaction.
    pub after: u64,
}

/// Compacts the log and state of a stopped node. Blocking.
///
/// Needs no free disk space, because rows move within the file in small batches. An interruption loses no data.
///
/// Fails with `Identity` if the files are missing, and with `Storage` if they are in use or the disk fails.
pub fn compact(config: &Config) -> Result<Vec<CompactedFile>, Error> {
    let compact = |(mut database, file): (Database, PathBuf)| {
        let (before, _) = database.compact(&file).map_err(|error| file_error(&file, error))?;
        // Closing the database writes to it, so measure afterwards.
        drop(database);
        let after = std::fs::metadata(&file).map_err(storage_error)?.len();
        Ok(CompactedFile { file, before, after })
    };
    lock_databases(config)?.into_iter().map(compact).collect()
}

/// Opens the state and log of a stopped node. Their file locks keep the node from starting.
pub(super) fn lock_databases(config: &Config) -> Result<[(Database, PathBuf); 2], Error> {
    if super::migrate::is_interrupted(&config.data) {
        let detail =
            format!("the migration of {} was interrupted; start the node once to finish it", config.data.display());
        return Err(Error::Identity { detail });
    }
    let open = |path: PathBuf, tables| {
        if !path.exists() {
            let detail = format!("{} is missing; check that this is a node's data directory", path.display());
            return Err(Error::Identity { detail });
        }
        match Database::open(&path, config.state_cache_bytes, tables) {
            Ok(database) => Ok((database, path)),
            Err(database::Error::InUse) => {
                Err(storage_error(format!("{} is in use by a running node; stop it first", path.display())))
            }
            Err(error) => Err(file_error(&path, error)),
        }
    };
    Ok([open(state_path(config), state_machine::TABLES)?, open(log_path(config), layout::TABLES)?])
}
