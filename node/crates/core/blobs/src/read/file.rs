//! A file that all readers of a blob share. It stays open while the descriptor budget allows. Otherwise each read opens
//! it again, so the descriptors in use do not grow with the number of blobs.

use std::sync::{Arc, OnceLock};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::disk::Source;
use crate::model::ReadError;

/// Blocks.
type Opener = Box<dyn Fn() -> Result<Arc<dyn Source>, ReadError> + Send + Sync>;

pub(crate) struct SharedFile {
    opener: Opener,
    held: OnceLock<Arc<dyn Source>>,
    descriptors: Arc<Semaphore>,
    permit: OnceLock<OwnedSemaphorePermit>,
}

impl SharedFile {
    /// A file that `opener` opens when it is first read.
    pub(super) fn new(
        descriptors: &Arc<Semaphore>,
        opener: impl Fn() -> Result<Arc<dyn Source>, ReadError> + Send + Sync + 'static,
    ) -> Arc<Self> {
        let descriptors = Arc::clone(descriptors);
        Arc::new(SharedFile { opener: Box::new(opener), held: OnceLock::new(), descriptors, permit: OnceLock::new() })
    }

    /// A file that its writer keeps open. It needs [`SharedFile::reserve_descriptor`] only to outlive the writer.
    pub(crate) fn of_writer(descriptors: &Arc<Semaphore>, file: Arc<dyn Source>) -> Arc<Self> {
        let held = Arc::clone(&file);
        let shared = SharedFile::new(descriptors, move || Ok(Arc::clone(&file)));
        shared.held.get_or_init(|| held);
        shared
    }

    /// Charges the file to the descriptor budget, once. Returns false if the budget is exhausted.
    pub(crate) fn reserve_descriptor(&self) -> bool {
        if self.permit.get().is_none()
            && let Ok(permit) = Arc::clone(&self.descriptors).try_acquire_owned()
        {
            self.permit.get_or_init(|| permit);
        }
        self.permit.get().is_some()
    }

    /// The file, if it is open.
    pub(super) fn held(&self) -> Option<&Arc<dyn Source>> {
        self.held.get()
    }

    /// Blocks.
    pub(crate) fn open(&self) -> Result<Arc<dyn Source>, ReadError> {
        match self.held() {
            Some(file) => Ok(Arc::clone(file)),
            None => Ok(self.keep_open((self.opener)()?)),
        }
    }

    /// Keeps a newly opened file if the budget allows. Returns the file to use.
    pub(super) fn keep_open(&self, file: Arc<dyn Source>) -> Arc<dyn Source> {
        if self.reserve_descriptor() { Arc::clone(self.held.get_or_init(|| file)) } else { file }
    }
}
