//! What keeps a job from repeating an accident of its source: the newest point of the source's history that it saw,
//! and a budget for pruning. The polls and passes of a worker share them, and its reports store them. It does no I/O.

use tokio::sync::watch;
use upstream::{FeedCursor, HistoryCheck, HistoryMark};

use crate::progress::Progress;
use crate::prune_budget::{PruneBudget, Removal};

struct State {
    seen: Option<HistoryMark>,
    /// Why the source has gone backwards since the worker started.
    rollback: Option<&'static str>,
    budget: PruneBudget,
    /// Deletions that are permitted, and not finished yet.
    reserved: u64,
    /// The numbers of the last reservation, and of the last one that is stored.
    last_reservation: u64,
    stored_reservation: u64,
}

/// Cheap to clone. All times are cluster time.
#[derive(Clone)]
pub(crate) struct Safeguards(watch::Sender<State>);

impl Safeguards {
    pub(crate) fn new(stored: &Progress) -> Safeguards {
        // Earlier releases stored only the cursor.
        let seen = stored.seen.clone().or_else(|| stored.feed.resume.as_ref().and_then(FeedCursor::mark));
        let budget = PruneBudget::load(stored);
        let state = State { seen, rollback: None, budget, reserved: 0, last_reservation: 0, stored_reservation: 0 };
        Safeguards(watch::Sender::new(state))
    }

    /// Call this when a worker starts, with the number of tags in the job's repositories. If its predecessor was
    /// interrupted, that may have left deletions undone, or new tags unreported.
    pub(crate) fn reconcile(&self, tags: u64, was_interrupted: bool, is_first_pass: bool, now_ms: u64) {
        self.0.send_modify(|state| {
            let unexpected = state.budget.count_unexpected(tags, was_interrupted);
            state.budget.add(unexpected, is_first_pass, now_ms);
        });
    }

    /// Reservations count as spent, in case the worker crashes. Returns the number for [`Safeguards::mark_stored`].
    pub(crate) fn save(&self, stored: &mut Progress) -> u64 {
        let state = self.0.borrow();
        state.budget.save(stored);
        stored.seen.clone_from(&state.seen);
        state.last_reservation
    }

    pub(crate) fn mark_stored(&self, reservation: u64) {
        self.0.send_modify(|state| state.stored_reservation = reservation);
    }

    /// Waits until something must be stored before the job can continue.
    pub(crate) async fn wait_until_report_is_needed(&self) {
        let is_needed = |state: &State| state.rollback.is_some() || state.stored_reservation < state.last_reservation;
        drop(self.0.subscribe().wait_for(is_needed).await);
    }

    pub(crate) fn seen(&self) -> Option<HistoryMark> {
        self.0.borrow().seen.clone()
    }

    pub(crate) fn rollback(&self) -> Option<&'static str> {
        self.0.borrow().rollback
    }

    /// Takes in the answer to a request that sent [`Safeguards::seen`]. Answers can arrive in any order.
    pub(crate) fn observe(&self, check: Option<HistoryCheck>) {
        self.0.send_modify(|state| match check {
            Some(HistoryCheck::OtherIncarnation) => state.rollback = Some("it was restored, recovered or replaced"),
            Some(HistoryCheck::EventsLost) => state.rollback = Some("it has lost changes that it had reported"),
            Some(HistoryCheck::Continues(newest)) => {
                // Of two marks for one event, the longer has its time.
                let marks = state.seen.take().into_iter().chain([newest]);
                state.seen = marks.max_by_key(|mark| (mark.position(), mark.event.len()));
            }
            None => {}
        });
    }

    /// Permits the removal, or returns the net loss of the last day.
    pub(crate) fn reserve(&self, removal: Removal, percent: u32, now_ms: u64) -> Result<Reservation, u64> {
        let mut result = Err(0);
        self.0.send_modify(|state| {
            let imported = removal.imported.saturating_sub(state.reserved);
            result = state.budget.charge(Removal { imported, ..removal }, percent, now_ms).map(|()| {
                state.reserved += removal.removed;
                state.last_reservation += 1;
                state.last_reservation
            });
        });
        result.map(|number| Reservation { safeguards: self.clone(), number, left: removal.removed, now_ms })
    }

    pub(crate) fn record_new_tag(&self, is_first_pass: bool, now_ms: u64) {
        self.0.send_modify(|state| state.budget.add(1, is_first_pass, now_ms));
    }

    pub(crate) fn reset_budget(&self, removed: u64) {
        self.0.send_modify(|state| state.budget.reset(removed));
    }
}

/// A part of the budget. Dropping it returns what was not spent.
pub(crate) struct Reservation {
    safeguards: Safeguards,
    number: u64,
    left: u64,
    now_ms: u64,
}

impl Reservation {
    pub(crate) async fn wait_until_stored(&self) {
        drop(self.safeguards.0.subscribe().wait_for(|state| state.stored_reservation >= self.number).await);
    }

    pub(crate) fn spend_one(&mut self) {
        self.left -= 1;
        self.safeguards.0.send_modify(|state| state.reserved -= 1);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.safeguards.0.send_modify(|state| {
            state.reserved -= self.left;
            state.budget.add(self.left, false, self.now_ms);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cursor(id: &str) -> FeedCursor {
        FeedCursor { id: id.to_owned(), epoch: String::new() }
    }

    /// A worker that starts with `tags` tags, after a crash.
    fn restart(stored: &Progress, tags: u64) -> Safeguards {
        let safeguards = Safeguards::new(stored);
        safeguards.reconcile(tags, true, false, 0);
        safeguards
    }

    fn reserve(safeguards: &Safeguards, removed: u64, imported: u64) -> Result<Reservation, u64> {
        safeguards.reserve(Removal { imported, removed, replaceable: removed }, 25, 0)
    }

    #[test]
    fn crash_before_the_next_report_does_not_refill_the_budget() {
        let mut stored = Progress::default();
        for present in [12, 11, 10] {
            let safeguards = restart(&stored, present);
            let _reservation = reserve(&safeguards, 1, present).unwrap();
            safeguards.save(&mut stored);
        }
        assert_eq!(reserve(&restart(&stored, 9), 1, 9).err(), Some(3));
    }

    #[test]
    fn deletions_that_a_crash_interrupted_count_once() {
        let mut stored = Progress::default();
        for present in [12, 12, 11, 11, 10] {
            let safeguards = restart(&stored, present);
            let _reservation = reserve(&safeguards, present - 9, present).unwrap();
            safeguards.save(&mut stored);
        }
        assert!(reserve(&restart(&stored, 9), 1, 9).is_err());
    }

    #[test]
    fn new_tags_count_although_a_crash_prevented_their_report() {
        let mut stored = Progress::default();
        restart(&stored, 8).save(&mut stored);
        assert!(reserve(&restart(&stored, 12), 4, 12).is_ok());
        let after_local_pushes = Safeguards::new(&stored);
        after_local_pushes.reconcile(12, false, false, 0);
        assert!(reserve(&after_local_pushes, 4, 12).is_err());
    }

    #[test]
    fn retried_deletion_costs_nothing() {
        let safeguards = Safeguards::new(&Progress::default());
        assert!((0..3).all(|_| reserve(&safeguards, 1, 2).is_ok()));
        assert!(reserve(&safeguards, 2, 2).is_err());
    }

    #[test]
    fn concurrent_reservations_share_the_limit() {
        let safeguards = Safeguards::new(&Progress::default());
        let _first = reserve(&safeguards, 20, 100).unwrap();
        assert!(reserve(&safeguards, 6, 100).is_err());
        assert!(reserve(&safeguards, 5, 100).is_ok());
    }

    #[test]
    fn mark_starts_at_the_stored_cursor_and_never_decreases() {
        let mut stored = Progress::default();
        stored.feed.resume = Some(cursor("c-1/9/1"));
        let safeguards = Safeguards::new(&stored);
        for (answer, expected) in [("8/1@4", "9/1"), ("9/1@5", "9/1@5"), ("9/1", "9/1@5"), ("10/1", "10/1")] {
            safeguards.observe(cursor(&format!("c-1/{answer}")).mark().map(HistoryCheck::Continues));
            assert_eq!(safeguards.seen().unwrap().event, expected);
        }
    }
}
