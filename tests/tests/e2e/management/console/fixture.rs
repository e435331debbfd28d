//! A cluster of one region, and a client that keeps a session cookie.

use std::process::Stdio;

use http::Method;
use tests::binaries;
use tests::client::{Client, HttpRequest, HttpResponse, StreamingResponse};
use tests::cluster::{Cluster, HttpTransport, Options, WAIT_TIMEOUT};
use tests::console::{encode, form};
use tests::image::{Image, Manifest};
use tests::operator::Operator;
use tokio::io::AsyncWriteExt as _;

const PASSWORD: &str = "a password for tests only";

pub(super) struct Site {
    pub(super) cluster: Cluster,
}

impl Site {
    /// A registry that does not require login.
    pub(super) async fn open() -> Site {
        Site { cluster: Cluster::start(1, Options::default()).await }
    }

    pub(super) async fn with_login(transport: HttpTransport) -> Site {
        Site { cluster: Cluster::start(1, Options { login: true, transport, ..Options::default() }).await }
    }

    pub(super) async fn cli(&self, command: &str) -> String {
        Operator(self.cluster.regions[0].endpoint()).run(command).await
    }

    pub(super) async fn push(&self, repository: &str, tag: &str, seed: u64) -> Manifest {
        let image = Image::new(seed, &[1000]);
        self.cluster.at(0).push_image(repository, tag, &image).await.expect("the push succeeds");
        image.manifest
    }

    pub(super) async fn tags(&self, repository: &str) -> Vec<String> {
        self.cluster.at(0).tags(repository).await.expect("the repository exists")
    }

    pub(super) fn anonymous(&self) -> Visitor {
        let region = &self.cluster.regions[0];
        let login = format!("{}@", region.login.as_deref().unwrap_or_default());
        Visitor { client: Client::new(region.registry().replace(&login, "")), set_cookie: String::new() }
    }

    /// Creates a user and logs in.
    pub(super) async fn user(&self, name: &str) -> Visitor {
        let mut cli = tokio::process::Command::from(binaries::cli());
        cli.args(["user", "create", name, "--password-stdin", "--endpoint", &self.cluster.regions[0].endpoint()]);
        let mut cli =
            cli.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().expect("cluster-cli starts");
        cli.stdin.take().expect("stdin is piped").write_all(PASSWORD.as_bytes()).await.expect("it reads the password");
        let output = cli.wait_with_output().await.expect("cluster-cli ends");
        assert!(output.status.success(), "{output:?}");
        self.log_in(name).await
    }

    pub(super) async fn log_in(&self, name: &str) -> Visitor {
        let response =
            self.anonymous().send(form("/console/login", &[("username", name), ("password", PASSWORD)])).await;
        assert_eq!(response.status, 303, "{}", response.text());
        Visitor { set_cookie: response.header("set-cookie").to_owned(), ..self.anonymous() }
    }
}

pub(super) struct Visitor {
    client: Client,
    pub(super) set_cookie: String,
}

impl Visitor {
    pub(super) async fn open(&self, request: HttpRequest) -> StreamingResponse {
        let cookie = self.set_cookie.split(';').next().unwrap_or_default();
        self.client.open(request.header("cookie", cookie)).await.expect("the node answers")
    }

    pub(super) async fn status(&self, request: HttpRequest) -> u16 {
        self.open(request).await.status.as_u16()
    }

    pub(super) async fn send(&self, request: HttpRequest) -> HttpResponse {
        self.open(request).await.read_all().await.expect("the answer is complete")
    }

    pub(super) async fn get(&self, url: &str) -> HttpResponse {
        self.send(HttpRequest::new(Method::GET, url)).await
    }

    pub(super) async fn watch(&self, url: &str) -> LiveView {
        let response = self.open(HttpRequest::new(Method::GET, format!("/console/live?page={}", encode(url)))).await;
        assert_eq!(response.status, 200);
        LiveView { response, pending: Vec::new(), deadline: tokio::time::sleep(WAIT_TIMEOUT).deadline() }
    }
}

pub(super) struct LiveView {
    response: StreamingResponse,
    pending: Vec<u8>,
    deadline: tokio::time::Instant,
}

impl LiveView {
    /// The next event or heartbeat, or `None` once the node has ended the stream.
    pub(super) async fn next(&mut self) -> Option<String> {
        loop {
            if let Some(end) = self.pending.windows(2).position(|pair| pair == b"\n\n") {
                return Some(String::from_utf8(self.pending.drain(..end + 2).collect()).expect("events are UTF-8"));
            }
            let chunk =
                tokio::time::timeout_at(self.deadline, self.response.next()).await.expect("the event arrives")?;
            self.pending.extend(chunk.expect("the stream ends cleanly"));
        }
    }

    /// Everything up to and including the first event that contains `text`.
    pub(super) async fn until(&mut self, text: &str) -> String {
        let mut events = String::new();
        while !events.contains(text) {
            events += &self.next().await.unwrap_or_else(|| panic!("the stream ended without {text}: {events}"));
        }
        events
    }

    pub(super) async fn next_update(&mut self) -> String {
        self.until("event: update").await
    }
}
