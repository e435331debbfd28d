//! Terminal output of the maintenance commands.

use std::io::Write as _;
use std::process::ExitCode;

use domain::text::escape_lines;

use crate::telemetry;

/// Prints to standard output. A reader that exits early, such as `head`, is not an error.
pub(crate) fn print(text: &str) {
    let _pause = spinner::pause();
    let mut out = std::io::stdout().lock();
    let _ignored = out.write_all(escape_lines(text).as_bytes()).and_then(|()| out.flush());
}

/// Prints a line to standard error.
pub(crate) fn note(line: &str) {
    let _pause = spinner::pause();
    eprintln!("{}", escape_lines(line));
}

/// A command's result. An error has already been printed.
pub(crate) type CommandResult<T = ()> = Result<T, ExitCode>;

/// Fails with the usage exit code unless `flag` was passed to confirm a destructive command.
pub(crate) fn confirm(is_confirmed: bool, flag: &str, warning: &str) -> CommandResult {
    if is_confirmed {
        return Ok(());
    }
    note(&format!("error: {warning}\nnext: run it again with {flag}; nothing was changed"));
    Err(ExitCode::from(2))
}

/// Prints an error with its hint, and returns the exit code for a failure.
pub(crate) fn fail(message: impl ToString, hint: &str) -> ExitCode {
    // Flush the logs first, because they explain the error.
    telemetry::flush_logs();
    note(&format!("error: {}", message.to_string()));
    if !hint.is_empty() {
        note(&format!("next: {hint}"));
    }
    ExitCode::FAILURE
}
