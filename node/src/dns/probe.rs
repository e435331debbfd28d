//! Probes a member's registry as a client would: at each advertised address, and through any proxy in front of it.
//!
//! Only a new connection shows that a port is still open. But a NAT gateway may have just 64 ports for a destination,
//! and hold each for two minutes after its connection. So every second probe reuses a connection.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures_util::future::join_all;
use http::header::{CONNECTION, HOST};
use http::uri::Authority;
use http::{Request, StatusCode, Uri, Version};
use http_body_util::{BodyExt as _, Limited};
use parking_lot::Mutex;
use runtime::clock::{self, Instant};
use tls::{Client, Protocol, WebClient, WebError};

/// The average time between new connections to one address. Just under two rounds of health checks.
const CONNECT_INTERVAL: Duration = Duration::from_millis(2900);
/// Further connections that may open together, so that each failure that excludes a member is a real attempt.
const CONNECT_BURST: u32 = 3;
/// Members that share an address also share a result that is this fresh.
const RESULT_AGE_MAX: Duration = Duration::from_millis(100);
/// An address is forgotten after this long without a probe.
const IDLE_MAX: Duration = Duration::from_mins(1);
const BODY_BYTES_MAX: usize = 64 * 1024;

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

/// Sends one request. Returns whether the registry is healthy, and whether the connection stays open.
async fn request(web: &WebClient<String>, uri: &Uri, address: SocketAddr) -> io::Result<(bool, bool)> {
    // An IP literal is dialled as written, so it is replaced with the address to probe.
    let is_literal = uri.host().is_some_and(|host| host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok());
    let host = uri.authority().map_or("", Authority::as_str);
    let url = if is_literal { uri.to_string().replacen(host, &address.to_string(), 1) } else { uri.to_string() };
    let request = Request::get(url).header(HOST, host).body(String::new()).map_err(io::Error::other)?;
    let kind = |error: WebError| error.cause().downcast_ref().map_or(ErrorKind::Other, io::Error::kind);
    let (head, body) = web.send(request).await.map_err(kind)?.into_parts();
    let is_closing = head.headers.get(CONNECTION).is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(b"close"));
    let is_complete = Limited::new(body, BODY_BYTES_MAX).collect().await.is_ok();
    Ok((head.status == StatusCode::OK, is_complete && !is_closing && head.version == Version::HTTP_11))
}

#[derive(Default)]
struct Destination {
    /// Holds an open connection.
    web: Option<WebClient<String>>,
    /// When the next new connection is due.
    connect_at: Option<Instant>,
    /// Each path, with its latest result and the time of that.
    results: Vec<(String, (Option<bool>, Instant))>,
}

impl Destination {
    /// Whether to open a new connection, which then counts against the later ones.
    fn try_connect(&mut self, now: Instant) -> bool {
        let due = self.connect_at.map_or(now, |at| at.max(now));
        let should_connect = due <= now + CONNECT_INTERVAL * if self.web.is_some() { 0 } else { CONNECT_BURST };
        self.connect_at = Some(if should_connect { due + CONNECT_INTERVAL } else { due });
        should_connect
    }

    /// Whether the registry is healthy, or `None` if this machine has no route to it. Repeats the latest result while
    /// there is no connection and none is due.
    async fn probe(&mut self, uri: &Uri, address: SocketAddr, time_limit: Duration) -> Option<bool> {
        let latest = self.results.iter().find(|(path, _)| path == uri.path()).map(|(_, latest)| *latest);
        if let Some((result, _)) = latest.filter(|(_, at)| at.elapsed() < RESULT_AGE_MAX) {
            return result;
        }
        if self.try_connect(clock::now()) {
            self.web = Some(WebClient::pinned(CLIENT.clone(), address));
        }
        let Some(web) = self.web.take() else { return latest.or(self.results.first().map(|(_, other)| *other))?.0 };
        let result = match tls::resolver::timeout(time_limit, request(&web, uri, address)).await.flatten() {
            Ok((is_healthy, stays_open)) => {
                self.web = stays_open.then_some(web);
                Some(is_healthy)
            }
            Err(error) => {
                self.results.clear();
                (!matches!(error.kind(), ErrorKind::NetworkUnreachable | ErrorKind::AddrNotAvailable)).then_some(false)
            }
        };
        self.results.retain(|(path, _)| path != uri.path());
        self.results.push((uri.path().to_owned(), (result, clock::now())));
        result
    }
}

type SharedDestination = Arc<tokio::sync::Mutex<Destination>>;

/// The addresses that were probed lately, each with the time of that.
#[derive(Default)]
pub(super) struct Probes(Mutex<Vec<(SocketAddr, SharedDestination, Instant)>>);

impl Probes {
    fn destination(&self, address: SocketAddr) -> SharedDestination {
        let mut all = self.0.lock();
        all.retain(|(_, _, used_at)| used_at.elapsed() < IDLE_MAX);
        let known = all.iter().position(|(known, ..)| *known == address);
        let destination = known.map(|index| all.swap_remove(index).1).unwrap_or_default();
        all.push((address, Arc::clone(&destination), clock::now()));
        destination
    }

    /// True if at least one address is routable from here and all routable addresses respond. A node without IPv6 thus
    /// ignores IPv6 addresses.
    pub(super) async fn is_reachable(
        &self,
        url: &str,
        name: Option<&str>,
        path: &str,
        addresses: &[IpAddr],
        time_limit: Duration,
    ) -> bool {
        let Some((uri, port)) = &probe_target(url, name, path).filter(|_| !addresses.is_empty()) else { return true };
        let probe =
            |address| async move { self.destination(address).lock().await.probe(uri, address, time_limit).await };
        let all = join_all(addresses.iter().map(|address| probe(SocketAddr::new(*address, *port)))).await;
        all.contains(&Some(true)) && !all.contains(&Some(false))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;
    use crate::dns::HEALTH_CHECK_INTERVAL;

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
            let probes = Probes::default();
            let (is_healthy, ()) =
                tokio::join!(probes.is_reachable(&url, None, "/healthz", addresses, Duration::from_mins(1)), serve);
            assert_eq!(is_healthy, expected, "{response:?} at {addresses:?}");
        }
    }

    /// The rounds of two minutes in which a new connection opens.
    fn connecting_rounds(stays_open: impl Fn(u32) -> bool) -> Vec<u32> {
        let mut destination = Destination::default();
        let start = clock::now();
        let connects = |round: &u32| {
            let connects = destination.try_connect(start + HEALTH_CHECK_INTERVAL * *round);
            let is_open = (connects || destination.web.is_some()) && stays_open(*round);
            destination.web = is_open.then(|| WebClient::direct(None));
            connects
        };
        (0..80).filter(connects).collect()
    }

    #[test]
    fn probes_fit_into_the_ports_of_a_nat_gateway() {
        let patterns: [fn(u32) -> bool; 3] = [|_| true, |_| false, |round| round % 4 == 0];
        for stays_open in patterns {
            assert!(connecting_rounds(stays_open).len() <= 45);
        }
    }

    #[test]
    fn closed_port_is_tried_within_two_rounds_and_then_in_each() {
        assert_eq!(connecting_rounds(|round| round < 6)[..7], [0, 2, 4, 6, 7, 8, 9]);
    }

    #[tokio::test]
    async fn probe_reuses_its_connection_and_notices_its_end() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let uri: Uri = format!("http://{address}/healthz").parse().unwrap();
        let serve = async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            drop(listener);
            for _ in 0..2 {
                assert!(stream.read(&mut [0; 1024]).await.unwrap() > 0);
                stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok").await.unwrap();
            }
        };
        let probe = async {
            let mut destination = Destination::default();
            for expected in [true, true, false] {
                assert_eq!(destination.probe(&uri, address, Duration::from_mins(1)).await, Some(expected));
                destination.connect_at = Some(clock::now() + Duration::from_hours(1));
                destination.results.clear();
                tokio::time::sleep(RESULT_AGE_MAX).await;
            }
        };
        tokio::join!(serve, probe);
    }
}
