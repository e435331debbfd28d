//! Circuit breakers for a failing bucket. A tripped breaker lets one trial request through per second, and fails the
//! others immediately. A failed read counts only if the STORE marker cannot be read either.
//!
//! Reads and writes have separate breakers, so a full or read-only bucket still serves its blobs. A write that finds
//! reads working again also resets the read breaker, because no other member can serve the new blob yet.

use std::sync::Arc;
use std::time::Duration;

use object_store::{Error, ObjectStoreExt as _};
use parking_lot::Mutex;
use runtime::clock::{self, Instant};

use super::Bucket;
use super::driver::Patience;
use super::errors::{detail, is_disk_error, is_normal_response, is_outage, timeout_error, verbatim_error};

/// The deadline for a read. It is short because another member may have the chunk.
const READ_MAX: Duration = Duration::from_secs(10);
/// Interval between trial requests while a breaker is tripped.
const TRIAL_INTERVAL: Duration = Duration::from_secs(1);
/// The least time for the health check after a failed read. It allows for one lost request.
const HEALTH_CHECK_MIN: Duration = Duration::from_secs(3);
/// The deadline for the health check before a write. Its error still reaches the client.
const HEALTH_CHECK_MAX: Duration = Duration::from_secs(16);
/// Writes that wait for the end of an outage. Each occupies a thread, so the breaker applies to further ones.
const WAITING_WRITES_MAX: usize = 64;
/// Consecutive failures that trip the read breaker. Readers can fall back to another member.
const READ_FAILURES_MAX: u32 = 1;
/// Consecutive failures that trip the write breaker. Writes have no fallback, and one corrupted request says little
/// about the next.
const WRITE_FAILURES_MAX: u32 = 3;

/// A run of consecutive failures.
struct FailureStreak {
    detail: String,
    count: u32,
    last_attempt: Instant,
}

#[derive(Default)]
struct BreakerState {
    /// None if the last request succeeded.
    streak: Option<FailureStreak>,
    /// How often [`CircuitBreaker::reset`] has cleared a failure. The error of a request that started before a reset is
    /// stale and is ignored.
    resets: u64,
    /// When the first request since the last success started.
    waiting_since: Option<Instant>,
    /// The last failure was no refusal, so it may end at any moment.
    is_outage: bool,
}

#[derive(Default)]
pub(super) struct CircuitBreaker(Mutex<BreakerState>);

#[derive(Default)]
pub(super) struct CircuitBreakers {
    pub(super) reads: CircuitBreaker,
    pub(super) writes: CircuitBreaker,
    /// Each running write holds a clone.
    running_writes: Arc<()>,
}

impl BreakerState {
    fn record_failure(&mut self, detail: String, now: Instant) {
        let count = self.streak.as_ref().map_or(1, |before| before.count.saturating_add(1));
        self.streak = Some(FailureStreak { detail, count, last_attempt: now });
        self.is_outage = false;
    }
}

impl CircuitBreaker {
    pub(super) fn last_error(&self) -> Option<String> {
        self.0.lock().streak.as_ref().map(|streak| streak.detail.clone())
    }

    /// Admits a request, or fails with the last error. A trial request gets `Ok(Some(last_error))`.
    fn admit(&self, failures_max: u32, now: Instant) -> Result<Option<String>, String> {
        match &mut self.0.lock().streak {
            Some(streak) if streak.count < failures_max => Ok(None),
            Some(streak) if now < streak.last_attempt + TRIAL_INTERVAL => Err(streak.detail.clone()),
            Some(streak) => {
                streak.last_attempt = now;
                Ok(Some(streak.detail.clone()))
            }
            None => Ok(None),
        }
    }

    pub(super) fn record_failure(&self, detail: String, now: Instant) {
        self.0.lock().record_failure(detail, now);
    }

    /// Clears the failure after a request outside this breaker showed that the bucket has recovered.
    fn reset(&self) {
        let mut state = self.0.lock();
        if state.streak.take().is_some() {
            state.resets += 1;
            state.waiting_since = None;
        }
    }

    /// Runs a request and records its outcome.
    fn track<T>(&self, request: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
        let resets = {
            let mut state = self.0.lock();
            state.waiting_since.get_or_insert_with(clock::now);
            state.resets
        };
        let result = request();
        let mut state = self.0.lock();
        match &result {
            Err(error) if is_disk_error(error) || state.resets != resets => {}
            Err(error) if !is_normal_response(error) => {
                state.record_failure(detail(error), clock::now());
                state.is_outage = is_outage(error);
            }
            Ok(_) | Err(_) => {
                state.streak = None;
                state.waiting_since = None;
            }
        }
        result
    }
}

impl Bucket {
    /// See [`crate::Handle::is_bucket_stalled`].
    pub(crate) fn is_stalled(&self) -> bool {
        self.breakers.reads.0.lock().waiting_since.is_some_and(|since| since.elapsed() >= HEALTH_CHECK_MIN)
    }

    /// Like [`Bucket::wait`], with a short deadline and the read breaker.
    pub(super) fn run_read<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        self.breakers.reads.admit(READ_FAILURES_MAX, clock::now()).map_err(verbatim_error)?;
        // The outer result is that of the bucket, and the inner one that of the object.
        let read = async {
            let started = clock::now();
            match within(READ_MAX, work).await {
                Err(error) if !is_normal_response(&error) => {
                    let limit = READ_MAX.saturating_sub(started.elapsed()).max(HEALTH_CHECK_MIN);
                    if self.check_health(limit).await.is_ok() { Ok(Err(error)) } else { Err(error) }
                }
                result => Ok(result),
            }
        };
        self.breakers.reads.track(|| self.wait(Patience::Read.scope(read)))?
    }

    /// Like [`Bucket::wait`], with the write breaker.
    pub(super) fn run_write<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        if let Some(reason) = self.write_settings.lock().unusable_reason.clone() {
            return Err(verbatim_error(reason));
        }
        let running = Arc::clone(&self.breakers.running_writes);
        let is_trial = match self.breakers.writes.admit(WRITE_FAILURES_MAX, clock::now()) {
            Ok(last_error) => last_error.is_some(),
            Err(_) if self.breakers.writes.0.lock().is_outage && Arc::strong_count(&running) <= WAITING_WRITES_MAX => {
                true
            }
            Err(last_error) => return Err(verbatim_error(last_error)),
        };
        // Reads have a shorter deadline, so they detect a hanging server much sooner.
        let checks_health = is_trial || self.breakers.reads.last_error().is_some();
        let written = self.breakers.writes.track(|| {
            if checks_health {
                self.wait(self.check_health(HEALTH_CHECK_MAX))?;
            }
            self.wait(work)
        });
        if checks_health && written.is_ok() {
            self.breakers.reads.reset();
        }
        written
    }

    /// Tests the bucket with a small request.
    async fn check_health(&self, limit: Duration) -> Result<(), Error> {
        // Use GET, because a HEAD response has no error message.
        match within(limit, self.objects.get(&self.keys.store_marker())).await {
            Ok(_) | Err(Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

async fn within<T>(limit: Duration, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    tokio::time::timeout(limit, work).await.map_err(|_| timeout_error())?
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use object_store::memory::InMemory;
    use object_store::path::Path;

    use super::*;

    const NEW: Bytes = Bytes::from_static(b"new");

    /// Trips the read breaker for longer than the test runs, then writes successfully.
    fn write_after_an_outage(bucket: &Bucket, key: &Path) {
        bucket.breakers.reads.record_failure("away".to_owned(), clock::now() + Duration::from_hours(1));
        bucket.read_range(key, 0..3).unwrap_err();
        bucket.put(key, NEW).unwrap();
    }

    #[test]
    fn write_after_outage_resets_read_breaker() {
        let (bucket, key) = (Bucket::new(Arc::new(InMemory::new()), "").unwrap(), Path::from("key"));
        write_after_an_outage(&bucket, &key);
        assert_eq!(bucket.read_range(&key, 0..3).unwrap(), NEW);
    }

    #[test]
    fn read_started_before_reset_does_not_trip_breaker() {
        let (bucket, key) = (Bucket::new(Arc::new(InMemory::new()), "").unwrap(), Path::from("key"));
        let unavailable = || Err::<(), _>(verbatim_error("away".to_owned()));
        let slow = bucket.breakers.reads.track(|| {
            std::thread::scope(|scope| scope.spawn(|| write_after_an_outage(&bucket, &key)).join().unwrap());
            unavailable()
        });
        slow.unwrap_err();
        assert_eq!(bucket.breakers.reads.last_error(), None);
        bucket.breakers.reads.track(unavailable).unwrap_err();
        assert!(bucket.breakers.reads.last_error().is_some(), "a later failure trips the breaker");
    }

    #[test]
    fn write_without_health_check_does_not_reset_read_breaker() {
        let bucket = Bucket::new(Arc::new(InMemory::new()), "").unwrap();
        let written = bucket.run_write(async {
            bucket.breakers.reads.record_failure("away".to_owned(), clock::now());
            Ok(())
        });
        written.unwrap();
        assert_eq!(bucket.breakers.reads.last_error().as_deref(), Some("away"));
    }

    #[test]
    fn tripped_breaker_admits_one_request_per_second() {
        let (breaker, started) = (CircuitBreaker::default(), clock::now());
        for _ in 0..WRITE_FAILURES_MAX {
            assert_eq!(breaker.admit(WRITE_FAILURES_MAX, started), Ok(None));
            breaker.record_failure("full".to_owned(), started);
        }
        assert_eq!(breaker.admit(WRITE_FAILURES_MAX, started), Err("full".to_owned()));
        let later = started + TRIAL_INTERVAL;
        assert_eq!(breaker.admit(WRITE_FAILURES_MAX, later), Ok(Some("full".to_owned())));
        assert_eq!(breaker.admit(WRITE_FAILURES_MAX, later), Err("full".to_owned()));
        breaker.track(|| Ok(())).unwrap();
        assert_eq!((breaker.admit(WRITE_FAILURES_MAX, later), breaker.last_error()), (Ok(None), None));
    }

    #[test]
    fn failed_read_of_one_object_does_not_trip_breaker() {
        let bucket = Bucket::new(Arc::new(InMemory::new()), "").unwrap();
        bucket.run_read(async { Err::<(), _>(timeout_error()) }).unwrap_err();
        assert_eq!(bucket.breakers.reads.last_error(), None);
    }

    #[test]
    fn write_after_an_outage_does_not_wait_for_a_trial() {
        let bucket = Bucket::new(Arc::new(InMemory::new()), "").unwrap();
        for _ in 0..WRITE_FAILURES_MAX {
            bucket.run_write(async { Err::<(), _>(timeout_error()) }).unwrap_err();
        }
        bucket.put(&Path::from("key"), NEW).unwrap();
    }
}
