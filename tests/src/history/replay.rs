//! Replays the writes of a history in revision order, and checks every response against the resulting states.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Display;
use std::sync::Arc;

use super::bounds::{Bounds, is_acknowledged_write};
use super::event::{Condition, Event, Put, ReadConsistency, ReadTarget, RecordedResponse, Request, ResponseDetail};
use super::model::{ExpectedResponse, ManifestCatalog, Model};
use super::name::Name;
use super::search::AssumedWrites;

/// Number of preceding writes printed with a finding.
const RECENT_WRITES_MAX: usize = 12;

/// A condition on the model's state.
enum Predicate {
    /// The model predicts the recorded response.
    MatchesResponse,
    /// The put is a no-op, and its target last changed at this revision.
    Unchanged(u64),
    /// Some repository holds the blob of a mount.
    LinkedSomewhere,
}

/// The first response that matches no state.
#[derive(Clone, Debug)]
pub(super) struct Violation {
    /// Index of the event.
    pub(super) event: usize,
    /// The last revision whose state could have matched, or 0 if none could.
    pub(super) at: u64,
    /// The size of the mismatch: the number of wrong list entries, or 1.
    pub(super) distance: usize,
    /// Describes the prediction of the last state that was checked.
    pub(super) mismatch: String,
    /// The model has no such repository, so any write to it could change the prediction.
    pub(super) is_repository_missing: bool,
}

/// A condition that must hold at some revision in `from..=to`.
struct PendingCheck {
    event: usize,
    predicate: Predicate,
    from: u64,
    to: u64,
    /// The mismatch in the last state that was checked.
    mismatch: Mismatch,
}

/// How the model's prediction differs from a response.
struct Mismatch {
    description: String,
    distance: usize,
    is_repository_missing: bool,
}

impl Mismatch {
    fn new(expected: &ExpectedResponse, detail: Option<&ResponseDetail>) -> Mismatch {
        let is_repository_missing = expected.detail == ResponseDetail::Code("NAME_UNKNOWN".into());
        Mismatch {
            description: format!("the model returns {expected}"),
            distance: distance(expected, detail),
            is_repository_missing,
        }
    }

    /// For checks that have not run yet, and for findings that no write could explain.
    fn unchecked() -> Mismatch {
        Mismatch { description: "no state was checked".to_owned(), distance: 1, is_repository_missing: false }
    }
}

#[derive(Default)]
pub(super) struct ReplayResult {
    /// Empty if the order explains every response.
    pub(super) findings: Vec<String>,
    pub(super) first: Option<Violation>,
    /// Writes with their own revision, whether or not they changed anything.
    pub(super) writes: usize,
    /// Puts that changed nothing.
    pub(super) unchanged: usize,
    /// Responses that match the state at their revision.
    pub(super) exact: usize,
    /// Responses that match some state within their bounds.
    pub(super) between: usize,
}

pub(super) struct Replay<'a> {
    events: &'a [Event],
    bounds: &'a Bounds,
    model: Model,
    writes: BTreeMap<u64, Vec<usize>>,
    assumed: &'a AssumedWrites,
    findings_max: usize,
    /// Revision and event index of the unchecked reads, highest revision first.
    exact: Vec<(u64, usize)>,
    /// Revision and event index of the linearizable reads whose revision is below their real-time lower bound.
    scoped: Vec<(u64, usize)>,
    /// Checks whose range has not been reached, highest `from` first.
    upcoming: Vec<PendingCheck>,
    pending: Vec<PendingCheck>,
    recent_writes: VecDeque<String>,
    result: ReplayResult,
}

/// Replays `events`, including the writes with unknown outcome that `assumed` places. Stops after `findings_max`
/// findings, because later ones are mostly consequences of the first.
pub(super) fn replay(
    contents: &Arc<ManifestCatalog>,
    events: &[Event],
    bounds: &Bounds,
    assumed: &AssumedWrites,
    findings_max: usize,
) -> ReplayResult {
    let mut replay = Replay {
        events,
        bounds,
        model: Model::new(contents.clone()),
        writes: BTreeMap::new(),
        assumed,
        findings_max,
        exact: Vec::new(),
        scoped: Vec::new(),
        upcoming: Vec::new(),
        pending: Vec::new(),
        recent_writes: VecDeque::new(),
        result: ReplayResult::default(),
    };
    for index in 0..events.len() {
        replay.schedule(index);
    }
    for revision in assumed.keys() {
        replay.writes.entry(*revision).or_default();
    }
    replay.schedule_skipped_writes();
    replay.exact.sort_unstable_by(|left, right| right.cmp(left));
    replay.upcoming.sort_by_key(|pending| std::cmp::Reverse(pending.from));
    replay.run();
    replay.result
}

/// True if a read may be older than what other clients have seen. A negative result must always be linearizable.
fn may_be_older(request: &Request, response: &RecordedResponse) -> bool {
    let Request::Read(read) = request else { return false };
    let is_negative = match (&response.detail, &read.target) {
        // A page of size zero does not claim that there are no tags.
        (ResponseDetail::Tags { .. }, ReadTarget::Tags { rows: Some(0), .. }) => false,
        (ResponseDetail::Tags { tags, .. }, _) => tags.is_empty(),
        (ResponseDetail::Referrers(digests), _) => digests.is_empty(),
        _ => response.status != 200,
    };
    let allows_stale = match (read.consistency, &read.target) {
        (ReadConsistency::Strict, _) => false,
        (ReadConsistency::Local, _) | (ReadConsistency::Usual, ReadTarget::GetBlob(_)) => true,
        (ReadConsistency::Usual, _) => response.is_stale,
    };
    allows_stale && !is_negative
}

/// Measures a mismatch by its wrong list entries, or as 1 for other responses.
fn distance(expected: &ExpectedResponse, detail: Option<&ResponseDetail>) -> usize {
    let differ = |left: &[Name], right: &[Name]| {
        let (left, right): (BTreeSet<_>, BTreeSet<_>) = (left.iter().collect(), right.iter().collect());
        left.symmetric_difference(&right).count().max(1)
    };
    match (&expected.detail, detail) {
        (ResponseDetail::Tags { tags: left, .. }, Some(ResponseDetail::Tags { tags: right, .. })) => {
            // On a short page, a deletion may only pull in another wrong tag. A longer common prefix still counts as
            // progress.
            let same = left.iter().zip(right).take_while(|(left, right)| left == right).count();
            differ(left, right) + left.len().max(right.len()) - same
        }
        (ResponseDetail::Referrers(left), Some(ResponseDetail::Referrers(right)))
        | (ResponseDetail::Missing(left), Some(ResponseDetail::Missing(right))) => differ(left, right),
        // The put may still be rejected for another reason once nothing is missing.
        (ResponseDetail::Missing(missing), _) => 1 + missing.len(),
        _ => 1,
    }
}

/// True if a response matches the prediction. An error without a body (HEAD) is compared by status only.
fn matches_prediction(expected: &ExpectedResponse, response: &RecordedResponse) -> bool {
    let is_bare = response.status >= 400 && response.detail == ResponseDetail::Nothing;
    expected.status == response.status && (is_bare || expected.detail == response.detail)
}

impl Replay<'_> {
    /// Reports a response that is wrong regardless of any other write.
    fn report_impossible(&mut self, index: usize, reason: impl Display) {
        self.report(index, 0, &Mismatch::unchecked(), reason);
    }

    /// Reports a response that matches no state up to revision `at`.
    fn report(&mut self, index: usize, at: u64, mismatch: &Mismatch, reason: impl Display) {
        self.result.first.get_or_insert_with(|| {
            let Mismatch { description, distance, is_repository_missing } = mismatch;
            Violation {
                event: index,
                at,
                distance: *distance,
                mismatch: description.clone(),
                is_repository_missing: *is_repository_missing,
            }
        });
        if self.result.findings.len() < self.findings_max {
            let before: String = self.recent_writes.iter().map(|line| format!("\n      {line}")).collect();
            let (lower_bound, upper_bound) = (self.bounds.lower_bound[index], self.bounds.upper_bound[index]);
            let bounds = format!("possible revisions: {lower_bound} to {upper_bound}");
            self.result
                .findings
                .push(format!("{}\n    {reason}\n    {bounds}; preceding writes:{before}", self.events[index]));
        }
    }

    /// Queues an event as a write, a read at an exact revision, or a check over a range of revisions.
    fn schedule(&mut self, index: usize) {
        let event = &self.events[index];
        let Some(response) = event.response() else { return };
        let (lower_bound, upper_bound) = (self.bounds.lower_bound[index], self.bounds.upper_bound[index]);
        if is_acknowledged_write(event) {
            return match response.revision {
                None => self.report_impossible(index, "an acknowledged write reports no revision"),
                Some(revision) if revision > upper_bound => self.report_impossible(
                    index,
                    "this write is ordered after a write that started only after it finished",
                ),
                Some(revision) if revision > lower_bound => {
                    self.writes.entry(revision).or_default().push(index);
                    if let Request::MountBlob { from: None, .. } = event.request {
                        // The node must have seen the blob in some repository before the mount was applied.
                        self.schedule_range_check(index, Predicate::LinkedSomewhere, lower_bound, revision - 1);
                    }
                }
                Some(revision) => self.schedule_noop(index, revision),
            };
        }
        let min_revision = match &event.request {
            Request::Read(read) => read.min_revision.unwrap_or(0),
            _ => 0,
        };
        let is_linearizable = !may_be_older(&event.request, response);
        let oldest = match (is_linearizable, response.is_stale) {
            // A restarted node may have lost its latest changes, and then marks its responses as stale.
            (false, true) => min_revision,
            (_, false) if event.request.is_read() => self.bounds.node_lower_bound[index].max(min_revision),
            _ => lower_bound.max(min_revision),
        };
        match response.revision {
            Some(revision) if revision < oldest => {
                self.report_impossible(
                    index,
                    format_args!("stale read: revision {oldest} was observed before the read started"),
                );
            }
            Some(revision) if revision > upper_bound => {
                self.report_impossible(index, "this read observed a write that started only after the read finished")
            }
            Some(revision) if is_linearizable => self.schedule_linearizable_read(index, revision),
            Some(revision) => self.exact.push((revision, index)),
            None if event.request.is_read() => self.report_impossible(index, "a read reports no revision"),
            None => self.schedule_range_check(index, Predicate::MatchesResponse, lower_bound, upper_bound),
        }
    }

    fn schedule_linearizable_read(&mut self, index: usize, revision: u64) {
        self.exact.push((revision, index));
        if revision < self.bounds.lower_bound[index] {
            self.scoped.push((revision, index));
        }
    }

    /// Checks each scoped read again after every write that it skipped, so that none of them may change its response.
    ///
    /// The read then takes effect at its lower bound. Every later request already has at least that bound, so this
    /// position respects real time.
    fn schedule_skipped_writes(&mut self) {
        for &(revision, index) in &self.scoped {
            let skipped = self.writes.range(revision + 1..=self.bounds.lower_bound[index]);
            self.exact.extend(skipped.map(|(revision, _)| (*revision, index)));
        }
    }

    /// Queues a write whose revision was already known when it started. Such a write must be a no-op.
    fn schedule_noop(&mut self, index: usize, revision: u64) {
        let (lower_bound, upper_bound) = (self.bounds.lower_bound[index], self.bounds.upper_bound[index]);
        match &self.events[index].request {
            Request::PutManifest(_) => {
                self.result.unchanged += 1;
                self.schedule_range_check(index, Predicate::Unchanged(revision), lower_bound, upper_bound);
            }
            // If an upload's owner is unreachable, a linearizable read confirms the blob.
            Request::PushBlob { .. } => self.schedule_linearizable_read(index, revision),
            _ => self.report_impossible(
                index,
                format_args!("revision {lower_bound} was observed before this write started"),
            ),
        }
    }

    fn schedule_range_check(&mut self, event: usize, predicate: Predicate, from: u64, to: u64) {
        self.upcoming.push(PendingCheck { event, predicate, from, to, mismatch: Mismatch::unchecked() });
    }

    fn run(&mut self) {
        let writes = std::mem::take(&mut self.writes);
        let mut first = 0;
        for (&revision, claimants) in &writes {
            self.check_state(first, revision - 1);
            if self.result.findings.len() >= self.findings_max {
                return;
            }
            if !claimants.is_empty() {
                self.apply_revision(revision, claimants, &writes);
            }
            for index in self.assumed.get(&revision).into_iter().flatten() {
                self.apply_unknown(revision, *index);
                self.resolve_pending(revision, revision);
            }
            first = revision;
        }
        self.check_state(first, u64::MAX);
    }

    /// Runs the checks for the current state, which covers revisions `first..=last`. Reports the pending checks that
    /// expire.
    fn check_state(&mut self, first: u64, last: u64) {
        while let Some((revision, index)) = self.exact.pop_if(|(revision, _)| *revision <= last) {
            self.compare(revision, index);
        }
        self.resolve_pending(first, last);
        let (expired, remaining) =
            std::mem::take(&mut self.pending).into_iter().partition(|pending| pending.to <= last);
        self.pending = remaining;
        let expired: Vec<PendingCheck> = expired;
        for PendingCheck { event, to, mismatch, .. } in expired {
            self.report(
                event,
                to,
                &mismatch,
                format_args!(
                    "no state during the request matches the response; last state checked: {}",
                    mismatch.description
                ),
            );
        }
    }

    /// Removes the pending checks that the current state satisfies. The state covers revisions `first..=last`.
    fn resolve_pending(&mut self, first: u64, last: u64) {
        while let Some(pending) = self.upcoming.pop_if(|pending| pending.from <= last) {
            self.pending.push(pending);
        }
        for mut pending in std::mem::take(&mut self.pending) {
            let is_possible = pending.to >= first && pending.from <= pending.to;
            match self.evaluate(&pending) {
                Ok(()) if is_possible => self.result.between += 1,
                held => {
                    if is_possible {
                        pending.mismatch = held.err().unwrap_or_else(Mismatch::unchecked);
                    }
                    self.pending.push(pending);
                }
            }
        }
    }

    /// Evaluates a pending check against the current state.
    fn evaluate(&self, pending: &PendingCheck) -> Result<(), Mismatch> {
        let event = &self.events[pending.event];
        let expected = match (&event.request, event.response()) {
            // The HTTP layer checked `If-Match: *` on an earlier state than the one that validated the manifest.
            (Request::PutManifest(put), Some(RecordedResponse { status: 400, .. }))
                if put.condition == Condition::Present =>
            {
                let put = Put { condition: Condition::Always, ..put.clone() };
                self.model.predict(&Request::PutManifest(put))
            }
            (request, _) => self.model.predict(request),
        };
        let holds = match (&pending.predicate, &event.request) {
            (Predicate::MatchesResponse, _) => {
                event.response().is_some_and(|response| matches_prediction(&expected, response))
            }
            (Predicate::Unchanged(revision), _) => expected.unchanged_since == Some(*revision),
            (Predicate::LinkedSomewhere, Request::MountBlob { digest, .. }) => self.model.is_linked_somewhere(digest),
            (Predicate::LinkedSomewhere, _) => false,
        };
        if holds { Ok(()) } else { Err(Mismatch::new(&expected, event.response().map(|response| &response.detail))) }
    }

    fn compare(&mut self, revision: u64, index: usize) {
        let event = &self.events[index];
        let expected = match &event.request {
            Request::PushBlob { repository, digest } => {
                let exists = self.model.has_blob(repository, digest);
                ExpectedResponse {
                    status: if exists { 201 } else { 404 },
                    detail: ResponseDetail::Nothing,
                    unchanged_since: None,
                }
            }
            request => self.model.predict(request),
        };
        let is_reported = event.revision() == Some(revision);
        if event.response().is_some_and(|response| matches_prediction(&expected, response)) {
            self.result.exact += usize::from(is_reported);
        } else {
            let anomaly = if is_reported { "" } else { "stale read: " };
            let mismatch = Mismatch::new(&expected, event.response().map(|response| &response.detail));
            self.report(
                index,
                revision,
                &mismatch,
                format_args!("{anomaly}at revision {revision} the model returns {expected}"),
            );
        }
    }

    /// Applies the writes that report `revision`. If there are several, one made the change and the others must be
    /// no-ops after it.
    fn apply_revision(&mut self, revision: u64, claimants: &[usize], writes: &BTreeMap<u64, Vec<usize>>) {
        // Try the writes that cannot be no-ops first.
        let must_change = |index: &usize| match &self.events[*index].request {
            Request::PutManifest(Put { condition, digest, .. }) => match condition {
                Condition::Always | Condition::Present => false,
                Condition::Absent => true,
                Condition::Matches(digests) => !digests.contains(digest),
            },
            _ => true,
        };
        if let [only] = claimants {
            // A failed apply leaves the model unchanged, so no clone is needed.
            return match self.model.apply(&self.events[*only].request, revision) {
                Ok(()) => self.record_write(revision, *only, &[]),
                Err(reason) => self.report_write(revision, *only, reason),
            };
        }
        let mut claimants = claimants.to_vec();
        claimants.sort_by_key(|index| !must_change(index));
        // The claimant to report. The search tries to explain this one before the others.
        let mut conflicting = None;
        let mut reason = String::new();
        for chosen in &claimants {
            let mut model = self.model.clone();
            // If an upload's owner is unreachable, a linearizable read confirms the blob and reports a later revision
            // than the upload's real one. The real one must be a revision that no other write claims.
            for other in claimants.iter().filter(|other| *other != chosen) {
                let mut before = self.bounds.lower_bound[*other] + 1..revision;
                if let upload @ Request::PushBlob { .. } = &self.events[*other].request
                    && before.any(|candidate| !writes.contains_key(&candidate))
                {
                    // A failure is reported when the upload itself is checked.
                    model.apply(upload, revision).ok();
                }
            }
            match model.apply(&self.events[*chosen].request, revision) {
                Err(refused) if reason.is_empty() => reason = refused,
                Err(_) => {}
                Ok(()) => {
                    let is_noop = |other: &usize| other == chosen || is_noop(&model, &self.events[*other].request);
                    let Some(other) = claimants.iter().copied().find(|other| !is_noop(other)) else {
                        self.model = model;
                        self.record_write(revision, *chosen, &claimants);
                        return;
                    };
                    conflicting.get_or_insert(other);
                    reason = format!("{} writes claim this revision and conflict with each other", claimants.len());
                }
            }
        }
        self.report_write(revision, conflicting.unwrap_or(claimants[0]), reason);
    }

    fn report_write(&mut self, revision: u64, index: usize, reason: String) {
        let mismatch = Mismatch::new(&self.model.predict(&self.events[index].request), None);
        self.report(index, revision, &mismatch, reason);
    }

    /// Applies a write with unknown outcome.
    fn apply_unknown(&mut self, revision: u64, index: usize) {
        match self.model.apply(&self.events[index].request, revision) {
            Ok(()) => self.record_write(revision, index, &[]),
            Err(reason) => self.report_write(revision, index, reason),
        }
    }

    fn record_write(&mut self, revision: u64, chosen: usize, claimants: &[usize]) {
        self.result.writes += 1;
        if self.recent_writes.len() == RECENT_WRITES_MAX {
            self.recent_writes.pop_front();
        }
        self.recent_writes.push_back(format!("{revision}: {}", self.events[chosen].request));
        for index in claimants.iter().filter(|index| **index != chosen) {
            self.result.unchanged += 1;
            if let Request::PutManifest(_) = self.events[*index].request {
                let (from, to) = (revision.max(self.bounds.lower_bound[*index]), self.bounds.upper_bound[*index]);
                self.pending.push(PendingCheck {
                    event: *index,
                    predicate: Predicate::Unchanged(revision),
                    from,
                    to,
                    mismatch: Mismatch::unchecked(),
                });
            }
        }
    }
}

/// True if the write's effect is already present in `model`.
fn is_noop(model: &Model, request: &Request) -> bool {
    match request {
        Request::PutManifest(put) => model.is_noop_put(put),
        Request::PushBlob { repository, digest } => model.has_blob(repository, digest),
        _ => false,
    }
}
