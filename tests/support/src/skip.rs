//! Reports checks that this machine cannot run.

use std::fs::OpenOptions;
use std::io::Write as _;

/// The requirements that may be missing in CI, one per line, with `#` comments. `.ci/run` reads the same file.
const ALLOWED_IN_CI: &str = include_str!("../../../.ci/allowed-skips");

/// Something that a test needs and that a machine may lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requirement {
    /// A copy of the RustSec advisory database.
    AdvisoryDatabase,
    /// The `crane` and `skopeo` programs.
    Clients,
    /// The `curl` program.
    Curl,
    /// A hard limit on open files that allows thousands of connections.
    Descriptors,
    /// A temporary directory on a block device whose reads the kernel counts.
    DiskStatistics,
    /// The libfaketime library.
    Faketime,
    /// The calls that only Linux has, which `LONGSHORE_TEST_PORTABLE` replaces with their fallbacks.
    LinuxCalls,
    /// The `minio` server.
    Minio,
    /// Permission to mount file systems and loop devices.
    Mounts,
    /// Permission to create network namespaces, and the tools that inject faults in them.
    Namespaces,
    /// The `pebble` ACME server.
    Pebble,
    /// Linux's `/proc` file system.
    Procfs,
    /// The `strace` program, and permission to trace a process.
    Strace,
    /// A file in `/sys` whose reads fail with `EIO`.
    UnreadableFile,
}

impl Requirement {
    /// The name used in reports and in `.ci/allowed-skips`.
    pub const fn name(self) -> &'static str {
        match self {
            Requirement::AdvisoryDatabase => "advisory-database",
            Requirement::Clients => "clients",
            Requirement::Curl => "curl",
            Requirement::Descriptors => "descriptors",
            Requirement::DiskStatistics => "disk-statistics",
            Requirement::Faketime => "faketime",
            Requirement::LinuxCalls => "linux-calls",
            Requirement::Minio => "minio",
            Requirement::Mounts => "mounts",
            Requirement::Namespaces => "namespaces",
            Requirement::Pebble => "pebble",
            Requirement::Procfs => "procfs",
            Requirement::Strace => "strace",
            Requirement::UnreadableFile => "unreadable-file",
        }
    }
}

/// True if the portable fallbacks are forced. It then reports that the current test is skipped.
pub fn skip_if_portable(reason: &str) -> bool {
    let is_portable = !platform::uses_linux_calls();
    if is_portable {
        skip(Requirement::LinuxCalls, reason);
    }
    is_portable
}

/// Reports that the current test is skipped, on standard error and in the file that `LONGSHORE_TEST_SKIPS` names.
///
/// # Panics
///
/// In CI, unless `.ci/allowed-skips` lists the requirement.
pub fn skip(missing: Requirement, reason: &str) {
    let (name, thread) = (missing.name(), std::thread::current());
    let reason = reason.split_whitespace().collect::<Vec<_>>().join(" ");
    let line = format!("SKIPPED: [{name}] {}: {reason}\n", thread.name().unwrap_or("unnamed test"));
    // The test runner hides what a passing test prints with `eprintln!`, but not a direct write.
    std::io::stderr().write_all(line.as_bytes()).expect("standard error is writable");
    if let Some(path) = std::env::var_os("LONGSHORE_TEST_SKIPS") {
        let file = OpenOptions::new().create(true).append(true).open(path);
        file.and_then(|mut file| file.write_all(line.as_bytes())).expect("LONGSHORE_TEST_SKIPS names a writable file");
    }
    assert!(
        !crate::is_ci() || ALLOWED_IN_CI.lines().any(|allowed| allowed == name),
        "a test cannot be skipped in CI: {reason}. Provide `{name}`, or list it in .ci/allowed-skips"
    );
}
