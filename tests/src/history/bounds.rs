//! Derives from real-time order the range of revisions at which each request can have taken effect.

use std::collections::{BTreeMap, HashMap};

use super::event::{Event, Request};

/// Revision bounds, indexed like the events.
pub(super) struct Bounds {
    /// The highest revision that any client had seen before the request started.
    pub(super) lower_bound: Vec<u64>,
    /// The highest revision that the same node had served before the request started. Reads on one node are monotonic.
    pub(super) node_lower_bound: Vec<u64>,
    /// Every write that started after the request ended has a higher revision than this.
    pub(super) upper_bound: Vec<u64>,
}

pub(super) fn is_acknowledged_write(event: &Event) -> bool {
    let status = event.response().map_or(0, |response| response.status);
    match event.request {
        Request::Read(_) => false,
        // A 202 means that an upload session was opened instead.
        Request::MountBlob { .. } | Request::PushBlob { .. } | Request::PutManifest(_) => status == 201,
        Request::DeleteBlob { .. } | Request::DeleteManifest { .. } | Request::DeleteTag { .. } => status == 202,
    }
}

impl Bounds {
    pub(super) fn from_events(events: &[Event]) -> Bounds {
        let (lower_bound, node_lower_bound) = lower_bounds(events);
        // A no-op put reports the revision of an earlier write, so several writes can share a revision. It is not yet
        // known which one made the change. Using the earliest start gives the weakest bound.
        let mut earliest_starts: BTreeMap<u64, u64> = BTreeMap::new();
        for (event, lower_bound) in events.iter().zip(&lower_bound).filter(|(event, _)| is_acknowledged_write(event)) {
            if let Some(revision) = event.revision().filter(|revision| revision > lower_bound) {
                let start = earliest_starts.entry(revision).or_insert(event.start);
                *start = event.start.min(*start);
            }
        }
        let mut by_start: Vec<(u64, u64)> =
            earliest_starts.into_iter().map(|(revision, start)| (start, revision)).collect();
        by_start.sort_unstable();
        let mut least = u64::MAX;
        for (_, revision) in by_start.iter_mut().rev() {
            least = least.min(*revision);
            *revision = least;
        }
        let after = |event: &Event| {
            let next = by_start.partition_point(|(start, _)| *start < event.end);
            by_start.get(next).map_or(u64::MAX, |(_, revision)| revision - 1)
        };
        let upper_bound = events.iter().map(after).collect();
        Bounds { lower_bound, node_lower_bound, upper_bound }
    }
}

fn lower_bounds(events: &[Event]) -> (Vec<u64>, Vec<u64>) {
    let mut by_start: Vec<usize> = (0..events.len()).collect();
    let mut by_end = by_start.clone();
    by_start.sort_by_key(|index| events[*index].start);
    by_end.sort_by_key(|index| events[*index].end);
    let (mut lower_bound, mut node_lower_bound) = (vec![0; events.len()], vec![0; events.len()]);
    let (mut newest, mut served) = (0, HashMap::<u64, u64>::new());
    let mut ended = by_end.into_iter().peekable();
    for index in by_start {
        while let Some(before) = ended.next_if(|before| events[*before].end < events[index].start) {
            let event = &events[before];
            let revision = event.revision().unwrap_or(0);
            newest = newest.max(revision);
            if event.request.is_read() {
                let served = served.entry(event.node).or_default();
                *served = revision.max(*served);
            }
        }
        lower_bound[index] = newest;
        node_lower_bound[index] = served.get(&events[index].node).copied().unwrap_or(0);
    }
    (lower_bound, node_lower_bound)
}
