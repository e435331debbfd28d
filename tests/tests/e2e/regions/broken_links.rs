//! One link fails while all nodes run. `jepsen liveness` has the faults that need packets.

use http::{Method, StatusCode};
use serde_json::json;
use tests::client::HttpRequest;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::content::PIECE_BYTES;
use tests::image::Image;
use tests::layout::PARIS;
use tests::operator::Operator;
use tests::registry::{Registry, RegistryError};
use tests::wait;

fn operator(cluster: &Cluster, index: usize) -> Operator {
    Operator(cluster.regions[index].endpoint())
}

fn options() -> Options {
    Options { meshed: true, allowed: vec!["unreachable_leader_stepping_down"], ..Options::default() }
}

/// Repeats only the manifest, and only while the node says that the blobs are still on their way. A busy machine delays
/// packets like a congested link, so the nodes send slowly.
async fn push_without_outage(registry: &Registry, repository: &str, image: &Image) {
    for blob in &image.blobs {
        registry.push_blob(repository, blob).await.expect(repository);
    }
    wait::until("the blobs to arrive", 4 * WAIT_TIMEOUT, || async {
        match registry.put_manifest(repository, "v1", &image.manifest).await {
            Err(RegistryError::Unavailable(reason)) if reason.contains("TOOMANYREQUESTS") => Err(reason),
            other => Ok(other.expect(repository)),
        }
    })
    .await;
}

/// Waits until the second node leads, and every node has its quorum and prints `text`.
async fn await_status(cluster: &Cluster, text: &str) {
    for index in 0..3 {
        wait::until(text, WAIT_TIMEOUT, || async {
            let status = operator(cluster, index).json("status").await?.remove(0);
            let is_settled =
                status["leader"] == 2 && status["writes_ok"] == true && status["fault_tolerance"]["voters_up"] == 3;
            if is_settled && status.to_string().contains(text) { Ok(()) } else { Err(status.to_string()) }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in CI"]
async fn blobs_go_around_a_broken_link_unless_residency_forbids_it() {
    let cluster = Cluster::start(3, options()).await;
    let paris = operator(&cluster, 0);
    paris.run("leader pin paris").await;
    paris.run("policy set ends --placement paris,tokyo").await;
    paris.run("policy set home --placement paris --durability local --yes").await;
    paris.run("policy set strict --placement paris,tokyo --residency strict --durability local --yes").await;
    paris.run("policy set strict-pair --placement paris,tokyo --residency strict").await;
    // Far enough for segments.
    cluster.links().delay_all(std::time::Duration::from_millis(10));
    cluster.links().block(0, 2);
    cluster.links().block(2, 0);
    await_status(&cluster, "the link between paris and tokyo is broken in both directions").await;
    await_status(&cluster, "strict residency allows no other route").await;
    assert!(paris.refusal("transfer-leader tokyo").await.contains("is broken"));
    let page = cluster.at(0).expect(HttpRequest::new(Method::GET, "/console/regions"), StatusCode::OK).await.unwrap();
    assert!(page.text().contains("Broken: paris "), "{}", page.text());

    let image = |seed| Image::new(seed, &[3 * PIECE_BYTES + 5, 900]);
    for (seed, repository, from, to) in [(10, "app", 2, 0), (20, "ends", 0, 2), (30, "ends", 2, 0), (40, "home", 0, 2)]
    {
        push_without_outage(&cluster.at(from), repository, &image(seed)).await;
        cluster.at(to).pull_image(repository, "v1", &image(seed)).await.expect(repository);
    }
    let before = cluster.links().bytes_into("virginia");
    cluster.at(0).push_image("strict", "v1", &image(50)).await.unwrap();
    assert!(cluster.at(2).pull_image("strict", "v1", &image(50)).await.is_err());
    cluster.at(0).push_blob("strict-pair", &image(60).blobs[1]).await.expect("a blob needs no second copy yet");
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    assert!(cluster.links().bytes_into("virginia") - before < PIECE_BYTES);

    cluster.heal(0);
    cluster.at(2).pull_image_with_retries("strict", "v1", &image(50), WAIT_TIMEOUT).await.unwrap();
    wait::until("a healthy cluster", WAIT_TIMEOUT, || paris.try_run("status --check")).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn uploads_through_a_balancer_survive_a_one_way_link_between_siblings() {
    let cluster = Cluster::start(3, Options { layout: PARIS.to_vec(), ..options() }).await;
    cluster.links().block(2, 0);
    await_status(&cluster, "link_broken").await;
    let status = operator(&cluster, 0).json("status").await.unwrap().remove(0);
    assert_eq!(
        status["broken_links"],
        json!([{ "from": PARIS[2].name, "to": PARIS[0].name, "both_directions": false }])
    );
    assert_eq!(status["pushes_ok"], true);
    let image = Image::new(1, &[2 * PIECE_BYTES]);
    let balancer = Registry::round_robin([0, 2].map(|index| cluster.regions[index].http.to_string()));
    balancer.push_blob("app", &image.blobs[1]).await.expect("the second sibling forwards the upload to the first");
    cluster.heal(0);
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn node_is_a_detour_only_for_other_nodes() {
    let cluster = Cluster::start(2, Options::default()).await;
    let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{}", cluster.regions[0].peer)).unwrap();
    let hello = async |host: &str| {
        let channel = endpoint.clone().origin(format!("http://{host}").parse().unwrap()).connect_lazy();
        proto::admin::AdminClient::new(channel).hello(proto::admin::HelloRequest::default()).await
    };
    hello("paris").await.expect("anyone may call this method");
    assert_eq!(hello("2.relay.invalid").await.unwrap_err().code(), tonic::Code::PermissionDenied);
    cluster.finish().await;
}
