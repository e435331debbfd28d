//! The calling side of a gRPC call that moves blob data.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use domain::NodeId;
use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderValue, Request, Response};
use runtime::{clock, random};
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::transport::{Channel, Error};

use crate::activity::{Activity, Priority};
use crate::body::{ReceivedBody, SentBody};
use crate::link::{ChannelKind, Link};
use crate::upload_window::UploadWindow;

/// Names the node to which the server passes a call on.
pub(crate) const DETOUR_TO: &str = "longshore-relay-to";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallKind {
    /// The request has the data.
    Upload,
    /// The response has the data.
    Download,
    /// A download that is passed on to a client, without being stored.
    DirectRead,
}

/// Tells the server where the rest of a body comes from, or may go to. `link.proto` has the format.
pub(crate) struct CallHeader {
    pub(crate) caller: NodeId,
    pub(crate) stream: u64,
    pub(crate) is_upload: bool,
    pub(crate) priority: Priority,
}

impl CallHeader {
    const NAME: &str = "longshore-link";

    fn insert_into(&self, headers: &mut HeaderMap) {
        let direction = if self.is_upload { "up" } else { "down" };
        let priority = if self.priority == Priority::Urgent { "urgent" } else { "background" };
        let value = HeaderValue::try_from(format!("{}.{}.{direction}.{priority}", self.caller.0, self.stream));
        headers.insert(Self::NAME, value.expect("letters, digits and dots are valid in a header"));
    }

    pub(crate) fn parse(headers: &HeaderMap) -> Option<CallHeader> {
        let mut fields = headers.get(Self::NAME)?.to_str().ok()?.split('.');
        Some(CallHeader {
            caller: NodeId(fields.next()?.parse().ok()?),
            stream: fields.next()?.parse().ok()?,
            is_upload: fields.next()? == "up",
            priority: Priority::urgent_if(fields.next()? == "urgent"),
        })
    }
}

/// The channel for one call, whose service must be wrapped with [`crate::Links::wrap`]. Clones refer to the same call.
#[derive(Clone)]
pub struct Transfer {
    link: Arc<Link>,
    channel: Channel,
    kind: CallKind,
    activity: Arc<Activity>,
    target: Option<NodeId>,
    is_plain: bool,
}

impl Transfer {
    pub(crate) fn new(link: Arc<Link>, kind: CallKind, priority: Priority) -> Option<Transfer> {
        let state = link.state.lock();
        let control = state.control.clone().filter(|_| state.is_distant());
        // One TLS connection uses one core, so concurrent uploads use several.
        let should_spread = kind == CallKind::Upload && state.busy_uploads > 0;
        drop(state);
        let pooled = match kind {
            CallKind::DirectRead => ChannelKind::Direct,
            _ if should_spread => ChannelKind::Pooled(random::bytes::<1>()[0]),
            _ => ChannelKind::Pooled(0),
        };
        // The control connection can outlive the node's address.
        let pooled = link.shared.network.channel(link.peer, pooled)?;
        let channel = control.unwrap_or(pooled);
        let activity = Arc::new(Activity::new(priority, clock::now()));
        Some(Transfer { link, channel, kind, activity, target: None, is_plain: false })
    }

    /// Makes ordinary calls on `channel` instead, for a client that only sometimes has a body for the link.
    #[must_use]
    pub fn bypassing_link(self, channel: Channel) -> Transfer {
        Transfer { channel, is_plain: true, ..self }
    }

    /// Makes the peer pass this download on to `target`, unless it is that node.
    #[must_use]
    pub fn towards(self, target: NodeId) -> Transfer {
        Transfer { target: Some(target).filter(|target| *target != self.link.peer), ..self }
    }

    pub fn set_priority(&self, priority: Priority) {
        *self.activity.priority.lock() = priority;
    }

    /// The bytes of a download so far, including those of an incomplete message.
    pub fn received_bytes(&self) -> u64 {
        self.activity.received_bytes.load(Ordering::Relaxed)
    }

    /// The time since the body last moved, or waited behind other bytes that did.
    pub fn stalled_for(&self) -> Duration {
        self.activity.progressed_at.lock().elapsed()
    }

    /// Waits for `work`. Returns `None` once the call has stalled for `limit`.
    pub async fn unless_stalled<T>(&self, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        let mut left = limit;
        while !left.is_zero() {
            if let Ok(result) = tokio::time::timeout(left, &mut work).await {
                return Some(result);
            }
            left = limit.saturating_sub(self.stalled_for());
        }
        None
    }

    pub fn upload_window(&self) -> UploadWindow {
        UploadWindow::new(self.link.clone())
    }
}

impl Service<Request<Body>> for Transfer {
    type Response = Response<Body>;
    type Error = Error;
    type Future = BoxFuture<'static, Result<Response<Body>, Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.channel.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        if self.is_plain {
            return Box::pin(self.channel.call(request));
        }
        let link = self.link.clone();
        let activity = self.activity.clone();
        let stream = u64::from_le_bytes(random::bytes());
        let is_upload = self.kind == CallKind::Upload;
        let priority = *activity.priority.lock();
        let header = CallHeader { caller: link.shared.network.own_node(), stream, is_upload, priority };
        header.insert_into(request.headers_mut());
        if let Some(target) = self.target {
            request.headers_mut().insert(DETOUR_TO, target.0.into());
        }
        if is_upload {
            return Box::pin(self.channel.call(request.map(|body| SentBody::wrap(body, link, stream, activity))));
        }
        let response = self.channel.call(request);
        Box::pin(async move { Ok(response.await?.map(|body| ReceivedBody::wrap(body, link, stream, Some(activity)))) })
    }
}
