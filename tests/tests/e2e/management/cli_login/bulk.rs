//! The items of a bulk command share their connections and round trips, with a key and with an account.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use http::{Method, StatusCode};
use serde_json::Value;
use tests::client::HttpRequest;
use tests::image::Manifest;
use tests::proxy::Proxy;

use super::Machine;
use crate::management::management_api::fixture::Fixture;

/// More than fit into one batch.
const ENTRIES: usize = 300;
const REPOSITORIES: usize = 120;
/// A command has some fixed requests, and a busy node leaves parts of a batch to the next. One round trip for each item
/// would be several times as many.
const ROUND_TRIPS_MAX: u64 = 80;
const HASH: &str = "$2y$04$abcdefghijklmnopqrstuuveB/Znz.STtZLfF6DgdZEaGheh0dHTu";

/// A client whose traffic is counted.
struct Remote {
    machine: Machine,
    proxy: Proxy,
    endpoint: String,
    connections_max: u64,
}

async fn proxy_to(target: SocketAddr) -> Proxy {
    let proxy = Proxy::listen().await.expect("a free port");
    proxy.set_target(target.to_string());
    proxy
}

impl Remote {
    async fn with_key(fixture: &Fixture) -> Remote {
        let proxy = proxy_to(fixture.cluster.regions[0].peer).await;
        let endpoint = proxy.address().to_string();
        let token = fixture.cli.run("operator invite ada --role operate").await;
        let machine = Machine::new();
        machine.run(&format!("login {endpoint} {}", token.trim())).await;
        // On a busy machine, the test of an idle connection can time out.
        Remote { machine, proxy, endpoint, connections_max: 3 }
    }

    async fn with_account(fixture: &Fixture) -> Remote {
        let proxy = proxy_to(fixture.cluster.regions[0].http).await;
        let endpoint = format!("http://{}", proxy.address());
        let machine = Machine::new();
        machine.write("stdin", &fixture.cli.run("robot create ops").await);
        fixture.cli.run("role set ops operate").await;
        machine.run(&format!("login {endpoint} --username ops --password-stdin")).await;
        // HTTP/1.1 needs a connection for each of the five listings that `apply` reads together.
        Remote { machine, proxy, endpoint, connections_max: 8 }
    }

    /// Returns the lines of the JSON output.
    async fn run_counted(&self, command: &str) -> Vec<Value> {
        let connections_before = self.proxy.connections();
        let round_trips_before = self.proxy.round_trips();
        let printed = self.machine.run(&format!("{command} --json --endpoint {}", self.endpoint)).await;
        let connections = self.proxy.connections() - connections_before;
        let round_trips = self.proxy.round_trips() - round_trips_before;
        assert!(connections <= self.connections_max, "{command}: {connections} connections");
        assert!(round_trips <= ROUND_TRIPS_MAX, "{command}: {round_trips} round trips");
        printed.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
    }
}

fn entries(number: usize) -> String {
    format!(
        "[[policy]]\nprefix = 'team{number}'\nquota = '1GB'\n\
         [[policy]]\nprefix = 'team{number}/app'\nimmutable_tags = 'v*'\n\
         [[robot]]\nname = 'ci{number}'\n\
         [[grant]]\ngrantee = 'ci{number}'\nprefix = 'team{number}'\npermissions = 'push'\n"
    )
}

async fn check_settings(remote: &Remote) {
    remote.machine.write("settings.toml", &(0..ENTRIES).map(entries).collect::<String>());
    let report = remote.run_counted("apply -f settings.toml --show-secrets").await.remove(0);
    let changes = report["changes"].as_array().expect("a list");
    assert_eq!(changes.iter().filter(|change| change["status"] == "applied").count(), 4 * ENTRIES);
    let secrets = report["robot_secrets"].as_object().expect("a map").values().filter_map(Value::as_str);
    assert_eq!(BTreeSet::from_iter(secrets).len(), ENTRIES);
    remote.run_counted("apply -f settings.toml --check").await;

    let lines = Vec::from_iter((0..ENTRIES).map(|number| format!("user{number}:{HASH}")));
    remote.machine.write("htpasswd", &lines.join("\n"));
    let imported = remote.run_counted("user import htpasswd").await.remove(0);
    assert_eq!(imported["created"].as_array().map(Vec::len), Some(ENTRIES), "{imported}");
}

async fn check_trash(fixture: &Fixture, remote: &Remote) {
    let names = Vec::from_iter((0..REPOSITORIES).map(|number| format!("old/app{number:03}")));
    let manifest = Manifest::padded_index(1, 100);
    let delete_all = async || {
        for name in &names {
            let request = HttpRequest::new(Method::DELETE, format!("/v2/{name}/manifests/{}", manifest.digest));
            fixture.operator.0.expect(request, StatusCode::ACCEPTED).await.expect("a deletion");
        }
    };
    for name in &names {
        fixture.operator.0.put_manifest(name, "v1", &manifest).await.expect("a push");
    }
    for command in ["trash restore old --recursive --since 0", "trash purge old --recursive --yes"] {
        delete_all().await;
        let operations = remote.run_counted(command).await;
        assert_eq!(Vec::from_iter(operations.iter().filter_map(|it| it["repository"].as_str())), names, "{command}");
        assert!(operations.iter().all(|it| it["state"] == "done" && it["manifests"] == 1), "{operations:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn items_share_round_trips_with_a_key() {
    let fixture = Fixture::start(1).await;
    let remote = Remote::with_key(&fixture).await;
    check_trash(&fixture, &remote).await;
    check_settings(&remote).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn items_share_round_trips_with_an_account() {
    let fixture = Fixture::start(1).await;
    let remote = Remote::with_account(&fixture).await;
    check_trash(&fixture, &remote).await;
    check_settings(&remote).await;
}
