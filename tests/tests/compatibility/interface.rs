//! The names of the newest release that scripts, dashboards and configuration files rely on.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use http::Method;
use serde::Deserialize;
use tests::binaries::{self, binaries, repository};
use tests::client::{Client, HttpRequest};
use tests::cluster::{Cluster, WAIT_TIMEOUT};
use tests::environment::isolate;
use tests::wait;

use crate::fields::{has_fields, none_missing};
use crate::release::{Exchange, NEWEST, cli_json, read_json};

/// The contents of `interface.json`.
#[derive(Deserialize)]
pub(crate) struct Interface {
    /// Each command that `--help` shows, alone and with each of its flags.
    usage: BTreeSet<String>,
    /// `section.key = value`, without deprecated keys.
    config: Vec<String>,
    /// `FILE SCOPE: STATEMENT`.
    grpc: Vec<String>,
    /// Requests to the management API, in order.
    api: Vec<Exchange>,
    /// Commands, and `PATH TYPE` of each field that they print with `--json`.
    pub(crate) fields: Vec<(String, Vec<String>)>,
    /// Requests to the other routes, in order.
    routes: Vec<Exchange>,
    /// `NAME TYPE`.
    metrics: Vec<String>,
}

impl Interface {
    pub(crate) fn released() -> Interface {
        let interface: Interface = read_json(NEWEST, "interface.json");
        assert!(interface.usage.len() > 100 && interface.config.len() > 100 && interface.grpc.len() > 100);
        interface
    }
}

fn node() -> Command {
    let mut command = Command::new(&binaries().node);
    isolate(&mut command);
    command
}

/// Runs no command. A flag may take the first `--help` as its value, or complain that it has none.
fn help(line: &str) -> Output {
    let mut words = line.split(' ');
    let mut command = if words.next() == Some("cluster-cli") { binaries::cli() } else { node() };
    command.args(words).args(["--help", "--help"]).output().expect("the program runs")
}

#[test]
fn released_commands_and_flags_are_accepted() {
    let mut listed = BTreeSet::new();
    // A command sorts before its flags. Only a flag that its help does not list needs its own run.
    let mut is_accepted = |line: &str| {
        if listed.contains(line) {
            return true;
        }
        let output = help(line);
        let (text, error) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        let options = text.split("Examples:").next().unwrap().lines();
        let flags = options.filter_map(|option| option.strip_prefix("      --")?.split(' ').next());
        listed.extend(flags.map(|flag| format!("{line} --{flag}")));
        output.status.success() || error.contains("a value is required") || error.contains("invalid value '--help'")
    };
    assert!(!is_accepted("cluster-cli status --no-such-flag") && !is_accepted("longshore-node no-such-command"));
    let refused: Vec<_> = Interface::released().usage.into_iter().filter(|line| !is_accepted(line)).collect();
    assert!(refused.is_empty(), "{refused:#?}");
}

fn check_config(lines: &[&str]) -> Output {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let file = directory.path().join("node.toml");
    fs::write(&file, lines.join("\n")).expect("a writable directory");
    let mut check = node();
    // An empty search path keeps the example of `peer.seal_key_command` from running.
    check.env("LONGSHORE_STORAGE_DATA", directory.path().join("data")).env("PATH", directory.path());
    check.args(["config", "check", "--config"]).arg(file).output().expect("the node runs")
}

#[test]
fn released_config_keys_are_accepted() {
    let config = Interface::released().config;
    let (examples, defaults): (Vec<_>, Vec<_>) =
        config.iter().map(String::as_str).partition(|line| line.contains("# an example"));
    let output = check_config(&defaults);
    assert!(output.status.success(), "{output:?}");
    // Examples name files and hosts that do not exist. A value of the wrong type shows that the key is still read.
    for (key, _) in examples.iter().map(|line| line.split_once(" = ").unwrap()) {
        let error = String::from_utf8(check_config(&[&format!("{key} = [[]]")]).stderr).unwrap();
        assert!(error.contains(key) && error.contains("is not accepted here"), "{key}: {error}");
    }
}

/// Fields between nodes that two nodes of the release never use. Their numbers are reserved.
const RETIRED_GRPC_NAMES: [&str; 6] = [
    "blobs.proto RelayChain: repeated uint64 nodes = 1;",
    "blobs.proto StageKind: STAGE_KIND_BACKGROUND = 2;",
    "blobs.proto StageKind: STAGE_KIND_PROBE = 1;",
    "blobs.proto StageRequest: RelayChain relay = 3;",
    "raft.proto PingReply: uint64 unreachable_leader = 20;",
    "sessions.proto SessionReply: Empty wanted = 5;",
];

#[test]
fn released_grpc_names_and_field_numbers_are_kept() {
    let mut current = Vec::new();
    for file in fs::read_dir(repository().join("proto/proto")).unwrap().map(Result::unwrap) {
        let (text, mut scope) = (fs::read_to_string(file.path()).unwrap(), "");
        for line in text.lines() {
            if let ["message" | "enum" | "service", name, ..] = line.split(' ').collect::<Vec<_>>()[..] {
                scope = name;
            }
            current.push(format!("{} {scope}: {}", file.file_name().display(), line.trim()));
        }
    }
    let mut missing = Interface::released().grpc;
    missing
        .retain(|old| !RETIRED_GRPC_NAMES.contains(&old.as_str()) && !current.iter().any(|line| line.starts_with(old)));
    assert!(missing.is_empty(), "{missing:#?}");
}

/// Fields that the release filled only because it had no default trash: a period of 0, and a warning about it.
const WITHOUT_DEFAULT_TRASH: [&str; 2] =
    ["GET /api/v1/policies/_ .trash_ms number", "DELETE /api/v1/policies/api .warnings[] string"];

/// Checks the JSON fields, routes and metrics of a cluster on the release's data. This changes the data.
pub(crate) async fn assert_same_interface(cluster: &Cluster, unpacked: &Path) {
    let mut interface = Interface::released();
    let registry = cluster.at(0);
    assert_eq!(cli_json(cluster, unpacked, "policy show unconfigured")[0]["trash_ms"], 7 * 86_400_000);
    for exchange in &mut interface.api {
        let Exchange { method, path, fields, .. } = exchange;
        fields.retain(|field| !WITHOUT_DEFAULT_TRASH.contains(&format!("{method} {path} {field}").as_str()));
    }
    // The only use of the blocked image was a read of its blobs, which is refused now.
    for (_, fields) in interface.fields.iter_mut().filter(|(command, _)| command.starts_with("block remove ")) {
        fields.retain(|field| !field.starts_with("[].stored[].used[]."));
    }
    // Some fields and metrics appear only once the nodes have measured something.
    for exchange in &interface.api {
        wait::until("the API's response", WAIT_TIMEOUT, || exchange.replay(&registry)).await;
    }
    for (command, old) in &interface.fields {
        // The changelog has the upgrade step for these.
        let needs_consent = ["scan exception create ", "site remove "].iter().any(|start| command.starts_with(start));
        let command =
            &if needs_consent && !command.ends_with("--yes") { format!("{command} --yes") } else { command.clone() };
        wait::until(&format!("the fields of `{command}`"), WAIT_TIMEOUT, || async {
            has_fields(&cli_json(cluster, unpacked, command), old)
        })
        .await;
    }
    for route in &interface.routes {
        assert_eq!(route.replay(&registry).await, Ok(()));
    }
    if test_support::skip::skip_if_portable("a release's metrics include some that are read from /proc") {
        return;
    }
    let operator = Client::new(cluster.regions[0].operator.to_string());
    wait::until("the metrics", WAIT_TIMEOUT, || async {
        let metrics = operator.send(HttpRequest::new(Method::GET, "/metrics")).await.expect("a response").text();
        none_missing(&interface.metrics, |metric| metrics.contains(&format!("# TYPE {metric}\n")))
    })
    .await;
}
