//! Gives each transfer exclusive access to its staging file, and deletes abandoned files.

use std::collections::{HashMap, HashSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::{fs, io};

use domain::Digest;
use parking_lot::Mutex;
use runtime::threads::report_responsive;

use crate::disk::{Reclaimable, StagingName, WriteError, allocated_bytes, if_exists, parse_download, parse_staged};
use crate::hash::ChunkHashes;
use crate::model::PartialDownload;
use crate::staging::{Progress, journal};
use crate::store::Store;

/// The age at which an abandoned staging file is deleted. Wall time is good enough, because a mistake only repeats a
/// transfer.
const STAGING_TTL_MS: u64 = 24 * 60 * 60 * 1000;
/// The same for a download from another registry, which may be unreachable for weeks.
const DOWNLOAD_TTL_MS: u64 = 30 * STAGING_TTL_MS;
/// Further files are restored from their last checkpoint.
const PARKED_MAX: usize = 1024;

pub(crate) struct Transfers {
    pub(crate) store: Arc<Store>,
    active: Arc<ClaimedPaths>,
    /// The progress of files that wait for their fetch.
    parked: Mutex<HashMap<PathBuf, Progress>>,
    /// The bytes that each running fetch has yet to write.
    reservations: Mutex<Vec<Weak<AtomicU64>>>,
}

/// The staging files that are being written or deleted. The lock is never held during I/O.
type ClaimedPaths = Mutex<HashSet<PathBuf>>;

impl Transfers {
    pub(crate) fn new(store: &Arc<Store>) -> Self {
        Transfers {
            store: Arc::clone(store),
            active: Arc::default(),
            parked: Mutex::default(),
            reservations: Mutex::default(),
        }
    }

    /// Fails unless `bytes` fit beside the earlier reservations, so that concurrent fetches do not fill the disk and
    /// then fail together. Uploads ignore reservations. The holder lowers its own as it writes. Blocks.
    pub(super) fn reserve(&self, bytes: u64) -> Result<Arc<AtomicU64>, WriteError> {
        let own = Arc::new(AtomicU64::new(bytes));
        let mut reservations = self.reservations.lock();
        reservations.retain(|other| other.strong_count() > 0);
        reservations.push(Arc::downgrade(&own));
        let total = reservations.iter().filter_map(Weak::upgrade).map(|left| left.load(Ordering::Relaxed)).sum();
        drop(reservations);
        self.store.disk.admit(total).map(|()| own)
    }

    /// Claims a digest's staging file, or returns None if it is in use.
    pub(super) fn claim(&self, digest: &Digest) -> Option<StagingClaim> {
        self.claim_path(self.store.layout.fetch(digest))
    }

    pub(super) fn claim_path(&self, path: PathBuf) -> Option<StagingClaim> {
        let is_free = self.active.lock().insert(path.clone());
        is_free.then(|| StagingClaim { active: Arc::clone(&self.active), path })
    }

    /// Deletes a digest's staging file, or returns false if it is in use. Blocks.
    pub(crate) fn discard(&self, digest: &Digest) -> io::Result<bool> {
        self.discard_path(self.store.layout.fetch(digest))
    }

    pub(crate) fn discard_path(&self, path: PathBuf) -> io::Result<bool> {
        let Some(claim) = self.claim_path(path) else { return Ok(false) };
        self.unpark(&claim).into_iter().for_each(Progress::abort);
        journal::remove_with_data(&claim.path).map(|()| true)
    }

    pub(super) fn park(&self, claim: &StagingClaim, progress: Progress) {
        let mut parked = self.parked.lock();
        if parked.len() < PARKED_MAX {
            parked.insert(claim.path.clone(), progress);
        }
    }

    pub(super) fn unpark(&self, claim: &StagingClaim) -> Option<Progress> {
        self.parked.lock().remove(&claim.path)
    }

    /// Takes over the file of a stream that broke before it named its digest, if it begins like the blob. Blocks.
    pub(super) fn adopt_stream(&self, claim: &StagingClaim, blob: &ChunkHashes) -> io::Result<()> {
        for path in self.store.layout.list_staged(StagingName::Stream)? {
            let Some(stream) = self.claim_path(path) else { continue };
            let hashes = journal::read(&stream.path, u64::MAX)?.chunk_hashes;
            if !hashes.is_empty() && blob.as_bytes().starts_with(&hashes) {
                return journal::rename_with_data(&stream.path, &claim.path);
            }
        }
        Ok(())
    }

    /// Blocks.
    pub(crate) fn partial_downloads(&self) -> io::Result<Vec<PartialDownload>> {
        Ok(self.list_files()?.iter().filter_map(StagingEntry::as_download).collect())
    }

    /// Deletes expired staging files. Blocks.
    pub(crate) fn sweep(&self) -> io::Result<()> {
        let now_ms = runtime::clock::wall_ms();
        for file in self.list_files()? {
            let ttl_ms = if file.as_download().is_some() { DOWNLOAD_TTL_MS } else { STAGING_TTL_MS };
            if now_ms.saturating_sub(file.modified_ms) >= ttl_ms {
                self.remove(&file)?;
            } else if runtime::clock::is_future(file.modified_ms, now_ms) {
                // Restart its age. A deletion would lose long downloads whenever a machine boots with an old clock.
                let now = std::time::UNIX_EPOCH + std::time::Duration::from_millis(now_ms);
                if_exists(fs::File::open(&file.path).and_then(|file| file.set_modified(now)))?;
            }
        }
        Ok(())
    }

    /// Lists the staging files, oldest first.
    fn list_files(&self) -> io::Result<Vec<StagingEntry>> {
        let mut files = Vec::new();
        for entry in fs::read_dir(self.store.layout.staging())? {
            let entry = entry?;
            let name = entry.file_name().to_str().map(parse_staged);
            // Markers of moved uploads expire the same way.
            if !matches!(
                name,
                Some(StagingName::Fetch | StagingName::Download | StagingName::Stream | StagingName::Moved)
            ) {
                continue;
            }
            let Some(metadata) = if_exists(entry.metadata())? else { continue };
            let since = metadata.modified()?.duration_since(std::time::UNIX_EPOCH).map_err(io::Error::other)?;
            let modified_ms = u64::try_from(since.as_millis()).unwrap_or(u64::MAX);
            files.push(StagingEntry { modified_ms, bytes: allocated_bytes(&metadata), path: entry.path() });
        }
        files.sort_unstable();
        Ok(files)
    }

    /// Deletes a staging file unless it is in use. Returns the bytes freed.
    fn remove(&self, file: &StagingEntry) -> io::Result<u64> {
        let is_removed = self.discard_path(file.path.clone())?;
        report_responsive();
        Ok(if is_removed { file.bytes } else { 0 })
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct StagingEntry {
    /// Unix time of the last write.
    modified_ms: u64,
    bytes: u64,
    path: PathBuf,
}

impl StagingEntry {
    fn as_download(&self) -> Option<PartialDownload> {
        let key = parse_download(self.path.file_name()?.to_str()?)?;
        Some(PartialDownload { key, modified_ms: self.modified_ms })
    }
}

/// Interrupted transfers are the cheapest data to lose, because it can be fetched again.
impl Reclaimable for Transfers {
    fn name(&self) -> &'static str {
        "fetches"
    }

    fn bytes(&self) -> io::Result<u64> {
        let staged = self.list_files()?;
        let active = self.active.lock();
        Ok(staged.iter().filter(|staged| !active.contains(&staged.path)).map(|staged| staged.bytes).sum())
    }

    fn reclaim(&self, bytes: u64) -> io::Result<u64> {
        let mut freed = 0;
        for file in self.list_files()? {
            if freed >= bytes {
                break;
            }
            freed += self.remove(&file)?;
        }
        Ok(freed)
    }
}

/// Exclusive access to a staging file, released on drop.
pub(super) struct StagingClaim {
    active: Arc<ClaimedPaths>,
    pub(super) path: PathBuf,
}

impl Drop for StagingClaim {
    fn drop(&mut self) {
        self.active.lock().remove(&self.path);
    }
}
