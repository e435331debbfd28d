//! How the API and the console show blocked and deployed images, and how the console blocks and unblocks.

use http::Method;
use serde_json::{Value, json};
use tests::api::Api;
use tests::client::HttpRequest;
use tests::console::{Visitor, confirmation, form};
use tests::content::Content;
use tests::image::{Image, Manifest};

use crate::fixture::Fixture;

const REASON: &str = "<b>incident 42</b>";

async fn push(api: &Api, repository: &str, tag: &str, seed: u64) -> Manifest {
    let image = Image::new(seed, &[100]);
    api.0.push_image(repository, tag, &image).await.unwrap();
    image.manifest
}

async fn block(api: &Api, image: &str) {
    api.call(200, "POST /blocks", json!({ "image": image, "reason": REASON })).await;
}

async fn add_operator(fixture: &Fixture) -> (Api, Visitor) {
    let api = fixture.add_user("olga", "admin", "team").await;
    fixture.set_role("olga", "operate").await;
    (api, fixture.browser("olga"))
}

fn marks(item: &Value) -> (&str, bool) {
    (item["blocked"].as_str().unwrap(), item["partly_blocked"].as_bool().unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocked_image_is_marked_in_every_listing() {
    let fixture = Fixture::start().await;
    let api = &fixture.operator;
    let good = push(api, "team/app", "good", 1).await;
    let bad = push(api, "team/app", "bad", 2).await;
    api.0.put_manifest("team/app", "mixed", &Manifest::index(&[&good, &bad])).await.unwrap();
    block(api, "team/app:bad").await;

    let tags = api.get("/repositories/team%2Fapp/tags").await;
    let expected = [("bad", (REASON, false)), ("good", ("", false)), ("mixed", ("", true))];
    for (position, (tag, expected)) in expected.into_iter().enumerate() {
        assert_eq!(marks(&tags["items"][position]["image"]), expected, "{tag}");
        assert_eq!(marks(&api.get(&format!("/repositories/team%2Fapp/tags/{tag}")).await), expected, "{tag}");
        let history = api.get(&format!("/repositories/team%2Fapp/tags/{tag}/history")).await;
        assert_eq!(marks(&history["moves"][0]), expected, "{tag}");
        assert_eq!(marks(&api.get(&format!("/search?q=app:{tag}")).await["items"][0]), expected, "{tag}");
    }
    let platforms = api.get("/repositories/team%2Fapp/images/mixed").await["manifests"].clone();
    assert_eq!([marks(&platforms[0]), marks(&platforms[1])], [("", false), (REASON, false)]);

    let (_, browser) = add_operator(&fixture).await;
    for path in [
        "repository?name=team/app",
        "repository?name=team/app&view=manifests",
        "repositories?q=app:bad",
        "tag/history?repository=team/app&tag=bad",
        "image?repository=team/app&reference=mixed",
    ] {
        assert_eq!(browser.open(path).await.matches("<bdi>Blocked</bdi>").count(), 1, "{path}");
    }
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn page_of_a_blocked_image_has_a_notice_and_invites_no_pull() {
    let fixture = Fixture::start().await;
    let api = &fixture.operator;
    let bad = push(api, "team/app", "bad", 1).await;
    api.0.put_manifest("team/app", "index", &Manifest::index(&[&bad])).await.unwrap();
    fixture.add_user("alice", "push", "team").await;
    let browser = fixture.browser("alice");
    let open = async |tag: &str| browser.open(&format!("image?repository=team/app&reference={tag}")).await;
    let invitations = ["docker pull", "badge good", "meter good", ">Complete<", "Retag or promote"];
    let before = open("bad").await;
    assert!(invitations.iter().all(|part| before.contains(part)), "{before}");

    block(api, "team/app:bad").await;
    for (tag, notice) in [("bad", "This image is blocked"), ("index", "Part of this image is blocked")] {
        let page = open(tag).await;
        assert!(page.find(notice).is_some_and(|at| Some(at) < page.find("class=\"stats\"")), "{page}");
        assert!(page.contains("&lt;b&gt;incident 42") && !page.contains("/console/admin/block"), "{page}");
        assert_eq!(invitations.iter().find(|part| page.contains(**part)), None, "{page}");
    }
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deployed_tag_is_marked_without_naming_another_team() {
    let fixture = Fixture::start().await;
    let api = &fixture.operator;
    push(api, "public/app", "idle", 1).await;
    push(api, "public/app", "live", 2).await;
    fixture.grant("*", "pull", "public").await;
    let team = fixture.add_user("alice", "admin", "secret").await;
    let robot = team.create("/robots/secret%2Fk8s", json!({})).await;
    fixture.grant("secret/k8s", "report", "public").await;
    let robot = fixture.login("secret/k8s", robot["result"]["secret"].as_str().unwrap());
    robot.call(200, "POST /deployed", json!({ "name": "prod", "images": ["public/app:live"] })).await;
    let other = fixture.add_user("bob", "admin", "web").await;

    let anonymous = fixture.anonymous();
    for (caller, expected) in
        [(&team, json!("secret/k8s/prod")), (&other, json!("another team")), (&anonymous, json!(null))]
    {
        let tags = caller.get("/repositories/public%2Fapp/tags").await;
        assert_eq!(tags["items"][0]["image"]["deployed"], json!([]));
        let images = caller.get("/repositories/public%2Fapp/images").await;
        let shown = caller.get("/repositories/public%2Fapp/images/live").await;
        for image in [&tags["items"][1]["image"], &images["items"][0], &shown["image"], &shown] {
            assert_eq!(image["deployed"][0]["reporter"], expected);
        }
    }
    assert_eq!(other.get("/deployed").await["items"], json!([]));
    other.call(404, "DELETE /deployed/secret/k8s/prod", Value::Null).await;

    let browser = fixture.browser("alice");
    assert_eq!(browser.open("repository?name=public/app").await.matches("Deployed at secret/k8s/prod").count(), 1);
    block(api, "public/app:live").await;
    assert_eq!(marks(&team.get("/deployed/secret/k8s/prod").await["items"][0]), (REASON, false));
    assert!(browser.open("deployed/reporter?reporter=secret/k8s/prod").await.contains("<bdi>Blocked</bdi>"));
    let preview = browser.preview("deployed/remove?reporter=secret/k8s/prod", "").await;
    assert!(preview.contains("ends a protection"), "{preview}");
    browser.confirm(&preview, "").await;
    assert_eq!(api.get("/deployed").await["items"], json!([]));
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn console_blocks_a_base_with_its_derived_images_and_unblocks_it() {
    let fixture = Fixture::start().await;
    let (api, browser) = add_operator(&fixture).await;
    let layers = [1, 2].map(|seed| Content::new(seed, 2000));
    let base = Image::from_layers(1, &layers[..1]);
    let derived = Image::from_layers(2, &layers);
    api.0.push_image("team/base", "3", &base).await.unwrap();
    api.0.push_image("team/app", "v1", &derived).await.unwrap();
    api.call(200, "POST /deployed", json!({ "name": "prod-eu", "images": ["team/app:v1"] })).await;
    assert_eq!(api.get("/repositories/team%2Fbase/images/3/derived").await["items"][0]["repository"], "team/app");
    assert!(browser.open("image/derived?repository=team/base&reference=3").await.contains("prod-eu"));

    let entered = format!("image={}/team/base@{}&reason=test&derived=on", fixture.address, &base.manifest.digest[..19]);
    let preview = browser.preview("admin/block/new", &entered).await;
    assert!(["team/app", "prod-eu", "This change "].iter().all(|part| preview.contains(part)), "{preview}");
    api.0.manifest("team/app", "v1").await.unwrap();
    browser.confirm(&preview, "").await;
    api.0.manifest("team/app", "v1").await.unwrap_err();

    let digest = &base.manifest.digest;
    let shown = api.get(&format!("/blocks/{digest}")).await;
    assert_eq!([&shown["stored_count"], &shown["deployed_count"]], [2, 1]);
    let link = format!("admin/block?digest={digest}");
    for path in ["admin/blocks", "image?repository=team/app&reference=v1"] {
        assert!(browser.open(path).await.contains(&link), "{path}");
    }
    assert!(browser.open(&link).await.contains("prod-eu"));
    let preview = browser.preview(&format!("admin/block/remove?digest={digest}"), "").await;
    assert!(preview.contains("ends a protection"), "{preview}");
    assert!(!browser.confirm(&preview, "").await.contains("<bdi>Blocked</bdi>"));
    api.0.manifest("team/app", "v1").await.unwrap();
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fix_that_is_pushed_before_the_confirmation_is_not_blocked() {
    let fixture = Fixture::start().await;
    let (api, _) = add_operator(&fixture).await;
    push(&api, "team/app", "live", 1).await;
    let url = "/console/admin/block/new";
    let preview = api.send(form(url, &[("image", "team/app:live"), ("reason", "test")])).await;
    push(&api, "team/app", "live", 2).await;
    assert_eq!(api.send(confirmation(url, &preview, "")).await.status, 412);
    assert_eq!(api.send(HttpRequest::new(Method::GET, "/v2/team/app/manifests/live")).await.status, 200);
    fixture.stop().await;
}
