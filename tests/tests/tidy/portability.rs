//! Checks that the programs make Linux-only calls only in `platform`, and use no sync that is weaker on macOS.

use crate::{assert_tidy, read, sources};

const PLATFORM: &str = "node/crates/base/platform/";

/// `.ci/check-macos` finds the other names that macOS lacks, but no path or conditional compilation.
const LINUX_ONLY: &[&str] = &[
    "target_os",
    "os::linux",
    "\"/proc",
    "\"proc/",
    "\"/sys/",
    "\"sys/fs/",
    "fadvise",
    "fallocate",
    "preadv2",
    "pwritev2",
    "ioctl_",
    "OFlags::PATH",
    "OFlags::TMPFILE",
    "Errno::UCLEAN",
    "prlimit",
    "thread_priority",
    "netlink::",
    "tcp_congestion",
    "tcp_notsent_lowat",
];

/// On macOS, these do not flush the drive's cache.
const WEAK_SYNCS: &[&str] = &["fsync", "fdatasync", "syncfs", "sync_file_range", "DSYNC", "O_DSYNC", "O_SYNC"];

/// Files that may test `target_os`: to name the program that opens a browser, and to link a symbol of `ring`.
const CONDITIONAL_FILES: &[&str] =
    &["cluster-cli/src/bin/docker-credential-longshore/browser.rs", "node/crates/base/resumable-hash/src/sha256.rs"];

/// Ignores comments, and the module of tests at the end of a file.
fn findings_in(file: &str, text: &str) -> Vec<String> {
    let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let is_allowed =
        |name: &str| file.starts_with(PLATFORM) || name == "target_os" && CONDITIONAL_FILES.contains(&file);
    let mut findings = Vec::new();
    for (number, line) in (1..).zip(product.lines()) {
        let code = line.split("//").next().unwrap_or_default();
        for name in LINUX_ONLY.iter().filter(|name| code.contains(**name) && !is_allowed(name)) {
            findings.push(format!("{file}:{number}: move {name} to {PLATFORM}, with a fallback"));
        }
        let unquoted: String = code.split('"').step_by(2).collect();
        let mut words = unquoted.split(|char: char| !char.is_alphanumeric() && char != '_');
        if code.contains("Flags::SYNC") || words.any(|word| WEAK_SYNCS.contains(&word)) {
            findings.push(format!("{file}:{number}: use File::sync_all or File::sync_data"));
        }
    }
    findings
}

#[test]
fn linux_only_calls_stay_in_the_platform_crate() {
    let is_product = |file: &str| {
        let is_test = file.contains("/tests/") || file.ends_with("tests.rs");
        (file.starts_with("node/") || file.starts_with("cluster-cli/")) && file.ends_with(".rs") && !is_test
    };
    let files = sources().into_iter().filter(|(file, _)| is_product(file));
    assert_tidy(&files.flat_map(|(file, path)| findings_in(&file, &read(&path))).collect::<Vec<_>>());
}

#[test]
fn linux_only_calls_and_weak_syncs_are_detected() {
    let inside = format!("{PLATFORM}src/file.rs");
    for (file, text, count) in [
        ("node/src/a.rs", "use rustix::fs::fadvise;", 1),
        ("node/src/a.rs", "read(\"/proc/self/stat\")", 1),
        ("node/src/a.rs", "// fadvise\n#[cfg(test)]\nmod tests {\nfadvise()", 0),
        (inside.as_str(), "use rustix::fs::fadvise;", 0),
        (inside.as_str(), "rustix::fs::fsync(file)", 1),
    ] {
        assert_eq!(findings_in(file, text).len(), count, "{file}: {text}");
    }
}
