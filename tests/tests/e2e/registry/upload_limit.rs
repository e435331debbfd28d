//! At the limit of open uploads, a new upload waits for another one to end.

use std::pin::pin;
use std::time::Duration;

use http::{Method, StatusCode};
use tests::client::HttpRequest;
use tests::cluster::{Cluster, Options};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn new_upload_takes_the_slot_of_one_that_ends() {
    let settings = vec![("upload.open_max", "1".to_owned())];
    let cluster = Cluster::start(1, Options { settings, ..Options::default() }).await;
    let registry = cluster.at(0);
    let first = registry.start_upload("team/app").await.expect("an upload is opened");
    let mut second = pin!(registry.start_upload("team/app"));
    let early = tokio::time::timeout(Duration::from_millis(200), &mut second).await;
    assert!(early.is_err(), "the second upload did not wait: {early:?}");
    let cancel = HttpRequest::new(Method::DELETE, first);
    registry.expect(cancel, StatusCode::NO_CONTENT).await.expect("the first upload is cancelled");
    second.await.expect("the second upload is opened");
    cluster.finish().await;
}
