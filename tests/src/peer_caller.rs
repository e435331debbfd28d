//! Calls a node's peer listener with chosen credentials, to test which RPCs each identity is authorized for.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::StreamBody;
use hyper::body::Frame;
use proto::admin::{AdminClient, ClusterStatusRequest, NodeStatusRequest, ShowTrustRequest};
use proto::blobs::blobs_client::BlobsClient;
use proto::blobs::read_many_reply::Outcome;
use proto::blobs::{CheckRequest, ReadManyRequest, ReadRequest};
use proto::raft::birth_client::BirthClient;
use proto::raft::metadata_client::MetadataClient;
use proto::raft::{MintRequest, PingRequest, ProposeRequest};
use tls::{NodeName, PeerClient, PeerCredentials, PeerTrust, TrustAnchor};
pub use tonic::Code;
use tonic::Status;
use tonic::codegen::Service as _;
use tonic::transport::{Channel, Endpoint};

const RPC_TIMEOUT: Duration = Duration::from_secs(10);

/// A connection to a peer listener.
#[derive(Clone, Debug)]
pub struct Caller(Channel);

fn code<T>(response: Result<T, Status>) -> Code {
    response.map_or_else(|status| status.code(), |_| Code::Ok)
}

impl Caller {
    /// Connects without TLS.
    pub async fn plain(peer: &str) -> Caller {
        let endpoint = Endpoint::from_shared(format!("http://{peer}")).expect("an address");
        Caller(endpoint.connect().await.expect("connected"))
    }

    /// Connects over mTLS as `identity`, and trusts the members signed by `ca`.
    pub async fn connect_as(peer: &str, identity: &PeerCredentials, ca: &TrustAnchor) -> Caller {
        Caller::try_connect_as(peer, identity, ca).await.expect("the TLS handshake accepts any client")
    }

    /// Like [`Caller::connect_as`], but returns connection errors.
    pub async fn try_connect_as(
        peer: &str,
        identity: &PeerCredentials,
        ca: &TrustAnchor,
    ) -> Result<Caller, tonic::transport::Error> {
        Caller::connect_with_timeout(peer, identity, ca, RPC_TIMEOUT).await
    }

    /// Like [`Caller::try_connect_as`], but each request may take `timeout`.
    pub async fn connect_with_timeout(
        peer: &str,
        identity: &PeerCredentials,
        ca: &TrustAnchor,
        timeout: Duration,
    ) -> Result<Caller, tonic::transport::Error> {
        let client = PeerClient::new(identity, PeerTrust::Members(vec![ca.clone()], Vec::new())).expect("a client");
        let endpoint =
            Endpoint::from_shared(format!("http://{peer}")).expect("an address").connect_timeout(RPC_TIMEOUT);
        Ok(Caller(endpoint.timeout(timeout).connect_with_connector(client.dialer(None)).await?))
    }

    /// Returns the status codes of four RPCs to `target`: Raft, blob transfer, operator and read-only status.
    pub async fn probe_services(&self, target: &NodeName) -> [Code; 4] {
        let mut ping = tonic::Request::new(PingRequest::default());
        let cluster_header = format!("{}.{}.{}", target.cluster, target.incarnation, target.node);
        ping.metadata_mut().insert("longshore-cluster", cluster_header.parse().expect("ASCII"));
        let admin = AdminClient::new(self.0.clone());
        [
            code(MetadataClient::new(self.0.clone()).ping(ping).await),
            code(BlobsClient::new(self.0.clone()).check(CheckRequest::default()).await),
            code(admin.show_trust(ShowTrustRequest {}).await),
            code(admin.node_status(NodeStatusRequest {}).await),
        ]
    }

    /// Whether the node sends a small blob through `Read`, and through `ReadMany`.
    pub async fn receives_blob(&self, digest: &str) -> [bool; 2] {
        let digest: Bytes = domain::Digest::parse(digest).expect("a digest").to_key().into();
        let mut client = BlobsClient::new(self.0.clone());
        let single = client.read(ReadRequest { digest: digest.clone(), ..ReadRequest::default() }).await;
        let mut batch =
            client.read_many(ReadManyRequest { digests: vec![digest] }).await.expect("a batch").into_inner();
        let outcome = batch.message().await.expect("a reply").and_then(|reply| reply.outcome);
        [single.is_ok(), matches!(outcome, Some(Outcome::Data(_)))]
    }

    /// Opens a request to `method` and never sends its body. Returns when the server responds or closes the connection.
    pub async fn hold(mut self, method: &str) {
        let never = futures_util::stream::pending::<Result<Frame<Bytes>, Status>>();
        let request = http::Request::post(method).header("content-type", "application/grpc");
        let request = request.body(tonic::body::Body::new(StreamBody::new(never))).expect("a request");
        std::future::poll_fn(|context| self.0.poll_ready(context)).await.expect("the channel is connected");
        if self.0.call(request).await.is_err_and(|error| format!("{error:?}").contains("TimeoutExpired")) {
            // The client timed out. The server has not closed the request.
            std::future::pending().await
        }
    }

    /// Returns the status code of an empty join request.
    pub async fn request_admission(&self) -> Code {
        code(BirthClient::new(self.0.clone()).mint(MintRequest::default()).await)
    }

    /// Returns the status code of an empty proposal.
    pub async fn propose(&self) -> Code {
        code(MetadataClient::new(self.0.clone()).propose(ProposeRequest::default()).await)
    }

    /// True if the server accepts this caller as a node or an operator.
    pub async fn is_authenticated(&self) -> bool {
        AdminClient::new(self.0.clone()).node_status(NodeStatusRequest {}).await.is_ok()
    }

    /// Returns the status code of a cluster status request.
    pub async fn cluster_status(&self) -> Code {
        code(AdminClient::new(self.0.clone()).cluster_status(ClusterStatusRequest {}).await)
    }
}
