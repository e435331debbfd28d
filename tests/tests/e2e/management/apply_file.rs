//! `cluster-cli apply`: settings from a file.

use std::process::{Command, Stdio};

use serde_json::{Value, json};
use tests::binaries;
use tests::cluster::{Options, WAIT_TIMEOUT};
use tests::image::{Image, Manifest};
use tests::operator::Operator;
use tokio::io::AsyncWriteExt as _;

use crate::observability::webhooks::start;

const EXAMPLE: &str = include_str!("../../../../config/settings.example.toml");
const TOKEN: &str = "Bearer s3cret";
const ROBOT_SECRET: &str = "s3cret-0123456789abcdef0123456789abcdef";

/// Applies `file` from standard input. Returns the exit code, and stdout followed by stderr.
pub(crate) async fn apply(operator: &Operator, file: &str, flags: &str) -> (i32, String) {
    apply_with(binaries::cli(), operator, file, flags).await
}

/// Like [`apply`], with the environment of `cli`.
pub(crate) async fn apply_with(cli: Command, operator: &Operator, file: &str, flags: &str) -> (i32, String) {
    let mut cli = tokio::process::Command::from(cli);
    cli.args(["apply", "-f", "-", "--endpoint", &operator.0]).args(flags.split_whitespace());
    cli.env("DEPLOY_AUTHORIZATION", TOKEN).env("DEPLOY_SECRET", ROBOT_SECRET);
    cli.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = cli.kill_on_drop(true).spawn().expect("cluster-cli runs");
    child.stdin.take().expect("a pipe").write_all(file.as_bytes()).await.expect("the file is read");
    let output = child.wait_with_output().await.expect("cluster-cli ends");
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    (output.status.code().expect("an exit code"), printed)
}

pub(crate) async fn report(operator: &Operator, file: &str, flags: &str, expected_code: i32) -> Value {
    let (code, printed) = apply(operator, file, &format!("{flags} --json")).await;
    assert_eq!(code, expected_code, "{printed}");
    serde_json::from_str(printed.lines().next().expect("a report")).expect("JSON")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn second_run_and_export_change_nothing_in_another_region() {
    let (cluster, paris, receiver) = start(2, Options::default()).await;
    // The example's upstream and mirror are not on loopback.
    let (local, _) = EXAMPLE.split_once("[[upstream]]").expect("an upstream");
    assert!(!local.contains("[[mirror]]"));
    let example = local.replace("https://deploy.example.com", &receiver.url);
    assert_eq!(report(&paris, &example, "--yes", 0).await["changes"].as_array().map(Vec::len), Some(11));
    let virginia = Operator(cluster.regions[1].endpoint());
    for file in [example, virginia.run("apply --export").await, virginia.run("apply --export --json").await] {
        let second = report(&virginia, &file, "--prune", 0).await;
        assert_eq!((&second["changes"], &second["revision"]), (&json!([]), &Value::Null), "{file}");
    }
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn check_exits_with_5_until_drift_is_corrected() {
    let (cluster, operator, _receiver) = start(1, Options::default()).await;
    operator.run("policy set team --trash 1d --retention last=3 --placement paris --quota 1GB --yes").await;
    for (flags, code) in [("--dry-run", 0), ("--check", 5), ("--check", 5), ("--yes", 0), ("--check", 0)] {
        report(&operator, "[[policy]]\nprefix = 'team'", flags, code).await;
    }
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in CI"]
async fn only_prune_deletes() {
    let (cluster, operator, receiver) = start(1, Options::default()).await;
    let empty = operator.run("apply --export --json").await;
    let webhook = format!("webhook create ci {}", receiver.url);
    for command in [
        "policy set team --quota 1GB",
        "robot create ci --group build",
        "grant ci push team",
        &webhook,
        "limit set ci --requests 50/s",
    ] {
        operator.run(command).await;
    }
    let filled = operator.run("apply --export --json").await;
    for (flags, expected) in [("", &filled), ("--prune", &empty)] {
        report(&operator, &empty, flags, 0).await;
        assert_eq!(operator.run("apply --export --json").await, *expected);
    }
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn entry_that_a_node_refuses_stops_the_whole_file() {
    let (cluster, operator, _receiver) = start(1, Options::default()).await;
    let before = operator.run("apply --export").await;
    let file = "[[policy]]\nprefix = 'a'\n[[grant]]\ngrantee = 'ci'\nprefix = 'a'\npermissions = 'push'\ntags = 'v[1'";
    let (code, printed) = apply(&operator, file, "").await;
    assert!(code == 2 && printed.contains("<stdin>:3: grant to \"ci\""), "{printed}");
    assert_eq!(operator.run("apply --export").await, before);
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn partial_failure_says_what_was_applied() {
    let (cluster, operator, _receiver) = start(1, Options::default()).await;
    // An account can be in 64 groups, so each new group passes its check, and only the first fits.
    operator.run(&(0..63).fold("robot create ci".to_owned(), |command, n| format!("{command} --group g{n}"))).await;
    let file = ["a", "b", "c"].map(|name| format!("[[group]]\nname = '{name}'\nmembers = 'ci'\n")).concat();
    let (code, printed) = apply(&operator, &file, "").await;
    let expected = "  applied         group \"a\"\n  failed          group \"b\"\n  not applied     group \"c\"\n";
    assert!(code != 0 && printed.contains(expected), "{printed}");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn changed_secret_is_applied_without_being_printed() {
    let (cluster, operator, receiver) = start(1, Options::default()).await;
    let plain = format!("[[webhook]]\nname = 'ci'\nurl = '{}/s3cret'\n", receiver.url);
    let with_header = format!("{plain}headers_env.Authorization = 'DEPLOY_AUTHORIZATION'");
    // The last file has no URL, which keeps the stored secrets.
    for file in [&plain, &with_header, "[[webhook]]\nname = 'ci'\nthreshold = 3"] {
        for flags in ["--dry-run --json", ""] {
            let (code, printed) = apply(&operator, file, flags).await;
            assert!(code == 0 && !printed.contains("s3cret") && !printed.contains("whsec_"), "{printed}");
        }
    }
    operator.run("webhook ping ci").await;
    assert_eq!(receiver.accepted("/s3cret")[0].header("authorization"), TOKEN);
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn dry_run_lists_the_tags_that_an_inherited_rule_would_delete() {
    let (cluster, operator, _receiver) = start(1, Options::default()).await;
    operator.run("policy set team --retention last=1 --yes").await;
    operator.run("policy set team/app --retention none").await;
    for (number, tag) in [(1, "old"), (2, "new")] {
        cluster.at(0).put_manifest("team/app", tag, &Manifest::padded_index(number, 100)).await.expect("a push");
    }
    let dry_run = report(&operator, "[[policy]]\nprefix = 'team'\nretention.last = 1", "--prune --dry-run", 0).await;
    assert_eq!(dry_run["effects"][0]["preview"]["repositories"][0]["tags"][0][0], "old", "{dry_run}");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn placement_changes_wait_for_each_other() {
    let (cluster, operator, _receiver) = start(1, Options::default()).await;
    // More blobs than the command that sets a placement moves by itself.
    cluster.at(0).push_image_with_retries("b", "v1", &Image::new(1, &[100; 10]), WAIT_TIMEOUT).await.expect("a push");
    let file = "policy = [{ prefix = 'a', placement = 'paris' }, { prefix = 'b', placement = 'paris' }]";
    assert_eq!(report(&operator, file, "", 0).await["effects"][0]["preview"]["blobs"], 11);
    report(&operator, file, "--check", 0).await;
    cluster.finish().await;
}
