//! Ends a command with exit code 3 if a region has not applied a change that takes access away.
//!
//! The command first runs to its end, so that it makes its other changes and prints any new secret.

use std::sync::Mutex;

use proto::admin::{Change, Unapplied};

use crate::failure::Failure;

/// Regions apply changes in order, so the latest report covers the earlier ones.
static LATEST: Mutex<Option<Unapplied>> = Mutex::new(None);

pub(super) fn record(change: Option<&Change>) {
    if let Some(unapplied) = change.and_then(|change| change.unapplied.clone())
        && let Ok(mut latest) = LATEST.lock()
    {
        *latest = Some(unapplied);
    }
}

/// Adds the report to the result of a command.
pub(crate) fn report(result: Result<(), Failure>) -> Result<(), Failure> {
    let Some(Unapplied { message, command, .. }) = LATEST.lock().ok().and_then(|mut latest| latest.take()) else {
        return result;
    };
    let Err(mut failure) = result else {
        return Err(Failure::unavailable(message, format!("do not repeat the change; confirm it with `{command}`")));
    };
    failure.details.push(format!("an earlier step: {message}; confirm it with `{command}`"));
    Err(failure)
}
