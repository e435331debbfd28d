//! Measures the round-trip time, clock offset and packet loss to another node.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use proto::admin::HelloRequest;
use runtime::clock;
use state::{View, rows, view};
use tls::PeerDialer;
use tls::tcp_info::{SocketGroup, TcpStats};

use crate::peer_probe::{ProbeError, connect};

const SAMPLES_MAX: usize = 5;
/// No further sample starts after this long.
const SAMPLING_TIME: Duration = Duration::from_secs(2);
/// The loss test sends about 200 packets, and only a few at a time, so that it causes no loss itself.
const LOSS_CONNECTIONS: usize = 4;
const LOSS_REQUESTS: usize = 12;
const THREE_PACKETS: Bytes = Bytes::from_static(&[0; 3200]);
const LOSS_TIME_MAX: Duration = Duration::from_secs(8);

pub(super) struct Sample {
    pub(super) round_trip: Duration,
    /// Positive if the peer's clock is ahead. Accurate to half the round trip.
    pub(super) offset_ms: i64,
    /// The peer's `raft.profile`.
    pub(super) profile: String,
}

/// The nodes that have not been removed, each with its member.
pub(super) fn members(view: &View) -> Result<Vec<(rows::Node, rows::Member)>, view::Error> {
    let mut members = Vec::new();
    for node in view.nodes()?.into_iter().filter(|node| !node.removed) {
        members.extend(view.member(node.member)?.map(|member| (node, member)));
    }
    Ok(members)
}

/// Returns the fastest sample, which queueing distorted least. `request` returns the peer's clock and profile.
pub(super) async fn measure<F>(request: impl Fn() -> F) -> Result<Sample, ProbeError>
where
    F: Future<Output = Result<(u64, String), ProbeError>>,
{
    let (started, mut samples) = (clock::now(), Vec::new());
    while samples.len() < SAMPLES_MAX && started.elapsed() < SAMPLING_TIME {
        let (sent, sent_ms) = (clock::now(), clock::wall_ms());
        let (peer_ms, profile) = request().await?;
        let offset_ms = peer_ms.wrapping_sub(sent_ms + clock::elapsed_ms(sent) / 2).cast_signed();
        samples.push(Sample { round_trip: sent.elapsed(), offset_ms, profile });
    }
    samples.into_iter().min_by_key(|sample| sample.round_trip).ok_or(ProbeError::TimedOut)
}

/// Sends packets over new connections, and returns what TCP has counted. The counters of the node's other connections
/// would include old faults, and the loss that filling a link causes.
pub(super) async fn measure_loss(address: &str, dialer: PeerDialer) -> TcpStats {
    let sockets = SocketGroup::default();
    let deadline = clock::now() + LOSS_TIME_MAX;
    let send = |_| async {
        let client = connect(address, Some(dialer.clone().counted_in(sockets.clone()))).await.ok()?;
        for _ in 0..LOSS_REQUESTS {
            let request = client.hello(HelloRequest { instance: THREE_PACKETS, ..HelloRequest::default() });
            let Ok(Ok(_)) = tokio::time::timeout_at(deadline, request).await else { break };
        }
        Some(client)
    };
    let _open_connections = join_all((0..LOSS_CONNECTIONS).map(send)).await;
    sockets.stats()
}
