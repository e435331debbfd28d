//! Decides which push requests may wait beyond the response deadline.
//!
//! The deadline protects clients that time out and retry. For a client that does neither, a timely error only fails a
//! push that would have succeeded. The same holds for most clients in a burst of pushes, where a retry would join the
//! end of the same queue.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
pub use replication::handle::TimeBudget;
use runtime::clock::{self, Instant};

/// Concurrent push requests that count as a burst.
const BURST_REQUESTS_MIN: usize = 32;
/// A request that begins this soon after a burst may still queue behind its data.
const BURST_AFTERMATH: Duration = Duration::from_mins(1);
/// The uploads of a burst are progressing if one has succeeded within this time.
const PROGRESS_WITHIN: Duration = Duration::from_secs(30);
/// With the default deadline, this leaves 3 s before a client with a short timeout gives up.
const SHORT_OVERTIME_MAX: Duration = Duration::from_secs(8);

/// How long a client waits for a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientTimeout {
    /// It waits for ever, and retries a manifest a few times at most.
    Never,
    /// It gives up after 30 s, and retries a 429.
    Short,
    Unknown,
}

/// What a push request sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PushKind {
    Blob,
    Manifest,
}

/// Counts the push requests on this node.
#[derive(Debug)]
pub struct PushTracker {
    /// How long a request may wait for other nodes.
    wait_max: Duration,
    /// `None` if the operator has set the deadline, which then holds for every request.
    overtime_max: Option<Duration>,
    load: Mutex<Load>,
}

#[derive(Debug, Default)]
struct Load {
    active: usize,
    /// When a request last ended during a burst.
    last_burst: Option<Instant>,
    last_upload: Option<Instant>,
}

/// Counts as a running push request until dropped.
#[derive(Debug)]
pub struct ActivePush {
    tracker: Arc<PushTracker>,
    kind: PushKind,
    client: ClientTimeout,
    started: Instant,
    grace: OnceLock<Duration>,
}

impl PushTracker {
    pub fn new(wait_max: Duration, overtime_max: Option<Duration>) -> Arc<Self> {
        Arc::new(PushTracker { wait_max, overtime_max, load: Mutex::default() })
    }

    pub fn begin(self: &Arc<Self>, kind: PushKind, client: ClientTimeout) -> Arc<ActivePush> {
        self.load.lock().active += 1;
        Arc::new(ActivePush { tracker: Arc::clone(self), kind, client, started: clock::now(), grace: OnceLock::new() })
    }
}

impl ActivePush {
    /// Sets the request's budget to what its client allows.
    pub fn limit(&self, budget: &TimeBudget) {
        budget.set_limit(self.tracker.wait_max, self.is_patient());
    }

    /// True if the client may be slowed for as long as replication needs.
    fn is_patient(&self) -> bool {
        self.client == ClientTimeout::Never && self.tracker.overtime_max.is_some()
    }

    fn is_in_burst(&self, load: &Load) -> bool {
        load.active >= BURST_REQUESTS_MIN || load.last_burst.is_some_and(|time| self.started <= time + BURST_AFTERMATH)
    }

    /// True if the request may continue although its response is due. A manifest's wait for durability checks its own
    /// progress.
    pub fn may_wait_longer(&self) -> bool {
        let load = self.tracker.load.lock();
        let is_in_burst = self.is_in_burst(&load);
        let is_worth_waiting = match (self.kind, self.client) {
            (PushKind::Blob, _) => is_in_burst && load.last_upload.is_some_and(|time| time.elapsed() < PROGRESS_WITHIN),
            (PushKind::Manifest, ClientTimeout::Never) => true,
            (PushKind::Manifest, ClientTimeout::Short) => false,
            (PushKind::Manifest, ClientTimeout::Unknown) => is_in_burst,
        };
        is_worth_waiting && self.tracker.overtime_max.is_some()
    }

    /// True if a manifest may still wait for replication, although that wait was `due` to end. On a slow link, the end
    /// of its last layer is still replicating. An unknown client may never retry, and containerd 1.6 sends a manifest
    /// at most five times, including redirects.
    pub fn claim_grace(&self, due: Instant) -> bool {
        let grace = self.overtime_max().min(SHORT_OVERTIME_MAX);
        let is_granted = (due..due + grace).contains(&clock::now());
        if is_granted {
            self.grace.get_or_init(|| grace);
        }
        is_granted
    }

    /// The time that [`ActivePush::claim_grace`] has added to the deadline.
    pub fn grace(&self) -> Duration {
        self.grace.get().copied().unwrap_or_default()
    }

    /// The longest wait beyond the deadline.
    pub fn overtime_max(&self) -> Duration {
        let longest = self.tracker.overtime_max.unwrap_or_default();
        if self.client == ClientTimeout::Short { longest.min(SHORT_OVERTIME_MAX) } else { longest }
    }

    /// Records that the request has stored its bytes.
    pub fn record_upload(&self) {
        self.tracker.load.lock().last_upload = Some(clock::now());
    }
}

impl Drop for ActivePush {
    fn drop(&mut self) {
        let mut load = self.tracker.load.lock();
        if load.active >= BURST_REQUESTS_MIN {
            load.last_burst = Some(clock::now());
        }
        load.active -= 1;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const OVERTIME_MAX: Duration = Duration::from_mins(15);
    const CLIENTS: [ClientTimeout; 3] = [ClientTimeout::Never, ClientTimeout::Short, ClientTimeout::Unknown];

    fn burst(tracker: &Arc<PushTracker>) -> Vec<Arc<ActivePush>> {
        (0..BURST_REQUESTS_MIN).map(|_| tracker.begin(PushKind::Blob, ClientTimeout::Unknown)).collect()
    }

    fn may_wait_longer(tracker: &Arc<PushTracker>, kind: PushKind) -> [bool; 3] {
        CLIENTS.map(|client| tracker.begin(kind, client).may_wait_longer())
    }

    #[test]
    fn outside_a_burst_only_the_manifest_of_a_patient_client_waits_longer() {
        let tracker = PushTracker::new(Duration::ZERO, Some(OVERTIME_MAX));
        tracker.begin(PushKind::Blob, ClientTimeout::Unknown).record_upload();
        assert_eq!(may_wait_longer(&tracker, PushKind::Manifest), [true, false, false]);
        assert_eq!(may_wait_longer(&tracker, PushKind::Blob), [false; 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn every_client_gets_a_short_grace_for_replication() {
        let tracker = PushTracker::new(Duration::ZERO, Some(OVERTIME_MAX));
        let pushes = CLIENTS.map(|client| tracker.begin(PushKind::Manifest, client));
        let due = clock::now();
        assert_eq!(pushes.each_ref().map(|push| push.claim_grace(due)), [true; 3]);
        assert_eq!(pushes.each_ref().map(|push| push.grace().as_secs()), [8; 3]);
        advance(SHORT_OVERTIME_MAX).await;
        assert!(!pushes[2].claim_grace(due));
    }

    #[tokio::test(start_paused = true)]
    async fn uploads_of_a_burst_wait_longer_only_while_some_succeed() {
        let tracker = PushTracker::new(Duration::ZERO, Some(OVERTIME_MAX));
        let others = burst(&tracker);
        assert_eq!(may_wait_longer(&tracker, PushKind::Blob), [false; 3]);
        others[0].record_upload();
        assert_eq!(may_wait_longer(&tracker, PushKind::Blob), [true; 3]);
        advance(PROGRESS_WITHIN).await;
        assert_eq!(may_wait_longer(&tracker, PushKind::Blob), [false; 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn last_manifests_of_a_burst_still_wait_longer() {
        let tracker = PushTracker::new(Duration::ZERO, Some(OVERTIME_MAX));
        drop(burst(&tracker));
        let last = tracker.begin(PushKind::Manifest, ClientTimeout::Unknown);
        assert_eq!(may_wait_longer(&tracker, PushKind::Manifest), [true, false, true]);
        advance(BURST_AFTERMATH * 2).await;
        assert!(last.may_wait_longer());
        assert_eq!(may_wait_longer(&tracker, PushKind::Manifest), [true, false, false]);
    }

    #[test]
    fn configured_deadline_holds_for_every_request() {
        let tracker = PushTracker::new(Duration::ZERO, None);
        let others = burst(&tracker);
        others[0].record_upload();
        assert_eq!([PushKind::Blob, PushKind::Manifest].map(|kind| may_wait_longer(&tracker, kind)), [[false; 3]; 2]);
        assert!(!tracker.begin(PushKind::Blob, ClientTimeout::Never).is_patient());
    }
}
