//! What happens to stored images over time: partial images, eviction, purges, and key rotations.

use http::{Method, StatusCode};
use serde_json::Value;
use tests::client::HttpRequest;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::content::Content;
use tests::image::Image;
use tests::source_registry::{Auth, SourceRegistry, is_full_size};
use tests::wait;

use crate::access::roles::owner;

/// Has a 100 kB layer of its own, and one that all images share.
fn image(seed: u64) -> Image {
    Image::from_layers(seed, &[Content::new(seed, 100_000), Content::new(99, 100_000)])
}

struct Fixture {
    cluster: Cluster,
    source: SourceRegistry,
}

impl Fixture {
    async fn start(flags: &str) -> Fixture {
        let regions = if is_full_size() { 3 } else { 1 };
        let (cluster, source) = tokio::join!(Cluster::start(regions, Options::default()), SourceRegistry::start());
        let fixture = Fixture { cluster, source };
        fixture.run("policy set hub --trash 7d").await;
        fixture.add_upstream(flags).await;
        fixture
    }

    async fn add_upstream(&self, flags: &str) {
        let (url, allowed) = (self.source.url(), self.source.allow_flags());
        self.run(format!("upstream create hub --replace --url {url} {allowed} {flags}").trim()).await;
    }

    async fn run(&self, command: &str) -> String {
        owner(&self.cluster).run(command).await
    }

    async fn pull(&self, reference: &str, image: &Image) {
        let region = self.cluster.at(self.cluster.regions.len() - 1);
        region.pull_image("hub/app", reference, image).await.expect(reference);
    }

    async fn fill(&self, tag: &str, image: &Image) {
        self.source.push_image("app", tag, image).await;
        self.pull(tag, image).await;
    }

    /// Waits until the image's own layer is on every region's disk, or on none.
    async fn await_on_disk(&self, image: &Image, expected: bool) {
        let hex = image.blobs[1].digest().replace("sha256:", "");
        for region in &self.cluster.regions {
            wait::until("the layer to arrive or leave", WAIT_TIMEOUT, || async {
                let file = region.files("blobs").into_iter().find(|file| file.to_string_lossy().contains(&hex));
                if file.is_some() == expected { Ok(()) } else { Err(format!("{file:?}")) }
            })
            .await;
        }
    }

    async fn await_output(&self, command: &str, is_expected: impl Fn(&str) -> bool) {
        wait::until(command, WAIT_TIMEOUT, || async {
            let output = owner(&self.cluster).try_run(command).await?;
            if is_expected(&output) { Ok(()) } else { Err(output) }
        })
        .await;
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn eviction_keeps_shared_layers_recent_digests_and_their_signatures() {
    let fixture = Fixture::start("--size 350kB").await;
    let shown = fixture.run("policy show hub/app").await;
    assert!(!shown.to_lowercase().contains("trash"), "a cache has no trash: {shown}");
    let ([pinned, unused, newest], signature) = ([1, 2, 3].map(image), Image::new(4, &[100]));
    let signature_tag = pinned.manifest.digest.replace(':', "-") + ".sig";
    fixture.fill("v1", &pinned).await;
    fixture.fill(&signature_tag, &signature).await;
    let referrer = fixture.source.push_referrer("app", &pinned.manifest, 5).await;
    fixture.pull(&referrer.manifest.digest, &referrer).await;
    fixture.fill("v2", &unused).await;
    fixture.await_on_disk(&unused, true).await;
    fixture.pull(&pinned.manifest.digest, &pinned).await;
    fixture.fill("v3", &newest).await;
    fixture.await_on_disk(&unused, false).await;

    fixture.source.set_down(true);
    for kept in [&pinned, &newest, &signature, &referrer] {
        fixture.pull(&kept.manifest.digest, kept).await;
    }
    fixture.source.set_down(false);
    fixture.pull("v2", &unused).await;
    assert_eq!([1, 2].map(|layer| fixture.source.downloads(&unused.blobs[layer].digest())), [2, 1]);
    fixture.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn unused_image_leaves_the_cache() {
    let fixture = Fixture::start("").await;
    fixture.fill("v1", &image(1)).await;
    fixture.await_on_disk(&image(1), true).await;
    fixture.add_upstream("--unused 1s").await;
    fixture.await_on_disk(&image(1), false).await;
    fixture.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn size_in_retention_deletes_what_the_dry_run_lists() {
    let cluster = Cluster::start(1, Options::default()).await;
    for seed in 1..=3 {
        cluster.at(0).push_image("ci/app", &format!("v{seed}"), &image(seed)).await.unwrap();
    }
    let set = "policy set ci --retention size=350kB,matching=v1";
    let preview = owner(&cluster).run(&format!("{set} --dry-run")).await;
    assert!(preview.contains("1 tag and 1 manifest would be deleted") && preview.contains("  v2  "), "{preview}");
    owner(&cluster).run(&format!("{set} --yes")).await;
    wait::until("the eviction", WAIT_TIMEOUT, || async {
        let tags = cluster.at(0).tags("ci/app").await.unwrap();
        if tags == ["v1", "v3"] { Ok(()) } else { Err(format!("{tags:?}")) }
    })
    .await;
    cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn index_is_partial_until_every_platform_is_pulled() {
    let (fixture, [first, second]) = (Fixture::start("").await, [1, 2].map(image));
    fixture.source.push_index("app", "v1", &[&first, &second]).await;
    fixture.cluster.at(0).manifest("hub/app", "v1").await.unwrap();
    for (platform, blobs, is_partial) in [(&first, 3, true), (&second, 5, false)] {
        fixture.pull(&platform.manifest.digest, platform).await;
        let has_blobs = |json: &str| serde_json::from_str::<Value>(json).unwrap()["blobs"] == blobs;
        fixture.await_output("image status hub/app:v1 --json", has_blobs).await;
        for command in ["image status hub/app:v1", "image show hub/app:v1", "verify"] {
            fixture.await_output(command, |output| output.contains("partial") == is_partial).await;
        }
        fixture.await_output("events", |output| output.contains("region-ready") != is_partial).await;
    }
    fixture.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn purge_frees_the_disk_and_the_prefix() {
    let fixture = Fixture::start("").await;
    for _ in 0..2 {
        fixture.fill("v1", &image(1)).await;
        fixture.await_on_disk(&image(1), true).await;
        fixture.run("upstream remove hub --yes").await;
        let pull = HttpRequest::new(Method::GET, "/v2/hub/app/manifests/v1");
        fixture.cluster.at(0).expect(pull, StatusCode::NOT_FOUND).await.expect("the tag is gone at once");
        fixture.await_on_disk(&image(1), false).await;
        fixture.add_upstream("").await;
    }
    fixture.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn password_outlives_the_key_that_sealed_it() {
    // A node keeps its first cluster key, and this many later ones.
    const KEYS_KEPT: usize = 32;
    let mut fixture = Fixture::start("").await;
    fixture.source.set_auth(Auth::basic("ci:s3cret"));
    let file = fixture.cluster.directory().join("password");
    std::fs::write(&file, "s3cret").unwrap();
    for rotations in 1..=KEYS_KEPT + 2 {
        fixture.run("rotate-keys").await;
        fixture.await_output("audit --action authority.replace --json", |log| log.lines().count() >= rotations).await;
        if rotations == 1 {
            fixture.add_upstream(&format!("--include * --yes --username ci --password-file {}", file.display())).await;
        }
    }
    // A restart drops the password that the node has in memory.
    fixture.cluster.kill(0);
    fixture.cluster.regions[0].start_with(&[]);
    fixture.cluster.await_ready().await;
    fixture.fill("v1", &image(1)).await;
    fixture.cluster.finish().await;
}
