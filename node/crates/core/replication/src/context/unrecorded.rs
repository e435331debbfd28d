//! Hands files that the metadata does not list to the deletion guard.

use std::collections::BTreeSet;

use domain::{Digest, ReplicaId};
use parking_lot::Mutex;
use state::command::ReplicaRef;
use tokio::sync::Notify;

/// Further files wait for the orphan sweep.
const QUEUED_MAX: usize = 10_000;

#[derive(Default)]
pub(crate) struct UnrecordedFiles {
    queue: Mutex<BTreeSet<(Digest, ReplicaId)>>,
    pub(crate) added: Notify,
}

impl UnrecordedFiles {
    pub(crate) fn push(&self, file: ReplicaRef) {
        let mut queue = self.queue.lock();
        if queue.len() < QUEUED_MAX {
            queue.insert((file.digest, file.replica));
        }
        self.added.notify_one();
    }

    pub(crate) fn take(&self) -> Vec<ReplicaRef> {
        let queue = std::mem::take(&mut *self.queue.lock());
        queue.into_iter().map(|(digest, replica)| ReplicaRef { digest, replica }).collect()
    }
}
