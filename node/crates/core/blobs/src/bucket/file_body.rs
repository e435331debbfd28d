//! Makes a range of a file the body of a request. A body in memory is cheaper, because its checksum is computed only
//! once. When memory is short, the body is streamed, so that no write waits for another.

use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use object_store::{Error, PutPayload};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::Bucket;
use super::driver::{BODY_BUFFERS, BODY_MIB_MAX};
use super::errors::disk_error;
use super::file_part::FilePart;
use super::parts::MIB;
use crate::disk::OpenFile;

/// One permit per MiB. Cheap to clone.
#[derive(Clone)]
pub(super) struct MemoryBudget(Arc<Semaphore>);

impl Default for MemoryBudget {
    fn default() -> Self {
        MemoryBudget(Arc::new(Semaphore::new(BODY_MIB_MAX as usize)))
    }
}

fn permits(bytes: u64) -> u32 {
    u32::try_from(bytes.div_ceil(MIB)).unwrap_or(u32::MAX).min(BODY_MIB_MAX)
}

impl MemoryBudget {
    pub(super) async fn reserve(&self, bytes: u64) -> Option<SemaphorePermit<'_>> {
        // The semaphore is never closed.
        self.0.acquire_many(permits(bytes)).await.ok()
    }
}

impl Bucket {
    /// Runs the request that `put` makes for the body. Blocks to read the file.
    pub(super) async fn send_file<T>(
        &self,
        file: &Arc<OpenFile>,
        range: Range<u64>,
        memory: &MemoryBudget,
        put: impl AsyncFnOnce(PutPayload) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let length = range.end - range.start;
        let _permit = match memory.0.try_acquire_many(permits(length)) {
            Ok(permit) => Some(permit),
            // A stream's buffers would take as much.
            Err(_) if length <= MIB => None,
            Err(_) if self.can_stream_files => {
                return FilePart::new(file, range, &self.uploads.part_readers).send(put).await;
            }
            Err(_) => memory.reserve(length).await,
        };
        put(read_payload(file, range).map_err(disk_error)?).await
    }
}

fn read_payload(file: &OpenFile, range: Range<u64>) -> io::Result<PutPayload> {
    let step = BODY_BUFFERS.block_bytes();
    let read = |offset: u64| {
        let length = usize::try_from(range.end - offset).unwrap_or(step).min(step);
        let mut block = BODY_BUFFERS.take_for(length);
        block.fill(length, |bytes| file.read_exact_at(bytes, offset)).map(|()| block.freeze())
    };
    range.clone().step_by(step).map(read).collect()
}
