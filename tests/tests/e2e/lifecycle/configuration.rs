//! Validation and reload of the node's config file.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};

use tests::cluster::{Cluster, Options};
use tests::config::quoted;
use tests::environment::node_command;
use tests::{binaries, logs};

use crate::storage::bucket::config_path;

/// The exit code, and standard output followed by standard error.
fn run(command: &mut Command) -> (Option<i32>, String) {
    let output = command.stdin(Stdio::null()).output().expect("the program runs");
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

fn write(file: &Path, text: &str) {
    fs::write(file, text).expect("the test directory is writable");
}

#[test]
fn check_fails_for_every_unusable_file() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let check = |key: &str, file: &str| {
        write(&directory.path().join("node.toml"), &format!("\u{feff}storage.data = 'data'\r\n{key} = '{file}'\r\n"));
        run(node_command().current_dir(directory.path()).args(["config", "check"]))
    };
    write(&directory.path().join("junk"), "junk");
    write(&directory.path().join("seal"), &"1".repeat(64));
    assert_eq!(check("peer.seal_key_file", "seal").0, Some(0));
    assert_eq!(check("peer.socket", "junk").0, Some(64));
    for key in ["peer.seal_key_file", "http.issuer_ca_file", "dns.countries"] {
        for file in ["missing", "junk"] {
            let (code, output) = check(key, file);
            assert!(code == Some(64) && output.contains(key), "{key} = {file}: {output}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn node_survives_a_reload_with_a_huge_value() {
    let cluster = Cluster::start(1, Options { allowed: vec!["config_reload_failed"], ..Options::default() }).await;
    cluster.configure(0, &[("log.level", quoted("x".repeat(70_000)))]);
    let pid = i32::try_from(cluster.regions[0].process().id()).ok().and_then(rustix::process::Pid::from_raw);
    rustix::process::kill_process(pid.expect("a process id"), rustix::process::Signal::HUP).expect("the node runs");
    let entries = logs::await_code(&cluster.regions[0].log(), "config_reload_failed").await;
    assert!(entries[0].to_string().contains("64 KiB"), "{entries:?}");
    cluster.await_ready().await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reload_refuses_an_empty_file_and_keeps_the_settings() {
    let cluster = Cluster::start(1, Options::default()).await;
    let file = config_path(&cluster);
    let text = fs::read_to_string(&file).expect("a config file");
    let reload = |content: &str| {
        write(&file, content);
        run(binaries::cli().args(["node", "reload", "--json", "--node", &cluster.regions[0].endpoint()]))
    };
    for empty in ["", "\u{feff}\r\n", "# Generated\n[http]\n"] {
        let (code, output) = reload(empty);
        assert!(code != Some(0) && output.contains("is empty"), "{empty:?}: {output}");
    }
    let (code, output) = reload(&text);
    assert!(code == Some(0) && output.contains(r#""adopted":[]"#), "{output}");
    cluster.finish().await;
}

#[test]
fn node_with_a_former_key_does_not_start() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let any_port = ([127, 0, 0, 1], 0).into();
    let mut settings = tests::config::base(any_port, any_port, &directory.path().join("data"), "wan");
    settings.set("shutdown.drain_ms_max", "1000");
    let file = directory.path().join("node.toml");
    write(&file, &settings.render());
    let (code, output) = run(node_command().arg("--stop-when-stdin-closes").arg("--config").arg(file));
    assert!(code == Some(64) && output.contains("shutdown.drain_max"), "{code:?}: {output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn node_starts_although_the_default_metrics_port_is_in_use() {
    let mut cluster = Cluster::start(1, Options { allowed: vec!["operator_port_in_use"], ..Options::default() }).await;
    cluster.stop(0).await;
    let file = config_path(&cluster);
    let section = format!("[metrics]\nlisten = {}\n", quoted(cluster.regions[0].operator));
    let text = fs::read_to_string(&file).expect("a config file");
    assert!(text.contains(&section));
    write(&file, &text.replace(&section, ""));
    // If the bind fails, another process already occupies the port.
    let _default_port = TcpListener::bind("127.0.0.1:5100");
    cluster.restart(0);
    cluster.await_ready().await;
    cluster.finish().await;
}
