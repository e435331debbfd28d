//! Tag rollback through the management API.

use http::Method;

use super::{Fixture, columns, get, send, timeless};

const ROLLBACK: &str = "/api/v1/repositories/app/tags/latest/rollback";

#[tokio::test]
#[ignore = "runs by area"]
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
