//! The built-in GeoDNS server directs each client to the nearest healthy region.

use std::net::{IpAddr, SocketAddr};
use std::process::{Output, Stdio};

use test_support::skip::skip_if_portable;
use tests::binaries;
use tests::client::{Client, HttpRequest};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::config::quoted;
use tests::resolver::{DnsResponse, RecordType, query_tcp, query_udp};
use tests::{logs, wait};

/// RFC 6761 reserves `.test`, so this name leads to no real host.
pub(crate) const NAME: &str = "registry.longshore.test";

/// Gives each region its own loopback address, as if on a separate machine.
fn address(region: usize) -> IpAddr {
    IpAddr::from([127, 81, 0, u8::try_from(region).expect("a few regions") + 1])
}

/// The name servers share one port number, for UDP and TCP. The cluster's reservation of an operator port covers it.
pub(crate) fn server(cluster: &Cluster, region: usize) -> SocketAddr {
    SocketAddr::new(address(region), cluster.regions[0].operator.port())
}

pub(super) fn settings(cluster: &Cluster, index: usize) -> Vec<(&'static str, String)> {
    vec![
        ("http.plain", "true".to_owned()),
        ("http.public_url", quoted(format!("http://{}", cluster.regions[index].http))),
        ("dns.listen", quoted(server(cluster, index))),
        ("dns.addresses", format!("[{}]", quoted(address(index)))),
    ]
}

/// Starts the members of the layout, or else three regions, with DNS enabled. `extra` returns more settings for each.
pub(crate) async fn start(options: Options, extra: impl Fn(&Cluster, usize) -> Vec<(&'static str, String)>) -> Cluster {
    let count = if options.layout.is_empty() { 3 } else { options.layout.len() };
    let mut cluster = Cluster::uninitialized(count, options).await;
    for index in 0..count {
        let extra = extra(&cluster, index);
        if extra.iter().all(|(key, _)| *key != "http.listen") {
            cluster.regions[index].http.set_ip(address(index));
        }
        let mut settings = settings(&cluster, index);
        settings.retain(|(key, _)| extra.iter().all(|(other, _)| other != key));
        settings.extend(extra);
        cluster.configure(index, &settings);
        cluster.regions[index].start();
    }
    cluster.init(0).await;
    for index in 1..count {
        cluster.join(index, 0, None).await;
    }
    cluster.await_ready().await;
    cluster
}

fn run(cluster: &Cluster, region: usize, arguments: &[&str]) -> Output {
    let endpoint = cluster.regions[region].endpoint();
    let output = binaries::cli().args(arguments).args(["--endpoint", &endpoint]).stdin(Stdio::null()).output();
    output.expect("cluster-cli runs")
}

fn cli(cluster: &Cluster, region: usize, arguments: &[&str]) -> String {
    let output = run(cluster, region, arguments);
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn json(cluster: &Cluster, arguments: &[&str]) -> serde_json::Value {
    serde_json::from_str(&cli(cluster, 0, arguments)).expect("valid JSON")
}

/// Waits until the name servers of `regions` direct `client` to the region `expected`.
async fn await_resolves_to(cluster: &Cluster, regions: &[usize], client: IpAddr, expected: usize) {
    let address = address(expected).to_string();
    for region in regions {
        wait::until(&format!("region {region} to answer {address}"), WAIT_TIMEOUT, || async {
            let reply = query_udp(server(cluster, *region), NAME, RecordType::A, Some(client)).await?;
            if reply.records == [address.clone()] { Ok(()) } else { Err(format!("{reply:?}")) }
        })
        .await;
    }
}

/// Waits until the name servers of `regions` direct `client` to a region other than `excluded`.
async fn await_excluded(cluster: &Cluster, regions: &[usize], client: IpAddr, excluded: usize) {
    for region in regions {
        wait::until(&format!("region {region} to exclude region {excluded}"), WAIT_TIMEOUT, || async {
            let reply = query_udp(server(cluster, *region), NAME, RecordType::A, Some(client)).await?;
            let is_out = reply.records.len() == 1 && reply.records != [address(excluded).to_string()];
            if is_out { Ok(()) } else { Err(format!("{reply:?}")) }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn clients_resolve_to_nearest_healthy_region() {
    let shutdown_settings =
        |_: &Cluster, index| Vec::from_iter((index == 1).then(|| ("shutdown.resolvers_max", quoted("600s"))));
    let mut cluster = start(Options::default(), shutdown_settings).await;
    let client = IpAddr::from([10, 81, 3, 4]);
    cli(&cluster, 0, &["dns", "set", NAME, "--ttl", "5s"]);
    cli(&cluster, 1, &["dns", "map", "tokyo", "10.81.0.0/16"]);
    await_resolves_to(&cluster, &[0, 1, 2], client, 2).await;
    // An unmapped client is directed to the region that it queries.
    for region in 0..3 {
        await_resolves_to(&cluster, &[region], IpAddr::from([192, 0, 2, 1]), region).await;
    }

    // The returned address serves the registry.
    let reply = query_udp(server(&cluster, 0), NAME, RecordType::A, Some(client)).await.expect("a response");
    let registry = Client::new(format!("{}:{}", reply.records[0], cluster.regions[2].http.port()));
    let response = registry.send(HttpRequest::new(http::Method::GET, "/v2/")).await.expect("a response");
    assert_eq!(response.status, http::StatusCode::OK);

    // Queries over TCP, and NS and TXT records.
    let servers = |tcp: DnsResponse| tcp.records;
    let over_tcp = query_tcp(server(&cluster, 1), NAME, RecordType::Ns).await.map(servers).expect("a response");
    assert_eq!(over_tcp.len(), 3, "{over_tcp:?}");
    cli(&cluster, 2, &["dns", "txt", "_acme-challenge", "token"]);
    let text = format!("_acme-challenge.{NAME}");
    for region in 0..3 {
        wait::until("every region to serve the TXT record", WAIT_TIMEOUT, || async {
            let reply = query_udp(server(&cluster, region), &text, RecordType::Txt, None).await?;
            if reply.records == ["\"token\""] { Ok(()) } else { Err(format!("{reply:?}")) }
        })
        .await;
    }
    let absent =
        query_udp(server(&cluster, 0), &format!("absent.{NAME}"), RecordType::A, None).await.expect("a response");
    assert_eq!((absent.code.as_str(), absent.records.len()), ("NXDOMAIN", 0));

    // A cordoned region is returned only for its own subdomain.
    cli(&cluster, 0, &["cordon", "tokyo"]);
    let page = cli(&cluster, 0, &["dns", "show"]);
    assert!(page.contains("cordoned"), "{page}");
    await_excluded(&cluster, &[0, 1, 2], client, 2).await;
    let by_subdomain =
        query_udp(server(&cluster, 0), &format!("tokyo.{NAME}"), RecordType::A, None).await.expect("a response");
    assert_eq!(by_subdomain.records, [address(2).to_string()]);
    cli(&cluster, 0, &["uncordon", "tokyo"]);
    await_resolves_to(&cluster, &[0, 1, 2], client, 2).await;

    // A dead region is excluded, even by a node that never had a connection to it.
    cli(&cluster, 0, &["dns", "map", "virginia", "10.81.3.0/24"]);
    await_resolves_to(&cluster, &[0, 1, 2], client, 1).await;
    cluster.kill(1);
    await_excluded(&cluster, &[0, 2], client, 1).await;
    let explanation = json(&cluster, &["dns", "explain", "10.81.3.4", "--json"]);
    assert_eq!(
        (&explanation["rule"], &explanation["network"]),
        (&"mapping".into(), &"10.81.3.0/24".into()),
        "{explanation}"
    );
    cluster.restart(1);
    await_resolves_to(&cluster, &[0, 1, 2], client, 1).await;
    check_serves_during_shutdown(&mut cluster, client).await;
    cluster.finish().await;
}

/// A region that is shutting down leaves DNS, but keeps serving clients whose resolvers have cached its address.
async fn check_serves_during_shutdown(cluster: &mut Cluster, client: IpAddr) {
    cli(cluster, 1, &["dns", "set", NAME, "--ttl", "10m"]);
    cluster.regions[1].process().terminate();
    await_excluded(cluster, &[0, 1, 2], client, 1).await;
    let registry = Client::new(format!("{}:{}", address(1), cluster.regions[1].http.port()));
    let response = registry.send(HttpRequest::new(http::Method::GET, "/v2/")).await.expect("a response");
    assert_eq!((response.status, response.header("connection")), (http::StatusCode::OK, "close"));
    cluster.kill(1);
}

/// A region that has lost its peer port names the others, until it cannot reach their registries either.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn partitioned_region_returns_itself_only_as_a_last_resort() {
    let mut cluster = start(Options::meshed(), |_, _| Vec::new()).await;
    let client = IpAddr::from([10, 81, 3, 4]);
    cli(&cluster, 0, &["dns", "set", NAME]);
    cli(&cluster, 0, &["dns", "map", "tokyo", "10.81.0.0/16"]);
    await_resolves_to(&cluster, &[0, 1, 2], client, 2).await;
    let mesh = cluster.mesh.as_ref().expect("the cluster has a mesh");
    mesh.partition(2);
    await_excluded(&cluster, &[0, 1, 2], client, 2).await;
    wait::until("the region to report that peer health is unknown", WAIT_TIMEOUT, || async {
        let output = String::from_utf8_lossy(&run(&cluster, 2, &["dns", "export"]).stderr).into_owned();
        if output.contains("cannot determine which regions are healthy") { Ok(()) } else { Err(output) }
    })
    .await;
    cluster.kill(0);
    cluster.kill(1);
    await_resolves_to(&cluster, &[2], client, 2).await;
    cluster.restart(0);
    cluster.restart(1);
    cluster.heal(2);
    await_resolves_to(&cluster, &[0, 1], client, 2).await;
    cluster.finish().await;
}

/// With full disks no region is healthy. DNS then fails open and excludes only dead regions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn dns_fails_open_when_no_region_accepts_pushes() {
    let mut cluster = start(Options::default(), |_, _| Vec::new()).await;
    let client = IpAddr::from([10, 81, 3, 4]);
    cli(&cluster, 0, &["dns", "set", NAME]);
    cli(&cluster, 0, &["dns", "map", "tokyo", "10.81.0.0/16"]);
    cli(&cluster, 0, &["cordon", "paris"]);
    for region in 1..3 {
        cluster.stop(region).await;
        let full = ("storage.reserve_bytes", quoted("1000000GiB"));
        cluster.configure(region, &[settings(&cluster, region), vec![full]].concat());
        cluster.restart(region);
    }
    wait::until("all regions to be unhealthy", WAIT_TIMEOUT, || async {
        let page = String::from_utf8_lossy(&run(&cluster, 1, &["dns", "show"]).stdout).into_owned();
        if page.matches("not accepting pushes").count() == 2 { Ok(()) } else { Err(page) }
    })
    .await;
    await_resolves_to(&cluster, &[0, 1, 2], client, 2).await;
    cluster.kill(2);
    await_resolves_to(&cluster, &[0, 1], client, 1).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn region_with_unreachable_registry_excludes_itself() {
    let elsewhere = |cluster: &Cluster, index: usize| match index {
        2 => vec![("http.listen", quoted(cluster.regions[2].http))],
        _ => Vec::new(),
    };
    let cluster = start(Options::default(), elsewhere).await;
    let client = IpAddr::from([192, 0, 2, 1]);
    cli(&cluster, 0, &["dns", "set", NAME]);
    cli(&cluster, 0, &["dns", "map", "virginia", "10.81.0.0/16"]);
    await_resolves_to(&cluster, &[2], IpAddr::from([10, 81, 0, 1]), 1).await;
    await_excluded(&cluster, &[2], client, 2).await;

    // Idle connections beyond the connection limit must not lock out other clients.
    let mut idle = Vec::new();
    for _ in 0..300 {
        idle.push(tokio::net::TcpStream::connect(server(&cluster, 2)).await.expect("connected"));
    }
    query_tcp(server(&cluster, 2), NAME, RecordType::Ns).await.expect("a response");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn clients_resolve_by_country() {
    let folder = tempfile::tempdir().expect("a folder");
    let (table, next) = (folder.path().join("countries.csv"), folder.path().join("next"));
    let write =
        |text: &str| std::fs::write(&next, text).and_then(|()| std::fs::rename(&next, &table)).expect("written");
    write("10.1.0.0/16,KR\n10.2.0.0/16,MX\n");
    let coordinates = ["48.86,2.35", "39.04,-77.49", "35.68,139.69"];
    let settings = |_: &Cluster, index: usize| {
        vec![("dns.countries", quoted(table.display())), ("region.location", quoted(coordinates[index]))]
    };
    let refused = "country_table_reload_failed";
    let cluster = start(Options { allowed: vec![refused], ..Options::default() }, settings).await;
    cli(&cluster, 0, &["dns", "set", NAME]);
    cli(&cluster, 0, &["dns", "map", "paris", "10.1.9.0/24"]);
    for (client, region) in [([10, 1, 0, 1], 2), ([10, 2, 0, 1], 1), ([10, 1, 9, 1], 0)] {
        await_resolves_to(&cluster, &[0, 1, 2], client.into(), region).await;
    }
    write("<html>not found</html>");
    wait::until("the invalid table to be rejected", WAIT_TIMEOUT, || async {
        logs::with_code(&cluster.regions[0].log(), refused).pop().ok_or_else(|| "no warning".to_owned())
    })
    .await;
    await_resolves_to(&cluster, &[0], [10, 1, 0, 1].into(), 2).await;
    write("10.1.0.0/16,ES\n");
    await_resolves_to(&cluster, &[0, 1, 2], [10, 1, 0, 1].into(), 0).await;
    cluster.finish().await;
}

/// All regions have the same latency on loopback. `tests/dns/run` adds a slow link and checks that clients are
/// redirected.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn regions_share_client_round_trip_times() {
    if skip_if_portable("the fallback has no TCP statistics") {
        return;
    }
    let cluster = start(Options::default(), |_, index| vec![("dns.round_trips", (index != 2).to_string())]).await;
    cli(&cluster, 0, &["dns", "set", NAME]);
    await_resolves_to(&cluster, &[0], [192, 0, 2, 1].into(), 0).await;
    let clients: Vec<Client> = cluster.regions.iter().map(|region| Client::new(region.http.to_string())).collect();
    wait::until("round-trip times from both measuring regions", WAIT_TIMEOUT, || async {
        for client in &clients {
            client.send(HttpRequest::new(http::Method::GET, "/v2/")).await.expect("a response");
        }
        let explanation = json(&cluster, &["dns", "explain", "127.0.0.9", "--json"]);
        let routes = explanation["ways"].as_array().expect("a list").iter();
        let mut measured: Vec<_> = routes
            .filter(|route| route["round_trip_ms"].is_u64())
            .filter_map(|route| route["region"].as_str())
            .collect();
        measured.sort_unstable();
        if measured == ["paris", "virginia"] { Ok(()) } else { Err(explanation.to_string()) }
    })
    .await;
    cluster.finish().await;
}

/// Waits until every region signs the address with exactly these keys.
async fn await_signed(cluster: &Cluster, tags: &[&str]) {
    for region in 0..3 {
        wait::until(&format!("region {region} to sign with {tags:?}"), WAIT_TIMEOUT, || async {
            let reply = query_udp(server(cluster, region), NAME, RecordType::A, None).await?;
            let signers: Vec<_> = reply.records.iter().filter_map(|record| record.split(' ').nth(6)).collect();
            if reply.code == "NOERROR" && signers == tags { Ok(()) } else { Err(format!("{reply:?}")) }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn region_signs_after_missing_key_rotation() {
    let mut cluster = start(Options::default(), |_, _| Vec::new()).await;
    let show = |cluster: &Cluster| json(cluster, &["dns", "show", "--json"]);
    cli(&cluster, 0, &["dns", "set", NAME]);
    cli(&cluster, 0, &["dns", "create-key"]);
    let (old, ds) = (show(&cluster)["keys"][0]["tag"].to_string(), cli(&cluster, 0, &["dns", "ds"]));
    assert!(ds.starts_with(&format!("{NAME}. 3600 IN DS {old} 13 2 ")), "{ds}");
    await_signed(&cluster, &[&old]).await;

    cluster.stop(2).await;
    cluster.await_pushable(&cluster.regions[0]).await;
    let before = show(&cluster)["changed"].clone();
    tests::operator::Operator(cluster.regions[0].endpoint()).run_unapplied("rotate-keys", "tokyo").await;
    wait::until("the DNSSEC key to be re-encrypted", WAIT_TIMEOUT, || async {
        if show(&cluster)["changed"] == before { Err("no change".to_owned()) } else { Ok(()) }
    })
    .await;
    assert_eq!(cli(&cluster, 0, &["dns", "ds"]), ds);
    cli(&cluster, 0, &["dns", "create-key"]);
    let new = show(&cluster)["keys"][1]["tag"].to_string();
    cluster.restart(2);
    await_signed(&cluster, &[&old, &new]).await;

    assert_eq!(run(&cluster, 0, &["dns", "remove-key", &old]).status.code(), Some(4));
    cli(&cluster, 0, &["dns", "remove-key", &old, "--ds-withdrawn"]);
    await_signed(&cluster, &[&new]).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn check_reports_problems_and_export_lists_healthy_regions() {
    let cluster = start(Options::meshed(), |_, _| Vec::new()).await;
    cli(&cluster, 0, &["dns", "set", NAME]);
    cli(&cluster, 0, &["dns", "map", "virginia", "10.81.0.0/16"]);
    await_resolves_to(&cluster, &[0, 1, 2], [10, 81, 0, 1].into(), 1).await;
    // A node can act as the parent zone: it serves the right NS and glue records, and no DS record.
    let (parent, port) = (server(&cluster, 0).to_string(), server(&cluster, 0).port().to_string());
    let await_check = async |code, lines: &[&str]| {
        wait::until(&format!("dns check to print {lines:?}"), WAIT_TIMEOUT, || async {
            let output =
                run(&cluster, 0, &["dns", "check", "--parent", &parent, "--resolver", &parent, "--port", &port]);
            let printed = String::from_utf8_lossy(&output.stdout);
            let is_expected = output.status.code() == Some(code) && lines.iter().all(|line| printed.contains(line));
            if is_expected { Ok(()) } else { Err(format!("{output:?}")) }
        })
        .await;
    };
    await_check(0, &[&format!("tokyo at {} over TCP: ok", server(&cluster, 2))]).await;
    cluster.partition(2);
    cluster.await_pushable(&cluster.regions[0]).await;
    cli(&cluster, 0, &["dns", "create-key"]);
    cli(&cluster, 0, &["dns", "map", "paris", "10.81.0.0/16"]);
    let problems = ["no DS record", "SOA serial is", "no signature from", "routes 10.81.0.0"];
    await_check(1, &problems).await;

    let expected = [("", 0), ("", 1), ("paris.", 0), ("virginia.", 1), ("tokyo.", 2)];
    let expected = expected.map(|(label, region)| format!("{label}{NAME}. 5 IN A {}\n", address(region))).concat();
    let values = serde_json::json!([{ "Value": "127.81.0.1" }, { "Value": "127.81.0.2" }]);
    wait::until("the export to have two regions", WAIT_TIMEOUT, || async {
        let [lines, batch] =
            [&["dns", "export"][..], &["dns", "export", "--json"]].map(|subcommand| run(&cluster, 0, subcommand));
        let batch: serde_json::Value = serde_json::from_slice(&batch.stdout).unwrap_or_default();
        let is_expected = lines.stdout == expected.as_bytes()
            && batch["Changes"][1]["ResourceRecordSet"]["ResourceRecords"] == values;
        if is_expected { Ok(()) } else { Err(format!("{lines:?} {batch}")) }
    })
    .await;
    cluster.heal(2);
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn commands_say_what_changes_in_dns() {
    let cluster = start(Options::default(), |_, _| vec![("dns.round_trips", "false".to_owned())]).await;
    let errors =
        |command: &str| String::from_utf8(run(&cluster, 0, &Vec::from_iter(command.split(' '))).stderr).unwrap();
    cli(&cluster, 0, &["dns", "set", NAME, "--ttl", "1s", "--caa", "ca.example.com"]);
    cli(&cluster, 0, &["dns", "set", NAME, "--regions-per-answer", "2"]);
    // The other regions' addresses become known shortly after the name is set.
    let page = wait::until("all regions to be in rotation", WAIT_TIMEOUT, || async {
        let page = cli(&cluster, 0, &["dns", "show"]);
        if page.matches("in rotation").count() == 3 { Ok(page) } else { Err(page) }
    })
    .await;
    assert!(
        ["2 regions per answer, TTL 1 s", "ca.example.com", "is a guess"].iter().all(|it| page.contains(it)),
        "{page}"
    );
    errors("grant * pull,push team --tags v* --yes");
    assert!(errors("grant * pull,push team --clear tags --yes").contains("tags: v* -> not set"));

    cli(&cluster, 0, &["dns", "map", "tokyo", "10.81.0.0/16"]);
    cli(&cluster, 0, &["cordon", "tokyo"]);
    wait::until("the rotation in the status", WAIT_TIMEOUT, || async {
        let page = cli(&cluster, 0, &["status"]);
        let expected = format!("in rotation for {NAME}: paris, virginia\n  out of rotation: tokyo (cordoned)");
        if page.contains(&expected) && !page.contains("guess") { Ok(()) } else { Err(page) }
    })
    .await;
    for output in [cli(&cluster, 0, &["leave", "tokyo", "--dry-run"]), errors("leave tokyo --yes")] {
        for expected in ["10.81.0.0/16", &format!("NS tokyo.ns.{NAME}."), &format!("tokyo.ns.{NAME}. A {}", address(2))]
        {
            assert!(output.contains(expected), "{output}");
        }
    }
    wait::until("the mapping to end", WAIT_TIMEOUT, || async {
        let page = cli(&cluster, 0, &["dns", "show"]);
        if page.contains("routed to") { Err(page) } else { Ok(()) }
    })
    .await;
}
