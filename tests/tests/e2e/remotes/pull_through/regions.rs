//! Lookups in a cluster of three regions.

use futures_util::future::join_all;
use http::Method;
use tests::cluster::Options;
use tests::source_registry::Match;

use super::{Fixture, TAG, assert_serves, image};

#[tokio::test]
#[ignore = "runs by area"]
async fn sixty_cold_pulls_download_a_manifest_once() {
    let fixture = Fixture::start(3, Options::default()).await;
    fixture.source.put_manifest("app", "latest", &image(1).manifest).await;
    fixture.configure("").await;
    let paths = ["v1", "latest", "v1", &image(1).manifest.digest].map(|it| format!("hub/app/manifests/{it}"));
    for response in join_all((0..60).map(|index| fixture.send(index % 3, Method::GET, &paths[index % 4]))).await {
        assert!(response.body == image(1).manifest.body, "{response:?}");
    }
    assert_eq!(fixture.manifest_requests(), (2, 1));
}

#[tokio::test]
#[ignore = "runs by area"]
async fn only_the_via_region_contacts_the_upstream() {
    let mut fixture = Fixture::start(3, Options::default()).await;
    let (leader, via) = (fixture.cluster.leader().await, fixture.cluster.follower().await);
    fixture.configure(&format!("--via {}", fixture.cluster.regions[via].name)).await;
    assert_serves(&fixture.send(leader, Method::GET, TAG).await, &image(1), "");
    assert_eq!(fixture.send(leader, Method::GET, "hub/app/tags/list").await.status, 200);
    // The totals lack the activity of a stopped region.
    fixture.cluster.kill(via);
    let operator = tests::operator::Operator(fixture.cluster.regions[leader].endpoint());
    let (code, status) = operator.partial_json("upstream status hub").await.unwrap();
    assert!(code == Some(3) && status["activity"]["requests"] == 0, "{code:?}: {status}");
    assert_eq!(fixture.send(leader, Method::GET, "hub/app/manifests/v2").await.status, 404, "the leader stands in");
}

#[tokio::test]
#[ignore = "runs by area"]
async fn region_without_quorum_fetches_for_itself() {
    let mut fixture = Fixture::start(3, Options::default().with_short_failover_wait()).await;
    fixture.configure("--ttl 0s").await;
    fixture.cluster.kill(1);
    fixture.cluster.kill(2);
    for _ in 0..2 {
        assert_eq!(fixture.get(TAG).await.body, image(1).manifest.body);
    }
    assert_eq!(fixture.source.count(Match::manifests().get()), 1);
    assert_eq!(fixture.list("hub/app/tags/list").await, ["v1"]);
}
