//! Imports of what `docker save`, `cosign save`, skopeo and containerd write.

use std::fs;
use std::io::Write as _;

use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::{Value, json};
use tests::image::{Blob, Image, Manifest};
use tests::source_registry::referrer;

use super::fixture::{Files, Site, blob_path, bytes_of, write_files};

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes).and_then(|()| encoder.finish()).expect("memory is writable")
}

/// A tar file with everything below `top`. Each link is a path and its target.
fn tar(top: &str, files: &Files, links: &[(&str, &str)]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (path, target) in links {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Symlink);
        header.set_size(0);
        builder.append_link(&mut header, format!("{top}{path}"), target).expect("a valid link");
    }
    for (path, content) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        builder.append_data(&mut header, format!("{top}{path}"), content.as_slice()).expect("a valid path");
    }
    builder.into_inner().expect("memory is writable")
}

/// A layout that has all parts of `images`, whatever `entries` lists.
fn layout(images: &[&Image], entries: &Value) -> Files {
    let mut files = Files::new();
    for Image { blobs, manifest } in images {
        files.extend(blobs.iter().map(|blob| (blob_path(&blob.digest()), bytes_of(blob))));
        files.insert(blob_path(&manifest.digest), manifest.body.to_vec());
    }
    files.insert("index.json".to_owned(), json!({ "schemaVersion": 2, "manifests": entries }).to_string().into());
    files
}

fn entry(manifest: &Manifest, annotation: &str, value: &str) -> Value {
    json!({
        "mediaType": manifest.media_type, "digest": manifest.digest, "size": manifest.body.len(),
        "annotations": { annotation: value },
    })
}

async fn notices(site: &Site, name: &str) -> String {
    site.cli.json(&format!("import status {name}")).await.expect("a status")[0]["notices"].to_string()
}

/// Checks that the tag has a manifest with this config and these layers, and returns the manifest.
async fn assert_built(site: &Site, repository: &str, tag: &str, blobs: &[&Blob]) -> Value {
    let served = site.registry.manifest(repository, tag).await.expect(tag);
    let manifest: Value = serde_json::from_slice(&served.body).expect("JSON");
    let parts = std::iter::once(&manifest["config"]).chain(manifest["layers"].as_array().expect("layers"));
    let digests: Vec<_> = parts.map(|part| part["digest"].as_str().expect("a digest").to_owned()).collect();
    assert_eq!(digests, blobs.iter().map(|blob| blob.digest()).collect::<Vec<_>>());
    for blob in blobs {
        site.registry.pull_blob(repository, &blob.digest(), blob.len()).await.expect("the blob is served");
    }
    manifest
}

#[tokio::test]
#[ignore = "runs by area"]
async fn docker_archive_gets_computed_manifests_and_one_broken_image_fails_alone() {
    let site = Site::start().await;
    let [app, packed, corrupt] = [1, 2, 3].map(|seed| Image::new(seed, &[900]));
    let compressed = Blob::Literal(gzip(&bytes_of(&packed.blobs[1])).into());
    let list = json!([
        { "Config": "app.json", "RepoTags": ["app:v1", "example.com:5000/team/app:v2"], "Layers": ["./b/layer.tar"] },
        { "Config": "packed.json", "RepoTags": ["localhost/packed:v1"], "Layers": ["packed.tar.gz"] },
        { "Config": "corrupt.json", "RepoTags": ["app:corrupt"], "Layers": ["c/layer.tar"] },
        { "Config": "absent.json", "RepoTags": ["app:absent"], "Layers": [] },
    ]);
    let files = [
        ("manifest.json", list.to_string().into_bytes()),
        ("app.json", bytes_of(&app.blobs[0])),
        ("a/layer.tar", bytes_of(&app.blobs[1])),
        ("packed.json", bytes_of(&packed.blobs[0])),
        ("packed.tar.gz", bytes_of(&compressed)),
        ("corrupt.json", bytes_of(&corrupt.blobs[0])),
        ("c/layer.tar", vec![0; 900]),
    ];
    let files: Files = files.into_iter().map(|(path, content)| (path.to_owned(), content)).collect();
    fs::write(site.path("images"), gzip(&tar("./mnt/saved/", &files, &[("b/layer.tar", "../a/layer.tar")]))).unwrap();

    let problems = site.import_problems("saved", &site.path("images")).await;
    assert!(problems.contains(&corrupt.blobs[1].digest()) && problems.contains("absent.json"), "{problems}");
    assert_eq!(site.registry.tags("app").await.unwrap(), ["v1"]);
    assert_built(&site, "app", "v1", &[&app.blobs[0], &app.blobs[1]]).await;
    assert_built(&site, "team/app", "v2", &[&app.blobs[0], &app.blobs[1]]).await;
    let manifest = assert_built(&site, "packed", "v1", &[&packed.blobs[0], &compressed]).await;
    assert_eq!(manifest["layers"][0]["mediaType"], "application/vnd.oci.image.layer.v1.tar+gzip");
    assert!(notices(&site, "saved").await.contains("computed"));
}

#[tokio::test]
#[ignore = "runs by area"]
async fn manifests_outside_the_index_keep_their_digests() {
    let site = Site::start().await;
    let [named, unnamed] = [1, 2].map(|seed| Image::new(seed, &[900]));
    let item = |image: &Image, names: Value| {
        let paths: Vec<_> = image.blobs.iter().map(|blob| blob_path(&blob.digest())).collect();
        json!({ "Config": paths[0], "RepoTags": names, "Layers": [paths[1]] })
    };
    let listed = json!([entry(&named.manifest, "io.containerd.image.name", "example.com/mixed:v1")]);
    for (name, entries) in [("empty", Value::Null), ("mixed", listed)] {
        let mut files = layout(&[&named, &unnamed], &entries);
        let list = json!([item(&named, json!([format!("{name}:v1")])), item(&unnamed, Value::Null)]);
        files.insert("manifest.json".to_owned(), list.to_string().into());
        fs::write(site.path(name), tar("", &files, &[])).unwrap();
        site.import(name, &site.path(name)).await;
        site.assert_serves(name, "v1", &named).await;
        site.assert_serves(name, &unnamed.manifest.digest, &unnamed).await;
        assert_eq!(notices(&site, name).await, "[]");
    }

    let mut files: Files = named.blobs.iter().map(|blob| (blob.digest()[7..].to_owned(), bytes_of(blob))).collect();
    files.insert("manifest.json".to_owned(), named.manifest.body.to_vec());
    write_files(&site.path("skopeo"), &files);
    site.import("skopeo", &site.path("skopeo")).await;
    site.assert_serves("skopeo", &named.manifest.digest, &named).await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn cosign_finds_its_signatures_attestations_and_bundles() {
    let site = Site::start().await;
    let [image, signature, attestation] = [1, 2, 3].map(|seed| Image::new(seed, &[900]));
    let bundle = referrer(&image.manifest, 4);
    let entries = [(&image, "image"), (&signature, "sigs"), (&attestation, "atts")]
        .map(|(part, kind)| entry(&part.manifest, "kind", &format!("dev.cosignproject.cosign/{kind}")));
    write_files(&site.path("signed"), &layout(&[&image, &signature, &attestation, &bundle], &json!(entries)));
    site.import("app", &site.path("signed")).await;
    let digest = &image.manifest.digest;
    site.assert_serves("app", digest, &image).await;
    site.assert_serves("app", &format!("{}.sig", digest.replace(':', "-")), &signature).await;
    site.assert_serves("app", &format!("{}.att", digest.replace(':', "-")), &attestation).await;
    assert!(site.get(&format!("app/referrers/{digest}")).await.contains(&bundle.manifest.digest));
    assert!(notices(&site, "app").await.contains(&format!("app@{digest}")));
}

#[tokio::test]
#[ignore = "runs by area"]
async fn export_of_one_platform_names_the_command_that_accepts_it() {
    let site = Site::start().await;
    let [present, absent] = [1, 2].map(|seed| Image::new(seed, &[900]));
    let index = Manifest::index(&[&absent.manifest, &present.manifest]);
    let mut files = layout(&[&present], &json!([entry(&index, "io.containerd.image.name", "example.com/team/app:v1")]));
    files.insert(blob_path(&index.digest), index.body.to_vec());
    write_files(&site.path("export"), &files);
    let problems = site.import_problems("old", &format!("{} --prefix copy", site.path("export"))).await;
    let command = problems.split('`').find_map(|part| part.strip_prefix("cluster-cli ")).expect(&problems);
    site.cli.run(command).await;
    site.cli.run("import finish old").await;
    assert_eq!(site.registry.manifest("copy/team/app", "v1").await.unwrap().body, index.body);
    site.assert_serves("copy/team/app", &present.manifest.digest, &present).await;
}
