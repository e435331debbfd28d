//! The paths of a store's files, and the creation of prefix directories. See docs/internals/storage-format.md.
//!
//! ```text
//! STORE                                      store id and cluster id
//! CAPABILITIES                               probed capabilities of the store's bucket
//! SCRUB                                      scrub progress
//! OPENED                                     upload sessions without data
//! staging/<session uuid>                     the data of an upload
//! staging/<session uuid>.record              its acknowledged state
//! staging/fetch-<algorithm>-<hex>            the data of a verified transfer
//! staging/download-<owner>-<algorithm>-<hex> unverified data of a resumable download from another registry
//! staging/stream-<session uuid>              unverified data of another member's upload
//! staging/stream-cache-<source>-<owner>-…    unverified data of a cache's download; ends with its digest
//! staging/replica-<random id>                unverified data that cannot be resumed
//! staging/….journal                          the checkpoints of any such data above 16 MiB
//! staging/moved-<session uuid>               empty marker: the upload was handed to another node
//! data/<algorithm>/<3 hex>/<hex>-<copy id>   a replica
//! data/<algorithm>/<3 hex>/….groups          its chunk hashes, above 1 MiB
//! quarantine/<algorithm>-<hex>-<copy id>     a corrupt replica, kept for inspection
//! suspect/<algorithm>-<hex>-<copy id>        empty marker: the replica is corrupt, but is the last one
//! cache/<algorithm>-<hex>                    a blob pulled from another member, then its chunk hashes above 1 MiB
//! cache/<algorithm>-<hex>.read               the same for a blob in the bucket; sparse where it was not read
//! ```
//!
//! A new store precreates as many SHA-256 prefix directories as time allows. The rest are created on demand, up to 64
//! at a time to share one sync. A process always syncs a prefix directory's parent before it writes a file there.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use domain::digest::decode_hex;
use domain::upload_id::parse_uuid;
use domain::{Algorithm, Digest, ReplicaId};
use parking_lot::Mutex;

use super::files::{make_directory, sync_directory};
use crate::model::{CachedBlob, DownloadKey, SessionKey, TransferOwner};

pub(crate) const CHUNK_HASHES_SUFFIX: &str = ".groups";
pub(crate) const RECORD_SUFFIX: &str = ".record";
/// Prefix of the staging file of a transfer.
const FETCH_PREFIX: &str = "fetch-";
/// Prefix of a replica's temporary file during a store migration.
pub(crate) const MIGRATION_PREFIX: &str = "move-";
/// Prefix of the temporary file for rebuilt chunk hashes.
const REBUILD_PREFIX: &str = "regroup-";
const DOWNLOAD_PREFIX: &str = "download-";
const REPLICA_PREFIX: &str = "replica-";
const MOVED_PREFIX: &str = "moved-";
const STREAM_PREFIX: &str = "stream-";
const CACHE_STREAM_PREFIX: &str = "stream-cache-";
pub(crate) const JOURNAL_EXTENSION: &str = "journal";
/// The algorithms, in key order.
pub(crate) const ALGORITHMS: [Algorithm; 2] = [Algorithm::Sha256, Algorithm::Sha512];
/// Suffix of a cache file for a blob in the bucket.
const READ_SUFFIX: &str = ".read";
/// The number of prefix directories per algorithm.
pub(crate) const PREFIXES: u16 = 4096;
/// Prefix directories that are created with one sync.
const PREFIX_BATCH: u16 = 64;
/// The first directories of a batch are created one by one, so that a small store has no empty directories.
const BATCH_THRESHOLD: usize = 8;

/// A parsed file name in `staging/`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StagingName {
    Upload(SessionKey),
    Record(SessionKey),
    Fetch,
    Download,
    Temporary,
    Replica,
    Stream,
    Journal,
    Moved,
    Foreign,
}

/// A parsed file name in a prefix directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DataName {
    Blob(Digest, ReplicaId),
    ChunkHashes(Digest, ReplicaId),
    Foreign,
}

/// Builds the paths under a store's root.
#[derive(Clone, Debug)]
pub(crate) struct Layout {
    root: PathBuf,
    /// Prefix directories that this process knows to be durable.
    durable: Arc<Mutex<BTreeSet<(Algorithm, u16)>>>,
    /// Serializes directory creation. Holds the algorithms whose existing directories have been added to `durable`.
    creation_lock: Arc<Mutex<BTreeSet<Algorithm>>>,
}

impl Layout {
    pub(crate) fn new(root: &Path) -> Self {
        Layout { root: root.to_path_buf(), durable: Arc::default(), creation_lock: Arc::default() }
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    pub(crate) fn store_file(&self) -> PathBuf {
        self.root.join("STORE")
    }

    pub(crate) fn capabilities(&self) -> PathBuf {
        self.root.join("CAPABILITIES")
    }

    pub(crate) fn watermark(&self) -> PathBuf {
        self.root.join("WATERMARK")
    }

    pub(crate) fn scrub(&self) -> PathBuf {
        self.root.join("SCRUB")
    }

    pub(crate) fn empty_sessions(&self) -> PathBuf {
        self.root.join("OPENED")
    }

    pub(crate) fn staging(&self) -> PathBuf {
        self.root.join("staging")
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.root.join("data")
    }

    pub(crate) fn quarantine(&self) -> PathBuf {
        self.root.join("quarantine")
    }

    pub(crate) fn suspect(&self) -> PathBuf {
        self.root.join("suspect")
    }

    pub(crate) fn cache_directory(&self) -> PathBuf {
        self.root.join("cache")
    }

    pub(crate) fn cached_blob(&self, digest: &Digest) -> PathBuf {
        self.cache_directory().join(format!("{}-{}", digest.algorithm().name(), digest.hex()))
    }

    pub(crate) fn cached_object(&self, digest: &Digest) -> PathBuf {
        self.cache_directory().join(format!("{}-{}{READ_SUFFIX}", digest.algorithm().name(), digest.hex()))
    }

    pub(crate) fn upload(&self, session: SessionKey) -> PathBuf {
        self.staging().join(session.to_string())
    }

    pub(crate) fn record(&self, session: SessionKey) -> PathBuf {
        self.staging().join(session.to_string() + RECORD_SUFFIX)
    }

    pub(crate) fn fetch(&self, digest: &Digest) -> PathBuf {
        self.staging().join(format!("{FETCH_PREFIX}{}-{}", digest.algorithm().name(), digest.hex()))
    }

    pub(crate) fn download(&self, key: &DownloadKey) -> PathBuf {
        self.staging().join(format!("{DOWNLOAD_PREFIX}{}", download_name(key)))
    }

    pub(crate) fn replica(&self, id: ReplicaId) -> PathBuf {
        self.staging().join(format!("{REPLICA_PREFIX}{id}"))
    }

    pub(crate) fn stream(&self, key: SessionKey) -> PathBuf {
        self.staging().join(format!("{STREAM_PREFIX}{key}"))
    }

    pub(crate) fn cache_stream(&self, source: &str, key: &DownloadKey) -> PathBuf {
        let source = blake3::hash(source.as_bytes()).to_hex();
        self.staging().join(format!("{CACHE_STREAM_PREFIX}{}-{}", &source.as_str()[..32], download_name(key)))
    }

    /// The files of one kind in `staging/`. Blocks.
    pub(crate) fn list_staged(&self, kind: StagingName) -> io::Result<Vec<PathBuf>> {
        let mut paths = Vec::new();
        for entry in fs::read_dir(self.staging())? {
            let entry = entry?;
            if entry.file_name().to_str().map(parse_staged) == Some(kind) {
                paths.push(entry.path());
            }
        }
        Ok(paths)
    }

    pub(crate) fn moved(&self, session: SessionKey) -> PathBuf {
        self.staging().join(format!("{MOVED_PREFIX}{session}"))
    }

    pub(crate) fn rebuilt_hashes(&self, copy: ReplicaId) -> PathBuf {
        self.staging().join(format!("{REBUILD_PREFIX}{copy}"))
    }

    pub(crate) fn prefix(&self, algorithm: Algorithm, prefix: u16) -> PathBuf {
        self.data().join(algorithm.name()).join(format!("{prefix:03x}"))
    }

    pub(crate) fn prefix_of(&self, digest: &Digest) -> PathBuf {
        self.prefix(digest.algorithm(), prefix_number(digest))
    }

    /// Precreates SHA-256 prefix directories while `should_continue` returns true, then syncs once. Blocks.
    pub(crate) fn make_prefixes(&self, mut should_continue: impl FnMut() -> bool) -> io::Result<()> {
        let parent = self.data().join(Algorithm::Sha256.name());
        platform::file::spread_subdirectories(&parent);
        for prefix in (0..PREFIXES).take_while(|_| should_continue()) {
            make_directory(&self.prefix(Algorithm::Sha256, prefix))?;
        }
        sync_directory(&parent)
    }

    /// Durably creates a digest's prefix directory. Blocks.
    pub(crate) fn make_prefix(&self, digest: &Digest) -> io::Result<()> {
        let (algorithm, prefix) = (digest.algorithm(), prefix_number(digest));
        if self.durable.lock().contains(&(algorithm, prefix)) {
            return Ok(());
        }
        // Without the lock, the concurrent first pushes to a new store would all create the same directories.
        let mut listed = self.creation_lock.lock();
        if self.durable.lock().contains(&(algorithm, prefix)) {
            return Ok(());
        }
        // One sync covers all existing directories, and neighbours that will probably be needed soon.
        let first = prefix / PREFIX_BATCH * PREFIX_BATCH;
        let is_busy =
            self.durable.lock().range((algorithm, first)..(algorithm, first + PREFIX_BATCH)).count() >= BATCH_THRESHOLD;
        let mut existing: Vec<u16> = if is_busy { (first..first + PREFIX_BATCH).collect() } else { vec![prefix] };
        let parent = self.data().join(algorithm.name());
        platform::file::spread_subdirectories(&parent);
        for prefix in &existing {
            make_directory(&self.prefix(algorithm, *prefix))?;
        }
        if !listed.contains(&algorithm) {
            for entry in fs::read_dir(&parent)? {
                existing.extend(entry?.file_name().to_str().and_then(parse_prefix));
            }
        }
        sync_directory(&parent)?;
        listed.insert(algorithm);
        self.durable.lock().extend(existing.into_iter().map(|prefix| (algorithm, prefix)));
        Ok(())
    }

    pub(crate) fn blob(&self, digest: &Digest, copy: ReplicaId) -> PathBuf {
        self.prefix_of(digest).join(file_name(digest, copy))
    }

    pub(crate) fn chunk_hashes(&self, digest: &Digest, copy: ReplicaId) -> PathBuf {
        self.prefix_of(digest).join(file_name(digest, copy) + CHUNK_HASHES_SUFFIX)
    }

    pub(crate) fn quarantined(&self, digest: &Digest, copy: ReplicaId) -> PathBuf {
        self.quarantine().join(flat_name(digest, copy))
    }

    pub(crate) fn suspect_marker(&self, digest: &Digest, copy: ReplicaId) -> PathBuf {
        self.suspect().join(flat_name(digest, copy))
    }
}

pub(crate) fn parse_prefix(name: &str) -> Option<u16> {
    u16::from_str_radix(name, 16).ok().filter(|prefix| format!("{prefix:03x}") == name)
}

/// The first 12 bits of a digest: its prefix directory.
pub(crate) fn prefix_number(digest: &Digest) -> u16 {
    let raw = digest.raw();
    u16::from(raw[0]) << 4 | u16::from(raw[1] >> 4)
}

/// A replica's key relative to the root, with forward slashes.
pub(crate) fn blob_key(digest: &Digest, copy: ReplicaId) -> String {
    let hex = digest.hex();
    format!("data/{}/{}/{hex}-{copy}", digest.algorithm().name(), &hex[..3])
}

pub(crate) fn chunk_hashes_key(digest: &Digest, copy: ReplicaId) -> String {
    blob_key(digest, copy) + CHUNK_HASHES_SUFFIX
}

fn file_name(digest: &Digest, copy: ReplicaId) -> String {
    format!("{}-{copy}", digest.hex())
}

/// A replica's file name in a directory that mixes algorithms.
fn flat_name(digest: &Digest, copy: ReplicaId) -> String {
    format!("{}-{}", digest.algorithm().name(), file_name(digest, copy))
}

fn download_name(DownloadKey { owner, digest }: &DownloadKey) -> String {
    format!("{owner}-{}-{}", digest.algorithm().name(), digest.hex())
}

/// Splits `<algorithm>-<rest>`.
fn parse_flat(name: &str) -> Option<(Algorithm, &str)> {
    let (algorithm, rest) = name.split_once('-')?;
    Some((ALGORITHMS.into_iter().find(|candidate| candidate.name() == algorithm)?, rest))
}

fn parse_digest(algorithm: Algorithm, hex: &str) -> Option<Digest> {
    Some(match algorithm {
        Algorithm::Sha256 => Digest::Sha256(decode_hex(hex)?),
        Algorithm::Sha512 => Digest::Sha512(decode_hex(hex)?),
    })
}

/// Parses a file name in `cache/`.
pub(crate) fn parse_cached(name: &str) -> Option<CachedBlob> {
    let stem = name.strip_suffix(READ_SUFFIX);
    let (algorithm, hex) = parse_flat(stem.unwrap_or(name))?;
    Some(CachedBlob { digest: parse_digest(algorithm, hex)?, is_from_bucket: stem.is_some() })
}

/// Parses the name of a transfer's file in `staging/`.
pub(crate) fn parse_fetch(name: &str) -> Option<Digest> {
    let (algorithm, hex) = parse_flat(name.strip_prefix(FETCH_PREFIX)?)?;
    parse_digest(algorithm, hex)
}

/// Parses the name of a download's file in `staging/`.
pub(crate) fn parse_download(name: &str) -> Option<DownloadKey> {
    parse_download_name(name.strip_prefix(DOWNLOAD_PREFIX)?)
}

fn parse_download_name(name: &str) -> Option<DownloadKey> {
    let (owner, name) = name.split_once('-')?;
    let (algorithm, hex) = parse_flat(name)?;
    Some(DownloadKey { owner: owner.parse().ok()?, digest: parse_digest(algorithm, hex)? })
}

/// Parses a file name in `suspect/`.
pub(crate) fn parse_suspect(name: &str) -> Option<(Digest, ReplicaId)> {
    let (algorithm, name) = parse_flat(name)?;
    parse_file_name(algorithm, name)
}

fn parse_file_name(algorithm: Algorithm, name: &str) -> Option<(Digest, ReplicaId)> {
    let (hex, copy) = name.split_once('-')?;
    Some((parse_digest(algorithm, hex)?, ReplicaId::from_hex(copy)?))
}

/// Parses a file name in a prefix directory.
pub(crate) fn parse_data(algorithm: Algorithm, name: &str) -> DataName {
    let stem = name.strip_suffix(CHUNK_HASHES_SUFFIX);
    match parse_file_name(algorithm, stem.unwrap_or(name)) {
        Some((digest, copy)) if stem.is_some() => DataName::ChunkHashes(digest, copy),
        Some((digest, copy)) => DataName::Blob(digest, copy),
        None => DataName::Foreign,
    }
}

/// The upload of which a file in `staging/` is a copy.
pub(crate) fn parse_stream(name: &str) -> Option<SessionKey> {
    parse_uuid(name.strip_prefix(STREAM_PREFIX)?).map(SessionKey)
}

/// The owner of a file in `staging/`. None for an upload, for its copy, and for files without blob data.
pub(crate) fn parse_transfer(name: &str) -> Option<TransferOwner> {
    let cache_key = || parse_download_name(name.strip_prefix(CACHE_STREAM_PREFIX)?.split_once('-')?.1);
    let owner = match parse_staged(name) {
        StagingName::Fetch => parse_fetch(name).map(TransferOwner::Replication),
        StagingName::Download => parse_download(name).map(TransferOwner::Import),
        StagingName::Stream if parse_stream(name).is_none() => cache_key().map(TransferOwner::Cache),
        StagingName::Temporary => Some(TransferOwner::Maintenance),
        StagingName::Replica => None,
        _ => return None,
    };
    Some(owner.unwrap_or(TransferOwner::Unnamed))
}

/// Parses a file name in `staging/`.
pub(crate) fn parse_staged(name: &str) -> StagingName {
    let stem = name.strip_suffix(RECORD_SUFFIX);
    match parse_uuid(stem.unwrap_or(name)).map(SessionKey) {
        Some(session) if stem.is_some() => StagingName::Record(session),
        Some(session) => StagingName::Upload(session),
        None if Path::new(name).extension() == Some(JOURNAL_EXTENSION.as_ref()) => StagingName::Journal,
        None if name.starts_with(STREAM_PREFIX) => StagingName::Stream,
        None if name.starts_with(FETCH_PREFIX) => StagingName::Fetch,
        None if name.starts_with(DOWNLOAD_PREFIX) => StagingName::Download,
        None if name.starts_with(REBUILD_PREFIX) || name.starts_with(MIGRATION_PREFIX) => StagingName::Temporary,
        None if name.starts_with(REPLICA_PREFIX) => StagingName::Replica,
        None if name.starts_with(MOVED_PREFIX) => StagingName::Moved,
        None => StagingName::Foreign,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_stable_and_round_trip() {
        let layout = Layout::new(Path::new("/r"));
        let mut raw = [0x11; 32];
        raw[0] = 0xAB;
        raw[1] = 0xCD;
        let digest = Digest::Sha256(raw);
        let copy = ReplicaId([2; 16]);
        let hex = format!("abcd{}", "11".repeat(30));
        let name = format!("{hex}-{}", "02".repeat(16));
        assert_eq!(layout.blob(&digest, copy), Path::new(&format!("/r/data/sha256/abc/{name}")));
        assert_eq!(layout.chunk_hashes(&digest, copy), Path::new(&format!("/r/data/sha256/abc/{name}.groups")));
        assert_eq!(blob_key(&digest, copy), format!("data/sha256/abc/{name}"));
        assert_eq!(layout.quarantined(&digest, copy), Path::new(&format!("/r/quarantine/sha256-{name}")));
        assert_eq!(layout.suspect_marker(&digest, copy), Path::new(&format!("/r/suspect/sha256-{name}")));
        assert_eq!(parse_suspect(&format!("sha256-{name}")), Some((digest, copy)));
        assert_eq!(parse_suspect(&format!("sha512-{name}")), None);
        assert_eq!(layout.cached_blob(&digest), Path::new(&format!("/r/cache/sha256-{hex}")));
        assert_eq!(parse_cached(&format!("sha256-{hex}")), Some(CachedBlob { digest, is_from_bucket: false }));
        assert_eq!(layout.cached_object(&digest), Path::new(&format!("/r/cache/sha256-{hex}.read")));
        assert_eq!(parse_cached(&format!("sha256-{hex}.read")), Some(CachedBlob { digest, is_from_bucket: true }));
        assert_eq!(parse_cached(&format!("sha256-{name}")), None);
        assert_eq!(["0ab", "ab", "+ab", "0AB", "xyz"].map(parse_prefix), [Some(0xab), None, None, None, None]);
        assert_eq!(layout.fetch(&digest), Path::new(&format!("/r/staging/fetch-sha256-{hex}")));
        assert_eq!(parse_data(Algorithm::Sha256, &name), DataName::Blob(digest, copy));
        assert_eq!(parse_data(Algorithm::Sha256, &format!("{name}.groups")), DataName::ChunkHashes(digest, copy));
        assert_eq!(parse_data(Algorithm::Sha512, &name), DataName::Foreign);
        assert_eq!(parse_data(Algorithm::Sha256, &name.to_uppercase()), DataName::Foreign);
    }

    fn empty() -> (tempfile::TempDir, Layout) {
        let root = tempfile::tempdir().unwrap();
        let layout = Layout::new(root.path());
        fs::create_dir_all(layout.data().join("sha256")).unwrap();
        (root, layout)
    }

    /// Requests each prefix directory. Returns the resulting number of directories and the number of syncs.
    fn request_prefixes(layout: &Layout, prefixes: std::ops::Range<u16>) -> (usize, usize) {
        let before = crate::disk::DIRECTORY_SYNCS.get();
        for prefix in prefixes {
            let mut raw = [0; 32];
            raw[..2].copy_from_slice(&(prefix << 4).to_be_bytes());
            layout.make_prefix(&Digest::Sha256(raw)).unwrap();
        }
        (fs::read_dir(layout.data().join("sha256")).unwrap().count(), crate::disk::DIRECTORY_SYNCS.get() - before)
    }

    #[test]
    fn prefix_directories_are_batched_after_threshold() {
        let (_root, layout) = empty();
        assert_eq!(request_prefixes(&layout, 0..8), (8, 8));
        assert_eq!(request_prefixes(&layout, 0..64), (64, 1));
        assert_eq!(request_prefixes(&layout, 4095..4096), (65, 1));
    }

    #[test]
    fn precreated_directories_need_one_sync_per_process() {
        let (root, layout) = empty();
        let mut time = 0..100;
        layout.make_prefixes(|| time.next().is_some()).unwrap();
        let layout = Layout::new(root.path());
        // One sync is needed, because the earlier process may have crashed before its own.
        assert_eq!(request_prefixes(&layout, 0..100), (100, 1));
        assert_eq!(request_prefixes(&layout, 100..128), (128, 1));
    }

    #[test]
    fn staging_names_round_trip() {
        let session = SessionKey([0x5A; 16]);
        let layout = Layout::new(Path::new("/r"));
        let uuid = "5a5a5a5a-5a5a-5a5a-5a5a-5a5a5a5a5a5a";
        assert_eq!(layout.upload(session), Path::new("/r/staging").join(uuid));
        assert_eq!(parse_staged(uuid), StagingName::Upload(session));
        assert_eq!(parse_staged(&format!("{uuid}.record")), StagingName::Record(session));
        assert_eq!(parse_staged("fetch-sha256-00"), StagingName::Fetch);
        for foreign in ["", "x", "5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a", ".record"] {
            assert_eq!(parse_staged(foreign), StagingName::Foreign, "{foreign}");
        }
    }

    #[test]
    fn every_transfer_names_its_owner() {
        let layout = Layout::new(Path::new("/r"));
        let key = DownloadKey { owner: 7, digest: Digest::Sha256([1; 32]) };
        for (path, owner) in [
            (layout.fetch(&key.digest), Some(TransferOwner::Replication(key.digest))),
            (layout.download(&key), Some(TransferOwner::Import(key))),
            (layout.cache_stream("hub/app", &key), Some(TransferOwner::Cache(key))),
            (layout.replica(ReplicaId([2; 16])), Some(TransferOwner::Unnamed)),
            (layout.rebuilt_hashes(ReplicaId([2; 16])), Some(TransferOwner::Maintenance)),
            (layout.download(&key).with_extension(JOURNAL_EXTENSION), None),
            (layout.stream(SessionKey([3; 16])), None),
            (layout.upload(SessionKey([3; 16])), None),
        ] {
            assert_eq!(parse_transfer(path.file_name().unwrap().to_str().unwrap()), owner, "{path:?}");
        }
    }
}
