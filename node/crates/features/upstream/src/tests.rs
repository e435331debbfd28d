//! Runs the client against scripted servers on loopback, which can also send malformed HTTP.

mod downloads;
mod feed;
mod listings;
mod logins;
mod optional;
mod parsers;
mod pushes;
mod rate_limits;
mod uploads;

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use domain::query::Query;
use domain::{Algorithm, Digest, Reference, RepositoryName};
use parking_lot::Mutex;

use crate::{Client, Egress, Endpoint, Error, ErrorKind, NodeSettings, Secrets};

const PASSWORD: &str = "s3cret";
const BASIC: &str = "Basic Y2k6czNjcmV0";

#[derive(Clone, Debug)]
struct Received {
    /// The number of earlier requests.
    index: usize,
    head: String,
    body: Vec<u8>,
}

impl Received {
    fn is(&self, start: &str) -> bool {
        self.head.starts_with(start)
    }

    fn header(&self, name: &str) -> &str {
        self.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": ")).unwrap_or_default()
    }

    /// All values, separated by spaces.
    fn parameter(&self, name: &str) -> String {
        let (_, query) = self.head.split(' ').nth(1).unwrap().split_once('?').unwrap_or_default();
        Vec::from_iter(Query::parse(query).all(name)).join(" ")
    }
}

/// The pieces of a response. The connection closes after the last.
type Reply = Box<dyn Iterator<Item = Vec<u8>>>;

/// `headers` are separated by `|`. No length is added.
fn raw(status: u16, headers: &str, body: impl AsRef<[u8]>) -> Reply {
    let headers: String = headers.split_terminator('|').flat_map(|line| [line, "\r\n"]).collect();
    let head = format!("HTTP/1.1 {status} X\r\nconnection: close\r\n{headers}\r\n");
    Box::new([[head.as_bytes(), body.as_ref()].concat()].into_iter())
}

fn reply(status: u16, headers: &str, body: impl AsRef<[u8]>) -> Reply {
    raw(status, &format!("content-length: {}|{headers}", body.as_ref().len()), body)
}

/// A body that outlasts every limit under test.
fn endless(piece_bytes: usize, pause: Duration) -> Reply {
    let pieces = std::iter::repeat_n(vec![b' '; piece_bytes], 1000).inspect(move |_| std::thread::sleep(pause));
    Box::new(raw(200, "", "").chain(pieces))
}

struct Server {
    address: SocketAddr,
    log: Arc<Mutex<Vec<Received>>>,
}

impl Server {
    /// Serves one request at a time, until the test process ends.
    fn start(mut script: impl FnMut(&Received) -> Reply + Send + 'static) -> Server {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = Server { address: listener.local_addr().unwrap(), log: Arc::default() };
        let log = server.log.clone();
        let mut serve = move |mut stream: TcpStream| -> io::Result<()> {
            let mut reader = BufReader::new(&stream);
            let mut request = Received { index: log.lock().len(), head: String::new(), body: Vec::new() };
            while reader.read_line(&mut request.head)? > 2 {}
            reader.take(request.header("content-length").parse().unwrap_or(0)).read_to_end(&mut request.body)?;
            log.lock().push(request.clone());
            script(&request).try_for_each(|piece| stream.write_all(&piece))
        };
        std::thread::spawn(move || listener.incoming().flatten().for_each(|stream| drop(serve(stream))));
        server
    }

    fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    fn requests(&self) -> Vec<Received> {
        self.log.lock().clone()
    }

    /// Allows this server and `others`.
    fn endpoint(&self, others: &[&Server]) -> Endpoint {
        let ports = others.iter().map(|other| other.address.port()).collect();
        let egress = Egress { networks: vec!["127.0.0.1".parse().unwrap()], ports, plain: true };
        Endpoint { url: self.url(), username: "ci".to_owned(), egress, ..Endpoint::default() }
    }

    fn client(&self) -> Client {
        self.client_with_timeout(Duration::from_secs(10))
    }

    fn client_with_timeout(&self, timeout: Duration) -> Client {
        Client::new(&self.endpoint(&[]), Secrets::default(), &NodeSettings { timeout, ..Default::default() }).unwrap()
    }
}

fn logged_in(endpoint: &Endpoint) -> Client {
    Client::new(endpoint, Secrets { password: PASSWORD.to_owned(), ..Secrets::default() }, &Default::default()).unwrap()
}

fn app() -> RepositoryName {
    RepositoryName::parse("app").unwrap()
}

fn latest() -> Reference {
    Reference::parse("latest").unwrap()
}

fn digest(bytes: &[u8]) -> Digest {
    domain::manifest::digest_of(Algorithm::Sha256, bytes)
}

async fn pull(client: &Client) -> Result<crate::Manifest, Error> {
    client.get_manifest(&app(), &latest()).await
}

#[track_caller]
fn assert_fails<T>(result: Result<T, Error>, kind: ErrorKind, text: &str) {
    let error = result.err().expect("the call fails");
    assert!(error.kind == kind && error.message.contains(text), "{error:?}");
}
