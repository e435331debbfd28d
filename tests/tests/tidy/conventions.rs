//! Checks headers, comments, log codes and injected bugs in the sources.

use std::collections::BTreeMap;

use crate::{assert_tidy, members, metadata, read, root, sources};

#[test]
fn every_warning_and_error_in_the_log_has_a_code() {
    let mut findings = Vec::new();
    for (relative, path) in sources().iter().filter(|(name, _)| name.starts_with("node/") && name.ends_with(".rs")) {
        let text = read(path);
        for (at, call) in text.match_indices("warn!(").chain(text.match_indices("error!(")) {
            let is_log_call = !text[..at].ends_with(|char: char| char.is_alphanumeric() || char == '_');
            if is_log_call && !text[at + call.len()..].trim_start().starts_with("code = \"") {
                findings.push(format!("{relative}:{}: the first field is not `code`", text[..at].lines().count()));
            }
        }
    }
    assert_tidy(&findings);
}

#[test]
fn every_source_file_has_header() {
    let mut findings = Vec::new();
    for (relative, path) in sources().iter().filter(|(relative, _)| relative.ends_with(".rs")) {
        let text = read(path);
        if !text.starts_with("//!") {
            findings.push(format!("{relative} does not begin with a `//!` header"));
        }
    }
    assert_tidy(&findings);
}

/// The `file:line` of every line of Rust for which `is_wrong` is true, followed by `advice`.
fn find_lines(is_wrong: impl Fn(&str) -> bool, advice: &str) -> Vec<String> {
    let mut findings = Vec::new();
    for (relative, path) in sources().iter().filter(|(relative, _)| relative.ends_with(".rs")) {
        let text = read(path);
        let wrong = (1..).zip(text.lines()).filter(|(_, line)| is_wrong(line));
        findings.extend(wrong.map(|(number, _)| format!("{relative}:{number}: {advice}")));
    }
    findings
}

#[test]
fn no_module_has_a_path_attribute() {
    let has_path = |line: &str| line.trim_start().starts_with("#[path");
    assert_tidy(&find_lines(has_path, "remove #[path] and move the file to its default location"));
}

/// rustfmt does not wrap comments.
#[test]
fn comments_fit_the_line_width() {
    let is_comment = |line: &str| line.trim_start().starts_with("//") || line.contains(" // ");
    assert_tidy(&find_lines(|line| is_comment(line) && line.chars().count() > 120, "wrap the comment at 120 columns"));
}

/// The maximum number of call sites per injected bug.
const HOOKS_MAX: usize = 2;

#[test]
fn injected_bugs_have_few_hooks_and_are_off_by_default() {
    let files = sources();
    let is_product = |relative: &str| relative.starts_with("node/") && relative.ends_with(".rs");
    let is_definition = |relative: &str| relative.ends_with("/injected.rs") || relative == "node/src/injected_bug.rs";
    let definition = read(&root().join("node/crates/base/domain/src/injected.rs"));
    let names = definition.split("\nbugs! {").nth(1).and_then(|rest| rest.split("\n}").next()).unwrap_or_default();
    let names = names.lines().filter_map(|line| line.trim().strip_suffix(',')).filter(|line| !line.starts_with('/'));
    let mut hooks: BTreeMap<String, usize> = names.map(|name| (format!("is_active(Bug::{name})"), 0)).collect();
    assert!(hooks.len() > 10, "failed to parse the list of injected bugs: {hooks:?}");
    let mut findings = Vec::new();
    for (relative, path) in files.iter().filter(|(relative, _)| is_product(relative) && !is_definition(relative)) {
        let text = read(path);
        hooks.iter_mut().for_each(|(hook, count)| *count += text.matches(hook.as_str()).count());
        if text.matches("Bug::").count() != text.matches("is_active(Bug::").count() {
            findings.push(format!("{relative} uses an injected bug outside `if is_active(…)`"));
        }
    }
    let wrong = hooks.iter().filter(|(_, count)| !(1..=HOOKS_MAX).contains(*count));
    findings.extend(wrong.map(|(hook, count)| format!("{hook} has {count} call sites; 1 to {HOOKS_MAX} are allowed")));
    for package in members(&metadata()) {
        let enables_bugs = |features: &[String]| features.iter().any(|feature| feature.ends_with("planted"));
        if package.dependencies.iter().any(|dependency| enables_bugs(&dependency.features))
            || package.features.get("default").is_some_and(|features| enables_bugs(features))
        {
            findings.push(format!("{} enables injected bugs", package.name));
        }
    }
    assert_tidy(&findings);
}
