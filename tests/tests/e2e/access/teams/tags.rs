//! Retagging and promotion, the deletion of several tags, tag listings, and the page of a trashed image.

use http::Method;
use serde_json::{Value, json};
use tests::api::Api;
use tests::client::{HttpRequest, Payload};
use tests::image::{Image, MANIFEST, Manifest};
use tests::source_registry::referrer;

use crate::management::management_api::fixture::Fixture;

/// The request line that retags `REPOSITORY:REFERENCE`.
fn retag_line(image: &str) -> String {
    let (repository, reference) = image.split_once(':').expect("a reference");
    format!("POST /repositories/{repository}/images/{reference}/retag")
}

fn retag_body(target: &str) -> Value {
    let (repository, tag) = target.split_once(':').expect("a tag");
    json!({ "target_repository": repository, "tag": tag })
}

async fn retag(api: &Api, status: u16, image: &str, target: &str) -> Value {
    api.call(status, &retag_line(image), retag_body(target)).await
}

async fn push(api: &Api, repository: &str, reference: &str, image: &Image) {
    api.0.push_image(repository, reference, image).await.expect("the push succeeds");
}

async fn digest_of(api: &Api, repository: &str, reference: &str) -> Option<String> {
    Some(api.0.manifest(repository, reference).await.ok()?.header("docker-content-digest").to_owned())
}

fn attached_tag(subject: &Manifest, suffix: &str) -> String {
    format!("{}{suffix}", subject.digest.replace(':', "-"))
}

/// What cosign stores: one layer for each word of `keys`, all with the same payload.
fn signature(keys: &str) -> Image {
    let image = Image::new(900, &[64]);
    let mut body: Value = serde_json::from_slice(&image.manifest.body).expect("a manifest is JSON");
    let layer = |key: &str| {
        let mut layer = body["layers"][0].clone();
        layer["mediaType"] = "application/vnd.dev.cosign.simplesigning.v1+json".into();
        layer["annotations"] = json!({ "dev.cosignproject.cosign/signature": key });
        layer
    };
    let layers: Value = keys.split(' ').map(layer).collect();
    body["layers"] = layers;
    Image { manifest: Manifest::new(MANIFEST, body.to_string().into()), ..image }
}

async fn page(api: &Api, status: u16, url: &str, form: Option<String>) -> String {
    let request = match form {
        Some(form) => HttpRequest::new(Method::POST, url)
            .header("content-type", "application/x-www-form-urlencoded")
            .payload(Payload::Literal(form.into())),
        None => HttpRequest::new(Method::GET, url),
    };
    let response = api.send(request).await;
    assert_eq!(response.status, status, "{url}: {}", response.text());
    response.text()
}

/// The form that a browser sends when the user confirms `preview`.
fn confirmation(preview: &str, typed_name: &str) -> Option<String> {
    let hidden = |name: &str| {
        let value = preview.split_once(&format!("name=\"{name}\" value=\""))?.1.split('"').next()?;
        Some(value.replace('%', "%25").replace("&amp;", "%26"))
    };
    let seen =
        format!("_values={}&_version={}&_consent={}", hidden("_values")?, hidden("_version")?, hidden("_consent")?);
    Some(format!("_step=apply&{seen}&_confirm={typed_name}"))
}

#[tokio::test]
async fn promotion_copies_platforms_and_attachments_and_keeps_signatures() {
    let fixture = Fixture::start(1).await;
    let api = &fixture.operator;
    let platforms = [Image::new(1, &[100]), Image::new(2, &[100])];
    let index = Manifest::index(&[&platforms[0].manifest, &platforms[1].manifest]);
    let sbom = referrer(&platforms[0].manifest, 3);
    let signature_of_sbom = referrer(&sbom.manifest, 4);
    let parts = [&platforms[0], &platforms[1], &sbom, &signature_of_sbom];
    for part in parts {
        push(api, "staging/api", &part.manifest.digest, part).await;
    }
    api.0.put_manifest("staging/api", "v1", &index).await.unwrap();
    let signature_tag = attached_tag(&index, ".sig");
    push(api, "staging/api", &signature_tag, &signature("ci")).await;

    let preview = api.call(200, &(retag_line("staging/api:v1") + "?dry_run=true"), retag_body("prod/api:v1")).await;
    assert_eq!([&preview["result"]["manifests"], &preview["result"]["blobs"]], [6, 10], "{preview}");
    api.call(404, "GET /repositories/prod/api", Value::Null).await;
    fixture.cli.run(preview["command"].as_str().unwrap().trim_start_matches("cluster-cli ")).await;
    assert_eq!(digest_of(api, "prod/api", "v1").await.unwrap(), index.digest);
    for part in parts {
        api.0.pull_image("prod/api", &part.manifest.digest, part).await.unwrap();
    }
    api.0.pull_image("prod/api", &signature_tag, &signature("ci")).await.unwrap();
    assert_eq!(retag(api, 200, "staging/api:v1", "prod/api:v1").await["changed"], false);

    // The signatures of the source, and those of the target before and after.
    let cases = [("ci", "ci qa", "ci qa", 0), ("ci scan", "ci qa", "ci qa", 1), ("ci scan", "ci", "ci scan", 0)];
    for (source, before, after, warnings) in cases {
        push(api, "staging/api", &signature_tag, &signature(source)).await;
        push(api, "prod/api", &signature_tag, &signature(before)).await;
        let change = retag(api, 200, "staging/api:v1", "prod/api:v1").await;
        assert_eq!(change["warnings"].as_array().unwrap().len(), warnings, "{change}");
        assert_eq!(digest_of(api, "prod/api", &signature_tag).await.unwrap(), signature(after).manifest.digest);
    }
    retag(api, 409, "staging/api:v1", &format!("prod/api:{signature_tag}")).await;

    let url = "/console/image/retag?repository=prod/api&reference=v1";
    let preview = page(api, 200, url, Some("target=prod/api&tag=stable".to_owned())).await;
    assert_eq!(digest_of(api, "prod/api", "stable").await, None);
    page(api, 200, url, confirmation(&preview, "")).await;
    assert_eq!(digest_of(api, "prod/api", "stable").await.unwrap(), index.digest);
}

/// Follows the cursor through pages of two tags.
async fn list(api: &Api, query: &str) -> Vec<String> {
    let mut names = Vec::new();
    let mut cursor = String::new();
    while names.len() < 20 {
        let listing = api.get(&format!("/repositories/app/tags?limit=2&{query}{cursor}")).await;
        let items = listing["items"].as_array().expect("items");
        names.extend(items.iter().map(|tag| tag["name"].as_str().expect("a name").to_owned()));
        let Some(next) = listing["next"].as_str() else { break };
        cursor = format!("&after={next}");
    }
    names
}

#[tokio::test]
#[ignore = "runs by area"]
async fn listing_sorts_versions_folds_signatures_and_dates_expiry() {
    let fixture = Fixture::start(1).await;
    let api = &fixture.operator;
    let policy = json!({ "immutable_tags": ["v1.8"], "retention": { "pushed_ms": 30 * 86_400_000_u64 } });
    api.create("/policies/app", policy).await;
    let image = Image::new(1, &[100]);
    for tag in ["v1.10", "v1.8", "v1.10-rc.1", "v1.9"] {
        push(api, "app", tag, &image).await;
    }
    let folded = attached_tag(&image.manifest, ".sig");
    let ordinary = attached_tag(&image.manifest, ".att");
    let orphan = attached_tag(&Image::new(2, &[100]).manifest, ".sig");
    push(api, "app", &folded, &signature("ci")).await;
    push(api, "app", &orphan, &signature("ci")).await;
    push(api, "app", &ordinary, &Image::new(3, &[100])).await;
    let sbom = referrer(&image.manifest, 4);
    push(api, "app", &sbom.manifest.digest, &sbom).await;
    let fallback = attached_tag(&image.manifest, "");
    api.0.put_manifest("app", &fallback, &Manifest::index(&[&sbom.manifest])).await.unwrap();

    assert_eq!(list(api, "q=v1").await, ["v1.10", "v1.10-rc.1", "v1.8", "v1.9"]);
    assert_eq!(list(api, "q=v1&sort=version").await, ["v1.8", "v1.9", "v1.10-rc.1", "v1.10"]);
    assert_eq!(list(api, "q=sha256").await.len(), 4);
    assert_eq!(list(api, "q=sha256&sort=pushed&fold_attachments=true").await, [ordinary, orphan]);

    let tags = api.get("/repositories/app/tags?q=v1&sort=version").await["items"].take();
    assert!(tags[0]["immutable"] == true && tags[0]["expiry"] == "never", "{tags}");
    let lifetime_ms = tags[1]["expires_at_ms"].as_u64().unwrap() - tags[1]["pushed"]["at_ms"].as_u64().unwrap();
    assert!((29..=31).contains(&(lifetime_ms / 86_400_000)), "{tags}");
    assert_eq!(api.get("/repositories/app/tags/v1.9").await["expiry"], "scheduled");

    let html = page(api, 200, "/console/repository?name=app&view=name", None).await;
    assert!(html.find("reference=v1.9").unwrap() < html.find("reference=v1.10").unwrap(), "{html}");
    assert!(["Immutable", "Expires on", "2 signature tags"].iter().all(|text| html.contains(text)), "{html}");
    assert!(!html.contains(&folded), "{html}");
}

#[tokio::test]
#[ignore = "runs by area"]
async fn several_tags_are_deleted_together_and_can_be_found_in_the_trash() {
    let fixture = Fixture::start(1).await;
    let api = &fixture.operator;
    api.create("/policies/app", json!({ "immutable_tags": ["v*"], "trash_ms": 3_600_000 })).await;
    let image = Image::new(1, &[100]);
    for tag in ["v1", "v2", "pr-1", "pr-2", "pr-3"] {
        push(api, "app", tag, &image).await;
    }
    let line = "POST /repositories/app/tags/-/delete";
    let error = api.call(409, &format!("{line}?dry_run=true"), json!({ "tags": ["v1", "pr-1", "gone", "v2"] })).await;
    let message = error["message"].as_str().unwrap();
    assert_eq!(["`v1`", "`v2`", "`gone`", "pr-1"].map(|tag| message.contains(tag)), [true, true, true, false]);
    api.call(409, line, json!({ "tags": ["pr-1", "v1"] })).await;
    api.call(400, line, json!({ "tags": vec!["pr-1"; 101] })).await;
    let url = "/console/tags/delete?repository=app";
    let preview = page(api, 200, url, Some("tag=pr-1&tag=pr-2".to_owned())).await;
    page(api, 200, url, confirmation(&preview, "app")).await;
    assert_eq!(api.0.tags("app").await.unwrap(), ["pr-3", "v1", "v2"]);

    api.create("/policies/old", json!({ "trash_ms": 3_600_000 })).await;
    push(api, "old", "v1", &image).await;
    api.call(200, "DELETE /repositories/old", Value::Null).await;
    let outsider = fixture.add_robot("outsider").await;
    for (repository, reference) in [("app", "pr-1"), ("old", "v1"), ("old", image.manifest.digest.as_str())] {
        let url = format!("/console/image?repository={repository}&reference={reference}");
        let html = page(api, 200, &url, None).await;
        assert!(["Deleted by", "tests", "/console/trash/restore?"].iter().all(|text| html.contains(text)), "{html}");
        assert!(!page(&outsider, 404, &url, None).await.contains("Deleted by"));
    }
}
