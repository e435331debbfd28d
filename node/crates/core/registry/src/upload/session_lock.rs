//! Per-session locks. A request holds its session's lock from its first byte until its outcome is known.
//!
//! The blob store locks a session only for individual operations. A closing PUT consists of several (append, verify,
//! propose), and its retry must see the final outcome instead of an intermediate state.
//!
//! An idle client cannot block a session. A cancellation preempts it immediately, and any other request preempts it
//! after an idle timeout. A request that has received its full body is never preempted.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use blobs::handle::SessionKey;
use bytes::Bytes;
use futures_util::Stream;
use parking_lot::Mutex;
use runtime::clock::{self, Instant};
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use super::model::{Body, BodyError};

/// How long a lock holder's client may be idle before another request preempts it.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a waiter checks whether it can preempt the holder.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestKind {
    Chunk,
    Closing,
    Cancellation,
}

/// The lock table. An entry exists only while a request holds or awaits it.
#[derive(Clone, Debug)]
pub(super) struct SessionLocks {
    table: Arc<Mutex<HashMap<SessionKey, Arc<LockEntry>>>>,
    idle_timeout: Duration,
}

impl Default for SessionLocks {
    fn default() -> Self {
        SessionLocks { table: Arc::default(), idle_timeout: IDLE_TIMEOUT }
    }
}

#[derive(Debug, Default)]
struct LockEntry {
    lock: Arc<AsyncMutex<()>>,
    holder: Mutex<Option<Arc<LockHolder>>>,
}

/// The request that holds a session's lock.
#[derive(Debug)]
struct LockHolder {
    kind: RequestKind,
    started: Instant,
    body_state: Mutex<BodyState>,
    preempted: CancellationToken,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BodyState {
    /// Not currently waiting for the client.
    Active,
    /// Waiting for the client since this instant.
    IdleSince(Instant),
    /// The body has been received or is not needed.
    Complete,
}

/// Describes the lock holder to a request that timed out waiting.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
pub(super) struct LockTimeout(String);

/// Releases the lock when dropped.
#[derive(Debug)]
pub(super) struct SessionGuard {
    holder: Arc<LockHolder>,
    // Drop order matters: release the mutex first, then the table entry.
    _guard: OwnedMutexGuard<()>,
    _entry_ref: EntryRef,
}

/// A reference to a table entry. Dropping the last one removes the entry.
#[derive(Debug)]
struct EntryRef {
    locks: SessionLocks,
    session: SessionKey,
    entry: Option<Arc<LockEntry>>,
}

impl SessionLocks {
    /// Acquires the lock in FIFO order, preempting the holder where allowed. Fails after `wait_max`.
    pub(super) async fn acquire(
        &self,
        session: SessionKey,
        kind: RequestKind,
        wait_max: Duration,
    ) -> Result<SessionGuard, LockTimeout> {
        let (entry_ref, entry) = self.register(session);
        let deadline = clock::now() + wait_max;
        let mut guard = std::pin::pin!(entry.lock.clone().lock_owned());
        let guard = loop {
            if let Ok(guard) = tokio::time::timeout(POLL_INTERVAL.min(wait_max), guard.as_mut()).await {
                break guard;
            }
            let current = entry.holder.lock().clone();
            if let Some(holder) = current.as_ref().filter(|holder| holder.is_preemptible_by(kind, self.idle_timeout)) {
                holder.preempted.cancel();
            }
            if clock::now() >= deadline {
                return Err(
                    current.map_or_else(|| LockTimeout("another request".to_owned()), |holder| holder.describe())
                );
            }
        };
        let (body_state, preempted) = (Mutex::new(BodyState::Active), CancellationToken::new());
        let holder = Arc::new(LockHolder { kind, started: clock::now(), body_state, preempted });
        *entry.holder.lock() = Some(holder.clone());
        Ok(SessionGuard { holder, _guard: guard, _entry_ref: entry_ref })
    }

    /// Gets or creates a session's entry. The `Arc` comes last so that the caller drops it first; otherwise `EntryRef`
    /// would see another reference and leave the entry behind.
    fn register(&self, session: SessionKey) -> (EntryRef, Arc<LockEntry>) {
        let entry = self.table.lock().entry(session).or_default().clone();
        (EntryRef { locks: self.clone(), session, entry: Some(entry.clone()) }, entry)
    }
}

impl LockHolder {
    fn is_preemptible_by(&self, next: RequestKind, idle_timeout: Duration) -> bool {
        match *self.body_state.lock() {
            BodyState::Complete => false,
            BodyState::Active => next == RequestKind::Cancellation,
            BodyState::IdleSince(since) => next == RequestKind::Cancellation || since.elapsed() >= idle_timeout,
        }
    }

    fn describe(&self) -> LockTimeout {
        let method = match self.kind {
            RequestKind::Chunk => "a PATCH",
            RequestKind::Closing => "a closing PUT",
            RequestKind::Cancellation => "a DELETE",
        };
        let activity = match *self.body_state.lock() {
            BodyState::Complete => "is being processed",
            BodyState::Active | BodyState::IdleSince(_) => "is still receiving its body",
        };
        LockTimeout(format!("{method} that began {} s ago and {activity}", self.started.elapsed().as_secs()))
    }
}

impl SessionGuard {
    /// Wraps the request body so that it fails when the request is preempted.
    pub(super) fn wrap_body(&self, body: Body) -> Body {
        let preempted = Box::pin(self.holder.preempted.clone().cancelled_owned());
        Box::pin(PreemptibleBody { body: Some(body), preempted, holder: self.holder.clone() })
    }

    /// Call this for a request that reads no body. It prevents preemption.
    pub(super) fn mark_body_complete(&self) {
        *self.holder.body_state.lock() = BodyState::Complete;
    }

    pub(super) fn is_preempted(&self) -> bool {
        self.holder.preempted.is_cancelled()
    }
}

struct PreemptibleBody {
    body: Option<Body>,
    preempted: Pin<Box<WaitForCancellationFutureOwned>>,
    holder: Arc<LockHolder>,
}

impl Stream for PreemptibleBody {
    type Item = Result<Bytes, BodyError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        let Some(body) = this.body.as_mut() else { return Poll::Ready(None) };
        let item = match body.as_mut().poll_next(context) {
            // A body with a backlog is never pending, and a slow receiver can make that backlog last long.
            Poll::Ready(Some(Ok(_))) if this.holder.preempted.is_cancelled() => Poll::Pending,
            item => item,
        };
        let mut body_state = this.holder.body_state.lock();
        match item {
            Poll::Ready(Some(Ok(bytes))) => {
                *body_state = BodyState::Active;
                Poll::Ready(Some(Ok(bytes)))
            }
            Poll::Ready(ended) => {
                *body_state = BodyState::Complete;
                drop(body_state);
                this.body = None;
                Poll::Ready(ended)
            }
            Poll::Pending if this.preempted.as_mut().poll(context).is_ready() => {
                *body_state = BodyState::Complete;
                drop(body_state);
                this.body = None;
                Poll::Ready(Some(Err(BodyError::from_client("another request took the upload over"))))
            }
            Poll::Pending => {
                if *body_state == BodyState::Active {
                    *body_state = BodyState::IdleSince(clock::now());
                }
                Poll::Pending
            }
        }
    }
}

impl Drop for SessionGuard {
    fn drop(&mut self) {
        if let Some(entry) = &self._entry_ref.entry {
            *entry.holder.lock() = None;
        }
    }
}

impl Drop for EntryRef {
    fn drop(&mut self) {
        let mut table = self.locks.table.lock();
        self.entry = None;
        if table.get(&self.session).is_some_and(|entry| Arc::strong_count(entry) == 1) {
            table.remove(&self.session);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt, StreamExt, stream};

    use super::*;

    const LONG: Duration = Duration::from_secs(60);
    const SESSION: SessionKey = SessionKey([1; 16]);

    /// A body that yields one byte and then stalls.
    fn stalled_body() -> Body {
        Box::pin(stream::iter([Ok(Bytes::from_static(b"a"))]).chain(stream::pending()))
    }

    #[tokio::test(start_paused = true)]
    async fn cancellation_preempts_a_body_that_always_has_data() {
        let locks = SessionLocks::default();
        let guard = locks.acquire(SESSION, RequestKind::Chunk, LONG).await.expect("lock is free");
        let mut body = guard.wrap_body(Box::pin(stream::repeat_with(|| Ok(Bytes::from_static(b"a")))));
        assert!(matches!(body.next().await, Some(Ok(_))));
        assert!(locks.acquire(SESSION, RequestKind::Cancellation, Duration::ZERO).await.is_err());
        assert!(matches!(body.next().await, Some(Err(_))));
    }

    #[tokio::test(start_paused = true)]
    async fn lock_is_exclusive_and_entry_is_removed() {
        let locks = SessionLocks::default();
        let first = locks.acquire(SESSION, RequestKind::Closing, LONG).await.expect("lock is free");
        first.mark_body_complete();
        let message =
            locks.acquire(SESSION, RequestKind::Chunk, Duration::ZERO).await.expect_err("lock is held").to_string();
        assert_eq!(message, "a closing PUT that began 0 s ago and is being processed");
        assert!(locks.acquire(SessionKey([2; 16]), RequestKind::Chunk, Duration::ZERO).await.is_ok());
        let (second, ()) = tokio::join!(locks.acquire(SESSION, RequestKind::Chunk, LONG), async { drop(first) });
        assert!(second.is_ok() && locks.table.lock().len() == 1);
        drop(second);
        assert!(locks.table.lock().is_empty(), "{locks:?}");
    }

    #[tokio::test]
    async fn cancelled_waiter_removes_entry() {
        let locks = SessionLocks::default();
        let first = locks.acquire(SESSION, RequestKind::Closing, LONG).await.expect("lock is free");
        let mut second = Box::pin(locks.acquire(SESSION, RequestKind::Chunk, LONG));
        assert!(second.as_mut().now_or_never().is_none());
        drop(first);
        drop(second);
        assert!(locks.table.lock().is_empty(), "{locks:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn idle_request_is_preempted() {
        let locks = SessionLocks { idle_timeout: Duration::from_millis(300), ..SessionLocks::default() };
        for next in [RequestKind::Cancellation, RequestKind::Chunk] {
            let first = locks.acquire(SESSION, RequestKind::Chunk, LONG).await.expect("lock is free");
            let started = clock::now();
            let mut body = first.wrap_body(stalled_body());
            let (second, ended) = tokio::join!(locks.acquire(SESSION, next, LONG), async move {
                assert!(matches!(body.next().await, Some(Ok(_))));
                let ended = body.next().await;
                assert!(first.is_preempted());
                ended
            });
            assert!(second.is_ok() && matches!(ended, Some(Err(_))));
            assert_eq!(
                started.elapsed() >= locks.idle_timeout,
                next == RequestKind::Chunk,
                "only a cancellation preempts immediately"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn active_or_complete_request_is_not_preempted() {
        let locks = SessionLocks { idle_timeout: Duration::ZERO, ..SessionLocks::default() };
        let first = locks.acquire(SESSION, RequestKind::Chunk, LONG).await.expect("lock is free");
        let soon = Duration::from_millis(150);
        assert!(
            locks.acquire(SESSION, RequestKind::Chunk, soon).await.is_err() && !first.is_preempted(),
            "an active request must not be preempted"
        );
        first.mark_body_complete();
        assert!(locks.acquire(SESSION, RequestKind::Cancellation, soon).await.is_err() && !first.is_preempted());
    }
}
