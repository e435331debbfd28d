//! The inventory matches the disk, whatever happens to its cache.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use blobs::handle::CommittedBlob;
use domain::{Digest, ReplicaId};

use crate::common::{MIB, TestStore, content, sha512};

type Rows = Vec<(Digest, ReplicaId, u64)>;

async fn list_all(store: &TestStore, page: usize) -> Rows {
    let mut rows = Rows::new();
    loop {
        let last = rows.last().map(|(digest, copy, _)| (*digest, *copy));
        let more = store.handle.inventory(last, page).await.unwrap();
        assert!(more.len() <= page);
        if more.is_empty() {
            return rows;
        }
        rows.extend(more);
    }
}

async fn until_cached(store: &TestStore) {
    let cached = async {
        while !store.handle.inventory_is_cached() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), cached).await.expect("the inventory is reconciled");
}

fn row(committed: &CommittedBlob) -> (Digest, ReplicaId, u64) {
    (committed.digest, committed.copy, committed.size)
}

async fn fill(store: &TestStore) -> Rows {
    let mut rows = BTreeSet::new();
    for seed in 0..12 {
        let (committed, _pin) = store.push(&content(if seed == 0 { MIB + 1 } else { 100 }, seed)).await;
        rows.insert(row(&committed));
    }
    // Add a second replica of one blob, and a SHA-512 blob.
    let (committed, _pin) = store.push(&content(100, 1)).await;
    rows.insert(row(&committed));
    let bytes = content(50, 50);
    let session = store.create().await;
    store.append(session, &bytes).await.unwrap();
    let (committed, _pin) = store.handle.complete(session, sha512(&bytes)).await.unwrap();
    store.handle.finish_upload(session).await;
    rows.insert(row(&committed));
    rows.into_iter().collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_are_complete_and_ordered_with_and_without_cache() {
    let store = TestStore::new().await;
    let mut rows = fill(&store).await;
    for cached in [false, true] {
        if cached {
            until_cached(&store).await;
        }
        for page in [1, 3, 1000] {
            assert_eq!(list_all(&store, page).await, rows, "pages of {page}, cached {cached}");
        }
        let (digest, copy, _) = rows.remove(rows.len() / 2);
        assert!(store.handle.delete_replica(digest, copy).await.unwrap());
        assert_eq!(list_all(&store, 5).await, rows);
    }
    // Add and remove a replica while the cache is in use.
    let (committed, pin) = store.push(&content(10, 777)).await;
    assert!(list_all(&store, 100).await.contains(&row(&committed)));
    drop(pin);
    store.handle.quarantine(committed.digest, committed.copy).await.unwrap();
    assert_eq!(list_all(&store, 100).await, rows);
    assert_eq!(store.handle.rescan().await.unwrap(), 0, "the cache needs no corrections");
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_or_corrupt_cache_is_rebuilt() {
    type Damage = fn(&Path);
    let damages: [Damage; 5] = [
        |_| {},
        |index| fs::remove_dir_all(index).unwrap(),
        |index| fs::remove_file(index.join("CLEAN")).unwrap(),
        |index| fs::write(index.join("tree/db"), content(50_000, 1)).unwrap(),
        |index| {
            fs::remove_dir_all(index).unwrap();
            fs::write(index, b"a file where the directory was").unwrap();
        },
    ];
    let mut store = TestStore::new().await;
    let mut rows = fill(&store).await;
    let bytes = content(3 * MIB, 123);
    let (large, pin) = store.push(&bytes).await;
    drop(pin);
    rows.push(row(&large));
    rows.sort_unstable();
    for (permit, damage) in damages.into_iter().enumerate() {
        until_cached(&store).await;
        store = store.reopen_after(|directory| damage(&directory.join("index"))).await;
        assert!(store.read_all(&large).await.unwrap() == bytes, "reads never wait for the cache");
        assert_eq!(list_all(&store, 4).await, rows, "listing after corruption {permit}");
        let (digest, copy, size) = rows[0];
        assert!(store.handle.probe(digest, copy, size).await.unwrap());
    }
    // The last case makes the cache unusable, so the inventory keeps listing directories.
    let (committed, _pin) = store.push(b"one more").await;
    assert!(list_all(&store, 4).await.contains(&row(&committed)));
    store.handle.rescan().await.unwrap();
    assert!(!store.handle.inventory_is_cached());
    // An unmounted disk gives an error, not an empty inventory.
    fs::rename(store.root(), store.directory.path().join("unmounted")).unwrap();
    assert!(store.handle.inventory(None, 4).await.is_err());
    assert!(store.handle.rescan().await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn offline_changes_are_found_at_startup() {
    let store = TestStore::new().await;
    let mut rows = fill(&store).await;
    until_cached(&store).await;
    let (committed, pin) = store.push(&content(2 * MIB, 9)).await;
    drop(pin);
    let (blob, hashes) = (store.blob_path(&committed), store.chunk_hashes_path(&committed));
    let (gone, _, _) = rows.remove(3);
    let lost = store.root().join("data/sha256").join(&gone.hex()[..3]);
    let store = store
        .reopen_after(|_| {
            fs::remove_file(&blob).unwrap();
            fs::remove_dir_all(&lost).unwrap();
        })
        .await;
    assert_eq!(list_all(&store, 100).await, rows);
    until_cached(&store).await;
    assert_eq!(list_all(&store, 100).await, rows);
    assert!(!hashes.exists(), "orphaned chunk hashes are deleted");
}

#[tokio::test(flavor = "multi_thread")]
async fn rescan_corrects_external_changes() {
    let store = TestStore::new().await;
    let rows = fill(&store).await;
    until_cached(&store).await;
    let (committed, _pin) = store.push(b"short-lived").await;
    fs::remove_file(store.blob_path(&committed)).unwrap();
    assert_eq!(store.handle.rescan().await.unwrap(), 1);
    assert_eq!(list_all(&store, 100).await, rows);
}
