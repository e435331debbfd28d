//! Infers which writes with unknown outcome were applied, and at which revisions.
//!
//! The backtracking search starts from the first unexplained response. It only tries writes that can change that
//! response, latest position first. When few writes are unknown, each applied one takes a few replays. The search also
//! ends quickly when no write helps.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::bounds::{Bounds, is_acknowledged_write};
use super::event::{Event, Outcome, Read, ReadTarget, Request, ResponseDetail};
use super::model::ManifestCatalog;
use super::replay::{ReplayResult, Violation, replay};

/// Maximum number of orders to replay.
const TRIES_MAX: usize = 30_000;

/// The unknown writes that are assumed to have been applied: for each revision, their event indexes in order.
pub(super) type AssumedWrites = BTreeMap<u64, Vec<usize>>;

pub(super) enum SearchResult {
    /// These writes explain every response.
    Explained(ReplayResult, AssumedWrites),
    /// No order is consistent. Holds the findings of the best order, which are empty if no write helped.
    Contradiction(Vec<String>),
    /// The search reached [`TRIES_MAX`]. Holds the findings of the best order.
    LimitReached(Vec<String>),
}

pub(super) struct Search<'a> {
    contents: &'a Arc<ManifestCatalog>,
    events: &'a [Event],
    bounds: &'a Bounds,
    /// Indexes of the writes with unknown outcome.
    unknown: Vec<usize>,
    /// Revisions taken by acknowledged writes.
    claimed: BTreeSet<u64>,
    newest: u64,
    tries: usize,
    /// The highest revision that any order reached, and the findings there.
    furthest: (u64, Vec<String>),
    /// The first violation of each order that was replayed.
    tried: BTreeMap<AssumedWrites, Violation>,
    /// Partial orders that could not be completed, with the discrepancy budget that was used. Many paths lead to the
    /// same order.
    dead_ends: BTreeMap<AssumedWrites, (usize, Failure)>,
}

/// Why a partial order could not be completed.
#[derive(Clone)]
struct Failure {
    /// The writes that may be involved in the conflict.
    blame: BTreeSet<usize>,
    /// Some branches were skipped.
    is_pruned: bool,
}

/// The result of assuming one more write.
enum StepResult {
    /// Every response is explained.
    Explained(ReplayResult, AssumedWrites),
    /// A violation remains.
    Step(Step),
}

/// A partial order extended by one write.
struct Step {
    write: usize,
    assumed: AssumedWrites,
    /// The first response that is still unexplained.
    next: Violation,
    /// The revision of `next`, or `None` if the write did not help.
    reach: Option<u64>,
}

impl<'a> Search<'a> {
    pub(super) fn new(contents: &'a Arc<ManifestCatalog>, events: &'a [Event], bounds: &'a Bounds) -> Search<'a> {
        let is_unknown = |event: &Event| matches!(event.outcome, Outcome::Unknown) && !event.request.is_read();
        // A no-op put claims no revision. It reports that of an earlier write, possibly an unknown one.
        let claims = |index: &usize| {
            let event = &events[*index];
            is_acknowledged_write(event)
                && event.revision().is_some_and(|revision| revision > bounds.lower_bound[*index])
        };
        Search {
            contents,
            events,
            bounds,
            unknown: (0..events.len()).filter(|index| is_unknown(&events[*index])).collect(),
            claimed: (0..events.len()).filter(claims).filter_map(|index| events[index].revision()).collect(),
            newest: events.iter().filter_map(Event::revision).max().unwrap_or(0),
            tries: 0,
            furthest: (0, Vec::new()),
            tried: BTreeMap::new(),
            dead_ends: BTreeMap::new(),
        }
    }

    /// Places unknown writes until `first` and all later responses are explained.
    ///
    /// This is a limited discrepancy search. It first follows the choices that explain the most, then allows one
    /// deviation from them, then two, and so on. An early wrong choice therefore does not force a search of everything
    /// after it.
    pub(super) fn run(mut self, first: &Violation) -> SearchResult {
        for discrepancies in 0.. {
            match self.explain(first, &AssumedWrites::new(), discrepancies) {
                Ok((result, assumed)) => return SearchResult::Explained(result, assumed),
                Err(_) if self.tries >= TRIES_MAX => break,
                Err(failure) if !failure.is_pruned => return SearchResult::Contradiction(self.furthest.1),
                Err(_) => {}
            }
        }
        SearchResult::LimitReached(self.furthest.1)
    }

    fn explain(
        &mut self,
        first: &Violation,
        assumed: &AssumedWrites,
        discrepancies: usize,
    ) -> Result<(ReplayResult, AssumedWrites), Failure> {
        if let Some((_, failure)) = self.dead_ends.get(assumed).filter(|(before, _)| *before >= discrepancies) {
            return Err(failure.clone());
        }
        let explained = self.complete(first, assumed, discrepancies);
        if let Err(failure) = &explained {
            // An exhaustive failure holds for every budget.
            let discrepancies = if failure.is_pruned { discrepancies } else { usize::MAX };
            self.dead_ends.insert(assumed.clone(), (discrepancies, failure.clone()));
        }
        explained
    }

    fn complete(
        &mut self,
        first: &Violation,
        assumed: &AssumedWrites,
        discrepancies: usize,
    ) -> Result<(ReplayResult, AssumedWrites), Failure> {
        let mut failure = Failure { blame: self.relevant_writes(first), is_pruned: false };
        let used: BTreeSet<usize> = assumed.values().flatten().copied().collect();
        if used.contains(&first.event) {
            // The violation is an assumed write. That refutes the assumption, not the history.
            failure.blame.insert(first.event);
        }
        let mut steps = Vec::new();
        let may_help = |write: &usize| self.would_help(*write, first);
        for write in failure.blame.difference(&used).copied().filter(may_help).collect::<Vec<_>>() {
            for (nth, position) in self.slots(write, first, assumed).into_iter().enumerate() {
                if self.tries >= TRIES_MAX || (nth > 0 && discrepancies == 0) {
                    failure.is_pruned = true;
                    break;
                }
                let step = match self.step(first, assumed, write, position) {
                    StepResult::Explained(result, assumed) => return Ok((result, assumed)),
                    StepResult::Step(step) => step,
                };
                let Step { next, reach, .. } = &step;
                let relevant_writes = self.relevant_writes(next);
                // The write cannot be applied here, and no remaining write can change that.
                let is_impossible = next.event == write && relevant_writes.is_subset(&used);
                if reach.is_none() || is_impossible {
                    failure.blame.extend(relevant_writes);
                    // The write had no effect even directly before the response, so earlier positions cannot help.
                    let has_no_effect = nth == 0 && next.event == first.event && next.mismatch == first.mismatch;
                    if has_no_effect && !self.may_precede_conflicting_write(first) {
                        break;
                    }
                } else {
                    steps.push(step);
                }
            }
        }
        steps.sort_by_key(|step| std::cmp::Reverse(step.reach));
        for (nth, Step { write, assumed, next, .. }) in steps.into_iter().enumerate() {
            let Some(discrepancies) = discrepancies.checked_sub(nth.min(1)) else {
                failure.is_pruned = true;
                break;
            };
            match self.explain(&next, &assumed, discrepancies) {
                Ok(explained) => return Ok(explained),
                // Backjump: this write is not involved in the conflict, so the other choices at this level would fail
                // too.
                Err(cause) if !cause.is_pruned && !cause.blame.contains(&write) => return Err(cause),
                Err(cause) => {
                    failure.blame.extend(cause.blame);
                    failure.is_pruned |= cause.is_pruned;
                }
            }
        }
        Err(failure)
    }

    /// True if the response has no revision, and may come from a state before an acknowledged write that affects it.
    fn may_precede_conflicting_write(&self, first: &Violation) -> bool {
        let violating = &self.events[first.event];
        let possible = self.bounds.lower_bound[first.event] + 1..=first.at;
        let is_concurrent = |event: &Event| {
            is_acknowledged_write(event)
                && event.revision().is_some_and(|revision| possible.contains(&revision))
                && conflicts(self.contents, &event.request, &violating.request)
        };
        violating.revision().is_none() && self.events.iter().any(is_concurrent)
    }

    /// The unknown writes that can affect the violating response.
    fn relevant_writes(&self, first: &Violation) -> BTreeSet<usize> {
        let violating = &self.events[first.event].request;
        let is_relevant = |write: &usize| {
            let request = &self.events[*write].request;
            let would_create = first.is_repository_missing && request.repository() == violating.repository();
            *write != first.event && (would_create || conflicts(self.contents, request, violating))
        };
        self.unknown.iter().copied().filter(is_relevant).collect()
    }

    /// True if the write could produce the recorded response, provided that it can be applied.
    fn would_help(&self, write: usize, first: &Violation) -> bool {
        let violating = &self.events[first.event];
        let (Request::Read(read), Some(response)) = (&violating.request, violating.response()) else { return true };
        let request = &self.events[write].request;
        let deletes = matches!(request, Request::DeleteTag { .. } | Request::DeleteManifest { .. });
        match (&read.target, &response.detail) {
            _ if first.is_repository_missing => true,
            (ReadTarget::Tag(tag), ResponseDetail::Digest(returned)) => {
                matches!(request, Request::PutManifest(put) if put.digest == *returned && put.tags.contains(tag))
            }
            (ReadTarget::Manifest(requested), ResponseDetail::Digest(returned)) => {
                matches!(request, Request::PutManifest(put) if put.digest == *returned && requested == returned)
            }
            (ReadTarget::Tag(_) | ReadTarget::Manifest(_), _) => deletes,
            _ => true,
        }
    }

    /// Assumes one more write and replays the history.
    fn step(
        &mut self,
        first: &Violation,
        assumed: &AssumedWrites,
        write: usize,
        (position, at): (u64, usize),
    ) -> StepResult {
        let mut assumed = assumed.clone();
        assumed.entry(position).or_default().insert(at, write);
        let next = match self.tried.get(&assumed) {
            Some(next) => next.clone(),
            None => {
                self.tries += 1;
                let result = replay(self.contents, self.events, self.bounds, &assumed, 1);
                let Some(next) = result.first.clone() else { return StepResult::Explained(result, assumed) };
                if next.event != write && next.at > self.furthest.0 {
                    self.furthest = (next.at, result.findings);
                }
                self.tried.insert(assumed.clone(), next.clone());
                next
            }
        };
        let reach = if next.event == write {
            // The write needs another unknown write before it. Try this branch last.
            Some(0)
        } else if next.event == first.event {
            (next.distance < first.distance).then_some(next.at)
        } else {
            (next.at >= position).then_some(next.at)
        };
        StepResult::Step(Step { write, assumed, next, reach })
    }

    /// Candidate positions for a write: a revision, and an index among the writes already assumed there.
    fn slots(&self, write: usize, first: &Violation, assumed: &AssumedWrites) -> Vec<(u64, usize)> {
        let mut slots = Vec::new();
        for position in self.candidate_revisions(write, first) {
            let existing = assumed.get(&position).map_or(&[][..], Vec::as_slice);
            // A write that enables another unknown write must precede it.
            let last = existing.iter().position(|other| *other == first.event).unwrap_or(existing.len());
            slots.push((position, last));
            let request = &self.events[write].request;
            let is_conflicting = |at: &usize| conflicts(self.contents, request, &self.events[existing[*at]].request);
            slots.extend((0..last).rev().filter(is_conflicting).map(|at| (position, at)));
        }
        slots
    }

    /// Candidate revisions for a write, latest first: the latest possible one, and one before each conflicting request.
    ///
    /// Positions between those are equivalent, except for a refusal. It has no revision, and may come from a state that
    /// had this write but not yet other writes that affect it.
    fn candidate_revisions(&self, write: usize, first: &Violation) -> Vec<u64> {
        let lower_bound = self.bounds.lower_bound[write];
        let conflicts_with =
            |index: usize, event: &Event| conflicts(self.contents, &self.events[index].request, &event.request);
        let is_affected_refusal = |index: &usize| {
            let event = &self.events[*index];
            event.response().is_some_and(|response| response.revision.is_none())
                && self.bounds.upper_bound[*index] >= first.at
                && conflicts_with(write, event)
        };
        let refusals: Vec<usize> = (0..self.events.len()).filter(is_affected_refusal).collect();
        let mut latest = first.at.min(self.newest + 1);
        while self.claimed.contains(&latest) {
            latest -= 1;
        }
        let mut revisions = BTreeSet::from([latest]);
        for event in self.events {
            let Some(revision) = event.revision().filter(|revision| *revision < latest) else { continue };
            let affects =
                |refusal: &usize| revision > self.bounds.lower_bound[*refusal] && conflicts_with(*refusal, event);
            let is_other = is_acknowledged_write(event) && refusals.iter().any(affects);
            if revision >= lower_bound && (is_other || conflicts_with(write, event)) {
                let mut before = revision;
                while self.claimed.contains(&before) {
                    before -= 1;
                }
                revisions.insert(before);
            }
        }
        revisions.into_iter().rev().filter(|position| *position > lower_bound).collect()
    }
}

/// True if either request can affect the other's response.
fn conflicts(contents: &ManifestCatalog, write: &Request, other: &Request) -> bool {
    if let (Some(left), Some(right)) = (blob(write), blob(other)) {
        return left == right;
    }
    match (blob(write), blob(other)) {
        (Some(blob), None) => references_blob(contents, other, blob),
        (None, Some(blob)) => references_blob(contents, write, blob),
        _ => write.repository() == other.repository() && overlap(contents, write, other),
    }
}

fn blob(request: &Request) -> Option<&str> {
    match request {
        Request::PushBlob { digest, .. } | Request::MountBlob { digest, .. } | Request::DeleteBlob { digest, .. } => {
            Some(digest)
        }
        Request::Read(Read { target: ReadTarget::HeadBlob(digest) | ReadTarget::GetBlob(digest), .. }) => Some(digest),
        _ => None,
    }
}

fn references_blob(contents: &ManifestCatalog, request: &Request, blob: &str) -> bool {
    manifest(request)
        .and_then(|digest| contents.get(digest))
        .is_some_and(|content| content.blobs.iter().any(|named| &**named == blob))
}

fn manifest(request: &Request) -> Option<&str> {
    match request {
        Request::PutManifest(put) => Some(&put.digest),
        Request::DeleteManifest { digest, .. } => Some(digest),
        Request::Read(Read { target: ReadTarget::Manifest(digest), .. }) => Some(digest),
        _ => None,
    }
}

/// True if two manifest requests in one repository involve the same tag or related manifests.
fn overlap(contents: &ManifestCatalog, write: &Request, other: &Request) -> bool {
    let tags = |request: &Request| match request {
        Request::PutManifest(put) => Some(put.tags.clone()),
        Request::DeleteTag { tag, .. } | Request::Read(Read { target: ReadTarget::Tag(tag), .. }) => {
            Some(vec![tag.clone()])
        }
        Request::Read(Read { target: ReadTarget::Manifest(_), .. }) => Some(Vec::new()),
        // A delete by digest can affect any tag, and a list depends on all tags.
        _ => None,
    };
    let (Some(left), Some(right)) = (tags(write), tags(other)) else { return true };
    if left.iter().any(|tag| right.contains(tag)) {
        return true;
    }
    let (Some(left), Some(right)) = (manifest(write), manifest(other)) else { return false };
    let is_child = |parent: &str, child: &str| {
        contents.get(parent).is_some_and(|content| content.manifests.iter().any(|named| &**named == child))
    };
    left == right || is_child(left, right) || is_child(right, left)
}
