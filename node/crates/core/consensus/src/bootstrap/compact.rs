//! Compacts the database files of a stopped node to reclaim disk space.

use std::path::{Path, PathBuf};

use kv::database::{self, Database};

use super::Error;
use super::files::{file_error, log_path, state_path, storage_error};
use crate::log::layout;
use crate::model::{Config, FreeSpace};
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
/// Needs no free disk space, because rows move within the file in small batches. If there is some, it first packs the
/// state into full pages. An interruption loses no data.
///
/// Fails with `Identity` if the files are missing, and with `Storage` if they are in use or the disk fails.
pub fn compact(config: &Config) -> Result<Vec<CompactedFile>, Error> {
    let compact = |(mut database, file): (Database, PathBuf)| {
        let length = || std::fs::metadata(&file).map(|metadata| metadata.len()).map_err(storage_error);
        let before = length()?;
        if file == state_path(config) && !FreeSpace::is_low(&config.data) {
            database.repack(state::TABLE).map_err(|error| file_error(&file, error))?;
        }
        database.compact(&file).map_err(|error| file_error(&file, error))?;
        // Closing the database writes to it, so measure afterwards.
        drop(database);
        let after = length()?;
        Ok(CompactedFile { file, before, after })
    };
    lock_databases(config)?.into_iter().map(compact).collect()
}

/// Opens the state and log of a stopped node. Their file locks keep the node from starting.
pub(super) fn lock_databases(config: &Config) -> Result<[(Database, PathBuf); 2], Error> {
    ensure_files_exist(config)?;
    let path = state_path(config);
    // Rewriting a corrupt page without verifying it would give it a valid checksum.
    let state = Database::open_verified(&path, config.state_cache_bytes, state_machine::TABLES)
        .map_err(|error| lock_error(&path, error))?;
    let log_path = log_path(config);
    let log = Database::open(&log_path, config.state_cache_bytes, layout::TABLES)
        .map_err(|error| lock_error(&log_path, error))?;
    Ok([(state, path), (log, log_path)])
}

/// Fails if a node has the files open. They may be missing or corrupt.
pub(super) fn ensure_stopped(config: &Config) -> Result<(), Error> {
    ensure_migrated(config)?;
    for (path, tables) in [(log_path(config), layout::TABLES), (state_path(config), state_machine::TABLES)] {
        match path.exists().then(|| Database::open(&path, config.state_cache_bytes, tables)) {
            Some(Ok(_)) => break,
            Some(Err(error @ database::Error::InUse)) => return Err(lock_error(&path, error)),
            Some(Err(_)) | None => {}
        }
    }
    Ok(())
}

fn ensure_migrated(config: &Config) -> Result<(), Error> {
    if super::migrate::is_interrupted(&config.data) {
        let detail =
            format!("the migration of {} was interrupted; start the node once to finish it", config.data.display());
        return Err(Error::Identity { detail });
    }
    Ok(())
}

fn ensure_files_exist(config: &Config) -> Result<(), Error> {
    ensure_migrated(config)?;
    for path in [state_path(config), log_path(config)] {
        if !path.exists() {
            let detail = format!("{} is missing; check that this is a node's data directory", path.display());
            return Err(Error::Identity { detail });
        }
    }
    Ok(())
}

fn lock_error(path: &Path, error: database::Error) -> Error {
    match error {
        database::Error::InUse => {
            storage_error(format!("{} is in use by a running node; stop it first", path.display()))
        }
        error => file_error(path, error),
    }
}
