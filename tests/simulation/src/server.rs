//! Serves a host's peer gRPC API, so that no byte of a response depends on the real clock.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::StreamExt;
use http_body::{Body as _, Frame};
use http_body_util::BodyExt;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tonic::Status;
use tonic::body::Body;
use tonic::service::RoutesBuilder;
use tower::util::{MapRequestLayer, MapResponseLayer};

use crate::network::Stream;

pub(crate) async fn serve_peers(routes: RoutesBuilder, listener: mpsc::Receiver<std::io::Result<Stream>>) {
    let fixed_date = MapResponseLayer::new(|mut response: http::Response<_>| {
        let date = http::HeaderValue::from_static("Fri, 15 Jan 2027 08:00:00 GMT");
        response.headers_mut().insert(http::header::DATE, date);
        response
    });
    let drain_requests = MapRequestLayer::new(|request: http::Request<Body>| {
        request.map(|body| Body::new(DrainOnDrop { body, runtime: Handle::current() }))
    });
    let incoming =
        futures_util::stream::unfold(listener, async |mut listener| listener.recv().await.map(|next| (next, listener)));
    let mut server = tonic::transport::Server::builder().layer(fixed_date).layer(drain_requests);
    drop(server.add_routes(routes.routes()).serve_with_incoming(incoming.boxed()).await);
}

/// A request body that is read to its end even if the handler answers early. Otherwise h2 resets the stream, and its
/// answer to late frames depends on whether a second of real time has passed. A server cannot configure that second.
struct DrainOnDrop {
    body: Body,
    runtime: Handle,
}

impl http_body::Body for DrainOnDrop {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }
}

impl Drop for DrainOnDrop {
    fn drop(&mut self) {
        if !self.body.is_end_stream() {
            self.runtime.spawn(std::mem::take(&mut self.body).collect());
        }
    }
}
