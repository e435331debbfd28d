//! Data directories and backups of each release.
//!
//! In each recording, one node was killed early. The other two were killed right after an acknowledged push.

use std::fs::{self, File};
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use test_support::ports::Ports;
use tests::binaries::{self, binaries};
use tests::cluster::{Cluster, HttpTransport, NAMES, Options, WAIT_TIMEOUT};
use tests::environment::isolate;
use tests::image::Image;
use tests::layout::Member;
use tests::registry::Registry;
use tests::slots::Slots;
use tests::wait;

use crate::fields::has_fields;
use crate::interface::{assert_same_interface, cli_json};
use crate::release::{self, FIFTH, FIRST, FOURTH, Interface, SECOND, SIXTH, THIRD, assert_serves};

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
    let (transport, allowed) = if commit == FIRST {
        (HttpTransport::Plain, vec!["peer_tls_disabled"])
    } else {
        (HttpTransport::Https, Vec::new())
    };
    let mut cluster = release::stopped_cluster(commit, Options { transport, allowed, ..Options::default() }).await;
    release::start(&mut cluster).await;
    for index in 0..3 {
        assert_serves(commit, &cluster.at(index)).await;
    }
    let (interface, unpacked) = (Interface::of(commit), release::unpack(commit));
    for (command, old) in &interface.listings {
        let new = cli_json(&cluster, unpacked.path(), command);
        assert!(extends(&new, old), "{command}:\nwas {old}\nis  {new}");
    }
    assert_same_interface(&interface, &cluster, unpacked.path()).await;
    cluster.assert_same_state(WAIT_TIMEOUT).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cluster_of_cc11a46_keeps_its_data_and_interface() {
    opens_and_answers_as_before(FIRST).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in CI"]
async fn cluster_of_6ee22d1_keeps_its_data_and_interface() {
    opens_and_answers_as_before(SECOND).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in CI"]
async fn cluster_of_36cb10a3_keeps_its_data_and_interface() {
    opens_and_answers_as_before(THIRD).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in CI"]
async fn cluster_of_8b98c12d_keeps_its_data_and_interface() {
    opens_and_answers_as_before(FOURTH).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in CI"]
async fn cluster_of_988fad1d_keeps_its_data_and_interface() {
    opens_and_answers_as_before(FIFTH).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in CI"]
async fn cluster_of_8f3784d4_keeps_its_data_and_interface() {
    opens_and_answers_as_before(SIXTH).await;
}

/// The commands whose JSON has an entry for each region.
const REGION_COMMANDS: [&str; 7] =
    ["status", "regions", "lease list", "timing show", "dns show", "image status team/app:v1", "verify"];

async fn region_gains_a_member(commit: &str) {
    let sibling = Member::new("paris", "paris-2").in_zone("b");
    let layout = NAMES[..3].iter().copied().map(Member::plain).chain([sibling]).collect();
    let options = Options { layout, transport: HttpTransport::Https, ..Options::default() };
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
    let mut recorded = Interface::of(commit).fields;
    recorded.retain(|(command, _)| REGION_COMMANDS.contains(&command.as_str()));
    assert_eq!(recorded.len(), REGION_COMMANDS.len());
    for (command, old) in &recorded {
        wait::until(&format!("the fields of `{command}`"), WAIT_TIMEOUT, || async {
            has_fields(&cli_json(&cluster, unpacked.path(), command), old)
        })
        .await;
    }
    let regions = cli_json(&cluster, unpacked.path(), "status")[0]["regions"].take();
    assert_eq!(regions.as_array().map(Vec::len), Some(3), "{regions}");
    assert_eq!(regions[0]["nodes"][1]["member"], sibling.name, "{regions}");
    cluster.assert_same_state(WAIT_TIMEOUT).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in CI"]
async fn region_of_36cb10a3_gains_a_member_and_keeps_its_json() {
    region_gains_a_member(THIRD).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in CI"]
async fn region_of_8b98c12d_gains_a_member_and_keeps_its_json() {
    region_gains_a_member(FOURTH).await;
}

async fn backup_restores(commit: &str) {
    let (unpacked, mut cluster) = (release::unpack(commit), Cluster::uninitialized(1, Options::default()).await);
    let region = &mut cluster.regions[0];
    fs::create_dir(region.data()).expect("a writable directory");
    fs::rename(unpacked.path().join("dev/paris/blobs"), region.data().join("blobs")).expect("a blob store");
    let mut restore = Command::new(&binaries().node);
    isolate(&mut restore).arg("restore").arg(unpacked.path().join("backup")).args(["--region", "paris", "--config"]);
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
async fn backup_of_36cb10a3_restores() {
    backup_restores(THIRD).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_of_8b98c12d_restores() {
    backup_restores(FOURTH).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_of_988fad1d_restores() {
    backup_restores(FIFTH).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in CI"]
async fn backup_of_8f3784d4_restores() {
    backup_restores(SIXTH).await;
}

/// The fourth region is new, so it applies the whole old log.
async fn dev_continues_with_another_region(commit: &str) {
    let _slots = Slots::for_dev().await;
    let (unpacked, ports) = (release::unpack(commit), Ports::reserve(8));
    let (data, log) = (unpacked.path().join("dev"), unpacked.path().join("dev.log"));
    let mut kept: Value =
        serde_json::from_slice(&fs::read(data.join("dev.json")).expect("dev's settings")).expect("JSON");
    (kept["http_port"], kept["peer_port"]) = (ports.port(0).into(), ports.port(4).into());
    fs::write(data.join("dev.json"), kept.to_string()).expect("a writable directory");
    let mut dev = tokio::process::Command::from(binaries::cli())
        .args([
            "dev",
            "--regions",
            "4",
            "--http-port",
            &ports.port(0).to_string(),
            "--peer-port",
            &ports.port(4).to_string(),
        ])
        .arg("--data")
        .arg(&data)
        .arg("--node-binary")
        .arg(release::directory().join("node-with-via"))
        .env("LONGSHORE_HOME", unpacked.path().join("home"))
        .env("TEST_NODE", &binaries().node)
        .env("TEST_PEER_VIA", [1, 2, 3].map(|node| format!("{node}={}", ports.address(3 + node))).join(","))
        .stdin(Stdio::null())
        .stdout(File::create(&log).expect("a writable directory"))
        .kill_on_drop(true)
        .spawn()
        .expect("cluster-cli starts");
    let ready = wait::until("dev to be ready", WAIT_TIMEOUT, || async {
        let printed = fs::read_to_string(&log).unwrap_or_default();
        if printed.lines().any(|line| line == "ready") { Ok(()) } else { Err(printed) }
    });
    tokio::select! {
        () = ready => {}
        status = dev.wait() => panic!("dev ended with {status:?}"),
    }
    let login = release::login(unpacked.path()).map(|login| login + "@").unwrap_or_default();
    assert_eq!(login.is_empty(), commit == FIRST, "only a registry that had a login has one");
    let added = Registry::at(format!("{login}{}", ports.address(3)));
    assert_serves(commit, &added).await;
    added.push_image_with_retries("new", "v1", &Image::new(1, &[100]), WAIT_TIMEOUT).await.expect("a push");
    let pid = dev.id().and_then(|id| Pid::from_raw(id.cast_signed())).expect("dev runs");
    kill_process(pid, Signal::TERM).expect("our own child");
    assert!(tokio::time::timeout(WAIT_TIMEOUT, dev.wait()).await.expect("dev stops").expect("a status").success());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in CI"]
async fn dev_continues_on_the_directory_of_cc11a46() {
    dev_continues_with_another_region(FIRST).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in CI"]
async fn dev_continues_on_the_directory_of_6ee22d1() {
    dev_continues_with_another_region(SECOND).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in CI"]
async fn dev_continues_on_the_directory_of_36cb10a3() {
    dev_continues_with_another_region(THIRD).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dev_continues_on_the_directory_of_8b98c12d() {
    dev_continues_with_another_region(FOURTH).await;
}
