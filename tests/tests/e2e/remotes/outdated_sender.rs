//! A node whose state is outdated sends nothing to other systems.

use std::time::Duration;

use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::Image;
use tests::operator::Operator;
use tests::receiver::{Reaction, Receiver};
use tests::source_registry::{Fault, Match, SourceRegistry};
use tests::volume::Volume;
use tests::wait;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn reverted_node_runs_no_mirror_and_no_webhook() {
    let mut cluster = Cluster::start(1, Options::default()).await;
    let cli = Operator(cluster.regions[0].endpoint());
    let target = SourceRegistry::in_memory().await;
    let receiver = Receiver::plain([127, 0, 0, 1].into()).await;
    cli.run(&format!("mirror create team {} {}", target.url(), target.allow_flags())).await;
    cli.run(&format!("webhook allow --http --network 127.0.0.1 --port {}", receiver.port)).await;
    cli.run(&format!("webhook create deploy {}/", receiver.url)).await;
    // Both fail, so the snapshot has work for them.
    target.inject(Match::any(), Fault::Status(503));
    receiver.set_behaviour(|_| Reaction::Respond(503));
    cluster.at(0).push_image("team/app", "prod", &Image::new(1, &[100])).await.unwrap();
    let snapshot = cluster.regions[0].snapshot();
    cluster.at(0).push_image("team/app", "prod", &Image::new(2, &[100])).await.unwrap();
    cluster.stop(0).await;
    cluster.regions[0].revert(&snapshot, Volume::Data);

    let contacts = || (target.count(Match::any()), receiver.connections());
    let before = contacts();
    cluster.restart(0);
    wait::until("the node to be outdated", WAIT_TIMEOUT, || async {
        let status = cli.try_run("status --json").await?;
        if status.contains("state_outdated") { Ok(()) } else { Err(status) }
    })
    .await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(contacts(), before);
}
