//! Stages unverified data, such as that of an upload that is still running in another member. It does not count for
//! durability. Once the blob is recorded, a fetch takes the data over, and compares its hashes with the record.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use boxed::boxed;
use bytes::Bytes;
use domain::{Algorithm, Digest};

use super::claimed_file::ClaimedFile;
use super::transfers::Transfers;
use crate::model::UploadError;
use crate::staging::journal::{self, CHECKPOINT_BYTES};
use crate::staging::{Progress, Purpose, StagingWriter, UploadReader, window};

/// How long a transfer waits for the last write of the one before it, and how often it checks.
const CLAIM_WAIT_MAX: Duration = Duration::from_secs(60);
const CLAIM_INTERVAL: Duration = Duration::from_millis(10);

/// Which bytes of a file outlive its transfer, each up to a length.
#[derive(Clone, Copy)]
pub(crate) enum Resume {
    Never,
    FromCheckpoint(u64),
    /// Also the bytes after the last checkpoint. If a power failure has torn them, they fail the digest.
    FromAnyByte(u64),
}

pub struct StagedReplica {
    pub(super) file: Arc<ClaimedFile>,
    pub(super) writer: Box<StagingWriter>,
    algorithm: Algorithm,
    pub(super) resume: Resume,
}

impl Resume {
    fn is_worth_keeping(self, length: u64) -> bool {
        match self {
            Resume::Never => false,
            Resume::FromCheckpoint(_) => length >= CHECKPOINT_BYTES,
            Resume::FromAnyByte(_) => length > 0,
        }
    }
}

impl StagedReplica {
    /// Waits while another transfer has the file.
    pub(crate) async fn open(
        transfers: &Arc<Transfers>,
        path: PathBuf,
        resume: Resume,
        algorithm: Algorithm,
        purpose: Purpose,
    ) -> Result<Self, UploadError> {
        let started = runtime::clock::now();
        let claim = loop {
            match transfers.claim_path(path.clone()) {
                Some(claim) => break claim,
                None if started.elapsed() < CLAIM_WAIT_MAX => tokio::time::sleep(CLAIM_INTERVAL).await,
                None => return Err(UploadError::Busy { offset: 0 }),
            }
        };
        let owner = Arc::clone(transfers);
        let opened = transfers.store.run_io(move |store| {
            let (claimed, file) = ClaimedFile::open(owner, claim)?;
            // Shows that the file is still wanted, even if this attempt adds nothing.
            file.set_modified(UNIX_EPOCH + Duration::from_millis(runtime::clock::wall_ms()))?;
            let found = file.metadata()?.len();
            let length = match resume {
                Resume::Never => 0,
                Resume::FromCheckpoint(length_max) => journal::read(&path, found)?.offset.min(length_max),
                Resume::FromAnyByte(length_max) if found > length_max + 1 => 0,
                Resume::FromAnyByte(length_max) => found.min(length_max),
            };
            let progress = Progress::restore_or_reset(store, &path, &file, length, algorithm)?;
            claimed.set_kept(resume.is_worth_keeping(progress.length()));
            Ok((claimed, file, progress))
        });
        let (claimed, file, progress) = opened.await?;
        let writer =
            Box::new(StagingWriter::new(&transfers.store, claimed.clone(), file.into(), progress, purpose, None));
        Ok(StagedReplica { file: claimed, writer, algorithm, resume })
    }

    /// Announces the blob's size, and fails if it cannot fit.
    #[boxed]
    pub async fn admit(&mut self, size: u64) -> Result<(), UploadError> {
        let length = self.length();
        self.file.transfers.store.run(move |store| window::admit(store, length, size)).await??;
        self.writer.size = Some(size).filter(|size| *size > 0);
        Ok(())
    }

    pub fn length(&self) -> u64 {
        self.writer.length()
    }

    pub fn reader(&self) -> UploadReader {
        UploadReader {
            store: Arc::clone(&self.file.transfers.store),
            file: Arc::clone(&self.writer.file),
            window: Arc::clone(&self.writer.window),
            algorithm: self.algorithm,
        }
    }

    /// Appends bytes, and returns the new length. After an error the replica must be dropped.
    #[boxed]
    pub async fn append(&mut self, bytes: Bytes) -> Result<u64, UploadError> {
        self.write(Arc::new([bytes]), |_| ()).await?;
        Ok(self.length())
    }

    pub(super) async fn write(
        &mut self,
        batch: Arc<[Bytes]>,
        on_written: impl FnOnce(&[Bytes]) + Send + 'static,
    ) -> Result<(), UploadError> {
        self.file.check(self.writer.write(batch, None, on_written).await)?;
        self.file.set_kept(self.resume.is_worth_keeping(self.length()));
        Ok(())
    }

    /// Deletes the bytes, even if they could be resumed.
    pub fn discard(mut self) {
        self.file.set_kept(false);
        self.writer.abort_upload();
    }

    /// Hands the data to the next transfer of `digest`, unless a transfer is running or has already staged more.
    #[boxed]
    pub async fn keep_for(self, digest: Digest) -> Result<(), UploadError> {
        let progress = self.file.check(self.writer.finish(false).await)?;
        self.file.keep_for(progress, digest).await
    }
}
