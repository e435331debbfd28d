//! The memory that open live views take on a node.
//!
//! The result is the median growth of resident memory. It is larger on a node that has served no pushes since its
//! start.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use http::Method;
use tests::client::{HttpRequest, StreamingResponse};
use tests::cluster::{Cluster, WAIT_TIMEOUT};
use tests::operator::Operator;
use tests::registry::Registry;
use tests::wait;
use tokio::time::sleep;

use super::results::{Results, memory_mb};
use super::seed::LARGE;
use crate::report::median;

const VIEWS: usize = 500;
const ACCOUNTS: usize = 50;
const MEGABYTES_MAX: f64 = 20.0;
/// Long enough for the allocator to return unused memory.
const SETTLE_SECONDS: u64 = 15;

/// No two views have the same account and page, so none of them shares a render.
async fn open(accounts: &[Registry], number: usize) -> StreamingResponse {
    let page = match number / ACCOUNTS {
        0 => "/console/regions".to_owned(),
        1 => "/console/repositories".to_owned(),
        2 => format!("/console/repository%3Fname%3D{LARGE}"),
        _ => format!("/console/image%3Frepository%3D{LARGE}%26reference%3Dbuild-{number}"),
    };
    let request = HttpRequest::new(Method::GET, format!("/console/live?page={page}")).with_timeout(3 * WAIT_TIMEOUT);
    let stream = accounts[number % ACCOUNTS].open(request).await.expect("a live view");
    assert_eq!(stream.status, 200, "live view {number}");
    stream
}

/// Reads a stream until it ends, and counts it once it has delivered the page.
async fn follow(mut stream: StreamingResponse, rendered: &Cell<usize>) {
    let mut is_counted = false;
    while let Some(Ok(chunk)) = stream.next().await {
        if !is_counted && String::from_utf8_lossy(&chunk).contains("event: update") {
            is_counted = true;
            rendered.update(|count| count + 1);
        }
    }
    panic!("a live view ended");
}

pub(crate) async fn measure(cluster: &Cluster, results: &mut Results) {
    let (cli, mut accounts) = (Operator(cluster.regions[0].endpoint()), Vec::new());
    for number in 0..ACCOUNTS {
        let secret = cli.run(&format!("robot create viewer-{number}")).await;
        cli.run(&format!("role set viewer-{number} view")).await;
        accounts.push(Registry::at(format!("viewer-{number}:{}@{}", secret.trim(), cluster.regions[0].http)));
    }
    sleep(Duration::from_secs(SETTLE_SECONDS)).await;
    let (before_mb, rendered, mut streams) = (memory_mb(cluster), Cell::new(0), Vec::new());
    for number in 0..VIEWS {
        streams.push(follow(open(&accounts, number).await, &rendered));
    }
    let mut samples = Vec::new();
    let sampling = async {
        let are_rendered = || async { (rendered.get() == VIEWS).then_some(()).ok_or(rendered.get().to_string()) };
        wait::until("every view to be rendered", WAIT_TIMEOUT, are_rendered).await;
        for _ in 0..SETTLE_SECONDS {
            sleep(Duration::from_secs(1)).await;
            samples.push(memory_mb(cluster) - before_mb);
        }
    };
    tokio::select! {
        _ = join_all(streams) => {}
        () = sampling => {}
    }
    results.add(&format!("Memory for {VIEWS} live views"), median(samples), MEGABYTES_MAX, "MB");
}
