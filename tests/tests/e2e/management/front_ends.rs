//! One table of changes, made through the CLI, the API, the console and `apply -f`.

mod drivers;
mod dry_runs;

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use tests::api::tenants::source_with_image;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use serde_json::Value;

use self::drivers::{Case, Driver, Site};
use crate::management::management_api::fixture::Fixture;

const WITHOUT_CASE: &[&str] = &[
    // The protocol of scan workers.
    "claimScanJobs",
    "extendScanJob",
    "submitScanResults",
    "checkScanDatabase",
    // It needs a database that a worker has rejected. See `supply_chain::jobs`.
    "acceptScanDatabase",
    // A query with a body.
    "planImport",
    // It needs a user's own login, and the drivers are robots. See node/tests/http/accounts.rs.
    "changePassword",
];

fn read(path: &str) -> String {
    std::fs::read_to_string(format!("{}/{path}", env!("CARGO_MANIFEST_DIR"))).expect("a file of the repository")
}

fn table() -> BTreeMap<String, Vec<Case>> {
    toml::from_str(&read("tests/e2e/management/front_ends/cases.toml")).expect("valid cases")
}

/// Runs the cases on a new cluster. Returns the state after each, and the failures.
async fn run(driver: Driver, cases: &[Case], source: &str, expected: &[Value]) -> (Vec<Value>, Vec<String>) {
    let site = Site::start(source).await;
    let mut states = Vec::new();
    let mut failures = Vec::new();
    for (index, case) in cases.iter().enumerate() {
        let check = Box::pin(site.check(driver, case, expected.get(index)));
        let (state, problems) = AssertUnwindSafe(check)
            .catch_unwind()
            .await
            .unwrap_or_else(|panic| (Value::Null, vec![panic.downcast_ref::<String>().cloned().unwrap_or_default()]));
        states.push(state);
        failures.extend(problems.iter().map(|problem| format!("{driver:?}, {case:?}:\n{problem}")));
    }
    (states, failures)
}

async fn compare(group: &str) {
    let cases = table().remove(group).expect("a group of cases");
    let source = source_with_image().await;
    let url = source.url();
    let (states, mut failures) = run(Driver::Cli, &cases, &url, &[]).await;
    let others = [Driver::Api, Driver::Console, Driver::File].map(|driver| run(driver, &cases, &url, &states));
    failures.extend(join_all(others).await.into_iter().flat_map(|(_, failures)| failures));
    assert!(failures.is_empty(), "{} failures:\n\n{}", failures.len(), failures.join("\n\n"));
}

#[tokio::test]
#[ignore = "runs by area"]
async fn front_ends_agree_on_cordons_groups_and_passwords() {
    compare("differences").await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn front_ends_agree_on_settings() {
    compare("settings").await;
}

#[tokio::test]
#[ignore = "runs by area"]
async fn front_ends_agree_on_images_gates_and_other_registries() {
    compare("content").await;
}

fn is_route_of(case: &Case, method: &str, template: &str) -> bool {
    let mut words = case.api.split([' ', '?']);
    let is_method = words.next().is_some_and(|word| word.eq_ignore_ascii_case(method));
    let path = words.next().unwrap_or_default().split('/');
    is_method
        && path.clone().count() == template.split('/').count()
        && path.zip(template.split('/')).all(|(part, pattern)| part == pattern || pattern.starts_with('{'))
}

#[tokio::test]
async fn every_change_of_the_api_has_a_case() {
    let fixture = Fixture::start(1).await;
    let document = fixture.anonymous().get("/openapi.json").await;
    let cases = Vec::from_iter(table().into_values().flatten());
    let mut missing = Vec::new();
    for (template, methods) in document["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            let id = operation["operationId"].as_str().unwrap();
            let has_case = cases.iter().any(|case| is_route_of(case, method, template.trim_start_matches("/api/v1")));
            if method != "get" && !has_case && !WITHOUT_CASE.contains(&id) {
                missing.push(id);
            }
        }
    }
    assert!(missing.is_empty(), "add cases for {missing:?}");
}

#[test]
fn every_command_with_the_shared_dry_run_flag_has_a_case() {
    let cases = Vec::from_iter(table().into_values().flatten());
    let reference = read("../docs/reference/cli.md");
    let sections = reference.split("Usage: cluster-cli ").skip(1);
    let lists_flag = |line: &str| line.starts_with("[Shared options]") && line.contains("`--dry-run`");
    let flagged = sections.filter(|text| text.lines().any(lists_flag));
    let mut commands = Vec::from_iter(flagged.filter_map(|text| text.split(" [OPTIONS]").next()));
    assert!(commands.contains(&"cordon"), "regenerate the CLI reference");
    commands.retain(|name| *name != "apply" && !cases.iter().any(|it| it.prints == *name || it.cli.starts_with(*name)));
    assert!(commands.is_empty(), "add cases for {commands:?}");
}
