//! Reads the answer to a request for confirmation.

use std::io::IsTerminal as _;

use super::errln;
use crate::failure::Failure;

/// Reads one line from standard input, and aborts the command unless `is_accepted` holds for it.
pub(crate) fn require_answer(is_accepted: impl FnOnce(&str) -> bool) -> Result<(), Failure> {
    let mut line = String::new();
    if std::io::stdin().read_line(&mut line).is_ok() && is_accepted(line.trim()) {
        return Ok(());
    }
    Err(Failure::failed("aborted; nothing was changed", ""))
}

/// On a terminal, asks before a command does what `effect` says. A script is not asked.
pub(crate) fn confirm_on_terminal(effect: &str) -> Result<(), Failure> {
    if !std::io::stdin().is_terminal() {
        return Ok(());
    }
    errln!("{effect}\nContinue? [y/N]");
    require_answer(|answer| matches!(answer.to_ascii_lowercase().as_str(), "y" | "yes"))
}

/// Fails if there is no terminal on which to confirm `action`. The error then lists its `effects`.
pub(crate) fn require_terminal(action: &str, effects: Vec<String>) -> Result<(), Failure> {
    if std::io::stdin().is_terminal() {
        return Ok(());
    }
    let message = format!("{action} requires confirmation, but stdin is not a terminal");
    Err(Failure::usage(message, "add --yes").with_details(effects))
}
