//! Registry addresses, as users type them and as clients send them.

use std::net::IpAddr;

use http::uri::Authority;
use serde::{Deserialize, Serialize};

use crate::failure::{Failure, PROGRAM, Result};

const HOST_BYTES_MAX: usize = 260;

/// Reduces a URL or image name to the `host[:port]` under which credentials are stored.
pub(crate) fn host_of(address: &str) -> String {
    let address = address.trim();
    let rest = address.split_once("://").map_or(address, |(_, rest)| rest);
    let host = rest.split('/').next().unwrap_or_default();
    host.strip_suffix(":443").unwrap_or(host).to_ascii_lowercase()
}

/// A server that may receive credentials: any over HTTPS, or this machine over plain HTTP.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, derive_more::Display)]
#[display("{}://{host}", if *is_plain { "http" } else { "https" })]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Origin {
    pub(crate) host: String,
    pub(crate) is_plain: bool,
}

impl Origin {
    pub(crate) fn parse(address: &str) -> Result<Origin> {
        let scheme = address.trim().split_once("://").map_or("https", |(scheme, _)| scheme).to_ascii_lowercase();
        let origin = Origin { host: host_of(address), is_plain: scheme == "http" };
        if !["https", "http", "oci", "docker"].contains(&scheme.as_str()) || !is_valid_host(&origin.host) {
            let problem = format!("`{address}` is not a registry address");
            return Err(Failure::new(problem, "use HOST or HOST:PORT, such as registry.example.com"));
        }
        if origin.is_plain && !origin.is_loopback() {
            let problem = format!("{origin} would receive your login unencrypted");
            return Err(Failure::new(problem, "use https://, because plain HTTP is allowed only on loopback"));
        }
        Ok(origin)
    }

    pub(crate) fn is_loopback(&self) -> bool {
        self.host.parse().is_ok_and(|authority: Authority| {
            let name = authority.host().trim_matches(['[', ']']);
            name == "localhost" || name.parse().is_ok_and(|address: IpAddr| address.is_loopback())
        })
    }

    /// Advises the user to run one of this program's commands for this address.
    pub(crate) fn advise(&self, command: &str) -> String {
        // Shells treat the brackets of an IPv6 address as a pattern.
        let quote = if self.host.starts_with('[') { "'" } else { "" };
        format!("run `{PROGRAM} {command} {quote}{}{quote}`", self.host)
    }
}

/// Hosts become parts of paths and of commands to copy, so this is stricter than the URL syntax.
fn is_valid_host(host: &str) -> bool {
    host.len() <= HOST_BYTES_MAX
        && host.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '[')
        && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte))
        && host.parse().is_ok_and(|authority: Authority| authority.host() == host || authority.port_u16().is_some())
}

impl TryFrom<String> for Origin {
    type Error = Failure;

    fn try_from(address: String) -> Result<Origin> {
        Origin::parse(&address)
    }
}

impl From<Origin> for String {
    fn from(origin: Origin) -> String {
        origin.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_of_an_address_are_equal() {
        for address in ["example.com\n", "HTTPS://Example.com:443/v2/", "oci://example.com/charts", "example.com/a:1"] {
            assert_eq!(Origin::parse(address).unwrap().to_string(), "https://example.com");
        }
    }

    #[test]
    fn plain_http_is_allowed_only_on_loopback() {
        for host in ["localhost", "127.0.0.2:5000", "[::1]:5000"] {
            assert!(Origin::parse(&format!("http://{host}")).is_ok(), "{host}");
        }
        for host in ["example.com", "192.0.2.1", "127.0.0.1.example.com", "localhost@example.com"] {
            assert!(Origin::parse(&format!("http://{host}")).is_err(), "{host}");
        }
    }

    #[test]
    fn malformed_addresses_are_refused() {
        for address in ["", "..", "-x", "a b", "a;b", "a:port", "a:99999", "ftp://a", "a\u{202e}", &"a".repeat(300)] {
            assert!(Origin::parse(address).is_err(), "{address}");
        }
    }
}
