//! Decides which fetches to start. This is a pure function: the backlog scheduler gathers its input and executes its
//! output.

use std::collections::{BTreeMap, BTreeSet};

use domain::{Digest, NodeId};
use itertools::Itertools as _;

use crate::model::config::{SMALL_BATCH_BLOBS_MAX, SMALL_BATCH_BYTES_MAX, SMALL_BLOB_BYTES};
use crate::peers::sources::{self, PeerStats};

/// Ordered from lowest to highest priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Urgency {
    Backlog,
    /// A backlog blob that a sibling holds, while other fetches fill the backlog slots.
    InRegion,
    /// A local pull, or a durability wait in any member, needs the blob.
    Urgent,
}

/// The rank of a blob outside the fair queue, which sorts last.
pub(crate) const UNRANKED: usize = usize::MAX;

/// A wanted blob.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Candidate {
    pub(crate) digest: Digest,
    /// In bytes.
    pub(crate) size: u64,
    /// The cluster time since which a backlog blob is wanted, or the monotonic time since which an urgent blob is
    /// prioritized. Only compared within one urgency.
    pub(crate) since_ms: u64,
    pub(crate) urgency: Urgency,
    /// The position in the per-repository fair queue, or [`UNRANKED`].
    pub(crate) rank: usize,
    /// The earliest monotonic time for the next attempt.
    pub(crate) retry_at_ms: u64,
    pub(crate) holders: Vec<NodeId>,
    /// The previous region in the relay chain. Only set for small backlog blobs, because others choose their own.
    pub(crate) predecessor: Option<NodeId>,
}

/// The pool from which a fetch takes its slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SlotClass {
    Backlog,
    /// Separate, so that throttled fetches from other regions cannot delay copies between siblings.
    InRegion,
    UrgentLarge,
    /// Separate, so that large blobs of either urgency cannot delay small urgent blobs.
    UrgentSmall,
}

impl SlotClass {
    pub(crate) fn for_fetch(urgency: Urgency, size: u64) -> SlotClass {
        match urgency {
            Urgency::Backlog => SlotClass::Backlog,
            Urgency::InRegion => SlotClass::InRegion,
            Urgency::Urgent if size < SMALL_BLOB_BYTES => SlotClass::UrgentSmall,
            Urgency::Urgent => SlotClass::UrgentLarge,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FreeSlots {
    pub(crate) backlog: usize,
    pub(crate) in_region: usize,
    pub(crate) urgent_large: usize,
    pub(crate) urgent_small: usize,
}

impl FreeSlots {
    pub(crate) fn is_empty(&self) -> bool {
        self.backlog + self.in_region + self.urgent_large + self.urgent_small == 0
    }

    fn count_mut(&mut self, class: SlotClass) -> &mut usize {
        match class {
            SlotClass::Backlog => &mut self.backlog,
            SlotClass::InRegion => &mut self.in_region,
            SlotClass::UrgentLarge => &mut self.urgent_large,
            SlotClass::UrgentSmall => &mut self.urgent_small,
        }
    }
}

pub(crate) struct Input<'a> {
    pub(crate) now_ms: u64,
    pub(crate) candidates: &'a [Candidate],
    pub(crate) in_flight: &'a BTreeSet<Digest>,
    pub(crate) sources: &'a BTreeMap<NodeId, PeerStats>,
    pub(crate) slots: FreeSlots,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Fetch one blob. The transfer starts with the best holder and fails over to the others.
    Fetch { digest: Digest, size: u64, urgency: Urgency },
    /// Fetch several small blobs from one holder over a single stream.
    FetchSmall { source: NodeId, blobs: Vec<(Digest, u64)>, urgency: Urgency },
    /// The blob has no holder, so retry later.
    BackOff { digest: Digest },
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) actions: Vec<Action>,
    /// The monotonic time at which to plan again if nothing changes earlier.
    pub(crate) wake_at_ms: Option<u64>,
}

/// A batch of small blobs that is being filled.
struct Batch {
    blobs: Vec<(Digest, u64)>,
    bytes: u64,
    urgency: Urgency,
}

/// Orders candidates by urgency, fair queue rank and age, and fills the free slots of each class. Small blobs are
/// batched per source. A candidate waits during its own backoff, and a backlog candidate also waits while all its
/// holders are backing off.
pub(crate) fn plan(input: &Input<'_>) -> Plan {
    let mut plan = Plan::default();
    let mut batches: BTreeMap<NodeId, Batch> = BTreeMap::new();
    let mut slots = input.slots;
    let mut running = input.sources.clone();
    for candidate in sorted(input) {
        if candidate.retry_at_ms > input.now_ms {
            plan.wake(candidate.retry_at_ms);
            continue;
        }
        let ranked = sources::rank(&candidate.digest, candidate.size, &candidate.holders, &running, input.now_ms);
        let Some(&best) = ranked.first() else {
            plan.actions.push(Action::BackOff { digest: candidate.digest });
            continue;
        };
        if candidate.urgency != Urgency::Urgent {
            let available_at_ms = sources::available_at_ms(&candidate.holders, &running);
            if available_at_ms > input.now_ms {
                plan.wake(available_at_ms);
                continue;
            }
        }
        if candidate.size < SMALL_BLOB_BYTES && join_batch(&mut batches, best, candidate) {
            continue;
        }
        let free = slots.count_mut(SlotClass::for_fetch(candidate.urgency, candidate.size));
        if *free == 0 {
            continue;
        }
        *free -= 1;
        running.entry(best).or_default().running += 1;
        let Candidate { digest, size, urgency, .. } = *candidate;
        if size < SMALL_BLOB_BYTES {
            let previous = batches.insert(best, Batch { blobs: vec![(digest, size)], bytes: size, urgency });
            plan.actions.extend(previous.map(|batch| batch.into_action(best)));
        } else {
            plan.actions.push(Action::Fetch { digest, size, urgency });
        }
    }
    plan.actions.extend(batches.into_iter().map(|(source, batch)| batch.into_action(source)));
    plan
}

fn sorted<'a>(input: &'a Input<'_>) -> Vec<&'a Candidate> {
    let waiting = input.candidates.iter().filter(|candidate| !input.in_flight.contains(&candidate.digest));
    let mut candidates: Vec<_> = waiting.unique_by(|candidate| candidate.digest).collect();
    candidates.sort_by_key(|candidate| {
        (std::cmp::Reverse(candidate.urgency), candidate.rank, candidate.since_ms, candidate.size, candidate.digest)
    });
    candidates
}

/// Adds a small blob to the source's open batch. Fails if there is none, it is full, or its urgency differs: backlog
/// blobs must not use urgent slots or bypass the bandwidth limit.
fn join_batch(batches: &mut BTreeMap<NodeId, Batch>, source: NodeId, candidate: &Candidate) -> bool {
    let Some(batch) = batches.get_mut(&source) else { return false };
    let is_full = batch.blobs.len() >= SMALL_BATCH_BLOBS_MAX || batch.bytes + candidate.size > SMALL_BATCH_BYTES_MAX;
    if is_full || batch.urgency != candidate.urgency {
        return false;
    }
    batch.blobs.push((candidate.digest, candidate.size));
    batch.bytes += candidate.size;
    true
}

impl Batch {
    fn into_action(self, source: NodeId) -> Action {
        match self.blobs[..] {
            [(digest, size)] => Action::Fetch { digest, size, urgency: self.urgency },
            _ => Action::FetchSmall { source, blobs: self.blobs, urgency: self.urgency },
        }
    }
}

impl Plan {
    fn wake(&mut self, at_ms: u64) {
        self.wake_at_ms = Some(self.wake_at_ms.map_or(at_ms, |old| old.min(at_ms)));
    }
}

#[cfg(test)]
mod tests;
