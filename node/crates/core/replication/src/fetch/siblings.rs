//! Shares fetches between the members of a region, so that each blob enters it once. `model::order` has the rules, and
//! `serve::server_sibling` is the other side of a read.
//!
//! A member prefers a sibling that holds the blob. Otherwise it asks all siblings what they have, and reads from the
//! first in line. It goes to another region only if it is first itself, or if all siblings ahead have failed.

use std::time::Duration;

use domain::{Digest, NodeId};
use futures_util::future::join_all;
use state::view;

use super::fetcher::Fetcher;
use super::inflight::FetchPath;
use super::plan::{Candidate, Urgency};
use crate::context::cluster::blocking;
use crate::model::config::{CHUNK_BYTES, SMALL_BLOB_BYTES};
use crate::model::metadata::BlobInfo;
use crate::model::order::{self, BacklogStep, Supplier, Supply};
use crate::peers::failover::Failover;
use crate::peers::network::{self, Located, SourceError};
use crate::peers::wire::SiblingRead;

/// What a read is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Background,
    Urgent,
    /// A client reads a range that this node does not store.
    Direct,
}

/// A node to read from.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Source {
    pub(crate) node: NodeId,
    pub(crate) path: FetchPath,
    /// The node is a sibling that stores the blob in the shared bucket, so this one does not.
    pub(crate) stores_for_region: bool,
    /// The node reads the blob from its backup.
    pub(crate) is_backup: bool,
}

impl Source {
    /// A holder, or a relay in another region.
    pub(crate) fn other(fetcher: &Fetcher, node: NodeId) -> Self {
        let path = if fetcher.context.is_sibling(node) { FetchPath::SiblingReplica } else { FetchPath::Outside };
        Source { node, path, stores_for_region: false, is_backup: false }
    }

    /// The part of a request that makes a sibling get the blob for this node.
    pub(crate) fn sibling_read(&self, fetcher: &Fetcher, purpose: Purpose) -> Option<SiblingRead> {
        (self.path == FetchPath::SiblingFetch).then(|| SiblingRead {
            caller: fetcher.context.cluster.node(),
            is_urgent: purpose != Purpose::Background,
            is_direct: purpose == Purpose::Direct,
        })
    }
}

pub(crate) enum Choice {
    Sibling(Source),
    /// A sibling is busy or restarting, which is no reason to cross the WAN.
    TryLater,
    Outside,
}

/// Chooses the next source of a blob within the region.
pub(crate) async fn choose(
    fetcher: &Fetcher,
    digest: Digest,
    info: &BlobInfo,
    failover: &Failover,
    purpose: Purpose,
) -> Choice {
    let siblings = fetcher.context.siblings();
    if siblings.is_empty() {
        return Choice::Outside;
    }
    let holders = sibling_holders(fetcher, &info.holders, purpose == Purpose::Background);
    let size = info.blob.as_ref().map_or(0, |blob| blob.size);
    if let Some(node) = failover.next_untried(fetcher.rank_sources(&digest, size, None, &holders)) {
        return Choice::Sibling(Source::other(fetcher, node));
    }
    let is_restarting = |node: &NodeId| {
        matches!(failover.failure_of(*node), Some(SourceError::Unreachable(_))) && fetcher.peers.may_recover_soon(*node)
    };
    let is_busy = siblings.iter().any(|sibling| failover.is_briefly_busy(sibling.node));
    match purpose {
        Purpose::Background if holders.iter().any(is_restarting) => return Choice::TryLater,
        Purpose::Background | Purpose::Urgent if is_busy => return Choice::TryLater,
        _ => {}
    }
    let own = fetcher.context.cluster.node();
    // A slow sibling may be fetching the blob. That is not worth a client's time if the blob is small, and does not
    // matter if this member already goes first.
    let is_patient = (purpose == Purpose::Background || purpose == Purpose::Urgent && size > CHUNK_BYTES)
        && fetcher.inflight.get(&digest).is_none_or(|fetch| fetch.path() != FetchPath::Outside);
    loop {
        let Survey { lines, has_slow_sibling } = survey(fetcher, &[digest], info.is_wanted(), true).await;
        let first = lines.into_iter().flatten().find(|sibling| {
            failover.failure_of(sibling.peer.node).is_none()
                && (purpose != Purpose::Direct || order::may_serve_direct_read(&digest, own, sibling))
        });
        if let Some(first) = first {
            let stores_for_region = first.will_store_for_region();
            let path = FetchPath::SiblingFetch;
            return Choice::Sibling(Source { node: first.peer.node, path, stores_for_region, is_backup: false });
        }
        if !is_patient || !has_slow_sibling {
            return Choice::Outside;
        }
    }
}

/// The siblings among `holders` that should be tried before any other region.
fn sibling_holders(fetcher: &Fetcher, holders: &[NodeId], is_patient: bool) -> Vec<NodeId> {
    let Fetcher { context, peers, .. } = fetcher;
    let is_usable = |node: NodeId| peers.is_worth_asking(node) || is_patient && peers.may_recover_soon(node);
    holders.iter().copied().filter(|node| context.is_sibling(*node) && is_usable(*node)).collect()
}

/// Removes the candidates that are left to a sibling for now, and limits the others to a sibling that has the blob.
/// Without backlog slots, only those and the urgent ones remain.
pub(super) async fn share_backlog(fetcher: &Fetcher, candidates: Vec<Candidate>, has_slots: bool) -> Vec<Candidate> {
    let siblings = fetcher.context.siblings();
    if siblings.is_empty() {
        return candidates;
    }
    let shares_bucket = siblings.iter().any(|sibling| sibling.shares_bucket);
    let mut chosen = Vec::new();
    let mut undecided = Vec::new();
    for mut candidate in candidates {
        let is_backlog = candidate.urgency == Urgency::Backlog;
        let holders = sibling_holders(fetcher, &candidate.holders, is_backlog);
        let is_in_region = !holders.is_empty();
        if is_in_region {
            limit_to(&mut candidate, holders);
        }
        if is_backlog && !has_slots {
            if !is_in_region {
                continue;
            }
            candidate.urgency = Urgency::InRegion;
        }
        // In a bucket, a blob that a sibling holds is wanted because that sibling leaves. One member must copy it.
        if candidate.holders.is_empty() || is_in_region && !shares_bucket {
            chosen.push(candidate);
        } else {
            undecided.push(candidate);
        }
    }
    let digests: Vec<Digest> = undecided.iter().map(|candidate| candidate.digest).collect();
    let Survey { lines, has_slow_sibling } = survey(fetcher, &digests, true, false).await;
    for (candidate, ahead) in undecided.into_iter().zip(lines) {
        chosen.extend(decide(fetcher, candidate, ahead, has_slow_sibling));
    }
    chosen
}

fn limit_to(candidate: &mut Candidate, siblings: Vec<NodeId>) {
    candidate.holders = siblings;
    candidate.predecessor = None;
}

/// Returns `None` if the candidate waits.
fn decide(
    fetcher: &Fetcher,
    mut candidate: Candidate,
    mut ahead: Vec<Supplier>,
    has_slow_sibling: bool,
) -> Option<Candidate> {
    let config = fetcher.context.link_config();
    let is_urgent = candidate.urgency == Urgency::Urgent;
    let takeover_ms = if is_urgent { config.first_byte_ms_max } else { config.progress_ms_max };
    let digest = candidate.digest;
    let now_ms = fetcher.context.now_ms();
    let mut retries = fetcher.retries.lock();
    ahead.retain(|sibling| !retries.is_skipped(&digest, sibling.peer.node));
    let is_batched = candidate.size < SMALL_BLOB_BYTES;
    let step = match order::backlog_step(&ahead, is_batched, retries.waited_ms(&digest, now_ms), takeover_ms) {
        BacklogStep::Fetch | BacklogStep::TakeOver if has_slow_sibling && !is_urgent => BacklogStep::Wait,
        step => step,
    };
    match step {
        BacklogStep::Fetch => {}
        BacklogStep::CopyFrom(node) => limit_to(&mut candidate, vec![node]),
        BacklogStep::TakeOver => _ = fetcher.head_starts.insert(digest),
        BacklogStep::Wait => {
            retries.wait_for_sibling(&digest, now_ms);
            return None;
        }
    }
    Some(candidate)
}

struct Survey {
    /// For each blob, the siblings that are ahead of this member. Omits those that did not answer.
    lines: Vec<Vec<Supplier>>,
    /// A sibling did not answer in time, but does not count as frozen yet.
    has_slow_sibling: bool,
}

async fn survey(fetcher: &Fetcher, digests: &[Digest], is_wanted: bool, with_cache: bool) -> Survey {
    let context = &fetcher.context;
    let own = context.nodes().iter().find(|peer| peer.node == context.cluster.node()).copied();
    let (Some(own), Some(example)) = (own, digests.first()) else {
        return Survey { lines: vec![Vec::new(); digests.len()], has_slow_sibling: false };
    };
    let (cluster, owned) = (context.cluster.clone(), digests.to_vec());
    let fetchers = blocking(move || cluster.other_fetchers(&owned)).await.unwrap_or_default();
    let queries = context.siblings().into_iter().map(|peer| async move {
        let locate = |limit| network::locate(context, peer.node, digests, with_cache, limit);
        let located = fetcher.peers.ask_sibling(peer.node, example, locate).await;
        let is_slow = located.is_none() && fetcher.peers.is_slow(peer.node);
        (located.map(|located| (peer, located)), is_slow)
    });
    let results = join_all(queries).await;
    let has_slow_sibling = results.iter().any(|(_, is_slow)| *is_slow);
    let answers: Vec<_> = results.into_iter().filter_map(|(answer, _)| answer).collect();
    let line = |(index, (digest, supply)): (usize, (&Digest, Supply))| {
        let siblings = answers.iter().map(|(peer, located)| Supplier {
            peer: *peer,
            supply: located.supplies[index],
            is_wanted: fetchers.get(index).is_some_and(|nodes| nodes.contains(&peer.node)),
            idle_ms: located.idle_ms,
        });
        order::suppliers_ahead(digest, &Supplier { peer: own, supply, is_wanted, idle_ms: 0 }, siblings.collect())
    };
    let lines = digests.iter().zip(fetch_supplies(fetcher, digests)).enumerate().map(line).collect();
    Survey { lines, has_slow_sibling }
}

/// Answers a sibling's survey.
pub(crate) async fn locate(fetcher: &Fetcher, digests: Vec<Digest>, with_cache: bool) -> Result<Located, view::Error> {
    // A fetch ends after its blob is cached or its replica is recorded, so it must be looked up before those.
    let mut supplies = fetch_supplies(fetcher, &digests);
    let (cluster, owned) = (fetcher.context.cluster.clone(), digests.clone());
    let replicas = blocking(move || cluster.has_replicas(&owned)).await?;
    let with_cache = with_cache && !is_disk_stalled(fetcher);
    for ((supply, digest), has_replica) in supplies.iter_mut().zip(digests).zip(replicas) {
        if has_replica || with_cache && fetcher.context.blobs.is_cached(digest).await {
            *supply = Supply::Complete;
        }
    }
    let is_working = fetcher.rate_limiter.is_throttling() || fetcher.inflight.is_storing();
    let idle_ms = if is_working && !is_disk_stalled(fetcher) { 0 } else { fetcher.peers.idle_ms() };
    Ok(Located { supplies, idle_ms })
}

/// What this member's running and imminent fetches offer.
fn fetch_supplies(fetcher: &Fetcher, digests: &[Digest]) -> Vec<Supply> {
    if is_disk_stalled(fetcher) {
        return vec![Supply::Declined; digests.len()];
    }
    let can_store = fetcher.can_store();
    let supply = |digest: &Digest| {
        // A fetch takes the head start over, so that must be looked up first.
        let has_head_start = fetcher.has_head_start(digest);
        if let Some(supply) = fetcher.inflight.get(digest).and_then(|fetch| fetch.supply()) {
            supply
        } else if fetcher.inflight.get_finished(digest).is_some_and(|fetch| !fetch.is_wanted()) {
            Supply::Complete
        } else if !can_store || fetcher.retries.lock().has_failed(digest) {
            Supply::Declined
        } else if has_head_start {
            Supply::Arriving
        } else {
            Supply::Nothing
        }
    };
    digests.iter().map(supply).collect()
}

/// True if the disk has been unresponsive for so long that a sibling should take over.
pub(crate) fn is_disk_stalled(fetcher: &Fetcher) -> bool {
    fetcher.context.blobs.stalled_for() >= Duration::from_millis(fetcher.context.link_config().first_byte_ms_max)
}
