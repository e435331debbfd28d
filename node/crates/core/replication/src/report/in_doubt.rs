//! Keeps replicas pinned while an earlier attempt to report them may still be applied.
//!
//! A proposal with an unknown outcome can be applied after its own retry, and then records the replica again even if a
//! newer one has replaced it. The replica therefore stays pinned until the state machine is certain to refuse that
//! proposal as too old. The deletion guard then decides about it.
//!
//! The list stays short: such a failure takes 30 s, affects at most a few hundred reports, and pins them for only
//! minutes.

use std::sync::Arc;
use std::time::Duration;

use blobs::handle::Pin;
use parking_lot::Mutex;
use state::command::ReplicaRef;
use tracing::debug;

use crate::context::Context;

const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// The age, in cluster time, at which the state machine is certain to refuse a proposal: twice the deduplication
/// window.
const PROPOSAL_EXPIRY_MS: u64 = domain::limits::DEDUPLICATION_WINDOW_MS * 2;

struct InDoubtPin {
    copy: ReplicaRef,
    pin: Pin,
    /// The cluster time after the last attempt. `None` until the state is readable.
    since_ms: Option<u64>,
}

#[derive(Default)]
pub(crate) struct InDoubtPins {
    list: Mutex<Vec<InDoubtPin>>,
}

impl InDoubtPins {
    /// `since_ms` is the current cluster time, if the state is readable.
    pub(crate) fn hold(&self, copy: ReplicaRef, pin: Pin, since_ms: Option<u64>) {
        debug!(
            digest = %copy.digest, copy = %copy.replica,
            "keeping replica pinned because a report has an unknown outcome"
        );
        self.list.lock().push(InDoubtPin { copy, pin, since_ms });
    }

    /// True if any pin has expired. Also starts the timer for pins without a timestamp.
    fn is_due(&self, now_ms: u64) -> bool {
        let mut list = self.list.lock();
        for entry in list.iter_mut() {
            entry.since_ms.get_or_insert(now_ms);
        }
        list.iter().any(|entry| entry.is_expired(now_ms))
    }

    fn take_expired(&self, now_ms: u64) -> Vec<InDoubtPin> {
        self.list.lock().extract_if(.., |entry| entry.is_expired(now_ms)).collect()
    }
}

impl InDoubtPin {
    fn is_expired(&self, now_ms: u64) -> bool {
        self.since_ms.is_some_and(|since_ms| since_ms.saturating_add(PROPOSAL_EXPIRY_MS) < now_ms)
    }
}

/// Runs until shutdown.
pub(crate) async fn run(context: Context, pins: Arc<InDoubtPins>) {
    loop {
        tokio::select! {
            () = context.tasks.cancelled() => return,
            () = tokio::time::sleep(POLL_INTERVAL) => release_expired(&context, &pins).await,
        }
    }
}

/// Releases the pins that have expired according to a linearizable read, and hands their replicas to the guard.
pub(crate) async fn release_expired(context: &Context, pins: &InDoubtPins) {
    if !context.cluster.time_ms().is_ok_and(|now_ms| pins.is_due(now_ms)) {
        return;
    }
    let Some(now_ms) = context.cluster.linearizable_time_ms().await else { return };
    for InDoubtPin { copy, pin, .. } in pins.take_expired(now_ms) {
        drop(pin);
        context.unrecorded.push(copy);
    }
}
