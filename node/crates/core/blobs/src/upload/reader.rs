//! Reads the bytes of an open upload, to send them to another node.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use boxed::boxed;
use bytes::Bytes;

use crate::disk::{OpenFile, if_exists};
use crate::model::SessionKey;
use crate::store::Store;

/// The staging file of an upload. It stays readable after the upload ends. Its bytes are not verified.
#[derive(Clone)]
pub struct UploadReader {
    store: Arc<Store>,
    file: Arc<OpenFile>,
}

impl UploadReader {
    /// None if the upload has no file: no bytes have been written yet, or it has ended.
    pub(crate) async fn open(store: &Arc<Store>, session: SessionKey) -> io::Result<Option<Self>> {
        let file = store.run_io(move |store| if_exists(File::open(store.layout.upload(session)))).await?;
        Ok(file.map(|file| UploadReader { store: Arc::clone(store), file: Arc::new(file.into()) }))
    }

    /// Reads at most `bytes_max` bytes. The result is empty at the current end of the file.
    #[boxed]
    pub async fn read(&self, offset: u64, bytes_max: usize) -> io::Result<Bytes> {
        let file = Arc::clone(&self.file);
        // Allocated here, or each of the pool's threads would keep freed buffers of its own.
        let mut bytes = vec![0; bytes_max];
        let read = self.store.run_io(move |_| {
            let length = file.read_at(&mut bytes, offset)?;
            bytes.truncate(length);
            Ok(Bytes::from(bytes))
        });
        read.await
    }
}
