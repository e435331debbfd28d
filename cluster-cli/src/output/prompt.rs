//! Reads the answer to a request for confirmation.

use crate::failure::Failure;

/// Reads one line from standard input, and aborts the command unless `is_accepted` holds for it.
pub(crate) fn require_answer(is_accepted: impl FnOnce(&str) -> bool) -> Result<(), Failure> {
    let mut line = String::new();
    if std::io::stdin().read_line(&mut line).is_ok() && is_accepted(line.trim()) {
        return Ok(());
    }
    Err(Failure::failed("aborted; nothing was changed", ""))
}
