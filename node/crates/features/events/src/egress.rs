//! Egress rules for webhooks, which prevent server-side request forgery (SSRF).
//!
//! The URL is checked when the webhook is saved, and its addresses are checked again for each connection. The node
//! connects to exactly the addresses it checked, which defeats DNS rebinding. A proxy resolves the name a second time,
//! so with a proxy the check before each request cannot prevent rebinding.

use std::io;
use std::net::{IpAddr, SocketAddr};

use domain::network::address_bits;
use futures_util::future::join_all;
use http::Uri;
use state::rows::Egress;
use tls::Route;
use tls::egress::{ALWAYS_ALLOWED_PORTS, allows_all_networks, is_allowed, is_always_blocked};

const PROXY_DNS_HINT: &str = "the node checks a receiver's addresses before it uses the proxy. To leave that to the \
     proxy for https:// receivers, run `cluster-cli webhook allow --network ::/0`";

/// The reason why a webhook destination is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum EgressError {
    #[error("invalid webhook URL: expected https://host:port/path in ASCII, without user info or a fragment")]
    InvalidUrl,
    #[error("webhook URLs must use https://; to allow http://, run `cluster-cli webhook allow --http`")]
    PlainHttp,
    #[error("port {0} is not allowed for webhooks; to allow it, run `cluster-cli webhook allow --port {0}`")]
    PortNotAllowed(u16),
    #[error("{0} is not a public address; to allow it for webhooks, run `cluster-cli webhook allow --network {0}`")]
    PrivateAddress(IpAddr),
    #[error("webhooks never send to {0}: the address is link-local, multicast, reserved or a cloud metadata service")]
    BlockedAddress(IpAddr),
    #[error("webhooks never send to {0}: the address belongs to a node of this cluster")]
    ClusterNode(SocketAddr),
}

impl EgressError {
    /// The message for a reader without a role, if the usual one names `cluster-cli`.
    pub(crate) fn without_cli(&self) -> Option<String> {
        let cause = match self {
            Self::PlainHttp => "webhook URLs must use https://".to_owned(),
            Self::PortNotAllowed(port) => format!("port {port} is not allowed for webhooks"),
            Self::PrivateAddress(address) => format!("{address} is not a public address"),
            Self::InvalidUrl | Self::BlockedAddress(_) | Self::ClusterNode(_) => return None,
        };
        Some(format!("{cause}; ask an operator"))
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{0}; {hint}", hint = PROXY_DNS_HINT)]
pub(crate) struct ProxyLookupError(pub(crate) io::Error);

/// A URL whose syntax, scheme and port are allowed. [`Target::resolve`] checks its addresses.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(crate) uri: Uri,
    /// Scheme, host and port.
    pub(crate) origin: String,
    pub(crate) is_encrypted: bool,
    /// A host name, or an IP address without brackets.
    host: String,
    port: u16,
}

impl Target {
    pub(crate) fn parse(url: &str, egress: &Egress) -> Result<Target, EgressError> {
        let is_clean = url.bytes().all(|byte| byte.is_ascii_graphic() && !b"#\\".contains(&byte));
        let uri: Uri = url.parse().ok().filter(|_| is_clean).ok_or(EgressError::InvalidUrl)?;
        let (scheme, authority) = uri.scheme_str().zip(uri.authority()).ok_or(EgressError::InvalidUrl)?;
        let default_port = match scheme {
            "https" => 443,
            "http" if egress.plain => 80,
            "http" => return Err(EgressError::PlainHttp),
            _ => return Err(EgressError::InvalidUrl),
        };
        let port = match authority.as_str().strip_prefix(authority.host()) {
            Some("") => Some(default_port),
            rest => rest.and_then(|rest| rest.strip_prefix(':')?.parse().ok()),
        };
        let host = authority.host().trim_start_matches('[').trim_end_matches(']').to_owned();
        let port =
            port.filter(|_| is_host_name(&host) || host.parse::<IpAddr>().is_ok()).ok_or(EgressError::InvalidUrl)?;
        if port != default_port && !ALWAYS_ALLOWED_PORTS.contains(&port) && !egress.ports.contains(&port) {
            return Err(EgressError::PortNotAllowed(port));
        }
        Ok(Target { origin: format!("{scheme}://{authority}"), is_encrypted: scheme == "https", uri, host, port })
    }

    /// Resolves the host. If any address is forbidden, the error wraps an [`EgressError`]. `nodes` lists the
    /// `host:port` of every listener in the cluster.
    pub(crate) async fn resolve(&self, egress: &Egress, nodes: &[String], route: Route) -> io::Result<Vec<SocketAddr>> {
        let lookups = nodes.iter().map(|node| tls::resolver::lookup_authority(node));
        let nodes: Vec<_> = join_all(lookups).await.into_iter().flatten().flatten().collect();
        let check = |address: &SocketAddr| check_address(*address, egress, &nodes);
        // RFC 6761 §6.3: `localhost` is loopback, whatever a resolver says. One allowed address family is enough.
        if self.host.eq_ignore_ascii_case("localhost") {
            let loopback: [SocketAddr; 2] =
                [(std::net::Ipv4Addr::LOCALHOST, self.port).into(), (std::net::Ipv6Addr::LOCALHOST, self.port).into()];
            check(&loopback[0]).or_else(|refused| check(&loopback[1]).map_err(|_| io::Error::other(refused)))?;
            return Ok(loopback.into_iter().filter(|address| check(address).is_ok()).collect());
        }
        let addresses: Vec<_> = match tls::resolver::lookup(&self.host, self.port).await {
            Ok(addresses) => addresses,
            Err(error) if route == Route::Direct => return Err(error),
            // Leaving resolution to the proxy is safe here: no metadata service has a certificate for the name, and the
            // operator has allowed every private address.
            Err(_) if self.is_encrypted && allows_all_networks(&egress.networks) => Vec::new(),
            Err(error) => return Err(io::Error::new(error.kind(), ProxyLookupError(error))),
        };
        addresses.iter().try_for_each(check).map_err(io::Error::other)?;
        Ok(addresses)
    }
}

pub(crate) fn as_egress_error(error: &io::Error) -> Option<&EgressError> {
    error.get_ref()?.downcast_ref()
}

/// Requires the last label to start with a letter, because resolvers parse `2130706433`, `0x7f.1` and `0177.0.0.1` as
/// IP addresses.
fn is_host_name(host: &str) -> bool {
    let last = host.trim_end_matches('.').rsplit('.').next().unwrap_or_default();
    last.starts_with(|first: char| first.is_ascii_alphabetic())
        && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
}

fn check_address(destination: SocketAddr, egress: &Egress, nodes: &[SocketAddr]) -> Result<(), EgressError> {
    let (address, bits) = (destination.ip().to_canonical(), address_bits(destination.ip()));
    if is_always_blocked(address) {
        return Err(EgressError::BlockedAddress(address));
    }
    // Nodes and receivers on one machine share the loopback addresses, so only the port distinguishes them.
    let is_node = |node: &SocketAddr| {
        if address.is_loopback() { node.port() == destination.port() } else { address_bits(node.ip()) == bits }
    };
    if nodes.iter().any(is_node) {
        return Err(EgressError::ClusterNode(destination));
    }
    if is_allowed(address, &egress.networks) { Ok(()) } else { Err(EgressError::PrivateAddress(address)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOOPBACK: &[&str] = &["127.0.0.0/8", "::1"];

    fn allows(networks: &[&str], address: &str) -> bool {
        let networks = networks.iter().map(|text| text.parse().unwrap()).collect();
        let (destination, node) = (SocketAddr::new(address.parse().unwrap(), 443), "10.1.0.4:7000".parse().unwrap());
        check_address(destination, &Egress { networks, ..Egress::default() }, &[node]).is_ok()
    }

    #[test]
    fn allowlist_permits_private_but_not_blocked_addresses() {
        for public in ["192.0.2.7", "172.32.0.1", "2001:db8::1", "::ffff:192.0.2.7"] {
            assert!(allows(&[], public), "{public}");
        }
        for private in ["10.0.0.1", "172.31.255.255", "192.168.1.1", "100.64.0.1", "fd12::1", "::ffff:10.0.0.1"] {
            assert!(!allows(&["10.9.0.0/16"], private) && allows(&["::/0"], private), "{private}");
        }
        for loopback in ["127.0.0.1", "127.9.9.9", "::1", "::ffff:127.0.0.1"] {
            assert!(!allows(&["::/0", "0.0.0.0/0", "0.0.0.0/1"], loopback) && allows(LOOPBACK, loopback), "{loopback}");
        }
        let blocked = "0.0.0.0 :: 169.254.169.254 ::ffff:169.254.169.254 100.100.100.200 168.63.129.16 224.0.0.1 \
             255.255.255.255 fe80::1 ff02::1 fd00:ec2::254 ::127.0.0.1 64:ff9b::7f00:1 2002:7f00:1:: 10.1.0.4 \
             ::ffff:10.1.0.4";
        for address in blocked.split(' ') {
            assert!(!allows(&["::/0", address], address), "{address}");
        }
    }

    #[test]
    fn parse_checks_url_syntax_scheme_and_port() {
        let parse = |url| Target::parse(url, &Egress::default()).map(|target| target.origin);
        assert_eq!(parse("https://ci.example.com:8443/a?token=b").unwrap(), "https://ci.example.com:8443");
        assert_eq!(parse("https://[2001:db8::1]").unwrap(), "https://[2001:db8::1]");
        assert_eq!(parse("http://example.com"), Err(EgressError::PlainHttp));
        assert_eq!(parse("https://example.com:22"), Err(EgressError::PortNotAllowed(22)));
        for url in ["example.com", "https://a:443@a/", "https://example.com:99999", "https://0x7f.1", "https://"] {
            assert_eq!(parse(url), Err(EgressError::InvalidUrl), "{url}");
        }
    }

    /// Not tested end to end: without the guard, these hosts would be sent to the system's resolver.
    #[test]
    fn disguised_loopback_hosts_are_refused() {
        for host in ["127.0.0.1.", "%6cocalhost", "ⓛocalhost", "127。0。0。1", "[::1%25lo]"] {
            let parsed = Target::parse(&format!("https://{host}/"), &Egress::default());
            assert_eq!(parsed.err(), Some(EgressError::InvalidUrl), "{host}");
        }
    }

    #[tokio::test]
    async fn unresolvable_name_reaches_a_proxy_only_over_tls_and_with_all_networks_allowed() {
        for (scheme, network, is_allowed) in
            [("https", "::/0", true), ("http", "::/0", false), ("https", "10.0.0.0/8", false)]
        {
            let egress = Egress { networks: [network.parse().unwrap()].into(), plain: true, ..Egress::default() };
            // The standard library refuses a NUL byte before it calls the system's resolver.
            let target =
                Target { host: "no\0name".to_owned(), ..Target::parse(&format!("{scheme}://a"), &egress).unwrap() };
            assert_eq!(target.resolve(&egress, &[], Route::Proxy).await.is_ok(), is_allowed, "{scheme} {network}");
        }
    }
}
