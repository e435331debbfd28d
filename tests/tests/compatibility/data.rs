//! Data directories and backups of each release.
//!
//! In each recording, one node was killed early. The other two were killed right after an acknowledged push.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;
use tests::binaries::binaries;
use tests::cluster::{Cluster, NAMES, Options, WAIT_TIMEOUT};
use tests::environment::isolate;
use tests::layout::Member;
use tests::wait;

use crate::exports::assert_settings_apply;
use crate::fields::has_fields;
use crate::interface::{Interface, assert_same_interface};
use crate::release::{self, FIFTH, FIRST, FOURTH, NEWEST, SECOND, SIXTH, StoredData, THIRD, assert_serves, cli_json};

/// True if `new` equals `old`, apart from added fields. Quota usage is left out: from format level 10 on, it includes
/// manifests.
fn extends(new: &Value, old: &Value) -> bool {
    match (new, old) {
        (Value::Object(new), Value::Object(old)) => old.iter().all(|(name, old)| {
            new.get(name).is_some_and(|new| name == "used" || name == "counting" || extends(new, old))
        }),
        (Value::Array(new), Value::Array(old)) => {
            new.len() == old.len() && new.iter().zip(old).all(|(new, old)| extends(new, old))
        }
        _ => new == old,
    }
}

async fn opens_and_answers_as_before(commit: &str) {
    let mut cluster = release::stopped_cluster(commit, release::options(commit)).await;
    release::start(&mut cluster).await;
    for index in 0..3 {
        assert_serves(commit, &cluster.at(index)).await;
    }
    let stored = StoredData::of(commit);
    let unpacked = release::unpack(commit);
    for (command, old) in &stored.listings {
        let new = cli_json(&cluster, unpacked.path(), command);
        assert!(extends(&new, old), "{command}:\nwas {old}\nis  {new}");
    }
    let registry = cluster.at(0);
    for object in &stored.objects {
        wait::until("the stored object", WAIT_TIMEOUT, || object.replay(&registry)).await;
    }
    for step in &stored.upload {
        assert_eq!(step.replay(&registry).await, Ok(()));
    }
    // The first two releases have no exports.
    if ![FIRST, SECOND].contains(&commit) {
        assert_settings_apply(commit, &cluster, unpacked.path());
    }
    if commit == NEWEST {
        assert_same_interface(&cluster, unpacked.path()).await;
    }
    cluster.assert_same_state(WAIT_TIMEOUT).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_of_cc11a46_keeps_its_data() {
    opens_and_answers_as_before(FIRST).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn cluster_of_6ee22d1_keeps_its_data() {
    opens_and_answers_as_before(SECOND).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn cluster_of_36cb10a3_keeps_its_data() {
    opens_and_answers_as_before(THIRD).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn cluster_of_8b98c12d_keeps_its_data() {
    opens_and_answers_as_before(FOURTH).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn cluster_of_988fad1d_keeps_its_data() {
    opens_and_answers_as_before(FIFTH).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn cluster_of_8f3784d4_keeps_its_data() {
    opens_and_answers_as_before(SIXTH).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in CI"]
async fn cluster_of_853f3a62_keeps_its_data_and_interface() {
    opens_and_answers_as_before(NEWEST).await;
}

/// The commands whose JSON has an entry for each region.
const REGION_COMMANDS: [&str; 7] =
    ["status", "regions", "lease list", "timing show", "dns show", "image status team/app:v1", "verify"];

async fn assert_regions_keep_their_fields(cluster: &Cluster, unpacked: &Path) {
    let mut recorded = Interface::released().fields;
    recorded.retain(|(command, _)| REGION_COMMANDS.contains(&command.as_str()));
    assert_eq!(recorded.len(), REGION_COMMANDS.len());
    for (command, old) in &recorded {
        wait::until(&format!("the fields of `{command}`"), WAIT_TIMEOUT, || async {
            has_fields(&cli_json(cluster, unpacked, command), old)
        })
        .await;
    }
}

async fn region_gains_a_member(commit: &str) {
    let sibling = Member::new("paris", "paris-2").in_zone("b");
    let layout = NAMES[..3].iter().copied().map(Member::plain).chain([sibling]).collect();
    let options = Options { layout, ..release::options(commit) };
    let mut cluster = release::stopped_cluster(commit, options).await;
    release::start(&mut cluster).await;
    cluster.regions[3].login = cluster.regions[0].login.clone();
    cluster.restart(3);
    // `Cluster::join` counts node ids from 1.
    let (first, new) = (&cluster.regions[0], &cluster.regions[3]);
    wait::until("the sibling to join", WAIT_TIMEOUT, || async {
        if !new.status().await?.is_member {
            let token = first.admin().await?.create_join_token(sibling.region).await?;
            new.admin().await?.join_as(&first.peer.to_string(), sibling, None, &token).await?;
        }
        Ok(())
    })
    .await;
    cluster.await_ready().await;
    assert_serves(commit, &cluster.at(3)).await;

    let unpacked = release::unpack(commit);
    if commit == NEWEST {
        assert_regions_keep_their_fields(&cluster, unpacked.path()).await;
    }
    let regions = cli_json(&cluster, unpacked.path(), "status")[0]["regions"].take();
    assert_eq!(regions.as_array().map(Vec::len), Some(3), "{regions}");
    assert_eq!(regions[0]["nodes"][1]["member"], sibling.name, "{regions}");
    cluster.assert_same_state(WAIT_TIMEOUT).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn region_of_36cb10a3_gains_a_member() {
    region_gains_a_member(THIRD).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn region_of_8b98c12d_gains_a_member() {
    region_gains_a_member(FOURTH).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn region_of_853f3a62_gains_a_member_and_keeps_its_json() {
    region_gains_a_member(NEWEST).await;
}

async fn backup_restores(commit: &str) {
    let (unpacked, mut cluster) = (release::unpack(commit), Cluster::uninitialized(1, Options::default()).await);
    let region = &mut cluster.regions[0];
    fs::create_dir(region.data()).expect("a writable directory");
    fs::rename(unpacked.path().join("dev/paris/blobs"), region.data().join("blobs")).expect("a blob store");
    let mut restore = Command::new(&binaries().node);
    isolate(&mut restore).arg("restore");
    if commit == NEWEST {
        // Its schedule wrote the same format, under a name like this one.
        let name = format!("longshore-paris-20270101T000000Z-{}-0-000001.backup", "ab".repeat(16));
        fs::rename(unpacked.path().join("backup"), unpacked.path().join(name)).expect("a backup");
        restore.arg("--from").arg(unpacked.path());
    } else {
        restore.arg(unpacked.path().join("backup"));
    }
    restore.args(["--region", "paris", "--config"]);
    let output = restore.arg(region.data().with_file_name("node.toml")).output().expect("the node runs");
    assert!(output.status.success(), "{output:?}");
    region.login = release::login(unpacked.path());
    region.start();
    assert_serves(commit, &cluster.at(0)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_of_6ee22d1_restores() {
    backup_restores(SECOND).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn backup_of_36cb10a3_restores() {
    backup_restores(THIRD).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn backup_of_8b98c12d_restores() {
    backup_restores(FOURTH).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn backup_of_988fad1d_restores() {
    backup_restores(FIFTH).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn backup_of_8f3784d4_restores() {
    backup_restores(SIXTH).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_of_853f3a62_restores() {
    backup_restores(NEWEST).await;
}
