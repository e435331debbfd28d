//! Checks the files that a node reads only after its configuration has been accepted.

use std::fs;
use std::os::unix::fs::FileTypeExt as _;
use std::os::unix::net::SocketAddr;
use std::path::Path;

use super::describe_io_error;
use super::keys::Config;
use super::reader::{Diagnostic, Reader};

/// Loads the seal key the same way as at startup, and returns the reason if it is unusable.
pub(crate) type SealCheck = fn(&Config) -> Result<(), String>;

/// Checks `peer.seal_key_file`. `peer.seal_key_command` is not run, because it may have side effects.
pub(super) fn check_seal(config: &Config, reader: &Reader, check: SealCheck) -> Option<Diagnostic> {
    config.peer.seal_key_file.as_ref()?;
    let remedy = "provide a readable file with the seal key, and leave peer.seal_key_command unset";
    Some(reader.diagnostic("peer.seal_key_file", check(config).err()?, remedy))
}

/// Checks optional files. If one is unusable, the node starts without the corresponding feature.
pub(super) fn check_optional(config: &Config, reader: &Reader) -> Vec<Diagnostic> {
    let mut errors = Vec::new();
    if let Some(file) = &config.http.issuer_ca_file
        && let Err(reason) = check_ca_file(file)
    {
        let remedy = "provide a readable PEM file of CA certificates";
        errors.push(reader.diagnostic("http.issuer_ca_file", format!("{}: {reason}", file.display()), remedy));
    }
    if let Some(socket) = &config.peer.socket
        && let Some(reason) = socket_problem(socket)
    {
        errors.push(reader.diagnostic("peer.socket", format!("{}: {reason}", socket.display()), "set another path"));
    }
    errors
}

fn check_ca_file(file: &Path) -> Result<(), String> {
    let pem = fs::read(file).map_err(|error| describe_io_error(&error))?;
    tls::Client::trusting(&pem, tls::Protocol::Http1).map(drop).map_err(|error| error.to_string())
}

/// A missing parent directory is accepted, because a service manager may create it at startup.
fn socket_problem(path: &Path) -> Option<&'static str> {
    if SocketAddr::from_pathname(path).is_err() {
        return Some("the path of a socket is limited to 107 bytes");
    }
    fs::metadata(path).is_ok_and(|metadata| !metadata.file_type().is_socket()).then_some("exists and is not a socket")
}
