//! Imports, cache warming and cut-overs accept the same unusual images, and copy all of their parts.

use serde_json::{Value, json};
use tests::cluster::Options;
use tests::image::{INDEX, Manifest};
use tests::source_registry::SourceRegistry;

use super::cutover::cut_over;
use super::{Fixture, image};

/// An image at the source, tagged with its name in the repository `app`.
struct Case {
    name: &'static str,
    root: Manifest,
    /// The paths of its manifests and blobs below the repository.
    parts: Vec<String>,
}

impl Case {
    /// Starts with the blobs of an ordinary image, and its manifest as the root.
    async fn new(source: &SourceRegistry, name: &'static str, seed: u64) -> Case {
        let image = image(seed);
        source.push_image("app", &image.manifest.digest, &image).await;
        let parts = image.blobs.iter().map(|blob| format!("blobs/{}", blob.digest())).collect();
        Case { name, root: image.manifest, parts }
    }

    async fn add_child(&mut self, source: &SourceRegistry, child: &Manifest) {
        source.put_manifest("app", &child.digest, child).await;
        self.parts.push(format!("manifests/{}", child.digest));
    }

    /// Puts an index above the root.
    async fn wrap(&mut self, source: &SourceRegistry, index: Manifest) {
        let child = std::mem::replace(&mut self.root, index);
        self.add_child(source, &child).await;
    }
}

fn index_of(entries: &[Value]) -> Manifest {
    Manifest::new(INDEX, json!({"schemaVersion": 2, "mediaType": INDEX, "manifests": entries}).to_string().into())
}

async fn seed(source: &SourceRegistry) -> [Case; 4] {
    let mut nested = Case::new(source, "nested", 11).await;
    for _ in 0..8 {
        nested.wrap(source, Manifest::index(&[&nested.root])).await;
    }

    let mut shared = Case::new(source, "shared-child", 12).await;
    let inner = Manifest::index(&[&shared.root]);
    shared.add_child(source, &inner).await;
    shared.wrap(source, Manifest::index(&[&inner, &shared.root])).await;

    let mut untyped = Case::new(source, "untyped-entry", 13).await;
    let entry = json!({"digest": untyped.root.digest, "size": untyped.root.body.len()});
    untyped.wrap(source, index_of(&[entry])).await;

    let mut build_cache = Case::new(source, "build-cache", 14).await;
    let media_type = "application/vnd.buildkit.cacheconfig.v0";
    let blobs = image(14).blobs.into_iter();
    let entries = blobs.map(|blob| json!({"mediaType": media_type, "digest": blob.digest(), "size": blob.len()}));
    build_cache.root = index_of(&entries.collect::<Vec<_>>());

    let cases = [nested, shared, untyped, build_cache];
    for case in &cases {
        source.put_manifest("app", case.name, &case.root).await;
    }
    cases
}

async fn assert_copied(fixture: &Fixture, repository: &str, cases: &[Case]) {
    fixture.source.set_down(true);
    for case in cases {
        for part in case.parts.iter().chain([&format!("manifests/{}", case.root.digest)]) {
            let response = fixture.get(&format!("{repository}/{part}")).await;
            assert_eq!(response.status, 200, "{}: {part}: {response:?}", case.name);
        }
    }
}

#[tokio::test]
#[ignore = "ci"]
async fn import_copies_them() {
    let fixture = Fixture::start(1, Options::default()).await;
    let cases = seed(&fixture.source).await;
    let source = &fixture.source;
    fixture.run(&format!("import start old --from {} {} --wait", source.url(), source.allow_flags())).await;
    assert_copied(&fixture, "app", &cases).await;
}

#[tokio::test]
#[ignore = "ci"]
async fn warming_copies_them() {
    let fixture = Fixture::cache("").await;
    let cases = seed(&fixture.source).await;
    for case in &cases {
        fixture.run(&format!("upstream warm hub/app:{}", case.name)).await;
    }
    assert_copied(&fixture, "hub/app", &cases).await;
}

#[tokio::test]
#[ignore = "ci"]
async fn push_during_a_cut_over_copies_them() {
    let fixture = cut_over().await;
    let cases = seed(&fixture.source).await;
    for case in &cases {
        fixture.cluster.at(0).put_manifest("app", case.name, &case.root).await.expect(case.name);
    }
    assert_copied(&fixture, "app", &cases).await;
}
