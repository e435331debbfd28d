//! Sends and serves admin RPCs as encoded messages, so that each side compiles tonic's request path only once.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Poll, ready};
use std::time::Duration;

use prost::Message;
use prost::bytes::{Buf as _, BufMut as _, Bytes};
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};

use crate::admin::{
    Admin, Change, ChangeReport, DryRunRequest, FORWARDED_KEY, RequireLoginRequest, RunChangeRequest, SetGrantRequest,
};

/// The response that a server is preparing.
pub type Reply<'a, T> = Pin<Box<dyn Future<Output = Result<T, Status>> + Send + 'a>>;
/// The response that a client waits for. The request is sent when this is first polled.
pub type Call<T> = Reply<'static, T>;

/// Carries encoded messages over something other than gRPC.
pub trait Tunnel: std::fmt::Debug + Send + Sync {
    fn unary(self: Arc<Self>, method: &'static str, request: Bytes) -> Call<Bytes>;

    /// `request` is the concatenation of all messages. The response has the framing of gRPC.
    fn streaming(self: Arc<Self>, method: &'static str, request: Bytes) -> Call<tonic::body::Body>;
}

#[derive(Clone, Debug)]
enum Transport {
    Grpc(Box<Grpc<Channel>>),
    Tunnel(Arc<dyn Tunnel>),
}

fn method_of(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or_default()
}

/// The message with which the registry's port refuses a method that it does not know.
pub const UNKNOWN_METHOD: &str = "this node has no such method";

/// The most calls in one `Batch`. A node has that many in flight.
pub const BATCH_CALLS_MAX: usize = 256;

/// False for a request whose plan never has a risk. A client sends those as they are, so they also work with a node
/// that reports no risks.
pub fn may_have_risks(method: &str, request: &Bytes) -> bool {
    match method {
        "SetGrant" => SetGrantRequest::decode(request.clone())
            .is_ok_and(|grant| grant.grantee == "*" || grant.grantee.starts_with("net:")),
        "RequireLogin" => RequireLoginRequest::decode(request.clone()).is_ok_and(|login| !login.required),
        "DeleteRepository" | "DeleteImage" | "DeleteTags" | "RestoreTrash" | "PurgeTrash" | "RemoveNamespace" => true,
        "SetPolicy" | "RollbackTag" | "RetagImage" | "RemoveReporter" | "RemoveSite" => true,
        "SetSigner" | "SetGate" | "SetGateOverride" | "SetBlock" => true,
        "SetScanDatabase" | "SetScanExceptions" | "ImportScanExceptions" => true,
        "AddUpstream" | "RemoveUpstream" | "StartImport" | "ChangeImport" | "AddMirror" | "ChangeMirror" => true,
        _ => false,
    }
}

pub fn is_unknown_method(status: &Status) -> bool {
    status.code() == Code::Unimplemented || (status.code() == Code::NotFound && status.message() == UNKNOWN_METHOD)
}

/// A client of the admin service, with one generated method for each RPC. Cheap to clone.
#[derive(Clone, Debug)]
pub struct AdminClient {
    transport: Transport,
    is_forwarding: bool,
    timeout: Option<Duration>,
    is_dry_run: bool,
    accepted_risks: Option<Vec<u64>>,
    change: Arc<OnceLock<Change>>,
}

impl AdminClient {
    pub fn new(channel: Channel) -> Self {
        AdminClient::over(Transport::Grpc(Box::new(Grpc::new(channel))))
    }

    pub fn through(tunnel: Arc<dyn Tunnel>) -> Self {
        AdminClient::over(Transport::Tunnel(tunnel))
    }

    fn over(transport: Transport) -> Self {
        AdminClient {
            transport,
            is_forwarding: false,
            timeout: None,
            is_dry_run: false,
            accepted_risks: None,
            change: Arc::default(),
        }
    }

    /// Marks every request as forwarded, so that the receiver does not forward it again.
    pub fn forwarding(channel: Channel) -> Self {
        AdminClient { is_forwarding: true, ..AdminClient::new(channel) }
    }

    /// A client on the same connection whose requests carry a gRPC deadline.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        AdminClient { timeout: Some(timeout), ..self.clone() }
    }

    #[must_use]
    pub fn max_decoding_message_size(mut self, bytes: usize) -> Self {
        if let Transport::Grpc(grpc) = &mut self.transport {
            **grpc = (**grpc).clone().max_decoding_message_size(bytes);
        }
        self
    }

    /// With `is_dry_run`, the node only plans each unary request, and the responses are empty. See [`Self::change`].
    #[must_use]
    pub fn with_dry_run(self, is_dry_run: bool) -> Self {
        AdminClient { is_dry_run, change: Arc::default(), ..self }
    }

    /// With `Some`, a change is made only if its risks have no other keys. Otherwise the response is empty, and
    /// [`Self::change`] is the plan, with `needs_consent`.
    #[must_use]
    pub fn with_accepted_risks(self, accepted_risks: Option<Vec<u64>>) -> Self {
        AdminClient { accepted_risks, change: Arc::default(), ..self }
    }

    /// The first change that a node has reported to this client or its clones.
    pub fn change(&self) -> Option<&Change> {
        self.change.get()
    }

    pub(crate) fn unary(&self, path: &'static str, request: Bytes) -> Call<Bytes> {
        let method = method_of(path).to_owned();
        if self.is_dry_run {
            return self.exchange("/longshore.admin.v1.Admin/DryRun", encode(&DryRunRequest { method, request }));
        }
        let Some(accepted) = self.accepted_risks.clone().filter(|_| may_have_risks(&method, &request)) else {
            return self.exchange(path, request);
        };
        let message = encode(&RunChangeRequest { method, request, accepted });
        let call = self.exchange("/longshore.admin.v1.Admin/RunChange", message);
        let change = Arc::clone(&self.change);
        Box::pin(async move {
            match call.await {
                Err(status) if is_unknown_method(&status) => {
                    change.get_or_init(|| Change { needs_consent: true, classified: false, ..Change::default() });
                    Ok(Bytes::new())
                }
                response => response,
            }
        })
    }

    fn exchange(&self, path: &'static str, message: Bytes) -> Call<Bytes> {
        let client = self.clone();
        Box::pin(async move {
            let response = match client.transport.clone() {
                Transport::Tunnel(tunnel) => tunnel.unary(method_of(path), message).await?,
                Transport::Grpc(mut grpc) => {
                    let request = client.prepare(&mut grpc, message).await?;
                    grpc.unary(request, PathAndQuery::from_static(path), BytesCodec::raw()).await?.into_inner()
                }
            };
            if let Ok(ChangeReport { change: Some(change) }) = decode(response.clone()) {
                client.change.get_or_init(|| change);
            } else if let Ok(crate::admin::UnappliedReport { unapplied: Some(unapplied) }) = decode(response.clone()) {
                client.change.get_or_init(|| Change { unapplied: Some(unapplied), ..Change::default() });
            }
            Ok(response)
        })
    }

    pub(crate) fn streaming<T>(&self, path: &'static str, messages: Vec<Bytes>) -> Call<Streaming<T>>
    where
        T: Message + Default + 'static,
    {
        let client = self.clone();
        Box::pin(async move {
            let mut grpc = match client.transport.clone() {
                Transport::Grpc(grpc) => grpc,
                Transport::Tunnel(tunnel) => {
                    let body = tunnel.streaming(method_of(path), messages.concat().into()).await?;
                    // Unlike a response, a request is decoded without trailers, which proxies drop.
                    return Ok(Streaming::new_request(BytesCodec(decode::<T>), body, None, None));
                }
            };
            let request = client.prepare(&mut grpc, tonic::codegen::tokio_stream::iter(messages)).await?;
            Ok(grpc.streaming(request, PathAndQuery::from_static(path), BytesCodec(decode)).await?.into_inner())
        })
    }

    async fn prepare<T>(&self, grpc: &mut Grpc<Channel>, body: T) -> Result<Request<T>, Status> {
        grpc.ready().await.map_err(|error| Status::unknown(format!("the connection is not ready: {error}")))?;
        let mut request = Request::new(body);
        if self.is_forwarding {
            request.metadata_mut().insert(FORWARDED_KEY, AsciiMetadataValue::from_static("1"));
        }
        if let Some(timeout) = self.timeout {
            request.set_timeout(timeout);
        }
        Ok(request)
    }
}

// The next four functions are compiled for each message, so they avoid `async`, `?` and combinators.

pub(crate) fn encode(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}

fn decode<T: Message + Default>(bytes: Bytes) -> Result<T, Status> {
    match T::decode(bytes) {
        Ok(message) => Ok(message),
        Err(error) => Err(Status::internal(error.to_string())),
    }
}

pub(crate) fn decode_response<T: Message + Default>(mut call: Call<Bytes>) -> Call<T> {
    Box::pin(poll_fn(move |context| match ready!(call.as_mut().poll(context)) {
        Ok(bytes) => Poll::Ready(decode(bytes)),
        Err(status) => Poll::Ready(Err(status)),
    }))
}

pub(crate) fn handle<'a, Q: Message + Default, T: Message + 'a>(
    service: &'a dyn Admin,
    request: Bytes,
    method: fn(&'a (dyn Admin + 'a), Q) -> Reply<'a, T>,
) -> Reply<'a, Bytes> {
    let mut reply = match decode(request) {
        Ok(request) => method(service, request),
        Err(status) => return fail(status),
    };
    Box::pin(poll_fn(move |context| match ready!(reply.as_mut().poll(context)) {
        Ok(message) => Poll::Ready(Ok(encode(&message))),
        Err(status) => Poll::Ready(Err(status)),
    }))
}

pub(crate) fn absent<T: Send + 'static>() -> Call<T> {
    Box::pin(std::future::ready(Err(Status::unimplemented(""))))
}

fn fail(status: Status) -> Call<Bytes> {
    Box::pin(std::future::ready(Err(status)))
}

/// Sends messages that are already encoded, and passes each received message to a function.
pub struct BytesCodec<T>(fn(Bytes) -> Result<T, Status>);

impl BytesCodec<Bytes> {
    /// Leaves received messages encoded.
    pub fn raw() -> Self {
        BytesCodec(Ok)
    }
}

impl<T: Send + 'static> Codec for BytesCodec<T> {
    type Encode = Bytes;
    type Decode = T;
    type Encoder = BytesCodec<Bytes>;
    type Decoder = Self;

    fn encoder(&mut self) -> Self::Encoder {
        BytesCodec::raw()
    }

    fn decoder(&mut self) -> Self {
        BytesCodec(self.0)
    }
}

impl Encoder for BytesCodec<Bytes> {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put(message);
        Ok(())
    }
}

impl<T> Decoder for BytesCodec<T> {
    type Item = T;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<T>, Status> {
        (self.0)(buffer.copy_to_bytes(buffer.remaining())).map(Some)
    }
}
