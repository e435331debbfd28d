//! The product as the target of a push mirror.

use http::Method;
use serde_json::{Value, json};
use tests::cluster::WAIT_TIMEOUT;
use tests::image::{Image, Manifest};
use tests::source_registry::profile::{Chunks, Project};
use tests::source_registry::{Match, referrer};
use tests::wait;

use super::case::Case;

/// The default of nginx.
const REQUEST_BYTES_MAX: usize = 1024 * 1024;

/// The local `app` becomes `app` in `project`.
async fn add_mirror(case: &Case, project: &str) {
    case.cli.run(&format!("mirror create {} {} --prune", case.name, case.connection(project))).await;
}

/// Waits until the mirror has handled every change, successfully or not, and returns its status.
async fn drain(case: &Case) -> Value {
    wait::until("the mirror to handle every change", WAIT_TIMEOUT, || async {
        let status = case.cli.json(&format!("mirror status {}", case.name)).await?.remove(0);
        if status["state"] == "active" && status["pending_events"] == 0 { Ok(status) } else { Err(status.to_string()) }
    })
    .await
}

async fn drain_without_failures(case: &Case) {
    assert_eq!(drain(case).await["failed_images"], json!([]));
}

async fn assert_arrived(case: &Case, repository: &str, reference: &str, image: &Image) {
    let pulled = case.remote.direct().pull_image(&case.remote_name(repository), reference, image).await;
    assert!(pulled.is_ok(), "{repository} {reference}: {pulled:?}");
}

pub(super) async fn sends_images_and_referrers(case: Case) {
    let app = case.remote_name("team/app");
    let image = case.image(1);
    let index = Manifest::index(&[&image.manifest]);
    case.push("app", "v1", &image).await;
    case.push("web", "v1", &image).await;
    case.registry.put_manifest(&case.local_name("app"), "multi", &index).await.expect("the push succeeds");
    add_mirror(&case, "team").await;
    drain_without_failures(&case).await;
    assert_arrived(&case, "team/app", "v1", &image).await;
    assert_arrived(&case, "team/web", "v1", &image).await;
    assert_eq!(case.remote.digest(&app, "multi").await.as_ref(), Some(&index.digest));
    assert_eq!(case.remote.count(Match::uploads().method(Method::PUT)), image.blobs.len(), "shared blobs are mounted");

    case.remote.expire_tokens();
    let signature = referrer(&index, case.unique(2));
    case.push("app", &signature.manifest.digest, &signature).await;
    drain_without_failures(&case).await;
    assert_eq!(case.remote.referrers(&app, &index.digest).await, [signature.manifest.digest]);
    case.run("mirror remove").await;
}

pub(super) async fn deletes_or_leaves_the_image_intact(case: Case) {
    let app = case.remote_name("team/app");
    let image = case.image(1);
    case.push("app", "v1", &image).await;
    case.push("app", "latest", &image).await;
    add_mirror(&case, "team").await;
    drain_without_failures(&case).await;

    assert_eq!(case.send(Method::DELETE, "app/manifests/v1").await.status, 202);
    let status = drain(&case).await;
    assert_arrived(&case, "team/app", "latest", &image).await;
    if case.profile.can_delete_tags() {
        assert_eq!(case.remote.tags(&app).await, ["latest"], "{status}");
        let deletion = case.send(Method::DELETE, &format!("app/manifests/{}", image.manifest.digest)).await;
        assert_eq!(deletion.status, 202);
        // A target that deletes only untagged manifests may need a second attempt.
        wait::until("the target to lose the manifest", WAIT_TIMEOUT, || async {
            case.remote.digest(&app, &image.manifest.digest).await.map_or(Ok(()), Err)
        })
        .await;
    } else {
        assert_arrived(&case, "team/app", "v1", &image).await;
        assert_eq!(status["deleted"], 0, "{status}");
        assert!(status["kept"] != 0 || status["failed_images"] != json!([]), "nothing is reported: {status}");
    }
    case.run("mirror remove").await;
}

pub(super) async fn uploads_in_chunks_after_413(case: Case) {
    case.remote.set_request_limit(REQUEST_BYTES_MAX);
    let [first, second] = [1, 2].map(|seed| case.image_of_size(seed, REQUEST_BYTES_MAX as u64 * 3 / 2));
    let small = case.image(3);
    case.push("app", "first", &first).await;
    case.push("app", "small", &small).await;
    add_mirror(&case, "team").await;
    let status = drain(&case).await;
    assert_arrived(&case, "team/app", "small", &small).await;
    let has_413 = || case.remote.requests(Match::uploads()).iter().any(|request| request.status == 413);
    assert!(has_413());
    if matches!(case.profile.chunks, Chunks::Any | Chunks::AtMost(_)) {
        assert_arrived(&case, "team/app", "first", &first).await;
        case.remote.clear_log();
        case.push("app", "second", &second).await;
        drain_without_failures(&case).await;
        assert_arrived(&case, "team/app", "second", &second).await;
        assert!(!has_413(), "the mirror remembers the limit");
    } else {
        let failed = status["failed_images"].as_array().expect("a list");
        assert!(failed.iter().any(|image| image["reference"] == "first"), "{status}");
    }
    case.run("mirror remove").await;
}

pub(super) async fn moves_tags_that_a_pull_policy_blocks(case: Case) {
    case.remote.set_project("signed", Project::WithPullPolicy);
    add_mirror(&case, "signed").await;
    for seed in [1, 2] {
        let image = case.image(seed);
        case.push("app", "latest", &image).await;
        drain_without_failures(&case).await;
        assert_arrived(&case, "signed/app", "latest", &image).await;
    }
    assert!(case.remote.requests(Match::manifests()).iter().any(|request| request.status == 412));
    case.run("mirror remove").await;
}
