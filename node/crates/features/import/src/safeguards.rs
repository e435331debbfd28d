//! What keeps a job from repeating an accident of its source: the newest point of the source's history that it saw,
//! and a budget for pruning. The polls and passes of a worker share them, and its reports store them. It does no I/O.

use domain::deletion_budget::DeletionBudget;
use tokio::sync::watch;
use upstream::{FeedCursor, HistoryCheck, HistoryMark};

use crate::progress::Progress;

#[derive(Default)]
struct State {
    seen: Option<HistoryMark>,
    /// Why the source has gone backwards since the worker started.
    rollback: Option<&'static str>,
    budget: DeletionBudget,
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
        let budget = DeletionBudget::parse(&stored.prune_budget).unwrap_or_default();
        Safeguards(watch::Sender::new(State { seen, budget, ..State::default() }))
    }

    /// Reservations count as spent, in case the worker crashes. Returns the number for [`Safeguards::mark_stored`].
    pub(crate) fn save(&self, stored: &mut Progress, now_ms: u64) -> u64 {
        let state = self.0.borrow();
        let mut budget = state.budget.clone();
        budget.charge(state.reserved, now_ms);
        stored.prune_budget = budget.encode();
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

    /// Permits the deletion of `count` of the `present` tags, or returns how many were deleted in the last day.
    pub(crate) fn reserve(&self, count: u64, present: u64, percent: u32, now_ms: u64) -> Result<Reservation, u64> {
        let mut result = Err(0);
        self.0.send_modify(|state| {
            result = if state.reserved + count > state.budget.available(present, percent, now_ms) {
                Err(state.budget.spent(now_ms))
            } else {
                state.reserved += count;
                state.last_reservation += 1;
                Ok(state.last_reservation)
            };
        });
        result.map(|number| Reservation { safeguards: self.clone(), number, left: count, now_ms })
    }

    /// A new tag offsets an earlier deletion, so that a source which replaces old releases never exhausts the budget.
    pub(crate) fn record_new_tag(&self, now_ms: u64) {
        self.0.send_modify(|state| state.budget.refund(now_ms));
    }

    pub(crate) fn reset_budget(&self) {
        self.0.send_modify(|state| state.budget = DeletionBudget::default());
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
        self.safeguards.0.send_modify(|state| {
            state.reserved -= 1;
            state.budget.charge(1, self.now_ms);
        });
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.safeguards.0.send_modify(|state| state.reserved -= self.left);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cursor(id: &str) -> FeedCursor {
        FeedCursor { id: id.to_owned(), epoch: String::new() }
    }

    #[test]
    fn crash_before_the_next_report_does_not_refill_the_budget() {
        let mut stored = Progress::default();
        for present in [12, 11, 10] {
            let safeguards = Safeguards::new(&stored);
            let _reservation = safeguards.reserve(1, present, 25, 0).unwrap();
            safeguards.save(&mut stored, 0);
        }
        assert_eq!(Safeguards::new(&stored).reserve(1, 9, 25, 0).err(), Some(3));
    }

    #[test]
    fn replaced_releases_never_exhaust_the_budget() {
        let safeguards = Safeguards::new(&Progress::default());
        for _ in 0..20 {
            safeguards.record_new_tag(0);
            safeguards.reserve(1, 2, 25, 0).unwrap().spend_one();
        }
        assert!(safeguards.reserve(1, 1, 25, 0).is_err());
    }

    #[test]
    fn refused_deletion_costs_nothing() {
        let safeguards = Safeguards::new(&Progress::default());
        assert!((0..3).all(|_| safeguards.reserve(1, 2, 25, 0).is_ok()));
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
