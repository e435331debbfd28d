//! The individual capability probes. Each uses its own objects, and returns a description of its success or failure for
//! `store check`.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use domain::ReplicaId;
use futures_util::TryStreamExt as _;
use futures_util::future::join_all;
use object_store::path::Path;
use object_store::{
    Error, GetOptions, GetRange, MultipartId, ObjectMeta, ObjectStoreExt as _, PutMode, PutPayload, UpdateVersion,
};
use runtime::clock;

use super::driver::{Driver, IntegrityMode};
use super::errors::to_write_error;
use super::interceptor::Interceptor;
use super::object_keys::ObjectKeys;
use super::{Bucket, BucketConfig};
use crate::disk::{if_exists, is_bucket_unavailable};

const TEXT: &[u8] = b"what was put";
/// The size of the multipart probe, large enough to need several parts.
const LARGE_BYTES: usize = 17 * 1024 * 1024 + 5;
/// S3's minimum size for every part but the last.
const PART_BYTES_MIN: usize = 5 * 1024 * 1024;
/// All multipart probes use one key, so that the uploads left by a crash can be found.
const COPY: ReplicaId = ReplicaId([0; 16]);
/// Concurrent writers in the conditional create probe.
const RACERS: usize = 8;
/// The deadline for those writers, so that an optional probe does not delay bootstrap by a minute. It cannot be much
/// shorter: SeaweedFS admits about one writer every two seconds, and an abandoned write may create its object after
/// cleanup.
const RACE_MAX: Duration = Duration::from_secs(20);
/// How often to list before concluding that a new object is not listed.
const LISTING_ATTEMPTS: u32 = 5;
const LISTING_PAUSE: Duration = Duration::from_millis(250);
/// The tolerated clock skew. Servers reject signatures at 15 minutes.
const SKEW_SECONDS_MAX: u64 = 5 * 60;
const ROUNDS: u32 = 10;

/// Runs probes under a scratch prefix of a bucket.
pub(super) struct Prober {
    bucket: Bucket,
    interceptor: Arc<Interceptor>,
}

fn fail<T>(reason: &str) -> io::Result<T> {
    Err(io::Error::other(reason.to_owned()))
}

fn pass(detail: &str) -> io::Result<String> {
    Ok(detail.to_owned())
}

impl Prober {
    /// Opens separate connections, so that only probe requests are intercepted.
    pub(super) fn new(config: &BucketConfig, keys: ObjectKeys) -> io::Result<Prober> {
        let interceptor = Arc::<Interceptor>::default();
        let bucket = Bucket::connect_with_interceptor(config, Some(Arc::clone(&interceptor)))?;
        Ok(Prober { bucket: Bucket { keys, ..bucket }, interceptor })
    }

    /// Whether an error shows a missing capability, as opposed to an unavailable server.
    pub(super) fn is_conclusive(&self, error: &io::Error) -> bool {
        !is_bucket_unavailable(error) || self.interceptor.was_conclusive()
    }

    /// Deletes all probe objects, including those of earlier runs.
    pub(super) fn clean_up(&self) -> io::Result<()> {
        self.bucket.abort_incomplete_uploads(COPY)?;
        self.list()?.iter().try_for_each(|object| self.bucket.remove(&object.location))
    }

    fn request<T>(&self, work: impl Future<Output = Result<T, Error>>) -> io::Result<T> {
        self.bucket.wait(work).map_err(to_write_error)
    }

    fn list(&self) -> io::Result<Vec<ObjectMeta>> {
        self.request(self.bucket.objects.list(Some(&self.bucket.keys.root())).try_collect())
    }

    fn random_key(&self) -> Path {
        self.bucket.keys.key(&runtime::random::copy_id().to_string())
    }

    /// Creates an object that contains `TEXT`.
    fn create_object(&self) -> io::Result<Path> {
        let key = self.random_key();
        self.request(self.bucket.objects.put(&key, TEXT.into()))?;
        Ok(key)
    }

    fn read(&self, key: &Path, range: Option<GetRange>) -> io::Result<Bytes> {
        let options = GetOptions { range, ..GetOptions::default() };
        self.request(async { self.bucket.objects.get_opts(key, options).await?.bytes().await })
    }

    pub(super) fn write_read_delete(&self) -> io::Result<()> {
        let key = self.create_object()?;
        let read = self.read(&key, None);
        self.bucket.remove(&key)?;
        if read? == TEXT { Ok(()) } else { fail("a read did not return the latest write") }
    }

    pub(super) fn read_after_write(&self) -> io::Result<String> {
        let key = self.create_object()?;
        let first = self.read(&key, None)?;
        self.request(self.bucket.objects.put(&key, "another".into()))?;
        if first != TEXT || self.bucket.size_of(&key)? != Some(7) {
            return fail("a read did not return the latest write");
        }
        pass("writes are visible immediately")
    }

    pub(super) fn ranges(&self) -> io::Result<String> {
        match self.read(&self.create_object()?, Some((5..8).into()))? {
            part if part == "was" => pass("correct bytes returned"),
            _ => fail("a range request returned the wrong bytes"),
        }
    }

    pub(super) fn suffixes(&self) -> io::Result<String> {
        match self.read(&self.create_object()?, Some(GetRange::Suffix(3)))? {
            part if part == "put" => pass("correct bytes returned"),
            _ => fail("a suffix range request returned the wrong bytes"),
        }
    }

    pub(super) fn listing(&self) -> io::Result<String> {
        let key = self.create_object()?;
        for round in 0..LISTING_ATTEMPTS {
            if self.list()?.iter().any(|object| object.location == key && object.size == TEXT.len() as u64) {
                let when = if round == 0 { "immediately" } else { "after a delay" };
                return Ok(format!("new objects are listed {when}"));
            }
            std::thread::sleep(LISTING_PAUSE);
        }
        fail("a new object is not listed")
    }

    pub(super) fn order(&self) -> io::Result<String> {
        (0..4).try_for_each(|_| self.create_object().map(drop))?;
        let is_sorted = self.list()?.is_sorted_by(|one, next| one.location.as_ref() <= next.location.as_ref());
        if is_sorted { pass("sorted by key") } else { fail("listings are not sorted by key") }
    }

    pub(super) fn deletion(&self) -> io::Result<String> {
        let key = self.create_object()?;
        self.bucket.remove(&key)?;
        self.bucket.remove(&key)?;
        match self.bucket.size_of(&key)? {
            None => pass("immediate and idempotent"),
            Some(_) => fail("an object still exists after deletion"),
        }
    }

    pub(super) fn clock(&self) -> io::Result<String> {
        let (key, now_ms) = (self.create_object()?, clock::wall_ms());
        let written_ms = self.request(self.bucket.objects.head(&key))?.last_modified.timestamp_millis();
        let skew = now_ms.abs_diff(written_ms.unsigned_abs()) / 1000;
        let message = format!("{skew} s of skew from this machine");
        if skew <= SKEW_SECONDS_MAX {
            Ok(message)
        } else {
            fail(&format!("{message}; servers reject all requests at 900 s"))
        }
    }

    fn client_for(&self, mode: IntegrityMode) -> io::Result<&dyn Driver> {
        self.bucket.integrity_clients.get(&mode).map_or_else(|| fail("applies only to S3"), |objects| Ok(&**objects))
    }

    /// Corrupts a request, and requires the server to reject it as invalid.
    fn expect_rejection<T>(&self, work: impl Future<Output = Result<T, Error>>) -> io::Result<()> {
        match self.interceptor.with_bit_flips(|| self.request(work)) {
            Ok(_) => fail("a flipped bit is accepted"),
            Err(_) if self.interceptor.was_rejected() => Ok(()),
            Err(error) => Err(error),
        }
    }

    pub(super) fn object_integrity(&self, mode: IntegrityMode) -> io::Result<String> {
        let (objects, key) = (self.client_for(mode)?, self.random_key());
        self.request(objects.put(&key, TEXT.into()))?;
        self.expect_rejection(objects.put(&key, TEXT.into()))?;
        if self.read(&key, None)? != TEXT {
            return fail("a flipped bit is rejected but stored anyway");
        }
        pass("a flipped bit is rejected")
    }

    /// Runs `work` on a new multipart upload, then aborts the upload.
    fn with_upload<T>(
        &self,
        client: &dyn Driver,
        work: impl FnOnce(&Path, &MultipartId) -> io::Result<T>,
    ) -> io::Result<T> {
        let key = self.bucket.keys.large_data(COPY);
        let id = self.request(client.create_multipart(&key))?;
        let result = work(&key, &id);
        // Servers differ in how they respond to aborting a completed upload. Cleanup aborts any upload that remains.
        self.interceptor.without_recording(|| drop(self.request(client.abort_multipart(&key, &id))));
        result
    }

    /// Uploads parts of the given lengths, and sends the completion request `times` times.
    fn complete(
        &self,
        client: &dyn Driver,
        key: &Path,
        id: &MultipartId,
        lengths: &[usize],
        times: u32,
    ) -> io::Result<()> {
        let send =
            |(number, length): (usize, &usize)| self.request(client.put_part(key, id, number, vec![7; *length].into()));
        let parts: Vec<_> = lengths.iter().enumerate().map(send).collect::<Result<_, _>>()?;
        (0..times).try_for_each(|_| self.request(client.complete_multipart(key, id, parts.clone())).map(drop))?;
        if self.bucket.size_of(key)? != Some(lengths.iter().sum::<usize>() as u64) {
            return fail("parts were assembled incorrectly");
        }
        Ok(())
    }

    pub(super) fn part_integrity(&self, mode: IntegrityMode) -> io::Result<String> {
        let objects = self.client_for(mode)?;
        self.with_upload(objects, |key, id| {
            self.expect_rejection(objects.put_part(key, id, 0, TEXT.into()))?;
            self.complete(objects, key, id, &[PART_BYTES_MIN, 1], 1)
        })?;
        pass("a flipped bit is rejected")
    }

    fn upload_parts(&self, lengths: &[usize], times: u32) -> io::Result<String> {
        let objects = &*self.bucket.objects;
        self.with_upload(objects, |key, id| self.complete(objects, key, id, lengths, times))?;
        pass("accepted")
    }

    pub(super) fn small_parts(&self) -> io::Result<String> {
        self.upload_parts(&[1024, 1024], 1)
    }

    pub(super) fn unequal_parts(&self) -> io::Result<String> {
        self.upload_parts(&[PART_BYTES_MIN, PART_BYTES_MIN + 1, 1], 1)
    }

    pub(super) fn repeated_completion(&self) -> io::Result<String> {
        self.upload_parts(&[1], 2)
    }

    pub(super) fn open_uploads(&self) -> io::Result<String> {
        self.with_upload(&*self.bucket.objects, |key, id| match self.request(self.bucket.admin.list_uploads(key))? {
            Some(listed) if listed.contains(id) => pass("listed, so uploads left by a crash are aborted"),
            Some(_) => fail("an incomplete upload was not listed, so uploads left by a crash remain"),
            None => fail("cannot be listed, so uploads left by a crash remain unless the store expires them"),
        })
    }

    pub(super) fn lifecycle(&self) -> io::Result<String> {
        match self.request(self.bucket.admin.expires_uploads())? {
            Some(true) => pass("a rule aborts incomplete multipart uploads"),
            Some(false) => fail("no rule aborts incomplete multipart uploads, which a lost machine may leave behind"),
            None => fail("the rules cannot be read: make sure that one aborts incomplete multipart uploads"),
        }
    }

    pub(super) fn old_versions(&self) -> io::Result<String> {
        match self.request(self.bucket.admin.keeps_old_versions())? {
            Some(false) => pass("not kept, or expired by a lifecycle rule"),
            Some(true) => {
                fail("kept for ever, so deleting frees no space: add a rule that expires noncurrent versions")
            }
            None => fail("the settings cannot be read: if the bucket is versioned, expire noncurrent versions"),
        }
    }

    /// Uses the same code path as a real large blob.
    pub(super) fn parts(&self) -> io::Result<String> {
        // Use fresh circuit breakers, so that an earlier failure cannot decide this probe.
        let bucket = Bucket { breakers: Arc::default(), ..self.bucket.clone() };
        let (key, mut file) = (bucket.keys.large_data(COPY), tempfile()?);
        let bytes = b"eleven byte".repeat(LARGE_BYTES / 11);
        file.write_all(&bytes)?;
        let started = clock::now();
        bucket.put_large(&Arc::new(file.into()), COPY, bytes.len() as u64)?;
        let (sent, started) = (started.elapsed(), clock::now());
        if self.read(&key, None)? != bytes {
            return fail("parts were assembled incorrectly");
        }
        Ok(format!("upload with read-back at {}, download at {}", rate(sent), rate(started.elapsed())))
    }

    pub(super) fn conditional_create(&self) -> io::Result<String> {
        let key = self.random_key();
        let races = (0..RACERS).map(|_| {
            let race = self.bucket.objects.put_opts(&key, PutPayload::from(TEXT), PutMode::Create.into());
            tokio::time::timeout(RACE_MAX, race)
        });
        let results = self.request(async { Ok(join_all(races).await) })?;
        let Ok(results) = results.into_iter().collect::<Result<Vec<_>, _>>() else {
            return fail("one of the concurrent writes timed out");
        };
        let lost_race = |result: &&Result<_, _>| matches!(result, Err(Error::AlreadyExists { .. }));
        match (results.iter().flatten().count(), results.iter().filter(lost_race).count()) {
            (1, 1..) => Ok(format!("exactly one of {RACERS} concurrent writes succeeded")),
            (0 | 1, _) => fail("not supported by this server"),
            (won, _) => fail(&format!("{won} of {RACERS} concurrent writes succeeded")),
        }
    }

    pub(super) fn conditional_update(&self) -> io::Result<String> {
        let (objects, key) = (&self.bucket.objects, self.random_key());
        let version = UpdateVersion::from(self.request(objects.put(&key, TEXT.into()))?);
        let update = |text: &'static str| objects.put_opts(&key, text.into(), PutMode::Update(version.clone()).into());
        self.request(update("first"))?;
        match self.bucket.wait(update("second")) {
            Err(Error::Precondition { .. }) => pass("a stale conditional update is rejected"),
            Err(error) => Err(to_write_error(error)),
            Ok(_) => fail("a stale conditional update is accepted"),
        }
    }

    pub(super) fn round_trips(&self) -> io::Result<String> {
        // Some stores accept only one write a second to a key.
        let (keys, started): (Vec<Path>, _) = ((0..ROUNDS).map(|_| self.random_key()).collect(), clock::now());
        keys.iter().try_for_each(|key| self.request(self.bucket.objects.put(key, "x".into())).map(drop))?;
        let (put, started) = (started.elapsed() / ROUNDS, clock::now());
        keys.iter().try_for_each(|key| self.bucket.size_of(key).map(drop))?;
        Ok(format!("{:.1} ms per PUT, {:.1} ms per HEAD", ms(put), ms(started.elapsed() / ROUNDS)))
    }
}

fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}

fn rate(time: Duration) -> String {
    format!("{:.0} MB/s", LARGE_BYTES as f64 / 1e6 / time.as_secs_f64().max(1e-6))
}

/// Creates an unlinked temporary file.
fn tempfile() -> io::Result<File> {
    let path = std::env::temp_dir().join(format!("longshore-check-{}", runtime::random::copy_id()));
    let file = File::create_new(&path)?;
    if_exists(fs::remove_file(path))?;
    Ok(file)
}
