//! The address rules of one remote registry. They apply to the registry, its token realm, and every redirect and link.
//!
//! The node connects to exactly the addresses that it checked, which defeats DNS rebinding unless a proxy is used.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use domain::Network;
use tls::egress::{ALWAYS_ALLOWED_PORTS, allows_all_networks, is_allowed, is_always_blocked};
use tls::{Route, Url};

use crate::error::{Error, ErrorKind};

const URL_BYTES_MAX: usize = 16 * 1024;
const LOOPBACK: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];
const PROXY_DNS_HINT: &str = "the node checks addresses before it uses the proxy. To leave that to the proxy for \
     https:// URLs, add --allow-network ::/0";

/// What is allowed in addition to HTTPS on public addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Egress {
    pub networks: Vec<Network>,
    pub ports: Vec<u16>,
    /// Allows `http://`.
    pub plain: bool,
}

impl Egress {
    /// Checks all that is known without a name lookup. The error names every missing flag.
    pub(crate) fn check_url(&self, url: &Url) -> Result<(), Error> {
        let is_http = ["http", "https"].contains(&url.scheme());
        if !is_http || url.authority().contains('@') || url.as_str().len() > URL_BYTES_MAX {
            let message = "the registry named a URL that is not HTTP, contains a login or is longer than 16 KiB";
            return Err(Error::new(ErrorKind::Blocked, message));
        }
        let mut flags = Vec::from_iter((url.scheme() == "http" && !self.plain).then(|| "--allow-http".to_owned()));
        let port = url.port().filter(|port| !ALWAYS_ALLOWED_PORTS.contains(port) && !self.ports.contains(port));
        flags.extend(port.map(|port| format!("--allow-port {port}")));
        let addresses = self.fixed_addresses(url.host_str().unwrap_or_default()).unwrap_or_default();
        self.check_addresses(&url.origin().ascii_serialization(), &addresses, flags)
    }

    /// The addresses of an IP literal or of `localhost` (RFC 6761 §6.3), for which one allowed family is enough.
    fn fixed_addresses(&self, host: &str) -> Option<Vec<IpAddr>> {
        if host != "localhost" {
            return Some(vec![host.trim_matches(['[', ']']).parse().ok()?]);
        }
        let allowed = Vec::from_iter(LOOPBACK.into_iter().filter(|address| is_allowed(*address, &self.networks)));
        Some(if allowed.is_empty() { vec![LOOPBACK[0]] } else { allowed })
    }

    fn check_addresses(&self, server: &str, addresses: &[IpAddr], mut flags: Vec<String>) -> Result<(), Error> {
        let blocked = |reason: String| Error::new(ErrorKind::Blocked, format!("cannot connect to {server}: {reason}"));
        for address in addresses.iter().filter(|address| !is_allowed(**address, &self.networks)) {
            if is_always_blocked(*address) {
                return Err(blocked(format!(
                    "{address} is link-local, multicast, reserved or a cloud metadata service"
                )));
            }
            flags.push(format!("--allow-network {}", address.to_canonical()));
        }
        if flags.is_empty() {
            return Ok(());
        }
        let rule = "by default, only public addresses and HTTPS ports are allowed";
        Err(blocked(format!("{rule}; if you trust this server, add {}", flags.join(" "))))
    }

    /// Resolves `host`. If any address is forbidden, the error wraps an [`Error`].
    pub(crate) async fn resolve(&self, host: &str, route: Route, is_encrypted: bool) -> io::Result<Vec<SocketAddr>> {
        let addresses = match self.fixed_addresses(host) {
            Some(addresses) => addresses,
            None => match tls::resolver::lookup(host, 0).await {
                Ok(addresses) => addresses.iter().map(SocketAddr::ip).collect(),
                Err(error) if route == Route::Direct => return Err(error),
                // No metadata service has a certificate for the name, and the operator allowed every private address.
                Err(_) if is_encrypted && allows_all_networks(&self.networks) => Vec::new(),
                Err(error) => return Err(io::Error::new(error.kind(), format!("{error}; {PROXY_DNS_HINT}"))),
            },
        };
        self.check_addresses(host, &addresses, Vec::new()).map_err(io::Error::other)?;
        // The HTTP client replaces port 0 with the URL's port.
        Ok(addresses.into_iter().map(|address| SocketAddr::new(address, 0)).collect())
    }
}

/// These tests call only the decision, so nothing is resolved or dialled.
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_names_every_missing_flag() {
        let error = Egress::default().check_url(&"http://10.0.0.7:9000/a?signature=b".parse().unwrap()).unwrap_err();
        assert!(error.message.ends_with("add --allow-http --allow-port 9000 --allow-network 10.0.0.7"), "{error}");
        assert!(!error.message.contains("signature"));
    }

    #[test]
    fn allowing_all_networks_excludes_loopback_and_reserved_addresses() {
        let egress = Egress { networks: vec!["::/0".parse().unwrap()], ..Egress::default() };
        let allows = |host| egress.check_url(&format!("https://{host}/").parse().unwrap()).is_ok();
        assert!(allows("10.0.0.7") && allows("cdn.example.com:8443"));
        for host in ["LOCALHOST", "2130706433", "0x7f.1", "[::ffff:127.0.0.1]", "0.0.0.0", "[ff02::1]", "a@example.com"]
        {
            assert!(!allows(host), "{host}");
        }
    }

    #[test]
    fn one_private_address_disqualifies_a_host() {
        let addresses = [[192, 0, 2, 1].into(), [10, 0, 0, 1].into()];
        let check = |count| Egress::default().check_addresses("example.com", &addresses[..count], Vec::new());
        assert!(check(1).is_ok() && check(2).is_err());
    }
}
