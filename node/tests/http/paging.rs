//! Listings whose pages start at a cursor instead of reading everything.

use serde_json::json;
use tests::api::Api;
use tests::image::Image;

use crate::fixture::Fixture;

/// One field of the items of up to `pages` pages of one item, and the cursor after them.
async fn follow(api: &Api, path: &str, field: &str, after: &str, pages: usize) -> (Vec<String>, String) {
    let mut names = Vec::new();
    let mut after = after.to_owned();
    for _ in 0..pages {
        let page = api.get(&format!("{path}limit=1&after={after}")).await;
        names.extend(page["items"].as_array().unwrap().iter().map(|item| item[field].as_str().unwrap().to_owned()));
        let Some(next) = page["next"].as_str() else { return (names, String::new()) };
        next.clone_into(&mut after);
    }
    (names, after)
}

#[tokio::test(flavor = "multi_thread")]
async fn later_pages_of_tags_show_what_has_changed_since_the_earlier_ones() {
    let fixture = Fixture::start().await;
    let api = &fixture.operator;
    let image = Image::new(1, &[100]);
    for (repository, tag) in [("app", "v1"), ("app", "v2"), ("app", "v10"), ("app", "v20"), ("web", "v5")] {
        api.0.push_image(repository, tag, &image).await.unwrap();
    }
    let path = "/repositories/app/tags?sort=version&";
    let (first, after) = follow(api, path, "name", "", 2).await;
    assert_eq!(first, ["v1", "v2"]);
    api.0.push_image("app", "v3", &image).await.unwrap();
    assert_eq!(follow(api, path, "name", &after, 9).await.0, ["v3", "v10", "v20"]);
    assert_eq!(follow(api, "/repositories/web/tags?", "name", "", 9).await.0, ["v5"]);
    assert_eq!(follow(api, "/repositories?", "name", "", 9).await.0, ["app", "web"]);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_have_each_override_and_gate_once_although_names_are_nested() {
    let fixture = Fixture::start().await;
    let api = &fixture.operator;
    let names = ["a", "a-b", "a/b", "b"];
    let digest = Image::new(1, &[100]).manifest.digest;
    for name in names.map(|name| name.replace('/', "%2F")) {
        api.create(&format!("/gates/{name}"), json!({ "tags": ["*"], "deny": "critical" })).await;
        api.create(&format!("/gate-overrides/{name}/{digest}"), json!({ "reason": "outage", "ttl_ms": 600_000 })).await;
    }
    assert_eq!(follow(api, "/gates?", "prefix", "", 9).await.0, names);
    assert_eq!(follow(api, "/gate-overrides?", "repository", "", 9).await.0, names);
    fixture.stop().await;
}
