//! Validated hostnames, addresses and URLs. They contain nothing that a template language or a shell would expand.

use std::net::IpAddr;

use crate::value_parsers::is_dns_label;

/// Reserves space, within the 253 characters of a domain name, for the labels that a template adds.
const HOSTNAME_CHARS_MAX: usize = 220;

/// Returns the name in lower case, without a trailing dot.
pub(super) fn hostname(text: &str) -> Result<String, String> {
    let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();

    // A numeric last label is a mistyped IPv4 address.
    let is_numeric = name.rsplit('.').take(1).flat_map(str::bytes).all(|byte| byte.is_ascii_digit());
    if name.len() > HOSTNAME_CHARS_MAX || is_numeric || !name.split('.').all(is_dns_label) {
        return Err(format!("expected a hostname of up to {HOSTNAME_CHARS_MAX} ASCII letters, digits, `-` and `.`"));
    }
    Ok(name)
}

/// What a record points to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
pub(super) enum Target {
    Address(IpAddr),
    Hostname(String),
}

impl Target {
    pub(super) fn parse(text: &str) -> Result<Target, String> {
        let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
        if let Ok(address) = bare.parse::<IpAddr>() {
            return Ok(Target::Address(address.to_canonical()));
        }
        hostname(text).map(Target::Hostname).map_err(|error| format!("{error}, or an IP address, without a port"))
    }

    pub(super) fn record_type(&self) -> &'static str {
        match self {
            Target::Address(IpAddr::V4(_)) => "A",
            Target::Address(IpAddr::V6(_)) => "AAAA",
            Target::Hostname(_) => "CNAME",
        }
    }

    /// False if a health checker on the internet cannot reach it. Documentation ranges pass, so that examples work.
    pub(super) fn is_public(&self) -> bool {
        match self {
            Target::Address(IpAddr::V4(address)) => {
                let is_reserved =
                    matches!(address.octets(), [0 | 224..=255, ..] | [100, 64..=127, ..] | [198, 18 | 19, ..]);
                !(is_reserved || address.is_private() || address.is_loopback() || address.is_link_local())
            }
            // Global unicast is 2000::/3.
            Target::Address(IpAddr::V6(address)) => address.segments()[0] >> 13 == 1,
            Target::Hostname(name) => name
                .rsplit_once('.')
                .is_some_and(|(_, last)| !["localhost", "local", "internal", "svc", "arpa"].contains(&last)),
        }
    }
}

/// A registry's URL, which has no path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Url {
    pub(super) is_https: bool,
    pub(super) host: Target,
    pub(super) port: u16,
}

impl Url {
    /// The default scheme is https.
    pub(super) fn parse(text: &str) -> Result<Url, String> {
        let parse = || {
            let (scheme, rest) = text.split_once("://").unwrap_or(("https", text));
            let (is_https, default_port) = match scheme.to_ascii_lowercase().as_str() {
                "https" => (true, 443),
                "http" => (false, 80),
                _ => return None,
            };
            let authority = rest.strip_suffix('/').unwrap_or(rest);
            let (host, port) = match authority.rsplit_once(':').filter(|_| !authority.ends_with(']')) {
                Some((host, port)) => (host, port.parse::<u16>().ok().filter(|port| *port > 0)?),
                None => (authority, default_port),
            };
            Some(Url { is_https, host: Target::parse(host).ok()?, port })
        };
        parse().ok_or_else(|| "expected a URL without a path, such as https://registry.example.com:5000".to_owned())
    }
}
