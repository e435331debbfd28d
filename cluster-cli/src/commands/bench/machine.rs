//! Measures this machine's single-threaded hash throughput and synced disk write throughput, for comparison with a
//! registry.

use std::fs::File;
use std::io::Write;
use std::path::Path;

use ring::digest::{SHA256, digest};
use tokio::time::Instant;

use super::report::MachineThroughput;
use crate::Failure;

const CHUNK_BYTES: usize = 1024 * 1024;
const HASHED_CHUNKS: usize = 256;
const FILE_COUNT: usize = 8;
const CHUNKS_PER_FILE: usize = 64;

/// Blocks the thread for a second or two.
pub(crate) fn measure(directory: &Path) -> Result<MachineThroughput, Failure> {
    let mut chunk = vec![0u8; CHUNK_BYTES];
    blake3::Hasher::new().finalize_xof().fill(&mut chunk);
    let sha256 = measure_hash_rate(|| digest(&SHA256, &chunk));
    let blake3 = measure_hash_rate(|| blake3::hash(&chunk));
    let write_and_fsync = measure_write_rate(directory, &chunk).map_err(|error| {
        Failure::io(
            "measure disk throughput in",
            directory,
            &error,
            "pass a writable directory with --directory, or add --no-machine",
        )
    })?;
    Ok(MachineThroughput { sha256, blake3, write_and_fsync })
}

fn measure_hash_rate<T>(hash: impl Fn() -> T) -> f64 {
    let started = Instant::now();
    for _ in 0..HASHED_CHUNKS {
        std::hint::black_box(hash());
    }
    (HASHED_CHUNKS * CHUNK_BYTES) as f64 / started.elapsed().as_secs_f64()
}

/// Writes 64 MiB files, syncing each before the next. Like pushed blobs, the files are kept until all are written:
/// replacing one file would reuse its pages in memory and overstate the throughput.
fn measure_write_rate(directory: &Path, chunk: &[u8]) -> std::io::Result<f64> {
    let path = |file: usize| directory.join(format!(".longshore-bench-{}-{file}", std::process::id()));
    let started = Instant::now();
    let written = (0..FILE_COUNT).try_for_each(|number| {
        let mut file = File::create(path(number))?;
        for _ in 0..CHUNKS_PER_FILE {
            file.write_all(chunk)?;
        }
        file.sync_all()
    });
    let elapsed = started.elapsed().as_secs_f64();
    let removed = (0..FILE_COUNT).map(path).filter(|path| path.exists()).try_for_each(std::fs::remove_file);
    written.and(removed)?;
    Ok((FILE_COUNT * CHUNKS_PER_FILE * CHUNK_BYTES) as f64 / elapsed)
}
