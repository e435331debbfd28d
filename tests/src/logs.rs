//! Reads a node's JSON log. An unexpected warning or error fails the test that caused it.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use serde_json::Value;

use crate::wait;

/// As an entry of an allow list, allows every warning and error. Panics are still reported.
pub const ANY_CODE: &str = "";

/// openraft's error for a call that arrives during shutdown. Any caller may log it, under the caller's own code.
const OPENRAFT_STOPPED: &str = "raft stopped";
const TAIL_LINES: usize = 15;

/// Returns the panics in a log, and the warnings and errors whose code is not in `allowed`.
///
/// A library's lines have no code. The name of its crate allows them.
pub fn unexpected_lines(log: &Path, allowed: &[&str]) -> Vec<String> {
    read(log).lines().filter(|line| is_unexpected(line, allowed)).map(str::to_owned).collect()
}

/// The last lines of a log, for the output of a failed test.
pub fn tail(log: &Path) -> String {
    let text = read(log);
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
}

/// Waits until a log has entries with this code, and returns them.
///
/// A node writes its log from a separate thread, so a line can appear after the response that it explains.
pub async fn await_code(log: &Path, code: &str) -> Vec<Value> {
    wait::until(&format!("a log line with the code {code}"), Duration::from_secs(90), || async {
        let entries = with_code(log, code);
        if entries.is_empty() { Err(format!("{} has none", log.display())) } else { Ok(entries) }
    })
    .await
}

/// Returns the entries of a log that have this code so far.
pub fn with_code(log: &Path, code: &str) -> Vec<Value> {
    matching(log, |entry| entry["code"] == code)
}

pub(crate) fn matching(log: &Path, is_match: impl Fn(&Value) -> bool) -> Vec<Value> {
    read(log).lines().filter_map(|line| serde_json::from_str(line).ok()).filter(is_match).collect()
}

/// Counts the entries of a log by their code.
pub fn count_codes(log: &Path) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for entry in read(log).lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()) {
        if let Some(code) = entry["code"].as_str() {
            *counts.entry(code.to_owned()).or_default() += 1;
        }
    }
    counts
}

fn read(log: &Path) -> String {
    String::from_utf8_lossy(&fs::read(log).unwrap_or_default()).into_owned()
}

fn is_unexpected(line: &str, allowed: &[&str]) -> bool {
    if line.contains("panicked at") {
        return true;
    }
    let entry: Value = serde_json::from_str(line).unwrap_or_default();
    let text = |field: &str| entry[field].as_str();
    // Lines from the `log` crate have their own target in `log.target`.
    let library = || text("log.target").or(text("target"))?.split("::").next();
    let is_allowed = allowed.contains(&ANY_CODE)
        || text("code").or_else(library).is_some_and(|code| allowed.contains(&code))
        || text("error").is_some_and(|error| error.contains(OPENRAFT_STOPPED));
    matches!(text("level"), Some("error" | "warn")) && !is_allowed
}

#[cfg(test)]
mod tests {
    use super::{ANY_CODE, BTreeMap, count_codes, is_unexpected};

    #[test]
    fn entries_are_counted_by_code() {
        let log = tempfile::NamedTempFile::new().unwrap();
        let lines = [r#"{"code":"a"}"#, r#"{"code":"b"}"#, r#"{"message":"a"}"#, "not JSON", r#"{"code":"a"}"#];
        std::fs::write(log.path(), lines.join("\n")).unwrap();
        assert_eq!(count_codes(log.path()), BTreeMap::from([("a".to_owned(), 2), ("b".to_owned(), 1)]));
    }

    #[test]
    fn panics_errors_and_unlisted_warnings_are_unexpected() {
        assert!(is_unexpected("thread 'main' panicked at src/main.rs:1:1:", &["panicked", ANY_CODE]));
        for level in ["warn", "error"] {
            let line = format!(r#"{{"level":"{level}","code":"disk_failed"}}"#);
            assert!(is_unexpected(&line, &[]));
            assert!(!is_unexpected(&line, &["disk_failed"]));
            assert!(!is_unexpected(&line, &[ANY_CODE]));
        }
        assert!(!is_unexpected(r#"{"level":"info","message":"no error at all"}"#, &[]));
    }

    #[test]
    fn only_the_exact_code_allows_a_line_that_has_one() {
        let line = r#"{"level":"warn","target":"blobs::disk","code":"disk_failed","message":"slow","error":"full"}"#;
        assert!(is_unexpected(line, &["disk", "disk_failed_again", "blobs", "slow", "full"]));
    }

    #[test]
    fn crate_name_allows_a_line_without_a_code() {
        for target in [r#""target":"sled::pagecache""#, r#""target":"log","log.target":"sled::pagecache""#] {
            let line = format!(r#"{{"level":"error",{target},"message":"corrupt"}}"#);
            assert!(!is_unexpected(&line, &["sled"]));
            assert!(is_unexpected(&line, &["corrupt", "pagecache"]));
        }
    }

    #[test]
    fn raft_stopped_error_is_allowed() {
        assert!(!is_unexpected(r#"{"level":"warn","code":"log_purge_failed","error":"raft stopped"}"#, &[]));
        assert!(is_unexpected(r#"{"level":"warn","code":"log_purge_failed","error":"disk full"}"#, &[]));
    }
}
