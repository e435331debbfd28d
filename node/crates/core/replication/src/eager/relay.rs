//! Passes an upload that this node is receiving on to the next region.

use std::sync::Arc;

use blobs::handle::{SessionKey, UploadReader};
use domain::{Digest, NodeId};
use parking_lot::Mutex;
use proto::blobs::StageOptions;
use runtime::{TaskKind, clock};
use tokio::sync::watch;
use tokio_util::sync::DropGuard;

use super::receivers::Receivers;
use super::sender::{Input, Sender};
use crate::context::Context;

/// Stops when dropped.
pub(crate) struct UploadRelay {
    sender: Arc<Sender>,
    /// The offset at which this node's own stream began.
    resumed_at: u64,
    running: Option<DropGuard>,
}

impl UploadRelay {
    pub(crate) fn new(
        context: &Context,
        session: SessionKey,
        file: UploadReader,
        length: u64,
        options: &StageOptions,
    ) -> Self {
        let StageOptions { size, size_min, .. } = *options;
        let sender = Sender {
            context: context.clone(),
            file,
            session,
            origin: None,
            chain: Mutex::default(),
            input: watch::Sender::new(Input { length, size, size_min, digest: None, changed: clock::now() }),
            receivers: watch::Sender::new(Receivers::background()),
        };
        UploadRelay { sender: Arc::new(sender), resumed_at: length, running: None }
    }

    pub(crate) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    pub(crate) fn set_chain(&mut self, chain: Vec<NodeId>) {
        *self.sender.chain.lock() = chain;
        self.running.get_or_insert_with(|| {
            let tasks = &self.sender.context.tasks;
            let stop = tasks.token().child_token();
            // After an interruption, the next region may have been fed by another node.
            let relaying = self.sender.clone().run(if self.resumed_at == 0 { 0 } else { u64::MAX });
            let relaying = stop.clone().run_until_cancelled_owned(relaying);
            tasks.spawn(TaskKind::Transfer, "relay upload", async { relaying.await.unwrap_or(()) });
            stop.drop_guard()
        });
    }

    pub(crate) fn publish(&self, length: u64, digest: Option<Digest>) {
        self.sender.input.send_modify(|input| *input = Input { length, digest, changed: clock::now(), ..*input });
    }
}
