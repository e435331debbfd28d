//! Forms and confirmations that the console refuses.

use http::Method;
use serde_json::json;
use tests::api::{Api, PASSWORD};
use tests::client::HttpRequest;
use tests::console::{between, confirmation, form};
use tests::image::{Image, Manifest};

use crate::fixture::Fixture;

fn get(url: &str) -> HttpRequest {
    HttpRequest::new(Method::GET, url)
}

async fn push(visitor: &Api, tag: &str, seed: u64) -> Manifest {
    let image = Image::new(seed, &[1000]);
    visitor.0.push_image("web/app", tag, &image).await.expect("the push succeeds");
    image.manifest
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn confirmation_from_another_site_changes_nothing() {
    let fixture = Fixture::open().await;
    let visitor = fixture.anonymous();
    push(&visitor, "1", 1).await;
    let url = "/console/tag/delete?repository=web/app&tag=1";
    let confirmation = confirmation(url, &visitor.send(get(url)).await, "1");
    for (name, value) in [("origin", "https://example.com"), ("origin", "null"), ("sec-fetch-site", "same-site")] {
        for request in [confirmation.clone(), form("/console/login", &[]), get("/console/live")] {
            let response = visitor.0.open(request.header(name, value)).await.unwrap();
            assert_eq!(response.status, 403, "{name}: {value}");
        }
    }

    assert_eq!(visitor.0.tags("web/app").await.unwrap(), ["1"]);
    assert_eq!(visitor.send(confirmation.header("sec-fetch-site", "same-origin")).await.status, 200);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn push_after_the_preview_needs_a_new_confirmation() {
    let fixture = Fixture::open().await;
    let visitor = fixture.anonymous();
    let url = "/console/tag/rollback?repository=web/app&tag=live";
    let tagged = async || visitor.0.manifest("web/app", "live").await.unwrap().body;
    push(&visitor, "live", 1).await;
    let second = push(&visitor, "live", 2).await;
    let preview = visitor.send(get(url)).await;
    let third = push(&visitor, "live", 3).await;

    let refusal = visitor.send(confirmation(url, &preview, "")).await;
    assert_eq!((refusal.status.as_u16(), tagged().await), (412, third.body));
    assert_eq!(visitor.send(confirmation(url, &refusal, "")).await.status, 200);
    assert_eq!(tagged().await, second.body);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn image_that_was_tagged_after_the_preview_is_not_deleted() {
    let fixture = Fixture::open().await;
    let visitor = fixture.anonymous();
    let url = format!("/console/image/delete?repository=web/app&digest={}", push(&visitor, "1", 1).await.digest);
    let preview = visitor.send(get(&url)).await;
    push(&visitor, "live", 1).await;

    assert_eq!(visitor.send(confirmation(&url, &preview, "web/app")).await.status, 412);
    assert_eq!(visitor.0.tags("web/app").await.unwrap(), ["1", "live"]);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retention_rule_is_not_saved_if_it_deletes_more_than_its_preview() {
    let fixture = Fixture::start().await;
    fixture.operator.create("/users/ops", json!({ "password": PASSWORD })).await;
    fixture.set_role("ops", "operate").await;
    let operator = fixture.login("ops", PASSWORD);
    push(&fixture.operator, "v1", 1).await;
    push(&fixture.operator, "v2", 2).await;
    let url = "/console/admin/policies/new";
    let rule = [("prefix", "web"), ("retention", "rules"), ("keep_last", "1")];
    let preview = operator.send(form(url, &rule)).await;
    assert!(preview.text().contains("web/app:v1") && !preview.text().contains("web/app:v2"), "{}", preview.text());
    push(&fixture.operator, "v3", 3).await;

    let refusal = operator.send(confirmation(url, &preview, "web")).await;
    assert!(refusal.status == 412 && refusal.text().contains("web/app:v2"), "{}", refusal.text());
    assert!(!fixture.operator.get("/policies").await.to_string().contains("\"web\""));
    assert_eq!(operator.send(confirmation(url, &refusal, "web")).await.status, 200);
    assert_eq!(fixture.operator.get("/policies/web").await["retention"]["last"], 1);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entered_values_survive_an_error_and_a_step_back() {
    let fixture = Fixture::start().await;
    let user = fixture.add_user("web-dev", "pull", "web").await;
    let invalid = [("name", "not valid"), ("_step", "")];
    let step_back = [("_values", "name=not+valid"), ("_step", "edit")];
    for (fields, status) in [(invalid, 400), (step_back, 200)] {
        let page = user.send(form("/console/account/robot/new", &fields)).await;
        assert_eq!(page.status, status);
        assert!(between(&page.text(), "id=\"field-name\"", ">").contains("value=\"not valid\""));
    }
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mistakes_in_a_form_are_explained_before_any_change() {
    let fixture = Fixture::start().await;
    fixture.operator.create("/users/web-dev", json!({ "password": PASSWORD })).await;
    fixture.set_role("web-dev", "operate").await;
    let browser = fixture.browser("web-dev");
    for (path, entered, explanation) in [
        ("admin/user/new", "name=web-dev&password=another-one", "already exists"),
        ("admin/robot/new", "name=tests", "already exists"),
        ("admin/policies/new", "prefix=*", "already exists"),
        ("admin/policies/new", "prefix=a&size=100", "is not a size"),
        ("admin/policies/new", "prefix=a&placement=selected", "region is selected"),
        ("admin/policies/new", "prefix=a&retention=rules&keep_matching=v*", "incomplete"),
        ("admin/robot/new", "name=ci&prefix=<b>\0", "prefix"),
        ("admin/limit/new", "name=web-dev&requests=50", "such as 50/s"),
        ("grant/new", "grantee=web-dev&prefix= ", "namespace is empty"),
    ] {
        let page = browser.preview(path, entered).await;
        assert!(
            page.contains(explanation) && !page.contains("Equivalent command") && !page.contains("<b>"),
            "{entered}: {page}"
        );
    }
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forms_name_their_fields_and_report_in_the_past_tense() {
    let fixture = Fixture::start().await;
    fixture.add_user("admin", "pull", "web").await;
    fixture.set_role("admin", "operate").await;
    let browser = fixture.browser("admin");
    let refused = browser.preview("admin/robot/new", "name=ci&prefix=web&permissions=pull&tags=v*").await;
    assert!(refused.contains("“Tags” limits only push") && !refused.contains("--tags"), "{refused}");

    fixture.add_robot("ci").await;
    let preview = browser.preview("robot/disable?name=ci", "").await;
    assert!(preview.contains("Disable the robot ci") && preview.contains("End the tokens"), "{preview}");
    let result = browser.confirm(&preview, "").await;
    assert!(result.contains("Disabled the robot ci") && result.contains("Ended the tokens"), "{result}");
    fixture.stop().await;
}
