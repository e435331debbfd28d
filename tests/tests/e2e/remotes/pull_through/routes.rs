//! Every route carries the same unusual images, with all of their parts and under the same digests.

use http::{Method, StatusCode};
use serde_json::{Value, json};
use tests::client::HttpRequest;
use tests::cluster::Options;
use tests::content::sha512;
use tests::image::{INDEX, MANIFEST, Manifest};
use tests::registry::Registry;
use tests::source_registry::SourceRegistry;

use super::cutover::cut_over;
use super::{Fixture, image};

/// An image at the source, tagged with its name in the repository `app`.
struct Case {
    name: String,
    root: Manifest,
    /// The paths of its manifests and blobs below the repository.
    parts: Vec<String>,
}

impl Case {
    /// Starts with the blobs of an ordinary image, and its manifest as the root.
    async fn new(source: &SourceRegistry, name: &str, seed: u64) -> Case {
        let image = image(seed);
        source.push_image("app", &image.manifest.digest, &image).await;
        let parts = image.blobs.iter().map(|blob| format!("blobs/{}", blob.digest())).collect();
        Case { name: name.to_owned(), root: image.manifest, parts }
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

async fn seed(source: &SourceRegistry) -> [Case; 8] {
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

    // imgpkg and oc-mirror name an image after its digest.
    let mut own_digest = Case::new(source, "", 15).await;
    own_digest.name = own_digest.root.digest.replace(':', "-");
    let mut own_index = Case::new(source, "", 16).await;
    own_index.wrap(source, Manifest::index(&[&own_index.root])).await;
    own_index.name = own_index.root.digest.replace(':', "-");

    let mut sha512_child = Case::new(source, "sha512-child", 17).await;
    sha512_child.root.digest = sha512(&sha512_child.root.body);
    sha512_child.wrap(source, Manifest::index(&[&sha512_child.root])).await;

    let empty = Case { name: "empty-index".to_owned(), root: index_of(&[]), parts: Vec::new() };

    let cases = [nested, shared, untyped, build_cache, own_digest, own_index, sha512_child, empty];
    for case in &cases {
        source.put_manifest("app", &case.name, &case.root).await;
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
#[ignore = "runs by area"]
async fn import_copies_them() {
    let fixture = Fixture::start(1, Options::default()).await;
    let cases = seed(&fixture.source).await;
    let source = &fixture.source;
    fixture.run(&format!("import start old --from {} {} --wait", source.url(), source.allow_flags())).await;
    assert_copied(&fixture, "app", &cases).await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn warming_copies_them() {
    let fixture = Fixture::cache("").await;
    let cases = seed(&fixture.source).await;
    for case in &cases {
        fixture.run(&format!("upstream warm hub/app:{}", case.name)).await;
    }
    assert_copied(&fixture, "hub/app", &cases).await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn push_during_a_cut_over_copies_them() {
    let fixture = cut_over().await;
    let cases = seed(&fixture.source).await;
    for case in &cases {
        fixture.cluster.at(0).put_manifest("app", &case.name, &case.root).await.expect(&case.name);
    }
    assert_copied(&fixture, "app", &cases).await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn pulls_through_a_cache_get_them() {
    let fixture = Fixture::cache("").await;
    let cases = seed(&fixture.source).await;
    assert_served(&fixture.cluster.at(0), "hub/app", &cases).await;
}

async fn assert_served(registry: &Registry, repository: &str, cases: &[Case]) {
    for Case { name, root, parts } in cases {
        let served =
            registry.manifest(repository, name).await.unwrap_or_else(|error| panic!("{repository}:{name}: {error:?}"));
        assert_eq!(
            (served.header("docker-content-digest"), &served.body),
            (&*root.digest, &root.body),
            "{repository}:{name}"
        );
        for part in parts.iter().rev() {
            let request = HttpRequest::new(Method::GET, format!("/v2/{repository}/{part}"))
                .header("accept", format!("{MANIFEST}, {INDEX}"));
            registry
                .expect(request, StatusCode::OK)
                .await
                .unwrap_or_else(|error| panic!("{repository}:{name}: {error:?}"));
        }
    }
}

/// The images go from one route to the next. A tag that points to a SHA-512 digest needs a registry like this one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn promotion_export_mirror_and_import_keep_them() {
    let scratch = tempfile::tempdir().unwrap();
    let settings = vec![("import.directories", json!([scratch.path()]).to_string())];
    let fixture = Fixture::start(1, Options { settings, ..Options::default() }).await;
    let (source, registry) = (&fixture.source, fixture.cluster.at(0));
    let mut cases = Vec::from(seed(source).await);
    fixture.run(&format!("import start old --from {} {} --wait", source.url(), source.allow_flags())).await;
    fixture.run("import finish old").await;
    let mut root = image(17).manifest;
    root.digest = sha512(&root.body);
    registry.put_manifest("app", &format!("{}?tag=sha512", root.digest), &root).await.unwrap();
    cases.push(Case { name: "sha512".to_owned(), root, parts: Vec::new() });
    for case in &cases {
        fixture.run(&format!("tags copy app:{0} promoted/app:{0}", case.name)).await;
    }
    assert_served(&registry, "promoted/app", &cases).await;

    // This is the manual's way to rename a repository.
    let directory = scratch.path().join("export").display().to_string();
    fixture.run(&format!("export promoted/app --output {directory}")).await;
    fixture.run(&format!("import start rename --from {directory} --map promoted/app=renamed/app --wait")).await;
    fixture.run("import finish rename").await;
    fixture.run("repo delete promoted/app --yes").await;
    assert_served(&registry, "renamed/app", &cases).await;
    registry.push_image("renamed/app", "new", &image(18)).await.unwrap();

    let other = Fixture::start(1, Options::default()).await;
    let url = |fixture: &Fixture| {
        format!("http://{} --allow-http --allow-network 127.0.0.1", fixture.cluster.regions[0].http)
    };
    fixture.run(&format!("mirror create renamed {}", url(&other))).await;
    fixture.run("mirror sync renamed --wait").await;
    assert_served(&other.cluster.at(0), "renamed/app", &cases).await;
    fixture.run(&format!("upstream create hub --url {}", url(&other))).await;
    assert_served(&registry, "hub/renamed/app", &cases).await;
    other
        .run(&format!("import start back --from {} --map renamed=back --include renamed/app --wait", url(&fixture)))
        .await;
    assert_served(&other.cluster.at(0), "back/app", &cases).await;
}
