//! What an import copies, and what it leaves alone.

use http::{Method, StatusCode};
use serde_json::{Value, json};
use tests::client::HttpRequest;
use tests::image::{Image, Manifest};
use tests::source_registry::{Fault, Match, SourceRegistry};

use super::{Migration, subjects};

#[tokio::test]
#[ignore = "runs by area"]
async fn nested_indexes_and_referrers_keep_their_digests() {
    let test = Migration::new().await;
    for (repository, has_api) in [("api", true), ("fallback", false)] {
        test.source.set_referrers_api(has_api);
        let image = Image::new(1, &[1000]);
        let inner = test.source.push_index(repository, "v1", &[&image]).await;
        let outer = Manifest::index(&[&inner]);
        test.source.put_manifest(repository, "v1", &outer).await;
        let sbom = test.source.push_referrer(repository, &image.manifest, 2).await;
        let signature = test.source.push_referrer(repository, &sbom.manifest, 3).await;
        let cosign_tag = format!("{}.sig", outer.digest.replace(':', "-"));
        let cosign = test.seed(repository, &cosign_tag, 4).await;

        assert_eq!(test.import("--tags v*").await["problems"], json!([]));
        assert_eq!(test.cluster.at(0).manifest(repository, "v1").await.unwrap().body, outer.body);
        test.assert_pulls(repository, &cosign_tag, &cosign).await;
        for (subject, referrer) in [(&image, &sbom), (&sbom, &signature)] {
            test.assert_pulls(repository, &subject.manifest.digest, subject).await;
            let request =
                HttpRequest::new(Method::GET, format!("/v2/{repository}/referrers/{}", subject.manifest.digest));
            let list = test.cluster.at(0).expect(request, StatusCode::OK).await.unwrap();
            assert!(list.text().contains(&referrer.manifest.digest), "{repository}");
        }
    }
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn foreign_layer_stays_a_reference() {
    let test = Migration::with_source(SourceRegistry::in_memory().await).await;
    let image = test.seed("app", "v1", 1).await;
    let mut body: Value = serde_json::from_slice(&image.manifest.body).unwrap();
    body["layers"][0]["mediaType"] = json!("application/vnd.oci.image.layer.nondistributable.v1.tar");
    body["layers"][0]["urls"] = json!([format!("{}/layer", test.source.storage_url())]);
    let manifest = Manifest::new(image.manifest.media_type, body.to_string().into());
    test.source.put_manifest("app", "v1", &manifest).await;
    test.source.delete_blob("app", &image.blobs[1].digest()).await;
    test.import("").await;
    assert_eq!(test.cluster.at(0).manifest("app", "v1").await.unwrap().body, manifest.body);
    assert_eq!(test.source.count(Match::redirected()), 0);
    test.cluster.finish().await;
}

#[tokio::test]
async fn shared_blobs_are_downloaded_once() {
    let test = Migration::new().await;
    for (repository, tag) in [("a", "v1"), ("a", "v2"), ("b", "v1"), ("c", "v1")] {
        test.seed(repository, tag, 1).await;
    }
    test.import("").await;
    let image = test.seed("later", "v1", 1).await;
    test.import("").await;
    test.assert_pulls("later", "v1", &image).await;
    assert_eq!(test.source.count(Match::blobs().get()), image.blobs.len());
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn source_cannot_obtain_a_private_blob_by_naming_it() {
    let test = Migration::new().await;
    let image = test.seed("public", "v1", 1).await;
    test.cluster.at(0).push_image("private", "v1", &image).await.unwrap();
    // The source claims the layer in response to HEAD, but cannot send its bytes.
    let layer = image.blobs[1].digest();
    test.source.inject(Match::blobs().get().reference(&layer), Fault::Flip(0));
    assert_eq!(subjects(&test.import("").await["problems"]), ["failed public v1"]);
    assert!(test.cluster.at(0).pull_blob("public", &layer, 1000).await.is_err());
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn dry_run_predicts_the_import_and_changes_nothing() {
    let test = Migration::new().await;
    for (repository, tag, seed) in [("a/x", "v1", 1), ("a/x", "v2", 1), ("a/x", "dev", 2), ("b", "v1", 3)] {
        test.seed(repository, tag, seed).await;
    }
    let flags = "--prefix old --map a=team --exclude b --tags v*";
    let plan = test.cli.json(&test.start_command(&format!("{flags} --dry-run"))).await.unwrap().remove(0);
    assert_eq!(plan["planned"], json!([{"source": "a/x", "repository": "old/team/x", "tags": 2}]));
    assert_eq!((test.cli.json("import list").await, test.source.count(Match::blobs().get())), (Ok(vec![]), 0));
    let progress = &test.import(flags).await["progress"];
    assert_eq!((&plan["blobs"], &plan["bytes"]), (&progress["blobs_copied"], &progress["bytes_copied"]));
    assert_eq!(test.tags("old/team/x").await, ["v1", "v2"]);
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn existing_tag_moves_only_with_overwrite() {
    let test = Migration::new().await;
    let (local, remote) = (Image::new(1, &[1000]), test.seed("app", "v1", 2).await);
    test.cluster.at(0).push_image("app", "v1", &local).await.unwrap();
    assert_eq!(subjects(&test.import("").await["problems"]), ["conflict app v1"]);
    test.assert_pulls("app", "v1", &local).await;
    test.assert_pulls("app", &remote.manifest.digest, &remote).await;
    assert_eq!(test.import("--overwrite --replace --yes").await["problems"], json!([]));
    test.assert_pulls("app", "v1", &remote).await;
    test.cluster.finish().await;
}
