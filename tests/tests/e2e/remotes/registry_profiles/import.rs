//! The product as the source of an import.

use serde_json::{Value, json};
use tests::source_registry::profile::Project;
use tests::source_registry::{Match, Received};

use super::case::Case;

const EXIT_FAILED: i32 = 1;

pub(super) async fn plans_copies_and_verifies(case: Case) {
    let app = case.remote_name("team/app");
    let image = case.seed("team/app", "v1", 1).await;
    let platform = case.image(2);
    case.remote.push_index(&app, "multi", &[&platform]).await;
    let signature = case.remote.push_referrer(&app, &image.manifest, case.unique(3)).await;
    let other = case.seed("team/app", "v2", 4).await;
    // These share their blobs with `team/app`, so the import asks for them with HEAD.
    case.seed("team/web", "v1", 1).await;
    case.seed("team/worker", "v1", 4).await;
    let repositories = ["team/app", "team/web", "team/worker"];
    let start = case.import_command_for(&repositories);

    let plan = case.cli.json(&format!("{start} --dry-run")).await.expect("the dry run succeeds").remove(0);
    assert_eq!(plan["problems"], json!([]));
    let planned = plan["planned"].as_array().expect("a list");
    assert_eq!(Vec::from_iter(planned.iter().filter_map(|entry| entry["source"].as_str())), repositories);
    let downloads = case.remote.requests(Match::blobs().get());
    assert!(downloads.iter().all(|request| request.header("range") == "bytes=0-0"), "{downloads:?}");

    let status = case.cli.json(&format!("{start} --wait")).await.expect("the import succeeds").remove(0);
    assert_eq!(status["problems"], json!([]));
    assert_eq!(status["progress"]["bytes_copied"], plan["bytes"]);
    case.assert_same_tags("team/app").await;
    case.assert_serves("team/app", "v1", &image).await;
    case.assert_serves("team/app", &platform.manifest.digest, &platform).await;
    case.assert_serves("team/web", "v1", &image).await;
    case.assert_serves("team/worker", "v1", &other).await;
    assert_eq!(case.referrers("team/app", &image.manifest.digest).await, [signature.manifest.digest]);

    case.remote.expire_tokens();
    case.run("import verify").await;
    case.seed("team/worker", "v1", 5).await;
    let (code, errors) = case.cli.exit_code_and_errors(&format!("import verify {}", case.name)).await;
    assert_eq!(code, Some(EXIT_FAILED), "{errors}");
    assert_eq!(subjects(&case, &read_status(&case).await["verification"]["differences"]), ["team/worker:v1"]);
}

pub(super) async fn without_a_catalog_is_refused(case: Case) {
    case.seed("team/app", "v1", 1).await;
    let error = case.cli.try_run(&format!("{} --dry-run", case.import_command())).await.expect_err("no listing");
    assert!(error.contains("catalog"), "{error}");
}

/// ECR Public throttles in the middle of long tag lists: dependabot/dependabot-core#11921.
pub(super) async fn short_rate_limit_does_not_restart_a_listing(case: Case) {
    for tag in ["v1", "v2", "v3"] {
        case.seed("team/app", tag, 1).await;
    }
    case.remote.throttle(Match::tags());
    case.cli.run(&format!("{} --wait", case.import_command_for(&["team/app"]))).await;
    case.assert_same_tags("team/app").await;
    let served = case.remote.requests(Match::tags()).into_iter().filter(|request| request.status == 200);
    let (first, second): (Vec<Received>, Vec<Received>) = served.partition(|page| page.parameter("last").is_none());
    assert_eq!(first.len(), second.len(), "the first page was read again");
}

/// Harbor's catalog includes cached repositories, and their tag lists include the upstream's: goharbor/harbor#16394.
pub(super) async fn skips_proxy_cache_projects(case: Case) {
    // These move the cache to the second page of the project API.
    for number in 0..100 {
        case.remote.set_project(&format!("empty-{number}"), Project::Ordinary);
    }
    case.remote.set_project("hub", Project::ProxyCache);
    case.seed("hub/library/python", "3", 1).await;
    let image = case.seed("team/app", "v1", 2).await;
    let start = case.import_command();
    let plan = case.cli.json(&format!("{start} --dry-run")).await.expect("the dry run succeeds").remove(0);
    assert!(plan.to_string().contains("upstream create"), "{plan}");
    case.cli.run(&format!("{start} --wait")).await;
    case.run("import verify").await;
    case.assert_serves("team/app", "v1", &image).await;
    assert_eq!(case.remote.count(Match::any().repository("hub/library/python")), 0);
}

pub(super) async fn lists_images_that_a_pull_policy_blocks(case: Case) {
    case.remote.set_project("signed", Project::WithPullPolicy);
    case.seed("signed/app", "v1", 1).await;
    let image = case.seed("team/app", "v1", 2).await;
    let (code, errors) = case.cli.exit_code_and_errors(&format!("{} --wait", case.import_command())).await;
    assert_eq!(code, Some(EXIT_FAILED), "{errors}");
    let status = read_status(&case).await;
    assert_eq!(subjects(&case, &status["problems"]), ["signed/app:v1"]);
    assert!(status["problems"].to_string().contains("PROJECTPOLICYVIOLATION"), "{status}");
    case.assert_serves("team/app", "v1", &image).await;
}

async fn read_status(case: &Case) -> Value {
    case.cli.json(&format!("import status {}", case.name)).await.expect("the import exists").remove(0)
}

/// Formats each problem as `REPOSITORY:REFERENCE`, without the prefix of the case.
fn subjects(case: &Case, problems: &Value) -> Vec<String> {
    let prefix = case.local_name("");
    let subject = |problem: &Value| {
        let subject = ["repository", "reference"].map(|key| problem[key].as_str().expect("a string")).join(":");
        subject.trim_start_matches(prefix.as_str()).to_owned()
    };
    problems.as_array().expect("a list").iter().map(subject).collect()
}
