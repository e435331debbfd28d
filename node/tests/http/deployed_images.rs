//! A report protects the images that its names identify, and says when it cannot.

use http::{Method, StatusCode};
use prost::Message as _;
use proto::admin::{ImageNames, ReportDeploymentsRequest, ReportDeploymentsResponse, ReportedKind};
use tests::api::Api;
use tests::client::{HttpRequest, Payload};
use tests::image::{Image, Manifest};

use crate::fixture::Fixture;

async fn push(fixture: &Fixture, repository: &str, tag: &str, seed: u64) -> Image {
    let image = Image::new(seed, &[100]);
    fixture.operator.0.push_image(repository, tag, &image).await.expect("a push");
    image
}

fn request(names: &str) -> ReportDeploymentsRequest {
    let images = names.split(' ').map(str::to_owned).collect();
    ReportDeploymentsRequest { name: "prod".to_owned(), images, ..Default::default() }
}

async fn send(caller: &Api, request: ReportDeploymentsRequest) -> Result<ReportDeploymentsResponse, String> {
    let post = HttpRequest::new(Method::POST, "/api/v1/rpc/ReportDeployments");
    let post = post.header("content-type", "application/x-protobuf");
    let response = caller.send(post.payload(Payload::Literal(request.encode_to_vec().into()))).await;
    if response.status != StatusCode::OK {
        return Err(String::from_utf8_lossy(&response.body).into_owned());
    }
    Ok(ReportDeploymentsResponse::decode(&response.body[..]).expect("a response"))
}

fn sorted(names: Option<ImageNames>) -> String {
    let mut names = names.unwrap_or_default().names;
    names.sort();
    names.join(" ")
}

async fn is_incomplete(fixture: &Fixture) -> bool {
    fixture.operator.get("/status").await.to_string().contains("report_incomplete")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn names_identify_images_whatever_their_host() {
    let fixture = Fixture::start().await;
    let app = push(&fixture, "team/app", "v1", 1).await;
    let agent = push(&fixture, "mirror/acme/agent", "2", 2).await;
    let renamed = push(&fixture, "vendor/renamed", "3", 3).await;
    let index = Manifest::index(&[&agent.manifest]);
    fixture.operator.0.put_manifest("mirror/acme/agent", "multi", &index).await.unwrap();
    let by_digest = format!("team/app@{}", app.manifest.digest);
    let mut platforms = [&agent.manifest, &index].map(|it| format!("mirror/acme/agent@{}", it.digest));
    platforms.sort();
    let config = app.blobs[0].digest();
    for (names, expected) in [
        ("lb.example/team/app:v1".to_owned(), "team/app:v1".to_owned()),
        ("proxy.example/cache/team/app:v1".to_owned(), "team/app:v1".to_owned()),
        ("quay.example/acme/agent:2".to_owned(), "mirror/acme/agent:2".to_owned()),
        (format!("other.example/x@{}", app.manifest.digest), by_digest.clone()),
        (app.manifest.digest.clone(), by_digest.clone()),
        (config.clone(), by_digest.clone()),
        (config[7..19].to_owned(), by_digest.clone()),
        (format!("team/app@{config}"), by_digest.clone()),
        ("team/app".to_owned(), by_digest.clone()),
        (agent.blobs[0].digest(), platforms.join(" ")),
        (
            format!("quay.example/op:3 quay.example/op@{}", renamed.manifest.digest),
            format!("vendor/renamed:3 vendor/renamed@{}", renamed.manifest.digest),
        ),
    ] {
        let response = send(&fixture.operator, ReportDeploymentsRequest { dry_run: true, ..request(&names) }).await;
        assert_eq!(sorted(response.unwrap().protected), expected, "{names}");
    }

    send(&fixture.operator, request("team/app:v1")).await.unwrap();
    for names in ["team/app:v2", "other.example/else/app:v1", &app.blobs[1].digest()] {
        assert!(send(&fixture.operator, request(names)).await.unwrap_err().contains("matches no image"), "{names}");
    }
    assert_eq!(send(&fixture.operator, request("team/app:v1")).await.unwrap().added, 0);

    let delete = HttpRequest::new(Method::DELETE, format!("/v2/vendor/renamed/manifests/{}", renamed.manifest.digest));
    fixture.operator.0.expect(delete, StatusCode::ACCEPTED).await.unwrap();
    let response = send(&fixture.operator, request(&renamed.blobs[0].digest())).await.unwrap();
    assert_eq!(sorted(response.trashed), format!("vendor/renamed@{}", renamed.manifest.digest));
    for prefix in ["vendor", "vendor/renamed"] {
        let trash = fixture.operator.get(&format!("/trash?prefix={prefix}")).await;
        assert_eq!(trash["items"][0]["kept_while"], "deployed", "{trash}");
    }
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn narrowed_grant_keeps_its_entries_and_shows_in_the_status() {
    let fixture = Fixture::start().await;
    let running = push(&fixture, "pay/api", "v1", 1).await;
    let hidden = push(&fixture, "hidden/api", "v1", 2).await;
    push(&fixture, "web/app", "v1", 3).await;
    let robot = fixture.add_robot("k8s").await;
    fixture.grant("k8s", "report", "pay").await;
    fixture.grant("k8s", "report", "web").await;
    let names = format!("web/app:v1 {} {}", running.blobs[0].digest(), hidden.manifest.digest);
    assert_eq!(send(&robot, request(&names)).await.unwrap().added, 2);
    assert!(!is_incomplete(&fixture).await);

    fixture.operator.call(200, "PUT /grants/pay/k8s", serde_json::json!({ "permissions": ["pull"] })).await;
    for names in [names.as_str(), "web/app:v1 lb.example/pay/api:v2"] {
        let response = send(&robot, request(names)).await.unwrap();
        assert_eq!((response.released, sorted(response.denied)), (0, "pay/api".to_owned()), "{names}");
        assert!(is_incomplete(&fixture).await);
    }
    assert_eq!(send(&robot, request("web/app:v1")).await.unwrap().released, 1);
    assert!(!is_incomplete(&fixture).await);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unlisted_kind_keeps_its_entries_and_shows_in_the_status() {
    let fixture = Fixture::start().await;
    for (seed, tag) in [(1, "v1"), (2, "v2"), (3, "idle")] {
        push(&fixture, "app", tag, seed).await;
    }
    let kind = |kind: &str, position| ReportedKind { kind: kind.to_owned(), images: vec![position] };
    let kinds = vec![kind("pods", 0), kind("rollouts.argoproj.io", 1)];
    send(&fixture.operator, ReportDeploymentsRequest { kinds, ..request("app:v1 app:idle") }).await.unwrap();
    let pods = ReportDeploymentsRequest { kinds: vec![kind("pods", 0)], ..request("app:v2") };
    let unlisted_kinds = vec!["rollouts.argoproj.io".to_owned()];
    let response = send(&fixture.operator, ReportDeploymentsRequest { unlisted_kinds, ..pods.clone() }).await.unwrap();
    assert_eq!((response.added, response.released), (1, 1));
    assert_eq!(response.missed_kinds, ["rollouts.argoproj.io"]);
    assert!(is_incomplete(&fixture).await);
    let unlisted_kinds = vec!["configmaps".to_owned()];
    let response = send(&fixture.operator, ReportDeploymentsRequest { unlisted_kinds, ..pods }).await.unwrap();
    assert_eq!((response.released, response.missed_kinds.len()), (1, 0));
    assert!(!is_incomplete(&fixture).await);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn release_moves_a_deployed_tag_but_a_placeholder_does_not() {
    let fixture = Fixture::start().await;
    let registry = &fixture.operator.0;
    let running = push(&fixture, "app", "prod", 1).await;
    push(&fixture, "app", "other", 2).await;
    send(&fixture.operator, request("app:prod")).await.unwrap();
    let without_layers = Image::new(3, &[]);
    registry.push_image("app", "other", &without_layers).await.unwrap();
    let empty_layer = tests::image::Blob::Literal("{}".into());
    registry.push_blob("app", &empty_layer).await.unwrap();
    let mut body: serde_json::Value = serde_json::from_slice(&without_layers.manifest.body).unwrap();
    let media_type = "application/vnd.oci.image.layer.v1.tar";
    body["layers"] = serde_json::json!([{ "mediaType": media_type, "digest": empty_layer.digest(), "size": 2 }]);
    let regctl = Manifest::new(without_layers.manifest.media_type, body.to_string().into());
    for placeholder in [&regctl, &without_layers.manifest, &Manifest::index(&[])] {
        let put =
            HttpRequest::new(Method::PUT, "/v2/app/manifests/prod").header("content-type", placeholder.media_type);
        let refused = registry.expect(put.payload(Payload::Literal(placeholder.body.clone())), StatusCode::FORBIDDEN);
        assert!(refused.await.unwrap().text().contains("deployed at prod"));
    }
    registry.pull_image("app", "prod", &running).await.unwrap();
    push(&fixture, "app", "prod", 4).await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_client_that_may_pull_learns_the_deployed_digests() {
    let fixture = Fixture::start().await;
    let running = push(&fixture, "pay/api", "v1", 1).await;
    send(&fixture.operator, request("pay/api:v1")).await.unwrap();
    let robot = fixture.add_robot("ship").await;
    let query =
        || HttpRequest::new(Method::POST, "/v2/_events?deployed=pay/api").payload(Payload::Literal("{}".into()));
    fixture.grant("ship", "pull", "web").await;
    assert_eq!(robot.send(query()).await.status, StatusCode::FORBIDDEN);
    fixture.grant("ship", "pull", "pay").await;
    assert!(robot.send(query()).await.text().contains(&running.manifest.digest));
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn anonymous_client_learns_only_the_deployed_digests_without_a_tag() {
    let fixture = Fixture::start().await;
    let replaced = push(&fixture, "public/app", "v1", 1).await.manifest.digest;
    push(&fixture, "public/app", "v1", 2).await;
    send(&fixture.operator, request(&format!("public/app:v1 public/app@{replaced}"))).await.unwrap();
    fixture.grant("*", "pull", "public").await;
    let anonymous = fixture.anonymous();
    let issued = anonymous.expect(200, HttpRequest::new(Method::GET, "/token?scope=registry:catalog:*")).await;
    let bearer = format!("Bearer {}", issued["token"].as_str().unwrap());
    let query = HttpRequest::new(Method::POST, "/v2/_events?deployed=public/app").header("authorization", &bearer);
    let reply = anonymous.expect(200, query.payload(Payload::Literal("{}".into()))).await;
    let untagged = serde_json::json!([{ "digest": replaced, "tagged": false }]);
    assert_eq!(reply, serde_json::json!({ "deployed": untagged, "untagged_only": true }));
    fixture.stop().await;
}
