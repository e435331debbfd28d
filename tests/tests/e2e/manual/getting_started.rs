//! Executes the commands in docs/getting-started.md against `cluster-cli dev`.

use std::fs;
use std::process::{Command, Stdio};

use test_support::ports::Ports;
use test_support::skip::{Requirement, skip};
use tests::binaries::binaries;
use tests::cluster::WAIT_TIMEOUT;
use tests::environment::isolate;
use tests::slots::Slots;
use tests::wait;

const PAGE: &str = include_str!("../../../../docs/getting-started.md");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn getting_started_works_as_printed() {
    if Command::new("curl").arg("--version").output().is_err() {
        return skip(Requirement::Curl, "getting started: curl is not installed");
    }
    let _slots = Slots::for_dev().await;
    let (directory, ports) = (tempfile::tempdir().expect("a temporary directory"), Ports::reserve(6));
    let programs = binaries().cli.parent().expect("a directory").display();
    let path = format!("{programs}:{}", std::env::var("PATH").unwrap_or_default());
    let shell = |script: &str| {
        let mut shell = Command::new("/bin/sh");
        isolate(&mut shell).args(["-ec", script]).current_dir(directory.path()).stdin(Stdio::null());
        shell.env("PATH", &path).env("no_proxy", "*").env("LONGSHORE_HOME", directory.path().join("home"));
        let mut shell = tokio::process::Command::from(shell);
        shell.kill_on_drop(true);
        shell
    };
    let page =
        PAGE.replace(":5001/", &format!(":{}/", ports.port(0))).replace(":5003/", &format!(":{}/", ports.port(2)));
    let mut blocks = page.split("```").filter_map(|block| block.strip_prefix("sh\n"));

    // The first command uses the programs that are already built, and free ports.
    let first = blocks.next().and_then(|block| block.trim().strip_prefix("cargo run -- "));
    let (arguments, node) = (first.expect("the page starts cluster-cli"), binaries().node.display());
    let options = format!("--node-binary '{node}' --http-port {} --peer-port {}", ports.port(0), ports.port(3));
    let _dev = shell(&format!("exec cluster-cli {arguments} {options} >dev.log 2>&1")).spawn().expect("a shell");
    wait::until("dev to print `ready`", WAIT_TIMEOUT, || async {
        let log = fs::read_to_string(directory.path().join("dev.log")).unwrap_or_default();
        if log.lines().any(|line| line == "ready") { Ok(()) } else { Err(log) }
    })
    .await;

    let mut printed = String::new();
    for block in blocks {
        let output = tokio::time::timeout(WAIT_TIMEOUT, shell(block).output()).await.expect(block).expect("a shell");
        assert!(output.status.success(), "{block}{}", String::from_utf8_lossy(&output.stderr));
        printed += &String::from_utf8_lossy(&output.stdout);
    }
    assert!(printed.contains(r#""tags":["v1"]"#) && printed.contains("v*"), "{printed}");
}
