//! The runner makes a change only if every risk of its plan is accepted.

use proto::admin::{Change, DeleteImageRequest};
use serde_json::json;
use tests::image::Manifest;

use crate::fixture::Fixture;

async fn delete_image(fixture: &Fixture, seen: &Change) -> Change {
    let accepted = seen.risks.iter().flat_map(|risk| risk.keys.clone()).collect();
    let client = fixture.owner.client().clone().with_accepted_risks(Some(accepted));
    let request =
        DeleteImageRequest { repository: "web/app".to_owned(), reference: "pr-17".to_owned(), ..Default::default() };
    client.delete_image(request).await.expect("a response");
    client.change().expect("a change").clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consent_does_not_cover_a_tag_that_came_later() {
    let fixture = Fixture::start().await;
    let registry = &fixture.operator.0;
    let image = Manifest::padded_index(1, 100);
    registry.put_manifest("web/app", "pr-17", &image).await.unwrap();
    let first = delete_image(&fixture, &Change::default()).await;
    assert!(first.needs_consent && first.classified, "{first:?}");

    registry.put_manifest("web/app", "prod", &image).await.unwrap();
    let second = delete_image(&fixture, &first).await;
    assert!(second.needs_consent && second.risks[0].text.contains("prod"), "{second:?}");
    assert_eq!(registry.tags("web/app").await.unwrap(), ["pr-17", "prod"]);

    assert!(!delete_image(&fixture, &second).await.needs_consent);
    assert!(registry.manifest("web/app", "prod").await.is_err());
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn api_names_the_risks_and_is_its_own_consent() {
    let fixture = Fixture::start().await;
    let grant = json!({ "permissions": ["pull"] });
    let ordinary = fixture.operator.call(201, "PUT /grants/web/ada", grant.clone()).await;
    let public = fixture.operator.call(201, "PUT /grants/web/*", grant).await;
    assert_eq!((&ordinary["risks"], &public["risks"][0]["kind"]), (&json!([]), &json!("opens_access")));
    assert_eq!(fixture.operator.get("/grants/web/*").await["public"], true);
    fixture.stop().await;
}
