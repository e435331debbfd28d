//! Paces the uploads of an overloaded node, so that they finish one after another.
//!
//! With equal shares, all bodies of a burst would end together. Their responses and manifests would then wait for the
//! commits and the replication of all the others, and containerd waits only 30 s. So [`window`] admits some bodies at
//! full speed, and the others are read just fast enough to keep their clients from timing out.

mod window;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use blobs::handle::{ByteStream, TenantId};
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use runtime::clock::{self, Instant};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use self::window::{Priority, Window};

const TICK: Duration = Duration::from_millis(200);
/// A longer wait for a timer, or for the processing of one chunk, shows that the node is the bottleneck.
const DELAY_MAX: Duration = Duration::from_millis(50);
/// A body needs admission beyond this size.
const FREE_BYTES: u64 = 128 * 1024;
/// A waiting body is read in steps of this size.
const STEP_BYTES: u32 = 64 * 1024;
const NORMAL: Pace =
    Pace { interval: Duration::from_secs(3), streamed_interval: Duration::from_secs(2), tail_bytes: 768 * 1024 };
/// For a long queue. At the normal pace, its bodies would end long before a bucket or other members can take them.
const SLOW: Pace =
    Pace { interval: Duration::from_secs(10), streamed_interval: Duration::from_millis(3500), tail_bytes: 384 * 1024 };
const LONG_QUEUE_MIN: usize = 1500;
/// After this many bytes a body leaves the window, so that small layers do not wait for the whole of a large one.
const TURN_BYTES: u64 = 16 * 1024 * 1024;
/// A body that has waited is replicated during its upload only beyond this size. The pauses for its receivers would
/// otherwise add to a wait in which the client's response timer may be running.
const LATE_REPLICATION_BYTES: u64 = 4 * 1024 * 1024;

/// How fast a waiting body is read.
#[derive(Clone, Copy)]
struct Pace {
    /// Below the time after which proxies and forwarding nodes drop a stalled transfer. A client may see progress only
    /// after several steps, when TCP reopens its window.
    interval: Duration,
    /// Without an announced length, the client may have sent its last byte at any time. This interval empties the
    /// socket buffers of a burst before its response timer expires.
    streamed_interval: Duration,
    /// The end of a body is not slowed, because the client has probably sent it and is waiting for the response.
    tail_bytes: u64,
}

/// Shared by all pushes of a node. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Pacer {
    window: Arc<Mutex<Window>>,
    queued: Arc<Notify>,
}

/// What is known about a request body before it is read.
#[derive(Clone, Copy, Default)]
pub(crate) struct BodyTraits {
    pub(crate) tenant: TenantId,
    pub(crate) length: Option<u64>,
    /// The client has no response timeout.
    pub(crate) is_patient: bool,
    /// The session has bytes from an earlier request.
    pub(crate) is_continuation: bool,
    /// The node must send the bytes to a bucket or to other members, which may be slower than receiving them.
    pub(crate) is_stored_remotely: bool,
}

impl Pacer {
    /// Admits waiting bodies. Never returns.
    pub(crate) async fn run(self) {
        loop {
            self.queued.notified().await;
            while self.window.lock().waiter_count() > 0 {
                let due = clock::now() + TICK;
                tokio::time::sleep_until(due).await;
                self.window.lock().tick(clock::now(), due.elapsed() > DELAY_MAX);
            }
        }
    }

    pub(crate) fn begin(&self) -> Arc<PacedRequest> {
        let id = self.window.lock().next_id();
        Arc::new(PacedRequest {
            pacer: self.clone(),
            id,
            admitted: CancellationToken::new(),
            may_replicate: Arc::default(),
        })
    }
}

/// Leaves the window when dropped, so keep it until the response is ready.
pub(crate) struct PacedRequest {
    pacer: Pacer,
    id: u64,
    admitted: CancellationToken,
    may_replicate: Arc<AtomicBool>,
}

impl PacedRequest {
    /// Counts the request as waiting for a commit or for replication, which holds back other bodies.
    pub(crate) fn mark_finishing(&self) {
        self.pacer.window.lock().mark_finishing(self.id, clock::now());
    }

    /// A function that tells whether the body may be streamed to other members.
    pub(crate) fn admission(&self) -> impl Fn() -> bool + Send + use<> {
        let may_replicate = self.may_replicate.clone();
        move || may_replicate.load(Ordering::Relaxed)
    }

    /// Returns the same body, slowed until it is admitted.
    pub(crate) fn pace<E: Send + 'static>(self: &Arc<Self>, traits: BodyTraits, body: ByteStream<E>) -> ByteStream<E> {
        let now = clock::now();
        let reader = Reader {
            request: self.clone(),
            traits,
            pace: NORMAL,
            bytes: 0,
            paced_bytes: 0,
            pauses: 0,
            last_read: now,
            last_step: now,
        };
        let paced = stream::unfold((body, reader), async |(mut body, mut reader)| {
            reader.wait_to_read().await;
            let Some(chunk) = body.next().await else {
                reader.request.mark_finishing();
                return None;
            };
            reader.bytes += chunk.as_ref().map_or(0, |bytes| bytes.len() as u64);
            reader.last_read = clock::now();
            Some((chunk, (body, reader)))
        });
        Box::pin(paced.fuse())
    }
}

impl Drop for PacedRequest {
    fn drop(&mut self) {
        self.pacer.window.lock().remove(self.id);
    }
}

struct Reader {
    request: Arc<PacedRequest>,
    traits: BodyTraits,
    pace: Pace,
    bytes: u64,
    /// The bytes of the completed steps.
    paced_bytes: u64,
    pauses: u32,
    last_read: Instant,
    last_step: Instant,
}

impl Reader {
    async fn wait_to_read(&mut self) {
        let PacedRequest { pacer, id, admitted, may_replicate } = &*self.request;
        let BodyTraits { tenant, length, is_patient, is_continuation, is_stored_remotely } = self.traits;
        if admitted.is_cancelled() {
            if self.pauses <= 2 || self.bytes > LATE_REPLICATION_BYTES {
                may_replicate.store(true, Ordering::Relaxed);
            }
            if self.bytes - self.paced_bytes > TURN_BYTES {
                pacer.window.lock().remove(*id);
                self.paced_bytes = self.bytes;
            } else if self.last_read.elapsed() > DELAY_MAX {
                pacer.window.lock().mark_delayed(*id, clock::now());
            }
            return;
        }
        let steps = (self.bytes - self.paced_bytes) / u64::from(STEP_BYTES);
        if (steps == 0 || self.bytes < FREE_BYTES) && !is_continuation {
            return;
        }
        if is_stored_remotely && pacer.window.lock().waiter_count() >= LONG_QUEUE_MIN {
            self.pace = SLOW;
        }
        let is_tail = length.is_some_and(|length| length.saturating_sub(self.bytes) <= self.pace.tail_bytes);
        let may_have_ended = length.is_none() && !is_patient;
        if self.paced_bytes == 0 {
            let priority = if is_continuation || is_tail {
                Priority::Exempt
            } else if may_have_ended && is_stored_remotely {
                Priority::Urgent
            } else {
                Priority::Normal
            };
            pacer.window.lock().enter(*id, tenant, admitted.clone(), priority, clock::now());
            may_replicate.store(admitted.is_cancelled(), Ordering::Relaxed);
            pacer.queued.notify_one();
        }
        self.paced_bytes += steps * u64::from(STEP_BYTES);
        if !is_tail {
            self.pauses += 1;
            let interval = if may_have_ended { self.pace.streamed_interval } else { self.pace.interval };
            // Time spent on the link or in this node's other queues counts towards the interval.
            self.last_step = (self.last_step + interval).max(clock::now());
            admitted.run_until_cancelled(tokio::time::sleep_until(self.last_step)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    const STEPS: u32 = 32;

    fn fill(pacer: &Pacer) -> Vec<Arc<PacedRequest>> {
        (0..window::SIZE_MIN).map(|_| pacer.begin()).inspect(|request| request.mark_finishing()).collect()
    }

    async fn time_to_read(pacer: &Pacer, traits: BodyTraits) -> Duration {
        let body = stream::iter(0..STEPS).map(|_| Ok::<_, ()>(Bytes::from(vec![0; STEP_BYTES as usize])));
        let started = clock::now();
        assert_eq!(pacer.begin().pace(traits, Box::pin(body)).count().await, STEPS as usize);
        started.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_body_keeps_moving_and_its_tail_is_not_slowed() {
        let pacer = Pacer::default();
        let backlog = fill(&pacer);
        let streamed = BodyTraits::default();
        assert_eq!(time_to_read(&pacer, streamed).await, NORMAL.streamed_interval * (STEPS - 1));
        let announced = BodyTraits { length: Some(u64::from(STEPS * STEP_BYTES)), ..streamed };
        assert_eq!(time_to_read(&pacer, announced).await, NORMAL.interval * (STEPS - 14));
        assert_eq!(time_to_read(&pacer, BodyTraits { is_continuation: true, ..streamed }).await, Duration::ZERO);
        drop(backlog);
        assert_eq!(time_to_read(&pacer, streamed).await, Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn admission_ends_a_pause() {
        let pacer = Pacer::default();
        let _backlog = fill(&pacer);
        tokio::select! {
            () = pacer.clone().run() => panic!("the pacer stopped"),
            time = time_to_read(&pacer, BodyTraits::default()) => assert_eq!(time, TICK),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn long_queue_is_read_more_slowly_only_for_remote_storage() {
        let pacer = Pacer::default();
        let _backlog = fill(&pacer);
        for _ in 0..LONG_QUEUE_MIN {
            let mut window = pacer.window.lock();
            let id = window.next_id();
            window.enter(id, TenantId::default(), CancellationToken::new(), Priority::Normal, clock::now());
        }
        let alone = BodyTraits { length: Some(u64::from(STEPS * STEP_BYTES)), ..BodyTraits::default() };
        assert_eq!(time_to_read(&pacer, alone).await, NORMAL.interval * (STEPS - 14));
        assert_eq!(
            time_to_read(&pacer, BodyTraits { is_stored_remotely: true, ..alone }).await,
            SLOW.interval * (STEPS - 8)
        );
    }
}
