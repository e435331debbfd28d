//! Decides whether a connection may be unencrypted.

use std::net::IpAddr;
use std::sync::OnceLock;

/// Whether `--insecure` was given.
static INSECURE: OnceLock<bool> = OnceLock::new();

/// Sets, for the rest of the process, whether plaintext connections to remote nodes are allowed.
pub(crate) fn accept_insecure(accepted: bool) {
    // Set once, before the first connection.
    INSECURE.get_or_init(|| accepted);
}

pub(super) fn is_insecure() -> bool {
    INSECURE.get() == Some(&true)
}

pub(super) fn may_skip_tls(endpoint: &str) -> bool {
    is_loopback(endpoint) || is_insecure()
}

/// True for `localhost` and literal loopback addresses. Does not resolve hostnames.
pub(super) fn is_loopback(endpoint: &str) -> bool {
    let host = endpoint.rsplit_once(':').map_or(endpoint, |(host, _)| host).trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}
