//! Fills a registry through the OCI API.

use futures_util::{StreamExt as _, stream};
use http::{Method, StatusCode};
use serde_json::{Value, json};
use tests::client::HttpRequest;
use tests::cluster::WAIT_TIMEOUT;
use tests::content::Content;
use tests::image::{Image, MANIFEST, Manifest};
use tests::registry::{Registry, retry_until};
use tokio::time::Instant;

/// The repository with the most tags. It has every blob.
pub(crate) const LARGE: &str = "team-0/builds";
const CONNECTIONS: usize = 32;
/// Every manifest is distinct, but this many use the same blobs, which keeps the number of uploads low.
const MANIFESTS_PER_IMAGE: u64 = 50;

/// A config, a layer that all images have, and a layer of its own.
pub(crate) fn image(seed: u64) -> Image {
    Image::from_layers(seed, &[Content::new(0, 4096), Content::new(seed + 1, 1024)])
}

pub(crate) fn manifest(image: &Image, number: u64) -> Manifest {
    let mut body: Value = serde_json::from_slice(&image.manifest.body).expect("a manifest is JSON");
    body["annotations"] = json!({ "org.opencontainers.image.version": number.to_string() });
    Manifest::new(MANIFEST, body.to_string().into())
}

async fn for_each_number(count: u64, step: impl AsyncFn(u64)) {
    stream::iter(0..count).for_each_concurrent(CONNECTIONS, |number| step(number)).await;
}

async fn put(registry: &Registry, repository: &str, tag: &str, manifest: &Manifest) {
    retry_until(Instant::now() + WAIT_TIMEOUT, || registry.put_manifest(repository, tag, manifest))
        .await
        .expect("a put");
}

/// Pushes the tags `build-0` and up to [`LARGE`], and returns the images whose blobs they use.
pub(crate) async fn tags(registry: &Registry, count: u64) -> Vec<Image> {
    let images: Vec<Image> = (0..count / MANIFESTS_PER_IMAGE).map(image).collect();
    for_each_number(images.len() as u64, async |number| {
        let image = &images[number as usize];
        registry.push_image_with_retries(LARGE, "latest", image, WAIT_TIMEOUT).await.expect("a push");
    })
    .await;
    for_each_number(count, async |number| {
        put(registry, LARGE, &format!("build-{number}"), &manifest(&images[number as usize % images.len()], number))
            .await;
    })
    .await;
    images
}

/// Half of the repositories are in 50 namespaces. The others are at the top level, the worst case for the prefix tree.
pub(crate) async fn registry(registry: &Registry, scale: u64) {
    eprintln!("pushing {scale} tags");
    let images = tags(registry, scale).await;
    eprintln!("pushing {scale} repositories");
    for_each_number(scale, async |number| {
        let namespace = if number % 2 == 0 { format!("team-{}/", number / 2 % 50) } else { String::new() };
        let (name, image) = (format!("{namespace}service-{number}"), &images[number as usize % images.len()]);
        for blob in &image.blobs {
            let path = format!("/v2/{name}/blobs/uploads/?mount={}&from={LARGE}", blob.digest());
            let mount = || registry.expect(HttpRequest::new(Method::POST, &path), StatusCode::CREATED);
            retry_until(Instant::now() + WAIT_TIMEOUT, mount).await.expect("a mount");
        }
        put(registry, &name, "latest", &manifest(image, number)).await;
    })
    .await;
}
