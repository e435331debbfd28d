//! Measures the round-trip time and clock offset to another node.

use std::time::Duration;

use runtime::clock;
use state::{View, rows, view};

use crate::peer_probe::ProbeError;

const SAMPLES_MAX: usize = 5;
/// No further sample starts after this long.
const SAMPLING_TIME: Duration = Duration::from_secs(2);

pub(super) struct Sample {
    pub(super) round_trip: Duration,
    /// Positive if the peer's clock is ahead. Accurate to half the round trip. `None` for an older release.
    pub(super) offset_ms: Option<i64>,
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
        let offset_ms = peer_ms.checked_signed_diff(sent_ms + clock::elapsed_ms(sent) / 2).filter(|_| peer_ms != 0);
        samples.push(Sample { round_trip: sent.elapsed(), offset_ms, profile });
    }
    samples.into_iter().min_by_key(|sample| sample.round_trip).ok_or(ProbeError::TimedOut)
}
