//! Chooses the names of the next certificate. One name that the CA cannot validate fails the whole order, and a failed
//! order counts against the CA's rate limit.

use std::time::Duration;

use crate::dns::Outlook;

/// Outlasts a short outage of the resolver or of the parent zone.
const UNKNOWN_WAIT: Duration = Duration::from_secs(30);
const UNLIKELY_WAIT: Duration = Duration::from_mins(15);

/// A name that the cluster serves.
pub(super) struct Candidate {
    pub(super) name: String,
    pub(super) outlook: Outlook,
    /// How long it has had that outlook.
    pub(super) age: Duration,
    /// The current certificate has it.
    pub(super) is_covered: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Scheduled,
    /// An operator has asked for an order.
    Requested,
    /// An order has failed, perhaps because of a name that is no longer delegated.
    Retry,
    /// A renewal has failed, perhaps because of a new name.
    Fallback,
}

/// The registry's name is the first candidate. Returns nothing while no order can succeed.
pub(super) fn select(candidates: &[Candidate], purpose: Purpose) -> Vec<String> {
    let has_confirmed = candidates.iter().any(|candidate| candidate.outlook == Outlook::Confirmed);
    let is_wanted = |candidate: &&Candidate| match candidate.outlook {
        _ if purpose == Purpose::Fallback && !candidate.is_covered => false,
        Outlook::Confirmed => true,
        // Clients may still use a name whose check fails, so only a failed order drops it.
        Outlook::Impossible => candidate.is_covered && matches!(purpose, Purpose::Scheduled | Purpose::Requested),
        _ if candidate.is_covered || purpose == Purpose::Requested => true,
        Outlook::Unknown => !has_confirmed && candidate.age >= UNKNOWN_WAIT,
        Outlook::Unlikely => !has_confirmed && candidate.age >= UNLIKELY_WAIT,
    };
    let mut selected: Vec<&Candidate> = candidates.iter().filter(is_wanted).collect();
    // The checks may be wrong, so they never prevent a renewal or a requested order.
    if selected.is_empty() {
        selected.extend(candidates.iter().filter(|candidate| candidate.is_covered));
    }
    if selected.is_empty() && purpose == Purpose::Requested {
        selected.extend(candidates.first());
    }
    selected.into_iter().map(|candidate| candidate.name.clone()).collect()
}

#[cfg(test)]
mod tests {
    use Outlook::{Confirmed, Impossible, Unknown, Unlikely};
    use Purpose::{Fallback, Requested, Retry, Scheduled};

    use super::*;

    fn new(outlook: Outlook, age_s: u64) -> Candidate {
        Candidate { name: "new".to_owned(), outlook, age: Duration::from_secs(age_s), is_covered: false }
    }

    fn old(outlook: Outlook) -> Candidate {
        Candidate { name: "old".to_owned(), is_covered: true, ..new(outlook, 0) }
    }

    #[test]
    fn first_order_waits_for_the_delegation() {
        let is_ordered = |outlook, age_s| !select(&[new(outlook, age_s)], Scheduled).is_empty();
        assert!(is_ordered(Confirmed, 0) && !is_ordered(Impossible, 86_400));
        assert_eq!([29, 30].map(|age_s| is_ordered(Unknown, age_s)), [false, true]);
        assert_eq!([899, 900].map(|age_s| is_ordered(Unlikely, age_s)), [false, true]);
        assert_eq!(select(&[new(Impossible, 0)], Requested), ["new"]);
    }

    #[test]
    fn mistyped_name_does_not_prevent_the_renewal_of_the_real_one() {
        for outlook in [Impossible, Unknown, Unlikely] {
            assert_eq!(select(&[new(outlook, 86_400), old(Confirmed)], Scheduled), ["old"]);
        }
        assert_eq!(select(&[new(Unknown, 60), old(Unknown)], Scheduled), ["new", "old"]);
        assert_eq!(select(&[new(Unknown, 60), old(Unknown)], Fallback), ["old"]);
        assert_eq!(select(&[new(Impossible, 60), old(Impossible)], Retry), ["old"]);
    }

    #[test]
    fn certificate_has_every_name_that_is_delegated() {
        assert_eq!(select(&[new(Confirmed, 0), old(Confirmed)], Scheduled), ["new", "old"]);
        assert_eq!(select(&[new(Confirmed, 0), old(Impossible)], Scheduled), ["new", "old"]);
        assert_eq!(select(&[new(Confirmed, 0), old(Impossible)], Retry), ["new"]);
    }
}
