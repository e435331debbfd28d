//! Safeguards against silent data loss and misconfiguration, tested through the CLI and the registry API.

use http::{Method, StatusCode};
use tests::client::HttpRequest;
use tests::cluster::{Cluster, Options, WAIT_TIMEOUT};
use tests::image::{Image, Manifest};
use tests::operator::Operator;
use tests::{binaries, wait};

/// Runs cluster-cli. Returns whether it succeeded, and all that it printed.
fn cli(cluster: &Cluster, command: &str) -> (bool, String) {
    let mut cli = binaries::cli();
    let output = cli.args(command.split(' ')).args(["--endpoint", &cluster.regions[0].endpoint()]).output();
    let output = output.expect("cluster-cli runs");
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

fn succeeds(cluster: &Cluster, command: &str) -> String {
    let (is_success, printed) = cli(cluster, command);
    assert!(is_success, "{command}: {printed}");
    printed
}

async fn head(cluster: &Cluster, region: usize, path: String) -> StatusCode {
    cluster.at(region).send(HttpRequest::new(Method::HEAD, path)).await.expect("a response").status
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn manifest_head_counts_as_use() {
    let cluster = Cluster::start(1, Options::default()).await;
    for (number, tag) in [(1, "used"), (2, "unused")] {
        cluster.at(0).put_manifest("app", tag, &Manifest::padded_index(number, 100)).await.expect("a push");
    }
    succeeds(&cluster, "policy set app --retention pulled=10s --yes");
    let tags = wait::until("retention to delete a tag", WAIT_TIMEOUT, || async {
        assert_eq!(head(&cluster, 0, "/v2/app/manifests/used".to_owned()).await, StatusCode::OK);
        let tags = cluster.at(0).tags("app").await.map_err(|error| format!("{error:?}"))?;
        if tags.len() < 2 { Ok(tags) } else { Err(format!("{tags:?}")) }
    })
    .await;
    assert_eq!(tags, ["used"]);
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn push_after_head_repairs_corrupt_sole_replica() {
    let allowed = vec![tests::logs::ANY_CODE];
    let cluster = Cluster::start(2, Options { allowed, ..Options::default() }).await;
    succeeds(&cluster, "policy set app --placement paris");
    for (seed, pusher) in [(1, 0), (2, 1)] {
        let image = Image::new(seed, &[3_000_000]);
        let layer = &image.blobs[1];
        cluster.at(0).push_image_with_retries("app", "v1", &image, WAIT_TIMEOUT).await.expect("a push");
        let copy = cluster.regions[0].files(&layer.digest()["sha256:".len()..]).remove(0);
        std::fs::File::options()
            .write(true)
            .open(copy)
            .and_then(|file| file.set_len(1_500_000))
            .expect("a truncated copy");
        assert!(cluster.at(0).pull_blob("app", &layer.digest(), layer.len()).await.is_err());

        wait::until("HEAD to report the layer as missing", WAIT_TIMEOUT, || async {
            let status = head(&cluster, pusher, format!("/v2/app/blobs/{}", layer.digest())).await;
            if status == StatusCode::NOT_FOUND { Ok(()) } else { Err(status.to_string()) }
        })
        .await;
        let mount = HttpRequest::new(Method::POST, format!("/v2/app/blobs/uploads/?mount={}&from=app", layer.digest()));
        cluster.at(pusher).expect(mount, StatusCode::ACCEPTED).await.expect("the mount falls back to an upload");
        cluster.at(pusher).push_image_with_retries("app", "v1", &image, WAIT_TIMEOUT).await.expect("the second push");
        cluster
            .at(0)
            .pull_image_with_retries("app", "v1", &image, WAIT_TIMEOUT)
            .await
            .expect("the image is intact again");
    }
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn policy_change_lists_overriding_prefixes() {
    let cluster = Cluster::start(1, Options::default()).await;
    let moves = async |repository: &str, number| {
        cluster.at(0).put_manifest(repository, "v1", &Manifest::padded_index(number, 100)).await.is_ok()
    };
    for repository in ["team/app", "team/web"] {
        succeeds(&cluster, &format!("policy set {repository} --immutable-tags rc*"));
        assert!(moves(repository, 1).await);
    }
    let printed = succeeds(&cluster, "policy set team --immutable-tags v*");
    assert!(
        printed.contains("team/app") && printed.contains("team/web") && printed.contains("--recursive"),
        "{printed}"
    );
    succeeds(&cluster, "policy remove team/web --yes");
    assert!(moves("team/app", 2).await && !moves("team/web", 2).await);
    succeeds(&cluster, "policy set team --immutable-tags v* --recursive --yes");
    assert!(!moves("team/app", 3).await);
    assert!(!cli(&cluster, "policy remove team/web").0);
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn decommission_reports_single_remaining_replica() {
    let mut cluster = Cluster::start(3, Options { allowed: vec![tests::logs::ANY_CODE], ..Options::default() }).await;
    succeeds(&cluster, "policy set eu --placement paris,tokyo");
    for command in ["leave tokyo --dry-run", "leave tokyo --yes"] {
        let printed = succeeds(&cluster, command);
        assert!(printed.contains("`eu` has only one replica, in paris"), "{printed}");
    }
    cluster.stop(2).await;
    wait::until("status to report the single replica", WAIT_TIMEOUT, || async {
        let status = Operator(cluster.regions[0].endpoint()).try_run("status").await?;
        if status.contains("`eu` has only one replica") { Ok(()) } else { Err(status) }
    })
    .await;
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn suspicious_grants_and_names_cause_error_or_warning() {
    let cluster = Cluster::start(1, Options::default()).await;
    succeeds(&cluster, "robot create ci --ttl 90d --group dev");
    assert!(succeeds(&cluster, "grant dev push team").contains("`@dev`"));
    assert!(!succeeds(&cluster, "grant @dev push team").contains("unclaimed"));
    assert!(!cli(&cluster, "grant ci admin team --tags pr-*").0);
    assert!(!cli(&cluster, "robot create system").0);
    let [kept, given] = ["robot renew ci", "robot renew ci --ttl 90d"].map(|command| succeeds(&cluster, command));
    let expiry = |printed: &str| printed.lines().find(|line| line.contains("expires in")).map(str::to_owned);
    assert!(expiry(&kept).is_some() && expiry(&kept) == expiry(&given) && !kept.contains("warning"), "{kept}");
    succeeds(&cluster, "robot create job --issuer https://127.0.0.1:1 --claim ref=main --audience registry");
    let renewed = succeeds(&cluster, "robot renew job --ttl 90d");
    assert!(renewed.contains("tokens from https://127.0.0.1:1") && renewed.contains("is registry"), "{renewed}");
    assert!(succeeds(&cluster, "robot list").contains("OIDC: https://127.0.0.1:1"));

    let password = cluster.directory().join("password");
    std::fs::write(&password, "a long password\n").expect("the directory is writable");
    let with_password = |command: [&str; 3]| {
        let mut cli = binaries::cli();
        cli.args(command).args(["--password-stdin", "--endpoint", &cluster.regions[0].endpoint()]);
        cli.stdin(std::fs::File::open(&password).expect("the file"))
            .output()
            .expect("cluster-cli runs")
            .status
            .success()
    };
    assert!(with_password(["user", "create", "ada"]));
    assert!(!cli(&cluster, "robot renew ada").0 && !with_password(["user", "passwd", "ci"]));
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn grants_beyond_one_grpc_message_are_listed_and_revoked() {
    const GRANTS: usize = 2_100;
    let cluster = Cluster::start(1, Options::default()).await;
    let globs: Vec<String> = (0..16).map(|number| format!("{number:0>128}")).collect();
    let grants = (0..GRANTS).map(|number| (format!("team/{number}"), globs.clone()));
    cluster.regions[0].admin().await.expect("the node listens").grant_push_to_all("ada", grants).await.expect("grants");
    let listed = Operator(cluster.regions[0].endpoint()).json("access show").await.expect("the listing");
    assert_eq!(listed[0]["grants"].as_array().expect("grants").len(), GRANTS);
    succeeds(&cluster, "revoke ada team/7");
    assert!(!cli(&cluster, "revoke ada team/7").0);
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn policies_and_uploads_are_listed_across_pages() {
    const COUNT: usize = 410;
    let cluster = Cluster::start(1, Options::default()).await;
    let (mut admin, registry) = (cluster.regions[0].admin().await.expect("the node listens"), cluster.at(0));
    for prefix in (0..COUNT).map(|number| format!("team/app{number}")) {
        admin.set_durability(&prefix, "local").await.expect("a policy");
        registry.start_upload(&prefix).await.expect("an upload");
    }
    let uploads = binaries::cli().args(["uploads", "list", "--node", &cluster.regions[0].endpoint()]).output();
    let uploads = String::from_utf8(uploads.expect("cluster-cli runs").stdout).expect("text");
    for listing in [succeeds(&cluster, "policy show"), uploads] {
        assert_eq!(listing.matches("team/app").count(), COUNT, "{listing}");
    }
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn audit_log_distinguishes_robot_and_operator_of_same_name() {
    let cluster = Cluster::start(1, Options { login: true, ..Options::default() }).await;
    // Commands over the node's socket are recorded as the operator `local`.
    let secret = Operator(cluster.regions[0].endpoint()).run("robot create local").await;
    succeeds(&cluster, "grant local all app");
    let robot = tests::registry::Registry::at(format!("local:{}@{}", secret.trim(), cluster.regions[0].http));
    robot.put_manifest("app", "v1", &Manifest::padded_index(1, 100)).await.expect("a push");
    robot
        .expect(HttpRequest::new(Method::DELETE, "/v2/app/manifests/v1"), StatusCode::ACCEPTED)
        .await
        .expect("a deletion");
    let audit = succeeds(&cluster, "audit");
    let is_by_robot =
        |action: &str| audit.lines().rfind(|line| line.contains(action)).expect(&audit).contains("user:local");
    assert!(is_by_robot("tag.delete") && !is_by_robot("grant"), "{audit}");
    cluster.finish().await;
}
