//! Recomputes the digest and chunk hashes of a file.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use domain::{Algorithm, Digest};
use runtime::threads::heartbeat;

use crate::disk::Source;
use crate::hash::ChunkHasher;
use crate::store::Store;

/// Bytes hashed per permit. Releasing the permit between steps keeps a large file from blocking small ones.
const STEP_BYTES: u64 = 32 * 1024 * 1024;
const READ_BYTES: usize = 512 * 1024;

/// Hashes the first `size` bytes of a replica or staged file, sharing the CPU fairly with other callers.
pub(crate) async fn rehash(
    store: &Arc<Store>,
    file: &Arc<dyn Source>,
    size: u64,
    algorithm: Algorithm,
) -> io::Result<(Digest, ChunkHasher)> {
    let (mut digest, mut chunks) = (algorithm.hasher(), ChunkHasher::default());
    while chunks.size() < size {
        let permit = Arc::clone(&store.rehash_permits).acquire_owned().await.map_err(io::Error::other)?;
        let file = Arc::clone(file);
        let step = store.run_io(move |_| {
            let _permit = permit;
            read_pieces(&*file, chunks.size()..size.min(chunks.size() + STEP_BYTES), |bytes| {
                digest.update(bytes);
                chunks.update(bytes);
            })?;
            Ok((digest, chunks))
        });
        (digest, chunks) = step.await?;
    }
    Ok((algorithm.finish(digest), chunks))
}

/// Passes a range to `consume` in small pieces. Blocks.
pub(crate) fn read_pieces(file: &dyn Source, range: Range<u64>, mut consume: impl FnMut(&[u8])) -> io::Result<()> {
    let mut buffer = vec![0; if range.is_empty() { 0 } else { READ_BYTES }];
    for offset in range.clone().step_by(READ_BYTES) {
        let piece = &mut buffer[..usize::try_from(range.end - offset).unwrap_or(READ_BYTES).min(READ_BYTES)];
        file.read_exact_at(piece, offset)?;
        consume(piece);
        heartbeat();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::format::format;
    use crate::store::Config;

    #[tokio::test]
    async fn small_file_does_not_wait_for_large_file() {
        let directory = tempfile::tempdir().unwrap();
        let cluster = domain::ClusterId([7; 16]);
        let config = Config::new(directory.path().join("blobs"), cluster, directory.path().join("index"));
        format(&config.root, cluster, false).unwrap();
        let store = Store::open(&config, runtime::Tasks::new(), runtime::ThreadPool::new("test", 4)).unwrap();
        let store = Arc::new(store);
        store.rehash_permits.forget_permits(store.rehash_permits.available_permits() - 1);
        let file_of_size = |bytes| -> Arc<dyn Source> {
            let file = tempfile::tempfile().unwrap();
            file.set_len(bytes).unwrap();
            Arc::new(file)
        };
        let (large, small) = (file_of_size(8 * STEP_BYTES), file_of_size(5));
        // `biased` gives the large file the permit first.
        tokio::select! {
            biased;
            _ = rehash(&store, &large, 8 * STEP_BYTES, Algorithm::Sha512) => {
                panic!("the small file waited for the large one")
            }
            hashed = rehash(&store, &small, 5, Algorithm::Sha512) => assert_eq!(hashed.unwrap().1.size(), 5),
        }
    }
}
