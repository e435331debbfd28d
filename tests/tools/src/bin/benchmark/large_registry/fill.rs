//! Generates images that share eight layers and have a config of their own, and pushes each with two requests.

use std::cell::Cell;
use std::sync::LazyLock;

use ::tests::client::{Client, HttpRequest, Payload};
use ::tests::cluster::WAIT_TIMEOUT;
use ::tests::content::sha256;
use ::tests::image::MANIFEST;
use ::tests::wait;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http::Method;
use tokio::time::Instant;

use crate::report::number;

/// The prefix of the filled repositories.
pub(super) const PREFIX: &str = "large";
/// The repository that gets the layers first, and later the steady pushes.
pub(super) const STEADY: &str = "steady/app";
const CONNECTIONS: usize = 64;
const LAYERS: u8 = 8;
const LAYER_BYTES: usize = 1024;

static LAYER_DIGESTS: LazyLock<Vec<String>> = LazyLock::new(|| (0..LAYERS).map(|at| sha256(&layer(at))).collect());
/// The `layers` of every manifest, as JSON.
static LAYER_LIST: LazyLock<String> = LazyLock::new(|| {
    let media_type = "application/vnd.oci.image.layer.v1.tar+gzip";
    Vec::from_iter(LAYER_DIGESTS.iter().map(|digest| descriptor(media_type, digest, LAYER_BYTES))).join(",")
});

#[derive(Clone, Copy)]
pub(crate) struct Shape {
    pub(crate) images: u64,
    pub(crate) per_repository: u64,
}

impl Shape {
    pub(super) fn repositories(self) -> u64 {
        self.images.div_ceil(self.per_repository)
    }

    pub(super) fn describe(self) -> String {
        let [images, repositories] = [self.images, self.repositories()].map(|count| count as f64);
        format!("Images: {}. Repositories: {repositories}.", number(images))
    }

    /// The number of images that remain if each repository keeps `last` of them.
    pub(super) fn retained(self, last: u64) -> u64 {
        let full = self.images / self.per_repository;
        full * self.per_repository.min(last) + (self.images % self.per_repository).min(last)
    }
}

pub(super) fn repository(number: u64) -> String {
    format!("{PREFIX}/team-{}/app-{number}", number % 50)
}

fn layer(number: u8) -> Vec<u8> {
    vec![number; LAYER_BYTES]
}

fn descriptor(media_type: &str, digest: &str, size: usize) -> String {
    format!(r#"{{"mediaType":"{media_type}","digest":"{digest}","size":{size}}}"#)
}

/// All images have the same size.
pub(super) struct Image {
    pub(super) tag: String,
    pub(super) config_digest: String,
    config: String,
    manifest: String,
}

impl Image {
    pub(super) fn new(number: u64) -> Image {
        let config = format!(r#"{{"architecture":"amd64","os":"linux","comment":"{number:020}"}}"#);
        let config_digest = sha256(config.as_bytes());
        let entry = descriptor("application/vnd.oci.image.config.v1+json", &config_digest, config.len());
        let layers = LAYER_LIST.as_str();
        let manifest =
            format!(r#"{{"schemaVersion":2,"mediaType":"{MANIFEST}","config":{entry},"layers":[{layers}]}}"#);
        Image { tag: format!("build-{number}"), config_digest, config, manifest }
    }

    /// The size of this many images, with each layer counted once.
    pub(super) fn total_bytes(images: u64) -> u64 {
        let Image { config, manifest, .. } = Image::new(0);
        images * (config.len() + manifest.len()) as u64 + u64::from(LAYERS) * LAYER_BYTES as u64
    }

    /// The repository must have the layers.
    pub(super) async fn push(&self, client: &Client, repository: &str) -> Result<(), String> {
        upload(client, repository, &self.config_digest, self.config.clone().into_bytes()).await?;
        let request = HttpRequest::new(Method::PUT, format!("/v2/{repository}/manifests/{}", self.tag));
        let body = Payload::Literal(self.manifest.clone().into());
        send(client, request.header("content-type", MANIFEST).payload(body), 201).await.map(drop)
    }
}

/// Returns the body if the response has the expected status.
pub(super) async fn send(client: &Client, request: HttpRequest, status: u16) -> Result<bytes::Bytes, String> {
    let path = request.path.clone();
    let response = client.send(request).await.map_err(|error| format!("{path}: {error:?}"))?;
    if response.status == status {
        Ok(response.body)
    } else {
        Err(format!("{path}: {} {:.200}", response.status, response.text()))
    }
}

async fn upload(client: &Client, repository: &str, digest: &str, bytes: Vec<u8>) -> Result<(), String> {
    let request = HttpRequest::new(Method::POST, format!("/v2/{repository}/blobs/uploads/?digest={digest}"));
    let request = request.header("content-type", "application/octet-stream").payload(Payload::Literal(bytes.into()));
    send(client, request, 201).await.map(drop)
}

async fn mount_layers(client: &Client, repository: &str) -> Result<(), String> {
    for digest in LAYER_DIGESTS.iter() {
        let path = format!("/v2/{repository}/blobs/uploads/?mount={digest}&from={STEADY}");
        send(client, HttpRequest::new(Method::POST, path), 201).await?;
    }
    Ok(())
}

async fn for_each_number(count: u64, step: impl AsyncFn(u64) -> Result<(), String>) -> Result<(), String> {
    stream::iter(0..count).map(|number| step(number)).buffer_unordered(CONNECTIONS).try_collect().await
}

/// Returns the pushes per second in the first and in the last tenth.
pub(crate) async fn registry(client: &Client, shape: Shape) -> Result<[f64; 2], String> {
    for (number, digest) in (0..LAYERS).zip(LAYER_DIGESTS.iter()) {
        wait::try_until(WAIT_TIMEOUT, || upload(client, STEADY, digest, layer(number))).await?;
    }
    eprintln!("mounting the layers in {} repositories", shape.repositories());
    for_each_number(shape.repositories(), async |number| {
        let name = repository(number);
        wait::try_until(WAIT_TIMEOUT, || mount_layers(client, &name)).await
    })
    .await?;
    let tenth = shape.images / 10;
    let pushed = Cell::new(0_u64);
    let tenth_started = Cell::new(Instant::now());
    let first_rate = Cell::new(None);
    let last_rate = Cell::new(0.0);
    for_each_number(shape.images, async |number| {
        let image = Image::new(number);
        let name = repository(number / shape.per_repository);
        wait::try_until(WAIT_TIMEOUT, || image.push(client, &name)).await?;
        pushed.set(pushed.get() + 1);
        if pushed.get().is_multiple_of(tenth) {
            let rate = tenth as f64 / tenth_started.replace(Instant::now()).elapsed().as_secs_f64();
            eprintln!("pushed {} images, {rate:.0} per second", pushed.get());
            first_rate.set(first_rate.get().or(Some(rate)));
            last_rate.set(rate);
        }
        Ok(())
    })
    .await?;
    Ok([first_rate.get().unwrap_or_default(), last_rate.get()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_differ_but_have_the_same_size() {
        let [first, last] = [0, u64::MAX].map(Image::new);
        assert_ne!(first.manifest, last.manifest);
        assert_eq!((first.config.len(), first.manifest.len()), (last.config.len(), last.manifest.len()));
        let manifest: serde_json::Value = serde_json::from_str(&first.manifest).unwrap();
        assert_eq!(manifest["layers"].as_array().map(Vec::len), Some(8));
    }

    #[test]
    fn last_repository_may_be_smaller_than_the_rule() {
        let shape = Shape { images: 430, per_repository: 200 };
        assert_eq!((shape.repositories(), shape.retained(100)), (3, 230));
    }
}
