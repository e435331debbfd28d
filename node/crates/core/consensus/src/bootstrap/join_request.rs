//! The client side of a join: asks an existing node to admit this node.

use std::time::Duration;

use domain::{
    ClusterId, Incarnation, JoinAttemptId, MemberId, NodeId, RegionId, RequestId, Revision, StoreApplicant, StoreId,
};
use identity::{InitialPeer, JoinCredentials};
use proto::raft as pb;
use state::command::{Command, NewNode, Proposal, ProposalSource};
use state::wire;
use tls::{Key, PeerClient, PeerCredentials, PeerTrust, sign_token_proof};
use tonic::transport::{Channel, Endpoint};

use super::Error;
use crate::model::{ChannelClass, Config};
use crate::network::join_protocol::{AdmitReply, AdmitRequest, IssuedCredentials, JoinClient};
use crate::network::peers;
use crate::network::release::{self, Release, TOO_OLD, UPGRADE_ADVICE};

/// Longer than the 30 s that the peer's proposal may take, and its wait to apply it.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(40);

/// The ids and credentials that the cluster assigned to this node.
#[derive(Debug)]
pub(crate) struct Admission {
    pub(crate) cluster: ClusterId,
    pub(crate) incarnation: Incarnation,
    pub(crate) node: NodeId,
    pub(crate) region: RegionId,
    pub(crate) applicant: StoreApplicant,
    /// `None` in a cluster without mTLS.
    pub(crate) credentials: Option<JoinCredentials>,
}

#[derive(Clone, Copy)]
pub(crate) struct JoinRequest<'a> {
    pub(crate) node: &'a NewNode,
    /// The node that this one replaces.
    pub(crate) replace: Option<NodeId>,
    pub(crate) attempt: JoinAttemptId,
    /// The key with which this node authenticates.
    pub(crate) node_key: Option<&'a Key>,
}

/// Asks `peer` to admit this node. A retry of an interrupted join gets the same ids.
pub(crate) async fn send(config: &Config, peer: &str, join: JoinRequest<'_>) -> Result<Admission, Error> {
    let JoinRequest { node, replace, attempt, node_key } = join;
    let endpoint = peers::endpoint(peer, ChannelClass::Raft, config.profile)
        .ok_or_else(|| Error::Refused { detail: format!("`{peer}` is not an address of the form host:port") })?;
    let channel = connect(config, &endpoint, node_key).await.map_err(|error| {
        if is_untrusted_server(&*error) {
            let detail = format!(
                "{peer} is not in the cluster that issued this token, or the CA was rotated after a node removal; \
                 create a new token"
            );
            return Error::Refused { detail };
        }
        let cause = root_cause(&*error);
        unavailable(peer, &format!("unreachable ({cause}); check that it is running, or use another member"))
    })?;
    ensure_supported_release(peer, channel.clone()).await?;
    // The peer fills in the request id, revision, time and member.
    let proposal = Proposal {
        request: RequestId::default(),
        as_of: Revision(0),
        wall_ms: 0,
        actor: String::new(),
        member: MemberId(0),
        source: ProposalSource::default(),
        command: Command::AdmitNode {
            node: node.clone(),
            replace,
            format_level_max: config.format_level_max,
            join_attempt: attempt,
            witness: config.witness,
            // The peer identifies the join token from the proof below.
            token: None,
        },
    };
    let request = AdmitRequest {
        proposal: wire::encode_proposal(&proposal),
        store: config.existing_store.map(|store| store.as_bytes().to_vec().into()).unwrap_or_default(),
        // Send a proof of possession instead of the token, because the server could be a removed node.
        invitation: node_key
            .zip(config.token.as_ref())
            .map(|(node_key, token)| sign_token_proof(&token.secret, node_key.id()).into())
            .unwrap_or_default(),
    };
    let reply = tokio::time::timeout(RESPONSE_TIMEOUT, JoinClient::new(channel).mint(request))
        .await
        .map_err(|_| unavailable(peer, "timed out; try again"))?
        .map_err(|status| status_error(peer, &status))?;
    let admission = decode_admission(peer, reply.into_inner())?;
    if node_key.is_some() && admission.credentials.is_none() {
        return Err(unavailable(peer, "issued no certificate for this node's key"));
    }
    Ok(admission)
}

fn unavailable(peer: &str, detail: &str) -> Error {
    Error::Unavailable { detail: format!("member {peer}: {detail}") }
}

/// An older cluster would admit this node, and then count on a member that refuses it.
async fn ensure_supported_release(peer: &str, channel: Channel) -> Result<(), Error> {
    match release::probe(channel).await.map_err(|status| status_error(peer, &status))? {
        Release::Supported => Ok(()),
        Release::TooOld => {
            Err(Error::Refused { detail: format!("member {peer} {TOO_OLD}, so nothing was changed; {UPGRADE_ADVICE}") })
        }
    }
}

fn status_error(peer: &str, status: &tonic::Status) -> Error {
    match status.code() {
        tonic::Code::PermissionDenied => Error::TokenRejected { detail: describe_status(status) },
        _ => unavailable(peer, &describe_status(status)),
    }
}

fn decode_admission(peer: &str, reply: AdmitReply) -> Result<Admission, Error> {
    if !reply.refused.is_empty() {
        return Err(Error::Refused { detail: reply.refused });
    }
    if !reply.unavailable.is_empty() {
        return Err(unavailable(peer, &reply.unavailable));
    }
    let stores = reply.stores.iter().map(|entry| (MemberId(entry.region), StoreId::from_slice(&entry.store)));
    Ok(Admission {
        cluster: ClusterId::from_slice(&reply.cluster)
            .ok_or_else(|| unavailable(peer, "sent a malformed cluster id"))?,
        incarnation: Incarnation(reply.incarnation),
        node: NodeId(reply.node),
        region: RegionId(reply.region_id),
        applicant: StoreApplicant {
            member: MemberId(reply.region),
            has_siblings: reply.has_siblings,
            stores: stores.collect(),
        },
        credentials: reply.handed.map(decode_credentials),
    })
}

fn decode_credentials(issued: IssuedCredentials) -> JoinCredentials {
    let IssuedCredentials { certificate, authority: ca, cluster_key, members, later_keys } = issued;
    JoinCredentials {
        certificate: certificate.to_vec(),
        ca_certificate: ca.to_vec(),
        cluster_keys: std::iter::once(cluster_key).chain(later_keys).map(|key| key.to_vec()).collect(),
        peers: members.into_iter().map(decode_peer).collect(),
    }
}

async fn connect(
    config: &Config,
    endpoint: &Endpoint,
    node_key: Option<&Key>,
) -> Result<Channel, Box<dyn std::error::Error + Send + Sync>> {
    #[cfg(feature = "simulated")]
    if let Some(dial) = &config.dial {
        return Ok(dial.0(endpoint));
    }
    let Some((node_key, token)) = node_key.zip(config.token.as_ref()) else {
        return Ok(endpoint.connect_with_connector(tls::PeerDialer::plaintext()).await?);
    };
    let client = PeerClient::new(&PeerCredentials::from_key(node_key), PeerTrust::CaFingerprint(token.ca_key_id))?;
    Ok(endpoint.connect_with_connector(client.dialer(None)).await?)
}

/// Explains a failed join RPC to the operator.
fn describe_status(status: &tonic::Status) -> String {
    if status.code() == tonic::Code::Unimplemented {
        return "is not a cluster member".to_owned();
    }
    if std::error::Error::source(status).is_some() || status.message().is_empty() {
        return "closed the connection without a response; check that this is the peer port and not the registry port"
            .to_owned();
    }
    status.message().to_owned()
}

fn decode_peer(peer: pb::MemberKeys) -> (NodeId, InitialPeer) {
    let pb::MemberKeys { node, keys, address } = peer;
    (NodeId(node), InitialPeer { keys: keys.to_vec(), address })
}

fn innermost_error<'a>(error: &'a (dyn std::error::Error + 'static)) -> &'a (dyn std::error::Error + 'static) {
    error.source().map_or(error, innermost_error)
}

/// True if the server's certificate was not issued by the CA that the join token names.
fn is_untrusted_server(error: &(dyn std::error::Error + 'static)) -> bool {
    innermost_error(error)
        .downcast_ref()
        .is_some_and(|io| tls::classify_handshake_error(io) == Some(tls::HandshakeFailure::UntrustedCertificate))
}

fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let text = innermost_error(error).to_string();
    text.split(" (os error").next().unwrap_or(&text).to_lowercase()
}
