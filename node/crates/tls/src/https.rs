//! One question to a foreign server, and its answer: what issuers of tokens publish, and logins.
//!
//! Each has a connection of its own, one deadline over everything, and a bound on what is read. A redirect is an answer like
//! others: it is never followed, so that nobody is asked but who was meant.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use domain::query::escape;
use http::header::{ACCEPT, CACHE_CONTROL, CONNECTION, CONTENT_TYPE, HOST, USER_AGENT};
use http::uri::Scheme;
use http::{HeaderMap, Method, Request, Uri};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;

use crate::client::{Client, ClientStream};
use crate::fault::{Fault, fault};

/// Where servers listen that name no port. Source: RFC 9110 §4.2.2.
const PORT: u16 = 443;

/// Asks foreign servers. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Https {
    client: Client,
    /// Addresses that are never dialled.
    is_avoided: fn(IpAddr) -> bool,
}

/// How much one exchange may take.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Longest body that is read. Unit: bytes.
    pub body_bytes_max: usize,
    /// Time for all of it, from the look-up of the name to the end of the body.
    pub within: Duration,
}

/// What a server answered, be it good or bad.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    /// The status of HTTP.
    pub status: u16,
    /// The whole body.
    pub body: Vec<u8>,
    /// For how long it may be kept, where `Cache-Control` gives a `max-age`. Unit: seconds.
    pub max_age_s: Option<u64>,
}

/// Why there is no answer. `server` is the host, with the port if the URL has one: paths and queries may hold secrets.
#[derive(Debug, thiserror::Error)]
pub enum HttpsError {
    /// A URL of another kind.
    #[error("only URLs like https://host:port/path are asked, without a user and without a fragment")]
    Url,
    /// A name without an address.
    #[error("the name of {server} was not found: {why}")]
    Name {
        /// Who was asked.
        server: String,
        /// The system's reason.
        why: io::Error,
    },
    /// A name with an address that is never dialled.
    #[error("{server} has an address that is never asked")]
    Avoided {
        /// Who was to be asked.
        server: String,
    },
    /// Nobody who listens there.
    #[error("{server} cannot be reached: {why}")]
    Unreachable {
        /// Who was asked.
        server: String,
        /// The system's reason.
        why: io::Error,
    },
    /// A certificate that nobody vouches for whom this end believes, that is over, or that is of another name.
    #[error("the certificate of {server} is not believed: {why}")]
    Stranger {
        /// Who was asked.
        server: String,
        /// In what it fails.
        why: io::Error,
    },
    /// A server that does not speak TLS, or none that is known here.
    #[error("no encrypted connection to {server} came about: {why}")]
    Handshake {
        /// Who was asked.
        server: String,
        /// In what it fails.
        why: io::Error,
    },
    /// A connection that ended too early, or an answer that is not HTTP.
    #[error("{server} did not answer properly: {why}")]
    Broken {
        /// Who was asked.
        server: String,
        /// In what it fails.
        why: String,
    },
    /// An answer that is longer than was allowed.
    #[error("the answer of {server} is longer than {body_bytes_max} bytes")]
    TooLarge {
        /// Who was asked.
        server: String,
        /// What was allowed.
        body_bytes_max: usize,
    },
    /// An answer that was not complete in time.
    #[error("{server} did not answer within {} ms", within.as_millis())]
    Late {
        /// Who was asked.
        server: String,
        /// What was allowed.
        within: Duration,
    },
}

impl Https {
    /// Believes whom `client` believes, which has to speak HTTP/1.1.
    pub fn new(client: Client) -> Https {
        Https { client, is_avoided: |_| false }
    }

    /// The same, and asks no server that has such an address. The very addresses that were judged are dialled.
    #[must_use]
    pub fn avoiding(self, is_avoided: fn(IpAddr) -> bool) -> Https {
        Https { is_avoided, ..self }
    }

    /// Fetches a document.
    pub async fn get(&self, url: &str, limits: Limits) -> Result<Reply, HttpsError> {
        self.ask(&Target::parse(url)?, Method::GET, String::new(), limits).await
    }

    /// Sends names and values as a web form does. It may have arrived when there is no answer.
    pub async fn post_form(&self, url: &str, form: &[(&str, &str)], limits: Limits) -> Result<Reply, HttpsError> {
        let pairs: Vec<String> =
            form.iter().map(|(name, value)| format!("{}={}", escape(name), escape(value))).collect();
        self.ask(&Target::parse(url)?, Method::POST, pairs.join("&"), limits).await
    }

    async fn ask(&self, target: &Target, method: Method, form: String, limits: Limits) -> Result<Reply, HttpsError> {
        let exchange = async {
            let stream = self.connect(target).await?;
            exchange(stream, target, target.request(method, form)?, limits.body_bytes_max).await
        };
        let late = |_| HttpsError::Late { server: target.server.clone(), within: limits.within };
        tokio::time::timeout(limits.within, exchange).await.map_err(late)?
    }

    async fn connect(&self, target: &Target) -> Result<ClientStream<TcpStream>, HttpsError> {
        let server = || target.server.clone();
        let found = addresses(&target.host, target.port).await;
        let found = found.map_err(|why| HttpsError::Name { server: server(), why })?;
        if found.iter().any(|address| (self.is_avoided)(address.ip())) {
            return Err(HttpsError::Avoided { server: server() });
        }
        let stream = TcpStream::connect(found.as_slice()).await;
        let stream = stream.map_err(|why| HttpsError::Unreachable { server: server(), why })?;
        self.client.connect(&target.host, stream).await.map_err(|why| match fault(&why) {
            Some(Fault::Stranger) => HttpsError::Stranger { server: server(), why },
            Some(Fault::Plain) | None => HttpsError::Handshake { server: server(), why },
        })
    }
}

/// Where a name leads.
async fn addresses(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    Ok(tokio::net::lookup_host((host, port)).await?.collect())
}

/// Whom a URL names, and what of it.
#[derive(Debug)]
struct Target {
    /// Host and port as the URL has them.
    server: String,
    /// A name, or an address without brackets.
    host: String,
    port: u16,
    /// Path and query.
    resource: String,
}

impl Target {
    fn parse(url: &str) -> Result<Target, HttpsError> {
        // The library drops fragments without a word.
        if !url.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#') {
            return Err(HttpsError::Url);
        }
        let uri: Uri = url.parse().map_err(|_| HttpsError::Url)?;
        let authority = uri.authority().filter(|_| uri.scheme() == Some(&Scheme::HTTPS)).ok_or(HttpsError::Url)?;
        // What is left is a port, or a user before the host.
        let port = match authority.as_str().strip_prefix(authority.host()) {
            Some("") => PORT,
            Some(_) => authority.port_u16().ok_or(HttpsError::Url)?,
            None => return Err(HttpsError::Url),
        };
        let host = authority.host().trim_start_matches('[').trim_end_matches(']').to_owned();
        if host.is_empty() || authority.as_str().contains('@') {
            return Err(HttpsError::Url);
        }
        let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        Ok(Target { server: authority.to_string(), host, port, resource: format!("{}{query}", uri.path()) })
    }

    fn request(&self, method: Method, form: String) -> Result<Request<String>, HttpsError> {
        let mut request = Request::builder()
            .uri(&self.resource)
            .header(HOST, &self.server)
            .header(USER_AGENT, "longshore")
            .header(ACCEPT, "application/json")
            .header(CONNECTION, "close");
        if method == Method::POST {
            request = request.header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        }
        request.method(method).body(form).map_err(|_| HttpsError::Url)
    }
}

async fn exchange(
    stream: ClientStream<TcpStream>,
    target: &Target,
    request: Request<String>,
    body_bytes_max: usize,
) -> Result<Reply, HttpsError> {
    let server = || target.server.clone();
    let broken = |why: hyper::Error| HttpsError::Broken { server: server(), why: why.to_string() };
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(broken)?;
    let answered = async {
        let (head, body) = sender.send_request(request).await.map_err(broken)?.into_parts();
        let body = Limited::new(body, body_bytes_max).collect().await.map_err(|error| {
            if error.is::<LengthLimitError>() {
                HttpsError::TooLarge { server: server(), body_bytes_max }
            } else {
                HttpsError::Broken { server: server(), why: error.to_string() }
            }
        })?;
        let body = body.to_bytes().into();
        Ok(Reply { status: head.status.as_u16(), body, max_age_s: max_age_s(&head.headers) })
    };
    // The connection moves only while somebody waits for it. When it ends, the answer knows how it ended.
    let moved = async {
        drop(connection.await);
        std::future::pending().await
    };
    tokio::select! {
        reply = answered => reply,
        reply = moved => reply,
    }
}

/// Source: RFC 9111 §5.2.2.1.
fn max_age_s(headers: &HeaderMap) -> Option<u64> {
    let lines = headers.get_all(CACHE_CONTROL).iter().filter_map(|line| line.to_str().ok());
    let mut directives =
        lines.flat_map(|line| line.split(',')).filter_map(|directive| directive.trim().split_once('='));
    let (_, seconds) = directives.find(|(name, _)| name.eq_ignore_ascii_case("max-age"))?;
    seconds.trim_matches('"').parse().ok()
}

#[cfg(test)]
#[path = "https_test.rs"]
mod tests;
