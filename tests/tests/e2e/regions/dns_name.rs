//! The registry's name survives a rename, and `status` and `doctor` check it. `tests/dns/journey --first-days` does the
//! same with a real parent zone, resolver and CA.

use serde_json::Value;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::config::quoted;
use tests::operator::Operator;
use tests::resolver::{RecordType, query_udp};
use tests::wait;

use super::geo_dns::{NAME, server, start};

const NEW_NAME: &str = "images.longshore.test";

async fn await_code(cluster: &Cluster, name: &str, code: &str) {
    for region in 0..cluster.regions.len() {
        wait::until(&format!("{code} for {name}"), WAIT_TIMEOUT, || async {
            let reply = query_udp(server(cluster, region), name, RecordType::A, None).await?;
            let is_expected = reply.code == code && reply.records.is_empty() == (code != "NOERROR");
            if is_expected { Ok(()) } else { Err(format!("{reply:?}")) }
        })
        .await;
    }
}

fn public_url(cluster: &Cluster, index: usize, name: &str) -> (&'static str, String) {
    let region = &cluster.regions[index];
    ("http.public_url", quoted(format!("http://{}.{name}:{}", region.name, region.http.port())))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn former_name_is_served_until_nothing_needs_it_and_it_is_removed() {
    let tokyo = |cluster: &Cluster, index| Vec::from_iter((index == 2).then(|| public_url(cluster, index, NAME)));
    let mut cluster = start(Options::default(), tokyo).await;
    let operator = Operator(cluster.regions[0].endpoint());
    operator.run(&format!("dns set {NAME} --ttl 1s")).await;
    assert!(operator.run(&format!("dns set {NEW_NAME} --yes")).await.contains(&format!("dns remove-name {NAME}")));
    for name in [NEW_NAME, NAME, &format!("tokyo.{NAME}")] {
        await_code(&cluster, name, "NOERROR").await;
    }
    assert!(operator.refusal(&format!("dns remove-name {NEW_NAME}")).await.contains("is the registry's name"));
    let remove = format!("dns remove-name {NAME}");
    assert!(operator.refusal(&remove).await.contains("tokyo: http.public_url"));

    cluster.stop(2).await;
    let url = public_url(&cluster, 2, NEW_NAME);
    cluster.configure(2, &[super::geo_dns::settings(&cluster, 2), vec![url]].concat());
    cluster.restart(2);
    wait::until("the removal", WAIT_TIMEOUT, || operator.try_run(&remove)).await;
    await_code(&cluster, NAME, "REFUSED").await;
    await_code(&cluster, &format!("tokyo.{NEW_NAME}"), "NOERROR").await;
    cluster.finish().await;
}

/// No node has a certificate, so the health probes of DNS do not connect to any.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn closed_registry_port_fails_every_check_before_the_first_certificate() {
    let settings = |cluster: &Cluster, index: usize| {
        let elsewhere = (index == 2).then(|| ("http.listen", quoted(cluster.regions[2].http)));
        Vec::from_iter(elsewhere.into_iter().chain([("http.cluster_certificate", "true".to_owned())]))
    };
    let cluster = start(Options::default(), settings).await;
    let operator = Operator(cluster.regions[0].endpoint());
    operator.run(&format!("dns set {NAME} --yes")).await;
    wait::until("the problem", WAIT_TIMEOUT, || async {
        let status = operator.json("status").await?.remove(0);
        let problems = status["problems"].as_array().expect("a list").iter();
        let closed = problems.filter(|problem| problem["code"] == "registry_unreachable");
        let regions: Vec<&Value> = closed.map(|problem| &problem["region"]).collect();
        if regions == ["tokyo"] { Ok(()) } else { Err(status.to_string()) }
    })
    .await;
    assert!(operator.try_run("doctor").await.unwrap_err().contains("registry_port"));
    let token = operator.run("token create --join --region tokyo --quiet").await;
    let join = format!("{} --region tokyo --token {}", cluster.regions[0].peer, token.trim());
    let joined = Operator(cluster.regions[2].peer.to_string()).join(&join).await.unwrap();
    assert!(joined.contains("clients cannot use it"), "{joined}");

    let parent = server(&cluster, 0);
    let check = format!("dns check --json --parent {parent} --resolver {parent} --port {}", parent.port());
    wait::until("`dns check` to blame only that port", WAIT_TIMEOUT, || async {
        let mut cli = tokio::process::Command::from(tests::binaries::cli());
        let output = cli.args(check.split(' ')).args(["--endpoint", &operator.0]).output().await.unwrap();
        let reports: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let failed = reports.iter().filter(|report| !report["problems"][0].is_null());
        let servers: Vec<&str> = failed.filter_map(|report| report["server"].as_str()).collect();
        let is_expected = matches!(servers[..], [server] if server.starts_with("registry of tokyo"));
        if is_expected { Ok(()) } else { Err(format!("{output:?}")) }
    })
    .await;
    cluster.finish().await;
}
