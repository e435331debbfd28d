//! Circuit breakers for a failing bucket. A tripped breaker lets one trial request through per second, and fails all
//! others immediately.
//!
//! Reads and writes have separate breakers, so a full or read-only bucket still serves its blobs. A write that finds
//! reads working again also resets the read breaker, because no other member can serve the new blob yet.

use std::time::Duration;

use object_store::{Error, ObjectStoreExt as _};
use parking_lot::Mutex;
use runtime::clock::{self, Instant};

use super::Bucket;
use super::errors::{detail, is_disk_error, is_normal_response, verbatim_error};

/// The deadline for a read. It is short because another member may have the chunk.
const READ_MAX: Duration = Duration::from_secs(10);
/// Interval between trial requests while a breaker is tripped.
const TRIAL_INTERVAL: Duration = Duration::from_secs(1);
/// The deadline for the health check that precedes a trial request.
pub(super) const HEALTH_CHECK_MAX: Duration = Duration::from_secs(1);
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
}

#[derive(Default)]
pub(super) struct CircuitBreaker(Mutex<BreakerState>);

#[derive(Default)]
pub(super) struct CircuitBreakers {
    pub(super) reads: CircuitBreaker,
    pub(super) writes: CircuitBreaker,
}

impl BreakerState {
    fn record_failure(&mut self, detail: String, now: Instant) {
        let count = self.streak.as_ref().map_or(1, |before| before.count.saturating_add(1));
        self.streak = Some(FailureStreak { detail, count, last_attempt: now });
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
        }
    }

    /// Runs a request and records its outcome.
    fn track<T>(&self, request: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
        let resets = self.0.lock().resets;
        let result = request();
        let mut state = self.0.lock();
        match &result {
            Err(error) if is_disk_error(error) || state.resets != resets => {}
            Err(error) if !is_normal_response(error) => state.record_failure(detail(error), clock::now()),
            Ok(_) | Err(_) => state.streak = None,
        }
        result
    }
}

impl Bucket {
    /// Like [`Bucket::wait`], with a short deadline and the read breaker.
    pub(super) fn run_read<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let last_error = self.breakers.reads.admit(READ_FAILURES_MAX, clock::now()).map_err(verbatim_error)?;
        self.breakers.reads.track(|| {
            self.wait(async {
                self.check_health(last_error).await?;
                let on_timeout = |_| verbatim_error("object store read timed out".to_owned());
                tokio::time::timeout(READ_MAX, work).await.map_err(on_timeout)?
            })
        })
    }

    /// Like [`Bucket::wait`], with the write breaker.
    pub(super) fn run_write<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        if let Some(reason) = self.write_settings.lock().unusable_reason.clone() {
            return Err(verbatim_error(reason));
        }
        let last_error = self.breakers.writes.admit(WRITE_FAILURES_MAX, clock::now()).map_err(verbatim_error)?;
        // Reads have a shorter deadline, so they detect a hanging server much sooner.
        let last_error = last_error.or_else(|| self.breakers.reads.last_error());
        let checks_health = last_error.is_some();
        let written = self.breakers.writes.track(|| {
            self.wait(async {
                self.check_health(last_error).await?;
                work.await
            })
        });
        if checks_health && written.is_ok() {
            self.breakers.reads.reset();
        }
        written
    }

    /// After a failure, tests the bucket with a small request before a larger one waits for it.
    async fn check_health(&self, last_error: Option<String>) -> Result<(), Error> {
        let Some(last_error) = last_error else { return Ok(()) };
        // Use GET, because a HEAD response has no error message.
        match tokio::time::timeout(HEALTH_CHECK_MAX, self.objects.get(&self.keys.store_marker())).await {
            Ok(Ok(_) | Err(Error::NotFound { .. })) => Ok(()),
            Ok(Err(error)) => Err(error),
            // The library may be retrying the same error, so report that instead of a timeout.
            Err(_) => Err(verbatim_error(last_error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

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
        let slow = bucket.run_read(async {
            std::thread::scope(|scope| scope.spawn(|| write_after_an_outage(&bucket, &key)).join().unwrap());
            unavailable()
        });
        slow.unwrap_err();
        assert_eq!(bucket.breakers.reads.last_error(), None);
        bucket.run_read(async { unavailable() }).unwrap_err();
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
}
