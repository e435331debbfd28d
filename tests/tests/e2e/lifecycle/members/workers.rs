//! Webhooks, imports and mirrors that belong to a region continue on a sibling when their member is killed.

use serde_json::Value;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::Image;
use tests::layout::{Member, VIRGINIA};
use tests::operator::Operator;
use tests::receiver::Receiver;
use tests::source_registry::{Match, SourceRegistry};
use tests::wait;

use super::{await_json, pull, push};

/// Each command that shows a piece of work, and the field that names its member.
const WORKERS: [(&str, &str); 3] =
    [("webhook list", "owner_member"), ("import status old", "member"), ("mirror status team", "member")];

/// The other ends of the webhook and the mirror.
struct Consumers {
    receiver: Receiver,
    target: SourceRegistry,
}

impl Consumers {
    /// Pushes a new image to paris, and waits until the webhook and the mirror of virginia have passed it on.
    async fn await_new_tag(&self, cluster: &Cluster, seed: u64) {
        let image = Image::new(seed, &[1_000]);
        let tag = format!("v{seed}");
        push(cluster, 0, "team/app", &tag, &image).await;
        wait::until("the webhook and the mirror", WAIT_TIMEOUT, || async {
            let is_delivered = self.receiver.events("/ready").iter().any(|event| event["tag"] == tag.as_str());
            let is_mirrored = self.target.digest("team/app", &tag).await.is_some();
            if is_delivered && is_mirrored {
                Ok(())
            } else {
                Err(format!("delivered {is_delivered}, mirrored {is_mirrored}"))
            }
        })
        .await;
    }
}

async fn await_worker(paris: &Operator, (command, field): (&str, &str), member: &str) {
    await_json(paris, command, |status| status[field] == member).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn sibling_continues_the_work_of_a_killed_member() {
    let layout = vec![Member::plain("paris"), VIRGINIA[0], VIRGINIA[1]];
    let allowed = vec!["import_failed", "mirror_stalled", "mirror_failing", "mirror_images_failed"];
    let (mut cluster, paris, receiver) =
        crate::observability::webhooks::start(3, Options { layout, allowed, ..Options::default() }).await;
    let consumers = Consumers { receiver, target: SourceRegistry::start().await };
    let Consumers { receiver, target } = &consumers;
    paris.run(&format!("webhook create deploy {}/ready --region virginia --kind region-ready", receiver.url)).await;
    paris.run(&format!("mirror create team {} {} --via virginia", target.url(), target.allow_flags())).await;
    consumers.await_new_tag(&cluster, 1).await;

    // A held manifest keeps the import from ending before the kill.
    let source = SourceRegistry::start().await;
    let imported = Image::new(100, &[1_000]);
    source.push_image("app", "held", &imported).await;
    let gate = source.hold(Match::manifests().reference("held"), 0);
    let from = format!("--from {} {} --repository app --prefix old", source.url(), source.allow_flags());
    paris.run(&format!("import start old {from} --via virginia")).await;
    gate.reached().await;

    // All three run on the first member, unless it was briefly unreachable.
    let hook = await_json(&paris, "webhook list", |hook| hook["owner"] == "virginia").await;
    let (victim, sibling) = if hook["owner_member"] == cluster.regions[1].name { (1, 2) } else { (2, 1) };
    cluster.kill(victim);
    for worker in WORKERS {
        await_worker(&paris, worker, cluster.regions[sibling].name).await;
    }
    gate.release();
    await_json(&paris, "import status old", |status| status["busy"] == false).await;
    pull(&cluster, sibling, "old/app", "held", &imported).await;
    // The dead member blocks no deployment.
    consumers.await_new_tag(&cluster, 2).await;
    paris.run("wait --for complete=team/app:v2@virginia --timeout 90s").await;

    // The returning member reports the image that it has missed.
    cluster.restart(victim);
    cluster.await_ready().await;
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    consumers.await_new_tag(&cluster, 3).await;
    cluster.await_empty_backlog(WAIT_TIMEOUT).await;
    assert_one_event_per_tag_and_region(&paris).await;
    cluster.finish().await;
}

async fn assert_one_event_per_tag_and_region(paris: &Operator) {
    let expected = ["paris v1", "paris v2", "paris v3", "virginia v1", "virginia v2", "virginia v3"];
    let describe = |event: &Value| ["region", "tag"].map(|field| event[field].as_str().unwrap_or("-")).join(" ");
    let mut events = wait::until("the events of both regions", WAIT_TIMEOUT, || async {
        let events: Vec<String> =
            paris.json("events --kind region-ready --prefix team").await?.iter().map(describe).collect();
        if events.len() >= expected.len() { Ok(events) } else { Err(format!("{events:?}")) }
    })
    .await;
    events.sort();
    assert_eq!(events, expected);
}
