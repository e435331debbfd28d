//! A node answers from the past only where no node does better, and a revocation says where it does not apply yet.

use std::time::Duration;

use http::{Method, StatusCode};
use serde_json::{Value, json};
use tests::api::Api;
use tests::client::{HttpRequest, HttpResponse};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::console::Visitor;
use tests::image::Manifest;
use tests::operator::Operator;
use tests::registry::Registry;
use tests::wait;

use crate::access::access_control::basic;

const TOKYO: usize = 2;
const TAG: &str = "/v2/team/app/manifests/v1";
const BLOCKED: &str = "/v2/team/app/manifests/bad";

async fn start() -> (Cluster, Operator) {
    let allowed = vec!["export_failed", "audit_write_failed"];
    let options = Options { login: true, allowed, ..Options::meshed().with_short_failover_wait() };
    let cluster = Cluster::start(3, options).await;
    cluster.make_leader(0).await;
    let paris = Operator(cluster.regions[0].endpoint());
    (cluster, paris)
}

async fn push(cluster: &Cluster, tag: &str, seed: u64) -> String {
    let manifest = Manifest::padded_index(seed, 100);
    wait::until("a push", WAIT_TIMEOUT, || async {
        cluster.at(0).put_manifest("team/app", tag, &manifest).await.map_err(|error| format!("{error:?}"))
    })
    .await;
    manifest.digest
}

/// Returns the robot's `Authorization` header.
async fn create_robot(paris: &Operator, name: &str) -> String {
    let secret = paris.run(&format!("robot create {name}")).await;
    paris.run(&format!("grant {name} pull team")).await;
    basic(name, secret.trim())
}

fn client(cluster: &Cluster, index: usize, authorization: &str) -> Registry {
    Registry::at(cluster.regions[index].http.to_string()).with_authorization(authorization)
}

async fn get(registry: &Registry, path: &str) -> HttpResponse {
    wait::until(path, WAIT_TIMEOUT, || async {
        registry.send(HttpRequest::new(Method::GET, path)).await.map_err(|failure| format!("{failure:?}"))
    })
    .await
}

/// The first answer that is not 503. Asks without a pause, so that no early answer is missed.
async fn first_answer(registry: &Registry, path: &str) -> HttpResponse {
    let asking = async {
        loop {
            match registry.send(HttpRequest::new(Method::GET, path)).await {
                Ok(response) if response.status != StatusCode::SERVICE_UNAVAILABLE => return response,
                _ => tokio::time::sleep(Duration::from_millis(5)).await,
            }
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, asking).await.expect(path)
}

async fn await_status(registry: &Registry, path: &str, status: StatusCode) -> HttpResponse {
    wait::until(&format!("{status} from {path}"), WAIT_TIMEOUT, || async {
        let response = get(registry, path).await;
        if response.status == status { Ok(response) } else { Err(response.text()) }
    })
    .await
}

/// Moves the tag, blocks an image and removes the robot, while tokyo is away. Returns the tag's digest.
async fn change_everything(cluster: &Cluster, paris: &Operator, robot: &str, seed: u64) -> String {
    let digest = push(cluster, "v1", seed).await;
    paris.run_unapplied("block create team/app:bad --reason test", "tokyo").await;
    paris.run_unapplied(&format!("robot remove {robot}"), "tokyo").await;
    digest
}

async fn assert_first_answers_are_current(cluster: &Cluster, robot: &str, digest: &str) {
    let tokyo = cluster.at(TOKYO);
    let removed = client(cluster, TOKYO, robot);
    let (tag, blocked, token, api, ready) = tokio::join!(
        first_answer(&tokyo, TAG),
        first_answer(&tokyo, BLOCKED),
        first_answer(&removed, "/token"),
        first_answer(&removed, "/api/v1/whoami"),
        first_answer(&tokyo, "/readyz"),
    );
    assert_eq!(tag.header("docker-content-digest"), digest);
    assert_eq!([blocked.status, token.status, api.status, ready.status].map(|it| it.as_u16()), [403, 401, 401, 200]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn node_that_was_killed_or_frozen_gives_no_answer_from_the_past() {
    let (mut cluster, paris) = start().await;
    push(&cluster, "v1", 1).await;
    push(&cluster, "bad", 2).await;
    let robot = create_robot(&paris, "first").await;
    cluster.assert_same_state(WAIT_TIMEOUT).await;
    cluster.stop(TOKYO).await;
    let digest = change_everything(&cluster, &paris, "first", 3).await;
    // The distance keeps the node behind for longer than it takes to open its ports.
    cluster.links().delay_region("tokyo", Duration::from_millis(300));
    cluster.restart(TOKYO);
    assert_first_answers_are_current(&cluster, &robot, &digest).await;

    push(&cluster, "bad", 4).await;
    let robot = create_robot(&paris, "second").await;
    cluster.assert_same_state(WAIT_TIMEOUT).await;
    cluster.regions[TOKYO].process().pause();
    let digest = change_everything(&cluster, &paris, "second", 5).await;
    cluster.regions[TOKYO].process().resume();
    assert_first_answers_are_current(&cluster, &robot, &digest).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn cut_off_region_is_unready_and_refuses_backups_only_while_it_sees_a_current_one() {
    let (mut cluster, paris) = start().await;
    let secret = paris.run("robot create admin").await;
    paris.run("role set admin view").await;
    let old = push(&cluster, "v1", 1).await;
    cluster.assert_same_state(WAIT_TIMEOUT).await;
    cluster.partition(TOKYO);
    push(&cluster, "v1", 2).await;

    let operator = Operator(cluster.regions[TOKYO].endpoint());
    let file = cluster.directory().join("backup");
    let backup = format!("backup {}", file.display());
    let export = format!("export team --output {}", cluster.directory().join("export").display());
    let tokyo = cluster.at(TOKYO);
    let unready = await_status(&tokyo, "/readyz", StatusCode::SERVICE_UNAVAILABLE).await;
    assert!(unready.text().contains("sibling_preferred"), "{}", unready.text());
    assert_eq!(get(&tokyo, "/readyz/region").await.status, StatusCode::OK);
    let pulled = get(&tokyo, TAG).await;
    assert!(pulled.is_marked_stale() && pulled.header("docker-content-digest") == old, "{pulled:?}");
    for command in [&backup, &export] {
        let (code, errors) = operator.exit_code_and_errors(command).await;
        assert!(code == Some(3) && errors.contains("may lack acknowledged pushes"), "{command}: {errors}");
    }
    assert!(!file.exists());
    let admin = client(&cluster, TOKYO, &basic("admin", secret.trim()));
    wait::until("the console to blame this node", WAIT_TIMEOUT, || async {
        let page = get(&admin, "/console/regions").await.text();
        let is_true = page.contains("The rest of the cluster has a quorum.") && page.contains("This node is cut off");
        if is_true && !page.contains("recover --help") { Ok(()) } else { Err(page) }
    })
    .await;
    assert_no_verdicts(&operator, &cluster.directory().join("settings.toml")).await;

    cluster.kill(0);
    for registry in [&tokyo, &cluster.at(1)] {
        wait::until("a ready node without a quorum", WAIT_TIMEOUT, || async {
            let response = get(registry, "/readyz").await;
            let is_ready = response.status == StatusCode::OK && response.text().contains("no_quorum");
            if is_ready { Ok(()) } else { Err(response.text()) }
        })
        .await;
    }
    operator.run(&backup).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn every_revocation_names_the_region_that_lacks_it() {
    let (cluster, paris) = start().await;
    push(&cluster, "v1", 1).await;
    for robot in ["ci", "by-api", "by-console"] {
        create_robot(&paris, robot).await;
    }
    let admin = paris.run("robot create admin").await;
    for command in ["role set admin operate", "role set ci view", "operator invite bob --role view"] {
        paris.run(command).await;
    }
    cluster.partition(TOKYO);

    let secret = paris.run_unapplied("robot renew ci", "tokyo").await;
    let renewed = client(&cluster, 0, &basic("ci", secret.trim()));
    assert_eq!(get(&renewed, "/token").await.status, StatusCode::OK, "the new secret was printed");
    for command in ["revoke ci team", "role remove ci", "robot remove ci", "operator remove bob"] {
        paris.run_unapplied(command, "tokyo").await;
    }
    for command in ["robot create new", "grant new pull team", "grant new push team", "robot remove new --dry-run"] {
        paris.run(command).await;
    }

    let visitor = Visitor::new(&cluster, &format!("admin:{}", admin.trim()));
    let preview = visitor.preview("robot/delete?name=by-console", "").await;
    let page = visitor.confirm(&preview, "by-console").await;
    assert!(page.contains("tokyo has not applied it") && page.contains("--for applied="), "{page}");

    let api = Api(client(&cluster, 0, &basic("admin", admin.trim())));
    let change = api.call(200, "DELETE /robots/by-api", Value::Null).await;
    assert_eq!(change["unapplied"]["regions"], json!(["tokyo"]), "{change}");
    let confirm = change["unapplied"]["command"].as_str().unwrap().strip_prefix("cluster-cli ").unwrap();
    let (code, errors) = paris.exit_code_and_errors(&format!("{confirm} --timeout 1s")).await;
    assert!(code == Some(3) && errors.contains("tokyo"), "{errors}");
    cluster.heal(TOKYO);
    paris.run(confirm).await;
    cluster.await_ready().await;
    paris.run("robot remove new").await;
    cluster.finish().await;
}

/// Each of these commands would otherwise succeed on the old state.
async fn assert_no_verdicts(stale: &Operator, settings: &std::path::Path) {
    std::fs::write(settings, "webhook = []").unwrap();
    let check = format!("apply --check -f {}", settings.display());
    for command in [&check, "gate check team/app:v1", "scan find CVE-2099-0001", "audit --verify"] {
        let (code, errors) = stale.exit_code_and_errors(command).await;
        assert!(code == Some(3) && errors.contains("has no quorum"), "{command}: {errors}");
    }
}
