//! Checks that every run of CI tests each guarantee and security control, and that those runs stay short.

use crate::{assert_tidy, read, root, sources};

const QUICK_END_TO_END_TESTS_MAX: usize = 110;
/// Includes the quick ones.
const END_TO_END_TESTS_OF_EVERY_RUN_MAX: usize = 240;

/// Its tests run by area, although they have no mark.
const SIMULATION: &str = "tests/simulation/";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Tier {
    Quick,
    Ci,
    /// Only `.ci/run --area` and `--full` run it.
    Area,
}

struct Test {
    file: String,
    name: String,
    tier: Tier,
}

fn parse_tests(file: &str, text: &str) -> Vec<Test> {
    let mut tests = Vec::new();
    let mut is_test = false;
    let mut tier = Tier::Quick;
    for line in text.lines().map(str::trim_start) {
        if line.starts_with("#[") {
            is_test |= line.starts_with("#[test") || line.starts_with("#[tokio::test");
            match line {
                "#[ignore = \"runs in CI\"]" => tier = Tier::Ci,
                "#[ignore = \"runs by area\"]" => tier = Tier::Area,
                _ => {}
            }
        } else if let Some(signature) = line.trim_start_matches("async ").strip_prefix("fn ") {
            let name = signature.split('(').next().unwrap_or_default().to_owned();
            tests.extend(is_test.then(|| Test { file: file.to_owned(), name, tier }));
            is_test = false;
            tier = Tier::Quick;
        }
    }
    tests
}

fn all_tests() -> Vec<Test> {
    let files = sources().into_iter().filter(|(relative, _)| relative.ends_with(".rs"));
    let files = files.filter(|(relative, _)| !relative.starts_with(SIMULATION));
    files.flat_map(|(relative, path)| parse_tests(&relative, &read(&path))).collect()
}

fn tests_of_every_run() -> Vec<Test> {
    all_tests().into_iter().filter(|test| test.tier != Tier::Area).collect()
}

#[test]
fn ci_runs_the_test_of_every_security_control() {
    let tests = tests_of_every_run();
    let mutants = read(&root().join("tests/defences.txt"));
    let names = Vec::from_iter(mutants.lines().filter_map(|line| line.strip_prefix("  test: ")));
    assert!(names.len() > 100, "failed to parse the mutants");
    let missing = names.iter().filter(|name| !tests.iter().any(|test| test.name == **name));
    assert_tidy(&Vec::from_iter(
        missing.map(|name| format!("mark {name} \"runs in CI\": it tests a security control")),
    ));
}

#[test]
fn ci_runs_a_test_of_every_file_that_a_guarantee_cites() {
    let tests = tests_of_every_run();
    let page = read(&root().join("docs/guarantees.md"));
    let links = page.split("](../").skip(1).filter_map(|rest| rest.split(')').next());
    let links = links.filter(|link| !link.starts_with(SIMULATION));
    let modules = Vec::from_iter(links.filter_map(|link| link.strip_suffix(".rs")));
    assert!(modules.len() > 20, "failed to parse the guarantees");
    let is_in =
        |test: &Test, module: &str| test.file.strip_prefix(module).is_some_and(|rest| rest.starts_with(['.', '/']));
    let missing = modules.iter().filter(|module| !tests.iter().any(|test| is_in(test, module)));
    assert_tidy(&Vec::from_iter(
        missing.map(|module| format!("mark a test in {module}.rs \"runs in CI\": a guarantee cites it")),
    ));
}

#[test]
fn quick_tier_has_few_end_to_end_tests() {
    let is_quick = |test: &&Test| test.tier == Tier::Quick && test.file.starts_with("tests/tests/e2e/");
    let count = all_tests().iter().filter(is_quick).count();
    assert!(
        (50..=QUICK_END_TO_END_TESTS_MAX).contains(&count),
        "{count} are quick; mark a new one #[ignore = \"runs in CI\"]"
    );
}

#[test]
fn every_run_has_a_bounded_number_of_end_to_end_tests() {
    let count = tests_of_every_run().iter().filter(|test| test.file.starts_with("tests/tests/e2e/")).count();
    assert!(
        count <= END_TO_END_TESTS_OF_EVERY_RUN_MAX,
        "{count} are in every run of CI; mark a new one #[ignore = \"runs by area\"]"
    );
}
