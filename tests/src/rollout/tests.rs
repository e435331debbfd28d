//! The generator notices what a registry does wrong. A generator that noticed nothing would pass every rollout test.

use std::time::Duration;

use super::pull::TAG;
use super::{Fleet, LAYERS, Pace, Release, Rollout};
use crate::cluster::WAIT_TIMEOUT;
use crate::source_registry::{Fault, Match, SourceRegistry};
use crate::wait;

const CLIENTS: usize = 4;
const LAYER_BYTES: u64 = 200_000;

fn fleet(source: &SourceRegistry, pace: Pace) -> Fleet {
    let address = source.address().parse().expect("a socket address");
    Fleet { pace, timeout: WAIT_TIMEOUT, ..Fleet::new(address, CLIENTS) }
}

async fn source_with_release() -> (SourceRegistry, Release) {
    let source = SourceRegistry::in_memory().await;
    let release = Release::new("app", 1, LAYER_BYTES);
    source.push_image("app", TAG, &release.image).await;
    (source, release)
}

#[tokio::test]
async fn held_transfers_are_all_in_progress_at_once() {
    let (source, release) = source_with_release().await;
    let rollout = Rollout::pull(fleet(&source, Pace::Held), &release);
    wait::until("all transfers to begin", WAIT_TIMEOUT, || async {
        if rollout.transfers() == CLIENTS * LAYERS { Ok(()) } else { Err(rollout.failures().to_string()) }
    })
    .await;
    let outcome = rollout.finish().await;
    assert!(outcome.failures.is_empty(), "{}", outcome.failures);
    assert_eq!(outcome.peak_transfers, CLIENTS * LAYERS);
}

#[tokio::test]
async fn bad_layer_fails_its_machine_without_a_retry() {
    let (source, release) = source_with_release().await;
    let layer = || Match::blobs().get().reference(&release.blobs[2].0);
    for (fault, cause) in [
        (Fault::Status(429), "layer GET: status 429"),
        (Fault::Flip(LAYER_BYTES as usize - 1), "layer GET: wrong content"),
        (Fault::Cut(1000), "layer GET: the server closed the connection"),
    ] {
        source.inject_times(layer(), 2, fault);
        let outcome = Rollout::pull(fleet(&source, Pace::Unlimited), &release).finish().await;
        assert_eq!(outcome.failures.causes(), [(cause, 2)]);
    }
}

#[tokio::test]
async fn client_gives_up_on_a_registry_that_never_responds() {
    let (source, release) = source_with_release().await;
    source.inject(Match::any(), Fault::Hang);
    let fleet = Fleet { timeout: Duration::from_millis(100), ..fleet(&source, Pace::Unlimited) };
    let failures = Rollout::pull(fleet, &release).finish().await.failures;
    assert_eq!(failures.clients(), CLIENTS);
    assert!(failures.causes().iter().all(|(cause, _)| cause.starts_with("ping: timed out")), "{failures}");
}

#[tokio::test]
async fn each_job_pushes_a_complete_image_of_its_own() {
    let source = SourceRegistry::in_memory().await;
    let outcome = Rollout::push(fleet(&source, Pace::Unlimited), "builds", LAYER_BYTES).finish().await;
    assert!(outcome.failures.is_empty(), "{}", outcome.failures);
    assert_eq!(source.direct().tags("builds").await.expect("a tag list").len(), CLIENTS);
}
