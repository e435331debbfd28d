//! Pushes the images that a feature starts with, to the cluster or to the remote registry, and causes its refusals.

use std::net::SocketAddr;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http::{Method, StatusCode};
use serde_json::Value;
use tests::client::{Client, HttpRequest};
use tests::cluster::WAIT_TIMEOUT;
use tests::image::{Image, Manifest};
use tests::registry::{Registry, RegistryError, retry_until};
use tokio::time::Instant;

use super::table::Shape;
use crate::console::seed;
use crate::options::Interface;

const CONNECTIONS: usize = 16;
const LAYER_BYTES: u64 = 2048;
/// Keeps the seeds of two interfaces apart, so that neither finds its blobs stored already.
const SEEDS_PER_INTERFACE: u64 = 1 << 24;

/// The repository prefix of an interface, which also starts the names of its accounts and settings.
pub(super) fn prefix(interface: Interface) -> String {
    format!("by-{interface}")
}

/// The first image is the one whose blobs all tags or repositories share.
pub(super) fn image(interface: Interface, number: usize) -> Image {
    Image::new(interface as u64 * SEEDS_PER_INTERFACE + number as u64, &[LAYER_BYTES])
}

/// Returns the digest of the first tag.
pub(super) async fn push(
    registry: &Registry,
    shape: Shape,
    interface: Interface,
    items: usize,
) -> Result<String, String> {
    let pushed = match shape {
        Shape::Tags => push_tags(registry, interface, items).await,
        Shape::Repositories => push_repositories(registry, interface, items).await,
        Shape::Index => push_index(registry, interface, items).await,
    };
    pushed.map_err(|error| format!("cannot push the images: {error:?}"))
}

async fn push_tags(registry: &Registry, interface: Interface, items: usize) -> Result<String, RegistryError> {
    let repository = format!("{}/app", prefix(interface));
    let base = image(interface, 0);
    registry.push_image_with_retries(&repository, "build-0", &base, WAIT_TIMEOUT).await?;
    let put_tag = async |number: usize| {
        put(registry, &repository, &format!("build-{number}"), &seed::manifest(&base, number as u64)).await
    };
    for_each(1..items, put_tag).await?;
    Ok(base.manifest.digest)
}

async fn push_repositories(registry: &Registry, interface: Interface, items: usize) -> Result<String, RegistryError> {
    let name = |number: usize| format!("{}/app-{number}", prefix(interface));
    let base = image(interface, 0);
    registry.push_image_with_retries(&name(0), "v1", &base, WAIT_TIMEOUT).await?;
    let copy = async |number: usize| {
        for blob in &base.blobs {
            let path = format!("/v2/{}/blobs/uploads/?mount={}&from={}", name(number), blob.digest(), name(0));
            let mount = || registry.expect(HttpRequest::new(Method::POST, &path), StatusCode::CREATED);
            retry_until(Instant::now() + WAIT_TIMEOUT, mount).await?;
        }
        put(registry, &name(number), "v1", &base.manifest).await
    };
    for_each(1..items, copy).await?;
    Ok(base.manifest.digest)
}

async fn push_index(registry: &Registry, interface: Interface, items: usize) -> Result<String, RegistryError> {
    let repository = format!("{}/app", prefix(interface));
    let children = Vec::from_iter((0..items).map(|number| image(interface, number)));
    let push_child = async |number: usize| {
        let child = &children[number];
        registry.push_image_with_retries(&repository, &child.manifest.digest, child, WAIT_TIMEOUT).await.map(drop)
    };
    for_each(0..items, push_child).await?;
    let index = Manifest::index(&Vec::from_iter(children.iter().map(|child| &child.manifest)));
    put(registry, &repository, "v1", &index).await?;
    Ok(index.digest)
}

/// Each item is a new robot that tries to push, because the registry keeps only a few refusals of one account.
pub(super) async fn cause_refusals(
    client: &Client,
    address: SocketAddr,
    interface: Interface,
    items: usize,
) -> Result<(), String> {
    let prefix = prefix(interface);
    let refuse = async |number: usize| {
        let created = super::http::call_all(client, &[format!("PUT /robots/{prefix}-{number} {{}}")]).await?;
        let created: Value = serde_json::from_str(&created).unwrap_or_default();
        let secret = created["result"]["secret"].as_str().ok_or("a new robot has no secret")?;
        let robot = Registry::at(format!("https://{prefix}-{number}:{secret}@{address}"));
        let upload = HttpRequest::new(Method::POST, format!("/v2/{prefix}/app-{number}/blobs/uploads/"));
        let refused = robot.expect(upload, StatusCode::FORBIDDEN).await;
        refused.map(drop).map_err(|error| format!("a push without a grant was not refused: {error:?}"))
    };
    for_each(0..items, refuse).await
}

async fn put(registry: &Registry, repository: &str, tag: &str, manifest: &Manifest) -> Result<(), RegistryError> {
    retry_until(Instant::now() + WAIT_TIMEOUT, || registry.put_manifest(repository, tag, manifest)).await.map(drop)
}

async fn for_each<E>(numbers: std::ops::Range<usize>, push_one: impl AsyncFn(usize) -> Result<(), E>) -> Result<(), E> {
    stream::iter(numbers).map(Ok).try_for_each_concurrent(CONNECTIONS, |number| push_one(number)).await
}
