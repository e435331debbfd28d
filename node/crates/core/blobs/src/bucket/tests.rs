//! Runs the `Backend` contract tests on a disk, in memory, and on the server that `LONGSHORE_TEST_BUCKET` names.

mod abandoned;
mod window;

use std::collections::BTreeSet;

use domain::{ClusterId, MemberId};
use object_store::ObjectStore as _;
use object_store::memory::InMemory;
use test_support::ports::Ports;
use test_support::skip::{Requirement, skip};

use super::capabilities::Capabilities;
use super::*;
use crate::disk::format::format as format_disk;
use crate::disk::{Layout, LocalBackend, prefix_number};
use crate::hash::ChunkHasher;
use crate::model::SessionKey;
use crate::store::{Config, Store};

const CLUSTER: ClusterId = ClusterId([7; 16]);
const MEMBER: MemberId = MemberId(1);

/// Generates a blob's data, metadata and chunk hashes.
fn content(size: usize, seed: u8) -> (Vec<u8>, CommittedBlob, Bytes) {
    let mut bytes = vec![0; size];
    blake3::Hasher::new().update(&[seed]).finalize_xof().fill(&mut bytes);
    let mut hasher = ChunkHasher::default();
    hasher.update(&bytes);
    let (root, chunk_hashes) = hasher.finish();
    let digest = Digest::Sha256(*blake3::hash(&bytes).as_bytes());
    let copy = runtime::random::copy_id();
    (bytes, CommittedBlob { digest, size: size as u64, root, copy }, chunk_hashes.as_bytes().clone())
}

fn descriptor(committed: &CommittedBlob) -> ReplicaDescriptor {
    let CommittedBlob { digest, size, root, copy } = *committed;
    ReplicaDescriptor { digest, copy, size, root, section: None }
}

/// The behaviour that every backend must have.
fn check_backend_contract(backend: &dyn Backend, staging: &FsPath) {
    let never = |_: Digest, _: ReplicaId| false;
    let mib = 1024 * 1024;
    let sizes = [0, 1, mib, mib + 1, SINGLE_BYTES_MAX as usize, SINGLE_BYTES_MAX as usize + 1, 35 * mib + 9];
    let mut all = Vec::new();
    for (seed, size) in sizes.into_iter().enumerate() {
        let (bytes, committed, hashes) = content(size, seed as u8);
        let CommittedBlob { digest, copy, size, .. } = committed;
        assert_eq!(backend.length(&digest, copy, Some(size)).unwrap(), None);
        assert_eq!(backend.length(&digest, copy, None).unwrap(), None);
        if size > mib as u64 {
            backend.add_chunk_hashes(&digest, copy, &hashes).unwrap();
        }
        let staged = staging.join(copy.to_string());
        fs::write(&staged, &bytes).unwrap();
        backend.commit_staged(&staged, &committed).unwrap();
        assert!(!staged.exists());
        backend.sync_prefix(&digest).unwrap();
        for known in [Some(size), None] {
            assert_eq!(backend.length(&digest, copy, known).unwrap(), Some(size), "{size}");
        }
        let (source, length) = backend.open(&descriptor(&committed)).unwrap();
        assert_eq!(length, size);
        for offset in [0, bytes.len() / 2, bytes.len().saturating_sub(3)] {
            let mut read = vec![0; (bytes.len() - offset).min(3)];
            if !read.is_empty() {
                source.read_exact_at(&mut read, offset as u64).unwrap();
                assert!(read == bytes[offset..offset + read.len()], "{size} at {offset}");
            }
        }
        if size > mib as u64 {
            let longest = hashes.len() as u64;
            assert_eq!(backend.read_chunk_hashes(&digest, copy, longest).unwrap(), hashes);
            backend.replace_chunk_hashes(&digest, copy, &hashes).unwrap();
            assert_eq!(backend.read_chunk_hashes(&digest, copy, longest).unwrap(), hashes);
        }
        let number = prefix_number(&digest);
        assert!(backend.prefixes(Algorithm::Sha256).unwrap().is_none_or(|known| known.contains(&number)));
        assert!(backend.list(Algorithm::Sha256, number, Some(&never)).unwrap().contains(&(digest, copy, size)));
        all.push(committed);
    }
    let prefixes: Vec<u16> = all.iter().map(|committed| prefix_number(&committed.digest)).collect();
    let each: Vec<_> = prefixes.iter().map(|prefix| backend.list(Algorithm::Sha256, *prefix, None).unwrap()).collect();
    assert_eq!(backend.list_each(Algorithm::Sha256, &prefixes, &never).unwrap(), each);
    // Listing deletes orphaned chunk hashes unless the replica is pinned.
    let (_, orphan, hashes) = content(mib + 2, 99);
    let CommittedBlob { digest, copy, .. } = orphan;
    backend.add_chunk_hashes(&digest, copy, &hashes).unwrap();
    let number = prefix_number(&digest);
    backend.list(Algorithm::Sha256, number, Some(&|_, _| true)).unwrap();
    assert!(backend.read_chunk_hashes(&digest, copy, 64).is_ok());
    backend.list(Algorithm::Sha256, number, Some(&never)).unwrap();
    assert!(matches!(backend.read_chunk_hashes(&digest, copy, 64), Err(ReadError::Missing)));
    for (number, committed) in all.iter().enumerate() {
        let CommittedBlob { digest, copy, size, .. } = *committed;
        if number % 2 == 0 {
            backend.delete(&digest, copy).unwrap()
        } else {
            backend.quarantine(&digest, copy).unwrap()
        }
        backend.delete(&digest, copy).unwrap();
        assert_eq!(backend.length(&digest, copy, Some(size)).unwrap(), None);
        assert!(matches!(backend.read_chunk_hashes(&digest, copy, 64), Err(ReadError::Missing)));
        let read = backend.open(&descriptor(committed)).and_then(|(source, _)| {
            source.read_exact_at(&mut [0; 1], 0)?;
            Ok(())
        });
        assert!(size == 0 || matches!(read, Err(ReadError::Missing)), "{read:?}");
        let remaining = backend.list(Algorithm::Sha256, prefix_number(&digest), None).unwrap();
        assert!(!remaining.iter().any(|(other, id, _)| (*other, *id) == (digest, copy)));
    }
}

fn staging() -> tempfile::TempDir {
    tempfile::tempdir().unwrap()
}

#[test]
fn disk_satisfies_backend_contract() {
    let directory = staging();
    let root = directory.path().join("blobs");
    format_disk(&root, CLUSTER, false).unwrap();
    check_backend_contract(&LocalBackend::new(&Layout::new(&root)).unwrap(), directory.path());
}

#[test]
#[ignore = "runs by area"]
fn in_memory_bucket_satisfies_backend_contract() {
    let objects = Arc::new(InMemory::new());
    let bucket = Bucket::new(objects.clone(), "some/where").unwrap();
    check_backend_contract(&bucket, staging().path());
    let remaining: Vec<_> = bucket.wait(objects.list(None).try_collect()).unwrap();
    assert!(remaining.is_empty(), "{remaining:?}");
}

/// Uploads a replica while it is being staged, with a restart after which the stored bytes are no longer on the disk.
fn check_upload_ahead(bucket: &Bucket, announced: u64) {
    let (bytes, committed, _) = content(30 * 1024 * 1024 + 3, 5);
    let file = tempfile::tempfile().unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, &bytes, 0).unwrap();
    let file: Arc<OpenFile> = Arc::new(file.into());
    let upload = bucket.begin_upload(0, Some(announced)).unwrap();
    let with_part = |_| {
        upload.advance(&file, committed.size / 2);
        std::thread::sleep(Duration::from_millis(10));
        upload.save().filter(|saved| saved.stored_bytes() > 0)
    };
    let saved = (0..6000).find_map(with_part).unwrap_or_else(|| panic!("no part was stored: {:?}", upload.failure()));
    drop(upload);
    std::os::unix::fs::FileExt::write_all_at(&**file, &vec![0; saved.stored_bytes() as usize], 0).unwrap();
    let committed = CommittedBlob { copy: saved.copy().unwrap(), ..committed };
    let upload = bucket.resume_upload(saved).unwrap();
    let mut hasher = crate::hash::ChunkHasher::default();
    hasher.update(&bytes);
    upload.complete(&file, committed.size, Some(&hasher.finish().1)).unwrap();
    upload.commit(&committed).unwrap();
    let mut read = vec![0; bytes.len()];
    bucket.open(&descriptor(&committed)).unwrap().0.read_exact_at(&mut read, 0).unwrap();
    assert!(read == bytes, "the parts are assembled in order");
    bucket.delete(&committed.digest, committed.copy).unwrap();
}

/// Writes a single object while others have all the memory.
fn check_streamed_object(bucket: &Bucket) {
    let (bytes, committed, _) = content(3 * 1024 * 1024 + 1, 8);
    let staging = staging();
    let path = staging.path().join("staged");
    fs::write(&path, &bytes).unwrap();
    let needs_read_back = bucket.writer().integrity == IntegrityMode::ReadBack;
    let busy = bucket.runtime.block_on(bucket.object_memory.reserve(u64::MAX));
    let key = bucket.keys.blob(&committed.digest, committed.copy);
    std::thread::scope(|scope| {
        let commit = scope.spawn(|| bucket.commit_staged(&path, &committed).unwrap());
        let is_written = |_| {
            std::thread::sleep(Duration::from_millis(20));
            bucket.size_of(&key).unwrap().is_some() && (needs_read_back || commit.is_finished())
        };
        let is_written = (0..3000).any(is_written);
        drop(busy);
        assert!(is_written, "the write waited for memory");
    });
    assert!(bucket.read_range(&key, 0..committed.size).unwrap() == bytes);
    bucket.delete(&committed.digest, committed.copy).unwrap();
}

#[test]
fn stored_parts_are_not_sent_again_after_a_restart() {
    check_upload_ahead(&Bucket::new(Arc::new(InMemory::new()), "").unwrap(), 1 << 30);
}

#[test]
fn placeholder_never_counts_as_a_part() {
    let bucket = Bucket::new(Arc::new(InMemory::new()), "").unwrap();
    let file = Arc::new(tempfile::tempfile().unwrap().into());
    let error = bucket.begin_upload(0, Some(100 << 30)).unwrap().complete(&file, 11 << 20, None).unwrap_err();
    assert!(error.to_string().contains("cannot send a part from a file"), "{error}");
}

#[test]
fn url_signing_failure_is_recorded() {
    let (bucket, (bytes, committed, _)) = (Bucket::new(Arc::new(InMemory::new()), "").unwrap(), content(10, 1));
    Backend::put(&bucket, &committed, bytes.into()).unwrap();
    assert_eq!(bucket.presigned_url(&descriptor(&committed), REQUEST_MAX), None);
    assert!(bucket.signing_failed.load(Ordering::Relaxed));
}

#[test]
fn bucket_is_claimed_once() {
    let objects = Arc::new(InMemory::new());
    let bucket = |prefix| Bucket::new(objects.clone(), prefix).unwrap();
    let first = ownership::claim(&bucket("a"), CLUSTER, MEMBER, None, true).unwrap();
    assert_eq!(ownership::claim(&bucket("a"), ClusterId([8; 16]), MEMBER, None, true).unwrap(), first);
    let second = ownership::claim(&bucket("b"), CLUSTER, MEMBER, None, true).unwrap();
    assert_ne!(second.store, first.store);
    assert_eq!(bucket("a").identity().unwrap(), Some(first));
    assert_eq!(bucket("c").identity().unwrap(), None);
    // A prefix with unrelated objects cannot be claimed.
    bucket("c").put(&Path::from("c/photo.jpg"), Bytes::from_static(b"mine")).unwrap();
    assert!(ownership::claim(&bucket("c"), CLUSTER, MEMBER, None, true).unwrap_err().to_string().contains("photo.jpg"));
}

#[test]
fn sibling_gets_a_section_without_the_sharing_setting_and_keeps_it_when_alone() {
    let bucket = Bucket::new(Arc::new(InMemory::new()), "registry").unwrap();
    let sibling = MemberId(2);
    let claim = |has_siblings, stores| {
        let applicant = domain::StoreApplicant { member: sibling, has_siblings, stores };
        ownership::claim_store(&bucket, CLUSTER, &applicant, None, false, true)
    };
    let top = ownership::claim(&bucket, CLUSTER, MEMBER, None, true).unwrap();
    let stores = vec![(MEMBER, Some(top.store)), (sibling, None)];
    assert!(claim(false, stores.clone()).is_err(), "another region needs the setting");
    let section = claim(true, stores).unwrap();
    assert_eq!((section.member, section.bucket), (Some(sibling), Some(top.store)));
    assert_eq!(claim(false, vec![(sibling, Some(section.store))]).unwrap(), section);
}

#[test]
fn first_member_gets_a_section_if_a_later_sibling_claimed_the_bucket_first() {
    let bucket = Bucket::new(Arc::new(InMemory::new()), "registry").unwrap();
    let claim = |member, has_siblings, stores| {
        let applicant = domain::StoreApplicant { member, has_siblings, stores };
        ownership::claim_store(&bucket, CLUSTER, &applicant, None, false, true).unwrap()
    };
    let top = claim(MemberId(2), true, vec![(MEMBER, None), (MemberId(2), None)]);
    let section = claim(MEMBER, false, vec![(MEMBER, None)]);
    assert_eq!((section.member, section.bucket), (Some(MEMBER), Some(top.store)));
}

#[test]
fn members_of_a_region_that_has_left_rejoin_in_any_order() {
    let bucket = Bucket::new(Arc::new(InMemory::new()), "registry").unwrap();
    let claim = |member, has_siblings, local| {
        let applicant = domain::StoreApplicant { member, has_siblings, stores: vec![(member, None)] };
        ownership::claim_store(&bucket, CLUSTER, &applicant, local, false, true).unwrap()
    };
    let top = claim(MEMBER, false, None);
    let former = claim(MemberId(2), true, None);
    let section = claim(MemberId(3), false, Some(former));
    assert_eq!((section.member, section.bucket), (Some(MemberId(3)), Some(top.store)));
    assert_eq!(claim(MemberId(4), true, Some(top)), top);
}

#[test]
fn shared_bucket_sections_are_separate_and_mutually_readable() {
    let objects = Arc::new(InMemory::new());
    let bucket = || Bucket::new(objects.clone(), "registry").unwrap();
    let (one, two, three) = (MemberId(1), MemberId(2), MemberId(3));
    let top = ownership::claim(&bucket(), CLUSTER, one, None, true).unwrap();
    let permit =
        |member, is_shared| ownership::claim_section(&bucket(), (top, one), (CLUSTER, member), is_shared, true);
    assert_eq!(permit(one, true).unwrap(), top, "a replacement machine reuses its member's store");
    let refused = permit(two, false).unwrap_err().to_string();
    assert!(refused.contains("region 1 of this cluster") && refused.contains("storage.bucket_shared"), "{refused}");
    let foreign =
        ownership::claim_section(&bucket(), (top, one), (ClusterId([8; 16]), one), true, true).unwrap_err().to_string();
    assert!(foreign.contains("another cluster"), "{foreign}");
    let second = permit(two, true).unwrap();
    assert_eq!((second.member, second.bucket), (Some(two), Some(top.store)));
    assert_eq!(permit(two, true).unwrap(), second, "a section is reused too");
    assert_ne!(permit(three, true).unwrap().store, second.store);

    let (first, second) = (bucket().with_expected_identity(top), bucket().with_expected_identity(second));
    let staging = staging();
    for (identity, other, section, size) in [
        (&first, &second, BucketSection::Top, 10),
        (&second, &first, BucketSection::Member(two), SINGLE_BYTES_MAX as usize + 1),
    ] {
        let (bytes, committed, _) = content(size, 3);
        let path = staging.path().join("staged");
        fs::write(&path, &bytes).unwrap();
        identity.commit_staged(&path, &committed).unwrap();
        let shared = other.shared_section(section).unwrap();
        let mut read = vec![0; bytes.len()];
        shared.open(&descriptor(&committed)).unwrap().0.read_exact_at(&mut read, 0).unwrap();
        assert!(read == bytes);
        let prefix = prefix_number(&committed.digest);
        assert_eq!(identity.list(Algorithm::Sha256, prefix, None).unwrap().len(), 1);
        assert!(other.list(Algorithm::Sha256, prefix, None).unwrap().is_empty(), "a store lists only its own section");
        assert_eq!(other.length(&committed.digest, committed.copy, Some(committed.size)).unwrap(), None);
    }
    let directories =
        |bucket: &Bucket| bucket.occupied_sections().unwrap().into_iter().flat_map(|part| part.directories);
    assert_eq!(
        Vec::from_iter(directories(&first)),
        ["registry/shared/2/data/", "registry/shared/2/large/", "registry/shared/2/", "registry/shared/3/"]
    );
    assert_eq!(Vec::from_iter(directories(&second)), ["registry/shared/3/", "registry/data/"]);
    let wrong = bucket().with_expected_identity(StoreMarker { store: runtime::random::store_id(), ..top });
    assert!(
        wrong.shared_section(BucketSection::Member(two)).is_err(),
        "an unverified store cannot read other sections"
    );
}

fn check_cleanup_after_crash(bucket: &Bucket, staging: &FsPath) {
    let restart = || bucket.clone().with_marker_directory(staging).unwrap();
    let path = staging.join("crashed");
    fs::write(&path, vec![7; 40 * 1024 * 1024]).unwrap();
    let before = restart().begin_upload(0, Some(40 << 20)).unwrap();
    before.advance(&Arc::new(File::open(&path).unwrap().into()), 8 << 20);
    let copy = before.copy().unwrap();
    let key = bucket.keys.large_data(copy);
    let open_uploads = || bucket.wait(bucket.admin.list_uploads(&key)).unwrap().unwrap().len();
    let has_started = |_| {
        std::thread::sleep(std::time::Duration::from_millis(10));
        open_uploads() > 0
    };
    assert!((0..3000).any(has_started), "the multipart upload never started");
    let after = restart();
    assert!(abandoned_uploads(&after).contains(&copy));
    let nothing = BTreeSet::new;
    after.clean_up(&|remaining| Ok((nothing(), remaining.clone()))).unwrap();
    assert!(
        abandoned_uploads(&after).contains(&copy) && open_uploads() == 1,
        "a finalized session may still commit this replica"
    );
    // A duplicate upload, as a lost response leaves it, is aborted.
    let (bytes, committed, _) = content(SINGLE_BYTES_MAX as usize + 1, 9);
    let twice = bucket.keys.large_data(committed.copy);
    bucket.wait(bucket.objects.create_multipart(&twice)).unwrap();
    fs::write(&path, &bytes).unwrap();
    after.commit_staged(&path, &committed).unwrap();
    after.clean_up(&|remaining| Ok((nothing(), remaining.clone()))).unwrap();
    assert!(bucket.wait(bucket.admin.list_uploads(&twice)).unwrap().unwrap().is_empty());
    // A committed replica survives cleanup.
    fs::write(staging.join(format!("sending-{}", committed.copy)), b"").unwrap();
    let after = restart();
    assert_eq!(abandoned_uploads(&after), [copy, committed.copy].into());
    after.clean_up(&|_| Ok(([committed.copy].into(), nothing()))).unwrap();
    assert!(abandoned_uploads(&after).is_empty() && restart().uploads.list_markers().unwrap().is_empty());
    assert_eq!(open_uploads(), 0, "no incomplete upload remains");
    let length = after.length(&committed.digest, committed.copy, Some(committed.size)).unwrap();
    assert_eq!(length, Some(committed.size));
}

#[test]
fn foreign_bucket_is_not_modified() {
    let objects = Arc::new(InMemory::new());
    let identity =
        ownership::claim(&Bucket::new(objects.clone(), "own").unwrap(), CLUSTER, MEMBER, None, true).unwrap();
    let wrong = Bucket::new(objects.clone(), "other").unwrap().with_expected_identity(identity);
    let (bytes, committed, _) = content(10, 1);
    let staging = staging();
    let path = staging.path().join("staged");
    fs::write(&path, bytes).unwrap();
    for _ in 0..2 {
        assert!(crate::disk::is_bucket_unavailable(&wrong.commit_staged(&path, &committed).unwrap_err()));
        assert!(
            wrong.list(Algorithm::Sha256, 0, None).is_err() && wrong.delete(&committed.digest, committed.copy).is_err()
        );
        assert!(
            wrong.length(&committed.digest, committed.copy, None).is_err(),
            "the wrong bucket must not report a replica as missing"
        );
    }
    assert!(path.exists());
    let right = Bucket::new(objects, "own").unwrap().with_expected_identity(identity);
    right.commit_staged(&path, &committed).unwrap();
}

#[test]
fn writes_stop_when_store_marker_changes() {
    let bucket = Bucket::new(Arc::new(InMemory::new()), "").unwrap();
    let identity = ownership::claim(&bucket, CLUSTER, MEMBER, None, true).unwrap();
    let (bucket, other) =
        (bucket.with_expected_identity(identity), StoreMarker { store: runtime::random::store_id(), ..identity });
    let (_, committed, _) = content(10, 1);
    bucket.delete(&committed.digest, committed.copy).unwrap();
    bucket.write_store_marker(other).unwrap();
    assert_eq!(bucket.identity().unwrap(), Some(other));
    assert!(bucket.delete(&committed.digest, committed.copy).is_err());
    assert!(bucket.write_error().unwrap().contains(&other.store.to_string()));
}

#[test]
fn cleanup_keeps_replica_missing_from_stale_listing() {
    let (bucket, staging) = (Bucket::new(Arc::new(InMemory::new()), "").unwrap(), staging());
    let started = || bucket.clone().with_marker_directory(staging.path()).unwrap();
    let path = staging.path().join("staged");
    let [named, unnamed] = [1, 2].map(|seed| {
        let (bytes, committed, _) = content(SINGLE_BYTES_MAX as usize + 1, seed);
        fs::write(&path, bytes).unwrap();
        started().commit_staged(&path, &committed).unwrap();
        committed
    });
    bucket.remove(&bucket.keys.large_pointer(&unnamed.digest, unnamed.copy, unnamed.size)).unwrap();
    started().clean_up(&|_| Ok(Default::default())).unwrap();
    let bytes = |committed: CommittedBlob| bucket.size_of(&bucket.keys.large_data(committed.copy)).unwrap();
    assert_eq!((bytes(named), bytes(unnamed)), (Some(named.size), None));
    assert!(abandoned_uploads(&started()).is_empty());
}

#[test]
fn retried_finalize_replaces_corrupt_object() {
    let directory = staging();
    let config = Config::new(directory.path().join("blobs"), CLUSTER, directory.path().join("index"));
    format_disk(&config.root, CLUSTER, false).unwrap();
    let mut store = Store::open(&config, runtime::Tasks::new(), ThreadPool::new("test", 1)).unwrap();
    let bucket = Bucket::new(Arc::new(InMemory::new()), "").unwrap();
    store.backend = Arc::new(bucket.clone());
    let ((bytes, committed, _), session) = (content(10, 1), SessionKey([3; 16]));
    let key = bucket.keys.blob(&committed.digest, committed.copy);
    bucket.put(&key, vec![9; 10].into()).unwrap();
    fs::write(store.layout.upload(session), &bytes).unwrap();
    assert!(crate::upload::ensure_committed(&store, session, &committed).unwrap());
    assert_eq!(bucket.read_range(&key, 0..10).unwrap(), bytes);
}

/// Corruption in transit must fail the commit and keep the staged file.
fn check_corrupt_write_is_rejected(config: &BucketConfig, integrity: IntegrityMode) {
    let (interceptor, staging) = (Arc::<Interceptor>::default(), staging());
    let (bucket, path) =
        (Bucket::connect_with_interceptor(config, Some(interceptor.clone())).unwrap(), staging.path().join("staged"));
    bucket.write_settings.lock().integrity = integrity;
    for size in [10, SINGLE_BYTES_MAX as usize + 1] {
        let (bytes, committed, _) = content(size, 4);
        fs::write(&path, &bytes).unwrap();
        let sending = Bucket { breakers: Arc::default(), ..bucket.clone() };
        let refused = interceptor.with_bit_flips(|| sending.commit_staged(&path, &committed)).unwrap_err();
        assert!(crate::disk::is_bucket_unavailable(&refused) && path.exists(), "{integrity:?}, {size}: {refused}");
        bucket.commit_staged(&path, &committed).unwrap();
        let key = bucket.keys.data(&committed.digest, committed.copy, committed.size);
        assert!(bucket.read_range(&key, 0..committed.size).unwrap() == bytes);
        bucket.delete(&committed.digest, committed.copy).unwrap();
    }
}

/// A truncated object of any length is corrupt, and does not trip the circuit breaker.
fn check_truncated_object_is_corrupt(bucket: &Bucket) {
    for (length, offset) in [(5, 0), (5, 5), (0, 0)] {
        let (_, committed, _) = content(10, 6);
        Backend::put(bucket, &committed, vec![1; length].into()).unwrap();
        let read = bucket.open(&descriptor(&committed)).unwrap().0.fetch(&(offset..10)).map_err(ReadError::from);
        assert!(matches!(read, Err(ReadError::Corrupt { .. })), "{length} bytes, read from offset {offset}: {read:?}");
        assert_eq!(bucket.read_error(), None);
        bucket.delete(&committed.digest, committed.copy).unwrap();
    }
}

/// The server has a part with another ETag than the node has seen.
fn check_replaced_part(bucket: &Bucket, integrity: IntegrityMode) {
    let objects = bucket.writer_for(integrity).objects;
    let key = bucket.keys.key("replaced");
    let id = bucket.wait(objects.create_multipart(&key)).unwrap();
    let mut part = bucket.wait(objects.put_part(&key, &id, 0, "abc".into())).unwrap();
    let etag = bucket.wait(bucket.admin.list_parts(&key, &id)).unwrap().remove(&0).unwrap();
    part.content_id = part.content_id.replace(etag.trim_matches('"'), &"0".repeat(32));
    let completion =
        completion::Completion { bucket, objects: &*objects, key: &key, id: &id, parts: vec![part], size: 3 };
    let mut marker = marker::Marker::default();
    bucket.wait(completion.run(&mut marker, |_| Ok(()))).unwrap();
    assert_eq!(marker.replaced, [0].into());
    bucket.remove(&key).unwrap();
}

fn abandoned_uploads(bucket: &Bucket) -> BTreeSet<ReplicaId> {
    bucket.abandoned.lock().clone()
}

/// A MinIO server that one test owns.
struct Minio {
    process: std::process::Child,
    _ports: Ports,
}

impl Drop for Minio {
    fn drop(&mut self) {
        self.process.kill().and_then(|()| self.process.wait()).unwrap();
    }
}

impl Minio {
    fn start(program: &FsPath, directory: &FsPath) -> (Minio, BucketConfig) {
        let ports = Ports::reserve(1);
        let address = ports.address(0);
        fs::create_dir_all(directory.join("objects/registry")).unwrap();
        let keys = directory.join("keys");
        fs::write(&keys, "aws_access_key_id = longshore\naws_secret_access_key = longshore-secret\n").unwrap();
        let mut command = std::process::Command::new(program);
        command.arg("server").arg(directory.join("objects")).args(["--quiet", "--address", &address.to_string()]);
        // Inherited variables could name a proxy, a webhook or a key server.
        command.env_clear().env("HOME", directory).env("MINIO_BROWSER", "off").env("MINIO_UPDATE", "off");
        command.envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command.env("MINIO_ROOT_USER", "longshore").env("MINIO_ROOT_PASSWORD", "longshore-secret");
        let server = Minio { process: command.spawn().unwrap(), _ports: ports };
        let is_listening = |_| {
            std::thread::sleep(std::time::Duration::from_millis(20));
            std::net::TcpStream::connect(address).is_ok()
        };
        assert!((0..3000).any(is_listening), "MinIO did not start");
        let config = BucketConfig {
            url: "s3://registry".to_owned(),
            endpoint: Some(format!("http://{address}")),
            credentials: Some(keys),
            ..BucketConfig::default()
        };
        (server, config)
    }
}

/// The configuration of a bucket on a server that the test did not start, or the name of a variable that is missing.
/// Without an endpoint and keys, a driver would turn to its cloud provider and to the instance metadata service.
fn external_bucket(url: &str, variable: impl Fn(&str) -> Option<String>) -> Result<BucketConfig, &'static str> {
    let require = |name: &'static str| variable(name).filter(|value| !value.is_empty()).ok_or(name);
    let endpoint = Some(require("LONGSHORE_TEST_ENDPOINT")?);
    let keys: &[&str] = match url.split_once("://") {
        // With a plain HTTP endpoint and no key file, Google's driver sends unsigned requests.
        Some(("gs", _)) if endpoint.as_ref().is_some_and(|url| url.starts_with("http://")) => &[],
        Some(("gs", _)) => &["GOOGLE_APPLICATION_CREDENTIALS"],
        Some(("az", _)) => &["AZURE_STORAGE_ACCOUNT_NAME", "AZURE_STORAGE_ACCOUNT_KEY"],
        _ => &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
    };
    for key in keys {
        require(key)?;
    }
    Ok(BucketConfig { url: url.to_owned(), endpoint, ..BucketConfig::default() })
}

#[test]
fn external_bucket_needs_an_endpoint_and_keys() {
    for (url, required) in [
        ("s3://registry", &["LONGSHORE_TEST_ENDPOINT", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"][..]),
        ("az://registry", &["LONGSHORE_TEST_ENDPOINT", "AZURE_STORAGE_ACCOUNT_NAME", "AZURE_STORAGE_ACCOUNT_KEY"]),
        ("gs://registry", &["LONGSHORE_TEST_ENDPOINT", "GOOGLE_APPLICATION_CREDENTIALS"]),
    ] {
        let without =
            |unset| external_bucket(url, |name| (required.contains(&name) && name != unset).then(|| "set".to_owned()));
        assert!(without("").is_ok(), "{url}");
        for name in required {
            assert_eq!(without(name), Err(*name), "{url}");
        }
    }
}

/// To use a running server, set `LONGSHORE_TEST_BUCKET` like `storage.bucket`, `LONGSHORE_TEST_ENDPOINT`, and the
/// provider's credential variables. Otherwise the test starts the MinIO binary that `LONGSHORE_TEST_MINIO` names.
#[test]
fn real_server_satisfies_backend_contract() {
    let directory = staging();
    let named = |name: &str| std::env::var(name).ok();
    let (_server, config) = match (named("LONGSHORE_TEST_BUCKET"), named("LONGSHORE_TEST_MINIO")) {
        (Some(url), _) => {
            let config = external_bucket(&url, named);
            (None, config.unwrap_or_else(|missing| panic!("LONGSHORE_TEST_BUCKET needs {missing}: set it too")))
        }
        (None, Some(program)) => {
            let (server, config) = Minio::start(program.as_ref(), directory.path());
            (Some(server), config)
        }
        (None, None) => {
            skip(Requirement::Minio, "neither LONGSHORE_TEST_BUCKET nor LONGSHORE_TEST_MINIO is set");
            return;
        }
    };
    let url = format!("{}/{}", config.url.trim_end_matches('/'), runtime::random::store_id());
    let config = BucketConfig { url, ..config };
    let bucket = Bucket::connect(&config).unwrap();
    let BucketReport { capabilities, integrity, .. } = check_bucket(&config, directory.path()).unwrap();
    for Capability { name, outcome, is_conclusive, .. } in &capabilities {
        println!("{name}: {outcome:?}{}", if *is_conclusive { "" } else { " (inconclusive)" });
    }
    println!("{integrity}");
    assert_eq!(check::describe_missing(&capabilities), None);
    let supported = Capabilities::default().merge(&capabilities);
    for integrity in BTreeSet::from([IntegrityMode::ReadBack, supported.integrity_mode()]) {
        check_corrupt_write_is_rejected(&config, integrity);
    }
    check_truncated_object_is_corrupt(&bucket);
    bucket.write_settings.lock().integrity = supported.integrity_mode();
    check_backend_contract(&bucket, staging().path());
    let remaining: Vec<_> = bucket.wait(bucket.objects.list(Some(&bucket.keys.root())).try_collect()).unwrap();
    assert!(remaining.is_empty(), "{remaining:?}");
    let first = ownership::claim(&bucket, CLUSTER, MEMBER, None, supported.has_conditional_create()).unwrap();
    assert_eq!(ownership::claim(&bucket, CLUSTER, MEMBER, None, supported.has_conditional_create()).unwrap(), first);
    // A replacement machine probes the bucket too.
    let root = directory.path().join("blobs");
    let applicant = domain::StoreApplicant { member: MEMBER, has_siblings: false, stores: Vec::new() };
    assert_eq!(format(&root, &config, CLUSTER, applicant).unwrap(), first.to_store_identity());
    assert!(fs::read_to_string(Layout::new(&root).capabilities()).unwrap().contains("\nparts = yes\n"));
    for integrity in bucket.integrity_clients.keys().copied().chain([IntegrityMode::ReadBack]) {
        let write_settings = Arc::new(Mutex::new(WriteSettings { integrity, ..WriteSettings::default() }));
        check_streamed_object(&Bucket { write_settings: Arc::clone(&write_settings), ..bucket.clone() });
        // A blob of 100 GiB has parts of 11 MiB, which are sent from the file.
        check_upload_ahead(
            &Bucket { write_settings, abandoned: Arc::default(), uploads: Arc::default(), ..bucket.clone() },
            100 << 30,
        );
    }
    // Only the S3 driver can list incomplete uploads.
    if config.url.starts_with("s3://") {
        check_cleanup_after_crash(&bucket, tempfile::tempdir().unwrap().path());
        check_replaced_part(&bucket, supported.integrity_mode());
    }
    // Concurrent claims agree on one store.
    let contended = BucketConfig { url: format!("{}-crowd", config.url), ..config.clone() };
    let contended = Bucket::connect(&contended).unwrap();
    let claims: Vec<_> = (0..8)
        .map(|_| {
            let contended = contended.clone();
            std::thread::spawn(move || ownership::claim(&contended, CLUSTER, MEMBER, None, false).unwrap().store)
        })
        .collect();
    let claims: BTreeSet<_> = claims.into_iter().map(|claim| claim.join().unwrap()).collect();
    assert_eq!(claims.len(), 1, "concurrent claims returned different stores");
}

#[test]
fn error_detail_extracts_code_and_message() {
    let response =
        "403: <?xml version=\"1.0\"?><Error><Code>SlowDown</Code><Message>Please reduce\nyour rate.</Message></Error>";
    let error = Error::Generic { store: "S3", source: response.into() };
    assert_eq!(errors::detail(&error), "object store error: SlowDown: Please reduce your rate.");
}
