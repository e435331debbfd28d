//! Webhook delivery: at least once, ordered per repository, in each supported format, and with SSRF protection.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use http::{Method, StatusCode};
use serde_json::{Value, json};
use tests::client::HttpRequest;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::{Image, MANIFEST, Manifest};
use tests::metrics::metric;
use tests::operator::Operator;
use tests::receiver::{self, Reaction, Receiver, WebhookRequest};
use tests::registry::retry_until;
use tests::{scale, wait};
use tokio::time::Instant;

/// Starts a cluster that allows webhooks to a loopback receiver.
pub(crate) async fn start(regions: usize, mut options: Options) -> (Cluster, Operator, Receiver) {
    options.allowed.extend([
        "webhook_event_parked",
        "webhook_events_expired",
        "webhook_receiver_down",
        "webhook_receiver_gone",
    ]);
    let (cluster, receiver) = (Cluster::start(regions, options).await, Receiver::plain([127, 0, 0, 1].into()).await);
    let operator = Operator(cluster.regions[0].endpoint());
    operator.run(&format!("webhook allow --http --network 127.0.0.1 --port {}", receiver.port)).await;
    (cluster, operator, receiver)
}

async fn await_delivered(operator: &Operator) {
    wait::until("the webhooks to catch up", WAIT_TIMEOUT, || operator.check_delivered()).await;
}

async fn secret(operator: &Operator, command: &str) -> String {
    operator.json(command).await.expect("done")[0]["secret"].as_str().expect("a secret").to_owned()
}

async fn push_tag(cluster: &Cluster, tag: &str) {
    cluster.at(0).put_manifest("team/app", tag, &Manifest::padded_index(1, 100)).await.expect("put");
}

fn field(events: &[Value], name: &str) -> Vec<String> {
    events.iter().map(|event| event[name].as_str().unwrap_or("-").to_owned()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn events_are_delivered_despite_crashes_and_receiver_faults() {
    const WRITERS: u64 = 50;
    let (seed, pushes) = (scale::seed("webhooks"), scale::scaled(300, 10_000));
    let (mut cluster, operator, receiver) = start(3, Options::default()).await;
    receiver.fail_randomly(seed);
    // About one event in six million fails often enough in a row to be dead-lettered.
    let flags = "--kind tag-moved --timeout 200ms --backoff 100ms";
    operator.run(&format!("webhook create all {}/all {flags}", receiver.url)).await;
    operator.run(&format!("webhook create bound {}/bound {flags} --region tokyo", receiver.url)).await;
    let (registry, done) = (&cluster.round_robin(), &AtomicU64::new(0));
    let write = |writer| async move {
        // All writers together push 100 times per second.
        let mut interval =
            tokio::time::interval_at(Instant::now() + Duration::from_millis(writer * 10), Duration::from_millis(500));
        for number in 0..pushes / WRITERS {
            interval.tick().await;
            let (repository, tag, manifest) =
                (format!("r{writer}"), format!("t{number}"), Manifest::padded_index(number, 100));
            retry_until(Instant::now() + WAIT_TIMEOUT, || registry.put_manifest(&repository, &tag, &manifest))
                .await
                .expect("put");
            done.fetch_add(1, Ordering::Relaxed);
        }
    };
    let kill = async {
        let every = (pushes / 3).min(1_000);
        for round in 1..pushes / every {
            let is_due =
                || async { (done.load(Ordering::Relaxed) >= round * every).then_some(()).ok_or_else(String::new) };
            wait::until("more pushes", WAIT_TIMEOUT, is_due).await;
            let owners = BTreeSet::from([cluster.leader().await, 2]);
            owners.iter().for_each(|owner| cluster.kill(*owner));
            owners.iter().for_each(|owner| cluster.restart(*owner));
            cluster.await_ready().await;
        }
    };
    tokio::join!(join_all((0..WRITERS).map(write)), kill);
    await_delivered(&operator).await;
    let events = operator.json("events --kind tag-moved").await.expect("events");
    let images: BTreeSet<_> = field(&events, "repository").into_iter().zip(field(&events, "tag")).collect();
    assert_eq!(
        [events.len() as u64, images.len() as u64],
        [done.load(Ordering::Relaxed); 2],
        "one event for each push"
    );
    let duplicates = ["/all", "/bound"].map(|path| receiver::compare(&receiver.events(path), &events).expect(path));
    println!("{} pushes; duplicate deliveries by the leader and by tokyo: {duplicates:?}", events.len());
    // A small run has ten times as many kills per push, so skip the check. A full run needs a machine that sustains the
    // push rate.
    assert!(
        pushes < 3_000 || duplicates.iter().all(|duplicates| duplicates * 50 <= events.len()),
        "more than 2% of the events were delivered twice"
    );
    cluster.assert_same_state(WAIT_TIMEOUT).await;

    // The leader takes over the webhooks of a removed region.
    cluster.kill(2);
    cluster.await_pushable(&cluster.regions[0]).await;
    wait::until("tokyo to be removed", WAIT_TIMEOUT, || operator.try_run("leave tokyo --force --yes")).await;
    let (registry, manifest) = (cluster.at(0), Manifest::padded_index(1, 100));
    retry_until(Instant::now() + WAIT_TIMEOUT, || registry.put_manifest("late", "late", &manifest)).await.expect("put");
    await_delivered(&operator).await;
    assert!(field(&receiver.events("/bound"), "tag").contains(&"late".to_owned()));
    // Wait for the key rotation. The leader would log a warning if its peers stopped during it.
    wait::until("the keys that tokyo knew to be replaced", WAIT_TIMEOUT, || async {
        let replaced = operator.json("audit --actor system --action authority.replace").await?;
        if replaced.is_empty() { Err("not rotated yet".to_owned()) } else { Ok(()) }
    })
    .await;
    cluster.finish().await;
}

/// Replaces every non-empty string with "text" and every unsigned integer with 0.
fn shape(value: &Value) -> Value {
    match value {
        Value::Object(fields) => fields.iter().map(|(name, field)| (name.clone(), shape(field))).collect(),
        Value::String(text) if !text.is_empty() => "text".into(),
        Value::Number(number) if number.is_u64() => 0.into(),
        other => other.clone(),
    }
}

/// Checks the ACR, GitLab and Docker payloads for a push, a mount, a tag delete and a manifest delete. The ACR fields
/// follow the push and delete events in "Azure Container Registry webhook reference".
fn check_compatibility_formats(receiver: &Receiver, manifest: &Manifest) {
    let (digest, size) = (&manifest.digest, manifest.body.len());
    let mut pushed = json!({ "mediaType": MANIFEST, "size": size, "length": size, "digest": digest, "repository": "team/app", "tag": "v1" });
    let deleted = json!({ "mediaType": MANIFEST, "digest": digest, "repository": "team/app" });
    let acr: Vec<_> = receiver.accepted("/acr").iter().map(WebhookRequest::json).collect();
    assert_eq!(field(&acr, "action"), ["push", "delete"]);
    let arrived: Vec<_> = receiver.accepted("/acr-here").iter().map(WebhookRequest::json).collect();
    assert_eq!(field(&arrived, "action"), ["push", "delete"]);
    for payloads in [&acr, &arrived] {
        let (text, request) = ("text", json!({ "id": "text", "host": "text", "method": "text", "useragent": "text" }));
        let targets = [
            json!({ "mediaType": text, "size": 0, "digest": text, "length": 0, "repository": text, "tag": text }),
            json!({ "mediaType": text, "digest": text, "repository": text }),
        ];
        let documented = targets.map(
            |target| json!({ "id": text, "timestamp": text, "action": text, "target": target, "request": request }),
        );
        assert_eq!([shape(&payloads[0]), shape(&payloads[1])], documented);
        assert_eq!([&payloads[0]["target"], &payloads[1]["target"]], [&pushed, &deleted]);
        assert_eq!([&payloads[0]["request"]["method"], &payloads[1]["request"]["method"]], ["PUT", "DELETE"]);
        assert!(field(payloads, "timestamp").iter().all(|time| time.find('T') == Some(10) && time.ends_with('Z')));
    }
    let ids = field(&acr, "id");
    assert!(ids[0] != ids[1] && ids[0].split('-').map(str::len).eq([8, 4, 4, 4, 12]), "UUIDs: {ids:?}");
    let requests = receiver.accepted("/gitlab");
    assert_eq!(requests[0].header("content-type"), "application/vnd.docker.distribution.events.v1+json");
    assert_eq!(requests[0].header("authorization"), "a-header-secret");
    let gitlab: Vec<_> = requests.iter().map(|one| one.json()["events"][0].take()).collect();
    assert_eq!(field(&gitlab, "action"), ["push", "delete", "delete"]);
    let host = acr[0]["request"]["host"].as_str().expect("a host");
    pushed["url"] = format!("http://{host}/v2/team/app/manifests/{digest}").into();
    let targets: Vec<_> = gitlab.iter().map(|event| event["target"].clone()).collect();
    assert_eq!(targets, [pushed, json!({ "repository": "team/app", "tag": "v1" }), deleted]);
    let mount = &receiver.accepted("/mounts")[0];
    assert_eq!(mount.header("content-type"), "application/vnd.docker.distribution.events.v2+json");
    assert_eq!(mount.json()["events"][0]["target"]["fromRepository"], "team/app");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn formats_are_signed_and_secrets_are_encrypted() {
    let (cluster, operator, _) = start(1, Options::default()).await;
    let file = cluster.directory().join("receiver.pem");
    let receiver = Receiver::encrypted(&file).await;
    operator.run(&format!("webhook allow --port {}", receiver.port)).await;
    let add = |name, flags| {
        format!("webhook create {name} {}/{name}?a-url-secret --ca-file {} {flags}", receiver.url, file.display())
    };
    let first = secret(&operator, &add("plain", "--prefix team")).await;
    for (name, flags) in [
        ("binary", "--format cloudevents-binary --tags v* --kind tag-moved,manifest-pushed"),
        ("batch", "--format cloudevents-batch --prefix team"),
        ("none", "--prefix tea"),
        ("gitlab", "--preset gitlab --header Authorization:a-header-secret"),
        ("acr", "--preset acr"),
        ("acr-here", "--preset acr --region paris"),
        ("mounts", "--format docker-v2 --kind blob-mounted"),
    ] {
        operator.run(&add(name, flags)).await;
    }
    let (registry, image) = (cluster.at(0), Image::new(scale::seed("formats"), &[1_000]));
    registry.push_image("team/app", "v1", &image).await.expect("pushed");
    let mount = format!("/v2/other/blobs/uploads/?mount={}&from=team/app", image.blobs[1].digest());
    registry.expect(HttpRequest::new(Method::POST, mount), StatusCode::CREATED).await.expect("mounted");
    let has_arrived = || async { receiver.accepted("/acr-here").pop().ok_or_else(String::new) };
    wait::until("the image to arrive", WAIT_TIMEOUT, has_arrived).await;
    for reference in ["v1", &image.manifest.digest] {
        let delete = HttpRequest::new(Method::DELETE, format!("/v2/team/app/manifests/{reference}"));
        registry.expect(delete, StatusCode::ACCEPTED).await.expect("deleted");
    }
    await_delivered(&operator).await;
    let events = operator.json("events --prefix team").await.expect("events");
    assert_eq!(receiver.events("/plain"), events);
    let batches =
        receiver.accepted("/batch").into_iter().flat_map(|one| one.json().as_array().cloned().expect("a list"));
    assert_eq!(batches.map(|mut event| event["data"].take()).collect::<Vec<_>>(), events);
    let [binary] = &receiver.accepted("/binary")[..] else { panic!("expected exactly one event with a tag") };
    assert_eq!([binary.header("ce-type"), binary.header("ce-subject")], ["longshore.tag-moved", "team/app"]);
    assert!(events.contains(&binary.json()) && receiver.accepted("/none").is_empty());
    check_compatibility_formats(&receiver, &image.manifest);

    assert!(receiver.accepted("/plain").iter().all(|one| one.is_signed_by(&first)));
    let second = secret(&operator, "webhook rotate-secret plain").await;
    let signers = async || {
        operator.run("webhook ping plain").await;
        [&first, &second].map(|secret| receiver.accepted("/plain").last().expect("a ping").is_signed_by(secret))
    };
    assert_eq!(signers().await, [true, true]);
    operator.run("webhook rotate-secret plain --finish").await;
    operator.run("rotate-keys").await;
    wait::until("all secrets to be sealed with the new key", WAIT_TIMEOUT, || async {
        let sealed = operator.json("audit --actor system --action webhook.set").await?.len();
        if sealed == 8 { Ok(()) } else { Err(format!("{sealed} secrets re-encrypted so far")) }
    })
    .await;
    assert_eq!(signers().await, [false, true]);
    let region = &cluster.regions[0];
    for file in [region.log(), region.files("raft.redb").remove(0), region.files("state.redb").remove(0)] {
        let text = String::from_utf8_lossy(&std::fs::read(&file).expect("read")).into_owned();
        assert!(!["a-url-secret", "a-header-secret", "whsec_"].iter().any(|secret| text.contains(secret)), "{file:?}");
    }
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn failed_events_are_dead_lettered_and_can_be_redelivered() {
    let (cluster, operator, receiver) = start(1, Options::default()).await;
    operator.run("events --record tag-moved").await;
    operator.run(&format!("webhook create ci {}/ci --kind tag-moved --threshold 2 --backoff 20ms", receiver.url)).await;
    let await_tags = async |expected: &str| {
        let poll = || async {
            let tags = field(&receiver.events("/ci"), "tag").join(" ");
            let counted = operator.json("webhook list").await?[0]["delivered"] == expected.split(' ').count();
            if tags == expected && counted { Ok(()) } else { Err(tags) }
        };
        wait::until(expected, WAIT_TIMEOUT, poll).await;
    };
    receiver.set_behaviour(|request| Reaction::Respond(if request.text.contains("poison") { 500 } else { 200 }));
    for name in ["a", "poison", "b"] {
        push_tag(&cluster, name).await;
    }
    await_tags("a b").await;
    assert_eq!(metric(&cluster.regions[0], "longshore_webhook_parked_events{webhook=\"ci\"}").await, Ok(1));
    assert!(operator.run("status").await.contains("webhook ci has dead-lettered events: 1"));
    assert!(operator.run("webhook history ci").await.contains("HTTP 500"));
    receiver.set_behaviour(|_| Reaction::Respond(200));
    operator.run("webhook redeliver ci").await;
    await_tags("a b poison").await;
    let received = receiver.events("/ci");
    operator.run(&format!("webhook redeliver ci {}", field(&received, "id")[0])).await;
    await_tags("a b poison a").await;
    operator.try_run("webhook redeliver ci 1/1").await.expect_err("there is no such event");
    operator.run(&format!("webhook replay ci --since {}", received[1]["revision"])).await;
    await_tags("a b poison a b").await;

    receiver.set_behaviour(|_| Reaction::Respond(410));
    push_tag(&cluster, "c").await;
    let is_paused = || async {
        (operator.json("webhook list").await?[0]["state"] == "paused").then_some(()).ok_or_else(String::new)
    };
    wait::until("HTTP 410 to pause the webhook", WAIT_TIMEOUT, is_paused).await;
    receiver.set_behaviour(|_| Reaction::Respond(200));
    for name in ["d", "e"] {
        push_tag(&cluster, name).await;
    }
    let before = operator.json("events --kind tag-moved").await.expect("events");
    operator.run("events --keep-events 1 --yes").await;
    push_tag(&cluster, "f").await;
    wait::until("old events to expire", WAIT_TIMEOUT, || async {
        operator
            .json("events")
            .await
            .and_then(|retained| if retained.len() == 1 { Ok(()) } else { Err(format!("{retained:?}")) })
    })
    .await;
    operator.run("webhook resume ci").await;
    await_delivered(&operator).await;
    let (gaps, rest): (Vec<_>, Vec<_>) =
        receiver.events("/ci").split_off(5).into_iter().partition(|one| one["kind"] == "gap");
    assert_eq!(field(&rest, "tag"), ["c", "f"], "an already buffered event must still be delivered");
    let [c, e] = [3, 5].map(|number| vec![format!("{}/1", before[number]["revision"])]);
    assert_eq!((field(&gaps, "after"), field(&gaps, "through")), (c, e));
    assert_eq!(metric(&cluster.regions[0], "longshore_webhook_gaps{webhook=\"ci\"}").await, Ok(1));
    assert!(operator.run("status").await.contains("webhook ci missed events"));
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn pause_replace_discard_and_retry_after_503() {
    let (cluster, operator, receiver) = start(1, Options::default()).await;
    let add = |path| format!("webhook create ci {}/{path} --kind tag-moved --threshold 2 --backoff 10ms", receiver.url);
    let await_tags = async |expected: &str, parked: usize| {
        let poll = || async {
            operator.check_delivered().await?;
            let (tags, hook) = (field(&receiver.events("/new"), "tag"), &operator.json("webhook list").await?[0]);
            let is_expected = tags.join(" ") == expected && hook["parked"].as_array().map(Vec::len) == Some(parked);
            if is_expected { Ok(()) } else { Err(format!("{tags:?} {hook}")) }
        };
        wait::until(expected, WAIT_TIMEOUT, poll).await;
    };
    let refuse = |tag: &'static str, status| {
        receiver.set_behaviour(move |request| {
            Reaction::Respond(if request.json()["data"]["tag"] == tag { status } else { 200 })
        });
    };
    let secret = secret(&operator, &format!("{} --header X-Team:shop", add("old"))).await;
    operator.run("webhook pause ci").await;
    push_tag(&cluster, "a").await;
    operator.try_run(&add("new")).await.expect_err("the name is already in use");
    let (code, errors) = operator.exit_code_and_errors(&format!("{} --replace", add("new"))).await;
    assert!(code == Some(0) && errors.contains("headers: set -> not set"), "{errors}");
    assert_eq!(operator.json("webhook list").await.expect("a list")[0]["state"], "paused");
    assert_eq!(receiver.connections(), 0);
    operator.run("webhook resume ci").await;
    await_tags("a", 0).await;
    assert!(receiver.accepted("/new")[0].is_signed_by(&secret), "--replace must keep the cursor and the secret");

    refuse("busy", 503);
    for name in ["busy", "b"] {
        push_tag(&cluster, name).await;
    }
    await_tags("a b", 1).await;
    refuse("poison", 400);
    await_tags("a b busy", 0).await;
    push_tag(&cluster, "poison").await;
    await_tags("a b busy", 1).await;
    // Redeliver the event while the receiver's 503s are indistinguishable from an outage.
    receiver.set_behaviour(|request| Reaction::Respond(if request.json()["data"]["tag"] == "c" { 200 } else { 503 }));
    operator.run("webhook redeliver ci").await;
    push_tag(&cluster, "c").await;
    operator.run("webhook discard ci").await;
    await_tags("a b busy c", 0).await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn forbidden_addresses_are_never_contacted() {
    let settings = vec![("dns.addresses", "[\"127.0.0.7\"]".to_owned())];
    let (cluster, operator, receiver) = start(1, Options { settings, ..Options::default() }).await;
    let port = receiver.port;
    // This host name is allowed when the webhook is added, but forbidden at delivery time.
    operator.run("webhook allow --network ::1").await;
    operator.run(&format!("webhook create turned http://localhost:{port}/turned")).await;
    operator.run("webhook forbid --network 127.0.0.1 --network ::1").await;
    operator.run("webhook allow --network 0.0.0.0/0 --network ::/0").await;
    // Allow one address, which some URLs below use to disguise a forbidden one.
    operator.run("webhook allow --network 127.0.0.2").await;
    // Even if the SSRF check failed, none of these would need DNS or leave this host.
    let hosts = "127.0.0.1 127.1 127.0.1 2130706433 0x7f000001 0x7f.1 0x7f.0.0.1 0177.0.0.1 017700000001 127.000.000.001 \
                 0 0.0.0.0 [::] [::1] [::ffff:127.0.0.1] [::ffff:7f00:1] [0:0:0:0:0:ffff:7f00:1] localhost \
                 LOCALHOST 127.0.0.2@127.0.0.1 a:b@localhost 127.0.0.1#@127.0.0.2 127.0.0.1\\@127.0.0.2";
    for url in hosts.split(' ').flat_map(|host| ["http", "https"].map(|scheme| format!("{scheme}://{host}:{port}/"))) {
        let refused = operator.try_run(&format!("webhook create evil {url}")).await.expect_err(&url);
        assert!(refused.contains("error: ") && refused.contains("webhook"), "{url}: {refused}");
    }
    push_tag(&cluster, "a").await;
    let fails_with = async |needle: &str| {
        let poll = || async {
            operator.run("webhook history turned").await.contains(needle).then_some(()).ok_or_else(String::new)
        };
        wait::until(needle, WAIT_TIMEOUT, poll).await;
    };
    fails_with("address not allowed").await;
    assert!(operator.try_run("webhook ping turned").await.expect_err("forbidden").contains("not a public address"));
    assert_eq!(receiver.connections(), 0);

    receiver.set_behaviour(|request| Reaction::Respond(if request.path == "/turned" { 307 } else { 200 }));
    let peer = cluster.regions[0].peer;
    operator.run(&format!("webhook allow --network 127.0.0.0/8 --network ::1 --port {}", peer.port())).await;
    fails_with("HTTP 307").await;
    assert!(receiver.accepted("/elsewhere").is_empty(), "a redirect is not followed");
    let is_known = || async { operator.run("dns show").await.find("127.0.0.7").ok_or_else(String::new) };
    wait::until("the node to publish its registry address", WAIT_TIMEOUT, is_known).await;
    // On loopback only the port identifies a node, and the node lists its DNS addresses with port 0.
    operator.run("webhook allow --port 0").await;
    for url in [&format!("http://{peer}/"), "https://127.0.0.7:0/"] {
        let refused = operator.try_run(&format!("webhook create evil {url}")).await.expect_err("a node");
        assert!(refused.contains("a node of this cluster"), "{refused}");
    }
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn webhook_goes_through_the_proxy_only_to_allowed_addresses() {
    let (mut cluster, operator, receiver) = start(1, Options::default()).await;
    let proxy = Receiver::plain([127, 0, 0, 1].into()).await;
    cluster.kill(0);
    cluster.regions[0].start_with(&[("HTTP_PROXY", &proxy.url)]);
    cluster.await_ready().await;
    operator.run(&format!("webhook create hook {}/hook --kind tag-moved", receiver.url)).await;
    operator.run("webhook ping hook").await;
    operator.run("webhook forbid --network 127.0.0.1").await;
    let refused = operator.try_run("webhook ping hook").await.expect_err("the address is forbidden");
    assert!(refused.contains("not a public address"), "{refused}");
    assert_eq!((proxy.connections(), receiver.connections()), (1, 0));
    cluster.finish().await;
}
