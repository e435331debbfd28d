//! The exported images and settings of each release that has exports.

use std::path::Path;

use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::operator::Operator;
use tests::wait;

use crate::release::{self, Exchange, FIFTH, FOURTH, NEWEST, SIXTH, StoredData, THIRD};

/// The exit code of `apply --check` for a cluster that differs from the file.
const EXIT_DRIFT: i32 = 5;

/// Asserts that the exported settings describe the release's data, and that applying them undoes changes.
pub(crate) fn assert_settings_apply(commit: &str, cluster: &Cluster, unpacked: &Path) {
    let exports = release::unpack_exports(commit);
    let apply = format!("apply -f {} --prune", exports.path().join("settings.toml").display());
    let check = format!("{apply} --check");
    for (command, code) in [
        (check.as_str(), 0),
        ("policy set team/child --quota 2MB", 0),
        ("role remove @readers", 0),
        (&check, EXIT_DRIFT),
        (&apply, 0),
        (&check, 0),
    ] {
        let output = release::cli(cluster, unpacked, command);
        assert_eq!(output.status.code(), Some(code), "{command}: {output:?}");
    }
}

/// True for the successful reads of what an export holds: not the mounted blob of `other`, nor the blocked image.
fn is_exported(read: &&Exchange) -> bool {
    let is_omitted = ["/v2/_catalog", "/v2/other/", "/v2/poisoned/"].iter().any(|start| read.path.starts_with(start));
    read.status == 200 && read.path.starts_with("/v2/") && !is_omitted
}

async fn exports_are_imported(commit: &str) {
    let exports = release::unpack_exports(commit);
    let settings = vec![("import.directories", format!("[\"{}\"]", exports.path().display()))];
    let cluster = Cluster::start(1, Options { settings, ..Options::default() }).await;
    let operator = Operator(cluster.regions[0].endpoint());
    for name in ["full", "incremental"] {
        operator.run(&format!("import start {name} --from {}/{name}.tar --wait", exports.path().display())).await;
        operator.run(&format!("import finish {name}")).await;
    }
    let registry = cluster.at(0);
    let stored = StoredData::of(commit);
    let reads: Vec<_> = stored.reads.iter().filter(is_exported).collect();
    assert!(reads.len() > 20);
    for read in reads {
        wait::until("the imported data", WAIT_TIMEOUT, || read.replay(&registry)).await;
    }
    // Only the incremental export has this repository.
    assert_eq!(registry.tags("later").await.expect("a list"), ["stable"]);
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn exports_of_36cb10a3_are_imported() {
    exports_are_imported(THIRD).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn exports_of_8b98c12d_are_imported() {
    exports_are_imported(FOURTH).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn exports_of_988fad1d_are_imported() {
    exports_are_imported(FIFTH).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn exports_of_8f3784d4_are_imported() {
    exports_are_imported(SIXTH).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn exports_of_853f3a62_are_imported() {
    exports_are_imported(NEWEST).await;
}
