//! The checks after the load has stopped. Each runs even if an earlier one has failed.

use std::path::PathBuf;
use std::time::Duration;

use domain::site::COPY_HEADER;
use http::{Method, StatusCode};
use tests::client::HttpRequest;
use tests::cluster::WAIT_TIMEOUT;
use tests::image::{Blob, Image, MANIFEST};
use tests::operator::Operator;
use tests::registry::{Registry, RegistryError, retry_until};
use tests::{logs, wait};
use tokio::time::Instant;

use crate::journal::{Counts, Journal, Operation};
use crate::load::Load;
use crate::plan::{BUCKET_REGION, LAYOUT, MIRRORED, REPOSITORIES};
use crate::resources::{RESOURCES, Trend, Verdict, trend};
use crate::schedule::History;
use crate::tag::{Kind, Tag, manifest_path};
use crate::testbed::Testbed;

/// Retention, the trash and garbage collection need about two minutes, one after the other.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A fault can come between storing a file and recording it. A sweep deletes such files, but only once an hour.
const ORPHANS_PER_FAULT: usize = 4;
/// No fault of this test corrupts data. Nodes repair most of these problems, so only their logs show them.
const FORBIDDEN_CODES: [&str; 10] = [
    "last_copy_corrupt",
    "log_entry_corrupt",
    "manifest_corrupt",
    "node_diverged",
    "peers_diverged",
    "state_diverged_without_majority",
    "state_rows_corrupt",
    "state_unreadable",
    "task_panicked",
    "worker_panicked",
];

/// An image that must exist at the end.
struct Tagged<'a> {
    tag: &'a Tag,
    image: Image,
}

pub(crate) async fn check_all(testbed: &mut Testbed, history: &History) {
    testbed.supervise();
    check_content(testbed, history).await;
    testbed.supervise();
    let journal = &testbed.load.journal;
    for region in &testbed.cluster.regions {
        let codes = logs::count_codes(&region.log());
        journal.log(&format!("log codes of {}: {codes:?}", region.name));
        for code in FORBIDDEN_CODES.into_iter().filter(|code| codes.contains_key(*code)) {
            journal.violation(&format!("log of {}", region.name), &format!("it has the code {code}"));
        }
        for panic in logs::unexpected_lines(&region.log(), &[logs::ANY_CODE]) {
            journal.violation(&format!("log of {}", region.name), &panic);
        }
    }
    check_operations(journal);
    check_resources(journal, history);
}

async fn check_content(testbed: &Testbed, history: &History) {
    let load: &Load = &testbed.load;
    let journal = &load.journal;
    let cluster = &testbed.cluster;
    let operator = Operator(cluster.regions[0].endpoint());
    journal.log("the load has stopped; waiting for retention and garbage collection");
    journal.guard("cache", check_cache(load)).await;
    journal.guard("removal of the upstream", operator.run("upstream remove hub --yes")).await;
    let tagged = find_tagged(load).await;
    journal.guard("tag lists", check_tag_lists(load, &tagged)).await;
    journal.guard("deleted images", check_deleted(load, &tagged)).await;
    journal.guard("garbage collection", check_stores(testbed, &tagged, history.faults.len())).await;
    journal.guard("replication", cluster.await_empty_backlog(WAIT_TIMEOUT)).await;
    // Garbage collection has now had its chance to delete too much.
    pull_everywhere(load, &tagged).await;
    journal.guard("verify", operator.run("verify --deep")).await;
    journal.guard("mirror", check_mirror(testbed, &tagged)).await;
    journal.guard("webhook", check_webhook(testbed)).await;
    journal.guard("state hashes", cluster.assert_same_state(WAIT_TIMEOUT)).await;
}

/// Like [`wait::until`], for conditions that take minutes and are expensive to poll.
async fn converge<F: Future<Output = Result<(), String>>>(description: &str, condition: impl Fn() -> F) {
    wait::until(description, CONVERGENCE_TIMEOUT, || async {
        let result = condition().await;
        if result.is_err() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        result
    })
    .await;
}

fn nodes(load: &Load) -> Vec<(&'static str, &Registry)> {
    LAYOUT.map(|member| member.name).into_iter().zip(&load.nodes).take(load.joined()).collect()
}

async fn check_cache(load: &Load) {
    let tag = load.cached_tag();
    let image = tag.model().certain_image().expect("the upstream accepts every push");
    for (name, node) in nodes(load) {
        converge(&format!("{name} to serve the upstream's last image"), || async {
            node.pull_image(tag.repository, &tag.name, &image).await.map(drop).map_err(|error| format!("{error:?}"))
        })
        .await;
    }
}

/// Reads the tags that retention keeps. The model allows several values only after a write with an unknown outcome.
async fn find_tagged(load: &Load) -> Vec<Tagged<'_>> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let mut tagged = Vec::new();
    for tag in load.tags.iter().filter(|tag| tag.kind == Kind::Kept) {
        let read = || async {
            let reading = tag.read(&load.nodes[0], Method::GET).await?;
            if reading.is_stale { Err(RegistryError::Unavailable("stale".to_owned())) } else { Ok(reading.digest) }
        };
        match retry_until(deadline, read).await {
            Ok(Some(digest)) => tagged.extend(tag.model().image(&digest).map(|image| Tagged { tag, image })),
            Ok(None) => {}
            Err(error) => load.journal.violation("final read", &format!("{}:{}: {error:?}", tag.repository, tag.name)),
        }
    }
    tagged
}

async fn check_tag_lists(load: &Load, tagged: &[Tagged<'_>]) {
    for repository in REPOSITORIES {
        let tags = tagged.iter().map(|tagged| tagged.tag).filter(|tag| tag.repository == repository);
        let expected = Vec::from_iter(tags.map(|tag| tag.name.clone()));
        for (name, node) in nodes(load) {
            converge(&format!("{repository} to have the tags {expected:?} at {name}"), || async {
                let listed = node.tags(repository).await.map_err(|error| format!("{error:?}"))?;
                if listed == expected { Ok(()) } else { Err(format!("it has {listed:?}")) }
            })
            .await;
        }
    }
}

/// Every other image of the run was deleted, or has lost its tag and expired.
async fn check_deleted(load: &Load, tagged: &[Tagged<'_>]) {
    let nodes = nodes(load);
    for tag in load.tags.iter().filter(|tag| tag.kind != Kind::Cached) {
        let mut digests = Vec::from_iter(tag.model().written.iter().cloned());
        digests.retain(|digest| tagged.iter().all(|tagged| tagged.image.manifest.digest != *digest));
        for (digest, (name, node)) in digests.iter().zip(nodes.iter().cycle()) {
            converge(&format!("an untagged image to disappear at {name}"), || async {
                // Without this header, each poll would count as a use and keep the image.
                let request =
                    HttpRequest::new(Method::HEAD, manifest_path(tag.repository, digest)).header(COPY_HEADER, "1");
                let response = node.expect(request.header("accept", MANIFEST), StatusCode::NOT_FOUND).await;
                response.map(drop).map_err(|error| format!("{error:?}"))
            })
            .await;
        }
    }
}

async fn check_stores(testbed: &Testbed, tagged: &[Tagged<'_>], faults: usize) {
    let digests = tagged.iter().flat_map(|tagged| &tagged.image.blobs).map(Blob::digest);
    let hashes = Vec::from_iter(digests.map(|digest| digest.replace("sha256:", "")));
    let is_garbage = |file: &PathBuf| !hashes.iter().any(|hash| file.to_string_lossy().contains(hash.as_str()));
    let files_max = ORPHANS_PER_FAULT * faults;
    for region in &testbed.cluster.regions {
        converge(&format!("{} to store at most {files_max} files of no tagged image", region.name), || async {
            let part = "/data/sha256/";
            let mut files = if region.name == BUCKET_REGION { testbed.minio.objects(part) } else { region.files(part) };
            files.retain(is_garbage);
            if files.len() <= files_max { Ok(()) } else { Err(format!("it has {}: {:?}, …", files.len(), files[0])) }
        })
        .await;
    }
}

async fn pull_everywhere(load: &Load, tagged: &[Tagged<'_>]) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    for (name, node) in nodes(load) {
        for Tagged { tag, image } in tagged {
            if let Err(error) = retry_until(deadline, || node.pull_image(tag.repository, &tag.name, image)).await {
                let text = format!("{}:{} at {name}: {error:?}", tag.repository, tag.name);
                load.journal.violation("final pull", &text);
            }
        }
    }
}

async fn check_mirror(testbed: &Testbed, tagged: &[Tagged<'_>]) {
    let target = &testbed.mirror_target;
    for tag in testbed.load.tags.iter().filter(|tag| tag.repository == MIRRORED) {
        let found = tagged.iter().find(|tagged| tagged.tag.repository == MIRRORED && tagged.tag.name == tag.name);
        converge(&format!("the target to have {MIRRORED}:{} as it is here", tag.name), || async {
            if let Some(Tagged { image, .. }) = found {
                let pulled = target.direct().pull_image(MIRRORED, &tag.name, image).await;
                return pulled.map(drop).map_err(|error| format!("{error:?}"));
            }
            let Some(digest) = target.digest(MIRRORED, &tag.name).await else { return Ok(()) };
            Err(format!("it was deleted, but is {digest} at the target"))
        })
        .await;
    }
}

async fn check_webhook(testbed: &Testbed) {
    converge("an event for each acknowledged push", || async {
        let mut missing = testbed.load.acknowledged().clone();
        missing.retain(|digest| !testbed.deliveries().digests.contains(digest));
        missing.first().map_or(Ok(()), |first| Err(format!("{} are missing; the first is {first}", missing.len())))
    })
    .await;
}

/// A cluster that refuses everything would violate no other rule.
fn check_operations(journal: &Journal) {
    let totals = journal.totals();
    for operation in Operation::ALL {
        let counts = totals.operations.get(&operation).cloned().unwrap_or_default();
        let Counts { checked, stale, retryable, last_retryable } = counts;
        if checked <= stale + retryable {
            let seen = format!("{checked} succeeded, {stale} were stale and {retryable} failed");
            journal
                .violation(operation.name(), &format!("most must succeed, but {seen}; last error: {last_retryable}"));
        }
    }
}

fn check_resources(journal: &Journal, history: &History) {
    for (index, resource) in RESOURCES.iter().enumerate() {
        for (member, samples) in LAYOUT.iter().zip(&history.samples) {
            if let Some(Trend { middle, end, verdict: Verdict::Grows }) = trend(index, samples, history.end) {
                let text = format!("the median of {} grew from {middle:.1} to {end:.1}", member.name);
                journal.violation(resource.name, &text);
            }
        }
    }
}
