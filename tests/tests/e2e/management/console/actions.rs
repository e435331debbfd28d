//! Previews and confirmations.

use tests::cluster::HttpTransport;

use super::fixture::{Site, between, confirmation, form};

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
#[ignore = "runs in CI"]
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

#[tokio::test]
#[ignore = "runs in CI"]
async fn push_after_the_preview_needs_a_new_confirmation() {
    let site = Site::open().await;
    let (visitor, url) = (site.anonymous(), "/console/tag/rollback?repository=web/app&tag=live");
    let tagged = async || site.cluster.at(0).manifest("web/app", "live").await.unwrap().body;
    site.push("web/app", "live", 1).await;
    let second = site.push("web/app", "live", 2).await;
    let preview = visitor.get(url).await;
    let third = site.push("web/app", "live", 3).await;
    let refusal = visitor.send(confirmation(url, &preview, "")).await;
    assert_eq!((refusal.status.as_u16(), tagged().await), (412, third.body));
    assert_eq!(visitor.status(confirmation(url, &refusal, "")).await, 200);
    assert_eq!(tagged().await, second.body);
    site.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn entered_values_survive_an_error_and_a_step_back() {
    let site = Site::with_login(HttpTransport::Plain).await;
    let user = site.user("web-dev").await;
    for (fields, status) in
        [([("name", "not valid"), ("_step", "")], 400), ([("_values", "name=not+valid"), ("_step", "edit")], 200)]
    {
        let page = user.send(form("/console/account/robot/new", &fields)).await;
        assert_eq!(page.status, status);
        assert!(between(&page.text(), "id=\"field-name\"", ">").contains("value=\"not valid\""));
    }
    site.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn image_that_was_tagged_after_the_preview_is_not_deleted() {
    let site = Site::open().await;
    let url = format!("/console/image/delete?repository=web/app&digest={}", site.push("web/app", "1", 1).await.digest);
    let preview = site.anonymous().get(&url).await;
    site.push("web/app", "live", 1).await;
    assert_eq!(site.anonymous().status(confirmation(&url, &preview, "web/app")).await, 412);
    assert_eq!(site.tags("web/app").await, ["1", "live"]);
    site.cluster.finish().await;
}
