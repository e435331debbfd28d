//! `cluster-cli export` and `GET /api/v1/export`.

use std::fs;
use std::path::Path;

use http::{Method, StatusCode};
use serde_json::Value;
use tests::api::request;
use tests::client::HttpRequest;
use tests::cluster::Options;
use tests::content::{Content, sha256};
use tests::image::{Image, Manifest};
use tests::source_registry::SourceRegistry;
use tests::source_registry::referrer;

use super::fixture::{Site, blob_path, layer, read_files, unpack};

#[tokio::test]
async fn full_export_restores_equal_digests_in_a_second_cluster() {
    let (source, target) = tokio::join!(Site::start(), Site::start());
    let (child, pinned, old) =
        (Image::new(1, &[1_500_000, 0]), Image::new(2, &[900]), crate::registry::schema1::signed("AA"));
    let index = Image { blobs: Vec::new(), manifest: Manifest::index(&[&child.manifest]) };
    let signature = referrer(&index.manifest, 3);
    let images = [
        ("example.com/app", child.manifest.digest.as_str(), &child),
        ("example.com/app", "v1", &index),
        ("example.com/app", "latest", &index),
        ("example.com/app", &signature.manifest.digest, &signature),
        ("example.com/pinned", &pinned.manifest.digest, &pinned),
        ("example.com", "v1", &old),
    ];
    source.cli.run("policy set example.com --schema1 accept").await;
    for (repository, reference, image) in images {
        source.push(repository, reference, image).await;
    }
    source.push("example.com-other", "v1", &pinned).await;
    for name in ["directory", "file.tar"] {
        let summary = source.export(&format!("example.com --output {}", target.path(name))).await;
        assert!(summary["repositories"] == 3 && summary["tags"] == 3 && summary["manifests"] == 5, "{summary}");
        target.cli.run(&format!("policy set {name} --schema1 accept")).await;
        target.import(&name[..4], &format!("{} --prefix {name}", target.path(name))).await;
        for (repository, reference, image) in images {
            target.assert_serves(&format!("{name}/{repository}"), reference, image).await;
        }
        let referrers = format!("example.com/app/referrers/{}", index.manifest.digest);
        assert_eq!(target.get(&format!("{name}/{referrers}")).await, source.get(&referrers).await);
        assert_eq!(target.registry.tags(&format!("{name}/example.com/app")).await.unwrap(), ["latest", "v1"]);
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn only_a_backup_has_superseded_advisory_databases() {
    let site = Site::start().await;
    for (seed, kind) in [(1, "db"), (2, "db"), (3, "javadb"), (4, "javadb"), (5, "other"), (6, "other")] {
        let Image { blobs, manifest } = Image::new(seed, &[100]);
        let mut body: Value = serde_json::from_slice(&manifest.body).unwrap();
        body["layers"][0]["mediaType"] = format!("application/vnd.aquasec.trivy.{kind}.layer.v1.tar+gzip").into();
        let manifest = Manifest::new(manifest.media_type, body.to_string().into());
        site.push(&format!("tools/{kind}"), "2", &Image { blobs, manifest }).await;
    }
    let summary = site.export("tools --dry-run").await;
    assert!(summary["tags"] == 3 && summary["manifests"] == 4 && summary["blobs"] == 8, "{summary}");
    assert_eq!(site.export("/ --dry-run").await["manifests"], 6);
}

/// Writes `full.tar` and `delta` for the target. Returns the images that only the delta has, by repository.
async fn export_twice(source: &Site, target: &Site) -> [(&'static str, Image); 3] {
    let shared = [Content::new(1, 5000)];
    source.push("team/app", "v1", &Image::from_layers(1, &shared)).await;
    source.export(&format!("team --output {}", target.path("full.tar"))).await;
    let newer = [
        ("team/alone", Image::new(4, &[700])),
        ("team/app", Image::from_layers(2, &shared)),
        ("team/new", Image::from_layers(3, &shared)),
    ];
    for (repository, image) in &newer {
        source.push(repository, "v1", image).await;
    }
    source.export(&format!("team --output {} --since {}", target.path("delta"), target.path("full.tar"))).await;
    assert!(!read_files(&target.path("delta")).contains_key(&blob_path(shared[0].digest())));
    newer
}

#[tokio::test]
#[ignore = "runs by area"]
async fn incremental_export_restores_on_top_of_its_base() {
    let (source, target) = tokio::join!(Site::start(), Site::start());
    let newer = export_twice(&source, &target).await;
    target.import("full", &target.path("full.tar")).await;
    target.cli.run("import finish full").await;
    target.import("delta", &target.path("delta")).await;
    for (repository, image) in &newer {
        target.assert_serves(repository, "v1", image).await;
    }
    target.export(&format!("team --inventory-only --output {}", source.path("inventory"))).await;
    assert_eq!(source.export(&format!("team --dry-run --since {}", source.path("inventory"))).await["blobs"], 0);
}

#[tokio::test]
#[ignore = "runs by area"]
async fn delta_without_its_base_moves_no_tag() {
    let (source, target) = tokio::join!(Site::start(), Site::start());
    let newer = export_twice(&source, &target).await;
    // One image at a time, so that `team/alone`, which needs no base, comes before any missing blob.
    let problems = target.import_problems("delta", &format!("{} --concurrency 1", target.path("delta"))).await;
    assert!(problems.contains("sha256:") && problems.contains("base"), "{problems}");
    for (repository, _) in newer {
        target.assert_lacks(&format!("{repository}/manifests/v1")).await;
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn interrupted_export_continues_within_a_blob() {
    let (site, image) = (Site::start().await, Image::new(1, &[2_500_000]));
    site.push("team/app", "v1", &image).await;
    let path = site.path("out.tar");
    site.export(&format!("team --output {path}")).await;
    fs::write(format!("{path}.part"), &fs::read(&path).unwrap()[..2_000_000]).unwrap();
    fs::remove_file(&path).unwrap();
    assert!(site.export(&format!("team --output {path}")).await["resumed_bytes"].as_u64() > Some(1_900_000));
    assert_eq!(sha256(&unpack(&fs::read(path).unwrap())[&blob_path(&layer(&image))]), layer(&image));
}

#[tokio::test]
#[ignore = "runs by area"]
async fn incomplete_image_is_exported_only_on_request() {
    let (site, image) = (Site::start().await, Image::new(1, &[900]));
    site.push("private/app", "v1", &image).await;
    site.cli.run("policy set team --sparse accept").await;
    site.registry.put_manifest("team/app", "v1", &image.manifest).await.unwrap();
    let path = site.path("out");
    let error = site.cli.try_run(&format!("export team --output {path}")).await.unwrap_err();
    assert!(error.contains(&format!("team/app:v1 lacks {}", layer(&image))) && !Path::new(&path).exists(), "{error}");
    assert_eq!(site.export(&format!("team --output {path} --allow-incomplete")).await["missing"], 2);
    assert!(!read_files(&path).contains_key(&blob_path(&layer(&image))), "the blob of another repository");
}

#[tokio::test]
#[ignore = "runs by area"]
async fn download_shows_one_revision() {
    // The layer fills all buffers, so the node is still sending when the tag moves.
    let (site, image) =
        (Site::start_with(Options { login: true, ..Options::default() }).await, Image::new(1, &[20_000_000]));
    site.push("team/app", "v1", &image).await;
    site.cli.run("role set tests operate").await;
    let download = site.registry.open(request("GET /export?prefix=team", &Value::Null)).await.unwrap();
    site.push("team/app", "v1", &Image::new(2, &[900])).await;
    let delete = HttpRequest::new(Method::DELETE, format!("/v2/team/app/manifests/{}", image.manifest.digest));
    site.registry.expect(delete, StatusCode::ACCEPTED).await.unwrap();
    let files = unpack(&download.read_all().await.unwrap().body);
    let index: Value = serde_json::from_slice(&files["index.json"]).unwrap();
    assert_eq!(index["manifests"][0]["digest"], image.manifest.digest);
    for digest in [layer(&image), image.manifest.digest] {
        assert_eq!(sha256(&files[&blob_path(&digest)]), digest);
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn delta_prunes_what_its_base_brought_and_skips_partly_cached_images() {
    let (source, target, hub) = tokio::join!(Site::start(), Site::start(), SourceRegistry::start());
    let [kept, leak, local, pulled, unpulled] = [1, 2, 3, 4, 5].map(|seed| Image::new(seed, &[900]));
    hub.push_index("base", "v1", &[&pulled, &unpulled]).await;
    source.cli.run(&format!("upstream create hub --url {} {}", hub.url(), hub.allow_flags())).await;
    source.registry.manifest("hub/base", "v1").await.expect("the cache fetches the index");
    source.assert_serves("hub/base", &pulled.manifest.digest, &pulled).await;
    source.push("team/app", "v1", &kept).await;
    source.push("team/leak", "v1", &leak).await;
    let [full, delta] = ["full", "delta"].map(|name| target.path(name));
    source.export(&format!("/ --output {full}")).await;
    source.cli.run("repo delete team/leak --yes").await;
    source.export(&format!("/ --output {delta} --since {full}")).await;

    assert!(target.cli.run(&format!("import start full --from {full} --wait")).await.contains("hub/base:v1"));
    target.cli.run("import finish full").await;
    target.push("team/leak", "local", &local).await;
    let refused = target.cli.try_run(&format!("import start delta --from {delta} --restore")).await.unwrap_err();
    assert!(refused.contains("another cluster"), "{refused}");
    target.cli.run(&format!("import start delta --from {delta} --prune --wait")).await;
    target.cli.run("import finish delta").await;
    target.assert_lacks(&format!("team/leak/manifests/{}", leak.manifest.digest)).await;
    target.assert_serves("team/leak", "local", &local).await;
    target.assert_serves("team/app", "v1", &kept).await;
}
