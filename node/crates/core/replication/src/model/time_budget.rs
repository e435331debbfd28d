//! The time budget of one request: how long its client has waited, and how much longer it may be made to wait.
//!
//! A client's response timer starts when its last byte enters the socket buffers, long before this node reads that
//! byte. Delays are therefore free only while the client certainly has more to send. Over the last buffer's worth of a
//! body, all time in which the node does not read is charged, whether a queue, a disk, a bucket or a link is the cause.

use std::sync::Arc;
use std::task::ready;
use std::time::Duration;

use blobs::handle::ByteStream;
use domain::limits::SOCKET_BUFFER_BYTES;
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use runtime::clock::{self, Instant};

/// The longest single pause, so that a cancellation, or a node that forwards the request, never waits for long.
const PAUSE_MAX: Duration = Duration::from_secs(4);
/// With an unknown length, any byte may be the last. Such a body earns its wait per socket buffer of data, and saves at
/// most this much.
const SAVED_MAX: Duration = Duration::from_secs(2);

/// Cheap to clone.
#[derive(Clone, Debug)]
pub struct TimeBudget(Arc<Mutex<Account>>);

#[derive(Debug)]
struct Account {
    wait_max: Duration,
    is_patient: bool,
    /// Unread body bytes, if the client declared a length.
    remaining: Option<u64>,
    /// `None` while the node waits for the client.
    delayed_since: Option<Instant>,
    charged: Duration,
    saved: Duration,
    /// The delay over about the last buffer's worth of bytes.
    recent: Duration,
}

impl Account {
    fn is_buffered(&self) -> bool {
        self.remaining.is_some_and(|remaining| remaining <= SOCKET_BUFFER_BYTES)
    }

    fn current_delay(&self) -> Duration {
        self.delayed_since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    fn left_of(&self, limit: Duration) -> Duration {
        let is_streamed = self.remaining.is_none() && !self.is_patient;
        let left = if is_streamed { self.saved } else { limit.saturating_sub(self.charged) };
        left.saturating_sub(self.current_delay())
    }
}

impl TimeBudget {
    /// Starts to charge a request whose body has this length. It allows no pauses until [`TimeBudget::set_limit`].
    pub fn new(length: Option<u64>) -> Self {
        TimeBudget(Arc::new(Mutex::new(Account {
            wait_max: Duration::ZERO,
            is_patient: false,
            remaining: length,
            delayed_since: Some(clock::now()),
            charged: Duration::ZERO,
            saved: Duration::ZERO,
            recent: Duration::ZERO,
        })))
    }

    /// `wait_max` is how long the client may wait after its last byte. A patient client has no response timer.
    pub fn set_limit(&self, wait_max: Duration, is_patient: bool) {
        let mut account = self.0.lock();
        account.wait_max = wait_max;
        account.saved = wait_max.min(SAVED_MAX);
        account.is_patient = is_patient;
    }

    pub fn is_patient(&self) -> bool {
        self.0.lock().is_patient
    }

    /// Records that this node is ready for more of the body.
    pub fn record_poll(&self) {
        let mut account = self.0.lock();
        let delay = account.current_delay();
        account.delayed_since = None;
        account.saved = account.saved.saturating_sub(delay);
        account.recent += delay;
        if account.is_buffered() && !account.is_patient {
            account.charged += delay;
        }
    }

    /// Records a piece of the body, or with 0 its end.
    pub fn record_read(&self, bytes: u64) {
        let mut account = self.0.lock();
        let buffers = (bytes as f64 / SOCKET_BUFFER_BYTES as f64).min(1.0);
        account.remaining = account.remaining.map(|remaining| remaining.saturating_sub(bytes));
        account.saved = (account.saved + account.wait_max.mul_f64(buffers)).min(SAVED_MAX);
        account.recent = account.recent.mul_f64(1.0 - buffers);
        account.delayed_since.get_or_insert_with(clock::now);
    }

    /// Returns the same body, with its polls and reads recorded.
    pub fn track<E: 'static>(&self, mut body: ByteStream<E>) -> ByteStream<E> {
        let budget = self.clone();
        Box::pin(stream::poll_fn(move |cx| {
            budget.record_poll();
            let piece = ready!(body.poll_next_unpin(cx));
            budget.record_read(piece.iter().flatten().map(|bytes| bytes.len() as u64).sum());
            piece.into()
        }))
    }

    /// How long the client had waited for its response when the node last read its body.
    pub fn waited(&self) -> Duration {
        self.0.lock().charged
    }

    /// How long the client would have waited, if its body ended here. This is the measure of overload.
    pub fn recent_delay(&self) -> Duration {
        let account = self.0.lock();
        account.recent + account.current_delay()
    }

    /// The longest pause before the next read. A third of the budget is kept for storing the blob.
    pub(crate) fn next_pause(&self) -> Duration {
        let account = self.0.lock();
        let is_free = account.is_patient || account.remaining.is_some() && !account.is_buffered();
        if is_free { PAUSE_MAX } else { account.left_of(account.wait_max * 2 / 3).min(PAUSE_MAX) }
    }

    /// The longest wait after the blob is stored.
    pub(crate) fn final_wait(&self) -> Duration {
        let account = self.0.lock();
        account.left_of(account.wait_max)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const PIECE: u64 = 512 * 1024;
    const BODY: u64 = 5 * SOCKET_BUFFER_BYTES;
    const WAIT_MAX: Duration = Duration::from_secs(15);

    /// After each piece, a store takes `store_delay`, and then a link pauses for as long as it may. Returns the time
    /// before and after the client sent its last byte.
    async fn delay_always(length: Option<u64>, is_patient: bool, store_delay: Duration) -> (Duration, Duration) {
        let budget = TimeBudget::new(length);
        budget.set_limit(WAIT_MAX, is_patient);
        let started = clock::now();
        let mut sent = started;
        for read in (1..=BODY / PIECE).map(|count| count * PIECE) {
            budget.record_poll();
            budget.record_read(PIECE);
            if BODY - read >= SOCKET_BUFFER_BYTES {
                sent = clock::now();
            }
            advance(store_delay).await;
            advance(budget.next_pause()).await;
        }
        (sent - started, sent.elapsed() + budget.final_wait())
    }

    #[tokio::test(start_paused = true)]
    async fn body_of_known_length_is_paused_freely_until_it_fits_the_buffers() {
        let (before, after) = delay_always(Some(BODY), false, Duration::ZERO).await;
        assert!(before > WAIT_MAX * 20, "{before:?}");
        assert_eq!(after, WAIT_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn body_of_unknown_length_is_slowed_but_keeps_the_same_bound() {
        let (before, after) = delay_always(None, false, Duration::ZERO).await;
        assert!(before >= WAIT_MAX * 4, "{before:?}");
        assert!(after <= WAIT_MAX + SAVED_MAX, "{after:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn slow_store_and_slow_link_share_one_budget() {
        for length in [Some(BODY), None] {
            let (_, after) = delay_always(length, false, Duration::from_millis(250)).await;
            assert!(after <= WAIT_MAX + SAVED_MAX, "{after:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn patient_client_is_paused_freely_to_its_last_byte() {
        let (before, after) = delay_always(None, true, Duration::ZERO).await;
        assert!(before + after >= PAUSE_MAX * u32::try_from(BODY / PIECE).unwrap());
    }

    #[tokio::test(start_paused = true)]
    async fn time_in_a_queue_is_charged_but_a_slow_client_is_not() {
        let budget = TimeBudget::new(Some(1));
        budget.set_limit(WAIT_MAX, false);
        advance(Duration::from_secs(9)).await;
        budget.record_poll();
        advance(Duration::from_mins(1)).await;
        budget.record_read(1);
        assert_eq!([budget.waited(), budget.next_pause(), budget.final_wait()].map(|time| time.as_secs()), [9, 1, 6]);
    }
}
