//! The snapshot file format. A spool holds all state rows in one compressed, checksummed file. This module writes
//! spools and builds state files from them.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use domain::Revision;
use kv::database::{self, Database, Snapshot};
use lz4_flex::frame::{FrameDecoder, FrameEncoder};
use runtime::clock;
use state::view::{Freshness, View};
use state::{FORMAT_LEVEL, StateHasher, TABLE};

use super::state_file::{StateFile, TABLES};
use crate::raft::storage_error;
use crate::raft::types::SnapshotMeta;

/// The format's name and version, at the start of the decompressed stream.
const MAGIC: &[u8; 8] = b"LSSNAP\x00\x01";
/// Size limit for a key or value read from a spool.
const FIELD_BYTES_MAX: u32 = 64 * 1024 * 1024;
/// A larger spool is closed on its own thread.
const CLOSE_INLINE_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Cache size of a state file while it is built. Rows arrive in key order, so few pages are needed again.
const BUILD_CACHE_BYTES: usize = 8 * 1024 * 1024;

/// A snapshot file on disk.
#[derive(Clone)]
pub(crate) struct SpoolFile {
    pub(crate) path: PathBuf,
    pub(crate) meta: SnapshotMeta,
    pub(crate) bytes: u64,
    pub(crate) blake3: [u8; 32],
    /// Stays readable after a newer spool has deleted the path, so that a backup does not interrupt a transfer.
    handle: Arc<SpoolHandle>,
}

/// An open spool. The last close of a deleted file frees its blocks, which for a large one would delay Raft's tasks.
struct SpoolHandle {
    /// `None` only during the drop.
    file: Option<File>,
    bytes: u64,
}

impl Drop for SpoolHandle {
    fn drop(&mut self) {
        let file = self.file.take();
        if self.bytes > CLOSE_INLINE_BYTES_MAX {
            // If no thread can be started, the file is closed here.
            drop(runtime::threads::spawn_dedicated("spool-close", async move { drop(file) }));
        }
    }
}

impl SpoolFile {
    /// Returns the bytes for one message, or none at the end. Blocking.
    pub(crate) fn read_chunk(&self, offset: u64) -> io::Result<Vec<u8>> {
        let left = usize::try_from(self.bytes.saturating_sub(offset)).unwrap_or(usize::MAX);
        let mut chunk = vec![0; left.min(domain::limits::BULK_MESSAGE_BYTES)];
        self.handle.file.as_ref().ok_or(io::ErrorKind::NotFound)?.read_exact_at(&mut chunk, offset)?;
        Ok(chunk)
    }

    /// The last log index that the snapshot includes.
    pub(crate) fn index(&self) -> u64 {
        self.meta.last_log_id.map_or(0, |id| id.index)
    }
}

/// Counts and hashes the bytes written through it.
struct HashingWriter<W> {
    inner: W,
    hasher: blake3::Hasher,
    bytes: u64,
}

impl<W: Write> Write for HashingWriter<W> {
    fn write(&mut self, buffer: &[u8]) -> io::Result<usize> {
        let written = self.inner.write(buffer)?;
        self.hasher.update(&buffer[..written]);
        self.bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

/// Writes a snapshot of `state` to a spool in `dir`, and deletes older spools. If the state is corrupt, fails and
/// requests a state check. `progress` increases with each row. Blocking.
pub(super) fn write(state: &StateFile, snapshot: &Snapshot, dir: &Path, progress: &AtomicU64) -> io::Result<SpoolFile> {
    let started = clock::now();
    let meta = StateFile::read_meta(snapshot)?;
    let index = meta.last_log_id.as_ref().map_or(0, |id| id.index);
    std::fs::create_dir_all(dir)?;
    for stale in std::fs::read_dir(dir)?.flatten() {
        if stale.file_name().to_string_lossy().ends_with(".spool") {
            drop(std::fs::remove_file(stale.path()));
        }
    }
    let path = dir.join(format!("{index}.spool"));
    let writer = HashingWriter { inner: BufWriter::new(File::create(&path)?), hasher: blake3::Hasher::new(), bytes: 0 };
    let mut encoder = FrameEncoder::new(writer);
    encoder.write_all(MAGIC)?;
    let mut rows: u64 = 0;
    let mut state_hasher = StateHasher::default();
    let report_corruption = |reason: String| {
        state.check_requested.notify_one();
        drop(std::fs::remove_file(&path));
        io::Error::new(io::ErrorKind::InvalidData, format!("this node's state is corrupt: {reason}"))
    };
    for row in snapshot.scan_all(TABLE).map_err(storage_error)? {
        let (key, value) = row.map_err(|error| report_corruption(error.to_string()))?;
        state_hasher.add(&key, &value);
        write_field(&mut encoder, &key)?;
        write_field(&mut encoder, &value)?;
        rows += 1;
        progress.fetch_add(1, Ordering::Relaxed);
    }
    if state_hasher.hash() != View::stored_hash(snapshot).map_err(storage_error)? {
        return Err(report_corruption("its contents do not match the state hash".to_owned()));
    }
    // An empty key terminates the rows. Real keys are never empty.
    write_field(&mut encoder, &[])?;
    encoder.write_all(&rows.to_be_bytes())?;
    let mut writer = encoder.finish().map_err(io::Error::other)?;
    writer.flush()?;
    let handle = Arc::new(SpoolHandle { file: Some(File::open(&path)?), bytes: writer.bytes });
    let file = SpoolFile { path, handle, meta, bytes: writer.bytes, blake3: *writer.hasher.finalize().as_bytes() };
    tracing::info!(
        log_index = index,
        rows,
        bytes = file.bytes,
        elapsed_ms = clock::elapsed_ms(started),
        "snapshot file written"
    );
    Ok(file)
}

fn write_field(out: &mut impl Write, bytes: &[u8]) -> io::Result<()> {
    let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
    out.write_all(&length.to_be_bytes())?;
    out.write_all(bytes)
}

fn read_field(input: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    input.read_exact(&mut length)?;
    let length = u32::from_be_bytes(length);
    if length > FIELD_BYTES_MAX {
        return Err(malformed(format!("a field of {length} bytes exceeds the size limit")));
    }
    let mut bytes = vec![0; length as usize];
    input.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn malformed(detail: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("snapshot is malformed: {detail}"))
}

/// Builds a durable state file with full pages from the first `bytes` of a spool. Verifies the file hash first, and the
/// state hash while it loads the rows. Blocking; memory use is bounded by the builder's batch size.
///
/// `progress` increases during the work. An `InvalidData` error means that the spool is unusable.
pub(crate) fn build_state_file(
    spool: &Path,
    bytes: u64,
    blake3: [u8; 32],
    target: &Path,
    progress: &AtomicU64,
) -> io::Result<()> {
    let report_progress = |bytes: usize| {
        progress.fetch_add(bytes as u64, Ordering::Relaxed);
    };
    let mut hasher = blake3::Hasher::new();
    let mut file = File::open(spool)?.take(bytes);
    let mut block = vec![0; 1 << 20];
    loop {
        let read = file.read(&mut block)?;
        if read == 0 {
            break;
        }
        hasher.update(&block[..read]);
        report_progress(read);
    }
    drop(block);
    if *hasher.finalize().as_bytes() != blake3 {
        return Err(malformed("the file does not match its hash".to_owned()));
    }
    if target.exists() {
        std::fs::remove_file(target)?;
    }
    let mut decoder = FrameDecoder::new(BufReader::new(File::open(spool)?.take(bytes)));
    let mut magic = [0; 8];
    decoder.read_exact(&mut magic)?;
    if magic != *MAGIC {
        let detail = "the snapshot has a format version that this release cannot read; install a newer release";
        return Err(io::Error::new(io::ErrorKind::InvalidData, detail));
    }
    let mut builder = database::Builder::create(target, BUILD_CACHE_BYTES, TABLES).map_err(storage_error)?;
    let mut state_hasher = StateHasher::default();
    let mut rows: u64 = 0;
    loop {
        let key = read_field(&mut decoder)?;
        if key.is_empty() {
            break;
        }
        let value = read_field(&mut decoder)?;
        report_progress(key.len() + value.len());
        state_hasher.add(&key, &value);
        builder.push(TABLE, key, value).map_err(storage_error)?;
        rows += 1;
    }
    let mut count = [0; 8];
    decoder.read_exact(&mut count)?;
    if u64::from_be_bytes(count) != rows {
        return Err(malformed(format!("found {rows} records, expected {}", u64::from_be_bytes(count))));
    }
    let database = builder.finish().map_err(storage_error)?;
    if state_hasher.hash() != View::stored_hash(&database.read().map_err(storage_error)?).map_err(storage_error)? {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the snapshot's contents do not match its state hash"));
    }
    check_format(&database)
}

/// Rejects an unsupported format level, at which this node would apply commands differently from its peers.
fn check_format(database: &Database) -> io::Result<()> {
    let view = View::new(database.read().map_err(storage_error)?, Revision(0), Freshness::Local);
    let level = view.meta().map_err(storage_error)?.map_or(0, |meta| meta.format_level);
    if level > FORMAT_LEVEL {
        let detail = format!(
            "the snapshot is at format level {level}, but this release supports only {FORMAT_LEVEL}; install a newer \
             release"
        );
        return Err(io::Error::new(io::ErrorKind::InvalidData, detail));
    }
    Ok(())
}

/// Deletes a partial or uninstalled state file on drop, so that a failed install does not use up the space for the next
/// attempt.
pub(crate) struct TempStateFile(pub(crate) PathBuf);

impl Drop for TempStateFile {
    fn drop(&mut self) {
        // The builder writes under this temporary name.
        let mut partial = self.0.clone().into_os_string();
        partial.push(".new");
        drop(std::fs::remove_file(partial));
        drop(std::fs::remove_file(&self.0));
    }
}

#[cfg(test)]
mod tests {
    use state::codec::Row;
    use state::rows::Meta;

    use super::*;

    /// Key of the cluster metadata row.
    const META: &[u8] = &[0x01];

    #[test]
    fn rows_that_do_not_match_the_state_hash_are_rejected() {
        let dir = tempfile::tempdir().expect("a folder");
        let mut encoder = FrameEncoder::new(Vec::new());
        encoder.write_all(MAGIC).expect("into memory");
        for field in [&b"\x14a row that no entry made"[..], b"\x01", b""] {
            write_field(&mut encoder, field).expect("into memory");
        }
        encoder.write_all(&1_u64.to_be_bytes()).expect("into memory");
        let bytes = encoder.finish().expect("into memory");
        let spool = dir.path().join("spool");
        std::fs::write(&spool, &bytes).expect("writes");
        let hash = *blake3::hash(&bytes).as_bytes();
        let built = build_state_file(&spool, u64::MAX, hash, &dir.path().join("state"), &AtomicU64::new(0));
        assert_eq!(built.expect_err("the row is not in the hash").kind(), io::ErrorKind::InvalidData);
    }

    #[test]
    fn newer_format_level_is_rejected() {
        let database = Database::in_memory(&[TABLE]).expect("in memory");
        let check = |format_level| {
            let meta = Meta::new(domain::ClusterId([1; 16]), [1; 32], format_level, 0);
            let write = database.write().expect("begins");
            write.table(TABLE).expect("a table").put(META, &meta.encode()).expect("a row");
            write.commit(database::CommitMode::Visible).expect("commits");
            check_format(&database)
        };
        check(FORMAT_LEVEL).expect("the current level is accepted");
        let refused = check(FORMAT_LEVEL + 1).expect_err("a newer level is rejected");
        assert_eq!(refused.kind(), io::ErrorKind::InvalidData);
    }
}
