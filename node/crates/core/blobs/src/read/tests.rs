//! Counts the reads, requests, descriptors and memory that many concurrent readers need.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use domain::{ByteRange, ClusterId, Digest, ReplicaId};
use futures_util::future::join_all;
use futures_util::{FutureExt as _, TryStreamExt as _};
use runtime::{Tasks, ThreadPool};

use super::origin::{BucketObject, Origin};
use super::readers::{Key, Location, Opened, open_local};
use super::spill::Spill;
use super::{Audience, LocalFile, OpenBlob, Queue, Readers, SharedFile};
use crate::disk::format::format;
use crate::disk::{Reserve, Source};
use crate::hash::{ChunkHasher, ChunkHashes, SLICE_BYTES};
use crate::model::{ByteStream, ReadError, ReplicaDescriptor};
use crate::store::{Config, Store};

const MIB: usize = 1024 * 1024;

struct Fixture {
    store: Arc<Store>,
    readers: Arc<Readers>,
    root: PathBuf,
    _directory: tempfile::TempDir,
}

/// Without a memory budget and a chunk cache, as for all but the first readers of a large rollout.
fn without_memory(config: &mut Config) {
    config.client_read_bytes_max = 0;
    config.chunk_cache_bytes_max = 0;
}

impl Fixture {
    fn new(change: impl FnOnce(&mut Config)) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap().join("blobs");
        let mut config = Config::new(&root, ClusterId([7; 16]), directory.path().join("index"));
        config.reserve = Reserve::Bytes(0);
        change(&mut config);
        format(&root, config.cluster, false).unwrap();
        let store = Arc::new(Store::open(&config, Tasks::new(), ThreadPool::new("test", 4)).unwrap());
        let readers = Readers::new(&store, &config, Audience::Clients);
        Fixture { store, readers, root, _directory: directory }
    }

    /// Writes a replica, and returns the path of its file.
    fn put(&self, blob: &TestBlob) -> PathBuf {
        let ReplicaDescriptor { digest, copy, .. } = blob.replica;
        let path = self.store.layout.blob(&digest, copy);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, &blob.bytes).unwrap();
        fs::write(self.store.layout.chunk_hashes(&digest, copy), blob.hashes.as_bytes()).unwrap();
        path
    }

    async fn read(&self, blob: &TestBlob, start: usize) -> ByteStream<ReadError> {
        self.readers.read_replica(blob.replica, blob.range_from(start)).await.unwrap()
    }

    /// Reads `storage` as a local file. It has no page cache, so every read is counted.
    async fn read_file(&self, blob: &TestBlob, storage: &Storage, start: usize) -> ByteStream<ReadError> {
        let ReplicaDescriptor { digest, copy, .. } = blob.replica;
        let file = SharedFile::of_writer(&self.store.read_descriptors, Arc::new(storage.clone()));
        let file = LocalFile { digest, hashes: blob.hashes.clone(), file };
        let context = Arc::clone(&self.readers.context);
        let open = move |_: &Store| open_local(&context, file, Some(copy));
        self.readers.read(blob.key(), blob.range_from(start), Queue::Disk, open).await.unwrap()
    }

    async fn read_object(&self, blob: &TestBlob, storage: &Storage, start: usize) -> ByteStream<ReadError> {
        self.try_read_object(blob, storage, start).await.unwrap()
    }

    /// Reads `storage` as an object in a bucket.
    async fn try_read_object(
        &self,
        blob: &TestBlob,
        storage: &Storage,
        start: usize,
    ) -> Result<ByteStream<ReadError>, ReadError> {
        let ReplicaDescriptor { digest, copy, size, .. } = blob.replica;
        let source = Box::new(storage.clone());
        let hashes = blob.hashes.clone();
        let object = BucketObject { digest, hashes, source, chunks_per_request: 4, read_concurrency: 4 };
        let context = Arc::clone(&self.readers.context);
        let open = move |store: &Store| {
            let spill = Some(Spill::temporary(store));
            Ok(Opened::Blob(OpenBlob::new(&context, size, Origin::Object(object), spill, Some(copy))))
        };
        self.readers.read(blob.key(), blob.range_from(start), Queue::Bucket, open).await
    }

    /// The process's descriptors of the files in one directory of the store.
    fn open_files(&self, directory: &str) -> Vec<PathBuf> {
        let descriptors = fs::read_dir("/proc/self/fd").unwrap().filter_map(|entry| Some(entry.ok()?.path()));
        let directory = self.root.join(directory);
        descriptors.filter(|path| path.read_link().is_ok_and(|file| file.starts_with(&directory))).collect()
    }
}

struct TestBlob {
    bytes: Bytes,
    hashes: ChunkHashes,
    replica: ReplicaDescriptor,
}

impl TestBlob {
    fn new(size: usize, seed: u8) -> Self {
        let mut bytes = vec![0; size];
        blake3::Hasher::new().update(&[seed]).finalize_xof().fill(&mut bytes);
        let mut hasher = ChunkHasher::default();
        hasher.update(&bytes);
        let (root, hashes) = hasher.finish();
        let digest = Digest::Sha256([seed; 32]);
        let replica = ReplicaDescriptor { digest, copy: ReplicaId([seed; 16]), size: size as u64, root, section: None };
        TestBlob { bytes: bytes.into(), hashes, replica }
    }

    fn key(&self) -> Key {
        let ReplicaDescriptor { digest, copy, size, root, .. } = self.replica;
        Key { digest, size, root, location: Location::Replica(copy) }
    }

    fn range_from(&self, start: usize) -> ByteRange {
        ByteRange { start: start as u64, end: self.replica.size }
    }

    /// Reads a stream to its end, and checks that it has the blob's bytes from `start`.
    async fn check(&self, mut stream: ByteStream<ReadError>, mut start: usize) {
        while let Some(piece) = stream.try_next().await.unwrap() {
            assert!(self.bytes[start..].starts_with(&piece), "wrong bytes at {start}");
            start += piece.len();
        }
        assert_eq!(start, self.bytes.len());
    }
}

/// A file or an object that counts the bytes read. Cheap to clone.
#[derive(Clone)]
struct Storage {
    bytes: Bytes,
    bytes_read: Arc<AtomicUsize>,
    /// The page cache has a flipped first byte until it is dropped.
    has_bad_page: Arc<AtomicBool>,
    /// This many of the first reads each have another byte flipped.
    bad_reads: usize,
}

impl Storage {
    fn new(blob: &TestBlob) -> Self {
        Storage { bytes: blob.bytes.clone(), bytes_read: Arc::default(), has_bad_page: Arc::default(), bad_reads: 0 }
    }

    fn bytes_read(&self) -> usize {
        self.bytes_read.load(Ordering::Relaxed)
    }
}

impl Source for Storage {
    fn read_exact_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        let number = self.bytes_read.fetch_add(bytes.len(), Ordering::Relaxed) / self.bytes.len();
        bytes.copy_from_slice(&self.bytes[offset as usize..][..bytes.len()]);
        if offset == 0 && self.has_bad_page.load(Ordering::Relaxed) {
            bytes[0] ^= 1;
        }
        if number < self.bad_reads {
            bytes[number] ^= 1;
        }
        Ok(())
    }

    fn drop_cache(&self, _range: &Range<u64>) {
        self.has_bad_page.store(false, Ordering::Relaxed);
    }
}

fn flip_byte(path: &Path, offset: usize) {
    let file = File::options().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    FileExt::read_exact_at(&file, &mut byte, offset as u64).unwrap();
    file.write_all_at(&[!byte[0]], offset as u64).unwrap();
}

async fn until(description: &str, holds: impl Fn() -> bool) {
    let wait = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), wait).await.unwrap_or_else(|_| panic!("timed out: {description}"));
}

#[tokio::test]
async fn readers_beyond_the_budget_read_only_their_slices() {
    const READERS: usize = 4;
    let fixture = Fixture::new(without_memory);
    let blob = TestBlob::new(2 * MIB + 7, 1);
    let storage = Storage::new(&blob);
    for _ in 0..READERS {
        blob.check(fixture.read_file(&blob, &storage, 0).await, 0).await;
    }
    assert!(storage.bytes_read() <= (READERS + 1) * blob.bytes.len(), "{} bytes were read", storage.bytes_read());
}

/// The runtime has one thread, so all readers have joined the load before it starts.
#[tokio::test]
async fn concurrent_readers_share_one_load() {
    let fixture = Fixture::new(without_memory);
    let blob = TestBlob::new(2 * MIB, 2);
    let storage = Storage::new(&blob);
    let _first = fixture.read_file(&blob, &storage, 0).await;
    let starts: Vec<usize> = (0..32).map(|slice| MIB + slice * SLICE_BYTES + 3).collect();
    let opening = starts.iter().map(|start| fixture.read_file(&blob, &storage, *start));
    let streams = tokio::task::coop::unconstrained(join_all(opening)).await;
    assert_eq!(storage.bytes_read(), 2 * MIB);
    for (mut stream, start) in streams.into_iter().zip(starts) {
        assert!(stream.try_next().await.unwrap().unwrap() == blob.bytes[start..start + SLICE_BYTES - 3]);
    }
}

#[tokio::test]
async fn chunk_that_is_read_twice_is_cached_and_charged_once() {
    const BUDGET: usize = 4 * MIB;
    let fixture = Fixture::new(|config| config.client_read_bytes_max = BUDGET);
    let blob = TestBlob::new(MIB, 3);
    let storage = Storage::new(&blob);
    for _ in 0..2 {
        blob.check(fixture.read_file(&blob, &storage, 0).await, 0).await;
    }
    until("the loads have ended", || fixture.readers.context.budget.available_permits() == BUDGET).await;
    let mut pieces = Vec::new();
    for _ in 0..40 {
        pieces.push(fixture.read_file(&blob, &storage, 0).await.try_next().await.unwrap().unwrap());
    }
    assert!(pieces.iter().all(|piece| *piece == blob.bytes), "40 whole chunks exceed the budget, unless shared");
    // On a stalled machine the entry may expire in between.
    assert!(storage.bytes_read() <= 4 * MIB, "{} bytes were read", storage.bytes_read());
}

#[tokio::test]
async fn stalled_readers_stay_within_the_budget_and_block_nobody() {
    const READERS: usize = 200;
    const BUDGET: usize = 4 * MIB;
    let fixture = Fixture::new(|config| {
        config.client_read_bytes_max = BUDGET;
        config.chunk_cache_bytes_max = 0;
    });
    let blob = TestBlob::new(4 * MIB + 17, 4);
    fixture.put(&blob);
    blob.check(fixture.read(&blob, 0).await, 0).await;
    let mut stalled = Vec::new();
    for start in (0..READERS).map(|number| number * 20_011) {
        let mut stream = fixture.read(&blob, start).await;
        let piece = stream.try_next().await.unwrap().unwrap();
        stalled.push((start + piece.len(), piece, stream));
    }
    let held: usize = stalled.iter().map(|(_, piece, _)| piece.len()).sum();
    assert!(held <= BUDGET + READERS * SLICE_BYTES, "{held} bytes are held");
    until("all readers share one descriptor", || fixture.open_files("data").len() == 1).await;
    blob.check(fixture.read(&blob, 5).await, 5).await;
    let (position, _, stream) = stalled.swap_remove(0);
    blob.check(stream, position).await;
    drop(stalled);
    until("the file is closed", || fixture.open_files("data").is_empty()).await;
}

#[tokio::test]
async fn queued_reader_that_is_not_polled_keeps_no_slot() {
    let fixture = Fixture::new(|_| {});
    let context = &fixture.readers.context;
    let all_slots = context.enter(Queue::Disk, usize::MAX).await.unwrap();
    let mut stalled = pin!(context.run(Queue::Disk, || Ok(())));
    assert!(stalled.as_mut().now_or_never().is_none());
    tokio::task::yield_now().await;
    drop(all_slots);
    let all_slots = tokio::time::timeout(Duration::from_secs(60), context.enter(Queue::Disk, usize::MAX)).await;
    drop(all_slots.expect("the stalled reader holds a slot"));
    stalled.await.unwrap();
}

#[tokio::test]
async fn first_reader_that_is_not_polled_blocks_no_other() {
    let fixture = Fixture::new(|_| {});
    let blob = TestBlob::new(3 * SLICE_BYTES, 11);
    fixture.put(&blob);
    let all_slots = fixture.readers.context.enter(Queue::Disk, usize::MAX).await.unwrap();
    let mut stalled = pin!(fixture.read(&blob, 0));
    assert!(stalled.as_mut().now_or_never().is_none());
    drop(all_slots);
    let other = tokio::time::timeout(Duration::from_secs(60), fixture.read(&blob, 0)).await;
    blob.check(other.expect("the stalled reader blocks the opening"), 0).await;
    blob.check(stalled.await, 0).await;
}

#[tokio::test]
async fn readers_of_different_blobs_stay_within_the_descriptor_budget() {
    let fixture = Fixture::new(|config| {
        without_memory(config);
        config.read_files_max = 2;
    });
    let blobs: Vec<TestBlob> = (0..10).map(|seed| TestBlob::new(3 * SLICE_BYTES + 1, seed)).collect();
    let mut streams = Vec::new();
    for blob in &blobs {
        fixture.put(blob);
        streams.push(fixture.read(blob, 0).await);
    }
    assert_eq!(fixture.open_files("data").len(), 2);
    for (blob, stream) in blobs.iter().zip(streams).rev() {
        blob.check(stream, 0).await;
    }
}

#[tokio::test]
async fn byte_that_flips_after_its_checksum_was_recorded_is_never_served() {
    const FLIPPED: usize = MIB + 20 * SLICE_BYTES + 5;
    for budget in [0, 64 * MIB] {
        let fixture = Fixture::new(|config| {
            config.client_read_bytes_max = budget;
            config.chunk_cache_bytes_max = 0;
        });
        let blob = TestBlob::new(2 * MIB, 5);
        let path = fixture.put(&blob);
        blob.check(fixture.read(&blob, 0).await, 0).await;
        assert!(fixture.store.checksums.get(&blob.hashes, 1).is_some());
        flip_byte(&path, FLIPPED);
        let mut stream = fixture.read(&blob, 0).await;
        let mut position = 0;
        let error = loop {
            match stream.try_next().await {
                Ok(piece) => position += piece.expect("the stream ends with an error").len(),
                Err(error) => break error,
            }
        };
        assert!(matches!(error, ReadError::Corrupt { .. }) && position <= FLIPPED, "{error} at {position}");
        let again = fixture.readers.read_replica(blob.replica, blob.range_from(MIB)).await;
        assert!(matches!(again, Err(ReadError::Corrupt { .. })), "the next read fails at the start of the chunk");
    }
}

#[tokio::test]
async fn mismatch_is_read_again_past_the_page_cache() {
    let fixture = Fixture::new(without_memory);
    let blob = TestBlob::new(3 * SLICE_BYTES, 6);
    let storage = Storage::new(&blob);
    // The first read is verified by BLAKE3, and the second by checksums.
    for _ in 0..2 {
        storage.has_bad_page.store(true, Ordering::Relaxed);
        blob.check(fixture.read_file(&blob, &storage, 0).await, 0).await;
    }
}

#[tokio::test]
async fn object_is_corrupt_only_if_its_bad_responses_repeat_or_persist() {
    let blob = TestBlob::new(1000, 6);
    for (bad_reads, is_stored_wrong, requests, is_served) in
        [(4, false, 5, true), (9, false, 5, false), (0, true, 2, false)]
    {
        let fixture = Fixture::new(without_memory);
        let bucket = Storage { bad_reads, ..Storage::new(&blob) };
        bucket.has_bad_page.store(is_stored_wrong, Ordering::Relaxed);
        match fixture.try_read_object(&blob, &bucket, 0).await {
            Ok(stream) if is_served => blob.check(stream, 0).await,
            Err(ReadError::Corrupt { .. }) if !is_served => {}
            other => panic!("{bad_reads} bad responses gave {:?}", other.err()),
        }
        assert_eq!(bucket.bytes_read(), requests * blob.bytes.len());
    }
}

#[tokio::test]
async fn scattered_readers_download_each_chunk_once() {
    let fixture = Fixture::new(without_memory);
    let blob = TestBlob::new(6 * MIB + 9, 7);
    let bucket = Storage::new(&blob);
    let _first = fixture.read_object(&blob, &bucket, 6 * MIB).await;
    let reads = (0..8).map(|number| number * 700_001).map(async |start| {
        blob.check(fixture.read_object(&blob, &bucket, start).await, start).await;
    });
    join_all(reads).await;
    // A reader that just misses the end of a load starts another.
    assert!(bucket.bytes_read() < 2 * blob.bytes.len(), "{} bytes were downloaded", bucket.bytes_read());
    assert_eq!(fs::read_dir(fixture.root.join("staging")).unwrap().count(), 0, "the spill file has no name");
}

#[tokio::test]
async fn spill_file_is_verified_and_ends_with_its_readers() {
    let fixture = Fixture::new(without_memory);
    let blob = TestBlob::new(MIB, 8);
    let bucket = Storage::new(&blob);
    let stream = fixture.read_object(&blob, &bucket, 0).await;
    let [spill] = &fixture.open_files("staging")[..] else { panic!("expected one spill file") };
    flip_byte(spill, MIB / 2);
    blob.check(stream, 0).await;
    assert_eq!(bucket.bytes_read(), 2 * MIB, "the corrupt chunk is downloaded again");
    until("the file is freed", || fixture.open_files("staging").is_empty()).await;
    until("its space is free", || fixture.store.spilled_bytes.load(Ordering::Relaxed) == 0).await;
}

#[tokio::test]
async fn lone_reader_of_a_bucket_writes_nothing_to_disk() {
    let fixture = Fixture::new(|_| {});
    let blob = TestBlob::new(6 * MIB + 9, 9);
    let bucket = Storage::new(&blob);
    let mut stream = fixture.read_object(&blob, &bucket, 0).await;
    while stream.try_next().await.unwrap().is_some() {
        assert_eq!(fixture.store.spilled_bytes.load(Ordering::Relaxed), 0);
    }
    assert_eq!(bucket.bytes_read(), blob.bytes.len());
}

#[tokio::test]
async fn bucket_is_read_without_memory_and_without_disk_space() {
    let fixture = Fixture::new(|config| {
        without_memory(config);
        config.reserve = Reserve::Bytes(u64::MAX);
    });
    let blob = TestBlob::new(MIB + 3 * SLICE_BYTES, 10);
    let start = MIB - SLICE_BYTES - 1;
    let stream = fixture.read_object(&blob, &Storage::new(&blob), start).await;
    assert!(fixture.open_files("staging").is_empty());
    blob.check(stream, start).await;
}
