//! What the pull log records, which pulls a name stands for, and who may see them.

use http::Method;
use serde_json::Value::Null;
use serde_json::{Value, json};
use tests::api::{Api, await_items, json_of};
use tests::client::HttpRequest;
use tests::cluster::WAIT_TIMEOUT;
use tests::image::{Image, Manifest};
use tests::source_registry::SourceRegistry;
use tests::wait;

use crate::fixture::{Fixture, remote};

fn manifest(method: Method, repository: &str, reference: &str) -> HttpRequest {
    HttpRequest::new(method, format!("/v2/{repository}/manifests/{reference}"))
}

async fn get(api: &Api, repository: &str, reference: &str) {
    api.0.manifest(repository, reference).await.expect("a pull");
}

/// Some fields of each item.
fn columns(items: &Value, names: &[&str]) -> Vec<String> {
    let row = |item: &Value| Vec::from_iter(names.iter().map(|name| item[name].as_str().unwrap())).join(" ");
    items.as_array().expect("items").iter().map(row).collect()
}

async fn listed(api: &Api, query: &str, names: &[&str]) -> Vec<String> {
    let page = api.get(&format!("/pulls?{query}")).await;
    assert_eq!(page["gaps"], json!([]));
    columns(&page["items"], names)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_served_manifest_request_is_recorded_with_its_client() {
    let fixture = Fixture::start_with(&[("http.trusted_proxies", "[\"127.0.0.1\"]")]).await;
    let ada = fixture.add_user("ada", "pull", "team").await;
    fixture.grant("*", "pull", "team").await;
    let image = Image::new(1, &[100]);
    let digest = image.manifest.digest.as_str();
    fixture.operator.0.push_image("team/api", "v1", &image).await.unwrap();
    let by_tag = |method| manifest(method, "team/api", "v1");
    for (client, request, status) in [
        (&ada, by_tag(Method::HEAD).header("x-forwarded-for", "192.0.2.7"), 200),
        (&ada, by_tag(Method::GET).header("if-none-match", format!("\"{digest}\"")), 304),
        (&ada, manifest(Method::GET, "team/api", "missing"), 404),
        (&fixture.anonymous(), manifest(Method::GET, "team/api", digest).header("longshore-copy", "1"), 200),
    ] {
        assert_eq!(client.send(request).await.status, status);
    }

    let page = fixture.operator.get("/pulls?image=team/api:v1&since=7d").await;
    assert_eq!(
        columns(&page["items"], &["account", "address", "region", "tag", "request"]),
        [" 127.0.0.1 paris  download", "ada 127.0.0.1 paris v1 check", "ada 192.0.2.7 paris v1 check"]
    );
    assert_eq!(columns(&page["items"], &["digest"]), [digest; 3]);
    assert_eq!([0, 2].map(|index| page["items"][index]["proxy"] == true), [true, false]);
    assert_eq!(page["partial"], false);
    assert_eq!(listed(&fixture.operator, "account=ada", &["account"]).await, ["ada", "ada"]);
    let first = fixture.operator.get("/pulls?limit=2").await;
    let rest = format!("after={}", first["next"].as_str().unwrap());
    assert_eq!(listed(&fixture.operator, &rest, &["address"]).await, ["192.0.2.7"]);
    for mistyped in ["image=team/apl", "image=team/api:v2", "account=adda"] {
        fixture.operator.call(404, &format!("GET /pulls?{mistyped}"), Null).await;
    }
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tag_stands_for_its_earlier_images_their_platforms_and_their_copies() {
    let fixture = Fixture::start().await;
    let api = &fixture.operator;
    let [amd64, arm64, fixed, unrelated] = [1, 2, 3, 4].map(|seed| Image::new(seed, &[100]));
    let index = Manifest::index(&[&amd64.manifest, &arm64.manifest]);
    for (repository, image) in [("base", &amd64), ("base", &arm64), ("base", &unrelated), ("copy", &arm64)] {
        api.0.push_image(repository, &image.manifest.digest, image).await.unwrap();
    }
    api.0.put_manifest("base", "3", &index).await.unwrap();
    let [amd64, arm64, unrelated] = [&amd64, &arm64, &unrelated].map(|image| image.manifest.digest.as_str());
    for (repository, reference) in [("base", "3"), ("base", amd64), ("base", unrelated), ("copy", arm64)] {
        get(api, repository, reference).await;
    }
    api.0.push_image("base", "3", &fixed).await.unwrap();
    get(api, "base", "3").await;

    let index = index.digest.as_str();
    let digests = async |image: &str| listed(api, &format!("image={image}"), &["digest"]).await;
    assert_eq!(digests("base:3").await, [fixed.manifest.digest.as_str(), arm64, amd64, index]);
    assert_eq!(digests(index).await, [arm64, amd64, index]);
    assert_eq!(digests(&format!("base@{amd64}")).await, [amd64, index]);
    api.call(200, "DELETE /repositories/base", Null).await;
    assert_eq!(digests("base").await.len(), 4, "the record outlives the repository");
    assert!(digests("base:3").await.contains(&index.to_owned()));
    assert_eq!(digests(index).await, [arm64, amd64, index], "the trash still knows the platforms");
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn namespace_admin_sees_only_its_pulls_and_no_foreign_robot() {
    let fixture = Fixture::start().await;
    let lead = fixture.add_user("lead", "admin", "payments").await;
    let dev = fixture.add_user("dev", "pull", "payments").await;
    fixture.grant("*", "pull", "payments").await;
    let robot = fixture.operator.create("/robots/search%2Fci", json!({})).await;
    let robot = fixture.login("search/ci", robot["result"]["secret"].as_str().unwrap());
    let image = Image::new(1, &[100]);
    for repository in ["payments/api", "payments-eu/api"] {
        fixture.operator.0.push_image(repository, "v1", &image).await.unwrap();
    }
    get(&fixture.operator, "payments-eu/api", "v1").await;
    get(&dev, "payments/api", "v1").await;
    get(&robot, "payments/api", "v1").await;

    for query in [String::new(), "image=payments/api:v1".to_owned(), format!("image={}", image.manifest.digest)] {
        let seen = listed(&lead, &query, &["account", "address"]).await;
        assert_eq!(seen, ["a robot of another namespace ", "dev 127.0.0.1"], "{query}");
    }
    assert!(listed(&lead, "account=search/ci", &["account"]).await.is_empty());
    assert_eq!(listed(&fixture.operator, "account=search/ci", &["account"]).await, ["search/ci"]);
    lead.call(403, "GET /pulls?image=payments-eu", Null).await;
    dev.call(403, "GET /pulls?image=payments", Null).await;
    let page = fixture.browser("lead").open("pulls?image=payments").await;
    assert!(page.contains("payments/api:v1") && !page.contains("payments-eu") && !page.contains("search/ci"), "{page}");
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn later_team_does_not_see_the_pulls_of_an_earlier_one() {
    let fixture = Fixture::start().await;
    fixture.add_user("former", "admin", "payments").await;
    fixture.operator.0.push_image("payments/api", "v1", &Image::new(1, &[100])).await.unwrap();
    get(&fixture.operator, "payments/api", "v1").await;
    fixture.operator.call(200, "DELETE /namespaces/payments?purge=true", Null).await;
    let lead = fixture.add_user("lead", "admin", "search").await;
    wait::until("the namespace to be removed", WAIT_TIMEOUT, || async {
        let request = tests::api::request("PUT /grants/payments/lead", &json!({ "permissions": ["admin"] }));
        let response = fixture.operator.send(request).await;
        if response.status.is_success() { Ok(()) } else { Err(response.text()) }
    })
    .await;
    assert!(listed(&lead, "", &["account"]).await.is_empty());
    assert_eq!(listed(&fixture.operator, "", &["account"]).await, ["tests"]);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_without_a_log_is_named() {
    let fixture = Fixture::start_with(&[("pulls.keep", "\"off\"")]).await;
    fixture.operator.0.push_image("app", "v1", &Image::new(1, &[100])).await.unwrap();
    get(&fixture.operator, "app", "v1").await;
    let page = fixture.operator.get("/pulls?image=app:v1").await;
    assert_eq!([&page["items"], &page["partial"]], [&json!([]), &json!(true)]);
    assert_eq!(columns(&page["gaps"], &["member", "cause"]), ["paris off"]);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_pulls_are_listed_with_their_reasons() {
    let fixture = Fixture::start().await;
    let lead = fixture.add_user("lead", "admin", "payments").await;
    let dev = fixture.add_user("dev", "pull", "search").await;
    fixture.grant("*", "pull", "payments%2Fpublic").await;
    fixture.operator.0.push_image("payments/public", "v1", &Image::new(1, &[100])).await.unwrap();
    let block = serde_json::from_value(json!({ "image": "payments/public:v1", "reason": "incident 42" })).unwrap();
    fixture.owner.client().set_block(block).await.unwrap();
    for (client, request, status) in [
        (&dev, manifest(Method::HEAD, "search/api", "missing"), 404),
        (&fixture.anonymous(), manifest(Method::GET, "payments/api", "v1"), 401),
        (&dev, manifest(Method::HEAD, "payments/api", "v1"), 403),
        (&fixture.anonymous(), manifest(Method::HEAD, "payments/public", "v1"), 403),
    ] {
        assert_eq!(client.send(request).await.status, status);
    }

    let seen = json!(await_items(&lead, "/namespaces/payments/refusals", |items| items.len() >= 2).await);
    assert_eq!(
        columns(&seen, &["operation", "account", "repository"]),
        ["pull  payments/public", "pull dev payments/api"]
    );
    assert!(seen[0]["reason"].to_string().contains("incident 42"), "{seen}");
    for (prefix, count) in [("", 2), ("payments/public", 1), ("search", 0)] {
        let request = serde_json::from_value(json!({ "prefix": prefix })).unwrap();
        let with_key = fixture.owner.client().list_refusals(request).await.unwrap();
        assert_eq!(json!(with_key.items), json!(seen.as_array().unwrap()[..count]), "{prefix}");
    }
    let own = dev.get("/refusals").await;
    assert_eq!(columns(&own["items"], &["repository"]), ["payments/api"]);
    assert!(own["items"][0]["hint"].to_string().contains("if this pull should work"), "{own}");
    for (action, count) in [("pull.refused", 2), ("push.refused", 0)] {
        let activity = lead.get(&format!("/namespaces/payments/activity?action={action}")).await;
        assert_eq!(columns(&activity["items"], &["action"]), vec![action; count]);
    }
    fixture.stop().await;
}

/// An upstream with `app:v1` for two platforms. Returns the images of those, and then their attestations.
async fn add_attested_upstream(fixture: &Fixture) -> (SourceRegistry, [Image; 4]) {
    let source = SourceRegistry::in_memory().await;
    let images = [1, 2, 3, 4].map(|seed| Image::new(seed, &[100]));
    let index = Manifest::index(&images.each_ref().map(|image| &image.manifest));
    let mut body: Value = serde_json::from_slice(&index.body).unwrap();
    for platform in 0..2 {
        let entry = &mut body["manifests"][platform + 2];
        entry["platform"] = json!({ "os": "unknown", "architecture": "unknown" });
        entry["annotations"] = json!({ "vnd.docker.reference.digest": images[platform].manifest.digest });
    }
    for image in &images {
        source.direct().push_image("app", &image.manifest.digest, image).await.unwrap();
    }
    source.direct().put_manifest("app", "v1", &Manifest::new(index.media_type, body.to_string().into())).await.unwrap();
    fixture.operator.create("/upstreams/hub", remote(&source, json!({ "allow": ["*"] }))).await;
    (source, images)
}

/// Pulls the attestation of the first platform while the upstream is down.
async fn assert_only_first_attestation_is_cached(fixture: &Fixture, source: &SourceRegistry, images: &[Image; 4]) {
    assert_eq!(source.downloads(&images[3].blobs[1].digest()), 0, "the other platform's attestation was fetched");
    source.set_down(true);
    get(&fixture.operator, "hub/app", &images[2].manifest.digest).await;
    for blob in &images[2].blobs {
        let request = HttpRequest::new(Method::GET, format!("/v2/hub/app/blobs/{}", blob.digest()));
        assert_eq!(fixture.operator.send(request).await.status, 200);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cached_pull_is_recorded_and_brings_the_attestation_of_its_platform() {
    let fixture = Fixture::start().await;
    let (source, images) = add_attested_upstream(&fixture).await;
    get(&fixture.operator, "hub/app", "v1").await;
    get(&fixture.operator, "hub/app", &images[0].manifest.digest).await;
    assert_eq!(listed(&fixture.operator, "image=hub/app:v1", &["tag"]).await, ["", "v1"]);
    let path = format!("GET /repositories/hub%2Fapp/images/{}", images[2].manifest.digest);
    wait::until("the attestation to be cached", WAIT_TIMEOUT, || async {
        let image = json_of(&fixture.operator.send(tests::api::request(&path, &Null)).await);
        if image["image"]["availability"] == "available" { Ok(()) } else { Err(image.to_string()) }
    })
    .await;
    assert_only_first_attestation_is_cached(&fixture, &source, &images).await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn warming_a_platform_fetches_its_attestation() {
    let fixture = Fixture::start().await;
    let (source, images) = add_attested_upstream(&fixture).await;
    let request = json!({ "repository": "hub/app", "reference": "v1", "platforms": ["linux/amd64"] });
    let warmed = fixture.owner.client().warm_upstream(serde_json::from_value(request).unwrap()).await.unwrap();
    assert_eq!(warmed.platforms, ["linux/amd64"]);
    assert_only_first_attestation_is_cached(&fixture, &source, &images).await;
    fixture.stop().await;
}
