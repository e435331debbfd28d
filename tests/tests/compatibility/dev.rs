//! `cluster-cli dev` on the directory of each release.

use std::fs::{self, File};
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use test_support::ports::Ports;
use tests::binaries::{self, binaries};
use tests::cluster::{NAMES, WAIT_TIMEOUT};
use tests::image::Image;
use tests::registry::Registry;
use tests::slots::Slots;
use tests::wait;

use crate::release::{self, FIFTH, FIRST, FOURTH, NEWEST, SECOND, SIXTH, THIRD, assert_serves};

/// The fourth region is new, so it applies the whole old log.
async fn dev_continues_with_another_region(commit: &str) {
    let _slots = Slots::for_dev().await;
    let (unpacked, ports) = (release::unpack(commit), Ports::reserve(8));
    let (data, log) = (unpacked.path().join("dev"), unpacked.path().join("dev.log"));
    let mut kept: Value =
        serde_json::from_slice(&fs::read(data.join("dev.json")).expect("dev's settings")).expect("JSON");
    (kept["http_port"], kept["peer_port"]) = (ports.port(0).into(), ports.port(4).into());
    fs::write(data.join("dev.json"), kept.to_string()).expect("a writable directory");
    // The recordings omit the nodes' configuration, in which every release wrote keys that this build refuses.
    for region in &NAMES[..3] {
        fs::write(data.join(region).join("node.toml"), "shutdown.lame_duck_ms = 0").expect("a writable directory");
    }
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
#[ignore = "runs by area"]
async fn dev_continues_on_the_directory_of_cc11a46() {
    dev_continues_with_another_region(FIRST).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn dev_continues_on_the_directory_of_6ee22d1() {
    dev_continues_with_another_region(SECOND).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn dev_continues_on_the_directory_of_36cb10a3() {
    dev_continues_with_another_region(THIRD).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn dev_continues_on_the_directory_of_8b98c12d() {
    dev_continues_with_another_region(FOURTH).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn dev_continues_on_the_directory_of_988fad1d() {
    dev_continues_with_another_region(FIFTH).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn dev_continues_on_the_directory_of_8f3784d4() {
    dev_continues_with_another_region(SIXTH).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn dev_continues_on_the_directory_of_853f3a62() {
    dev_continues_with_another_region(NEWEST).await;
}
