//! One file per kind of command.

pub(crate) mod access;
pub(crate) mod audit;
pub(crate) mod backup;
pub(crate) mod birth;
pub(crate) mod cert;
pub(crate) mod certificate;
pub(crate) mod cordon;
pub(crate) mod dns;
pub(crate) mod events;
pub(crate) mod gc;
pub(crate) mod image;
pub(crate) mod leader;
pub(crate) mod leave;
pub(crate) mod look;
pub(crate) mod node;
pub(crate) mod policy;
pub(crate) mod recover;
pub(crate) mod sync;
pub(crate) mod tags;
pub(crate) mod trust;
pub(crate) mod uploads;
pub(crate) mod verify;
pub(crate) mod wait;
pub(crate) mod webhook;

use std::path::Path;

use serde::Serialize;

use crate::failure::{Exit, Failure, explain};
use crate::show::out::say;

/// Prints one JSON object on one line.
pub(crate) fn print_json<T: Serialize>(value: &T) -> Result<(), Failure> {
    let text = serde_json::to_string(value)
        .map_err(|error| Failure::failed(format!("the answer cannot be written as JSON: {error}"), ""))?;
    say!("{text}");
    Ok(())
}

/// Reads a file that the command line names.
pub(crate) fn read_text(file: &Path) -> Result<String, Failure> {
    let unread =
        |error| Failure::new(Exit::Usage, format!("{} cannot be read: {}", file.display(), explain(&error)), "");
    std::fs::read_to_string(file).map_err(unread)
}
