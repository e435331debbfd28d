//! Bodies and calls on a link whose segments the test delivers.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use domain::NodeId;
use http_body::{Body as _, Frame};
use proto::link::Segment;
use runtime::{Tasks, clock};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::transport::Channel;

use crate::activity::{Activity, Priority};
use crate::body::{ReceivedBody, SentBody};
use crate::link::{DataConnection, Link};
use crate::{CallingNode, ChannelKind, Links, Network, UploadWindow};

/// Has no channels, and authenticates every caller as node 2.
struct Offline;

impl Network for Offline {
    fn own_node(&self) -> NodeId {
        NodeId(1)
    }

    fn peers(&self) -> Vec<NodeId> {
        Vec::new()
    }

    fn channel(&self, _: NodeId, _: ChannelKind) -> Option<Channel> {
        None
    }

    fn latest_round_trip(&self, _: NodeId) -> Option<Duration> {
        None
    }

    fn caller(&self, _: &http::Extensions) -> Option<NodeId> {
        Some(NodeId(2))
    }
}

fn link() -> Arc<Link> {
    Arc::new(Link::new(NodeId(2), Links::start(Box::new(Offline), &Tasks::new()).shared))
}

fn activity(priority: Priority) -> Arc<Activity> {
    Arc::new(Activity::new(priority, clock::now()))
}

fn connect(link: &Link) -> mpsc::Receiver<Segment> {
    let (segments, sent) = mpsc::channel(16);
    let mut state = link.state.lock();
    state.outbox.controller.round_trip = Duration::from_millis(100);
    state.outbox.add_connection(1);
    state.connections.insert(1, DataConnection { segments, _close: CancellationToken::new().drop_guard() });
    sent
}

/// Yields its pieces, and then fails.
struct Failing(Vec<&'static str>);

impl http_body::Body for Failing {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let next = (!self.0.is_empty()).then(|| Frame::data(self.0.remove(0).into()));
        Poll::Ready(Some(next.ok_or_else(|| Status::data_loss("error"))))
    }
}

fn next(body: &mut Body) -> String {
    match Pin::new(body).poll_frame(&mut Context::from_waker(Waker::noop())).map(Option::unwrap) {
        Poll::Pending => "pending".to_owned(),
        Poll::Ready(Ok(frame)) => String::from_utf8_lossy(frame.data_ref().unwrap()).into_owned(),
        Poll::Ready(Err(status)) => status.message().to_owned(),
    }
}

#[tokio::test]
async fn body_continues_in_segments_and_ends_after_the_last_one() {
    let link = link();
    let sent = SentBody::wrap(Body::new(Failing(vec!["a", "b", "c"])), link.clone(), 7, activity(Priority::Urgent));
    let mut body = ReceivedBody::wrap(sent, link.clone(), 7, None);
    assert_eq!(next(&mut body), "a");
    let mut segments = connect(&link);
    assert_eq!(next(&mut body), "pending");
    let [first, second] = [(); 2].map(|()| segments.try_recv().unwrap());
    for segment in [second, first] {
        assert_eq!(next(&mut body), "pending");
        let state = link.shared.inbox.lock().insert(segment, clock::now()).unwrap();
        link.state.lock().outbox.record_ack(1, &state, clock::now());
    }
    assert_eq!([(); 3].map(|()| next(&mut body)), ["b", "c", "error"]);
    drop(body);
    assert!(!link.state.lock().outbox.has_streams());
    assert_eq!(*link.shared.received_bytes.lock(), [(NodeId(2), 3)].into(), "inline bytes and segments both count");
}

struct NameCaller;

impl Service<http::Request<Body>> for NameCaller {
    type Response = http::Response<Body>;
    type Error = !;
    type Future = std::future::Ready<Result<Self::Response, !>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let CallingNode(node) = *request.extensions().get().unwrap();
        std::future::ready(Ok(http::Response::builder().extension(node).body(Body::empty()).unwrap()))
    }
}

#[tokio::test]
async fn caller_cannot_direct_a_response_to_another_node() {
    let request = http::Request::builder().header("longshore-link", "3.7.down.urgent").body(Body::empty()).unwrap();
    let response = Links::start(Box::new(Offline), &Tasks::new()).wrap(NameCaller).call(request).await.unwrap();
    assert_eq!(response.extensions().get(), Some(&NodeId(2)));
}

/// The bytes that an upload may send without an acknowledgement, up to 100 messages.
fn fill(link: &Arc<Link>) -> usize {
    let mut window = UploadWindow::new(link.clone());
    (0..100).map_while(|_| window.message_bytes().inspect(|bytes| window.record_sent(*bytes as u64))).sum()
}

#[tokio::test]
async fn idle_uploads_to_a_nearby_peer_reserve_no_share() {
    let link = link();
    let alone = fill(&link);
    let _idle = Vec::from_iter((0..100).map(|_| UploadWindow::new(link.clone())));
    assert_eq!(fill(&link), alone);
}
