//! A long receiver outage neither grows the node's memory nor delays other webhooks. The receiver later gets every
//! event, or one exact gap for the events that expired.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use domain::event::Position;
use http::{Method, StatusCode};
use serde_json::Value;
use tests::client::{HttpRequest, Payload};
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::Manifest;
use tests::operator::Operator;
use tests::receiver::{Reaction, WebhookRequest};
use tests::{heap, scale, wait};

use crate::observability::webhooks::start;

/// The number of tags, and therefore events, per manifest PUT.
const TAGS: usize = 100;
/// Events that expire before the last receiver returns. This is more than a webhook buffers.
const DROPPED: usize = 2_000;
/// The extra memory allowed for a node with webhooks.
const EXTRA_MEMORY_BYTES_MAX: u64 = 16 << 20;

/// The deliveries accepted so far, by URL path. A path without an entry simulates a receiver that is down.
#[derive(Default)]
struct Deliveries {
    events: BTreeMap<String, Vec<Position>>,
    gaps: Vec<(String, [Position; 2])>,
}

impl Deliveries {
    fn accept(&mut self, request: &WebhookRequest) -> Reaction {
        let Some(events) = self.events.get_mut(&request.path) else { return Reaction::Reset };
        for event in request.json().as_array().expect("a batch").iter().map(|one| &one["data"]) {
            match event["kind"].as_str() {
                Some("ping") => {}
                Some("gap") => {
                    self.gaps.push((request.path.clone(), ["after", "through"].map(|end| position(&event[end]))))
                }
                _ => events.push(position(&event["id"])),
            }
        }
        Reaction::Discard
    }
}

/// One receiver is always up, one returns before any events expire, and one returns afterwards.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn receiver_gets_all_events_or_exact_gap_after_outage() {
    let count = usize::try_from(scale::scaled(3_000, 1_000_000)).expect("the count fits in usize");
    let options = Options { counts_heap: true, ..Options::default() };
    let ((cluster, operator, receiver), baseline) = tokio::join!(start(1, options.clone()), Cluster::start(1, options));
    let deliveries = Arc::new(Mutex::new(Deliveries::default()));
    let shared = deliveries.clone();
    receiver.set_behaviour(move |request| shared.lock().expect("not poisoned").accept(request));
    let bring_up = |name: &str| deliveries.lock().expect("not poisoned").events.insert(format!("/{name}"), Vec::new());
    let await_events = async |name: &str, expected: usize| {
        let so_far = || deliveries.lock().expect("not poisoned").events[&format!("/{name}")].len();
        while so_far() < expected {
            let before = so_far();
            let has_more =
                || async { (so_far() > before || before >= expected).then_some(()).ok_or(format!("{before}")) };
            wait::until(&format!("more events for {name}"), WAIT_TIMEOUT, has_more).await;
        }
        deliveries.lock().expect("not poisoned").events[&format!("/{name}")].clone()
    };
    bring_up("there");
    for one in [&cluster, &baseline] {
        Operator(one.regions[0].endpoint()).run("events --record tag-moved").await;
    }
    for name in ["there", "back", "late"] {
        let flags = "--kind tag-moved --format cloudevents-batch --backoff 50ms";
        operator.run(&format!("webhook create {name} {}/{name} {flags}", receiver.url)).await;
    }
    tokio::join!(move_tags(&cluster, count / TAGS), move_tags(&baseline, count / TAGS));
    let all = await_events("there", count).await;
    assert!(all.len() == count && all.is_sorted_by(|one, next| one < next));
    let with = heap::usage(cluster.regions[0].process()).await.bytes;
    let without = heap::usage(baseline.regions[0].process()).await.bytes;
    println!("{count} events behind: {} MiB, and {} MiB without webhooks", with >> 20, without >> 20);
    assert!(with <= without + EXTRA_MEMORY_BYTES_MAX);
    baseline.finish().await;

    bring_up("back");
    assert!(await_events("back", count).await == all);
    operator.run(&format!("events --keep-events {} --yes", count - DROPPED)).await;
    wait::until("the oldest events to expire", WAIT_TIMEOUT, || async {
        let page =
            cluster.at(0).expect(HttpRequest::new(Method::GET, "/v2/_events?kind=tag-moved"), StatusCode::OK).await;
        let page: Value = serde_json::from_slice(&page.expect("a page").body).expect("JSON");
        let oldest = position(&page["events"][0]["id"]);
        if oldest == all[DROPPED] { Ok(()) } else { Err(oldest.to_string()) }
    })
    .await;
    bring_up("late");
    await_events("late", count - DROPPED).await;
    wait::until("the webhooks to catch up", WAIT_TIMEOUT, || operator.check_delivered()).await;
    let Deliveries { events, gaps } = std::mem::take(&mut *deliveries.lock().expect("not poisoned"));
    // Events that the webhook had already buffered are still delivered.
    let buffered = events["/late"].len() - (count - DROPPED);
    assert!(events["/late"] == [&all[..buffered], &all[DROPPED..]].concat());
    assert_eq!(gaps, [("/late".to_owned(), [all[buffered - 1], all[DROPPED - 1]])]);
    cluster.finish().await;
}

fn position(text: &Value) -> Position {
    text.as_str().expect("a string").parse().expect("a position")
}

async fn move_tags(cluster: &Cluster, puts: usize) {
    let (registry, tags) = (cluster.at(0), Vec::from_iter((0..TAGS).map(|tag| format!("tag=t{tag}"))).join("&"));
    for number in 0..puts as u64 {
        let Manifest { media_type, body, digest } = Manifest::padded_index(number % 2, 100);
        let put = HttpRequest::new(Method::PUT, format!("/v2/app/manifests/{digest}?{tags}"))
            .header("content-type", media_type);
        registry.expect(put.payload(Payload::Literal(body)), StatusCode::CREATED).await.expect("put");
    }
}
