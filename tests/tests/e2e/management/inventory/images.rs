//! The description of one image.

use serde_json::{Value, json};
use tests::cluster::{Options, WAIT_TIMEOUT};
use tests::image::{INDEX, Manifest};
use tests::signing::{Form, SigningKey};
use tests::wait;

use super::{BASE_BYTES, Fixture, columns, descriptor, empty_blob, get, own_bytes, signature_tag, size};

#[tokio::test]
async fn single_manifest_shows_its_platform_and_who_pushed_it() {
    let test = Fixture::with_login().await;
    test.push("app:v1", 1).await;
    let shown = test.json("image show app:v1").await;
    assert_eq!(shown["image"]["platforms"], json!(["linux/amd64"]));
    assert_eq!(shown["image"], get(&test.registry, "repositories/app/tags").await["items"][0]["image"]);
    let text = test.cli.run("image show app:v1").await;
    assert!(text.contains("by tests (robot) in paris") && text.contains("linux/amd64"), "{text}");
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn attachments_are_found_in_referrers_tags_and_the_index() {
    let test = Fixture::open().await;
    let image = test.push("app", 1).await.manifest;
    let statements = ["https://spdx.dev/Document", "https://slsa.dev/provenance/v1"].map(|predicate| {
        let mut layer = empty_blob("application/vnd.in-toto+json");
        layer["annotations"] = json!({ "in-toto.io/predicate-type": predicate });
        layer
    });
    let mut attestation = descriptor(&test.push_artifact(None, json!({ "layers": statements })).await);
    attestation["annotations"] =
        json!({ "vnd.docker.reference.type": "attestation-manifest", "vnd.docker.reference.digest": image.digest });
    let index = json!({ "schemaVersion": 2, "manifests": [descriptor(&image), attestation] });
    let index = Manifest::new(INDEX, index.to_string().into());
    test.registry.put_manifest("app", "v1", &index).await.unwrap();
    test.push_artifact(Some(&signature_tag(&index)), json!({ "layers": [] })).await;
    let sbom = json!({ "artifactType": "application/vnd.cyclonedx+json", "subject": descriptor(&image), "layers": [] });
    test.push_artifact(None, sbom).await;

    let shown = test.json("image show app:v1").await;
    assert_eq!(columns(&shown["manifests"], &["platform"]), ["linux/amd64"]);
    let attached = columns(&shown["attachments"], &["kind", "source"]);
    assert_eq!(attached, ["signature tag", "sbom index", "attestation index", "sbom referrer"]);
    let platform = test.json(&format!("image show app@{}", image.digest)).await;
    assert_eq!(columns(&platform["attachments"], &["source"]), ["referrer", "index", "index"]);

    let signed = test.push("signed:v1", 2).await.manifest;
    let key = SigningKey::generate();
    let wait_for = async |kinds: Value| {
        wait::until("the bundles are read", WAIT_TIMEOUT, || async {
            let listed = test.json("tags list signed").await;
            (listed["items"][0]["image"]["attached"] == kinds).then_some(()).ok_or(listed.to_string())
        })
        .await;
    };
    key.attest(&signed, "https://openvex.dev/ns").push(&test.registry, "signed").await.unwrap();
    wait_for(json!(["attestation"])).await;
    let shown = test.json("image show signed:v1").await;
    assert_eq!(columns(&shown["attachments"], &["kind", "artifact_type"]), ["attestation https://openvex.dev/ns"]);
    key.sign(&signed, Form::Bundle).push(&test.registry, "signed").await.unwrap();
    wait_for(json!(["attestation", "signature"])).await;
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn deleting_an_index_would_not_free_a_platform_that_has_its_own_tag() {
    let test = Fixture::open().await;
    let (tagged, untagged) = (test.push("app:amd64", 1).await, test.push("app", 2).await);
    let index = Manifest::index(&[&tagged.manifest, &untagged.manifest]);
    test.registry.put_manifest("app", "v1", &index).await.unwrap();
    let expected = size(BASE_BYTES + own_bytes(&tagged), own_bytes(&untagged) + index.body.len() as u64);
    assert_eq!(test.json("image show app:v1").await["size"], expected);
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn sparse_manifest_reveals_no_blob_of_another_repository() {
    let test = Fixture::open().await;
    let manifest = test.push("other:v1", 1).await.manifest;
    test.cluster.regions[0].admin().await.unwrap().set_sparse("app", true).await.unwrap();
    test.registry.put_manifest("app", "v1", &manifest).await.unwrap();
    let shown = test.json("image show app:v1").await;
    assert_eq!((&shown["missing"], &shown["size"]), (&json!(3), &size(0, manifest.body.len() as u64)));
    assert_eq!(shown["image"]["platforms"], json!([]));
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn each_region_reports_what_it_still_lacks() {
    let test = Fixture::start(3, Options { durability: "local", ..Options::default() }).await;
    let await_complete = async |tag| {
        wait::until("the image to arrive in tokyo", WAIT_TIMEOUT, || async {
            let shown = get(&test.registry, &format!("repositories/app/images/{tag}")).await;
            if shown["regions"][2]["summary"] == "complete" { Ok(()) } else { Err(shown.to_string()) }
        })
        .await;
    };
    test.cli.run("policy set app --placement paris,tokyo").await;
    test.push("app:v1", 1).await;
    await_complete("v1").await;
    test.cli.run("pause tokyo").await;
    test.push("app:v2", 2).await;
    let shown = test.json("image show app:v2").await;
    assert_eq!(columns(&shown["regions"], &["state"]), ["complete", "not_placed", "paused"]);
    assert_eq!(shown["regions"][2]["summary"], "1 of 2 layers, 1.24 kB to go");
    assert_eq!(shown["image"]["incomplete_regions"], json!(["tokyo"]));
    test.cli.run("resume tokyo").await;
    await_complete("v2").await;
    test.cluster.finish().await;
}
