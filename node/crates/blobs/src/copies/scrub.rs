//! Reading a copy again from the medium, to find out what its bytes are by now.

use std::sync::Arc;

use domain::Blake3Root;

use crate::disk::Source;
use crate::hash::GroupHasher;
use crate::model::{ReadError, Stored};
use crate::store::Store;

/// Read in one turn. Unit: bytes.
const STEP_BYTES: u64 = 4 * 1024 * 1024;
const READ_BYTES: usize = 512 * 1024;

/// See [`crate::Handle::scrub`].
pub(crate) async fn scrub<F: Future<Output = ()> + Send>(
    store: &Arc<Store>,
    stored: Stored,
    mut turn: impl FnMut(u64) -> F + Send,
) -> Result<(), ReadError> {
    let Stored { digest, size, root, .. } = stored;
    let opened = store.work(move |store| {
        let (file, length) = store.backend.open(&stored)?;
        // What memory has says nothing of the disk.
        file.forget(&(0..length));
        Ok::<_, ReadError>((file, length))
    });
    let (file, length) = opened.await??;
    let file: Arc<dyn Source> = file.into();
    let damaged = || ReadError::Damaged { detail: format!("`{digest}` has other bytes or another root") };
    if length != size {
        return Err(damaged());
    }
    // What a bucket gives may have been damaged on its way.
    for _ in 0..2 {
        if root_of(store, &file, size, &mut turn).await? == root {
            return Ok(());
        }
    }
    Err(damaged())
}

async fn root_of<F: Future<Output = ()> + Send>(
    store: &Arc<Store>,
    file: &Arc<dyn Source>,
    size: u64,
    turn: &mut (impl FnMut(u64) -> F + Send),
) -> Result<Blake3Root, ReadError> {
    let mut hasher = GroupHasher::new();
    while hasher.size() < size {
        let end = size.min(hasher.size() + STEP_BYTES);
        turn(end - hasher.size()).await;
        let file = Arc::clone(file);
        let gate = Arc::clone(&store.rehash_gate).acquire_owned().await.map_err(std::io::Error::other)?;
        let step = store.blocking(move |_| {
            let _turn = gate;
            let (start, mut buffer) = (hasher.size(), vec![0; READ_BYTES]);
            while hasher.size() < end {
                let want = usize::try_from(end - hasher.size()).unwrap_or(READ_BYTES).min(READ_BYTES);
                file.read_exact_at(&mut buffer[..want], hasher.size())?;
                hasher.update(&buffer[..want]);
                runtime::threads::beat();
            }
            // Nor shall it push out of memory what clients ask for.
            file.forget(&(start..end));
            Ok(hasher)
        });
        hasher = step.await?;
    }
    Ok(hasher.finish().0)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use domain::{ClusterId, CopyId, Digest};

    use super::*;
    use crate::disk::format::format;
    use crate::store::Config;

    #[tokio::test]
    async fn what_was_read_wrongly_once_is_not_damaged() {
        let directory = tempfile::tempdir().unwrap();
        let config = Config::new(directory.path().join("blobs"), ClusterId([7; 16]), directory.path().join("index"));
        format(&config.root, config.cluster, false).unwrap();
        let store = Arc::new(Store::open(&config, runtime::Tasks::new(), runtime::Threads::new("test", 2)).unwrap());
        let (digest, copy, root) =
            (Digest::Sha256([1; 32]), CopyId([2; 16]), Blake3Root(*blake3::hash(b"right").as_bytes()));
        store.layout.make_prefix(&digest).unwrap();
        for (second, is_whole) in [("right", true), ("wrong", false)] {
            let (path, mut looks) = (store.layout.blob(&digest, copy), ["wrong", second].into_iter());
            fs::write(&path, "wrong").unwrap();
            let turn = |_| {
                fs::write(&path, looks.next().unwrap()).unwrap();
                std::future::ready(())
            };
            let read = scrub(&store, Stored { digest, copy, size: 5, root, beside: None }, turn).await;
            assert_eq!(read.is_ok(), is_whole, "{read:?}");
        }
    }
}
