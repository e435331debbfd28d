//! The running uploads that the next region of a relay chain can read from this node, be it their origin or a receiver.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use blobs::handle::{SessionKey, UploadReader};
use parking_lot::Mutex;

pub(crate) struct OpenUpload {
    pub(crate) file: UploadReader,
    pub(crate) repository: String,
}

#[derive(Default)]
pub(crate) struct OpenUploads(Mutex<HashMap<SessionKey, Weak<OpenUpload>>>);

impl OpenUploads {
    /// The upload can be found until the result is dropped.
    pub(crate) fn insert(&self, session: SessionKey, file: UploadReader, repository: String) -> Arc<OpenUpload> {
        let upload = Arc::new(OpenUpload { file, repository });
        let mut table = self.0.lock();
        table.retain(|_, upload| upload.strong_count() > 0);
        table.insert(session, Arc::downgrade(&upload));
        upload
    }

    pub(crate) fn get(&self, session: SessionKey) -> Option<Arc<OpenUpload>> {
        self.0.lock().get(&session)?.upgrade()
    }
}
