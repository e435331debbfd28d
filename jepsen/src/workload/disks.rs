//! Inspects the regions' blob stores directly, bypassing the API. See `docs/internals/storage-format.md` for the
//! layout.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tests::history::Name;
use tokio::time::Instant;

use crate::observations::{Completion, Observations};

/// How long a region may take to refetch a blob that a read found missing.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Waits for every store to have the blobs of all live images and none of the collected blobs, and records the result.
/// `stores` is in region order.
pub(crate) async fn inspect_disks(stores: &[PathBuf], observations: &mut Observations) {
    let until = Instant::now() + REPAIR_TIMEOUT;
    while !inspect_once(stores, observations) && Instant::now() < until {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Inspects the stores once. Returns true if no blob is missing or left over.
fn inspect_once(stores: &[PathBuf], observations: &mut Observations) -> bool {
    let disks: Vec<BTreeMap<Name, u64>> = stores.iter().map(|store| list_blobs(store)).collect();
    let live =
        observations.pushes.iter().filter(|push| push.put.completion == Completion::Done && push.deletion.is_none());
    let (mut on_disk, mut not_on_disk) = (0, Vec::new());
    for blob in live.flat_map(|push| &push.blobs).collect::<BTreeSet<_>>() {
        let sizes: Vec<Option<&u64>> = disks.iter().map(|disk| disk.get(blob)).collect();
        let longest = sizes.iter().flatten().max().copied();
        for (region_index, size) in sizes.into_iter().enumerate() {
            if size.is_some() && size == longest {
                on_disk += 1;
            } else {
                not_on_disk.push((region_index, blob.clone()));
            }
        }
    }
    let collected = observations.unreferenced.iter().filter(|blob| blob.gone.is_some()).map(|blob| &blob.digest);
    let left = collected.flat_map(|blob| {
        let holds = |(region_index, disk): (usize, &BTreeMap<Name, u64>)| {
            disk.contains_key(blob).then(|| (region_index, blob.clone()))
        };
        disks.iter().enumerate().filter_map(holds).collect::<Vec<_>>()
    });
    observations.left_on_disk = left.collect();
    (observations.on_disk, observations.not_on_disk) = (on_disk, not_on_disk);
    observations.not_on_disk.is_empty() && observations.left_on_disk.is_empty()
}

/// The digests and sizes in a store. A shared bucket also has a directory per region id. Only the highest id is in use,
/// and the others belong to regions that have left.
fn list_blobs(store: &Path) -> BTreeMap<Name, u64> {
    let mut blobs = BTreeMap::new();
    let parts = fs::read_dir(store.join("shared")).into_iter().flatten().flatten().map(|part| part.path());
    let number = |part: &PathBuf| part.file_name()?.to_str()?.parse::<u32>().ok();
    let folders = parts
        .max_by_key(number)
        .into_iter()
        .chain([store.to_path_buf()])
        .map(|part| fs::read_dir(part.join("data/sha256")));
    for folder in folders.flatten().flatten().flatten() {
        for file in fs::read_dir(folder.path()).into_iter().flatten().flatten() {
            let name = file.file_name().to_string_lossy().into_owned();
            // A `.groups` file holds the chunk hashes of a large blob.
            if let Some((hex, _)) = name.split_once('-').filter(|_| !name.ends_with(".groups")) {
                let len = file.metadata().map_or(0, |metadata| metadata.len());
                blobs.insert(Name::from(format!("sha256:{hex}")), len);
            }
        }
    }
    blobs
}

#[cfg(test)]
mod test {
    use std::fs;

    use super::inspect_once;
    use crate::observations::{Attempt, Completion, Observations, Push, UnreferencedBlob};

    #[test]
    fn detects_missing_truncated_and_leftover_blobs() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let stores = ["paris", "tokyo"].map(|region| folder.path().join(region));
        let write_blob = |region: usize, hex: &str, bytes: &str| {
            let folder = stores[region].join("data/sha256").join(&hex[..3]);
            fs::create_dir_all(&folder).expect("the directory is writable");
            fs::write(folder.join(format!("{hex}-c0")), bytes).expect("the directory is writable");
        };
        for region in 0..2 {
            write_blob(region, "abcd", "same");
            write_blob(region, "abce", if region == 0 { "longer" } else { "long" });
        }
        write_blob(0, "abcf", "alone");
        let put = Attempt { begin: 0, end: 1, region_index: 0, completion: Completion::Done };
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
}
