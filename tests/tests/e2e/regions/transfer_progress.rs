//! Every front end shows the progress and the time left in the middle of one layer.

use http::Method;
use serde_json::Value;
use tests::client::HttpRequest;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::Image;
use tests::wait;

use crate::access::roles::owner;

/// At the bandwidth limit, this takes more than four minutes.
const LAYER_BYTES: u64 = 64 << 20;

async fn await_estimate(read: impl AsyncFn() -> String) {
    wait::until("an estimate", WAIT_TIMEOUT, || async {
        let text = read().await;
        if text.contains("B/s, ") && text.contains(" left") { Ok(()) } else { Err(text) }
    })
    .await;
}

/// Waits until the status of the image in tokyo satisfies `is_expected`.
async fn await_status(cluster: &Cluster, is_expected: impl Fn(&Value) -> bool) -> Value {
    wait::until("the status of tokyo", WAIT_TIMEOUT, || async {
        let tokyo = owner(cluster).json("image status model:v1").await?.remove(0)["regions"][2].take();
        if is_expected(&tokyo) { Ok(tokyo) } else { Err(tokyo.to_string()) }
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn progress_within_a_layer_is_shown_without_lifting_a_pause_or_limit() {
    let settings = vec![("replication.bandwidth", "\"256KiB/s\"".to_owned())];
    let mut cluster = Cluster::start(3, Options { durability: "local", settings, ..Options::default() }).await;
    let cli = owner(&cluster);
    cli.run("policy set model --placement paris,tokyo").await;
    cli.run("pause tokyo").await;
    cluster.at(0).push_image("model", "v1", &Image::new(1, &[LAYER_BYTES])).await.unwrap();
    let errors = cli.try_run("wait --for complete=model:v1 --timeout 2s").await.unwrap_err();
    assert!(errors.contains("tokyo has 0 B of 67.1 MB\n"), "{errors}");

    cli.run("resume tokyo").await;
    await_estimate(async || cli.run("image status model:v1").await).await;
    await_estimate(async || {
        let errors = cli.try_run("wait --for complete=model:v1 --timeout 14s").await.unwrap_err();
        errors.lines().filter(|line| line.starts_with("waiting: tokyo has")).collect()
    })
    .await;
    for path in ["/api/v1/repositories/model/images/v1", "/console/image?repository=model&reference=v1"] {
        for region in [0, 2] {
            let registry = cluster.at(region);
            await_estimate(async || registry.send(HttpRequest::new(Method::GET, path)).await.unwrap().text()).await;
        }
    }
    let tokyo = await_status(&cluster, |tokyo| tokyo["transfer"]["eta_ms"].is_u64()).await;
    assert!(tokyo["transfer"]["arrived_bytes"].as_u64() > tokyo["held_bytes"].as_u64(), "{tokyo}");

    cli.run("pause tokyo").await;
    await_status(&cluster, |tokyo| tokyo["transfer"]["eta_ms"].is_null() && tokyo["complete_ms"].is_null()).await;
    cluster.kill(2);
    await_status(&cluster, |tokyo| tokyo["offline"] == true && tokyo["transfer"].is_null()).await;
}
