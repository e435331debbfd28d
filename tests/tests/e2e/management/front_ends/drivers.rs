//! Makes one change through one front end, and reads the state that results.

use serde::Deserialize;
use serde_json::{Value, json};
use tests::api::{json_of, request, without};
use tests::cluster::WAIT_TIMEOUT;
use tests::console::{Visitor, code_after, unescape};
use tests::image::Manifest;
use tests::{binaries, environment, wait};

use crate::management::apply_file::apply;
use crate::management::management_api::fixture::Fixture;
use crate::management::policy_previews::{lines, plain};

/// What an export lacks: listings, and those fields of their items that are equal in every cluster.
const LISTINGS: &[(&str, &str)] = &[
    ("/users", "name groups disabled"),
    ("/regions", "name cordoned paused"),
    ("/repositories/app/tags", "name tag digest"),
    ("/descriptions/app", "description"),
    ("/namespaces/fresh/policy", "immutable_tags scan"),
    ("/gates", "prefix team deny"),
    ("/trash", "repository digest"),
    ("/gate-overrides", "repository digest reason"),
    ("/blocks", "digest reason"),
    ("/deployed", "reporter images"),
    ("/ci-issuers", "url prefix"),
    ("/webhooks", "name paused"),
    ("/sites", "name"),
    ("/upstreams", "remote settings cached_bytes"),
    ("/imports", "remote settings state cutover"),
    ("/mirrors", "remote settings state"),
];

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Driver {
    Cli,
    Api,
    Console,
    File,
}

/// One change, as each front end spells it. Another front end stands in for one that has no spelling.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Case {
    /// Commands that run first.
    pub(super) setup: Vec<String>,
    pub(super) cli: String,
    /// Instead of `cli`: the CLI runs what the console or the API prints, which must be this subcommand.
    pub(super) prints: String,
    pub(super) stdin: Option<String>,
    /// The method, path and body.
    pub(super) api: String,
    /// The path, and what is entered.
    pub(super) form: String,
    pub(super) file: String,
    /// Instead of `file`: apply what the CLI's cluster exported after this case.
    pub(super) applies_export: bool,
    pub(super) password_bytes: Option<usize>,
    /// A part of the expected warning.
    pub(super) warning: String,
    /// A part of the expected error.
    pub(super) refusal: String,
}

impl Case {
    fn password(&self) -> String {
        "p".repeat(self.password_bytes.unwrap_or(12))
    }

    fn offers(&self, driver: Driver) -> bool {
        match driver {
            Driver::Cli => !self.cli.is_empty() || !self.prints.is_empty(),
            Driver::Api => !self.api.is_empty(),
            Driver::Console => !self.form.is_empty(),
            Driver::File => self.applies_export || !self.file.is_empty(),
        }
    }
}

pub(super) struct Site {
    pub(super) fixture: Fixture,
    console: Visitor,
    source: String,
    digest: String,
}

impl Site {
    /// `source` is the URL of another registry.
    pub(super) async fn start(source: &str) -> Site {
        let fixture = Fixture::start(1).await;
        let console = Visitor::new(&fixture.cluster, fixture.cluster.regions[0].login.as_ref().expect("a login"));
        for (number, tag) in [(1, "v1"), (2, "v2"), (3, "v3")] {
            fixture.operator.0.put_manifest("app", tag, &Manifest::padded_index(number, 100)).await.expect("a push");
        }
        crate::remotes::sites::add_site(&fixture.cluster, "edge").await;
        let tag = fixture.operator.get("/repositories/app/tags/v1").await;
        Site {
            fixture,
            console,
            source: source.to_owned(),
            digest: tag["digest"].as_str().expect("a digest").to_owned(),
        }
    }

    fn fill(&self, case: &Case, text: &str) -> String {
        let connection = json!({ "url": self.source, "plain": true, "allow_networks": ["127.0.0.1"] });
        text.replace("PASSWORD", &case.password())
            .replace("RECEIVER", &self.fixture.receiver.url)
            .replace("DIGEST", &self.digest)
            .replace("REMOTE", &format!(r#""url":"{}","allow_http":true,"allow_networks":["127.0.0.1"]"#, self.source))
            .replace("CONNECTION", &connection.to_string())
            .replace("SOURCE", &format!("url={}&plain=on&allow_networks=127.0.0.1", self.source))
    }

    pub(super) async fn api(&self, case: &Case, is_dry_run: bool) -> (bool, Value) {
        let text = self.fill(case, &case.api);
        let (line, body) = text.find(" {").map_or((text.as_str(), "null"), |at| text.split_at(at));
        let line = format!("{line}{}dry_run={is_dry_run}", if line.contains('?') { '&' } else { '?' });
        let body: Value = serde_json::from_str(body).expect("JSON");
        let response = self.fixture.operator.send(request(&line, &body)).await;
        assert!(!response.status.is_server_error(), "{}", response.text());
        (response.status.is_success(), json_of(&response))
    }

    async fn preview(&self, case: &Case) -> String {
        let text = self.fill(case, &case.form);
        let (path, entered) = text.split_once(' ').unwrap_or((text.as_str(), ""));
        self.console.preview(path, entered).await
    }

    async fn command(&self, case: &Case) -> String {
        let line = if case.prints.is_empty() {
            format!("cluster-cli {}", case.cli)
        } else if case.form.is_empty() {
            let plan = self.api(case, true).await.1;
            plan["command"].as_str().unwrap_or_else(|| panic!("{plan}")).to_owned()
        } else {
            code_after(&self.preview(case).await, "Equivalent command")
        };
        assert!(line.contains(&format!("cluster-cli {}", case.prints)), "{line}");
        line
    }

    async fn shell(&self, case: &Case, line: &str) -> (bool, String) {
        let prompts = line.contains(" user create ") || line.contains(" user passwd ");
        let script = format!("echo \"$INPUT\" | {line} {}", if prompts { "--password-stdin" } else { "" });
        let mut shell = std::process::Command::new("/bin/sh");
        environment::isolate(&mut shell)
            .args(["-c", &script])
            .envs(binaries::cli().get_envs().filter_map(|(name, value)| Some((name, value?))))
            .env("PATH", binaries::binaries().cli.parent().expect("a directory"))
            .env("INPUT", case.stdin.clone().unwrap_or_else(|| case.password()))
            .envs([("LONGSHORE_ENDPOINTS", &self.fixture.cli.0), ("WEBHOOK_URL", &self.fixture.receiver.url)]);
        let output = tokio::process::Command::from(shell).output().await.expect("a shell");
        (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    }

    /// Returns whether the change was accepted, and the output in lower case and without markup.
    pub(super) async fn drive(&self, driver: Driver, case: &Case, export: &Value, is_dry_run: bool) -> (bool, String) {
        let flag = if is_dry_run { "--dry-run" } else { "" };
        let (is_accepted, output) = match driver {
            Driver::Cli => {
                let line = self.command(case).await.replace(" && ", &format!(" {flag} && "));
                let line = if is_dry_run { line.replace(" --yes", "") } else { line };
                self.shell(case, &format!("{line} {flag}")).await
            }
            Driver::Api => {
                let (is_accepted, body) = self.api(case, is_dry_run).await;
                (is_accepted, body.to_string().replace("\\\"", "\""))
            }
            Driver::Console => {
                let page = self.preview(case).await;
                let text = unescape(&plain(&page));
                let is_accepted = page.contains(">Dry run<");
                if is_accepted && !is_dry_run {
                    let label = text.rsplit_once(" to confirm").filter(|_| page.contains("name=\"_confirm\""));
                    let name = label.and_then(|(before, _)| before.rsplit_once("type ")).map_or("", |(_, name)| name);
                    self.console.confirm(&page, name).await;
                }
                (is_accepted, text)
            }
            Driver::File => {
                let (file, prune) = if case.applies_export {
                    (export.to_string(), "--prune")
                } else {
                    (self.fill(case, &case.file), "")
                };
                let mut result = apply(&self.fixture.cli, &file, &format!("{prune} {flag}")).await;
                // A file needs consent only where the equivalent command does.
                if result.0 == 2 && result.1.contains("--yes") {
                    let command = self.command(case).await;
                    assert!(command.contains(" --yes"), "{}\n{command}", result.1);
                    result = apply(&self.fixture.cli, &file, &format!("{prune} --yes")).await;
                }
                let (code, output) = result;
                (code == 0, output)
            }
        };
        (is_accepted, normalize(&output))
    }

    async fn state(&self) -> Value {
        let export = self.fixture.cli.json("apply --export").await.expect("an export").remove(0);
        let mut state = json!({ "export": without(export, &["expires"]) });
        for &(path, fields) in LISTINGS {
            let items = wait::until("the work to end", WAIT_TIMEOUT, || async {
                let page = json_of(&self.fixture.operator.send(request(&format!("GET {path}"), &Value::Null)).await);
                let items = page["items"].as_array().cloned().unwrap_or_else(|| vec![page.clone()]);
                let is_busy = items.iter().any(|item| item["busy"] == true || item["state"] == "syncing");
                if is_busy { Err(page.to_string()) } else { Ok(items) }
            })
            .await;
            state[path] = items.iter().flat_map(|item| fields.split(' ').map(move |name| item[name].clone())).collect();
        }
        state
    }

    /// Oldest first.
    async fn audit(&self) -> Vec<String> {
        let log = self.fixture.operator.get("/audit?limit=1000").await;
        let describe = |item: &Value| format!("{} {} {}", item["action"], item["target"], item["details"]);
        // For a new robot without groups, the CLI sends an empty list and the console sends none.
        let unify = |text: String| text.replace(&self.fixture.receiver.url, "RECEIVER").replace(r#""groups":"","#, "");
        log["items"].as_array().expect("records").iter().rev().map(describe).map(unify).collect()
    }

    /// Makes a dry run and then the change. Returns the new state, and all problems. `expected` is the CLI's state.
    pub(super) async fn check(&self, wanted: Driver, case: &Case, expected: Option<&Value>) -> (Value, Vec<String>) {
        for command in &case.setup {
            let (is_accepted, output) = self.shell(case, &format!("cluster-cli {command}")).await;
            assert!(is_accepted, "{command}: {output}");
        }
        let driver = [wanted, Driver::Api, Driver::Cli].into_iter().find(|it| case.offers(*it)).expect("a front end");
        let export = expected.map_or(Value::Null, |state| state["export"].clone());
        let mut problems = Vec::new();
        if driver != wanted && expected.is_some() {
            self.drive(driver, case, &export, false).await;
            return (self.state().await, problems);
        }
        let before = (self.state().await, self.audit().await);
        let plan = if case.offers(Driver::Api) { self.api(case, true).await.1 } else { Value::Null };
        let warnings = Vec::from_iter(plan.get("warnings").into_iter().flat_map(lines).map(normalize));
        for is_dry_run in [true, false] {
            let (is_accepted, output) = self.drive(driver, case, &export, is_dry_run).await;
            let mut parts = warnings.iter().chain([&case.warning, &case.refusal]);
            let mut printed = output.lines().filter(|line| is_dry_run && line.starts_with("warning: "));
            let has_extra = driver == Driver::Cli
                && !plan.is_null()
                && printed.any(|line| !warnings.iter().any(|it| line.contains(it.as_str())));
            if is_accepted != case.refusal.is_empty() || has_extra || !parts.all(|it| output.contains(&normalize(it))) {
                problems.push(format!("dry run: {is_dry_run}, accepted: {is_accepted}\n{output}\nAPI: {plan}"));
            }
            if is_dry_run || !is_accepted {
                let after = (self.state().await, self.audit().await);
                if after != before {
                    problems.push(format!("a dry run or refusal changed {before:?}\nto {after:?}"));
                }
            }
        }
        let mut state = self.state().await;
        // A printed command must send the same request as its form.
        if matches!(driver, Driver::Cli | Driver::Console) && !case.prints.is_empty() {
            state["audit"] = self.audit().await.split_off(before.1.len()).into();
        }
        for (key, value) in state.as_object().expect("an object") {
            if let Some(other) = expected.and_then(|state| state.get(key)).filter(|other| *other != value) {
                problems.push(format!("{key} is {value}\nbut the CLI left {other}"));
            }
        }
        (state, problems)
    }
}

fn normalize(text: &str) -> String {
    text.replace('`', "").to_lowercase()
}
