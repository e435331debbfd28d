//! Live updates.

use tests::cluster::{Cluster, HttpTransport, Options};
use tests::console::form;

use super::fixture::Site;

const LIST: &str = "/console/repositories?view=list";

#[tokio::test]
#[ignore = "runs by area"]
async fn tenant_gets_no_update_about_another_tenant() {
    let site = Site::with_login(HttpTransport::Plain).await;
    let (tenant, auditor) = (site.user("web-dev").await, site.user("auditor").await);
    site.cli("grant web-dev pull web").await;
    site.cli("role set auditor view").await;
    let (mut everything, mut own) = (auditor.watch(LIST).await, tenant.watch(LIST).await);
    own.next_update().await;
    site.push("payments/api", "1", 1).await;
    everything.until("payments/api").await;
    let quiet = own.until("event: ").await + &own.until("event: ").await;
    assert!(!quiet.contains("event: update"), "{quiet}");
    site.push("web/app", "1", 1).await;
    let update = own.until("name=web/app").await;
    assert!(!update.contains("payments") && !update.contains("shared"), "{update}");
    site.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn open_page_loses_a_repository_with_its_grant() {
    let site = Site::with_login(HttpTransport::Plain).await;
    let tenant = site.user("web-dev").await;
    site.cli("grant web-dev pull web").await;
    site.push("web/app", "earlier", 1).await;
    let mut view = tenant.watch("/console/repository?name=web/app").await;
    view.until("reference=earlier").await;
    site.cli("revoke web-dev web").await;
    site.push("web/app", "later", 2).await;
    assert!(!view.until("Not found").await.contains("reference=later"));
    site.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn logout_ends_the_streams_of_that_session_only() {
    let site = Site::with_login(HttpTransport::Plain).await;
    let (staying, leaving) = (site.user("web-dev").await, site.log_in("web-dev").await);
    let (mut continued, mut ended) = (staying.watch(LIST).await, leaving.watch(LIST).await);
    leaving.send(form("/console/logout", &[])).await;
    ended.until("event: logged-out").await;
    assert_eq!(ended.next().await, None);
    continued.until("event: unchanged").await;
    site.cluster.finish().await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn heartbeats_continue_until_shutdown_ends_the_stream() {
    let mut site = Site::open().await;
    let visitor = site.anonymous();
    let mut view = visitor.watch("").await;
    view.until(":\n\n").await;
    site.cluster.stop(0).await;
    while let Some(event) = view.next().await {
        assert_eq!(event, ":\n\n");
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn stream_ends_once_the_permissions_are_too_stale() {
    let settings = vec![("http.stale_permissions_max", "\"1s\"".to_owned())];
    let mut site = Site { cluster: Cluster::start(2, Options { login: true, settings, ..Options::default() }).await };
    let visitor = site.user("web-dev").await;
    let mut view = visitor.watch(LIST).await;
    view.next_update().await;
    site.cluster.kill(1);
    while let Some(event) = view.next().await {
        assert!(!event.starts_with("event: logged-out"), "the page would stop reconnecting");
    }
    assert_eq!(visitor.get(LIST).await.status, 503);
}
