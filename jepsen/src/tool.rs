//! Runs system tools for operations that would otherwise need unsafe code.

use std::ffi::OsStr;
use std::io::Write as _;
use std::process::{Command, Stdio};
use std::time::Duration;

pub(crate) use tests::wait::try_until as until;

const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Runs a program and returns its stdout.
pub(crate) fn run<A: AsRef<OsStr>>(program: &str, arguments: impl IntoIterator<Item = A>) -> Result<String, String> {
    run_with_input(program, arguments, "")
}

/// Like [`run`], and writes `input` to the program's stdin.
pub(crate) fn run_with_input<A: AsRef<OsStr>>(
    program: &str,
    arguments: impl IntoIterator<Item = A>,
    input: &str,
) -> Result<String, String> {
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let command_line = format!("{command:?}");
    let failed = |error: std::io::Error| format!("{command_line}: {error}");
    let mut child = command.spawn().map_err(failed)?;
    if let Some(mut stdin) = child.stdin.take() {
        // The program may exit without reading its input. Its exit status decides whether that is an error.
        stdin.write_all(input.as_bytes()).ok();
    }
    let output = child.wait_with_output().map_err(failed)?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    Err(format!("{command_line}: {}", String::from_utf8_lossy(&output.stderr).trim()))
}

/// Retries `step` for about five seconds, because the kernel releases the resources of killed processes asynchronously.
pub(crate) fn retry(mut step: impl FnMut() -> Result<(), String>) -> Result<(), String> {
    for _ in 0..250 {
        if step().is_ok() {
            return Ok(());
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
    step()
}
