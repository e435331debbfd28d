//! Tag rollback through the management API.

use http::Method;
use tests::client::HttpRequest;

use super::{Fixture, columns, get, send, timeless};

const ROLLBACK: &str = "/api/v1/repositories/app/tags/latest/rollback";

#[tokio::test]
async fn dry_run_names_the_target_and_changes_nothing() {
    let test = Fixture::open().await;
    let [old, new] = [test.push("app:latest", 1).await, test.push("app:latest", 2).await].map(|it| it.manifest.digest);
    assert_eq!(test.json("tags rollback app:latest --dry-run").await["to"], old);
    for query in ["?dry_run=true", ""] {
        let change = timeless(&send(&test.registry, Method::POST, &format!("{ROLLBACK}{query}")).await.body);
        assert_eq!(change["result"]["to"], old, "{change}");
    }
    let history = get(&test.registry, "repositories/app/tags/latest/history").await;
    assert_eq!(columns(&history["moves"], &["digest"]), [old.clone(), new, old]);
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn rollback_and_its_dry_run_are_refused_like_a_push() {
    let test = Fixture::with_login().await;
    test.push("app:latest", 1).await;
    test.push("app:latest", 2).await;
    let (reader, releaser) =
        (test.robot("reader", "pull app").await, test.robot("ci", "pull,push app --tags v*").await);
    test.cluster.regions[0].admin().await.unwrap().set_immutable_tags("app", "latest").await.unwrap();
    for (client, status) in [(&reader, 403), (&releaser, 403), (&test.registry, 409)] {
        for query in ["?dry_run=true", ""] {
            let response = send(client, Method::POST, &format!("{ROLLBACK}{query}")).await;
            assert_eq!(response.status, status, "{}", response.text());
        }
    }
    test.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn repeated_conditional_rollback_does_not_undo_itself() {
    let test = Fixture::open().await;
    test.push("app:latest", 1).await;
    test.push("app:latest", 2).await;
    let tag = send(&test.registry, Method::GET, "/api/v1/repositories/app/tags/latest").await;
    for status in [200, 412] {
        let request = HttpRequest::new(Method::POST, ROLLBACK).header("if-match", tag.header("etag"));
        assert_eq!(test.registry.send(request).await.unwrap().status, status);
    }
    test.cluster.finish().await;
}
