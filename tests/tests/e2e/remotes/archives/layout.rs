//! Imports from OCI layouts that other tools wrote, or that are damaged.

use std::fs;
use std::os::unix::fs::symlink;

use serde_json::json;
use tests::binaries;
use tests::image::Image;

use super::fixture::{Files, Site, blob_path, bytes_of, layer, write_files};

fn layout(images: &[(Option<&str>, &Image)]) -> Files {
    let (mut files, mut entries) = (Files::new(), Vec::new());
    for (name, Image { blobs, manifest }) in images {
        files.extend(blobs.iter().map(|blob| (blob_path(&blob.digest()), bytes_of(blob))));
        files.insert(blob_path(&manifest.digest), manifest.body.to_vec());
        entries.push(json!({
            "mediaType": manifest.media_type, "digest": manifest.digest, "size": manifest.body.len(),
            "annotations": name.map(|name| json!({ "org.opencontainers.image.ref.name": name })),
        }));
    }
    files.insert("index.json".to_owned(), json!({ "schemaVersion": 2, "manifests": entries }).to_string().into());
    files
}

#[tokio::test]
#[ignore = "runs by area"]
async fn entries_without_a_repository_go_to_the_name_of_the_job() {
    let (site, [tagged, unnamed]) = (Site::start().await, [1, 2].map(|seed| Image::new(seed, &[900])));
    write_files(&site.path("images"), &layout(&[(Some("v1"), &tagged), (None, &unnamed)]));
    let mut tar = tar::Builder::new(Vec::new());
    tar.append_dir_all("images", site.path("images")).unwrap();
    fs::write(site.path("images.tar"), tar.into_inner().unwrap()).unwrap();
    site.import("app", &site.path("images.tar")).await;
    site.assert_serves("app", "v1", &tagged).await;
    site.assert_serves("app", &unnamed.manifest.digest, &unnamed).await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn unusable_files_are_named_and_other_images_are_imported() {
    let site = Site::start().await;
    let images = [(1, "good"), (2, "link"), (3, "directory"), (4, "missing"), (5, "no-manifest")]
        .map(|(seed, tag)| (tag, Image::new(seed, &[900])));
    write_files(&site.path("images"), &layout(&images.each_ref().map(|(tag, image)| (Some(*tag), image))));
    let broken = [layer(&images[1].1), layer(&images[2].1), layer(&images[3].1), images[4].1.manifest.digest.clone()];
    let path = |digest: &str| site.path(&format!("images/{}", blob_path(digest)));
    broken.iter().for_each(|digest| fs::rename(path(digest), site.path(digest)).unwrap());
    symlink(site.path(&broken[0]), path(&broken[0])).unwrap();
    fs::create_dir(path(&broken[1])).unwrap();
    let problems = site.import_problems("app", &site.path("images")).await;
    assert!(broken.iter().all(|digest| problems.contains(digest)), "{problems}");
    assert_eq!(site.registry.tags("app").await.unwrap(), ["good"]);
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn delta_with_a_wrong_hash_cannot_link_the_blob_of_another_repository() {
    let (site, image) = (Site::start().await, Image::new(1, &[900]));
    site.push("private/app", "v1", &image).await;
    let mut files = layout(&[(Some("v1"), &image)]);
    files.remove(&blob_path(&layer(&image)));
    files.insert("longshore-base.txt".to_owned(), format!("{} {}", layer(&image), "0".repeat(64)).into());
    write_files(&site.path("delta"), &files);
    assert!(site.import_problems("app", &site.path("delta")).await.contains(&layer(&image)));
    site.assert_lacks(&format!("app/blobs/{}", layer(&image))).await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn refusal_prints_the_lines_that_permit_a_directory() {
    let (site, image) = (Site::start().await, Image::new(1, &[900]));
    let outside = site.cluster.directory().join("images").display().to_string();
    write_files(&outside, &layout(&[(Some("v1"), &image)]));
    symlink(&outside, site.path("link")).unwrap();
    let refusal = async |from: &str| site.cli.try_run(&format!("import start app --from {from}")).await.unwrap_err();
    assert!(refusal(&site.path("link")).await.contains("does not permit"));
    let error = refusal(&outside).await;
    let value = error.lines().find_map(|line| line.trim().strip_prefix("directories = ")).expect(&error);
    site.cluster.configure(0, &[("import.directories", value.to_owned())]);
    assert!(binaries::cli().args(["node", "reload", "--node", &site.cli.0]).output().unwrap().status.success());
    site.import("app", &outside).await;
    site.assert_serves("app", "v1", &image).await;
}
