//! The checks that an uninitialized node runs before it joins. They store nothing and do not spend the token.

use std::time::Duration;

use admin::error::{Error, ErrorKind};
use admin::types::{CheckJoinRequest, DiagnoseResponse, Finding, JoinPeer, ProbeJoinRequest, ProbeJoinResponse};
use bytes::Bytes;
use domain::{ClusterId, NodeId, Token, TokenKind};
use futures_util::future::join_all;
use tls::{Key, PeerClient, PeerCredentials, PeerDialer, PeerTrust, sign_token_proof};
use tonic::Code;

use super::findings::{self, Check, blocking};
use super::{link, names, store};
use crate::config::Config;
use crate::peer_probe::{Client, ProbeError, TIMEOUT, call, connect, instance_id};
use crate::server::Server;

/// Covers the member's two waits: for a quorum, or for a connection to this node and its response.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(10);
const PEERS_MAX: usize = 64;
const TOKEN_HINT: &str = "create a token with `cluster-cli token create --join --region REGION`";
const OLDER_RELEASE: &str = "the member runs an older release, which cannot check the return path or the clock";

/// A temporary key and the token's proof for it. Empty for a cluster without mTLS.
#[derive(Default)]
struct Credentials {
    dialer: Option<PeerDialer>,
    proof: Bytes,
}

impl Credentials {
    fn new(config: &Config, token: &str) -> Result<Credentials, Error> {
        if token.is_empty() {
            let missing = || Error::invalid("a join token is required", TOKEN_HINT);
            return config.peer.insecure.then(Credentials::default).ok_or_else(missing);
        }
        let token = Token::parse(TokenKind::Join, token).map_err(|error| Error::invalid(error, TOKEN_HINT))?;
        let key = Key::generate();
        let client = PeerClient::new(&PeerCredentials::from_key(&key), PeerTrust::CaFingerprint(token.ca_key_id));
        let client = client.map_err(|error| Error::new(ErrorKind::Internal, error, "retry"))?;
        Ok(Credentials { dialer: Some(client.dialer(None)), proof: sign_token_proof(&token.secret, key.id()).into() })
    }

    fn request(&self) -> ProbeJoinRequest {
        ProbeJoinRequest { proof: self.proof.clone(), ..ProbeJoinRequest::default() }
    }
}

pub(crate) async fn check(server: &Server, request: CheckJoinRequest) -> Result<DiagnoseResponse, Error> {
    // Any local user may call this method, and must not be able to make a member dial an address.
    if server.phase.get().services().is_some() || server.keys().is_some() {
        let hint = "run `cluster-cli doctor` without --join, or select the new node with --node";
        return Err(Error::new(ErrorKind::FailedPrecondition, "this node already belongs to a cluster", hint));
    }
    let config = server.config();
    let credentials = Credentials::new(&config, &request.token)?;
    let contacted = async {
        let mut client = connect(&request.member, credentials.dialer.clone()).await?;
        let probe = ProbeJoinRequest { confirm_leader: true, ..credentials.request() };
        call(MEMBER_TIMEOUT, client.probe_join(probe)).await
    };
    let (admission, cluster) = match contacted.await {
        Ok(cluster) => (check_admission(&request, &cluster), cluster),
        Err(error) => {
            let has_earlier_attempt = config.storage.data.join("join").exists();
            (vec![explain_contact(&request.member, &error, has_earlier_attempt)], ProbeJoinResponse::default())
        }
    };
    let mut links = Vec::new();
    for peer in cluster.peers.iter().take(PEERS_MAX) {
        // Skip this node's predecessor and its own interrupted join.
        if peer.node != request.replace && (peer.region != request.region || peer.node == cluster.leader) {
            links.push(check_peer(&config, &credentials, peer, peer.node == cluster.leader));
        }
    }
    let (links, names, store) = tokio::join!(
        join_all(links),
        names::check(server, Some(&cluster.dns_name)),
        store::check(server, ClusterId::from_hex(&cluster.cluster))
    );
    Ok(DiagnoseResponse { findings: [admission, vec![blocking(store)], names, links.concat()].concat() })
}

fn explain_contact(member: &str, error: &ProbeError, has_earlier_attempt: bool) -> Finding {
    match error {
        ProbeError::Untrusted => {
            let cause = "is not in the cluster that issued this token, or the CA was rotated after a node removal";
            blocking(Check::Certificate.failed(format!("{member} {cause}"), TOKEN_HINT))
        }
        ProbeError::Rejected(status) => match status.code() {
            Code::Unimplemented => Check::Reachability.warning(OLDER_RELEASE, "upgrade the member for these checks"),
            // An interrupted join has spent its token, and resumes with the key that it stored.
            Code::PermissionDenied if has_earlier_attempt => {
                Check::Token.warning(error, "only a join that this node began with the same token can continue")
            }
            Code::PermissionDenied | Code::Unauthenticated => blocking(Check::Token.failed(error, TOKEN_HINT)),
            _ => Check::Quorum.failed(format!("member {member}: {error}"), "retry, or use another member"),
        },
        _ => blocking(findings::unreachable(member, error)),
    }
}

fn check_admission(request: &CheckJoinRequest, cluster: &ProbeJoinResponse) -> Vec<Finding> {
    let CheckJoinRequest { region, replace, token, .. } = request;
    let mut found = vec![match cluster.leader {
        0 => Check::Quorum.failed("the member has no contact with a quorum", findings::QUORUM_HINT),
        _ => Check::Quorum.ok("the cluster has a leader"),
    }];
    found.extend((!token.is_empty()).then(|| Check::Token.ok("the token is valid and unused")));
    let occupant = cluster.peers.iter().find(|peer| peer.region == *region && peer.node != *replace);
    // None of these blocks: the cluster decides, and spends no token on a join that it refuses.
    if !region.is_empty() && !cluster.token_region.is_empty() && cluster.token_region != *region {
        let message = format!("the token is for another region, {}", cluster.token_region);
        found.push(Check::Region.failed(message, &TOKEN_HINT.replace("REGION", region)));
    } else if *replace != 0 && !token.is_empty() && cluster.token_region.is_empty() {
        found.push(Check::Region.failed("only a token that names the region can replace its node", TOKEN_HINT));
    } else if let Some(JoinPeer { node, .. }) = occupant {
        let hint = format!("choose another name, or add --replace {node} if that node is lost");
        found.push(Check::Region.failed(format!("{region} already has node {node}"), &hint));
    }
    found
}

/// Checks both directions. A join needs only the leader, so the paths to other members never block it.
async fn check_peer(config: &Config, credentials: &Credentials, peer: &JoinPeer, is_leader: bool) -> Vec<Finding> {
    let via = config.peer.via.0.get(&NodeId(peer.node));
    let address = via.unwrap_or(&peer.address);
    let measured = async {
        let client = connect(address, credentials.dialer.clone()).await?;
        let sample = link::measure(|| async {
            let reply = call(TIMEOUT, client.clone().probe_join(credentials.request())).await?;
            if reply.node == peer.node { Ok((reply.wall_ms, reply.profile)) } else { Err(ProbeError::WrongNode) }
        });
        Ok((sample.await?, check_return_path(config, credentials, client.clone()).await))
    };
    let (outbound, inbound) = match measured.await {
        Ok((sample, inbound)) => (findings::measured(address, &sample, config.raft.profile), inbound),
        Err(ProbeError::Rejected(status)) if status.code() == Code::Unimplemented => {
            (vec![findings::reachable(address)], Check::Reachability.skipped(OLDER_RELEASE))
        }
        Err(error) => {
            // Members trust each other's keys, also while the CA that the token names is being rotated.
            let blocks_join = !matches!(error, ProbeError::Untrusted | ProbeError::Rejected(_));
            let failure = Finding { blocks_join, ..findings::unreachable(address, &error) };
            (vec![failure], Check::Reachability.skipped("the member could not be asked to connect"))
        }
    };
    let outbound = outbound.into_iter().map(|finding| Finding { peer: peer.region.clone(), ..finding });
    let both = outbound.chain([Finding { region: peer.region.clone(), ..inbound }]);
    both.map(|finding| Finding { blocks_join: finding.blocks_join && is_leader, ..finding }).collect()
}

async fn check_return_path(config: &Config, credentials: &Credentials, mut client: Client) -> Finding {
    let request =
        ProbeJoinRequest { dial_back: config.peer_address(), instance: instance_id(), ..credentials.request() };
    match call(MEMBER_TIMEOUT, client.probe_join(request)).await {
        Ok(response) => response.dial_back.unwrap_or_default(),
        Err(error) => Check::Reachability.warning(format!("the member did not report its result: {error}"), "retry"),
    }
}

#[cfg(test)]
mod tests {
    use tonic::Status;

    use super::*;

    #[test]
    fn spent_token_blocks_only_a_first_attempt() {
        let spent = ProbeError::Rejected(Status::permission_denied("unknown token"));
        assert_eq!([false, true].map(|resumed| explain_contact("a:1", &spent, resumed).blocks_join), [true, false]);
    }

    #[test]
    fn older_member_does_not_block_a_join() {
        assert!(!explain_contact("a:1", &ProbeError::Rejected(Status::unimplemented("")), false).blocks_join);
    }
}
