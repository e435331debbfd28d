//! The listeners. They have their own runtime, so that they respond while a test blocks its thread.

use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, TryStreamExt as _};
use http::{Request, Response};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tls::TlsServer;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

use super::backend::Backend;
use super::fault;
use super::message::{Received, Server};
use super::proxy::Proxy;
use crate::client::ByteStream;

/// Makes redirects lead to another host. The test certificate does not cover it.
const STORAGE_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));

type Body = StreamBody<BoxStream<'static, io::Result<Frame<Bytes>>>>;

pub(super) struct Servers(Option<Runtime>);

impl Servers {
    pub(super) fn start(address: IpAddr, backend: Backend, tls: Option<Arc<TlsServer>>) -> (Servers, Arc<Proxy>) {
        let listeners = [Server::Registry, Server::Realm, Server::Storage, Server::Direct].map(|server| {
            let is_other_host = server == Server::Storage && address.is_loopback() && tls.is_none();
            let address = if is_other_host { STORAGE_ADDRESS } else { address };
            (server, std::net::TcpListener::bind((address, 0)).expect("a free port"))
        });
        let scheme = if tls.is_some() { "https" } else { "http" };
        let addresses = listeners.each_ref().map(|(_, listener)| listener.local_addr().expect("a bound socket"));
        let proxy = Arc::new(Proxy::new(backend, addresses.map(|address| format!("{scheme}://{address}"))));
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
        for (server, listener) in listeners {
            runtime.spawn(Listener { server, proxy: proxy.clone(), tls: tls.clone() }.accept(listener));
        }
        (Servers(Some(runtime)), proxy)
    }

    /// Runs a future on the listeners' runtime, which owns the connections to the backend.
    pub(super) async fn run<T: Send + 'static>(&self, future: impl Future<Output = T> + Send + 'static) -> T {
        self.0.as_ref().expect("the runtime exists until drop").spawn(future).await.expect("the task completes")
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        // A runtime cannot be dropped inside another. Waiting ensures that distribution ends before the test does.
        let runtime = self.0.take();
        std::thread::spawn(move || drop(runtime)).join().ok();
    }
}

#[derive(Clone)]
struct Listener {
    server: Server,
    proxy: Arc<Proxy>,
    tls: Option<Arc<TlsServer>>,
}

impl Listener {
    async fn accept(self, listener: std::net::TcpListener) {
        let listener = listener.set_nonblocking(true).and_then(|()| TcpListener::from_std(listener));
        let (listener, mut connections) = (listener.expect("a bound socket"), JoinSet::new());
        loop {
            let Ok((stream, _)) = listener.accept().await else { continue };
            connections.spawn(self.clone().serve_until_outage(stream));
            while connections.try_join_next().is_some() {}
        }
    }

    async fn serve_until_outage(self, stream: TcpStream) {
        let mut is_down = self.proxy.is_down.subscribe();
        tokio::select! {
            biased;
            _ = is_down.wait_for(|is_down| *is_down), if self.server != Server::Direct => {}
            _ = self.serve(stream) => {}
        }
    }

    async fn serve(&self, stream: TcpStream) -> Option<()> {
        stream.set_nodelay(true).ok()?;
        let stream: Box<dyn ByteStream> = match &self.tls {
            Some(tls) => Box::new(tls.accept(stream).await.ok()?.0),
            None => Box::new(stream),
        };
        let service = service_fn(|request| self.respond(request));
        http1::Builder::new().serve_connection(TokioIo::new(stream), service).await.ok()
    }

    async fn respond(&self, request: Request<Incoming>) -> io::Result<Response<Body>> {
        let (head, body) = request.into_parts();
        let body = body.collect().await.map_err(io::Error::other)?.to_bytes();
        let target = head.uri.path_and_query().map_or("/", |target| target.as_str());
        let request = Received::new(self.server, head.method, target, head.headers);
        let (reply, fault) = self.proxy.handle(request, body).await?;
        let chunks = match fault {
            Some(fault) => fault.stream(reply.body),
            None => fault::whole(reply.body),
        };
        let mut response = Response::new(StreamBody::new(chunks.map_ok(Frame::data).boxed()));
        (*response.status_mut(), *response.headers_mut()) = (reply.status, reply.headers);
        Ok(response)
    }
}
