//! Previews and confirmations.

use tests::console::{between, confirmation};

use super::fixture::Site;

#[tokio::test]
async fn deletion_happens_only_after_the_name_is_typed() {
    let site = Site::open().await;
    let (visitor, registry) = (site.anonymous(), site.cluster.at(0));
    for (action, name) in [("tag", "1"), ("image", "web/app"), ("repository", "web/app")] {
        let digest = site.push("web/app", "1", 1).await.digest;
        let url = format!("/console/{action}/delete?repository=web/app&tag=1&digest={digest}");
        let preview = visitor.get(&format!("{url}&_step=apply&_confirm={name}")).await;
        assert_eq!(visitor.status(confirmation(&url, &preview, "yes")).await, 400, "{action}");
        assert_eq!(site.tags("web/app").await, ["1"]);
        let result = visitor.send(confirmation(&url, &preview, name)).await;
        assert_eq!(result.status, 200, "{}", result.text());
        assert!(registry.manifest("web/app", "1").await.is_err(), "{action}");
    }
    site.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn previewed_commands_run_as_printed() {
    let site = Site::open().await;
    for action in ["tag/rollback", "tag/delete", "image/delete", "repository/delete"] {
        site.push("web/app", "1", 1).await;
        let digest = site.push("web/app", "1", 2).await.digest;
        let preview =
            site.anonymous().get(&format!("/console/{action}?repository=web/app&tag=1&digest={digest}")).await;
        site.cli(between(&preview.text(), "command\"><code>cluster-cli ", "</code>")).await;
        let tagged = site.cluster.at(0).manifest("web/app", "1").await;
        assert!(!tagged.is_ok_and(|manifest| manifest.header("docker-content-digest") == digest), "{action}");
    }
    site.cluster.finish().await;
}
