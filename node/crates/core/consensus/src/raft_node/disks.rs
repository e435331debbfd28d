//! Detects stalled and full disks.
//!
//! A disk error stops Raft. A stalled disk returns no error and may recover at any moment, so Raft keeps running. The
//! cluster only stops relying on this node until the disk responds.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use domain::injected::{Bug, is_active};
use tokio::sync::watch;

use super::context::Context;
use crate::model::DiskFault;

pub(crate) struct DiskHealth {
    context: Arc<Context>,
    fault: watch::Sender<Option<DiskFault>>,
    blob_disk_stalled: AtomicBool,
}

impl DiskHealth {
    pub(super) fn new(context: Arc<Context>) -> Self {
        DiskHealth { fault: watch::Sender::new(None), blob_disk_stalled: AtomicBool::new(false), context }
    }

    /// The most severe current disk fault.
    pub(crate) fn fault(&self) -> Option<DiskFault> {
        *self.fault.borrow()
    }

    /// Subscribes to disk faults and recoveries.
    pub(crate) fn watch(&self) -> watch::Receiver<Option<DiskFault>> {
        self.fault.subscribe()
    }

    /// See [`crate::Handle::set_blob_disk_responsive`].
    pub(crate) fn set_blob_disk_responsive(&self, is_responsive: bool) {
        self.blob_disk_stalled.store(!is_responsive, Ordering::Release);
    }

    /// The disk fault that would block writes if this node were the leader.
    pub(crate) fn write_blocking_fault(&self) -> Option<DiskFault> {
        self.fault().filter(|disk| disk.blocks_writes())
    }

    /// Clears the fault after Raft has stopped, because nothing refreshes it from then on.
    pub(super) fn clear(&self) {
        self.fault.send_replace(None);
    }

    /// Re-evaluates the disks and publishes any change.
    pub(super) fn refresh(&self) {
        let threshold = if is_active(Bug::TrustHungDisk) { Duration::MAX } else { self.context.timing().stall_timeout };
        let fault = if self.context.log.free_space.is_full() {
            Some(DiskFault::Full)
        } else if self.context.log.stalled_for() >= threshold {
            Some(DiskFault::Log)
        } else if self.context.state_file.stalled_for() >= threshold {
            Some(DiskFault::State)
        } else {
            self.blob_disk_stalled.load(Ordering::Acquire).then_some(DiskFault::Blobs)
        };
        self.fault.send_if_modified(|current| {
            let is_new = *current != fault;
            match fault {
                // The free space check logs a full disk itself.
                Some(disk) if is_new && disk != DiskFault::Full => {
                    tracing::warn!(
                        code = "disk_stalled",
                        reason = disk.description(),
                        "disk stalled; this node is unfit to lead"
                    );
                }
                None if is_new => tracing::info!("disks recovered"),
                Some(_) | None => {}
            }
            *current = fault;
            is_new
        });
    }
}
