//! Whoever comes to a peer door, with whatever they have to show, and what they get for it.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::StreamBody;
use hyper::body::Frame;
use proto::admin::admin_client::AdminClient;
use proto::admin::{ClusterStatusRequest, NodeStatusRequest, ShowTrustRequest};
use proto::blobs::CheckRequest;
use proto::blobs::blobs_client::BlobsClient;
use proto::raft::birth_client::BirthClient;
use proto::raft::metadata_client::MetadataClient;
use proto::raft::{MintRequest, PingRequest, ProposeRequest};
use tls::{Anchor, Believed, NodeName, PeerClient, Shown};
pub use tonic::Code;
use tonic::Status;
use tonic::codegen::Service as _;
use tonic::transport::{Channel, Endpoint};

/// How long a question may take.
const ASK: Duration = Duration::from_secs(10);

/// A connection to a peer door.
#[derive(Clone, Debug)]
pub struct Caller(Channel);

fn code<T>(answer: Result<T, Status>) -> Code {
    answer.map_or_else(|status| status.code(), |_| Code::Ok)
}

impl Caller {
    /// Without a handshake.
    pub async fn plain(peer: &str) -> Caller {
        let endpoint = Endpoint::from_shared(format!("http://{peer}")).expect("an address");
        Caller(endpoint.connect().await.expect("connected"))
    }

    /// Showing that, to a member of a cluster with this authority.
    pub async fn showing(peer: &str, shown: &Shown, authority: &Anchor) -> Caller {
        Caller::try_showing(peer, shown, authority).await.expect("anybody may shake hands")
    }

    /// The same where nobody may be there.
    pub async fn try_showing(peer: &str, shown: &Shown, authority: &Anchor) -> Result<Caller, tonic::transport::Error> {
        let client = PeerClient::new(shown, Believed::Members(vec![authority.clone()], Vec::new())).expect("a client");
        let endpoint = Endpoint::from_shared(format!("http://{peer}")).expect("an address").connect_timeout(ASK);
        Ok(Caller(endpoint.timeout(ASK).connect_with_connector(client.dial(None)).await?))
    }

    /// What they get who ask node `of` for one thing of each kind: of Raft, of the blobs, of an operator, and of who looks.
    pub async fn ask(&self, of: &NodeName) -> [Code; 4] {
        let mut ping = tonic::Request::new(PingRequest {});
        let stamp = format!("{}.{}.{}", of.cluster, of.incarnation, of.node);
        ping.metadata_mut().insert("longshore-cluster", stamp.parse().expect("ASCII"));
        let mut admin = AdminClient::new(self.0.clone());
        [
            code(MetadataClient::new(self.0.clone()).ping(ping).await),
            code(BlobsClient::new(self.0.clone()).check(CheckRequest::default()).await),
            code(admin.show_trust(ShowTrustRequest {}).await),
            code(admin.node_status(NodeStatusRequest {}).await),
        ]
    }

    /// Holds a request to `method` open, whose body never comes, until the other end answers or closes the connection.
    pub async fn hold(mut self, method: &str) {
        let never = futures_util::stream::pending::<Result<Frame<Bytes>, Status>>();
        let request = http::Request::post(method).header("content-type", "application/grpc");
        let request = request.body(tonic::body::Body::new(StreamBody::new(never))).expect("a request");
        std::future::poll_fn(|context| self.0.poll_ready(context)).await.expect("it is connected");
        if self.0.call(request).await.is_err_and(|error| format!("{error:?}").contains("TimeoutExpired")) {
            // This end gave up, not the other one.
            std::future::pending().await
        }
    }

    /// What they get who would join and say nothing of themselves.
    pub async fn mint(&self) -> Code {
        code(BirthClient::new(self.0.clone()).mint(MintRequest::default()).await)
    }

    /// What they get who propose nothing that there is.
    pub async fn propose(&self) -> Code {
        code(MetadataClient::new(self.0.clone()).propose(ProposeRequest::default()).await)
    }

    /// Whether the other end knows them, as a node or as an operator.
    pub async fn is_known(&self) -> bool {
        AdminClient::new(self.0.clone()).node_status(NodeStatusRequest {}).await.is_ok()
    }

    /// What they get who ask how the cluster does.
    pub async fn look(&self) -> Code {
        code(AdminClient::new(self.0.clone()).cluster_status(ClusterStatusRequest {}).await)
    }
}
