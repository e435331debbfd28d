//! Scrubbing: rereads a replica from storage to detect bit rot.

use std::sync::Arc;

use domain::Blake3Root;

use super::rehash::read_pieces;
use crate::disk::Source;
use crate::hash::{ChunkHasher, Mismatches};
use crate::model::{ReadError, ReplicaDescriptor};
use crate::store::Store;

/// Bytes read per call of the throttle.
const STEP_BYTES: u64 = 4 * 1024 * 1024;

/// See [`crate::Handle::scrub`].
pub(crate) async fn scrub<F: Future<Output = ()> + Send>(
    store: &Arc<Store>,
    replica: ReplicaDescriptor,
    mut throttle: impl FnMut(u64) -> F + Send,
) -> Result<(), ReadError> {
    let ReplicaDescriptor { digest, size, root, .. } = replica;
    let opened = store.run(move |store| {
        let (file, length) = store.backend.open(&replica)?;
        // Drop the page cache, so that the read reaches the disk.
        file.drop_cache(&(0..length));
        Ok::<_, ReadError>((file, length))
    });
    let (file, length) = opened.await??;
    let file: Arc<dyn Source> = file.into();
    let corrupt =
        || ReadError::Corrupt { detail: format!("the content of `{digest}` does not match its size or BLAKE3 root") };
    if length != size {
        return Err(corrupt());
    }
    let mut mismatches = Mismatches::default();
    loop {
        let actual = compute_root(store, &file, size, &mut throttle).await?;
        if actual == root {
            return Ok(());
        } else if mismatches.confirms_corruption(actual.0) {
            return Err(corrupt());
        }
    }
}

async fn compute_root<F: Future<Output = ()> + Send>(
    store: &Arc<Store>,
    file: &Arc<dyn Source>,
    size: u64,
    throttle: &mut (impl FnMut(u64) -> F + Send),
) -> Result<Blake3Root, ReadError> {
    let mut hasher = ChunkHasher::default();
    while hasher.size() < size {
        let end = size.min(hasher.size() + STEP_BYTES);
        throttle(end - hasher.size()).await;
        let file = Arc::clone(file);
        let permit = Arc::clone(&store.rehash_permits).acquire_owned().await.map_err(std::io::Error::other)?;
        let step = store.run_io(move |_| {
            let _permit = permit;
            hash_until(&*file, &mut hasher, end)?;
            Ok(hasher)
        });
        hasher = step.await?;
    }
    Ok(hasher.finish().0)
}

fn hash_until(file: &dyn Source, hasher: &mut ChunkHasher, end: u64) -> std::io::Result<()> {
    let range = hasher.size()..end;
    // A bucket bills every request, so it gets one for the whole step.
    if let Some(bytes) = file.fetch(&range)? {
        hasher.update(&bytes);
        return Ok(());
    }
    read_pieces(file, range.clone(), |bytes| hasher.update(bytes))?;
    // Keep scrubbed data from evicting the pages that clients read.
    file.drop_cache(&range);
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::ops::Range;
    use std::sync::atomic::{AtomicU32, Ordering};

    use domain::{ClusterId, Digest, ReplicaId};

    use super::*;
    use crate::disk::format::format;
    use crate::store::Config;

    /// An object of zeros that counts its requests.
    struct CountingSource(AtomicU32);

    impl Source for CountingSource {
        fn read_exact_at(&self, _: &mut [u8], _: u64) -> std::io::Result<()> {
            self.0.fetch_add(1, Ordering::Relaxed);
            Ok(())
        }

        fn fetch(&self, range: &Range<u64>) -> std::io::Result<Option<bytes::Bytes>> {
            self.0.fetch_add(1, Ordering::Relaxed);
            Ok(Some(vec![0; (range.end - range.start) as usize].into()))
        }

        fn drop_cache(&self, _: &Range<u64>) {}
    }

    #[test]
    fn bucket_gets_one_request_per_step() {
        let (remote, mut hasher) = (CountingSource(AtomicU32::new(0)), ChunkHasher::default());
        hash_until(&remote, &mut hasher, STEP_BYTES).unwrap();
        assert_eq!((hasher.size(), remote.0.into_inner()), (4 << 20, 1));
    }

    #[tokio::test]
    async fn only_repeated_or_persistent_bad_reads_are_corruption() {
        let directory = tempfile::tempdir().unwrap();
        let config = Config::new(directory.path().join("blobs"), ClusterId([7; 16]), directory.path().join("index"));
        format(&config.root, config.cluster, false).unwrap();
        let store = Arc::new(Store::open(&config, runtime::Tasks::new(), runtime::ThreadPool::new("test", 2)).unwrap());
        let (digest, copy, root) =
            (Digest::Sha256([1; 32]), ReplicaId([2; 16]), Blake3Root(*blake3::hash(b"right").as_bytes()));
        store.layout.make_prefix(&digest).unwrap();
        let cases = [
            ("wrong right", true),
            ("bad-1 bad-2 bad-3 bad-4 right", true),
            ("wrong wrong", false),
            ("wrong other wrong", false),
            ("bad-1 bad-2 bad-3 bad-4 bad-5", false),
        ];
        for (reads, is_intact) in cases {
            let (path, mut contents) = (store.layout.blob(&digest, copy), reads.split(' '));
            fs::write(&path, "wrong").unwrap();
            let throttle = |_| {
                fs::write(&path, contents.next().unwrap()).unwrap();
                std::future::ready(())
            };
            let read = scrub(&store, ReplicaDescriptor { digest, copy, size: 5, root, section: None }, throttle).await;
            assert_eq!(read.is_ok(), is_intact, "{reads}: {read:?}");
        }
    }
}
