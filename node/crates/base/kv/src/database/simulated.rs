//! Runs databases on simulated disks, which can lose and tear unsynced writes.
//!
//! Only built with the `simulated` feature, which production builds do not enable.

use std::cell::RefCell;
use std::fmt;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

/// One simulated database file.
pub trait Storage: fmt::Debug + Send + Sync + 'static {
    fn length(&self) -> io::Result<u64>;
    /// Fills `into` from `offset`.
    fn read(&self, offset: u64, into: &mut [u8]) -> io::Result<()>;
    /// Truncates the file, or extends it with zeros.
    fn set_length(&self, length: u64) -> io::Result<()>;
    /// Makes all earlier writes durable.
    fn sync(&self) -> io::Result<()>;
    /// Writes at an offset within the file.
    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
}

/// Opens or creates a simulated file.
pub type Disks = Rc<dyn Fn(&Path) -> io::Result<Arc<dyn Storage>>>;

thread_local! {
    static DISKS: RefCell<Option<Disks>> = const { RefCell::new(None) };
}

/// Sets the disks for databases that this thread opens from now on. None restores real files.
pub fn install(disks: Option<Disks>) {
    DISKS.set(disks);
}

/// None if this thread has no simulated disks.
pub(super) fn open(path: &Path) -> Option<io::Result<SimulatedBackend>> {
    let disks = DISKS.with_borrow(Clone::clone)?;
    Some(disks(path).map(SimulatedBackend))
}

/// Adapts a simulated file to redb.
#[derive(Debug)]
pub(super) struct SimulatedBackend(Arc<dyn Storage>);

impl redb::StorageBackend for SimulatedBackend {
    fn len(&self) -> Result<u64, redb::BackendError> {
        Ok(self.0.length()?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), redb::BackendError> {
        Ok(self.0.read(offset, out)?)
    }

    fn set_len(&self, len: u64) -> Result<(), redb::BackendError> {
        Ok(self.0.set_length(len)?)
    }

    fn sync_data(&self) -> Result<(), redb::BackendError> {
        Ok(self.0.sync()?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), redb::BackendError> {
        Ok(self.0.write(offset, data)?)
    }
}
