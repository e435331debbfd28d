//! Stages the data of an upload that is still running in another member. The data is unverified, so it is never served
//! and does not count for durability. Once the blob is recorded, an ordinary transfer resumes from it and verifies
//! every chunk.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use boxed::boxed;
use bytes::Bytes;
use domain::Digest;

use super::transfers::{StagingClaim, Transfers};
use crate::disk::{OpenFile, WriteError, if_exists};
use crate::model::{DownloadKey, UploadError};
use crate::store::Store;
use crate::writeback::Writeback;

/// How long a download waits for the last write of the one before it, and how often it checks.
const CLAIM_WAIT_MAX: Duration = Duration::from_secs(60);
const CLAIM_INTERVAL: Duration = Duration::from_millis(10);

/// The staging file. Unless it is that of a resumable download, it is deleted on drop, or at the next start after a
/// crash.
pub struct StagedReplica {
    pub(super) transfers: Arc<Transfers>,
    pub(super) name: TemporaryName,
    pub(super) file: Arc<OpenFile>,
    pub(super) writeback: Writeback,
    pub(super) length: u64,
}

pub(super) struct TemporaryName {
    store: Arc<Store>,
    path: PathBuf,
    /// Set for a resumable download. Running writes share it.
    pub(super) claim: Option<Arc<StagingClaim>>,
    /// The file stays after a drop.
    pub(super) is_kept: bool,
}

impl TemporaryName {
    pub(super) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for TemporaryName {
    fn drop(&mut self) {
        if self.is_kept {
            return;
        }
        let path = std::mem::take(&mut self.path);
        let claim = self.claim.take();
        drop(self.store.threads.start(move || {
            let _claim = claim;
            fs::remove_file(path).ok()
        }));
    }
}

impl StagedReplica {
    /// Fails if the disk has no space for `size` bytes.
    pub(crate) async fn create(transfers: &Arc<Transfers>, size: Option<u64>) -> Result<Self, UploadError> {
        let store = &transfers.store;
        let path = store.layout.replica(runtime::random::copy_id());
        let name = TemporaryName { store: Arc::clone(store), path, claim: None, is_kept: false };
        // Move the name into the job, so that the file is deleted even if the caller is cancelled meanwhile.
        let created = store.run(move |store| {
            size.map_or(Ok(()), |size| store.disk.admit(size))?;
            Ok::<_, UploadError>((File::create_new(&name.path)?, name))
        });
        let (file, name) = created.await??;
        let file = Arc::new(OpenFile::from(file));
        let writeback = Writeback::new(&store.threads, &file);
        Ok(StagedReplica { transfers: Arc::clone(transfers), name, file, writeback, length: 0 })
    }

    /// Opens or creates the file of a download. Its length stays below `size`, so that the source has to confirm the
    /// blob with at least one byte.
    pub(super) async fn resume(transfers: &Arc<Transfers>, key: DownloadKey, size: u64) -> Result<Self, UploadError> {
        let store = &transfers.store;
        let path = store.layout.download(&key);
        let started = runtime::clock::now();
        let claim = loop {
            match transfers.claim_path(path.clone()) {
                Some(claim) => break Some(Arc::new(claim)),
                None if started.elapsed() < CLAIM_WAIT_MAX => tokio::time::sleep(CLAIM_INTERVAL).await,
                None => return Err(UploadError::Busy { offset: 0 }),
            }
        };
        let name = TemporaryName { store: Arc::clone(store), path, claim, is_kept: true };
        let opened = store.run_io(move |_| {
            let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(name.path())?;
            if file.metadata()?.len() > size {
                file.set_len(0)?;
            }
            // Shows that the download is still wanted, even if this attempt adds nothing.
            file.set_modified(UNIX_EPOCH + Duration::from_millis(runtime::clock::wall_ms()))?;
            Ok((file.metadata()?.len().min(size.saturating_sub(1)), file, name))
        });
        let (length, file, mut name) = opened.await?;
        name.is_kept = length > 0;
        let file = Arc::new(OpenFile::from(file));
        let writeback = Writeback::new(&store.threads, &file);
        Ok(StagedReplica { transfers: Arc::clone(transfers), name, file, writeback, length })
    }

    /// Appends bytes, and returns the new length. After an error the replica must be dropped.
    #[boxed]
    pub async fn append(&mut self, bytes: Bytes) -> Result<u64, UploadError> {
        let (file, offset, length) = (Arc::clone(&self.file), self.length, bytes.len() as u64);
        let written = self.transfers.store.run(move |store| {
            store.disk.admit(length)?;
            file.write_all_at(&bytes, offset).map_err(WriteError::from)
        });
        written.await??;
        self.length += length;
        self.writeback.record_write_throttled(length).await?;
        Ok(self.length)
    }

    /// Hands the data to the next transfer of `digest`, unless a transfer is running or has already staged more.
    #[boxed]
    pub async fn keep_for(self, digest: Digest) -> io::Result<()> {
        let StagedReplica { transfers, name, file: _file, writeback, length } = self;
        // A failed sync is reported only once, so the transfer would not learn of it.
        writeback.finish(false).await?;
        let Some(claim) = transfers.claim(&digest) else { return Ok(()) };
        let renamed = transfers.store.run_io(move |store| {
            let (_claim, name, target) = (claim, name, store.layout.fetch(&digest));
            let is_further = if_exists(fs::metadata(&target))?.is_some_and(|staged| staged.len() > length);
            if is_further { Ok(()) } else { fs::rename(&name.path, target) }
        });
        renamed.await
    }
}
