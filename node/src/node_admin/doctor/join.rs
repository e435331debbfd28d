//! The checks that an uninitialized node runs before it joins. They store nothing and do not spend the token.

use std::time::Duration;

use admin::types::{CheckJoinRequest, DiagnoseResponse, Finding, JoinPeer, ProbeJoinRequest, ProbeJoinResponse};
use admin::{Error, ErrorKind};
use bytes::Bytes;
use domain::limits::MEMBERS_PER_REGION_MAX;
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
    // A caller needs no key for this method, and must not be able to make a member dial an address.
    if server.phase.get().services().is_some() || server.keys().is_some() {
        let hint = "run `cluster-cli doctor` without --join, or select the new node with --node";
        return Err(Error::new(ErrorKind::FailedPrecondition, "this node already belongs to a cluster", hint));
    }
    let config = server.config();
    let credentials = Credentials::new(&config, &request.token)?;
    let contacted = async {
        let client = connect(&request.member, credentials.dialer.clone()).await?;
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
        if peer.node != request.replace && (!is_own_member(&request, peer) || peer.node == cluster.leader) {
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

/// A member without a name of its own has its region's.
fn name_or_region<'a>(name: &'a str, region: &'a str) -> &'a str {
    if name.is_empty() { region } else { name }
}

fn is_own_member(request: &CheckJoinRequest, peer: &JoinPeer) -> bool {
    peer.member == name_or_region(&request.member_name, &request.region)
}

fn check_admission(request: &CheckJoinRequest, cluster: &ProbeJoinResponse) -> Vec<Finding> {
    let mut found = vec![match cluster.leader {
        0 => Check::Quorum.failed("the member has no contact with a quorum", findings::QUORUM_HINT),
        _ => Check::Quorum.ok("the cluster has a leader"),
    }];
    found.extend((!request.token.is_empty()).then(|| match cluster.token_uses_left {
        0 => Check::Token.ok("the token is valid and unused"),
        uses => Check::Token.ok(format!("the token is valid; uses left: {uses}")),
    }));
    // None of these blocks: the cluster decides, and spends no token on a join that it refuses.
    found.extend(check_token_scope(request, cluster).or_else(|| check_name(request, cluster)));
    found
}

fn check_token_scope(request: &CheckJoinRequest, cluster: &ProbeJoinResponse) -> Option<Finding> {
    let CheckJoinRequest { region, replace, token, .. } = request;
    if !region.is_empty() && !cluster.token_region.is_empty() && cluster.token_region != *region {
        let message = format!("the token is for another region, {}", cluster.token_region);
        Some(Check::Region.failed(message, &TOKEN_HINT.replace("REGION", region)))
    } else if *replace != 0 && !token.is_empty() && cluster.token_region.is_empty() {
        Some(Check::Region.failed("only a token that names the region can replace its node", TOKEN_HINT))
    } else if *replace != 0 && cluster.token_uses_left != 0 {
        Some(Check::Region.failed("a token that was created with --uses cannot replace a node", TOKEN_HINT))
    } else {
        None
    }
}

fn check_name(request: &CheckJoinRequest, cluster: &ProbeJoinResponse) -> Option<Finding> {
    let CheckJoinRequest { region, member_name, replace, .. } = request;
    let name = name_or_region(member_name, region);
    let others = || cluster.peers.iter().filter(|peer| peer.node != *replace);
    // Neither name may be in use in another region, for a member or for the region itself.
    let taken = others().filter(|peer| peer.region != *region).find_map(|peer| {
        let is_used = |used: &&str| !used.is_empty() && (peer.region == *used || peer.member == *used);
        Some(([name, region.as_str()].into_iter().find(is_used)?, &peer.region))
    });
    if let Some((name, other)) = taken {
        let message = format!("the name {name} is already used in region {other}");
        return Some(Check::Region.failed(message, "choose another name"));
    }
    if let Some(JoinPeer { node, .. }) = others().find(|peer| is_own_member(request, peer)) {
        let hint = format!("choose another name, or add --replace {node} if that node is lost");
        return Some(Check::Region.failed(format!("{name} already has node {node}"), &hint));
    }
    let is_full = others().filter(|peer| peer.region == *region).count() >= MEMBERS_PER_REGION_MAX;
    is_full.then(|| {
        let hint = format!("remove one with `cluster-cli leave {region} --member NAME`");
        Check::Region.failed(format!("region {region} can have at most {MEMBERS_PER_REGION_MAX} members"), &hint)
    })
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
        Err(error) => {
            // Members trust each other's keys, also while the CA that the token names is being rotated.
            let blocks_join = !matches!(error, ProbeError::Untrusted | ProbeError::Rejected(_));
            let failure = Finding { blocks_join, ..findings::unreachable(address, &error) };
            (vec![failure], Check::Reachability.skipped("the member could not be asked to connect"))
        }
    };
    let label = |finding| Finding { peer: peer.region.clone(), peer_member: peer.member.clone(), ..finding };
    let outbound = outbound.into_iter().map(label);
    let both = outbound.chain([Finding { region: peer.region.clone(), member: peer.member.clone(), ..inbound }]);
    both.map(|finding| Finding { blocks_join: finding.blocks_join && is_leader, ..finding }).collect()
}

async fn check_return_path(config: &Config, credentials: &Credentials, client: Client) -> Finding {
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

    /// Paris has `size` members, and tokyo has one.
    fn cluster(size: u64) -> ProbeJoinResponse {
        let peer = |node, region: &str, member| JoinPeer { node, region: region.to_owned(), member, ..<_>::default() };
        let mut peers: Vec<_> = (1..=size).map(|node| peer(node, "paris", format!("paris-{node}"))).collect();
        peers.push(peer(9, "tokyo", "tokyo".to_owned()));
        ProbeJoinResponse { peers, ..ProbeJoinResponse::default() }
    }

    /// The reason why the join would be refused, or an empty string.
    fn refusal(cluster: &ProbeJoinResponse, region: &str, member: &str, replace: u64) -> String {
        let request =
            CheckJoinRequest { region: region.to_owned(), member_name: member.to_owned(), replace, ..<_>::default() };
        let mut findings = check_admission(&request, cluster).into_iter();
        findings.find(|finding| finding.check == "region").unwrap_or_default().message
    }

    #[test]
    fn sibling_needs_a_name_that_is_free_in_the_cluster() {
        for (region, member, expected) in [
            ("", "", ""),
            ("paris", "paris-3", ""),
            ("paris", "paris-2", "paris-2 already has node 2"),
            ("tokyo", "", "tokyo already has node 9"),
            ("paris", "tokyo", "the name tokyo is already used in region tokyo"),
            ("paris-1", "lyon", "the name paris-1 is already used in region paris"),
        ] {
            assert_eq!(refusal(&cluster(2), region, member, 0), expected);
        }
    }

    #[test]
    fn full_region_admits_only_a_replacement() {
        assert_eq!(refusal(&cluster(5), "paris", "paris-6", 0), "region paris can have at most 5 members");
        assert_eq!(refusal(&cluster(5), "paris", "paris-5", 5), "");
    }

    #[test]
    fn token_with_several_uses_replaces_no_node() {
        let cluster = ProbeJoinResponse { token_region: "paris".to_owned(), token_uses_left: 2, ..cluster(2) };
        assert!(refusal(&cluster, "paris", "paris-2", 2).contains("--uses"));
    }
}
