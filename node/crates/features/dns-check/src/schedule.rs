//! Decides when a node checks the registry's name, and when its results stop applying. Does no I/O.

use std::time::Duration;

use tokio::time::Instant;

use crate::findings::Subject;

/// How often a node reads what there is to check.
pub const POLL_INTERVAL: Duration = Duration::from_secs(1);
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// While something is wrong, so that a repair is noticed soon.
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(10);

pub enum Step<'a> {
    Wait,
    Check(&'a Subject),
    /// The registry has no name, or other nodes check it.
    Forget,
}

/// Checks whenever the names or the members change, and periodically.
#[derive(Default)]
pub struct Schedule {
    subject: Option<Subject>,
    /// `None` if a check is due at once.
    due: Option<Instant>,
    /// The last pause, if it followed a fault.
    retry: Duration,
}

impl Schedule {
    /// `read` is what the state says to check. A failed read says nothing about the name, so the results stay.
    pub fn next<E>(&mut self, read: Result<Option<Subject>, E>, is_leader: bool, now: Instant) -> Step<'_> {
        let Ok(subject) = read else { return Step::Wait };
        let subject = subject.filter(|subject| is_leader || subject.is_observer());
        if subject != self.subject {
            *self = Schedule { subject, ..Schedule::default() };
        }
        match &self.subject {
            None => Step::Forget,
            Some(_) if self.due.is_some_and(|due| now < due) => Step::Wait,
            Some(subject) => Step::Check(subject),
        }
    }

    pub fn record_check(&mut self, has_fault: bool, now: Instant) {
        self.retry = if has_fault { (self.retry * 2).clamp(POLL_INTERVAL, RETRY_INTERVAL_MAX) } else { Duration::ZERO };
        self.due = Some(now + if has_fault { self.retry } else { CHECK_INTERVAL });
    }
}

#[cfg(test)]
mod tests {
    use domain::MemberId;

    use super::*;
    use crate::findings::tests::{PUBLIC, subject};

    fn read(subject: Subject) -> Result<Option<Subject>, ()> {
        Ok(Some(subject))
    }

    #[test]
    fn failed_read_keeps_the_results_and_the_time_of_the_next_check() {
        let now = Instant::now();
        let mut schedule = Schedule::default();
        assert!(matches!(schedule.next(read(subject(PUBLIC)), false, now), Step::Check(_)));
        schedule.record_check(false, now);
        assert!(matches!(schedule.next(Err(()), false, now), Step::Wait));
        assert!(matches!(schedule.next(read(subject(PUBLIC)), false, now), Step::Wait));
        assert!(matches!(schedule.next(read(subject(PUBLIC)), false, now + CHECK_INTERVAL), Step::Check(_)));
    }

    #[test]
    fn only_the_leader_and_the_observers_check() {
        let other = || read(Subject { local: MemberId(9), ..subject(PUBLIC) });
        let mut schedule = Schedule::default();
        assert!(matches!(schedule.next(other(), true, Instant::now()), Step::Check(_)));
        assert!(matches!(schedule.next(other(), false, Instant::now()), Step::Forget));
        assert!(matches!(schedule.next::<()>(Ok(None), true, Instant::now()), Step::Forget));
    }

    #[test]
    fn fault_or_change_brings_the_next_check_forward() {
        let now = Instant::now();
        let mut schedule = Schedule::default();
        schedule.next(read(subject(PUBLIC)), false, now);
        (0..9).for_each(|_| schedule.record_check(true, now));
        assert!(matches!(schedule.next(read(subject(PUBLIC)), false, now + POLL_INTERVAL), Step::Wait));
        assert!(matches!(schedule.next(read(subject(PUBLIC)), false, now + RETRY_INTERVAL_MAX), Step::Check(_)));
        assert!(matches!(schedule.next(read(subject([PUBLIC[1], PUBLIC[0]])), false, now), Step::Check(_)));
    }
}
