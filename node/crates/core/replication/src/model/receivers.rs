//! Remembers how each node has answered this one's priority requests. Does no I/O.
//!
//! The facts outlive a push, so that only the first push after a failure waits to learn them.

use std::collections::BTreeMap;
use std::time::Duration;

use domain::{Digest, NodeId};
use parking_lot::Mutex;
use runtime::clock::Instant;

use super::config::STAND_IN_AFTER;
use super::handoff::{Condition, StoreCondition};
use super::metadata::FetchProgress;

/// An idle node that is asked for nothing gets a new chance after this long.
const IDLE_MEMORY: Duration = Duration::from_secs(600);

/// A blob that a node has lacked in each of its answers since it last received a byte.
#[derive(Clone, Copy)]
struct Lack {
    digest: Digest,
    since: Instant,
    until: Instant,
}

#[derive(Default)]
struct Receiver {
    /// Its count of received bytes. `None` if it did not answer.
    arrived: Option<u64>,
    lack: Option<Lack>,
    store: StoreCondition,
}

impl Receiver {
    fn idle_for(&self) -> Duration {
        self.lack.map_or(Duration::ZERO, |lack| lack.until.saturating_duration_since(lack.since))
    }

    fn is_idle(&self) -> bool {
        self.idle_for() >= STAND_IN_AFTER
    }
}

#[derive(Default)]
pub(crate) struct Receivers(Mutex<BTreeMap<NodeId, Receiver>>);

impl Receivers {
    /// Records a node's answer, or with `None` that it gave none. A push waits for its `missing` blobs.
    pub(crate) fn record(&self, node: NodeId, missing: &[Digest], answer: Option<&FetchProgress>, now: Instant) {
        let mut receivers = self.0.lock();
        let receiver = receivers.entry(node).or_default();
        let arrived = answer.map(|progress| progress.arrived);
        let has_progressed = arrived.is_some() && arrived != receiver.arrived;
        receiver.arrived = arrived;
        receiver.store = answer.map_or(receiver.store, |progress| progress.store);
        receiver.lack.take_if(|lack| has_progressed || now >= lack.until + IDLE_MEMORY);
        let Some(first) = missing.first() else { return };
        let lasting = receiver.lack.filter(|lack| receiver.is_idle() || missing.contains(&lack.digest));
        receiver.lack = Some(Lack { until: now, ..lasting.unwrap_or(Lack { digest: *first, since: now, until: now }) });
    }

    /// What the node's answers say about it.
    pub(crate) fn condition(&self, node: NodeId) -> Condition {
        let receivers = self.0.lock();
        let Some(receiver) = receivers.get(&node) else { return Condition::default() };
        Condition { idle_for: receiver.idle_for(), store: receiver.store, ..Condition::default() }
    }

    /// True if the node has an obstacle that only a later answer can clear.
    pub(crate) fn is_troubled(&self, node: NodeId) -> bool {
        self.0.lock().get(&node).is_some_and(|it| it.is_idle() || it.store != StoreCondition::default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(2);

    /// Asks once a second. Each answer has the blob that was asked for, if any, and the bytes that the node reports.
    fn is_idle_after(answers: impl IntoIterator<Item = (Option<u8>, Option<u64>)>) -> bool {
        let receivers = Receivers::default();
        let mut now = runtime::clock::now();
        for (blob, arrived) in answers {
            now += Duration::from_secs(1);
            let asked = Vec::from_iter(blob.map(|byte| Digest::Sha256([byte; 32])));
            let answer = arrived.map(|arrived| FetchProgress { arrived, ..FetchProgress::default() });
            receivers.record(NODE, &asked, answer.as_ref(), now);
        }
        receivers.condition(NODE).obstacle(0).is_some()
    }

    #[test]
    fn node_that_lacks_a_blob_and_receives_nothing_is_idle() {
        assert!(is_idle_after([(Some(1), Some(7)); 10]));
        assert!(is_idle_after([(Some(1), None); 10]), "it does not answer");
        assert!(!is_idle_after([(Some(1), Some(7)); 5]));
    }

    #[test]
    fn busy_node_is_not_idle() {
        assert!(!is_idle_after((0..60).map(|bytes| (Some(1), Some(bytes)))), "the blob waits behind others");
        assert!(!is_idle_after((0..60).map(|blob| (Some(blob), Some(7)))), "each blob is stored in time");
    }

    #[test]
    fn node_stays_idle_for_later_pushes_until_it_receives_bytes() {
        let then = |answer| is_idle_after([(Some(1), Some(7)); 10].into_iter().chain([answer]));
        assert!(then((Some(2), Some(7))) && then((None, Some(7))));
        assert!(!then((None, Some(8))));
    }
}
