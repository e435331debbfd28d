//! The product as the upstream of a pull-through cache.

use http::Method;
use tests::source_registry::Match;

use super::case::{Case, UNREADABLE};

/// Every pull of a tag asks the upstream. A busy test machine must not look like a slow upstream.
async fn add_upstream(case: &Case) {
    case.run(&format!("upstream create --include * --ttl 0s --timeout 10s --url {}", case.connection(""))).await;
}

pub(super) async fn serves_images_and_lists(case: Case) {
    let app = case.remote_name("team/app");
    let image = case.seed("team/app", "v1", 1).await;
    let platform = case.seed("team/app", "amd64", 2).await;
    let index = case.remote.push_index(&app, "multi", &[&platform]).await;
    let signature = case.remote.push_referrer(&app, &image.manifest, case.unique(3)).await;
    let other = case.seed("team/web", "v1", 4).await;
    add_upstream(&case).await;

    // These optional requests come first, so that any damage they do affects the pulls.
    let layer = &image.blobs[1];
    let head = case.send(Method::HEAD, &format!("team/app/blobs/{}", layer.digest())).await;
    assert_eq!(head.status, 200, "{head:?}");
    assert_eq!(head.header("content-length"), layer.len().to_string());
    assert_eq!(case.referrers("team/app", &image.manifest.digest).await, [signature.manifest.digest.as_str()]);
    assert_eq!(case.referrers("team/app", &index.digest).await, Vec::<String>::new());

    case.assert_serves("team/app", "v1", &image).await;
    case.assert_serves("team/app", &signature.manifest.digest, &signature).await;
    case.assert_same_tags("team/app").await;
    assert_eq!(case.send(Method::GET, "team/app/manifests/absent").await.status, 404);

    let moved = case.seed("team/app", "v1", 5).await;
    case.remote.expire_tokens();
    case.assert_serves("team/app", "v1", &moved).await;
    case.assert_serves("team/web", "v1", &other).await;
}

pub(super) async fn denied_repository_does_not_affect_others(case: Case) {
    let image = case.seed("team/app", "v1", 1).await;
    add_upstream(&case).await;
    case.assert_serves("team/app", "v1", &image).await;
    let blob = format!("blobs/{}", case.image(2).blobs[1].digest());
    let blob = blob.as_str();
    for repository in UNREADABLE {
        for (method, path) in [(Method::GET, "manifests/v1"), (Method::HEAD, blob), (Method::GET, blob)] {
            let response = case.send(method, &format!("{repository}/{path}")).await;
            assert!([403, 404, 503].contains(&response.status.as_u16()), "{repository}/{path}: {response:?}");
            case.assert_serves("team/app", "v1", &image).await;
        }
    }
}

/// ECR Public allows one pull per second (aws/aws-lambda-web-adapter#429), and GHCR asks for waits of milliseconds
/// (chainguard-images/images#173).
pub(super) async fn short_rate_limit_fails_no_pull(case: Case) {
    let pulled = case.image(1);
    let warmed = case.image(2);
    let index = case.remote.push_index(&case.remote_name("team/app"), "v1", &[&pulled]).await;
    case.remote.push_index(&case.remote_name("team/web"), "v1", &[&warmed]).await;
    add_upstream(&case).await;
    case.remote.throttle(Match::manifests().get());

    assert_eq!(case.send(Method::GET, "team/app/manifests/v1").await.body, index.body);
    case.assert_serves("team/app", &pulled.manifest.digest, &pulled).await;
    case.cli.run(&format!("upstream warm {}:v1", case.local_name("team/web"))).await;
    assert!(case.remote.requests(Match::manifests()).iter().any(|request| request.status == 429));
    case.remote.set_down(true);
    case.assert_serves("team/web", &warmed.manifest.digest, &warmed).await;
}

pub(super) async fn wrong_password_is_refused(case: Case) {
    let command =
        format!("upstream create {} --include * --url {}", case.name, case.connection_with("", "another-password"));
    let error = case.cli.try_run(&command).await.expect_err("the login is checked");
    assert!(error.contains("401"), "{error}");
}
