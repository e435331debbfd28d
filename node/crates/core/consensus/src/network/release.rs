//! Refuses peers whose release is too old.
//!
//! No Raft message of 853f3a62 or an earlier release names that release, and the format level in a node's row may be a
//! configured limit. So a node asks each peer to decode a command of [`FORMAT_LEVEL_MIN`], with every new connection.
//! It stops once that level is active, because a program that does not support it can no longer run in the cluster.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use domain::{MemberId, NodeId, RequestId, Revision};
use futures_util::future::{BoxFuture, try_join};
use parking_lot::Mutex;
use runtime::clock::{self, Instant};
use state::command::{Command, Proposal, ProposalSource};
use state::{FORMAT_LEVEL_MIN, wire};
use tls::PeerDialer;
use tokio::sync::watch;
use tonic::codegen::Service;
use tonic::metadata::MetadataMap;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Code, Status};

use super::join_protocol::{AdmitRequest, JoinClient};

/// The gRPC metadata key with the highest format level of the caller's program. 853f3a62 does not send it.
pub(crate) const LEVEL_HEADER: &str = "longshore-format-level";
/// How a node answers a join request that it can decode, but that holds another command. The wording of 853f3a62.
pub(crate) const NOT_A_JOIN: &str = "the proposal is not a join command";
/// Follows the name of a peer that is refused.
pub(crate) const TOO_OLD: &str = "runs a release older than 853f3a62";
pub(crate) const UPGRADE_ADVICE: &str = "stop all nodes once and upgrade them together, or upgrade through 853f3a62";

/// Covers the handshakes and one call.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// A refused peer is asked again after this time. Otherwise each heartbeat would open two connections.
const REFUSAL_LIFETIME: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Release {
    Supported,
    TooOld,
}

fn probe_proposal() -> Proposal {
    Proposal {
        request: RequestId::default(),
        as_of: Revision(0),
        wall_ms: 0,
        actor: String::new(),
        member: MemberId(0),
        source: ProposalSource::default(),
        command: Command::ReportDeployments(Box::default()),
    }
}

/// Needs no membership and changes nothing: every release decodes a join request first, and rejects other commands.
pub(crate) async fn probe(channel: Channel) -> Result<Release, Status> {
    let request = AdmitRequest { proposal: wire::encode_proposal(&probe_proposal()), ..AdmitRequest::default() };
    match tokio::time::timeout(PROBE_TIMEOUT, JoinClient::new(channel).mint(request)).await {
        Ok(Err(status)) if status.code() != Code::InvalidArgument => Err(status),
        Ok(Err(status)) if status.message() == NOT_A_JOIN => Ok(Release::Supported),
        Ok(Err(_)) => Ok(Release::TooOld),
        Ok(Ok(_)) => Err(Status::internal("accepted a request that is not a join")),
        Err(_) => Err(Status::deadline_exceeded("timed out; try again")),
    }
}

/// True if a request itself shows that its sender is supported.
pub(crate) fn states_supported_level(metadata: &MetadataMap) -> bool {
    let level = metadata.get(LEVEL_HEADER).and_then(|value| value.to_str().ok()?.parse::<u32>().ok());
    level.is_some_and(|level| level >= FORMAT_LEVEL_MIN)
}

/// The result of the latest probe of each peer.
#[derive(Default)]
pub(crate) struct PeerReleases {
    /// The active level. Unset until the state is open.
    format_level: OnceLock<watch::Receiver<u32>>,
    probes: Mutex<BTreeMap<NodeId, (Release, Instant)>>,
}

impl PeerReleases {
    pub(crate) fn follow(&self, format_level: watch::Receiver<u32>) {
        self.format_level.get_or_init(|| format_level);
    }

    /// True while a peer could be too old. That includes an empty state, which knows no level.
    pub(crate) fn is_checking(&self) -> bool {
        self.format_level.get().is_some_and(|level| *level.borrow() < FORMAT_LEVEL_MIN)
    }

    /// `None` if the peer has not answered the latest probe, or if peers are no longer checked.
    pub(crate) fn get(&self, node: NodeId) -> Option<Release> {
        let release = self.probes.lock().get(&node).map(|(release, _)| *release);
        release.filter(|_| self.is_checking())
    }

    async fn check(&self, node: NodeId, mut dialer: PeerDialer, address: Uri) -> io::Result<Connection> {
        let refusal = || io::Error::other(format!("it {TOO_OLD}"));
        let latest = self.probes.lock().get(&node).copied();
        if latest.is_some_and(|(release, at)| release == Release::TooOld && at.elapsed() < REFUSAL_LIFETIME) {
            return Err(refusal());
        }
        let channel = Endpoint::from(address.clone()).connect_with_connector_lazy(dialer.clone());
        let probing = async { probe(channel).await.map_err(io::Error::other) };
        let result = try_join(probing, dialer.call(address)).await;
        self.record(node, result.as_ref().ok().map(|(release, _)| *release));
        match result? {
            (Release::Supported, connection) => Ok(connection),
            (Release::TooOld, _) => Err(refusal()),
        }
    }

    /// A peer that does not answer may come back with another release, so `None` discards what was known.
    fn record(&self, node: NodeId, release: Option<Release>) {
        let before = match release {
            Some(release) => self.probes.lock().insert(node, (release, clock::now())),
            None => self.probes.lock().remove(&node),
        };
        if release == Some(Release::TooOld) && before.is_none_or(|(before, _)| before != Release::TooOld) {
            tracing::warn!(
                code = "peer_release_too_old",
                peer = %node,
                advice = UPGRADE_ADVICE,
                "refusing a peer that runs a release older than 853f3a62"
            );
        }
    }
}

type Connection = <PeerDialer as Service<Uri>>::Response;

/// Connects only to a supported release. To all callers, any other peer looks like one behind a network partition.
pub(super) struct CheckedDialer {
    pub(super) dialer: PeerDialer,
    pub(super) node: NodeId,
    pub(super) releases: Arc<PeerReleases>,
}

impl Service<Uri> for CheckedDialer {
    type Response = Connection;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Connection>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.dialer.poll_ready(context)
    }

    fn call(&mut self, address: Uri) -> Self::Future {
        if !self.releases.is_checking() {
            return self.dialer.call(address);
        }
        let releases = self.releases.clone();
        let dialer = self.dialer.clone();
        let node = self.node;
        Box::pin(async move { releases.check(node, dialer, address).await })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whoever raises the lowest supported level must choose another command.
    #[test]
    fn probe_needs_exactly_the_lowest_supported_level() {
        assert_eq!(probe_proposal().level(), FORMAT_LEVEL_MIN);
    }
}
