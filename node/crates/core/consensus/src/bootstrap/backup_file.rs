//! Reads a backup file: a snapshot of the state, its hash, and optionally the cluster's encrypted keys.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::Path;
use std::sync::atomic::AtomicU64;

use domain::Revision;
use domain::limits::RESERVE_BYTES_MIN;
use domain::units::format_size;
use kv::database::Database;
use state::view::{Freshness, View};
use tls::ClusterKey;

use crate::model::{free_bytes, ignore_not_found};
use crate::state_machine;

/// Enough for the hash plus the largest key section.
const TAIL_BYTES: u64 = 128 * 1024;
const CACHE_BYTES: usize = 16 << 20;
/// The disk space for each byte of a backup: the file itself, and its decompressed rows with their pages.
const LOADED_BYTES_PER_BYTE: u64 = 8;

/// The data that follows the state in a backup.
pub(super) struct Trailer {
    pub(super) state_bytes: u64,
    pub(super) hash: [u8; 32],
    pub(super) sealed_keys: Option<Vec<u8>>,
}

/// Checks the hash first, because a truncated backup would otherwise look like one without keys.
pub(super) fn read_verified_trailer(backup: &Path) -> io::Result<Trailer> {
    let damaged = || io::Error::new(io::ErrorKind::InvalidData, "the file is truncated or corrupt, or is not a backup");
    let mut file = File::open(backup)?;
    let start = file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(TAIL_BYTES)))?;
    let mut tail = Vec::new();
    (&file).take(TAIL_BYTES).read_to_end(&mut tail)?;
    let (rest, sealed_keys) = ClusterKey::split_backup_section(&tail).unzip();
    let (state, hash) = rest.unwrap_or(&tail).split_last_chunk::<32>().ok_or_else(damaged)?;
    let state_bytes = start + state.len() as u64;
    file.rewind()?;
    if blake3::Hasher::new().update_reader(file.take(state_bytes))?.finalize() != *hash {
        return Err(damaged());
    }
    Ok(Trailer { state_bytes, hash: *hash, sealed_keys: sealed_keys.map(<[u8]>::to_vec) })
}

/// The encrypted keys of an intact backup, if it has any. Blocks.
pub fn read_sealed_keys(backup: &Path) -> io::Result<Option<Vec<u8>>> {
    Ok(read_verified_trailer(backup)?.sealed_keys)
}

/// The metadata of a backup, for reading. Its disk space is freed when it is dropped.
pub struct BackupState(Database);

impl BackupState {
    /// Fails if loading a backup of this size could fill the disk of the Raft log. Blocks.
    pub fn require_space(directory: &Path, backup_bytes: u64) -> io::Result<()> {
        let needed = backup_bytes.saturating_mul(LOADED_BYTES_PER_BYTE).saturating_add(RESERVE_BYTES_MIN);
        if free_bytes(directory).is_some_and(|free| free < needed) {
            let message = format!("reading a backup needs {} free in {}", format_size(needed), directory.display());
            return Err(io::Error::new(io::ErrorKind::StorageFull, message));
        }
        Ok(())
    }

    /// Blocks. Overwrites the file `scratch`, and unlinks it before it returns.
    pub fn load(backup: &Path, scratch: &Path) -> io::Result<BackupState> {
        let Trailer { state_bytes, hash, .. } = read_verified_trailer(backup)?;
        let opened = state_machine::build_state_file(backup, state_bytes, hash, scratch, &AtomicU64::new(0))
            .and_then(|()| Database::open(scratch, CACHE_BYTES, state_machine::TABLES).map_err(io::Error::other));
        ignore_not_found(fs::remove_file(scratch))?;
        opened.map(BackupState)
    }

    pub fn view(&self) -> io::Result<View> {
        Ok(View::new(self.0.read().map_err(io::Error::other)?, Revision(0), Freshness::Local))
    }
}
