//! openraft's type configuration, settings and encoding.
//!
//! Only this crate uses openraft. Data on disk and on the wire uses Longshore's own protobuf messages (`wire`), so
//! upgrading openraft changes neither format.

use std::io;

pub(crate) mod config;
pub(crate) mod runtime;
pub(crate) mod types;
pub(crate) mod wire;

/// Wraps a storage failure in the error type that openraft expects.
pub(crate) fn storage_error(error: impl ToString) -> io::Error {
    io::Error::other(error.to_string())
}
