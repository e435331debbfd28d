//! A change that loses data or a protection needs a terminal or `--yes`, and no other change does.

use std::process::Stdio;
use std::time::Duration;

use serde_json::Value;
use tests::binaries;
use tests::cluster::WAIT_TIMEOUT;
use tests::image::Manifest;
use tests::proxy::Proxy;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, Command};

use super::apply_file::apply;
use super::management_api::fixture::Fixture;

const QUESTION: &str = "Continue? [y/N]";

async fn push(fixture: &Fixture, repository: &str, tag: &str, number: u64) -> String {
    let manifest = Manifest::padded_index(number, 100);
    fixture.operator.0.put_manifest(repository, tag, &manifest).await.expect("a push");
    manifest.digest.to_string()
}

/// Every change leaves an audit record. The cluster's own work adds some at any time.
async fn audit(fixture: &Fixture) -> Vec<Value> {
    let mut records = fixture.operator.get("/audit?limit=1000").await["items"].as_array().expect("records").clone();
    records.retain(|record| record["actor"] != "retention" && record["actor"] != "system");
    records
}

/// The command must be refused without `--yes`, and then succeed with it.
async fn assert_needs_consent(fixture: &Fixture, command: &str, effect: &str) {
    let before = audit(fixture).await;
    let (code, errors) = fixture.cli.exit_code_and_errors(command).await;
    assert!(code == Some(2) && errors.contains("--yes") && errors.contains(effect), "{command}: {code:?} {errors}");
    assert_eq!(audit(fixture).await, before, "{command}");
    fixture.cli.run(&format!("{command} --yes")).await;
    assert_ne!(audit(fixture).await, before, "{command}");
}

#[tokio::test]
#[ignore = "runs in CI"]
async fn only_a_loss_or_an_opening_needs_yes() {
    const DELETES: &str = "deletes images";
    const UNPROTECTS: &str = "ends a protection";
    const OPENS: &str = "anonymous clients";
    let fixture = Fixture::start(1).await;
    let digest = push(&fixture, "shop/app", "v1", 1).await;
    for (number, repository) in [(2, "pay/api"), (3, "pay/api"), (4, "old/app"), (5, "old/app"), (6, "old/app")] {
        push(&fixture, repository, &format!("v{number}"), number).await;
    }
    for (command, effect) in [
        ("policy set pay --immutable-tags v* --trash 30d", ""),
        ("policy set / --retention last=1000", ""),
        ("policy set pay --retention last=1", ""),
        ("policy remove pay", UNPROTECTS),
        ("policy set pay --team --immutable-tags rc-* --scan on", ""),
        ("policy set pay --team --inherit immutable-tags", UNPROTECTS),
        ("policy set empty --retention none", ""),
        ("policy set empty --inherit retention", UNPROTECTS),
        ("policy set pay --retention last=2 --trash 30d", ""),
        ("tags copy shop/app:v1 pay/api:new", DELETES),
        ("tags copy shop/app:v1 shop/app:next", ""),
        ("tags delete shop/app:next", ""),
        ("signer create ci --issuer https://ci.test --identity ci@example.com", ""),
        ("gate set shop --tags prod --signed-by ci", ""),
        ("gate set shop --tags prod,stable --signed-by ci", ""),
        ("gate set shop --tags rc-* --signed-by ci", UNPROTECTS),
        (&format!("gate override shop/app@{digest} --ttl 1h --reason test"), UNPROTECTS),
        ("signer create ci --issuer https://ci.test --identity *@example.com --replace", UNPROTECTS),
        ("gate remove shop", UNPROTECTS),
        ("block create shop/app:v1 --reason test", ""),
        ("block remove shop/app:v1", UNPROTECTS),
        ("grant ada push shop", ""),
        ("grant * pull shop --network 10.0.0.0/8", OPENS),
        ("grant * pull shop", OPENS),
        ("grant * pull shop/app", ""),
        ("grant * push shop", OPENS),
        ("revoke * shop", ""),
        ("audit --keep-records 10000", "cannot be undone"),
        ("audit --keep-records 20000", ""),
        ("policy set old --trash 30d", ""),
        ("image delete old/app:v4", DELETES),
        ("trash restore old/app:v4", ""),
        ("repo delete old/app", DELETES),
        ("trash purge old --recursive", DELETES),
        ("namespace remove shop", DELETES),
        ("access open", OPENS),
    ] {
        match effect {
            "" => drop(fixture.cli.run(command).await),
            _ => assert_needs_consent(&fixture, command, effect).await,
        }
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn file_with_one_risky_entry_changes_nothing_without_yes() {
    let fixture = Fixture::start(1).await;
    push(&fixture, "pay/api", "v1", 1).await;
    push(&fixture, "pay/api", "v2", 2).await;
    for (number, entry) in [
        "[[policy]]\nprefix = 'pay'\nretention.last = 1",
        "[[grant]]\ngrantee = '*'\nprefix = 'pay'\npermissions = 'pull'",
    ]
    .into_iter()
    .enumerate()
    {
        let file = format!("[[namespace]]\nname = 'harmless{number}'\n{entry}");
        let before = audit(&fixture).await;
        for flags in ["", "--json"] {
            let (code, printed) = apply(&fixture.cli, &file, flags).await;
            assert!(code == 2 && printed.contains("--yes"), "{printed}");
        }
        assert_eq!(audit(&fixture).await, before);
        assert_eq!(apply(&fixture.cli, &file, "--yes").await.0, 0);
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn file_that_moves_a_protection_to_the_parent_needs_no_consent() {
    let fixture = Fixture::start(1).await;
    push(&fixture, "pay/api", "v1", 1).await;
    fixture.cli.run("policy set pay/api --immutable-tags v*").await;
    let (code, printed) = apply(&fixture.cli, "[[policy]]\nprefix = 'pay'\nimmutable_tags = 'v*'", "--prune").await;
    assert_eq!(code, 0, "{printed}");
}

/// A command on a pseudo-terminal.
pub(super) struct Terminal(Child);

impl Terminal {
    pub(super) fn run(fixture: &Fixture, command: &str) -> Terminal {
        Terminal::start(&format!("{} --endpoint {} {command}", binaries::binaries().cli.display(), fixture.cli.0))
    }

    pub(super) fn start(line: &str) -> Terminal {
        let mut script = std::process::Command::new("script");
        tests::environment::isolate(&mut script)
            .envs(binaries::cli().get_envs().filter_map(|(name, value)| Some((name, value?))))
            .args(["--quiet", "--return", "--command", line, "/dev/null"]);
        let mut script = Command::from(script);
        script.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        Terminal(script.spawn().expect("`script` from util-linux runs"))
    }

    /// Returns what was printed since the last question.
    pub(super) async fn await_question(&mut self, end: &str) -> String {
        let output = self.0.stdout.as_mut().expect("a pipe");
        let mut printed = Vec::new();
        while !printed.ends_with(end.as_bytes()) {
            let byte = tokio::time::timeout(WAIT_TIMEOUT, output.read_u8()).await.ok().and_then(Result::ok);
            printed.push(byte.unwrap_or_else(|| panic!("no question in: {}", String::from_utf8_lossy(&printed))));
        }
        String::from_utf8_lossy(&printed).into_owned()
    }

    async fn answer(&mut self, text: &str) {
        self.0.stdin.as_mut().expect("a pipe").write_all(format!("{text}\n").as_bytes()).await.expect("an answer");
    }

    pub(super) async fn exit_code(mut self) -> Option<i32> {
        let _input = self.0.stdin.take();
        let output = tokio::time::timeout(WAIT_TIMEOUT, self.0.wait_with_output()).await.expect("the command ends");
        output.expect("its status").status.code()
    }
}

#[tokio::test]
#[ignore = "runs by area"]
async fn terminal_is_asked_again_if_the_plan_grows() {
    let fixture = Fixture::start(1).await;
    push(&fixture, "pay/api", "v1", 1).await;
    push(&fixture, "pay/api", "v2", 2).await;
    let mut terminal = Terminal::run(&fixture, "policy set pay --retention last=1");
    assert!(!terminal.await_question(QUESTION).await.contains("pay/api:v2"));
    push(&fixture, "pay/api", "v3", 3).await;
    terminal.answer("y").await;
    assert!(terminal.await_question(QUESTION).await.contains("pay/api:v2"));
    terminal.answer("n").await;
    assert_eq!(terminal.exit_code().await, Some(1));
    assert!(!fixture.cli.run("apply --export").await.contains("pay"));

    let mut terminal = Terminal::run(&fixture, "repo delete pay/api > /dev/null");
    terminal.await_question("Type `pay/api` to confirm:").await;
    push(&fixture, "pay/api", "v4", 4).await;
    terminal.answer("pay/api").await;
    assert!(terminal.await_question("to confirm:").await.contains("v4"));
    terminal.answer("pay/api").await;
    assert_eq!(terminal.exit_code().await, Some(0));
    assert!(fixture.operator.0.tags("pay/api").await.is_err());
}

#[tokio::test]
#[ignore = "runs by area"]
async fn each_risk_in_a_batch_needs_consent() {
    let fixture = Fixture::start(1).await;
    let command = "grant '*' pull public --network 10.1.0.0/16,10.2.0.0/16";
    let (code, errors) = fixture.cli.exit_code_and_errors(&command.replace('\'', "")).await;
    assert!(code == Some(2) && errors.contains("--yes"), "{code:?} {errors}");
    for (second_answer, code, grants) in [("n", 1, 0), ("y", 0, 2)] {
        let mut terminal = Terminal::run(&fixture, command);
        for (network, answer) in [("10.1.0.0/16", "y"), ("10.2.0.0/16", second_answer)] {
            assert!(terminal.await_question(QUESTION).await.contains(network));
            terminal.answer(answer).await;
        }
        assert_eq!(terminal.exit_code().await, Some(code));
        assert_eq!(fixture.cli.run("access show --json").await.matches("net:").count(), grants);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs by area"]
async fn change_fails_over_if_its_node_goes_silent_during_the_question() {
    /// Longer than the time for which the CLI uses a connection without testing it.
    const IDLE: Duration = Duration::from_millis(200);
    let fixture = Fixture::start(1).await;
    push(&fixture, "pay/api", "v1", 1).await;
    let peer = fixture.cluster.regions[0].peer;
    let home = fixture.cluster.directory().join("home");
    let cli = format!("LONGSHORE_HOME={} {}", home.display(), binaries::binaries().cli.display());
    let token = fixture.cli.run("operator invite ada --role operate").await;
    assert_eq!(Terminal::start(&format!("{cli} login {peer} {}", token.trim())).exit_code().await, Some(0));

    let first = Proxy::listen().await.expect("a free port");
    first.set_target(peer.to_string());
    let mut terminal = Terminal::start(&format!("{cli} repo delete pay/api --endpoint {},{peer}", first.address()));
    terminal.await_question("to confirm:").await;
    first.partition();
    tokio::time::sleep(IDLE).await;
    terminal.answer("pay/api").await;
    assert_eq!(terminal.exit_code().await, Some(0));
    assert!(fixture.operator.0.tags("pay/api").await.is_err());
}
