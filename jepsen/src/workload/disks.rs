//! Inspects the members' blob stores directly, bypassing the API. See `docs/internals/storage-format.md` for the
//! layout.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tests::history::Name;
use tokio::time::Instant;

use crate::observations::{Completion, Observations};

/// How long a member may take to refetch a blob that a read found missing.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Waits for every store to have the blobs of all live images and none of the collected blobs, and records the result.
/// `stores` is in member order.
pub(crate) async fn inspect_disks(stores: &[PathBuf], observations: &mut Observations) {
    let until = Instant::now() + REPAIR_TIMEOUT;
    while !inspect_once(stores, observations) && Instant::now() < until {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Inspects the stores once. Returns true if no blob is missing or left over.
fn inspect_once(stores: &[PathBuf], observations: &mut Observations) -> bool {
    let sharers = |store: &PathBuf| stores.iter().filter(|other| *other == store).count();
    let disks: Vec<BTreeMap<Name, u64>> = stores.iter().map(|store| list_blobs(store, sharers(store))).collect();
    let live =
        observations.pushes.iter().filter(|push| push.put.completion == Completion::Done && push.deletion.is_none());
    let (mut on_disk, mut not_on_disk) = (0, Vec::new());
    for blob in live.flat_map(|push| &push.blobs).collect::<BTreeSet<_>>() {
        let sizes: Vec<Option<&u64>> = disks.iter().map(|disk| disk.get(blob)).collect();
        let longest = sizes.iter().flatten().max().copied();
        for (member_index, size) in sizes.into_iter().enumerate() {
            if size.is_some() && size == longest {
                on_disk += 1;
            } else {
                not_on_disk.push((member_index, blob.clone()));
            }
        }
    }
    let collected = observations.unreferenced.iter().filter(|blob| blob.gone.is_some()).map(|blob| &blob.digest);
    let left = collected.flat_map(|blob| {
        let holds = |(member_index, disk): (usize, &BTreeMap<Name, u64>)| {
            disk.contains_key(blob).then(|| (member_index, blob.clone()))
        };
        disks.iter().enumerate().filter_map(holds).collect::<Vec<_>>()
    });
    observations.left_on_disk = left.collect();
    (observations.on_disk, observations.not_on_disk) = (on_disk, not_on_disk);
    observations.not_on_disk.is_empty() && observations.left_on_disk.is_empty()
}

/// The digests and sizes in a store that `sharers` members use. All of them but the first have a directory with their
/// member id. Only the highest ids are in use, and the others belong to members that have left.
fn list_blobs(store: &Path, sharers: usize) -> BTreeMap<Name, u64> {
    let mut blobs = BTreeMap::<Name, u64>::new();
    let mut parts: Vec<PathBuf> =
        fs::read_dir(store.join("shared")).into_iter().flatten().flatten().map(|part| part.path()).collect();
    parts.sort_by_key(|part| -> Option<u32> { part.file_name()?.to_str()?.parse().ok() });
    let in_use = parts.into_iter().rev().take(sharers - 1).chain([store.to_path_buf()]);
    let folders = in_use.map(|part| fs::read_dir(part.join("data/sha256")));
    for folder in folders.flatten().flatten().flatten() {
        for file in fs::read_dir(folder.path()).into_iter().flatten().flatten() {
            let name = file.file_name().to_string_lossy().into_owned();
            // A `.groups` file holds the chunk hashes of a large blob.
            if let Some((hex, _)) = name.split_once('-').filter(|_| !name.ends_with(".groups")) {
                let len = file.metadata().map_or(0, |metadata| metadata.len());
                // A crash while a blob is uploaded again can leave a shorter orphan beside the replica.
                let longest = blobs.entry(Name::from(format!("sha256:{hex}"))).or_default();
                *longest = len.max(*longest);
            }
        }
    }
    blobs
}

#[cfg(test)]
mod test {
    use std::fs;

    use super::{inspect_once, list_blobs};
    use crate::observations::{Attempt, Completion, Observations, Push, UnreferencedBlob};

    #[test]
    fn detects_missing_truncated_and_leftover_blobs() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let stores = ["paris", "tokyo"].map(|member| folder.path().join(member));
        let write_blob = |member: usize, hex: &str, bytes: &str| {
            let folder = stores[member].join("data/sha256").join(&hex[..3]);
            fs::create_dir_all(&folder).expect("the directory is writable");
            fs::write(folder.join(format!("{hex}-c0")), bytes).expect("the directory is writable");
        };
        for member in 0..2 {
            write_blob(member, "abcd", "same");
            write_blob(member, "abce", if member == 0 { "longer" } else { "long" });
        }
        write_blob(0, "abcf", "alone");
        let put = Attempt { begin: 0, end: 1, member_index: 0, completion: Completion::Done };
        let push = Push {
            client: 0,
            repository: "pushes/0".into(),
            tag: "t".into(),
            digest: "sha256:aa".into(),
            blobs: ["abcd", "abce", "abcf"].map(|hex| format!("sha256:{hex}").into()).to_vec(),
            begin: 0,
            put,
            revision: None,
            forgotten: Vec::new(),
            deletion: None,
        };
        let unreferenced = |hex: &str, gone| UnreferencedBlob { digest: format!("sha256:{hex}").into(), at: 0, gone };
        let unreferenced = vec![unreferenced("abcf", Some(1)), unreferenced("abce", None)];
        let mut observations = Observations { pushes: vec![push], unreferenced, ..Observations::default() };
        assert!(!inspect_once(&stores, &mut observations), "tokyo lacks two blobs");
        assert_eq!(observations.not_on_disk, [(1, "sha256:abce".into()), (1, "sha256:abcf".into())]);
        assert_eq!(observations.on_disk, 4);
        assert_eq!(observations.left_on_disk, [(0, "sha256:abcf".into())], "a collected blob is still on disk");
    }

    #[test]
    fn truncated_orphan_does_not_hide_the_replica() {
        let store = tempfile::tempdir().expect("a temporary directory");
        let folder = store.path().join("data/sha256/abc");
        fs::create_dir_all(&folder).expect("the directory is writable");
        // One of the two orders lists the orphan last.
        for contents in [["whole", ""], ["", "whole"]] {
            for (name, content) in ["abcd-c0", "abcd-c1"].into_iter().zip(contents) {
                fs::write(folder.join(name), content).expect("the directory is writable");
            }
            assert_eq!(Vec::from_iter(list_blobs(store.path(), 1).into_values()), [5]);
        }
    }

    #[test]
    fn shared_bucket_has_the_blobs_of_its_current_members() {
        let bucket = tempfile::tempdir().expect("a temporary directory");
        for (part, hex) in [(".", "aaaa"), ("shared/2", "bbbb"), ("shared/9", "cccc"), ("shared/10", "dddd")] {
            let folder = bucket.path().join(part).join("data/sha256").join(&hex[..3]);
            fs::create_dir_all(&folder).expect("the directory is writable");
            fs::write(folder.join(format!("{hex}-c0")), "").expect("the directory is writable");
        }
        let digests: Vec<String> = list_blobs(bucket.path(), 3).keys().map(ToString::to_string).collect();
        assert_eq!(digests, ["sha256:aaaa", "sha256:cccc", "sha256:dddd"]);
    }
}
