//! A bucket that fails is not asked by everybody: one a second finds out whether that is over, and the others are refused at once.
//!
//! Reads and writes have a gate each. A bucket that is full, or whose keys may only read, serves all that it has. A writer who finds
//! that reads work again opens their gate too: what it writes is in no other region yet.

use std::future::Future;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use object_store::{Error, ObjectStoreExt as _};
use runtime::clock::{self, Instant};

use super::Bucket;
use super::answer::{detail, in_words, is_answer, is_of_disk};

/// Longest that a reader waits for a group: other regions may have it.
const READ_MAX: Duration = Duration::from_secs(10);
/// How often somebody tries a bucket that is away.
const TRY_EVERY: Duration = Duration::from_secs(1);
/// How long that one waits for a sign of it.
pub(super) const SIGN_MAX: Duration = Duration::from_secs(1);
/// Failed reads in a row that close their gate: readers can go elsewhere.
const READS_FAILED_MAX: u32 = 1;
/// The same for writes, which cannot. One that was damaged on its way says little of the next.
const WRITES_FAILED_MAX: u32 = 3;

/// Why a bucket cannot be used.
struct Trouble {
    detail: String,
    /// Requests that failed since the last one that did not.
    failed: u32,
    /// When somebody tried last whether that is over.
    tried: Instant,
}

/// What is known of one kind of request.
#[derive(Default)]
struct Known {
    /// What was wrong with the last answer.
    trouble: Option<Trouble>,
    /// How often [`Gate::open`] has ended a trouble. A request that began before that says nothing of the bucket as it is now.
    openings: u64,
}

/// Who may ask, for one kind of request.
#[derive(Default)]
pub(super) struct Gate(Mutex<Known>);

/// Those of a bucket.
#[derive(Default)]
pub(super) struct Gates {
    pub(super) reads: Gate,
    pub(super) writes: Gate,
}

impl Known {
    fn fail(&mut self, detail: String, now: Instant) {
        let failed = self.trouble.as_ref().map_or(1, |before| before.failed.saturating_add(1));
        self.trouble = Some(Trouble { detail, failed, tried: now });
    }
}

impl Gate {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What was wrong, in words.
    pub(super) fn detail(&self) -> Option<String> {
        self.known().trouble.as_ref().map(|trouble| trouble.detail.clone())
    }

    /// Lets a request pass, or says why not. The one that tries a closed gate is told what was wrong.
    fn enter(&self, failed_max: u32, now: Instant) -> Result<Option<String>, String> {
        match &mut self.known().trouble {
            Some(trouble) if trouble.failed < failed_max => Ok(None),
            Some(trouble) if now < trouble.tried + TRY_EVERY => Err(trouble.detail.clone()),
            Some(trouble) => {
                trouble.tried = now;
                Ok(Some(trouble.detail.clone()))
            }
            None => Ok(None),
        }
    }

    pub(super) fn fail(&self, detail: String, now: Instant) {
        self.known().fail(detail, now);
    }

    /// Somebody else has found that the trouble is over.
    fn open(&self) {
        let mut known = self.known();
        if known.trouble.take().is_some() {
            known.openings += 1;
        }
    }

    /// Makes a request, and notes what came of it.
    fn note<T>(&self, request: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
        let openings = self.known().openings;
        let result = request();
        let mut known = self.known();
        match &result {
            Err(error) if is_of_disk(error) || known.openings != openings => {}
            Err(error) if !is_answer(error) => known.fail(detail(error), clock::now()),
            Ok(_) | Err(_) => known.trouble = None,
        }
        result
    }
}

impl Bucket {
    /// As [`Bucket::wait`], for readers, who can go elsewhere: soon, and at once while it is known to be away.
    pub(super) fn wait_to_read<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let known = self.gates.reads.enter(READS_FAILED_MAX, clock::now()).map_err(in_words)?;
        self.gates.reads.note(|| {
            self.wait(async {
                self.sign(known).await?;
                let late = |_| in_words("the object store gives no answer in time".to_owned());
                tokio::time::timeout(READ_MAX, work).await.map_err(late)?
            })
        })
    }

    /// As [`Bucket::wait`], for writers: refused at once while it is known to take nothing.
    pub(super) fn wait_to_write<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        if let Some(why) = self.modes().unfit.clone() {
            return Err(in_words(why));
        }
        let known = self.gates.writes.enter(WRITES_FAILED_MAX, clock::now()).map_err(in_words)?;
        // Readers learn much sooner of a store that hangs.
        let known = known.or_else(|| self.gates.reads.detail());
        let has_read = known.is_some();
        let written = self.gates.writes.note(|| {
            self.wait(async {
                self.sign(known).await?;
                work.await
            })
        });
        if has_read && written.is_ok() {
            self.gates.reads.open();
        }
        written
    }

    /// Asks for a few bytes where something was wrong, before anybody waits for more.
    async fn sign(&self, known: Option<String>) -> Result<(), Error> {
        let Some(known) = known else { return Ok(()) };
        // Not by HEAD: its answers carry no reason.
        match tokio::time::timeout(SIGN_MAX, self.objects.get(&self.names.store())).await {
            Ok(Ok(_) | Err(Error::NotFound { .. })) => Ok(()),
            Ok(Err(error)) => Err(error),
            // The library may be repeating what it is refused.
            Err(_) => Err(in_words(known)),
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

    /// Closes the gate of reads for longer than a test takes, and writes: the store is back.
    fn write_after_an_outage(bucket: &Bucket, key: &Path) {
        bucket.gates.reads.fail("away".to_owned(), clock::now() + Duration::from_hours(1));
        bucket.part_of(key, 0..3).unwrap_err();
        bucket.put(key, NEW).unwrap();
    }

    #[test]
    fn what_was_written_after_an_outage_is_read_at_once() {
        let (bucket, key) = (Bucket::of(Arc::new(InMemory::new()), "").unwrap(), Path::from("key"));
        write_after_an_outage(&bucket, &key);
        assert_eq!(bucket.part_of(&key, 0..3).unwrap(), NEW);
    }

    #[test]
    fn a_read_that_began_in_an_outage_closes_nothing_after_it() {
        let (bucket, key) = (Bucket::of(Arc::new(InMemory::new()), "").unwrap(), Path::from("key"));
        let away = || Err::<(), _>(in_words("away".to_owned()));
        let slow = bucket.wait_to_read(async {
            std::thread::scope(|scope| scope.spawn(|| write_after_an_outage(&bucket, &key)).join().unwrap());
            away()
        });
        slow.unwrap_err();
        assert_eq!(bucket.gates.reads.detail(), None);
        bucket.wait_to_read(async { away() }).unwrap_err();
        assert!(bucket.gates.reads.detail().is_some(), "a later one does");
    }

    #[test]
    fn a_writer_who_has_not_read_opens_nothing() {
        let bucket = Bucket::of(Arc::new(InMemory::new()), "").unwrap();
        let written = bucket.wait_to_write(async {
            bucket.gates.reads.fail("away".to_owned(), clock::now());
            Ok(())
        });
        written.unwrap();
        assert_eq!(bucket.gates.reads.detail().as_deref(), Some("away"));
    }

    #[test]
    fn a_closed_gate_lets_one_pass_a_second() {
        let (gate, began) = (Gate::default(), clock::now());
        for _ in 0..WRITES_FAILED_MAX {
            assert_eq!(gate.enter(WRITES_FAILED_MAX, began), Ok(None));
            gate.fail("full".to_owned(), began);
        }
        assert_eq!(gate.enter(WRITES_FAILED_MAX, began), Err("full".to_owned()));
        let later = began + TRY_EVERY;
        assert_eq!(gate.enter(WRITES_FAILED_MAX, later), Ok(Some("full".to_owned())));
        assert_eq!(gate.enter(WRITES_FAILED_MAX, later), Err("full".to_owned()));
        gate.note(|| Ok(())).unwrap();
        assert_eq!((gate.enter(WRITES_FAILED_MAX, later), gate.detail()), (Ok(None), None));
    }
}
