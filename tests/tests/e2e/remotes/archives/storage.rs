//! Imports from the storage of CNCF distribution, in a directory and in a bucket.

use std::fs::File;
use std::time::{Duration, UNIX_EPOCH};

use domain::media_type::DOCKER_SCHEMA_1_SIGNED;
use tests::bucket::MinioServer;
use tests::cluster::Options;
use tests::image::Image;
use tests::source_registry::referrer;

use super::fixture::{Files, Site, bytes_of, layer, read_files, schema1_payload, write_files};

const REPOSITORIES: &str = "docker/registry/v2/repositories";

fn data_path(digest: &str) -> String {
    format!("docker/registry/v2/blobs/sha256/{}/{}/data", &digest[7..9], &digest[7..])
}

fn link_path(repository: &str, kind: &str, digest: &str) -> String {
    format!("{REPOSITORIES}/{repository}/{kind}/{}/link", digest.replace(':', "/"))
}

fn store(files: &mut Files, repository: &str, tag: Option<&str>, Image { blobs, manifest }: &Image) {
    let blobs = blobs.iter().map(|blob| ("_layers", blob.digest(), bytes_of(blob)));
    for (kind, digest, data) in blobs.chain([("_manifests/revisions", manifest.digest.clone(), manifest.body.to_vec())])
    {
        files.insert(data_path(&digest), data);
        files.insert(link_path(repository, kind, &digest), digest.into());
    }
    let link = tag.map(|tag| format!("{REPOSITORIES}/{repository}/_manifests/tags/{tag}/current/link"));
    files.extend(link.map(|path| (path, manifest.digest.clone().into())));
}

/// Storage with every kind of content, and two broken images.
struct Storage {
    files: Files,
    images: [Image; 7],
}

impl Storage {
    fn new() -> Storage {
        let [untagged, deleted, corrupt, missing] = [2, 3, 4, 5].map(|seed| Image::new(seed, &[900]));
        let (tagged, old, mut files) = (Image::new(1, &[1_200_000, 0]), schema1_payload(), Files::new());
        let signature = referrer(&tagged.manifest, 6);
        for (tag, image) in [("v1", &tagged), ("corrupt", &corrupt), ("missing", &missing)] {
            store(&mut files, "team/app", Some(tag), image);
        }
        for image in [&untagged, &signature, &deleted] {
            store(&mut files, "team/app", None, image);
        }
        store(&mut files, "team/app/old", Some("v1"), &old);
        files.insert(data_path(&layer(&corrupt)), vec![0; 900]);
        files.remove(&data_path(&layer(&missing)));
        // The directory of a deleted manifest remains.
        let link = link_path("team/app", "_manifests/revisions", &deleted.manifest.digest);
        files.remove(&link);
        files.insert(link.replace("/link", "/signatures"), Vec::new());
        Storage { files, images: [tagged, untagged, signature, old, deleted, corrupt, missing] }
    }

    async fn check_import(&self, site: &Site, from: &str) {
        let [tagged, untagged, signature, old, deleted, corrupt, missing] = &self.images;
        site.cli.run("policy set team --schema1 accept").await;
        let problems = site.import_problems("old", from).await;
        assert!(problems.contains(&layer(corrupt)) && problems.contains(&layer(missing)), "{problems}");
        assert!(!problems.contains(&deleted.manifest.digest), "{problems}");
        assert_eq!(site.registry.tags("team/app").await.expect("tags"), ["v1"]);
        site.assert_serves("team/app", "v1", tagged).await;
        site.assert_serves("team/app", &untagged.manifest.digest, untagged).await;
        site.assert_lacks(&format!("team/app/manifests/{}", deleted.manifest.digest)).await;
        let referrers = site.get(&format!("team/app/referrers/{}", tagged.manifest.digest)).await;
        assert!(referrers.contains(&signature.manifest.digest), "{referrers}");
        let served = site.registry.manifest("team/app/old", "v1").await.expect("the schema 1 image");
        assert_eq!(served.header("docker-content-digest"), old.manifest.digest);
        assert_eq!(served.header("content-type"), DOCKER_SCHEMA_1_SIGNED);
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn directory_import_copies_all_intact_manifests_and_names_broken_blobs() {
    let (site, storage) = (Site::start().await, Storage::new());
    write_files(&site.path("old"), &storage.files);
    storage.check_import(&site, &site.path("old")).await;
    assert!(read_files(&site.path("old")) == storage.files, "the source changed");
}

#[tokio::test]
#[ignore = "runs by area"]
async fn bucket_import_copies_all_intact_manifests_and_names_broken_blobs() {
    let (directory, storage) = (tempfile::tempdir().unwrap(), Storage::new());
    let Some(minio) = MinioServer::start_or_skip(directory.path(), &["old"]) else { return };
    let values = minio.settings("old", "root").into_iter().skip(1).map(|(_, value)| value);
    let mut settings = Vec::from_iter(["import.bucket_endpoint", "import.bucket_credentials"].into_iter().zip(values));
    settings.push(("import.buckets", r#"["s3://old"]"#.to_owned()));
    let site = Site::start_with(Options { settings, ..Options::default() }).await;
    for (path, content) in &storage.files {
        minio.put(&format!("old/root/{path}"), content).await;
    }
    let objects = || read_files(&directory.path().join("objects/old").to_string_lossy());
    let before = objects();
    storage.check_import(&site, "s3://old/root").await;
    assert!(objects() == before, "the source changed");
}

#[tokio::test]
#[ignore = "runs by area"]
async fn push_times_survive_import_and_export() {
    let (site, mut files) = (Site::start().await, Files::new());
    store(&mut files, "app", Some("v1"), &Image::new(1, &[900]));
    write_files(&site.path("old"), &files);
    let link = File::open(site.path(&format!("old/{REPOSITORIES}/app/_manifests/tags/v1/current/link"))).unwrap();
    link.set_modified(UNIX_EPOCH + Duration::from_secs(1_500_000_000)).unwrap();
    site.import("old", &site.path("old/docker/registry/v2")).await;
    site.export(&format!("app --output {}", site.path("out"))).await;
    site.import("copy", &format!("{} --prefix copy", site.path("out"))).await;
    let history = site.cli.run("tags history copy/app:v1 --json").await;
    assert!(history.contains("1500000000000"), "{history}");
}

#[tokio::test]
#[ignore = "runs by area"]
async fn stored_tags_are_reported_as_not_checked_and_can_be_left_out() {
    let site = Site::start().await;
    let [stale, current] = [1, 2].map(|seed| Image::new(seed, &[900]));
    let mut files = Files::new();
    store(&mut files, "app", Some("latest"), &stale);
    store(&mut files, "app", None, &current);
    write_files(&site.path("old"), &files);

    let start = format!("import start tagged --from {} --prefix tagged --wait", site.path("old"));
    let (code, warnings) = site.cli.exit_code_and_errors(&start).await;
    assert!(code == Some(0) && warnings.contains("--no-tags"), "{warnings}");
    assert!(site.cli.run("import verify tagged").await.contains("not checked: whether the registry serves the tags"));

    site.import("bare", &format!("{} --prefix bare --no-tags", site.path("old"))).await;
    site.assert_lacks("bare/app/manifests/latest").await;
    site.assert_serves("bare/app", &stale.manifest.digest, &stale).await;
    site.assert_serves("bare/app", &current.manifest.digest, &current).await;
}
