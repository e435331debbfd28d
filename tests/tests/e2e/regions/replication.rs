//! An image pushed to one region can be pulled from the others immediately, after replication, and after its origin is
//! destroyed.

use std::time::Duration;

use bytes::Bytes;
use http::{Method, StatusCode};
use tests::client::{Client, HttpRequest};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::config::quoted;
use tests::content::{Content, PIECE_BYTES};
use tests::image::{Blob, Image};
use tests::registry::with_digest;
use tests::{scale, wait};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// A multi-layer image with a total size of `mebibytes`.
fn image(seed: u64, mebibytes: u64) -> Image {
    let eighth = (mebibytes * PIECE_BYTES / 8).max(1);
    Image::new(seed, &[4 * eighth, 2 * eighth, eighth + 1, eighth - 1, 17])
}

/// Shuts a region down during a blob upload, and sends the last byte after its listener has closed.
async fn stop_during_a_push(cluster: &mut Cluster, region: usize, content: Content) -> Content {
    let address = cluster.regions[region].http;
    let location = cluster.at(region).start_upload("team/app").await.expect("the blob is accepted");
    let client = Client::new(address.to_string());
    let (pieces, stream) = mpsc::channel::<Bytes>(1);
    let request = HttpRequest::new(Method::PUT, with_digest(&location, content.digest())).with_timeout(WAIT_TIMEOUT);
    let mut process = cluster.take_process(region);
    let sending = async {
        let (most, rest) = (content.slice(0..content.len() - 1), content.slice(content.len() - 1..content.len()));
        // The buffers on the way hold only a few pieces, so the node has begun the request when this loop ends.
        for piece in most.chunks(PIECE_BYTES as usize) {
            pieces.send(most.slice_ref(piece)).await.expect("the body is read");
        }
        process.terminate();
        wait::until("the region to stop accepting connections", WAIT_TIMEOUT, || async {
            match TcpStream::connect(address).await {
                Ok(_) => Err("still accepting".to_owned()),
                Err(_) => Ok(()),
            }
        })
        .await;
        pieces.send(rest).await.expect("the in-flight upload continues");
        drop(pieces);
    };
    let (response, ()) = tokio::join!(client.open_stream(request, ReceiverStream::new(stream)), sending);
    assert_eq!(response.expect("the in-flight upload gets a response").status, StatusCode::CREATED);
    let status = process.await_exit(WAIT_TIMEOUT).await;
    assert!(status.success(), "the node exited with {status}");
    content
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn image_replicates_and_survives_loss_of_origin() {
    let seed = scale::seed("replication");
    let mebibytes = scale::scaled(16, 200);
    let image = image(seed, mebibytes);
    let settings = vec![
        // Throttle background replication, so that the pulls use fetch-through.
        ("replication.bandwidth", "\"8MiB/s\"".to_owned()),
        ("shutdown.handover_max", quoted("60s")),
        ("shutdown.drain_max", quoted("60s")),
    ];
    let mut cluster = Cluster::start(3, Options { settings, ..Options::default() }.with_long_waits()).await;
    let regions = [cluster.at(0), cluster.at(1), cluster.at(2)];

    regions[0].push_image("team/app", "v1", &image).await.expect("the push succeeds");
    let started = tokio::time::Instant::now();
    let (second, third) = tokio::join!(
        regions[1].pull_image("team/app", "v1", &image),
        regions[2].pull_image("team/app", &image.manifest.digest, &image),
    );
    assert!(!second.expect("fetch-through by tag").is_stale);
    assert!(!third.expect("fetch-through by digest").is_stale);
    println!("two regions fetched {mebibytes} MiB concurrently in {:?}", started.elapsed());

    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    for region in &regions {
        region.pull_image("team/app", "v1", &image).await.expect("pulled after replication");
    }

    // A region that shuts down right after a 201 first hands over its sole replicas.
    let last = Content::new(seed + 9, 24 * PIECE_BYTES);
    regions[1].push_blob("team/app", &Blob::Generated(last.clone())).await.expect("the blob is accepted");
    let very_last = stop_during_a_push(&mut cluster, 1, Content::new(seed + 10, 24 * PIECE_BYTES)).await;
    for blob in [last, very_last] {
        regions[2].pull_blob("team/app", blob.digest(), blob.len()).await.expect("held by another region by now");
    }
    cluster.restart(1);
    cluster.await_ready().await;

    cluster.destroy(0);
    let timeout = Duration::from_secs(60);
    for (index, region) in regions.iter().enumerate().skip(1) {
        region
            .pull_image_with_retries("team/app", "v1", &image, timeout)
            .await
            .expect("pulled without its first region");
        let next = Image::new(seed + index as u64, &[2 * PIECE_BYTES, 5]);
        let tag = format!("after-{index}");
        region
            .push_image_with_retries("team/app", &tag, &next, timeout)
            .await
            .expect("pushed without the first region");
        let other = &regions[3 - index];
        other.pull_image_with_retries("team/app", &tag, &next, timeout).await.expect("pulled from the other survivor");
    }
    let mut tags = regions[1].tags("team/app").await.expect("tags are listed");
    tags.sort();
    assert_eq!(tags, ["after-1", "after-2", "v1"]);
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn destroyed_region_rejoins_and_backfills() {
    let seed = scale::seed("replication wipe");
    let image = image(seed, scale::scaled(4, 64));
    let mut cluster = Cluster::start(3, Options::default()).await;
    cluster.at(0).push_image("team/app", "v1", &image).await.expect("the push succeeds");
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    cluster.destroy(2);
    let second_image = Image::new(seed + 1, &[PIECE_BYTES + 3]);
    let pushed = cluster.at(0).push_image_with_retries("team/app", "v2", &second_image, WAIT_TIMEOUT).await;
    pushed.expect("the two remaining regions accept pushes");

    cluster.rejoin(2, 0).await;
    cluster.await_ready().await;
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    // With the other regions down, pulls must come from the local disk.
    cluster.kill(0);
    cluster.kill(1);
    let rejoined = cluster.at(2);
    wait::until("the read lease to expire", WAIT_TIMEOUT, || async {
        let response = rejoined.manifest("team/app", "v1").await.map_err(|error| format!("{error:?}"))?;
        response.is_marked_stale().then_some(()).ok_or_else(|| "the read is not marked stale".to_owned())
    })
    .await;
    let pulled = rejoined
        .pull_image_with_retries("team/app", "v1", &image, WAIT_TIMEOUT)
        .await
        .expect("served from the local disk");
    assert!(pulled.is_stale, "a read without quorum must be marked stale");
    rejoined
        .pull_image_with_retries("team/app", "v2", &second_image, WAIT_TIMEOUT)
        .await
        .expect("served from the local disk");
    cluster.finish().await;
}
