//! The delivery queue of one webhook: ordering, retries and dead-lettering. It does no I/O and reads no clock. Times
//! are milliseconds from an arbitrary origin.
//!
//! The queue is a bounded window over the event rows, so a backlog costs no memory. Events of one repository share an
//! ordering key and are delivered in order. Within the window, repositories do not block each other.
//!
//! An outage and a poison event both cause repeated failures. To distinguish them, the queue counts a *strike* when the
//! receiver rejects an event as invalid, or fails it right after accepting another event or a ping. Only strikes lead
//! to dead-lettering, so an outage dead-letters nothing.
//!
//! A busy receiver (429 or 503) gets a long grace period. If it then reports overload for one event only, that event is
//! dead-lettered but still retried periodically. A receiver that sheds load therefore loses no events.

use std::collections::{BTreeSet, VecDeque};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use domain::event::Position;
use domain::injected::{Bug, is_active};
use domain::limits::WEBHOOK_WINDOW;
use state::rows::DeliveryProgress;

use crate::notice::Notice;
use crate::status::DeliveryStatus;

/// Maximum concurrent requests to one receiver.
const IN_FLIGHT_MAX: usize = 8;
/// An event is dead-lettered once it has this many strikes and at least `threshold + STRIKES` failures.
const STRIKES: u32 = 3;
/// Dead-lettering stops after this many events without a delivery in between. Such a receiver is broken, even if it
/// accepts pings.
const CONSECUTIVE_DEAD_LETTERS_MAX: u32 = 5;
/// How many times the backoff doubles while a receiver is down.
const DOUBLINGS_MAX: u32 = 5;
/// The grace period for a busy receiver, as a multiple of the backoff. Also the retry interval of an event that was
/// dead-lettered as busy.
const BUSY_BACKOFF_FACTOR: u64 = 256;
/// After the grace period, the receiver must refuse the event and accept a ping this many times in a row before the
/// event is dead-lettered. Random load shedding does that with a probability of at most 1 in 4^8.
const BUSY_STRIKES: u32 = 8;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DeliveryPolicy {
    /// Consecutive failures after which the receiver counts as down, or an event as possibly poison.
    pub(crate) threshold: u32,
    /// The initial backoff while the receiver is down, and the maximum retry delay before that.
    pub(crate) backoff_ms: u64,
    /// Maximum events per request.
    pub(crate) batch_max: usize,
}

/// A request in flight.
#[derive(Debug)]
pub(crate) struct Delivery {
    /// Empty for a ping.
    pub(crate) notices: Vec<Notice>,
    /// Sequence numbers of the items that wait for this request. Empty for the retry of a dead-lettered event.
    items: Vec<u64>,
    /// The queue's success count when the request started.
    successes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Waiting { until_ms: u64 },
    InFlight,
    Done,
}

#[derive(Debug)]
struct Item {
    notice: Notice,
    /// The read position just before this event. `None` for a redelivery that an operator requested.
    cursor_before: Option<Position>,
    ordering_key: u64,
    stage: Stage,
    /// Failures that the event itself may have caused. `strikes` counts those with evidence that it did.
    failures: u32,
    strikes: u32,
    /// The queue's success count at this item's last failure, or `u64::MAX` before the first. `has_pinged` records a
    /// ping since that failure.
    successes: u64,
    has_pinged: bool,
    busy: Option<BusyState>,
}

/// Tracks an event that the receiver refused with 429 or 503.
#[derive(Debug)]
struct BusyState {
    /// After this time, pings test whether the receiver is really overloaded.
    grace_until_ms: u64,
    /// Consecutive pings that the receiver processed right after refusing the event.
    strikes: u32,
    /// Set when the next request must be a ping. Holds the refusal's `Retry-After` in milliseconds.
    pending_ping: Option<u64>,
}

/// A dead-lettered event that is still retried periodically.
#[derive(Debug)]
struct DeadLetterRetry {
    notice: Notice,
    /// `None` while the retry is in flight.
    due_ms: Option<u64>,
}

/// The window of events that one webhook is delivering.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    policy: DeliveryPolicy,
    items: VecDeque<Item>,
    /// The number of items popped so far, which is the sequence number of the front item.
    front_sequence: u64,
    read_position: Position,
    /// Events past `read_position` that a previous owner completed, in order.
    already_done: VecDeque<Position>,
    dead_lettered: Vec<Position>,
    dead_letter_retries: Vec<DeadLetterRetry>,
    in_flight: usize,
    /// Accepted requests, including pings.
    successes: u64,
    /// This counter and the next are reset when the receiver accepts an event.
    consecutive_failures: u32,
    consecutive_dead_letters: u32,
    /// No request starts before this time.
    paused_until_ms: u64,
    delivered: u64,
    failed: u64,
    gaps: u64,
}

impl Queue {
    /// Resumes from reported progress. `redeliveries` holds the notices that `progress` lists for redelivery.
    pub(crate) fn new(policy: DeliveryPolicy, progress: DeliveryProgress, redeliveries: Vec<Notice>) -> Queue {
        let DeliveryProgress { cursor, done, dead_lettered, redeliver: _, delivered, failed, gaps } = progress;
        let (retries, redeliveries): (Vec<_>, Vec<_>) =
            redeliveries.into_iter().partition(|redelivery| dead_lettered.contains(&redelivery.position()));
        let retries = retries.into_iter().map(|notice| DeadLetterRetry { notice, due_ms: Some(0) });
        let mut queue = Queue {
            policy,
            read_position: cursor,
            already_done: done.into(),
            dead_lettered,
            dead_letter_retries: retries.collect(),
            delivered,
            failed,
            gaps,
            ..Queue::default()
        };
        redeliveries.into_iter().for_each(|notice| queue.push(notice, None, Stage::Waiting { until_ms: 0 }));
        queue
    }

    fn push(&mut self, notice: Notice, cursor_before: Option<Position>, stage: Stage) {
        let mut ordering_key = DefaultHasher::new();
        notice.fact().map(|data| &data.repository).hash(&mut ordering_key);
        self.items.push_back(Item {
            notice,
            cursor_before,
            ordering_key: ordering_key.finish(),
            stage,
            failures: 0,
            strikes: 0,
            successes: u64::MAX,
            has_pinged: false,
            busy: None,
        });
    }

    /// Returns the position to read more events after, or `None` while the window is nearly full.
    pub(crate) fn next_read_position(&self) -> Option<Position> {
        (self.items.len() <= WEBHOOK_WINDOW * 3 / 4).then_some(self.read_position)
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.items.is_empty()
    }

    /// A receiver that is down gets one request at a time, with exponential backoff.
    pub(crate) fn is_down(&self) -> bool {
        self.consecutive_failures >= self.policy.threshold
    }

    /// Appends notices until the window is full. They must directly follow [`Queue::next_read_position`].
    pub(crate) fn enqueue(&mut self, notices: &[Notice], should_deliver: impl Fn(&Notice) -> bool) {
        for notice in notices {
            if self.items.len() >= WEBHOOK_WINDOW {
                break;
            }
            let cursor_before = std::mem::replace(&mut self.read_position, notice.position());
            let mut stage = Stage::Waiting { until_ms: 0 };
            while let Some(done) = self.already_done.pop_front_if(|done| *done <= notice.position()) {
                // Never skip a gap: even if its last event was delivered, earlier ones may not have been.
                if done == self.read_position && notice.fact().is_some() {
                    stage = Stage::Done;
                }
            }
            if should_deliver(notice) {
                self.push(notice.clone(), Some(cursor_before), stage);
            }
        }
        self.pop_completed();
    }

    fn pop_completed(&mut self) {
        while self.items.pop_front_if(|item| item.stage == Stage::Done).is_some() {
            self.front_sequence += 1;
        }
    }

    /// Returns the next request that is due, and marks it as in flight.
    pub(crate) fn start_next(&mut self, now_ms: u64) -> Option<Delivery> {
        if now_ms < self.paused_until_ms || self.in_flight >= if self.is_down() { 1 } else { IN_FLIGHT_MAX } {
            return None;
        }
        let mut delivery = Delivery { notices: Vec::new(), items: Vec::new(), successes: self.successes };
        let is_due = |retry: &&mut DeadLetterRetry| retry.due_ms.is_some_and(|due_ms| due_ms <= now_ms);
        if let Some(retry) = self.dead_letter_retries.iter_mut().find(is_due) {
            retry.due_ms = None;
            self.in_flight += 1;
            delivery.notices.push(retry.notice.clone());
            return Some(delivery);
        }
        let index = self.next_due_index(now_ms)?;
        self.in_flight += 1;
        let head = &mut self.items[index];
        let should_ping =
            head.failures >= self.policy.threshold && head.successes == self.successes && !head.has_pinged;
        head.has_pinged = should_ping;
        let busy_past_grace = head.busy.as_ref().filter(|busy| busy.grace_until_ms <= now_ms);
        let should_ping = should_ping || busy_past_grace.is_some_and(|busy| busy.pending_ping.is_some());
        // After a failure, send events one by one to isolate a poison event.
        let count = if head.failures == 0 && busy_past_grace.is_none() { self.policy.batch_max } else { 1 };
        let key = head.ordering_key;
        let rest = (self.front_sequence..).zip(&mut self.items).skip(index);
        let batch = rest.filter(|(_, item)| item.ordering_key == key && item.stage != Stage::Done);
        for (sequence, item) in batch.take(count) {
            item.stage = Stage::InFlight;
            delivery.items.push(sequence);
            delivery.notices.extend((!should_ping).then(|| item.notice.clone()));
        }
        Some(delivery)
    }

    /// Picks the oldest due item that is first for its ordering key. While the receiver is down, picks the longest
    /// overdue instead, which rotates through the repositories.
    fn next_due_index(&self, now_ms: u64) -> Option<usize> {
        let mut seen_keys = Vec::new();
        let mut due = self.items.iter().enumerate().filter_map(|(index, item)| {
            if item.stage == Stage::Done || seen_keys.contains(&item.ordering_key) {
                return None;
            }
            seen_keys.push(item.ordering_key);
            let Stage::Waiting { until_ms } = item.stage else { return None };
            (until_ms <= now_ms).then_some((until_ms, index))
        });
        if self.is_down() { due.min() } else { due.next() }.map(|(_, index)| index)
    }

    /// Records the outcome of a request. Returns the event's position if this outcome dead-lettered it.
    pub(crate) fn complete(
        &mut self,
        delivery: &Delivery,
        status: DeliveryStatus,
        retry_after_ms: u64,
        now_ms: u64,
    ) -> Option<Position> {
        self.in_flight -= 1;
        self.successes += u64::from(status.is_success());
        if status.is_success() && !delivery.notices.is_empty() {
            self.delivered += delivery.notices.len() as u64;
            (self.consecutive_failures, self.consecutive_dead_letters) = (0, 0);
        }
        if delivery.items.is_empty() {
            self.complete_retry(delivery.notices[0].position(), status, retry_after_ms, now_ms);
            return None;
        }
        let mut dead_lettered = None;
        let stage = if delivery.notices.is_empty() {
            Stage::Waiting { until_ms: self.record_ping(delivery, status, now_ms) }
        } else if status.is_success() {
            Stage::Done
        } else if self.record_failure(delivery, status) {
            dead_lettered = self.dead_letter(&delivery.notices[0], status, now_ms);
            Stage::Done
        } else if status.is_busy() && self.record_busy(delivery, retry_after_ms, now_ms) {
            Stage::Waiting { until_ms: 0 }
        } else {
            Stage::Waiting { until_ms: self.schedule_retry(delivery, now_ms) }
        };
        for sequence in &delivery.items {
            self.item_mut(*sequence).stage = stage;
        }
        if stage == Stage::Done {
            self.gaps += delivery.notices.iter().filter(|notice| notice.fact().is_none()).count() as u64;
        }
        self.paused_until_ms = self.paused_until_ms.max(now_ms + retry_after_ms);
        self.pop_completed();
        dead_lettered
    }

    fn item_mut(&mut self, sequence: u64) -> &mut Item {
        &mut self.items[usize::try_from(sequence - self.front_sequence).expect("the item is within the window")]
    }

    /// A failed retry of a dead-lettered event does not delay other events.
    fn complete_retry(&mut self, position: Position, status: DeliveryStatus, retry_after_ms: u64, now_ms: u64) {
        if status.is_success() {
            self.dead_letter_retries.retain(|retry| retry.notice.position() != position);
            self.dead_lettered.retain(|dead_lettered| *dead_lettered != position);
            return;
        }
        self.failed += 1;
        for retry in self.dead_letter_retries.iter_mut().filter(|retry| retry.notice.position() == position) {
            retry.due_ms = Some(now_ms + retry_after_ms.max(self.policy.backoff_ms * BUSY_BACKOFF_FACTOR));
        }
    }

    fn dead_letter(&mut self, notice: &Notice, status: DeliveryStatus, now_ms: u64) -> Option<Position> {
        self.consecutive_dead_letters += 1;
        let position = notice.position();
        if status.is_busy() {
            let due_ms = Some(now_ms + self.policy.backoff_ms * BUSY_BACKOFF_FACTOR);
            self.dead_letter_retries.retain(|retry| retry.notice.position() != position);
            self.dead_letter_retries.push(DeadLetterRetry { notice: notice.clone(), due_ms });
        } else {
            // A rejected gap is counted but not listed, because a single position cannot represent it.
            notice.fact()?;
        }
        if !self.dead_lettered.contains(&position) {
            self.dead_lettered.push(position);
        }
        Some(position)
    }

    /// Checks the limits on dead-lettering. No list in a progress report may grow larger than the window.
    fn can_dead_letter(&mut self, delivery: &Delivery) -> bool {
        let is_redelivery = self.item_mut(delivery.items[0]).cursor_before.is_none();
        let redeliveries =
            self.dead_letter_retries.len() + self.items.iter().take_while(|item| item.cursor_before.is_none()).count();
        self.dead_lettered.len() < WEBHOOK_WINDOW
            && (is_redelivery || redeliveries < WEBHOOK_WINDOW)
            && self.consecutive_dead_letters < CONSECUTIVE_DEAD_LETTERS_MAX
    }

    /// Records a busy response. Returns true if a ping should test the overload. The ping always follows the event.
    /// Otherwise it could use up the rate-limit slot that the event is waiting for.
    fn record_busy(&mut self, delivery: &Delivery, retry_after_ms: u64, now_ms: u64) -> bool {
        let (grace_until_ms, can_dead_letter) =
            (now_ms + self.policy.backoff_ms * BUSY_BACKOFF_FACTOR, self.can_dead_letter(delivery));
        let mut should_ping = false;
        for sequence in &delivery.items {
            let initial = BusyState { grace_until_ms, strikes: 0, pending_ping: None };
            let busy = self.item_mut(*sequence).busy.get_or_insert(initial);
            should_ping = delivery.items.len() == 1 && busy.grace_until_ms <= now_ms && can_dead_letter;
            busy.pending_ping = should_ping.then_some(retry_after_ms);
        }
        should_ping
    }

    /// Records the outcome of a ping. Returns the time to retry the event that triggered it.
    fn record_ping(&mut self, delivery: &Delivery, status: DeliveryStatus, now_ms: u64) -> u64 {
        let backoff_ms = self.policy.backoff_ms;
        let Some(busy) = &mut self.item_mut(delivery.items[0]).busy else { return 0 };
        let Some(retry_after_ms) = busy.pending_ping.take() else { return 0 };
        if !status.is_success() && !status.is_event_rejected() {
            busy.strikes = 0;
            return self.schedule_retry(delivery, now_ms);
        }
        // Pause all requests with exponential backoff, then send this event first.
        let delay_ms = retry_after_ms.max(backoff_ms << busy.strikes.min(DOUBLINGS_MAX));
        busy.strikes += 1;
        self.paused_until_ms = self.paused_until_ms.max(now_ms + delay_ms);
        0
    }

    /// Returns true if the event should now be dead-lettered.
    fn record_failure(&mut self, delivery: &Delivery, status: DeliveryStatus) -> bool {
        self.failed += 1;
        self.consecutive_failures = self.consecutive_failures.saturating_add(1);
        let (threshold, successes, can_dead_letter) =
            (self.policy.threshold, self.successes, self.can_dead_letter(delivery));
        let head = self.item_mut(delivery.items[0]);
        let accepts_others = delivery.successes > std::mem::replace(&mut head.successes, successes);
        if status.is_outage() {
            let has_enough_strikes = head.busy.as_ref().is_some_and(|busy| busy.strikes >= BUSY_STRIKES);
            return status.is_busy() && has_enough_strikes && can_dead_letter;
        }
        head.strikes += u32::from(accepts_others || status.is_event_rejected());
        head.failures = head.failures.saturating_add(1);
        head.strikes >= STRIKES && head.failures >= threshold.saturating_add(STRIKES) && can_dead_letter
    }

    /// Returns the time to retry a failed request. Also pauses the whole queue if the receiver is down.
    fn schedule_retry(&mut self, delivery: &Delivery, now_ms: u64) -> u64 {
        let DeliveryPolicy { threshold, backoff_ms, .. } = self.policy;
        if self.is_down() {
            let doublings = ((self.consecutive_failures - threshold) / IN_FLIGHT_MAX as u32).min(DOUBLINGS_MAX);
            self.paused_until_ms = self.paused_until_ms.max(now_ms + (backoff_ms << doublings));
        }
        now_ms + (backoff_ms >> 4_u32.saturating_sub(self.item_mut(delivery.items[0]).failures))
    }

    /// Returns a checkpoint from which another owner can resume without missing an event.
    pub(crate) fn progress(&self) -> DeliveryProgress {
        let pending = || self.items.iter().filter(|item| item.stage != Stage::Done);
        let first = pending().find_map(|item| item.cursor_before).filter(|_| !is_active(Bug::AdvanceEarly));
        let cursor = first.unwrap_or(self.read_position);
        let done = self.items.iter().filter(|item| item.stage == Stage::Done && item.cursor_before.is_some());
        let done = done.map(|item| item.notice.position()).chain(self.already_done.iter().copied());
        let redeliveries = pending().filter(|item| item.cursor_before.is_none()).map(|item| &item.notice);
        let retries = self.dead_letter_retries.iter().map(|retry| &retry.notice);
        let redeliveries: BTreeSet<_> = redeliveries.chain(retries).map(Notice::position).collect();
        DeliveryProgress {
            cursor,
            done: done.filter(|position| *position > cursor).take(WEBHOOK_WINDOW).collect(),
            dead_lettered: self.dead_lettered.clone(),
            redeliver: redeliveries.into_iter().collect(),
            delivered: self.delivered,
            failed: self.failed,
            gaps: self.gaps,
        }
    }
}

#[cfg(test)]
mod tests;
