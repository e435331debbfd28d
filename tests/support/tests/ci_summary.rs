//! `.ci/summary` decides the exit code of `.ci/run`. A check that did not run must never count as passed.

use std::process::Command;

/// Runs the summary of the selected steps `tests` and `faults` on these files, and returns whether it passed and what
/// it printed.
fn summarize(files: &[(&str, &str)]) -> (bool, String) {
    let logs = tempfile::tempdir().expect("a temporary directory");
    let passed = [("tests.result", "0 5\n"), ("tests.log", "test result: ok. 7 passed; 0 failed;\n"), ("skips", "")];
    for (name, text) in passed.iter().chain(files) {
        std::fs::write(logs.path().join(name), text).expect("the directory is writable");
    }
    let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../.ci/summary"));
    let output = command.arg(logs.path()).args(["tests faults", "tests faults dns"]).output().expect("bash starts");
    (output.status.success(), String::from_utf8(output.stdout).expect("it prints text"))
}

const FAULTS_PASSED: (&str, &str) = ("faults.result", "0 9\n");

#[test]
fn passing_run_counts_its_tests_and_names_the_steps_that_it_did_not_run() {
    let (has_passed, text) = summarize(&[FAULTS_PASSED]);
    assert!(has_passed && text.contains("tests: 7 passed, 0 failed, 0 skipped"), "{text}");
    assert!(text.lines().any(|line| line.starts_with("dns") && line.ends_with("not run")), "{text}");
}

#[test]
fn failed_inconclusive_or_unrunnable_step_fails() {
    for result in ["1 9\n", "3 9\n", "77 0\n"] {
        assert!(!summarize(&[("faults.result", result)]).0, "{result}");
    }
}

#[test]
fn selected_step_without_a_result_fails() {
    assert!(!summarize(&[]).0);
}

#[test]
fn listed_skip_passes_and_is_named() {
    let skip = "SKIPPED: [advisory-database] audit: no copy\n";
    let (has_passed, text) = summarize(&[FAULTS_PASSED, ("skips", skip)]);
    assert!(has_passed && text.contains(skip), "{text}");
}

#[test]
fn unlisted_skip_fails_and_is_named() {
    for (file, text) in [
        ("skips", "SKIPPED: [minio] culprit: not installed\n"),
        ("faults.log", "culprit  SKIPPED: it is not installed\n"),
        ("tests.log", "test culprit ... ignored, too slow\n"),
        ("faults.log", "test culprit ... ignored, runs by area\n"),
    ] {
        let (has_passed, summary) = summarize(&[FAULTS_PASSED, (file, text)]);
        assert!(!has_passed && summary.contains("culprit"), "{summary}");
    }
}

#[test]
fn always_allowed_warnings_are_counted_and_do_not_fail() {
    let warnings = "quorum_lost 2 first\nquorum_lost 1 first\ndisk_stalled 1 first\nquorum_lost 4 second\n";
    let (has_passed, text) = summarize(&[FAULTS_PASSED, ("warnings", warnings)]);
    assert!(has_passed && text.contains("quorum_lost: 7 logged, tests affected: 2\n"), "{text}");
    assert!(text.contains("disk_stalled: 1 logged, tests affected: 1\n"), "{text}");
}

#[test]
fn failure_message_is_repeated() {
    let log = "noise\nfailures:\n\nthread 'culprit' panicked at a.rs:1:1:\nthe tag is stale\ntest result: FAILED.\n";
    let (_, text) = summarize(&[FAULTS_PASSED, ("tests.result", "101 5\n"), ("tests.log", log)]);
    assert!(text.contains("the tag is stale") && !text.contains("noise"), "{text}");
}

#[test]
fn test_of_another_tier_is_no_skip_of_the_quick_tier() {
    assert!(summarize(&[FAULTS_PASSED, ("tests.log", "test variant ... ignored, runs by area\n")]).0);
    assert!(summarize(&[FAULTS_PASSED, ("tests.log", "test variant ... ignored, runs in CI\n")]).0);
    assert!(summarize(&[FAULTS_PASSED, ("ci-tests.log", "test variant ... ignored, runs by area\n")]).0);
}

#[test]
fn slowest_test_is_listed_first() {
    let log = "test quick ... ok <9.000s>\ntest slow ... ok <10.500s>\n";
    let (_, text) = summarize(&[FAULTS_PASSED, ("tests.log", log)]);
    assert!(text.contains("slowest in tests:\n   10.5 s  slow\n    9.0 s  quick\n"), "{text}");
}
