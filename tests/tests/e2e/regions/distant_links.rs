//! Blobs that travel between distant regions as segments. `jepsen links check` does the same over lost packets.

use std::time::Duration;

use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::Image;
use tests::operator::Operator;
use tests::wait;

const MIB: u64 = 1024 * 1024;

/// Paris has an image that virginia lacks, and its data connections are open.
async fn cluster_with(image: &Image) -> Cluster {
    let options = Options { round_trip: Duration::from_millis(30), ..Options::meshed() };
    let cluster = Cluster::start(2, options).await;
    let operator = Operator(cluster.regions[0].endpoint());
    operator.run("policy set cold --durability local --placement paris --yes").await;
    cluster.at(0).push_image("cold", "v1", image).await.expect("a local push");
    wait::until("doctor to show the data connections", WAIT_TIMEOUT, || async {
        let report = operator.try_run("doctor").await?;
        if report.matches("8 connections").count() == 2 { Ok(()) } else { Err(report) }
    })
    .await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn pushed_and_pulled_layers_arrive_intact() {
    let cold = Image::new(1, &[5 * MIB, 1000]);
    let cluster = cluster_with(&cold).await;
    let pushed = Image::new(10, &[5 * MIB, MIB, 0]);
    cluster.at(1).push_image("app", "v1", &pushed).await.expect("a push that needs both regions");
    cluster.at(0).pull_image("app", "v1", &pushed).await.expect("the replicas are intact");
    cluster.at(1).pull_image("cold", "v1", &cold).await.expect("a cold pull");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn cold_pull_survives_the_loss_of_all_connections() {
    let image = Image::new(1, &[24 * MIB]);
    let cluster = cluster_with(&image).await;
    cluster.links().limit_all(4 * MIB);
    let before = cluster.links().bytes_into("virginia");
    let interrupt = async {
        wait::until("a part of the layer to arrive", WAIT_TIMEOUT, || async {
            let arrived = cluster.links().bytes_into("virginia") - before;
            if arrived > 8 * MIB { Ok(()) } else { Err(arrived.to_string()) }
        })
        .await;
        cluster.links().reset(1);
        tokio::time::sleep(Duration::from_millis(100)).await;
        cluster.links().heal(1);
    };
    let registry = cluster.at(1);
    let (pulled, ()) = tokio::join!(registry.pull_image("cold", "v1", &image), interrupt);
    pulled.expect("the response continues");
    cluster.finish().await;
}
