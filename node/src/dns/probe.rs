//! Probes a member's registry as a client would: at each advertised address, on a new connection, and through any proxy
//! in front of it.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::sync::LazyLock;
use std::time::Duration;

use futures_util::future::join_all;
use http::header::{CONNECTION, HOST};
use http::{Request, StatusCode, Uri};
use tls::{Client, Protocol, WebClient};

/// Skips certificate verification. A node may not have the CA that clients trust, and each member reports its own
/// certificate's validity.
static CLIENT: LazyLock<Option<Client>> = LazyLock::new(|| Client::insecure(Protocol::Http1).ok());

/// The URL and port to probe for a member's public URL. The host is the registry's DNS `name`, if set, because clients
/// use that.
fn probe_target(url: &str, name: Option<&str>, path: &str) -> Option<(Uri, u16)> {
    let url: Uri = url.parse().ok()?;
    let (scheme, host) = (url.scheme_str()?, name.or(url.host())?);
    let port = url.port().map(|port| format!(":{port}")).unwrap_or_default();
    let default_port = if scheme == "http" { 80 } else { 443 };
    Some((format!("{scheme}://{host}{port}{path}").parse().ok()?, url.port_u16().unwrap_or(default_port)))
}

/// The port of a public URL.
pub(crate) fn port(url: &str) -> Option<u16> {
    Some(probe_target(url, None, "/")?.1)
}

/// Whether the registry is healthy at `address`. `None` if this machine has no route to it.
async fn probe_address(uri: &Uri, address: SocketAddr, time_limit: Duration) -> Option<bool> {
    let web = WebClient::pinned(CLIENT.clone(), address);
    // An IP literal is dialled as written, so it is replaced with the address to probe.
    let is_literal = uri.host()?.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    let url = if is_literal {
        format!("{}://{address}{}", uri.scheme_str()?, uri.path_and_query()?)
    } else {
        uri.to_string()
    };
    let request = Request::get(url).header(HOST, uri.authority()?.as_str()).header(CONNECTION, "close");
    let request = request.body(String::new()).ok()?;
    match tokio::time::timeout(time_limit, web.send(request)).await {
        Ok(Ok(response)) => Some(response.status() == StatusCode::OK),
        Ok(Err(error)) => match error.cause().downcast_ref().map(io::Error::kind) {
            Some(ErrorKind::NetworkUnreachable | ErrorKind::AddrNotAvailable) => None,
            _ => Some(false),
        },
        Err(_) => Some(false),
    }
}

/// True if at least one address is routable from here and all routable addresses respond. A node without IPv6 thus
/// ignores IPv6 addresses.
pub(super) async fn is_reachable(
    url: &str,
    name: Option<&str>,
    path: &str,
    addresses: &[IpAddr],
    time_limit: Duration,
) -> bool {
    let Some((uri, port)) = probe_target(url, name, path).filter(|_| !addresses.is_empty()) else { return true };
    let all = join_all(addresses.iter().map(|address| probe_address(&uri, (*address, port).into(), time_limit))).await;
    all.contains(&Some(true)) && !all.contains(&Some(false))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn probe_target_uses_default_port() {
        for (url, name, expected, port) in [
            ("https://paris.example.com", Some("example.com"), "https://example.com/healthz", 443),
            ("http://paris.example.com", None, "http://paris.example.com/healthz", 80),
            ("https://[2001:db8::1]", None, "https://[2001:db8::1]/healthz", 443),
            ("http://[2001:db8::1]:5000", Some("example.com"), "http://example.com:5000/healthz", 5000),
        ] {
            assert_eq!(probe_target(url, name, "/healthz"), Some((expected.parse().unwrap(), port)), "{url}");
        }
        assert_eq!(probe_target("registry.example.com", None, "/healthz"), None);
    }

    #[tokio::test]
    async fn probe_requires_200_from_every_address() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let [open, closed] = [1, 2].map(|last| IpAddr::from([127, 0, 0, last]));
        for (response, addresses, expected) in [
            ("HTTP/1.1 200 OK\r\n\r\n", &[open][..], true),
            ("HTTP/1.1 200 OK\r\n\r\n", &[open, closed], false),
            ("HTTP/1.1 502 Bad Gateway\r\n\r\n", &[open], false),
            ("", &[open], false),
        ] {
            let serve = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                assert!(stream.read(&mut [0; 1024]).await.unwrap() > 0);
                stream.write_all(response.as_bytes()).await.unwrap();
            };
            let (is_healthy, ()) =
                tokio::join!(is_reachable(&url, None, "/healthz", addresses, Duration::from_mins(1)), serve);
            assert_eq!(is_healthy, expected, "{response:?} at {addresses:?}");
        }
    }
}
