//! The gRPC service that nodes outside the cluster may call. It admits joining nodes and tells removed nodes of their
//! removal.

use std::time::Duration;

use boxed::boxed;
use bytes::Bytes;
use domain::{InvitationId, JoinAttemptId, KeyId, MemberId, MemberName, NodeId, Revision, StoreId};
use identity::{InitialPeer, Keys, contains_key};
use proto::raft as pb;
use state::outcome::{InvalidCommand, Refusal};
use state::{Command, FORMAT_LEVEL_MIN, Outcome, View, rows, view};
use tls::{Caller, PublicKey, verify_token_proof};
use tonic::{Request, Response, Status};

use super::Service;
use crate::model::{AppliedProposal, Origin, ProposeError, ReadConsistency, ReadError, Removal};
use crate::network::join_protocol::{
    AdmitReply, AdmitRequest, IssuedCredentials, JoinService, NodeStatusReply, NodeStatusRequest,
};
use crate::network::release::{NOT_A_JOIN, TOO_OLD, UPGRADE_ADVICE};
use crate::removal;

/// Size limit of a join request, which any host that reaches the peer port can send.
const JOIN_REQUEST_BYTES_MAX: usize = 4096;
/// How long a committed admission may take to be applied on this node.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);

impl Service {
    /// Answers a node that was admitted at `revision`. After an error it retries with the same join attempt id.
    async fn admission_reply(&self, node: NodeId, member: MemberId, revision: Revision) -> Result<AdmitReply, String> {
        // An earlier state may lack a sibling or its store, and the node would then not share their bucket.
        if !self.raft_node.wait_applied(revision, APPLY_TIMEOUT).await {
            return Err("has not applied the admission yet; try again, or use another member".to_owned());
        }
        let read = || -> Result<AdmitReply, view::Error> {
            let view = self.raft_node.local_view()?;
            let stores = view.stores_by_member()?.into_iter().map(|(member, store)| pb::RegionStore {
                region: member.0,
                store: store.map(|store| Bytes::copy_from_slice(store.as_bytes())).unwrap_or_default(),
            });
            Ok(AdmitReply {
                cluster: Bytes::copy_from_slice(self.raft_node.identity.cluster.as_bytes()),
                incarnation: self.raft_node.incarnation.0,
                node: node.0,
                region: member.0,
                region_id: view.region_of(member)?.0,
                has_siblings: !view.siblings(member)?.is_empty(),
                stores: stores.collect(),
                ..AdmitReply::default()
            })
        };
        read().map_err(|error| error.to_string())
    }

    fn describe_refusal(&self, refusal: &Refusal) -> String {
        let described = self.raft_node.local_view().ok().and_then(|view| view.describe_sibling_refusal(refusal));
        described.unwrap_or_else(|| refusal.to_string())
    }

    /// Returns the refusal for a node whose blob store another member is using. Once admitted, such a node would get a
    /// vote but could never store a blob.
    async fn check_store(&self, store: StoreId, member: &MemberName) -> Result<Option<String>, ReadError> {
        let view = self.reader.view(ReadConsistency::Linearizable, None).await?;
        let Some(row) = view.store(store)?.filter(|row| row.open) else { return Ok(None) };
        let owner =
            view.member(row.member)?.filter(|owner| owner.name != *member && owner.state != rows::MemberState::Leaving);
        Ok(owner.map(|owner| {
            format!(
                "the blob store {store} belongs to {}, so this disk is a copy or is attached to the wrong machine; \
                 set `storage.blobs` to an empty directory, restart the node, and join again",
                owner.name
            )
        }))
    }

    /// Issues a certificate and the cluster keys to an admitted node.
    fn issue_credentials(&self, keys: &Keys, node: NodeId, holder: &PublicKey) -> Result<IssuedCredentials, String> {
        let view = self.raft_node.local_view().map_err(|error| error.to_string())?;
        let ca = view.ca().map_err(|error| error.to_string())?;
        let ca = ca.ok_or("the cluster has no CA yet")?;
        let nodes = view.nodes().map_err(|error| error.to_string())?;
        let peer = |row: rows::Node| (row.id, InitialPeer { keys: row.certificate, address: row.peer_address });
        let peers = nodes.into_iter().filter(|row| !row.removed && row.id != node).map(peer).collect();
        let credentials = keys.issue_credentials(&ca, node, holder, peers).map_err(|error| error.to_string())?;
        let to_wire = |(node, peer): (NodeId, InitialPeer)| {
            let InitialPeer { keys, address } = peer;
            pb::MemberKeys { node: node.0, keys: keys.into(), address }
        };
        let mut cluster_keys = credentials.cluster_keys.into_iter().map(Bytes::from);
        Ok(IssuedCredentials {
            certificate: credentials.certificate.into(),
            authority: credentials.ca_certificate.into(),
            cluster_key: cluster_keys.next().unwrap_or_default(),
            later_keys: cluster_keys.collect(),
            members: credentials.peers.into_iter().map(to_wire).collect(),
        })
    }

    /// Requires a valid join token or a retry of an admitted join, so that unauthenticated callers cannot write to the
    /// log.
    async fn authorize_join(
        &self,
        proof: &[u8],
        attempt: JoinAttemptId,
        key: KeyId,
    ) -> Result<Option<InvitationId>, Status> {
        let invitation = verify_token_proof(proof, key);
        let is_authorized = |view: &View| -> Result<bool, view::Error> {
            // A retry must present the same key. `apply` trusts the join attempt id, which is not secret: the first
            // node's equals the cluster id.
            Ok(match view.nodes()?.iter().find(|node| !node.removed && node.join_attempt == attempt) {
                // Security control: join-retry-key
                Some(node) => contains_key(&node.certificate, key),
                None => invitation.map(|id| view.token_purpose(id)).transpose()?.flatten().is_some(),
            })
        };
        let failed = |error: &dyn std::fmt::Display| Status::unavailable(error.to_string());
        let local = self.raft_node.local_view().map_err(|error| failed(&error))?;
        if is_authorized(&local).map_err(|error| failed(&error))? {
            return Ok(invitation);
        }
        drop(local);
        // The token may have just been created on another node.
        let latest = self.reader.view(ReadConsistency::Linearizable, None).await.map_err(|error| failed(&error))?;
        if is_authorized(&latest).map_err(|error| failed(&error))? {
            return Ok(invitation);
        }
        Err(Status::permission_denied(InvalidCommand::UnknownToken.to_string()))
    }
}

/// A join request does not show whether its level is that of the program or a configured limit.
fn describe_low_level(supported: u32) -> String {
    format!(
        "the joining node supports only format level {supported}, but needs {FORMAT_LEVEL_MIN}. Remove its \
         raft.format_level_max. Without that key, it {TOO_OLD}: install this release on it. If the cluster has such \
         nodes too, {UPGRADE_ADVICE}"
    )
}

#[boxed]
impl JoinService for Service {
    async fn mint(&self, request: Request<AdmitRequest>) -> Result<Response<AdmitReply>, Status> {
        let holder = request.extensions().get::<Caller>().and_then(|caller| caller.public_key.clone());
        let AdmitRequest { proposal, invitation, store } = request.into_inner();
        let invalid = |detail: String| Status::invalid_argument(detail);
        if proposal.len() > JOIN_REQUEST_BYTES_MAX {
            return Err(invalid("the join request is too large".to_owned()));
        }
        let proposal = state::wire::decode_proposal(proposal).map_err(|error| invalid(error.to_string()))?;
        let Command::AdmitNode { mut node, replace, format_level_max, join_attempt: attempt, witness, .. } =
            proposal.command
        else {
            return Err(invalid(NOT_A_JOIN.to_owned()));
        };
        // Reject control characters, because these values appear in tables and logs.
        if !node.peer_address.bytes().chain(node.public_url.bytes()).all(|byte| byte.is_ascii_graphic()) {
            return Err(invalid("the peer address and registry URL must be printable ASCII without spaces".to_owned()));
        }
        let keys = self.raft_node.peers.keys();
        // Use the key from the TLS handshake, not the one in the request.
        let authenticated = match (keys, holder) {
            (Some(keys), Some(holder)) => Some((keys, holder)),
            (Some(_), None) => return Err(Status::unauthenticated("a joining node must present a client certificate")),
            (None, _) => None,
        };
        node.certificate =
            authenticated.as_ref().map(|(_, holder)| holder.id().as_bytes().to_vec()).unwrap_or_default();
        let invitation = match &authenticated {
            Some((_, holder)) => self.authorize_join(&invitation, attempt, holder.id()).await?,
            None => None,
        };
        let refusal = |refused| AdmitReply { refused, ..AdmitReply::default() };
        if format_level_max < FORMAT_LEVEL_MIN {
            return Ok(Response::new(refusal(describe_low_level(format_level_max))));
        }
        if let Ok(store) = store.as_ref().try_into().map(StoreId)
            && let Some(refused) =
                self.check_store(store, &node.member).await.map_err(|error| Status::unavailable(error.to_string()))?
        {
            return Ok(Response::new(refusal(refused)));
        }
        let command =
            Command::AdmitNode { node, replace, format_level_max, join_attempt: attempt, witness, token: invitation };
        // Any node can propose this. A retried join gets the same ids.
        let proposed = self.proposer.propose(Origin::new("join"), command).await;
        Ok(Response::new(match proposed {
            Ok(AppliedProposal { outcome: Outcome::NodeAdmitted { node, member }, revision }) => {
                let reply = self.admission_reply(node, member, revision).await.and_then(|reply| {
                    let issued = authenticated.map(|(keys, holder)| self.issue_credentials(keys, node, &holder));
                    Ok(AdmitReply { handed: issued.transpose()?, ..reply })
                });
                reply.unwrap_or_else(|unavailable| AdmitReply { unavailable, ..AdmitReply::default() })
            }
            Ok(_) => refusal("unexpected outcome of the join command".to_owned()),
            Err(ProposeError::Refused(reason)) => refusal(self.describe_refusal(&reason)),
            Err(error) => AdmitReply { unavailable: error.to_string(), ..AdmitReply::default() },
        }))
    }

    async fn standing(&self, request: Request<NodeStatusRequest>) -> Result<Response<NodeStatusReply>, Status> {
        let key = request.extensions().get::<Caller>().and_then(|caller| caller.public_key.as_ref().map(PublicKey::id));
        let NodeStatusRequest { cluster, incarnation, node } = request.into_inner();
        let local_cluster = self.raft_node.identity.cluster;
        if cluster.as_ref() == local_cluster.as_bytes() && incarnation < self.raft_node.incarnation.0 {
            self.raft_node.fenced.record_call(NodeId(node), key);
            let told_by = self.raft_node.identity.node.0;
            return Ok(Response::new(NodeStatusReply { superseded: true, told_by, ..NodeStatusReply::default() }));
        }
        if cluster.as_ref() != local_cluster.as_bytes() || incarnation != self.raft_node.incarnation.0 {
            return Err(Status::failed_precondition("this node belongs to another cluster or incarnation"));
        }
        let removal =
            removal::lookup(&self.raft_node, NodeId(node)).map_err(|error| Status::internal(error.to_string()))?;
        let reply = match removal {
            Some(Removal { successor, revision, reported_by }) => NodeStatusReply {
                removed: true,
                successor: successor.map_or(0, |node| node.0),
                revision: revision.0,
                told_by: reported_by.0,
                ..NodeStatusReply::default()
            },
            None => {
                let row = self.raft_node.local_view().and_then(|view| view.node(NodeId(node)));
                let row = row.map_err(|error| Status::internal(error.to_string()))?;
                let keys = row.filter(|row| !row.removed).map(|row| row.certificate.into()).unwrap_or_default();
                NodeStatusReply { keys, ..NodeStatusReply::default() }
            }
        };
        Ok(Response::new(reply))
    }
}
