//! Uploads layers that span several checkpoints. The client interrupts some requests, and faults interrupt others.
//!
//! Every upload with acknowledged bytes must complete after healing, and the buckets must end without parts.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tests::content::{Content, PIECE_BYTES, Random};
use tests::image::Image;
use tests::registry::{Registry, RegistryError};
use tests::upload::Upload;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::MemberEndpoints;
use crate::invariant::Invariant;
use crate::testbed::WAIT_TIMEOUT;

const REPOSITORY: &str = "uploads/large";
/// More than two checkpoints of 16 MiB.
const LAYER_BYTES_MIN: u64 = 34 * PIECE_BYTES;
/// A session is durable from its first acknowledged chunk. A small one gets through between two faults.
const FIRST_CHUNK_BYTES: u64 = 1000;
/// Together, the layers fill less than half of a node's disk.
const UPLOADS_MAX: u32 = 48;
/// The pause between uploads grows by this much, so that they spread over short and long runs.
const PAUSE_STEP: Duration = Duration::from_millis(1500);
const REQUEST_PAUSE: Duration = Duration::from_millis(300);

type Violation = (Invariant, String);

/// The running client.
pub(crate) struct LargeUploads {
    is_healed: Arc<AtomicBool>,
    task: JoinSet<Result<(), Violation>>,
}

impl LargeUploads {
    pub(crate) fn start(members: &[MemberEndpoints], seed: u64) -> LargeUploads {
        let registries = Vec::from_iter(members.iter().map(|member| Registry::at(member.http.to_string())));
        let is_healed = Arc::<AtomicBool>::default();
        let client = Client { random: Random::new(seed ^ 3), is_healed: is_healed.clone(), resumptions: 0 };
        let mut task = JoinSet::new();
        task.spawn(async move { client.run(&registries).await });
        LargeUploads { is_healed, task }
    }

    /// Completes the open upload, and pulls every acknowledged image from every member. Call it after healing.
    pub(crate) async fn finish(self) -> Result<(), Violation> {
        self.is_healed.store(true, Ordering::Relaxed);
        self.task.join_all().await.into_iter().collect()
    }
}

struct Client {
    random: Random,
    is_healed: Arc<AtomicBool>,
    /// Requests that were interrupted or failed.
    resumptions: usize,
}

impl Client {
    fn is_healed(&self) -> bool {
        self.is_healed.load(Ordering::Relaxed)
    }

    fn pick<'a>(&mut self, registries: &'a [Registry]) -> &'a Registry {
        &registries[self.random.below(registries.len() as u64) as usize]
    }

    async fn run(mut self, registries: &[Registry]) -> Result<(), Violation> {
        let mut images = Vec::new();
        let mut uploads = 0;
        let mut next_start = Instant::now();
        while !self.is_healed() {
            sleep(REQUEST_PAUSE).await;
            if uploads == UPLOADS_MAX || Instant::now() < next_start {
                continue;
            }
            let layer = Content::new(self.random.next(), LAYER_BYTES_MIN + self.random.below(6 * PIECE_BYTES));
            let registry = self.pick(registries);
            let Ok(mut upload) = Upload::open(registry, REPOSITORY, &layer).await else { continue };
            if upload.patch(0..FIRST_CHUNK_BYTES).await.is_err() {
                continue;
            }
            let mut image = tokio::task::block_in_place(|| Image::from_layers(0, std::slice::from_ref(&layer)));
            let sent = self.send(upload, layer.len(), registries).await;
            sent.map_err(|reason| (Invariant::ResumableUploads, format!("the upload of {} {reason}", layer.digest())))?;
            uploads += 1;
            let tag = format!("v{uploads}");
            let layers = image.blobs.split_off(1);
            if registry.push_image_with_retries(REPOSITORY, &tag, &image, WAIT_TIMEOUT).await.is_ok() {
                image.blobs.extend(layers);
                images.push((tag, image));
            }
            next_start = Instant::now() + PAUSE_STEP * uploads;
        }
        println!("{uploads} large uploads, {} resumptions, {} images acknowledged", self.resumptions, images.len());
        for (tag, image) in &images {
            for registry in registries {
                let pulled = registry.pull_image_with_retries(REPOSITORY, tag, image, WAIT_TIMEOUT).await;
                pulled
                    .map_err(|error| (Invariant::Durability, format!("cannot pull {REPOSITORY}:{tag}: {error:?}")))?;
            }
        }
        Ok(())
    }

    /// Drives an upload until its session ends. Each step goes to a random member.
    async fn send<'a>(&mut self, mut upload: Upload<'a>, len: u64, registries: &'a [Registry]) -> Result<(), String> {
        let mut acknowledged = FIRST_CHUNK_BYTES;
        let mut may_be_closed = false;
        let mut last_error = None;
        let mut deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            if !self.is_healed() {
                deadline = Instant::now() + WAIT_TIMEOUT;
            } else if Instant::now() > deadline {
                return Err(format!("still fails after healing: {last_error:?}"));
            }
            sleep(REQUEST_PAUSE).await;
            upload.registry = self.pick(registries);
            let result = match upload.offset().await {
                Ok(None) if may_be_closed => return Ok(()),
                Ok(Some(offset)) if offset == len => {
                    may_be_closed = true;
                    let Err(error) = upload.close().await else { return Ok(()) };
                    Err(error)
                }
                Ok(Some(offset)) if (acknowledged..len).contains(&offset) => {
                    let end = len.min(offset + PIECE_BYTES + self.random.below(LAYER_BYTES_MIN));
                    let result = self.send_chunk(&mut upload, offset, end).await;
                    self.resumptions += usize::from(result.is_err());
                    result.map(|()| acknowledged = end)
                }
                Ok(offset) => return Err(format!("had {acknowledged} bytes acknowledged, but is at {offset:?}")),
                Err(error) => Err(error),
            };
            match result {
                Err(RegistryError::Unexpected(text)) if text.contains("DIGEST_INVALID") => {
                    return Err(format!("has other bytes than the client sent: {text}"));
                }
                result => last_error = result.err(),
            }
        }
    }

    async fn send_chunk(&mut self, upload: &mut Upload<'_>, offset: u64, end: u64) -> Result<(), RegistryError> {
        if self.is_healed() || self.random.below(3) > 0 {
            return upload.patch(offset..end).await;
        }
        // The request stays open for a while, so that faults meet it.
        upload.interrupt(offset..end - 1, async { sleep(PAUSE_STEP).await }).await;
        Err(RegistryError::Unknown("the client interrupted its request".to_owned()))
    }
}
