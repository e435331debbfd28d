//! Responds to the probes of callers that are not members.

use std::time::Duration;

use admin::phase::Phase;
use admin::types::{Finding, HelloRequest, HelloResponse, JoinPeer, ProbeJoinRequest, ProbeJoinResponse};
use admin::{Error, ErrorKind, Services};
use bytes::Bytes;
use consensus::{ReadConsistency, bootstrap};
use domain::{ClusterId, NodeId};
use state::outcome::InvalidCommand;
use state::rows::{self, TokenPurpose};
use tls::{Caller, verify_token_proof};
use tokio::sync::Semaphore;

use super::findings::{self, Check};
use super::link;
use crate::cluster_cert;
use crate::peer_probe::{ProbeError, TIMEOUT, call, connect, instance_id};
use crate::server::Server;

const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);
static DIAL_BACKS: Semaphore = Semaphore::const_new(8);

pub(crate) fn hello(server: &Server, request: &HelloRequest) -> HelloResponse {
    let is_member = match server.phase.get() {
        phase if phase.services().is_some() => Some(true),
        // A failed bootstrap can leave an identity behind.
        Phase::Unjoined => bootstrap::read_member_id(&server.config().storage.data).ok().map(|id| id.is_some()),
        _ => None,
    };
    let cluster = ClusterId::from_slice(&request.cluster).filter(|_| !tls::drill::is_active());
    let membership = cluster.map(|cluster| describe_membership(server, cluster)).unwrap_or_default();
    HelloResponse {
        is_member,
        is_same_instance: request.instance == instance_id(),
        is_in_cluster: membership.is_in_cluster.or(Some(false)),
        ..membership
    }
}

/// Empty unless this node is a member of `cluster`.
fn describe_membership(server: &Server, cluster: ClusterId) -> HelloResponse {
    let Some(services) = server.phase.get().services() else {
        let local = bootstrap::read_local_node(&server.config().storage.data).ok().flatten();
        return HelloResponse { is_in_cluster: local.map(|it| it.cluster == cluster), ..HelloResponse::default() };
    };
    let metadata = &services.metadata;
    if metadata.identity().cluster != cluster || metadata.removal().is_some() {
        return HelloResponse::default();
    }
    HelloResponse {
        is_in_cluster: Some(true),
        incarnation: metadata.incarnation().0,
        node: metadata.identity().node.0,
        voters: metadata.voters().into_iter().map(|node| node.0).collect(),
        ..HelloResponse::default()
    }
}

pub(crate) async fn probe_join(
    server: &Server,
    services: &Services,
    caller: Option<Caller>,
    request: ProbeJoinRequest,
) -> Result<ProbeJoinResponse, Error> {
    let (token_region, token_uses_left) = authorize(services, caller, &request.proof).await?;
    let metadata = &services.metadata;
    let has_leader = request.confirm_leader && catch_up(services).await;
    let (members, nodes, zone) = {
        let view = metadata.local_view()?;
        (link::members(&view)?, view.nodes()?, view.dns_zone()?)
    };
    let dial_back = match request.dial_back.as_str() {
        "" => None,
        address => Some(dial_back(server, &nodes, address, request.instance).await),
    };
    let peer = |(node, member): (rows::Node, rows::Member)| JoinPeer {
        node: node.id.0,
        region: member.region_name.to_string(),
        member: member.name.to_string(),
        address: node.peer_address,
    };
    let dns_name = zone.map(|zone| zone.settings.name).unwrap_or_default();
    let regions = server.dns_server.zone_status(services)?.regions;
    let certificate = metadata.local_view()?.certificate()?.unwrap_or_default();
    let certificate_names = match cluster_cert::pair(services, &certificate) {
        _ if !certificate.directory.is_empty() => vec![dns_name.clone(), format!("*.{dns_name}")],
        pair => pair.map(|pair| pair.names().to_vec()).unwrap_or_default(),
    };
    let oldest_first = regions.iter().flat_map(|region| &region.members);
    Ok(ProbeJoinResponse {
        public_url: server.config().public_url(),
        serves_dns: regions.iter().any(|region| !region.name_servers().is_empty()),
        certificate_names,
        is_public: crate::dns::is_public(oldest_first.map(|member| &member.addresses.registry[..])),
        node: metadata.identity().node.0,
        wall_ms: runtime::clock::wall_ms(),
        profile: server.profile_name().to_owned(),
        cluster: metadata.identity().cluster.to_string(),
        peers: members.into_iter().map(peer).collect(),
        leader: metadata.quorum().leader.filter(|_| has_leader).map_or(0, |leader| leader.0),
        token_region,
        token_uses_left,
        format_level: metadata.format_level(),
        dns_name,
        dial_back,
    })
}

/// Requires an unused join token, unless the cluster has no mTLS. Returns the region that the token is restricted to,
/// and the remaining uses of a multi-use token.
async fn authorize(services: &Services, caller: Option<Caller>, proof: &[u8]) -> Result<(String, u32), Error> {
    if services.metadata.keys().is_none() {
        return Ok((String::new(), 0));
    }
    let denied = || Error::new(ErrorKind::PermissionDenied, InvalidCommand::UnknownToken, "");
    let key = caller.and_then(|caller| caller.public_key).ok_or_else(denied)?;
    let token = verify_token_proof(proof, key.id()).ok_or_else(denied)?;
    let purpose = || services.metadata.local_view()?.token_purpose(token);
    // The token may have just been created in another region.
    if purpose()?.is_none() && !catch_up(services).await {
        return Err(Error::new(ErrorKind::Unavailable, "it has no quorum, so it cannot verify the token", ""));
    }
    match purpose()? {
        Some(TokenPurpose::Join(region)) => Ok((region.map(|region| region.to_string()).unwrap_or_default(), 0)),
        Some(TokenPurpose::JoinMany { region, uses }) => Ok((region.to_string(), uses)),
        _ => Err(denied()),
    }
}

/// True if a leader confirmed that the local state is current.
async fn catch_up(services: &Services) -> bool {
    let read = services.metadata.view(ReadConsistency::Linearizable, None);
    matches!(tokio::time::timeout(QUORUM_TIMEOUT, read).await, Ok(Ok(_)))
}

/// Connects to the joining node as this member will after the join.
async fn dial_back(server: &Server, nodes: &[rows::Node], address: &str, instance: Bytes) -> Finding {
    let Ok(_permit) = DIAL_BACKS.try_acquire() else {
        return Check::Reachability.warning("the member is busy checking other joins", "retry");
    };
    if instance.len() != instance_id().len() {
        return Check::Reachability.skipped("the request has no valid instance id");
    }
    let config = server.config();
    let next_id = NodeId(nodes.iter().map(|node| node.id.0).max().unwrap_or(0) + 1);
    let target = config.peer.via.0.get(&next_id).map_or(address, String::as_str);
    // An interrupted join keeps its id, for which `peer.via` may name another address.
    let may_resume = nodes.iter().any(|node| !node.removed && node.peer_address == address);
    let is_certain = !may_resume || config.peer.via.0.is_empty();
    let request = HelloRequest { instance, ..HelloRequest::default() };
    let response = async { call(TIMEOUT, connect(target, None).await?.hello(request)).await };
    let failure = match response.await {
        Ok(HelloResponse { is_same_instance: true, .. }) => return findings::reachable(target),
        // Do not pass on what another server said.
        Ok(_) | Err(ProbeError::Rejected(_)) => ProbeError::WrongNode,
        Err(error) => error,
    };
    let finding = Finding { blocks_join: is_certain, ..findings::unreachable(target, &failure) };
    if matches!(failure, ProbeError::Refused | ProbeError::WrongProtocol) {
        let hint = "make the new node's peer.address lead to its peer.listen, and open that port to the other regions";
        return Finding { hint: hint.to_owned(), ..finding };
    }
    finding
}
