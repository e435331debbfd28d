//! Deletions under default settings, and the removal of a leaked secret under each kind of policy.

use std::sync::atomic::{AtomicBool, Ordering};

use http::Method;
use serde_json::Value::Null;
use serde_json::json;
use tests::api::Api;
use tests::client::HttpRequest;
use tests::image::{Image, Manifest};

use crate::fixture::Fixture;

const WEEK_MS: u64 = 7 * 86_400_000;

async fn status(client: &Api, method: Method, path: &str) -> u16 {
    client.send(HttpRequest::new(method, path)).await.status.as_u16()
}

#[tokio::test(flavor = "multi_thread")]
async fn deletion_says_how_to_undo_it_and_how_to_free_the_space() {
    let fixture = Fixture::start().await;
    let api = &fixture.operator;
    let image = Image::new(1, &[100]);
    for tag in ["a", "b", "c"] {
        api.0.push_image("app", tag, &image).await.unwrap();
    }
    let name = format!("app@{}", image.manifest.digest);
    for (path, undo, purge, restore) in [
        ("/tags/a", "app:a", None, json!({ "reference": "a" })),
        ("/images/b", name.as_str(), Some(name.as_str()), json!({ "reference": image.manifest.digest })),
        ("", "app", Some("app"), json!({})),
    ] {
        let result = api.call(200, &format!("DELETE /repositories/app{path}"), Null).await["result"].take();
        assert_eq!(result["trash_ms"], WEEK_MS);
        assert_eq!(result["undo_commands"], json!([format!("cluster-cli trash restore {undo}")]));
        assert_eq!(result["purge_command"], json!(purge.map(|name| format!("cluster-cli trash purge {name}"))));
        api.call(200, "POST /trash/app/restore", restore).await;
        assert_eq!(api.0.tags("app").await.unwrap(), ["a", "b", "c"]);
    }
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_of_a_repository_revives_a_withdrawn_signature_only_on_request() {
    let fixture = Fixture::start().await;
    let api = &fixture.operator;
    let image = Image::new(1, &[100]);
    let signature = format!("{}.sig", image.manifest.digest.replace(':', "-"));
    api.0.push_image("app", "v1", &image).await.unwrap();
    api.0.push_image("app", &signature, &Image::new(2, &[100])).await.unwrap();
    let signature_path = format!("/images/{signature}");
    let delete = async |path: &str| api.call(200, &format!("DELETE /repositories/app{path}"), Null).await;
    let restore = async |status, body| api.call(status, "POST /trash/app/restore", body).await;

    // The only deletion is the one that the caller means.
    for path in [signature_path.as_str(), "/images/v1"] {
        delete(path).await;
        restore(200, json!({})).await;
        assert_eq!(api.0.tags("app").await.unwrap(), [signature.as_str(), "v1"]);
    }
    delete(&signature_path).await;
    delete("/images/v1").await;
    restore(409, json!({})).await;
    restore(200, json!({ "reference": "v1" })).await;
    delete("").await;
    restore(200, json!({})).await;
    assert_eq!(api.0.tags("app").await.unwrap(), ["v1"]);
    restore(200, json!({ "since": 0 })).await;
    assert_eq!(api.0.tags("app").await.unwrap(), [signature.as_str(), "v1"]);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn default_period_is_no_stored_policy_and_no_minimum() {
    let fixture = Fixture::start().await;
    let api = &fixture.operator;
    let root = api.get("/policies/_").await;
    assert_eq!([&root["trash_ms"], &root["effective"]["trash_ms"]], [&Null, &json!(WEEK_MS)]);
    assert_eq!(api.call(200, "PUT /policies/_", root).await["changed"], false);

    let lead = fixture.add_user("lead", "admin", "shop").await;
    assert_eq!(lead.get("/namespaces/shop/policy").await["effective"]["trash_ms"], WEEK_MS);
    lead.create("/namespaces/shop/policy", json!({ "trash_ms": 0 })).await;
    assert_eq!(lead.get("/namespaces/shop/policy").await["effective"]["trash_ms"], 0);

    for (body, expected) in [(json!({ "trash_ms": 0 }), 0), (json!({}), WEEK_MS)] {
        api.call(200, "PUT /policies/_", body.clone()).await;
        let root = api.get("/policies/_").await;
        assert_eq!([&root["trash_ms"], &root["effective"]["trash_ms"]], [&body["trash_ms"], &json!(expected)]);
    }
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_and_purging_removes_a_secret_under_every_policy() {
    let fixture = Fixture::start().await;
    let lead = fixture.add_user("lead", "admin", "shop").await;
    let policies = [
        json!({}),
        json!({ "trash_ms": 0 }),
        json!({ "trash_ms": 3_600_000 }),
        json!({ "quota": { "bytes": 1_000_000 } }),
        json!({ "trash_ms": 0, "quota": { "bytes": 1_000_000 } }),
    ];
    for (seed, policy) in (1..).zip(policies) {
        let repository = format!("shop/app{seed}");
        let name = repository.replace('/', "%2F");
        fixture.operator.create(&format!("/policies/{name}"), policy.clone()).await;
        let image = Image::new(seed, &[100]);
        lead.0.push_image(&repository, "leak", &image).await.unwrap();
        lead.call(404, &format!("POST /trash/{name}/purge"), json!({ "reference": "leak" })).await;

        let deleted = lead.call(200, &format!("DELETE /repositories/{name}/images/leak"), Null).await;
        assert!(deleted["result"]["purge_command"].is_string(), "{policy}");
        for digest in image.blobs.iter().map(|blob| blob.digest()) {
            for method in [Method::GET, Method::HEAD] {
                assert_eq!(status(&lead, method, &format!("/v2/{repository}/blobs/{digest}")).await, 404, "{policy}");
            }
            for source in [String::new(), format!("&from={repository}")] {
                let mount = format!("/v2/shop/other/blobs/uploads/?mount={digest}{source}");
                assert_eq!(status(&lead, Method::POST, &mount).await, 202, "{policy}");
            }
        }

        lead.call(200, &format!("POST /trash/{name}/purge"), json!({ "reference": "leak" })).await;
        let error = lead.0.put_manifest(&repository, "again", &image.manifest).await.err();
        assert!(format!("{error:?}").contains("MANIFEST_BLOB_UNKNOWN"), "{policy}: {error:?}");
    }
    fixture.stop().await;
}

/// Pushes `app:v1`, an index of twelve images with the same hundred layers. Returns their paths.
async fn push_large_image(api: &Api) -> Vec<String> {
    let image = Image::new(1, &[8; 100]);
    api.0.push_image("app", &image.manifest.digest, &image).await.unwrap();
    let mut parts = Vec::new();
    for number in 0..12 {
        let mut body: serde_json::Value = serde_json::from_slice(&image.manifest.body).unwrap();
        body["annotations"] = json!({ "number": number.to_string() });
        let part = Manifest::new(image.manifest.media_type, body.to_string().into());
        api.0.put_manifest("app", &part.digest, &part).await.unwrap();
        parts.push(part);
    }
    api.0.put_manifest("app", "v1", &Manifest::index(&Vec::from_iter(&parts))).await.unwrap();
    parts.iter().map(|part| format!("/v2/app/manifests/{}", part.digest)).collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn large_image_is_deleted_and_restored_in_several_entries_but_never_seen_in_part() {
    let fixture = Fixture::start().await;
    let api = &fixture.operator;
    let parts = push_large_image(api).await;
    for (line, body, expected) in [
        ("DELETE /repositories/app/images/v1", Null, 404),
        ("POST /trash/app/restore", json!({ "reference": "v1" }), 200),
    ] {
        let is_done = AtomicBool::new(false);
        let change = async {
            let result = api.call(200, line, body).await["result"].take();
            is_done.store(true, Ordering::Relaxed);
            result
        };
        let watch = async {
            let mut seen = Vec::new();
            let mut is_last = false;
            while !is_last {
                is_last = is_done.load(Ordering::Relaxed);
                for path in parts.iter().map(String::as_str).chain(["/v2/app/manifests/v1"]) {
                    seen.push(status(api, Method::HEAD, path).await == expected);
                }
            }
            seen
        };
        let (result, seen) = tokio::join!(change, watch);
        assert_eq!([&result["state"], &result["manifests"], &result["tags"]], [&json!("done"), &json!(13), &json!(1)]);
        assert!(seen.is_sorted() && seen.ends_with(&[true; 13]), "{line}: {seen:?}");
    }
    fixture.stop().await;
}
