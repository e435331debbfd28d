//! The central registry's side of edge sites: their long polls, and the list with their lag.

use http::{Method, StatusCode};
use serde_json::{Value, json};
use tests::client::{self, HttpRequest};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::Manifest;
use tests::metrics::metric;
use tests::operator::Operator;
use tests::registry::Registry;
use tests::wait;

fn feed_request(query: &str) -> HttpRequest {
    HttpRequest::new(Method::GET, format!("/v2/_events?{query}"))
}

/// Retries, because a node that has just lost its quorum refuses an empty poll.
async fn poll(registry: &Registry, query: &str) -> Value {
    let send =
        || async { registry.expect(feed_request(query), StatusCode::OK).await.map_err(|error| format!("{error:?}")) };
    serde_json::from_slice(&wait::until(query, WAIT_TIMEOUT, send).await.body).expect("JSON")
}

/// The query of the site `ship` once it has applied `page`.
fn caught_up(page: &Value) -> String {
    let next = page["next"].as_str().expect("a cursor");
    format!("site=ship&after={next}&applied={next}&epoch={}", page["site"]["epoch"].as_str().expect("an epoch"))
}

fn operator(cluster: &Cluster, index: usize) -> Operator {
    Operator(cluster.regions[index].endpoint())
}

fn anonymous(cluster: &Cluster, index: usize) -> Registry {
    Registry::at(cluster.regions[index].http.to_string())
}

/// Creates a robot that may pull under `prefix`, and returns its client of the first region.
async fn robot(cluster: &Cluster, name: &str, prefix: &str) -> Registry {
    let secret = operator(cluster, 0).run(&format!("robot create {name}")).await;
    operator(cluster, 0).run(&format!("grant {name} pull {prefix}")).await;
    anonymous(cluster, 0).with_authorization(client::basic(&format!("{name}:{}", secret.trim())))
}

async fn push(cluster: &Cluster, repository: &str, tag: &str) {
    cluster.at(0).put_manifest(repository, tag, &Manifest::padded_index(1, 100)).await.expect("the push succeeds");
}

/// Waits until the list of sites satisfies `is_expected`, and returns it.
async fn await_sites(operator: &Operator, is_expected: impl Fn(&[Value]) -> bool) -> Vec<Value> {
    wait::until("the list of sites", WAIT_TIMEOUT, || async {
        let sites = operator.json("site list").await?[0]["items"].as_array().cloned().unwrap_or_default();
        if is_expected(&sites) { Ok(sites) } else { Err(format!("{sites:?}")) }
    })
    .await
}

async fn await_metric(cluster: &Cluster, series: &str, is_expected: fn(u64) -> bool) {
    wait::until(series, WAIT_TIMEOUT, || async {
        let value = metric(&cluster.regions[0], series).await?;
        if is_expected(value) { Ok(()) } else { Err(value.to_string()) }
    })
    .await;
}

/// Runs `change` while `request` waits in the first region, and returns the request's result.
async fn while_waiting<T>(cluster: &Cluster, request: impl Future<Output = T>, change: impl Future<Output = ()>) -> T {
    const WAITING: &str = r#"longshore_http_places_taken{pool="events"}"#;
    await_metric(cluster, WAITING, |count| count == 0).await;
    let change = async {
        await_metric(cluster, WAITING, |count| count == 1).await;
        change.await;
    };
    tokio::join!(request, change).0
}

/// Lists a site of the tests' own account.
pub(crate) async fn add_site(cluster: &Cluster, name: &str) {
    poll(&cluster.at(0), &format!("site={name}")).await;
    await_sites(&operator(cluster, 0), |sites| sites.iter().any(|site| site["name"] == name)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn site_follows_exactly_what_its_account_may_pull() {
    let cluster = Cluster::start(1, Options { login: true, ..Options::default() }).await;
    let operator = operator(&cluster, 0);
    let site = robot(&cluster, "fleet", "team").await;
    push(&cluster, "team/old", "v1").await;
    let first = poll(&site, "site=ship").await;
    assert_eq!([&first["events"], &first["site"]["full_sync"]], [&json!([]), &json!(true)]);

    let waiting = format!("{}&wait=50s", caught_up(&first));
    let pushes = async {
        push(&cluster, "hidden/app", "v1").await;
        push(&cluster, "team/new", "v1").await;
    };
    let second = while_waiting(&cluster, poll(&site, &waiting), pushes).await;
    let events = second["events"].as_array().unwrap().iter().map(|event| json!([event["kind"], event["repository"]]));
    assert_eq!(Value::from_iter(events), json!([["manifest-pushed", "team/new"], ["tag-moved", "team/new"]]));
    assert_eq!(second["site"]["full_sync"], false);
    // A poll that arrives after the pushes reads past the hidden one, instead of sleeping through it.
    assert_eq!(poll(&site, &caught_up(&first)).await["events"], second["events"]);

    let waiting = format!("{}&wait=50s", caught_up(&second));
    let grant = async { drop(operator.run("grant fleet pull hidden").await) };
    let third = while_waiting(&cluster, poll(&site, &waiting), grant).await;
    assert_eq!(third["site"]["full_sync"], true, "the site lacks what was pushed before the grant");

    let foreign = caught_up(&third).replace("after=", "after=0");
    assert_eq!(poll(&site, &foreign).await["site"]["full_sync"], true, "the cursor is of another cluster");
    operator.run("events --keep-events 1 --yes").await;
    for tag in ["v2", "v3", "v4", "v5", "v6", "v7", "v8", "v9"] {
        push(&cluster, "team/new", tag).await;
    }
    let fourth = poll(&site, &caught_up(&third)).await;
    assert_eq!([&fourth["events"][0]["kind"], &fourth["site"]["full_sync"]], [&json!("gap"), &json!(true)]);

    operator.run("events --keep-events 1000").await;
    let waiting = feed_request(&format!("{}&wait=50s", caught_up(&poll(&site, "site=ship").await)));
    let revoke = async { drop(operator.run("robot remove fleet").await) };
    assert_eq!(while_waiting(&cluster, site.send(waiting), revoke).await.unwrap().status, 401);
    cluster.finish().await;
}

async fn with_catalog_token(cluster: &Cluster, registry: &Registry) -> Registry {
    let request = HttpRequest::new(Method::GET, "/token?scope=registry:catalog:*");
    let response = registry.expect(request, StatusCode::OK).await.expect("a token");
    let body: Value = serde_json::from_slice(&response.body).expect("JSON");
    anonymous(cluster, 0).with_authorization(format!("Bearer {}", body["token"].as_str().expect("a token")))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn account_reports_only_for_its_own_sites() {
    let cluster = Cluster::start(1, Options { login: true, ..Options::default() }).await;
    let operator = operator(&cluster, 0);
    let one = robot(&cluster, "one", "a").await;
    let two = robot(&cluster, "two", "b").await;
    for query in ["site=", "site=A", "site=a%2Fb", "site=ship&state=fine"] {
        one.expect(feed_request(query), StatusCode::BAD_REQUEST).await.expect(query);
    }
    let bearer = with_catalog_token(&cluster, &one).await;
    bearer.expect(feed_request("site=token"), StatusCode::BAD_REQUEST).await.unwrap();
    let visitor = with_catalog_token(&cluster, &anonymous(&cluster, 0)).await;
    assert_eq!(poll(&visitor, "site=visitor").await["site"]["registered"], false);

    poll(&one, "site=ship&state=syncing").await;
    assert_eq!(poll(&two, "site=ship&state=failing").await["site"]["registered"], true);
    let sites = await_sites(&operator, |sites| sites.len() >= 2).await;
    let states = sites.iter().map(|site| json!([site["account"], site["state"], site["needs_full_sync"]]));
    assert_eq!(Value::from_iter(states), json!([["one", "syncing", true], ["two", "failing", true]]));

    let applied = async || cluster.regions[0].status().await.unwrap().applied;
    let before = applied().await;
    for _ in 0..60 {
        poll(&one, "site=ship&state=syncing").await;
    }
    assert!(applied().await - before < 30, "a poll must not cost a Raft entry");

    assert_eq!(operator.exit_code_and_errors("site remove ship").await.0, Some(2), "the name is ambiguous");
    operator.run("site remove ship --account two").await;
    let table = operator.run("site list").await;
    assert!(table.contains("syncing") && !table.contains("failing"), "{table}");
    assert!(operator.run("audit").await.contains("site.remove"));
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn site_that_stops_polling_falls_behind_in_every_region() {
    let mut cluster = Cluster::start(2, Options { login: true, ..Options::default() }).await;
    let operators = [0, 1].map(|index| operator(&cluster, index));
    let site = robot(&cluster, "fleet", "team").await;
    let query = caught_up(&poll(&site, "site=ship").await);
    poll(&site, &query).await;
    push(&cluster, "hidden/app", "v1").await;
    await_sites(&operators[0], |sites| sites.len() == 1 && sites[0]["lag_ms"] == 0).await;

    push(&cluster, "team/app", "v1").await;
    cluster.stop(0).await;
    cluster.restart(0);
    let mut lag_ms = 0;
    for operator in &operators {
        let has_grown = |site: &Value| site["pending_changes"] == 1 && site["lag_ms"].as_u64() > Some(lag_ms);
        let sites = await_sites(operator, |sites| sites.iter().any(has_grown)).await;
        lag_ms = sites[0]["lag_ms"].as_u64().unwrap();
    }
    let series = r#"longshore_site_lag_seconds{account="fleet",site="ship",state="idle"}"#;
    await_metric(&cluster, series, |seconds| seconds > 0).await;

    cluster.await_ready().await;
    poll(&site, &caught_up(&poll(&site, &query).await)).await;
    await_sites(&operators[1], |sites| sites.iter().any(|site| site["lag_ms"] == 0)).await;
    cluster.finish().await;
}
