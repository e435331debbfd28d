//! A gRPC client for the parts of the admin API that tests use: bootstrap, status, access control and policies.

use std::collections::BTreeSet;
use std::time::Duration;

use domain::{KeyId, Token, TokenKind};
use proto::admin::{
    Actions, AdminClient, ClusterStatusRequest, FollowerLease, Globs, InitRequest, InviteRequest, JoinRequest,
    LeaveRequest, MemberRef, MemberStatus, NewMember, NodeStatusRequest, NodeStatusResponse, Phase, Places, Quota,
    RegionMember, RegionState, RegionStatus, RequireLoginRequest, Retention, SetGrantRequest, SetPolicyRequest,
    SetPrincipalRequest, ShowAccessRequest, ShowTrustRequest, SyncRequest, TransferLeaderRequest,
};
use ring::rand::{SecureRandom as _, SystemRandom};
use tls::token_id_from_secret;
use tonic::Code;
use tonic::transport::Endpoint;

use crate::layout::Member;

/// Timeout for connecting and for status queries.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for calls that change the cluster, such as a join.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

/// The status that a node reports.
#[derive(Clone, Debug)]
pub struct NodeStatus {
    /// The node is a running member of a cluster.
    pub is_member: bool,
    /// The node is waiting for `init` or `join`.
    pub is_unjoined: bool,
    /// The node's id, or 0 while it is unjoined.
    pub node: u64,
    /// The leader's id, or 0 if none is known.
    pub leader: u64,
    pub is_leader: bool,
    /// The node had contact with a quorum within the last lease period.
    pub has_quorum: bool,
    /// Raft term.
    pub term: u64,
    /// How long the leader may be silent before the node starts an election.
    pub election_timeout_ms: u64,
    /// Last applied index.
    pub applied: u64,
    /// The node's claim on its blob store has been applied.
    pub is_store_open: bool,
    /// A log index and the state hash at that index.
    pub state_hash: (u64, Vec<u8>),
    /// Blobs fetched since the node started.
    pub fetched_blobs: u64,
    /// Corrupt replicas found since the node started.
    pub corrupt_replicas: u64,
    /// The guarantees that the node currently cannot provide.
    pub degraded: Vec<String>,
    /// The number of peers whose round trip the node has measured.
    pub measured_peers: usize,
    /// Empty unless the node leads.
    pub follower_leases: Vec<FollowerLease>,
}

impl From<NodeStatusResponse> for NodeStatus {
    fn from(status: NodeStatusResponse) -> NodeStatus {
        NodeStatus {
            is_member: status.phase() == Phase::Member,
            is_unjoined: status.phase() == Phase::Unjoined,
            node: status.node,
            leader: status.leader,
            is_leader: status.is_leader,
            has_quorum: status.quorum_heard,
            term: status.term,
            election_timeout_ms: status.timing.map_or(0, |timing| timing.election_timeout_ms),
            applied: status.applied,
            is_store_open: status.store_open,
            state_hash: (status.state_hash_index, status.state_hash.to_vec()),
            fetched_blobs: status.fetched_blobs,
            corrupt_replicas: status.copies_damaged,
            degraded: status.impaired,
            measured_peers: status.links.iter().filter(|link| link.round_trip_us.is_some()).count(),
            follower_leases: status.leases.map(|leases| leases.followers).unwrap_or_default(),
        }
    }
}

/// One member in the cluster status.
#[derive(Clone, Debug)]
pub struct MemberSummary {
    pub name: String,
    pub is_ready: bool,
    /// Blobs that the member still has to fetch.
    pub backlog_blobs: u64,
    /// Age of the oldest blob in the backlog.
    pub lag: Duration,
}

impl From<&RegionMember> for MemberSummary {
    fn from(member: &RegionMember) -> MemberSummary {
        MemberSummary {
            name: member.name.clone(),
            is_ready: member.state() == RegionState::Ready,
            backlog_blobs: member.backlog_blobs,
            lag: Duration::from_millis(member.lag_ms),
        }
    }
}

/// One region in the cluster status. It is ready if any member is, and has the largest backlog of its members.
#[derive(Clone, Debug)]
pub struct RegionSummary {
    pub name: String,
    /// The region counts towards durability.
    pub is_ready: bool,
    /// Blobs that the region still has to fetch.
    pub backlog_blobs: u64,
    pub backlog_bytes: u64,
    /// Age of the oldest blob in the backlog.
    pub lag: Duration,
    pub members: Vec<MemberSummary>,
}

impl From<RegionStatus> for RegionSummary {
    fn from(region: RegionStatus) -> RegionSummary {
        let is_ready = region.state() == RegionState::Ready;
        let backlog_blobs = region.backlog_blobs;
        let lag = Duration::from_millis(region.lag_ms);
        let members = region.members.iter().map(MemberSummary::from).collect();
        RegionSummary { name: region.name, is_ready, backlog_blobs, backlog_bytes: region.backlog_bytes, lag, members }
    }
}

/// The cluster as one node sees it.
#[derive(Clone, Debug)]
pub struct ClusterStatus {
    /// Applied index of the responding node.
    pub revision: u64,
    /// The leader's id, or 0 if none is known.
    pub leader: u64,
    /// Format level in force.
    pub format_level: u32,
    pub regions: Vec<RegionSummary>,
    /// The id and error of each unreachable node.
    pub unreachable: Vec<(u64, String)>,
    pub voters: BTreeSet<u64>,
    /// A learner is due to become a voter.
    pub is_vote_pending: bool,
}

impl ClusterStatus {
    /// Finds a member in any region.
    pub fn member(&self, name: &str) -> Option<&MemberSummary> {
        self.regions.iter().flat_map(|region| &region.members).find(|member| member.name == name)
    }
}

/// An admin API client of one node.
#[derive(Clone, Debug)]
pub struct Admin {
    client: AdminClient,
    status_timeout: Duration,
}

impl Admin {
    /// Connects to `peer`: either the `host:port` of an unauthenticated peer listener, or `unix:` and the path of an
    /// admin socket.
    pub async fn connect(peer: &str) -> Result<Admin, String> {
        let address = match peer.strip_prefix("unix:") {
            Some(path) => format!("unix://{path}"),
            None => format!("http://{peer}"),
        };
        let endpoint = Endpoint::from_shared(address).map_err(|error| error.to_string())?;
        let channel =
            endpoint.connect_timeout(QUERY_TIMEOUT).connect().await.map_err(|error| format!("{peer}: {error:?}"))?;
        Ok(Admin { client: AdminClient::new(channel).with_timeout(COMMAND_TIMEOUT), status_timeout: QUERY_TIMEOUT })
    }

    /// For the RPCs that have no method here.
    pub fn client(&self) -> &AdminClient {
        &self.client
    }

    /// Waits this long for a status. The default is short, for callers that expect frozen nodes.
    pub fn with_status_timeout(self, status_timeout: Duration) -> Admin {
        Admin { status_timeout, ..self }
    }

    pub async fn node_status(&mut self) -> Result<NodeStatus, String> {
        let request = NodeStatusRequest {};
        let response = self
            .client
            .with_timeout(self.status_timeout)
            .node_status(request)
            .await
            .map_err(|status| format_status(&status))?;
        Ok(response.into())
    }

    pub async fn cluster_status(&mut self) -> Result<ClusterStatus, String> {
        let request = ClusterStatusRequest {};
        let response = self
            .client
            .with_timeout(self.status_timeout * 2)
            .cluster_status(request)
            .await
            .map_err(|status| format_status(&status))?;
        let unreachable = |member: MemberStatus| member.status.is_none().then_some((member.node, member.unreachable));
        let voters = response.members.iter().filter(|member| member.votes).map(|member| member.node).collect();
        Ok(ClusterStatus {
            voters,
            is_vote_pending: response.members.iter().any(|member| member.awaits_vote),
            revision: response.revision,
            leader: response.leader,
            format_level: response.format_level,
            regions: response.regions.into_iter().map(RegionSummary::from).collect(),
            unreachable: response.members.into_iter().filter_map(unreachable).collect(),
        })
    }

    /// Requires registry clients to authenticate. Returns the revision.
    pub async fn require_login(&mut self) -> Result<u64, String> {
        let request = RequireLoginRequest { required: true };
        Ok(self.client.require_login(request).await.map_err(|status| format_status(&status))?.revision)
    }

    /// Creates a robot. Returns the revision, or 0 if the robot already exists.
    pub async fn set_robot(&mut self, name: &str, secret_hash: &str) -> Result<u64, String> {
        let request = SetPrincipalRequest {
            name: name.to_owned(),
            kept: secret_hash.to_owned(),
            is_new: true,
            ..SetPrincipalRequest::default()
        };
        match self.client.set_principal(request).await {
            Ok(response) => Ok(response.revision),
            Err(status) if status.code() == Code::FailedPrecondition && self.has_principal(name).await? => Ok(0),
            Err(status) => Err(format_status(&status)),
        }
    }

    async fn has_principal(&mut self, name: &str) -> Result<bool, String> {
        let request = ShowAccessRequest::default();
        let access = self.client.show_access(request).await.map_err(|status| format_status(&status))?;
        Ok(access.principals.iter().any(|principal| principal.name == name))
    }

    async fn has_certificates(&mut self) -> Result<bool, String> {
        let trust = self.client.show_trust(ShowTrustRequest {}).await.map_err(|status| format_status(&status))?;
        Ok(trust.has_certificates)
    }

    /// Replaces a robot's secret. Returns the revision.
    pub async fn renew_robot(&mut self, name: &str, secret_hash: &str) -> Result<u64, String> {
        let request = SetPrincipalRequest { name: name.to_owned(), kept: secret_hash.to_owned(), ..Default::default() };
        Ok(self.client.set_principal(request).await.map_err(|status| format_status(&status))?.revision)
    }

    /// Rotates the CA, the cluster key and the token signing key.
    pub async fn rotate_keys(&mut self) -> Result<(), String> {
        let request = proto::admin::RenewSecretsRequest {};
        self.client.renew_secrets(request).await.map(drop).map_err(|status| format_status(&status))
    }

    /// Grants or revokes pull, push and delete on a prefix. Returns the revision.
    pub async fn grant(&mut self, prefix: &str, grantee: &str, is_granted: bool) -> Result<u64, String> {
        let actions = Some(Actions { pull: is_granted, push: is_granted, delete: is_granted, ..Actions::default() });
        let (prefix, grantee) = (prefix.to_owned(), grantee.to_owned());
        let request = SetGrantRequest { prefix, grantee, actions, ..Default::default() };
        Ok(self.client.set_grant(request).await.map_err(|status| format_status(&status))?.revision)
    }

    /// Bootstraps a cluster on this node. Returns the node id.
    pub async fn init(&mut self, region: &str, durability: &str) -> Result<u64, String> {
        self.send_init(InitRequest {
            region: region.to_owned(),
            durability: durability.to_owned(),
            ..InitRequest::default()
        })
        .await
    }

    /// Like [`Admin::init`], for a member that may have a name or a zone.
    pub async fn init_as(&mut self, member: Member, durability: &str) -> Result<u64, String> {
        let (region, new_member) = identity_fields(member);
        self.send_init(InitRequest { region, new_member, durability: durability.to_owned(), ..InitRequest::default() })
            .await
    }

    async fn send_init(&mut self, request: InitRequest) -> Result<u64, String> {
        let response = self.client.init(request).await.map_err(|status| format_status(&status))?;
        Ok(response.node.map_or(0, |node| node.node))
    }

    /// Creates a single-use join token for `region`. Returns an empty string if the cluster has no mTLS.
    pub async fn create_join_token(&mut self, region: &str) -> Result<String, String> {
        let secret = random_secret();
        let token = Token { kind: TokenKind::Join, ca_key_id: KeyId::default(), secret };
        let invitation = token_id_from_secret(&token.secret).as_bytes().to_vec().into();
        let request =
            InviteRequest { invitation, ttl_ms: 600_000, name: region.to_owned(), ..InviteRequest::default() };
        match self.client.invite(request).await {
            Ok(response) => {
                let ca_key_id = KeyId::from_slice(&response.authority).ok_or("invalid CA key id")?;
                Ok(Token { ca_key_id, ..token }.reveal())
            }
            Err(status) if status.code() == Code::FailedPrecondition && !self.has_certificates().await? => {
                Ok(String::new())
            }
            Err(status) => Err(format_status(&status)),
        }
    }

    /// Joins this node to the cluster of the node whose peer address is `peer`. Returns the node id.
    pub async fn join(&mut self, peer: &str, region: &str, replace: Option<u64>, token: &str) -> Result<u64, String> {
        self.send_join(JoinRequest { region: region.to_owned(), ..join_request(peer, replace, token) }).await
    }

    /// Like [`Admin::join`], for a member that may have a name or a zone, or be a witness.
    pub async fn join_as(
        &mut self,
        peer: &str,
        member: Member,
        replace: Option<u64>,
        token: &str,
    ) -> Result<u64, String> {
        let (region, new_member) = identity_fields(member);
        let witness = member.is_witness;
        self.send_join(JoinRequest { region, new_member, witness, ..join_request(peer, replace, token) }).await
    }

    async fn send_join(&mut self, request: JoinRequest) -> Result<u64, String> {
        let response = self.client.join(request).await.map_err(|status| format_status(&status))?;
        Ok(response.node.map_or(0, |node| node.node))
    }

    /// Decommissions a region of one member and waits for completion. Fails while it holds the last replica of a blob.
    pub async fn leave(&mut self, region: &str) -> Result<(), String> {
        self.decommission(LeaveRequest { region: region.to_owned(), ..LeaveRequest::default() }).await
    }

    /// Like [`Admin::leave`], for one member of a region of any size.
    pub async fn leave_member(&mut self, member: Member) -> Result<(), String> {
        let member = Some(MemberRef { region: member.region.to_owned(), name: member.name.to_owned() });
        self.decommission(LeaveRequest { member, ..LeaveRequest::default() }).await
    }

    pub async fn decommission(&mut self, mut request: LeaveRequest) -> Result<(), String> {
        loop {
            let progress = self.client.leave(request.clone()).await.map_err(|status| format_status(&status))?;
            if !progress.under_way {
                return Ok(());
            }
            request.follow = progress.revision;
        }
    }

    /// Sets the durability of a repository prefix.
    pub async fn set_durability(&mut self, prefix: &str, durability: &str) -> Result<(), String> {
        let durability = Some(durability.to_owned());
        self.set_policy(SetPolicyRequest { prefix: prefix.to_owned(), durability, ..SetPolicyRequest::default() }).await
    }

    /// Places the blobs of a prefix in a single region.
    pub async fn set_placement(&mut self, prefix: &str, region: &str) -> Result<(), String> {
        let placement = Some(Places { regions: vec![region.to_owned()] });
        let request = SetPolicyRequest { prefix: prefix.to_owned(), placement, ..SetPolicyRequest::default() };
        self.set_policy(request).await
    }

    /// Starts anti-entropy: the node compares its store with the metadata and with other stores.
    pub async fn start_sync(&mut self) -> Result<(), String> {
        let request = SyncRequest::default();
        self.client.with_timeout(QUERY_TIMEOUT).sync(request).await.map(drop).map_err(|status| format_status(&status))
    }

    /// Sets whether a prefix accepts manifests with missing children.
    pub async fn set_sparse(&mut self, prefix: &str, accepted: bool) -> Result<(), String> {
        let sparse = Some(accepted);
        self.set_policy(SetPolicyRequest { prefix: prefix.to_owned(), sparse, ..SetPolicyRequest::default() }).await
    }

    /// Makes the matching tags under a prefix immutable.
    pub async fn set_immutable_tags(&mut self, prefix: &str, glob: &str) -> Result<(), String> {
        let immutable_tags = Some(Globs { globs: vec![glob.to_owned()] });
        let request = SetPolicyRequest { prefix: prefix.to_owned(), immutable_tags, ..SetPolicyRequest::default() };
        self.set_policy(request).await
    }

    /// Sets the registry-wide grace period of garbage collection.
    pub async fn set_grace(&mut self, grace: Duration) -> Result<(), String> {
        let gc_grace_ms = Some(u64::try_from(grace.as_millis()).unwrap_or(u64::MAX));
        self.set_policy(SetPolicyRequest { gc_grace_ms, ..SetPolicyRequest::default() }).await
    }

    /// Retains the newest `last` tags under a prefix, and untagged manifests for `untagged`.
    pub async fn set_retention(&mut self, prefix: &str, last: u32, untagged: Duration) -> Result<(), String> {
        let untagged_ms = Some(u64::try_from(untagged.as_millis()).unwrap_or(u64::MAX));
        let retention = Some(Retention { last: Some(last), untagged_ms, ..Retention::default() });
        self.set_policy(SetPolicyRequest { prefix: prefix.to_owned(), retention, ..SetPolicyRequest::default() }).await
    }

    /// Limits the number of manifests under a prefix.
    pub async fn set_quota(&mut self, prefix: &str, manifests: u64) -> Result<(), String> {
        let quota = Some(Quota { manifests: Some(manifests), ..Quota::default() });
        self.set_policy(SetPolicyRequest { prefix: prefix.to_owned(), quota, ..SetPolicyRequest::default() }).await
    }

    /// Grants `grantee` push on each prefix, limited to its globs.
    pub async fn grant_push_to_all(
        &mut self,
        grantee: &str,
        grants: impl IntoIterator<Item = (String, Vec<String>)>,
    ) -> Result<(), String> {
        use futures_util::{StreamExt as _, TryStreamExt as _};
        let actions = Some(proto::admin::Actions { push: true, ..Default::default() });
        let calls = futures_util::stream::iter(grants).map(|(prefix, tags)| {
            let (client, grantee) = (self.client.clone(), grantee.to_owned());
            let request = proto::admin::SetGrantRequest { prefix, grantee, actions, tags, keep: Vec::new() };
            async move { client.set_grant(request).await.map(drop).map_err(|status| format_status(&status)) }
        });
        calls.buffer_unordered(16).try_collect().await
    }

    async fn set_policy(&mut self, request: SetPolicyRequest) -> Result<(), String> {
        self.client.set_policy(request).await.map(drop).map_err(|status| format_status(&status))
    }

    /// Transfers leadership to the region or member `to`, or to the most up-to-date voter if it is empty.
    pub async fn transfer_leader(&mut self, to: &str) -> Result<(), String> {
        let request = TransferLeaderRequest { to: to.to_owned() };
        self.client.transfer_leader(request).await.map(drop).map_err(|status| format_status(&status))
    }
}

/// The `region` and `new_member` of a request. Only one is set.
fn identity_fields(member: Member) -> (String, Option<NewMember>) {
    let region = member.region.to_owned();
    if member.name == member.region && member.zone.is_none() {
        return (region, None);
    }
    let zone = member.zone.unwrap_or_default().to_owned();
    (String::new(), Some(NewMember { region, name: member.name.to_owned(), zone }))
}

fn join_request(peer: &str, replace: Option<u64>, token: &str) -> JoinRequest {
    let replace = replace.unwrap_or(0);
    JoinRequest { member: peer.to_owned(), replace, token: token.to_owned(), ..JoinRequest::default() }
}

fn random_secret() -> [u8; 32] {
    let mut bytes = [0; 32];
    SystemRandom::new().fill(&mut bytes).expect("the system RNG works");
    bytes
}

fn format_status(status: &tonic::Status) -> String {
    format!("{:?}: {}", status.code(), status.message())
}
