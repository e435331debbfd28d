//! Listings, sizes, search, image details and unused images, through the CLI and the management API.

mod images;
mod listings;
mod rollback;
mod unused;

use bytes::Bytes;
use http::Method;
use serde_json::{Value, json};
use tests::client::{HttpRequest, HttpResponse};
use tests::cluster::{Cluster, Options};
use tests::content::Content;
use tests::image::{Blob, Image, MANIFEST, Manifest};
use tests::operator::Operator;
use tests::registry::Registry;

const BASE_BYTES: u64 = 10_000;

/// A cluster, with clients of its first region.
struct Fixture {
    cluster: Cluster,
    registry: Registry,
    cli: Operator,
}

impl Fixture {
    async fn start(regions: usize, mut options: Options) -> Fixture {
        options.settings.push(("reads.pull_count_interval", "\"200ms\"".to_owned()));
        let cluster = Cluster::start(regions, options).await;
        Fixture { registry: cluster.at(0), cli: Operator(cluster.regions[0].endpoint()), cluster }
    }

    async fn open() -> Fixture {
        Fixture::start(1, Options::default()).await
    }

    async fn with_login() -> Fixture {
        Fixture::start(1, Options { login: true, ..Options::default() }).await
    }

    /// A robot with one grant, such as `pull team`.
    async fn robot(&self, name: &str, grant: &str) -> Registry {
        let secret = self.cli.run(&format!("robot create {name}")).await;
        self.cli.run(&format!("grant {name} {grant}")).await;
        Registry::at(format!("{name}:{}@{}", secret.trim(), self.cluster.regions[0].http))
    }

    /// Pushes an image that has the common base layer. Without a tag, it is pushed by digest.
    async fn push(&self, name: &str, seed: u64) -> Image {
        let image = Image::from_layers(seed, &[Content::new(0, BASE_BYTES), Content::new(seed, 1000)]);
        let (repository, reference) = name.split_once(':').unwrap_or((name, &image.manifest.digest));
        self.registry.push_image(repository, reference, &image).await.expect("the push succeeds");
        image
    }

    /// Pushes a manifest with an empty config and these further fields to the repository `app`.
    async fn push_artifact(&self, tag: Option<&str>, mut fields: Value) -> Manifest {
        fields["schemaVersion"] = 2.into();
        fields["config"] = empty_blob("application/vnd.oci.empty.v1+json");
        let manifest = Manifest::new(MANIFEST, fields.to_string().into());
        self.registry.push_blob("app", &Blob::Literal(Bytes::from_static(b"{}"))).await.expect("the push succeeds");
        self.registry.put_manifest("app", tag.unwrap_or(&manifest.digest), &manifest).await.expect("the push succeeds");
        manifest
    }

    async fn json(&self, command: &str) -> Value {
        self.cli.json(command).await.expect("the command succeeds").remove(0)
    }
}

fn empty_blob(media_type: &str) -> Value {
    json!({ "mediaType": media_type, "digest": tests::content::sha256(b"{}"), "size": 2 })
}

fn descriptor(manifest: &Manifest) -> Value {
    json!({ "mediaType": manifest.media_type, "digest": manifest.digest, "size": manifest.body.len() })
}

fn signature_tag(manifest: &Manifest) -> String {
    manifest.digest.replace(':', "-") + ".sig"
}

/// The size of an image without the base layer.
fn own_bytes(image: &Image) -> u64 {
    image.blobs.iter().map(Blob::len).sum::<u64>() + image.manifest.body.len() as u64 - BASE_BYTES
}

fn size(shared: u64, exclusive: u64) -> Value {
    json!({ "bytes": shared + exclusive, "shared_bytes": shared, "exclusive_bytes": exclusive })
}

async fn send(client: &Registry, method: Method, path: &str) -> HttpResponse {
    client.send(HttpRequest::new(method, path)).await.expect("a response")
}

/// The body of a response, without the fields that say when it was made.
fn timeless(body: &[u8]) -> Value {
    let mut value: Value = serde_json::from_slice(body).expect("JSON");
    let is_time = |name: &str| ["as_of", "revision", "window_start_ms"].contains(&name);
    value.as_object_mut().expect("an object").retain(|name, _| !is_time(name));
    value
}

async fn get(client: &Registry, path: &str) -> Value {
    let response = send(client, Method::GET, &format!("/api/v1/{path}")).await;
    assert_eq!(response.status, 200, "{path}: {}", response.text());
    timeless(&response.body)
}

/// For each item, the given text fields that it has, joined by spaces.
fn columns(items: &Value, fields: &[&str]) -> Vec<String> {
    let row = |item: &Value| Vec::from_iter(fields.iter().filter_map(|field| item[field].as_str())).join(" ");
    items.as_array().expect("a list").iter().map(row).collect()
}
