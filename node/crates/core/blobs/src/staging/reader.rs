//! Reads the bytes of an open upload, to send them to another node.

use std::io;
use std::sync::Arc;

use boxed::boxed;
use bytes::Bytes;
use domain::Algorithm;
use rustix::buffer::spare_capacity;

use super::window::Window;
use crate::disk::OpenFile;
use crate::store::Store;

/// The staging file of an upload. It stays readable after the upload ends. Its bytes are not verified.
#[derive(Clone)]
pub struct UploadReader {
    pub(crate) store: Arc<Store>,
    pub(crate) file: Arc<OpenFile>,
    pub(crate) window: Arc<Window>,
    /// The algorithm that the digest will probably have.
    pub algorithm: Algorithm,
}

impl UploadReader {
    /// False once the first bytes are only in the bucket.
    pub fn is_whole(&self) -> bool {
        self.window.start() == 0
    }

    /// Reads at most `bytes_max` bytes. The result is empty at the current end of the file.
    #[boxed]
    pub async fn read(&self, offset: u64, bytes_max: usize) -> io::Result<Bytes> {
        let file = Arc::clone(&self.file);
        // Allocated here, or each of the pool's threads would keep freed buffers of its own.
        let mut bytes = Vec::with_capacity(bytes_max);
        let read = self.store.run_io(move |_| {
            rustix::io::retry_on_intr(|| rustix::io::pread(&**file, spare_capacity(&mut bytes), offset))?;
            bytes.truncate(bytes_max);
            Ok(Bytes::from(bytes))
        });
        let bytes = read.await?;
        if offset < self.window.start() {
            return Err(io::Error::other("these bytes have already left the local disk for the bucket"));
        }
        Ok(bytes)
    }
}
