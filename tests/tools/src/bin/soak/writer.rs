//! The clients that push, pull, delete and restore images: one for each repository, and one for the upstream.

use std::sync::Arc;
use std::time::Duration;

use http::{Method, StatusCode};
use serde_json::json;
use tests::client::{HttpRequest, Payload};
use tests::content::{Content, Random};
use tests::image::Image;
use tests::registry::RegistryError;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::journal::Operation;
use crate::load::{Load, random_index, ticks};
use crate::model::Outcome;
use crate::plan::{CACHED, LAYOUT, MIRRORED, REPOSITORIES, UPSTREAM};
use crate::tag::{Kind, Tag, manifest_path, with_timeout};

const WRITE_PERIOD: Duration = Duration::from_millis(500);
const UPSTREAM_PERIOD: Duration = Duration::from_secs(2);
/// How long a writer avoids a node after an error. It would otherwise spend a fault waiting for that node.
const AVOID_DURATION: Duration = Duration::from_secs(10);
/// Above 1 MiB, a layer is replicated during its upload.
const STREAMED_BYTES: u64 = 1536 << 10;
/// Above 16 MiB, a bucket gets a multipart upload.
const MULTIPART_BYTES: u64 = 18 << 20;
const ABANDONED_BYTES: u64 = 128 << 10;

pub(crate) async fn start_writers(load: &Arc<Load>, random: &mut Random, clients: &mut JoinSet<()>) {
    // The cache would remember a 404.
    publish(load, &Image::new(random.next(), &[1_000])).await;
    clients.spawn(update_upstream(Arc::clone(load), Random::new(random.next())));
    for repository in REPOSITORIES {
        clients.spawn(update_repository(Arc::clone(load), repository, Random::new(random.next())));
    }
}

async fn publish(load: &Load, image: &Image) {
    let tag = load.cached_tag();
    tag.model().begin(Some(image), Instant::now());
    load.upstream.push_image(UPSTREAM, &tag.name, image).await;
    tag.model().finish(Outcome::Applied, Instant::now());
}

async fn update_upstream(load: Arc<Load>, random: Random) {
    let mut writer = Writer { load: &load, repository: CACHED, random, failure: None };
    let mut ticks = ticks(UPSTREAM_PERIOD);
    while load.tick(&mut ticks).await {
        let image = writer.new_image();
        publish(&load, &image).await;
        writer.pull(Operation::CachePull, &image).await;
    }
}

async fn update_repository(load: Arc<Load>, repository: &'static str, random: Random) {
    let mut writer = Writer { load: &load, repository, random, failure: None };
    let mut ticks = ticks(WRITE_PERIOD);
    while load.tick(&mut ticks).await {
        match writer.random.below(20) {
            0..12 => writer.push(Kind::Kept).await,
            // Each of these tags is pushed about once a minute, so retention deletes most of them in between.
            12 => writer.push(Kind::Expiring).await,
            13 => writer.abandon_upload().await,
            _ => writer.use_existing_image().await,
        }
    }
}

struct Writer<'a> {
    load: &'a Load,
    repository: &'static str,
    random: Random,
    /// The node and the time of the last error.
    failure: Option<(usize, Instant)>,
}

impl<'a> Writer<'a> {
    fn choose_node(&mut self) -> usize {
        let joined = self.load.joined();
        let node = random_index(&mut self.random, joined);
        let is_avoided = self.failure.is_some_and(|(failed, at)| failed == node && at.elapsed() < AVOID_DURATION);
        if is_avoided { (node + 1) % joined } else { node }
    }

    fn choose_tag(&mut self, kind: Kind) -> &'a Tag {
        let load = self.load;
        let tags = Vec::from_iter(load.tags.iter().filter(|tag| tag.repository == self.repository && tag.kind == kind));
        tags[random_index(&mut self.random, tags.len())]
    }

    fn new_image(&mut self) -> Image {
        // The mock registries keep every blob in memory.
        let may_be_large = ![MIRRORED, CACHED].contains(&self.repository);
        let layer_bytes = match self.random.below(500) {
            0 if may_be_large => MULTIPART_BYTES,
            1..10 if may_be_large => STREAMED_BYTES,
            _ => 1_000 + self.random.below(30_000),
        };
        Image::new(self.random.next(), &[layer_bytes])
    }

    fn record(&mut self, operation: Operation, node: usize, result: Result<bool, RegistryError>) -> bool {
        let is_ok = self.load.journal.record(operation, LAYOUT[node].name, result);
        if !is_ok {
            self.failure = Some((node, Instant::now()));
        }
        is_ok
    }

    fn record_write(&mut self, operation: Operation, node: usize, result: Result<(), RegistryError>) -> bool {
        self.record(operation, node, result.map(|()| false))
    }

    async fn push(&mut self, kind: Kind) {
        let load = self.load;
        let tag = self.choose_tag(kind);
        let image = self.new_image();
        let node = self.choose_node();
        let result = tag.push(&load.nodes[node], &image).await;
        if self.record_write(Operation::Push, node, result) {
            load.acknowledged().push(image.manifest.digest.clone());
            self.pull(Operation::Pull, &image).await;
        }
    }

    /// Pulls by digest, so that even a stale node must return this image or a retryable error.
    async fn pull(&mut self, operation: Operation, image: &Image) {
        let node = self.choose_node();
        let pull = self.load.nodes[node].pull_image(self.repository, &image.manifest.digest, image);
        let result = with_timeout(pull).await;
        self.record(operation, node, result.map(|pulled| pulled.is_stale));
    }

    /// Leaves bytes in the staging directory, which must expire.
    async fn abandon_upload(&mut self) {
        let node = self.choose_node();
        let registry = &self.load.nodes[node];
        let repository = self.repository;
        let bytes = Content::new(self.random.next(), ABANDONED_BYTES).bytes();
        let upload = async move {
            let location = registry.start_upload(repository).await?;
            registry.patch(&location, 0, bytes).await
        };
        let result = with_timeout(upload).await.map(drop);
        self.record_write(Operation::AbandonedUpload, node, result);
    }

    /// Skips a tag whose value is uncertain, so that a 404 is always a violation.
    async fn use_existing_image(&mut self) {
        let tag = self.choose_tag(Kind::Kept);
        let certain_image = tag.model().certain_image();
        let Some(image) = certain_image else { return };
        match self.random.below(6) {
            0 => {
                self.delete(tag, &tag.name).await;
            }
            choice @ (1 | 2) => {
                if self.delete(tag, &image.manifest.digest).await && choice == 1 {
                    self.restore(tag, &image).await;
                }
            }
            _ => self.pull(Operation::Pull, &image).await,
        }
    }

    async fn delete(&mut self, tag: &Tag, reference: &str) -> bool {
        let node = self.choose_node();
        let request = HttpRequest::new(Method::DELETE, manifest_path(self.repository, reference));
        let result = tag.write(None, self.load.nodes[node].expect(request, StatusCode::ACCEPTED)).await;
        self.record_write(Operation::Deletion, node, result)
    }

    async fn restore(&mut self, tag: &Tag, image: &Image) {
        let node = self.choose_node();
        let body = json!({"reference": image.manifest.digest}).to_string();
        let request = HttpRequest::new(Method::POST, format!("/api/v1/trash/{}/restore", self.repository))
            .header("content-type", "application/json")
            .payload(Payload::Literal(body.into()));
        let result = tag.write(Some(image), self.load.nodes[node].expect(request, StatusCode::OK)).await;
        if self.record_write(Operation::Restore, node, result) {
            self.pull(Operation::Pull, image).await;
        }
    }
}
