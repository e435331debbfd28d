//! A round-robin HTTP load balancer. It picks a region for each request, not for each connection.
//!
//! Bodies are streamed in both directions. A response is forwarded as soon as its headers arrive, even while the
//! request body is still being sent. The balancer changes only hop-by-hop headers and never retries. Optional health
//! checks exclude regions that do not accept pushes.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONNECTION, EXPECT};
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri};
use http_body_util::{Either, Full};
use hyper::body::{Body, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tls::Protocol;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::client::{ByteStream, Client, HttpRequest};

/// Pause between two health checks of a region.
const HEALTH_INTERVAL: Duration = Duration::from_millis(200);
/// A region that takes longer to respond is unhealthy. Many load balancers have a similar default.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);

type ProxyResponse = Response<Either<Incoming, Full<Bytes>>>;

/// A running load balancer. Dropping it closes the listener and all connections.
#[derive(Debug)]
pub struct Balancer {
    address: SocketAddr,
    tasks: JoinSet<()>,
}

/// Called with the region, method, URI and status when the response headers of a request arrive.
pub type RequestObserver = Box<dyn Fn(&str, &Method, &Uri, StatusCode) + Send + Sync>;

/// TLS settings for both client connections and upstream connections.
pub struct TlsSettings {
    server: tls::TlsServer,
    client: tls::Client,
}

impl TlsSettings {
    /// Presents the regions' own certificate (PEM), and trusts only that certificate.
    pub fn from_pem(certificate: &str, key: &str) -> TlsSettings {
        let pair = tls::CertificatePair::parse(certificate, key).expect("a certificate and its key");
        TlsSettings {
            server: tls::TlsServer::new(&pair, &[Protocol::Http1]).expect("a server"),
            client: tls::Client::trusting(certificate.as_bytes(), Protocol::Http1).expect("a client"),
        }
    }
}

/// State shared by all connections.
struct Shared {
    tls_settings: Option<TlsSettings>,
    regions: Vec<String>,
    /// Indexed like `regions`.
    healthy: Vec<AtomicBool>,
    cursor: AtomicUsize,
    observer: Option<RequestObserver>,
    upstreams: Upstreams,
}

/// Owns the upstream connections. Each request opens a new one.
#[derive(Debug, Default)]
pub(crate) struct Upstreams(Mutex<JoinSet<()>>);

impl Balancer {
    /// Listens on a free loopback port. `regions` holds the `host:port` of each registry.
    pub async fn listen(regions: Vec<String>) -> Balancer {
        Balancer::start(0, regions, None, None).await.0
    }

    /// Like [`Balancer::listen`], but skips regions that do not accept pushes. Checks each region every 200 ms.
    pub async fn listen_with_health_checks(regions: Vec<String>) -> Balancer {
        let (mut balancer, shared) = Balancer::start(0, regions, None, None).await;
        for region in 0..shared.regions.len() {
            balancer.tasks.spawn(poll_health(shared.clone(), region));
        }
        balancer
    }

    /// Listens for TLS only on a loopback port (0 picks a free one), and reports every request to `observer`.
    pub async fn listen_on(
        port: u16,
        regions: Vec<String>,
        observer: RequestObserver,
        tls_settings: TlsSettings,
    ) -> Balancer {
        Balancer::start(port, regions, Some(observer), Some(tls_settings)).await.0
    }

    async fn start(
        port: u16,
        regions: Vec<String>,
        observer: Option<RequestObserver>,
        tls_settings: Option<TlsSettings>,
    ) -> (Balancer, Arc<Shared>) {
        assert!(!regions.is_empty(), "a load balancer needs at least one region");
        let listener = TcpListener::bind(("127.0.0.1", port)).await.expect("the loopback port is free");
        let address = listener.local_addr().expect("the listener is bound");
        let healthy = regions.iter().map(|_| AtomicBool::new(true)).collect();
        let shared = Arc::new(Shared {
            tls_settings,
            regions,
            healthy,
            cursor: AtomicUsize::new(0),
            observer,
            upstreams: Upstreams::default(),
        });
        let mut tasks = JoinSet::new();
        let task_state = shared.clone();
        tasks.spawn(async move {
            let mut clients = JoinSet::new();
            loop {
                let accepted = tokio::select! {
                    accepted = listener.accept() => accepted,
                    Some(_) = clients.join_next() => continue,
                };
                if let Ok((stream, _)) = accepted {
                    clients.spawn(serve(task_state.clone(), stream));
                }
            }
        });
        (Balancer { address, tasks }, shared)
    }

    /// The `host:port` that clients connect to.
    pub fn address(&self) -> String {
        self.address.to_string()
    }
}

/// Polls a region's readiness until the balancer is dropped.
async fn poll_health(shared: Arc<Shared>, region: usize) {
    let client = Client::new(shared.regions[region].clone());
    loop {
        let request = HttpRequest::new(Method::GET, "/readyz?for=push").with_timeout(HEALTH_TIMEOUT);
        let accepts_pushes = client.send(request).await.is_ok_and(|response| response.status.is_success());
        shared.healthy[region].store(accepts_pushes, Ordering::Relaxed);
        tokio::time::sleep(HEALTH_INTERVAL).await;
    }
}

async fn serve(shared: Arc<Shared>, stream: TcpStream) {
    stream.set_nodelay(true).ok();
    let stream: Box<dyn ByteStream> = match &shared.tls_settings {
        Some(TlsSettings { server, .. }) => {
            let Ok((stream, _)) = server.accept(stream).await else { return };
            Box::new(stream)
        }
        None => Box::new(stream),
    };
    let service = service_fn(move |request| {
        let shared = shared.clone();
        async move { Ok::<_, !>(shared.handle(request).await) }
    });
    // The client either caused a connection error or sees it itself.
    http1::Builder::new().serve_connection(TokioIo::new(stream), service).await.ok();
}

impl Shared {
    /// Picks the next healthy region, or simply the next region if none is healthy.
    fn pick_region(&self) -> &str {
        let cursor = self.cursor.fetch_add(1, Ordering::Relaxed);
        let count = self.regions.len();
        let mut candidates = (cursor..cursor + count).map(|cursor| cursor % count);
        let healthy = candidates.find(|region| self.healthy[*region].load(Ordering::Relaxed));
        &self.regions[healthy.unwrap_or(cursor % count)]
    }

    async fn handle(&self, request: Request<Incoming>) -> ProxyResponse {
        let region = self.pick_region();
        let (method, uri) = (request.method().clone(), request.uri().clone());
        let client = self.tls_settings.as_ref().map(|tls_settings| &tls_settings.client);
        let result =
            self.upstreams.forward_with_tls(region, client, request).await.map(|response| response.map(Either::Left));
        let mut response = result.unwrap_or_else(|reason| {
            let mut response = Response::new(Either::Right(Full::from(format!("{region}: {reason}"))));
            *response.status_mut() = StatusCode::BAD_GATEWAY;
            response
        });
        if let Some(observer) = &self.observer {
            observer(region, &method, &uri, response.status());
        }
        // The client may still be sending an unread body, so the connection cannot be reused.
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        response
    }
}

impl Upstreams {
    /// Forwards a request to `host:port` without its hop-by-hop headers.
    pub(crate) async fn forward<B>(&self, address: &str, request: Request<B>) -> Result<Response<Incoming>, String>
    where
        B: Body<Data: Send, Error: Into<Box<dyn std::error::Error + Send + Sync>>> + Send + Unpin + 'static,
    {
        self.forward_with_tls(address, None, request).await
    }

    /// Forwards a request, over TLS if `client` is given.
    async fn forward_with_tls<B>(
        &self,
        address: &str,
        client: Option<&tls::Client>,
        mut request: Request<B>,
    ) -> Result<Response<Incoming>, String>
    where
        B: Body + Send + Unpin + 'static,
        B::Data: Send,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let stream = TcpStream::connect(address).await.map_err(|error| error.to_string())?;
        stream.set_nodelay(true).map_err(|error| error.to_string())?;
        let stream: Box<dyn ByteStream> = match client.zip(address.rsplit_once(':')) {
            Some((client, (host, _))) => {
                Box::new(client.connect(host, stream).await.map_err(|error| error.to_string())?)
            }
            None => Box::new(stream),
        };
        let (mut sender, driver) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(|error| error.to_string())?;
        {
            let mut drivers = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            while drivers.try_join_next().is_some() {}
            drivers.spawn(async move {
                driver.await.ok();
            });
        }
        // These headers apply only to the client's connection.
        request.headers_mut().remove(CONNECTION);
        request.headers_mut().remove(EXPECT);
        sender.send_request(request).await.map_err(|error| error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use http::Method;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::client::{Client, HttpRequest};

    /// Starts a server that responds to every request with `name`.
    async fn start_named_server(name: &'static str) -> (String, JoinSet<()>) {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("loopback ports are free");
        let address = listener.local_addr().expect("the listener is bound").to_string();
        let mut tasks = JoinSet::new();
        tasks.spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut head = [0; 1024];
                let read = stream.read(&mut head).await.expect("a request arrives");
                assert!(head[..read].ends_with(b"\r\n\r\n"), "the headers must arrive in one read");
                let response = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{name}", name.len());
                stream.write_all(response.as_bytes()).await.expect("the balancer listens");
            }
        });
        (address, tasks)
    }

    #[tokio::test]
    async fn every_request_goes_to_the_next_region() {
        let regions = [start_named_server("a").await, start_named_server("b").await, start_named_server("c").await];
        let balancer = Balancer::listen(regions.iter().map(|(address, _)| address.clone()).collect()).await;
        let client = Client::new(balancer.address());
        let mut seen = String::new();
        for _ in 0..7 {
            seen += &client.send(HttpRequest::new(Method::GET, "/")).await.expect("the balancer responds").text();
        }
        assert_eq!(seen, "abcabca");
    }
}
