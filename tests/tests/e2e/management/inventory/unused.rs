//! The list of unused images.

use std::collections::BTreeSet;
use std::time::Duration;

use http::Method;
use serde_json::{Value, json};
use tests::cluster::WAIT_TIMEOUT;
use tests::image::Manifest;
use tests::wait;
use tokio::time::Instant;

use super::{Fixture, descriptor, get, send, signature_tag};

/// The time between the old pushes and the recent uses.
const GAP: Duration = Duration::from_millis(400);

fn first_tags(page: &Value) -> String {
    let tags =
        page["items"].as_array().expect("a list").iter().map(|item| item["tags"][0].as_str().unwrap_or("untagged"));
    Vec::from_iter(BTreeSet::from_iter(tags)).join(" ")
}

#[tokio::test]
#[ignore = "runs by area"]
async fn every_kind_of_use_keeps_an_image_off_the_list() {
    let test = Fixture::open().await;
    let mut old = Vec::new();
    for (seed, tag) in (1..).zip([":checked", ":retagged", ":repushed", ":verified", ":platform", "", ""]) {
        old.push(test.push(&format!("app{tag}"), seed).await.manifest);
    }
    for (tag, child) in [("pulled-index", &old[4]), ("pulled-child", &old[5]), ("idle", &old[6])] {
        test.registry.put_manifest("app", tag, &Manifest::index(&[child])).await.unwrap();
    }
    test.push_artifact(Some(&signature_tag(&old[3])), json!({ "layers": [] })).await;
    test.push_artifact(None, json!({ "subject": descriptor(&old[6]), "layers": [] })).await;
    test.push("app:last", 8).await;
    let list =
        async |window: Duration| get(&test.registry, &format!("usage/unused?window={}ms", window.as_millis())).await;
    let all = wait::until("the images to age", WAIT_TIMEOUT, || async {
        Some(list(GAP).await).filter(|page| first_tags(page).contains("last")).ok_or("too new".to_owned())
    });
    assert_eq!(
        first_tags(&all.await),
        "checked idle last platform pulled-child pulled-index repushed retagged verified"
    );

    let window_start = Instant::now() - GAP / 2;
    test.push("app:new", 9).await;
    test.registry.put_manifest("app", "second-tag", &old[1]).await.unwrap();
    test.registry.put_manifest("app", "repushed", &old[2]).await.unwrap();
    send(&test.registry, Method::HEAD, "/v2/app/manifests/checked").await;
    for reference in ["pulled-index", &old[5].digest, &signature_tag(&old[3])] {
        test.registry.manifest("app", reference).await.unwrap();
    }
    wait::until("the pulls to be reported", WAIT_TIMEOUT, || async {
        let listed = first_tags(&list(window_start.elapsed()).await);
        if listed == "idle last" { Ok(()) } else { Err(listed) }
    })
    .await;
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn window_longer_than_the_counting_is_pointed_out() {
    let test = Fixture::open().await;
    test.push("app:v1", 1).await;
    let listed = test.cli.json("usage --unused 90d").await.expect("an empty list needs no statistics").remove(0);
    assert!(listed["items"] == json!([]) && listed["warning"].to_string().contains("counting began at"), "{listed}");
    test.cluster.finish().await;
}
