//! Reads `tracing.headers_file` and `tracing.ca_file`. Errors never quote a header, which may be a secret.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use domain::encoding::decode_lossy;
use http::{HeaderMap, HeaderName, HeaderValue};

use crate::config::describe_io_error;

const HEADERS_KIB_MAX: u64 = 16;
const CA_KIB_MAX: u64 = 1024;
const RESERVED_HEADERS: [&str; 7] =
    ["connection", "content-encoding", "content-length", "content-type", "host", "te", "transfer-encoding"];

/// Why the `[tracing]` section cannot be used.
#[derive(Debug, derive_more::Display)]
#[display("{key}: {problem}")]
pub struct SetupError {
    pub(super) key: &'static str,
    pub(super) problem: String,
    pub hint: &'static str,
}

/// Blocks.
pub(super) fn read_headers(file: Option<&Path>) -> Result<HeaderMap, SetupError> {
    let Some(file) = file else { return Ok(HeaderMap::new()) };
    let headers = read(file, HEADERS_KIB_MAX).and_then(|bytes| parse_headers(&decode_lossy(&bytes)));
    headers.map_err(|reason| SetupError {
        key: "tracing.headers_file",
        problem: format!("{}: {reason}", file.display()),
        hint: "provide a readable file with one header per line, such as `Authorization: Bearer TOKEN`",
    })
}

/// Trusts the CAs in `file`, or else the system trust store. Blocks.
pub(super) fn tls_client(file: Option<&Path>, protocol: tls::Protocol) -> Result<tls::Client, SetupError> {
    let client = match file {
        None => tls::Client::system(protocol).map_err(|error| error.to_string()),
        Some(file) => read(file, CA_KIB_MAX)
            .and_then(|pem| tls::Client::trusting(&pem, protocol).map_err(|error| error.to_string()))
            .map_err(|reason| format!("{}: {reason}", file.display())),
    };
    let hint = "provide a readable PEM file of CA certificates";
    client.map_err(|problem| SetupError { key: "tracing.ca_file", problem, hint })
}

fn read(file: &Path, kib_max: u64) -> Result<Vec<u8>, String> {
    // Opening a named pipe would block.
    if file.metadata().is_ok_and(|metadata| !metadata.is_file()) {
        return Err("not a regular file".to_owned());
    }
    let (mut bytes, bytes_max) = (Vec::new(), kib_max * 1024);
    let read = File::open(file).and_then(|file| file.take(bytes_max + 1).read_to_end(&mut bytes));
    let length = read.map_err(|error| describe_io_error(&error))?;
    if length as u64 > bytes_max {
        return Err(format!("larger than {kib_max} KiB"));
    }
    Ok(bytes)
}

fn parse_headers(text: &str) -> Result<HeaderMap, String> {
    let mut headers = HeaderMap::new();
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (name, value) = parse_header(line).ok_or_else(|| format!("line {number} is not `Name: value` in ASCII"))?;
        if RESERVED_HEADERS.contains(&name.as_str()) {
            return Err(format!("line {number} sets {name}, which the exporter controls"));
        }
        headers.append(name, value);
    }
    Ok(headers)
}

fn parse_header(line: &str) -> Option<(HeaderName, HeaderValue)> {
    let (name, value) = line.split_once(':').filter(|_| line.is_ascii())?;
    let mut value = HeaderValue::from_str(value.trim()).ok()?;
    value.set_sensitive(true);
    Some((name.trim().parse().ok()?, value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_and_windows_line_endings_are_accepted() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "\u{feff}# key\r\n\r\nX-Key : a:b== \r\n").unwrap();
        let headers = read_headers(Some(file.path())).unwrap();
        assert_eq!((headers.len(), headers["x-key"].as_bytes()), (1, &b"a:b=="[..]));
    }

    #[test]
    fn error_names_line_without_quoting_it() {
        for line in ["secret", "a secret: b", "a: secret\0", "a: secreté", "Content-Type: secret"] {
            let error = parse_headers(&format!("a: b\n{line}")).unwrap_err();
            assert!(error.starts_with("line 2 ") && !error.contains("secret"), "{error}");
        }
    }
}
