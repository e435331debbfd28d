//! Object store faults.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::try_join_all;
use http::{Method, StatusCode};
use tests::bucket::proxy::{Fault, Proxy};
use tests::client::{HttpRequest, Payload};
use tests::content::Content;
use tests::operator::Operator;
use tests::registry::{Registry, RegistryError, retry_until};
use tokio::time::Instant;

use super::disk::LOST_BLOBS_MAX;
use super::replicas::THROTTLED_RATE;
use super::{FaultContext, InjectionResult};
use crate::invariant::Invariant;
use crate::journal::Injection;
use crate::link::Link;
use crate::partition::Partition;
use crate::testbed::{Member, Store, WAIT_TIMEOUT};
use crate::tool;

/// Share of requests affected by a temporary fault.
const TEMPORARY_FAULT_PERMILLE: u64 = 300;
/// Share of requests affected by a fault that is never healed.
const PERMANENT_FAULT_PERMILLE: u64 = 20;
/// Large enough to require a multipart upload.
const LARGE_BLOB_BYTES: u64 = 17_000_000;
/// One in this many faults is accompanied by a large upload.
const LARGE_EVERY: u64 = 4;
/// A sync lists thousands of prefixes, on a server that shares its CPUs with the entire testbed.
const SYNC_TIMEOUT: Duration = Duration::from_secs(300);
/// Roughly the time needed to complete a large upload.
const CLOSING_MS: u64 = 300;
/// The default of `writes.response_max`.
const RESPONSE_MAX: Duration = Duration::from_secs(19);
const REPOSITORY: &str = "large";

/// Each victim with its proxy and the object store.
fn stores<'a>(context: &FaultContext<'a>) -> Result<Vec<(&'a Member, &'a Proxy, &'a Store)>, String> {
    let store = context.testbed.store.as_ref().ok_or("the scenario has no object store")?;
    Ok(context
        .victims
        .iter()
        .map(|member| (&context.testbed.members[*member], &store.proxies[*member], store))
        .collect())
}

/// An upload of a large blob that only needs its closing request.
struct Upload {
    registry: Registry,
    content: Content,
    location: String,
}

impl Upload {
    /// Sends all bytes of a large blob without completing the upload.
    async fn begin(member: &Member, seed: u64) -> Result<Upload, String> {
        let (registry, content) = (Registry::at(member.http.to_string()), Content::new(seed, LARGE_BLOB_BYTES));
        let deadline = Instant::now() + WAIT_TIMEOUT;
        let begun = retry_until(deadline, async || {
            let location = registry.start_upload(REPOSITORY).await?;
            registry.patch(&location, 0, content.bytes()).await
        });
        let location = begun.await.map_err(|error| format!("{error:?}"))?;
        Ok(Upload { registry, content, location })
    }

    /// Sends the closing request once.
    async fn finish(&self) -> Result<(), RegistryError> {
        self.registry.finish_upload(&self.location, self.content.digest(), Payload::Empty).await.map(drop)
    }

    /// Retries the closing request. After a lost response the session is gone, so a readable blob also counts as
    /// success.
    async fn finish_with_retries(&self) -> Result<(), RegistryError> {
        let done = retry_until(Instant::now() + WAIT_TIMEOUT, || self.finish()).await;
        if done.is_err() && self.verify().await.is_ok() { Ok(()) } else { done }
    }

    /// Checks that the upload completes and is readable after healing, whatever the first `result` was.
    async fn verify_after_heal(&self, context: &FaultContext<'_>, member: &Member, result: Result<(), RegistryError>) {
        // Retry as a real client would.
        let result = if result.is_err() { self.finish_with_retries().await } else { result };
        if let Err(error) = result {
            let description = format!("a large upload still fails after the object store recovered: {error:?}");
            context.testbed.recorder.record_violation(Invariant::ResumableUploads, member.name, description);
        } else if let Err(error) = self.verify().await {
            let description = format!("cannot pull an acknowledged large blob: {error:?}");
            context.testbed.recorder.record_violation(Invariant::Durability, member.name, description);
        }
    }

    async fn verify(&self) -> Result<(), RegistryError> {
        let (digest, len) = (self.content.digest(), self.content.len());
        retry_until(Instant::now() + WAIT_TIMEOUT, || self.registry.pull_blob(REPOSITORY, digest, len)).await
    }
}

/// Injects `fault` into a share of the requests. Sometimes also verifies a concurrent large upload.
pub(super) async fn fail_intermittently(context: &FaultContext<'_>, fault: Fault) -> InjectionResult {
    let stores = stores(context)?;
    stores.iter().for_each(|(_, proxy, _)| proxy.set_faults(&[(fault, TEMPORARY_FAULT_PERMILLE)]));
    let pushing = async {
        let (member, ..) = stores.first().filter(|_| context.seed.is_multiple_of(LARGE_EVERY))?;
        let upload = Upload::begin(member, context.seed).await.ok()?;
        let result = upload.finish().await;
        Some((member, upload, result))
    };
    let (pushed, ()) = tokio::join!(pushing, context.wait_duration());
    stores.iter().for_each(|(_, proxy, _)| proxy.heal());
    if let Some((member, upload, result)) = pushed {
        upload.verify_after_heal(context, member, result).await;
    }
    Ok(Injection::Done)
}

/// Kills the object store server during a large upload, and restarts it.
pub(super) async fn kill_server(context: &FaultContext<'_>) -> InjectionResult {
    let (member, _, store) = *stores(context)?.first().ok_or("the fault has no victim")?;
    let upload = match Upload::begin(member, context.seed).await {
        Ok(upload) => upload,
        Err(reason) => return Ok(Injection::Skipped(reason)),
    };
    let killing = async {
        tokio::time::sleep(Duration::from_millis(context.seed % CLOSING_MS)).await;
        store.server().kill();
        context.wait_duration().await;
        store.restart().await
    };
    let (result, started) = tokio::join!(upload.finish(), killing);
    started?;
    upload.verify_after_heal(context, member, result).await;
    // Later faults assume a working store.
    for member in &context.testbed.members {
        let registry = Registry::at(member.http.to_string());
        let ready = || registry.expect(HttpRequest::new(Method::GET, "/readyz?for=push"), StatusCode::OK);
        if let Err(error) = retry_until(Instant::now() + WAIT_TIMEOUT, ready).await {
            let description = format!("the member still refuses pushes after the object store recovered: {error:?}");
            context.testbed.recorder.record_violation(Invariant::ResumableUploads, member.name, description);
        }
    }
    Ok(Injection::Done)
}

/// Flips bits in transit for every member. The fault is never healed, so it also affects the final reads.
pub(super) async fn flip_bits(context: &FaultContext<'_>) -> InjectionResult {
    let store = context.testbed.store.as_ref().ok_or("the scenario has no object store")?;
    store.proxies.iter().for_each(|proxy| {
        proxy.set_faults(&[
            (Fault::CorruptUpload, PERMANENT_FAULT_PERMILLE),
            (Fault::CorruptDownload, PERMANENT_FAULT_PERMILLE),
        ])
    });
    context.wait_duration().await;
    Ok(Injection::Done)
}

/// Drops the store's completion response or fails its listings. The node must not refuse a large upload because of it.
pub(super) async fn fail_during_upload(context: &FaultContext<'_>, fault: Fault) -> InjectionResult {
    for (member, proxy, _) in stores(context)? {
        let upload = match Upload::begin(member, context.seed).await {
            Ok(upload) => upload,
            Err(reason) => return Ok(Injection::Skipped(reason)),
        };
        proxy.set_faults(&[(fault, 1000)]);
        let started = Instant::now();
        let result = match upload.finish().await {
            // On starved cores, the wait for replicas and the commit can exceed the response deadline with any store.
            Err(RegistryError::Unknown(_)) if started.elapsed() >= RESPONSE_MAX => upload.finish().await,
            result => result,
        };
        proxy.heal();
        if let Err(error) = result {
            let description = format!("a large upload failed on a recoverable store fault: {error:?}");
            context.testbed.recorder.record_liveness_violation(member.name, description);
            upload.finish_with_retries().await.ok();
        }
    }
    Ok(Injection::Done)
}

/// Pushes an image to a region with a shared bucket while replication is throttled, then deletes it from the bucket.
/// The image must survive.
pub(super) async fn delete_from_shared_bucket(context: &FaultContext<'_>) -> InjectionResult {
    const SHARING_REGIONS: [usize; 2] = [0, 1];
    let testbed = context.testbed;
    let store = testbed.store.as_ref().filter(|store| store.is_shared).ok_or("no regions share a bucket")?;
    let member = &testbed.members[SHARING_REGIONS[usize::from(context.seed.is_multiple_of(2))]];
    let throttle = Link { rate: THROTTLED_RATE, ..Link::default() };
    let throttle = testbed.wan.impair(Partition::Outbound.pairs(&SHARING_REGIONS, testbed.members.len()), throttle);
    let pushed = match context.canary.push(member, context.seed).await {
        Ok(pushed) => pushed,
        Err(reason) => return Ok(Injection::Skipped(format!("the push failed: {reason}"))),
    };
    let blobs = pushed.hex_digests();
    if testbed.lost_blobs.fetch_add(blobs.len(), Ordering::Relaxed) + blobs.len() > LOST_BLOBS_MAX {
        return Ok(Injection::Skipped("the run's limit on lost blobs is reached".to_owned()));
    }
    let bucket = store.objects(member.identity.region);
    let image_objects = || {
        let objects = store.server().objects("/data/").into_iter().filter(|object| object.starts_with(&bucket));
        objects.filter(|object| blobs.iter().any(|blob| belongs_to(object, blob))).collect::<Vec<PathBuf>>()
    };
    for object in image_objects() {
        if let Err(error) = fs::remove_dir_all(&object) {
            return Ok(Injection::Unknown(format!("{}: {error}", object.display())));
        }
    }
    drop(throttle);
    let syncs =
        SHARING_REGIONS.map(async |sharer| Operator(testbed.members[sharer].endpoint()).sync(SYNC_TIMEOUT).await);
    if let Err(error) = try_join_all(syncs).await {
        testbed.recorder.record_liveness_violation(member.name, format!("sync of the shared bucket failed: {error}"));
    }
    let restored = tool::until(WAIT_TIMEOUT, async || match image_objects().len() {
        count if count >= blobs.len() => Ok(()),
        count => Err(format!("{count} of {} blobs were restored", blobs.len())),
    });
    if let Err(error) = restored.await {
        testbed.recorder.record_liveness_violation(
            member.name,
            format!("the bucket was not repaired after losing {} blobs: {error}", blobs.len()),
        );
    }
    context.canary.verify_everywhere(testbed, &pushed).await;
    Ok(Injection::Done)
}

fn belongs_to(object: &Path, blob: &str) -> bool {
    object.file_name().is_some_and(|name| name.to_string_lossy().starts_with(blob))
}

/// Hides the outcome of a large upload and delays deletions. The first attempt's cleanup must not delete the retried
/// upload.
pub(super) async fn delay_deletions(context: &FaultContext<'_>) -> InjectionResult {
    for (member, proxy, store) in stores(context)? {
        let upload = match Upload::begin(member, context.seed).await {
            Ok(upload) => upload,
            Err(reason) => return Ok(Injection::Skipped(reason)),
        };
        proxy.set_faults(&[(Fault::LostComplete, 1000), (Fault::NoHeads, 1000), (Fault::LateDeletions, 1000)]);
        let result = upload.finish().await;
        proxy.heal();
        if result.is_ok() {
            let description = "the member acknowledged a large blob that the store had not confirmed".to_owned();
            context.testbed.recorder.record_violation(Invariant::Durability, member.name, description);
        }
        let retried = upload.finish_with_retries().await;
        let delivered = tokio::time::timeout(WAIT_TIMEOUT, proxy.deliver_deletions()).await;
        delivered.map_err(|_| "the store did not answer the delayed deletions".to_owned())?;
        if let Err(error) = retried {
            return Ok(Injection::Unknown(format!("{error:?}")));
        }
        let dangling = store.server().dangling_markers();
        if !dangling.is_empty() {
            let description = format!("an acknowledged blob is missing from its bucket: {dangling:?}");
            context.testbed.recorder.record_violation(Invariant::Durability, member.name, description);
        }
    }
    Ok(Injection::Done)
}
