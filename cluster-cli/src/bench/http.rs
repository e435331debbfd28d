//! A client for one connection: HTTP/1.1, encrypted or not, kept alive, opened anew when the server closed it.

use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Fuse};
use http::{Request, Response, StatusCode, header};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Empty, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::Instant;

use super::login;
use super::target::Target;
use crate::failure::{Exit, Failure, explain};

/// A request's body.
pub(crate) type Body = BoxBody<Bytes, std::convert::Infallible>;

const CONNECT_DEADLINE: Duration = Duration::from_secs(5);
/// No answer for so long is a failure: larger than any bound a registry waits itself.
const ANSWER_DEADLINE: Duration = Duration::from_secs(120);
/// Most of an answer's text that is shown in an error.
const SHOWN_MAX: usize = 300;

/// Moves the bytes of a connection, for as long as it is polled.
type Driver = Fuse<BoxFuture<'static, hyper::Result<()>>>;

/// One connection to a registry.
pub(crate) struct Client {
    target: Target,
    sender: Option<SendRequest<Body>>,
    /// Polled by whoever waits for the connection: a task of its own would cost each request two wake-ups, on processors that the
    /// registry may share.
    driver: Driver,
    /// What requests show, and when it is to be renewed.
    login: Option<(String, Option<Instant>)>,
}

/// Waits for something that needs the connection.
async fn driven<T>(driver: &mut Driver, waiting: impl Future<Output = T>) -> T {
    let mut waiting = std::pin::pin!(waiting);
    std::future::poll_fn(|context| {
        // Its end shows in the request it breaks.
        let _ended = driver.poll_unpin(context);
        waiting.as_mut().poll(context)
    })
    .await
}

impl Client {
    pub(crate) fn new(target: Target) -> Self {
        Client { target, sender: None, driver: Fuse::terminated(), login: None }
    }

    /// Sends a request and returns the answer with its body unread.
    async fn send(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: Body,
    ) -> Result<Response<Incoming>, Failure> {
        let is_due = self.login.as_ref().is_none_or(|(_, until)| until.is_some_and(|until| until <= Instant::now()));
        if let Some(secret) = self.target.authorization.as_ref().filter(|_| is_due) {
            Box::pin(self.log_in(secret.clone())).await?;
        }
        self.exchange(method, path, headers, body).await
    }

    async fn log_in(&mut self, secret: String) -> Result<(), Failure> {
        self.login = None;
        let (asked, body) = self.exchange("GET", "/v2/", &[], empty()).await?.into_parts();
        self.whole(body).await?;
        self.login = Some((secret, None));
        let challenge = asked.headers.get(header::WWW_AUTHENTICATE).and_then(|value| value.to_str().ok());
        let path = login::token_path(challenge.unwrap_or_default(), &self.target.url(), &self.target.repository);
        let Some(path) = path else { return Ok(()) };
        let (given, body) = self.exchange("GET", &path, &[], empty()).await?.into_parts();
        let text = self.whole(body).await?;
        let (token, good_for) =
            login::read_token(&text).ok_or_else(|| self.refused("GET", &path, given.status, &text))?;
        self.login = Some((token, Some(Instant::now() + good_for)));
        Ok(())
    }

    async fn exchange(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: Body,
    ) -> Result<Response<Incoming>, Failure> {
        let mut request = Request::builder().method(method).uri(path).header(header::HOST, &self.target.authority);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        if let Some((value, _)) = &self.login {
            request = request.header(header::AUTHORIZATION, value);
        }
        let request = request.body(body).map_err(|error| unreachable_target(&self.target, &error.to_string()))?;
        let answer = self.connected().await?.send_request(request);
        let why = match tokio::time::timeout(ANSWER_DEADLINE, driven(&mut self.driver, answer)).await {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(error)) => format!("the connection broke: {error}"),
            Err(_) => format!("no answer within {} s", ANSWER_DEADLINE.as_secs()),
        };
        self.sender = None;
        Err(unreachable_target(&self.target, &why))
    }

    async fn whole(&mut self, body: Incoming) -> Result<Bytes, Failure> {
        Ok(driven(&mut self.driver, body.collect()).await.map_err(|error| self.broken(&error))?.to_bytes())
    }

    /// Sends a request and reads the answer, which must have this status; gives its headers.
    pub(crate) async fn expect(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: Body,
        status: StatusCode,
    ) -> Result<http::HeaderMap, Failure> {
        let (parts, body) = self.send(method, path, headers, body).await?.into_parts();
        let text = self.whole(body).await?;
        if parts.status != status {
            return Err(self.refused(method, path, parts.status, &text));
        }
        Ok(parts.headers)
    }

    /// Reads a body of a GET that must succeed; `seen` is given every piece.
    pub(crate) async fn get(
        &mut self,
        path: &str,
        headers: &[(&str, &str)],
        mut seen: impl FnMut(&Bytes),
    ) -> Result<u64, Failure> {
        let answer = self.send("GET", path, headers, empty()).await?;
        let (parts, mut body) = answer.into_parts();
        if parts.status != StatusCode::OK {
            let text = self.whole(body).await?;
            return Err(self.refused("GET", path, parts.status, &text));
        }
        let mut length = 0;
        while let Some(frame) = driven(&mut self.driver, body.frame()).await {
            let frame = frame.map_err(|error| self.broken(&error))?;
            if let Some(piece) = frame.data_ref() {
                length += piece.len() as u64;
                seen(piece);
            }
        }
        Ok(length)
    }

    async fn connected(&mut self) -> Result<&mut SendRequest<Body>, Failure> {
        let ready = match &mut self.sender {
            Some(sender) => driven(&mut self.driver, sender.ready()).await.is_ok(),
            None => false,
        };
        if !ready {
            self.sender = Some(Box::pin(self.connect()).await?);
        }
        self.sender.as_mut().ok_or_else(|| unreachable_target(&self.target, "the connection closed"))
    }

    async fn connect(&mut self) -> Result<SendRequest<Body>, Failure> {
        let authority = &self.target.authority;
        let stream = match tokio::time::timeout(CONNECT_DEADLINE, TcpStream::connect(authority)).await {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) => return Err(unreachable_target(&self.target, &explain(&error))),
            Err(_) => return Err(unreachable_target(&self.target, "no connection within 5 s")),
        };
        stream.set_nodelay(true).map_err(|error| unreachable_target(&self.target, &explain(&error)))?;
        let Some(tls) = self.target.tls.clone() else { return self.begin(stream).await };
        match tokio::time::timeout(CONNECT_DEADLINE, tls.connect(self.target.host(), stream)).await {
            Ok(Ok(stream)) => self.begin(stream).await,
            Ok(Err(error)) => Err(unreachable_target(&self.target, &format!("no encrypted connection: {error}"))),
            Err(_) => Err(unreachable_target(&self.target, "no encrypted connection within 5 s")),
        }
    }

    async fn begin(
        &mut self,
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    ) -> Result<SendRequest<Body>, Failure> {
        let (sender, connection) = handshake(TokioIo::new(stream))
            .await
            .map_err(|error| unreachable_target(&self.target, &error.to_string()))?;
        self.driver = connection.boxed().fuse();
        Ok(sender)
    }

    fn broken(&self, error: &hyper::Error) -> Failure {
        unreachable_target(&self.target, &format!("the answer broke off: {error}"))
    }

    fn refused(&self, method: &str, path: &str, status: StatusCode, text: &[u8]) -> Failure {
        let text = String::from_utf8_lossy(&text[..text.len().min(SHOWN_MAX)]).into_owned();
        let exit = if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
            Exit::NotNow
        } else {
            Exit::Failed
        };
        let what = format!("{} answered {status} to {method} {path}", self.target.url());
        Failure::new(exit, what, "look at the registry's log").with_details(vec![text.trim().to_owned()])
    }
}

fn unreachable_target(target: &Target, why: &str) -> Failure {
    let what = format!("{}: {why}", target.url());
    Failure::new(Exit::NotNow, what, "start the registry (`cluster-cli dev` for a local cluster) or name another")
}

pub(crate) fn empty() -> Body {
    Empty::new().boxed()
}

pub(crate) fn full(bytes: Bytes) -> Body {
    Full::new(bytes).boxed()
}

/// A body of several pieces, none of them copied.
pub(crate) fn pieces(pieces: Vec<Bytes>) -> Body {
    let frames = pieces.into_iter().map(|piece| Ok(Frame::data(piece)));
    StreamBody::new(futures_util::stream::iter(frames)).boxed()
}
