//! Conditional requests (RFC 9110 §13).

use domain::Digest;
use state::command::Precondition;

/// The precondition of a request. The entity tag of a manifest, tag or blob is its digest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    /// `If-None-Match: *`.
    Absent,
    /// `If-Match: *`.
    Present,
    /// `If-Match` with digests.
    Matches(Vec<Digest>),
    /// `If-None-Match` with digests.
    Differs(Vec<Digest>),
}

impl Condition {
    /// True if an existing resource with digest `current` satisfies the condition.
    pub fn holds(&self, current: &Digest) -> bool {
        self.clone().into_precondition().is_none_or(|precondition| precondition.is_satisfied(Some(current)))
    }

    /// Converts to the precondition that the state machine checks. `None` if the condition requires only existence, or
    /// nothing.
    pub(crate) fn into_precondition(self) -> Option<Precondition> {
        match self {
            Condition::Absent => Some(Precondition::Absent),
            Condition::Matches(digests) => Some(Precondition::Matches(digests)),
            Condition::Differs(digests) if !digests.is_empty() => Some(Precondition::Differs(digests)),
            Condition::Present | Condition::Differs(_) => None,
        }
    }
}

/// Describes the resource's current state for an error message.
pub(crate) fn current_text(current: Option<Digest>) -> String {
    current
        .map_or_else(|| "the resource does not exist".to_owned(), |digest| format!("the current digest is `{digest}`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn condition_checks_current_digest() {
        let (one, two) = (Digest::Sha256([1; 32]), Digest::Sha256([2; 32]));
        assert!(Condition::Present.holds(&one) && !Condition::Absent.holds(&one));
        let both = [vec![one, two], vec![two]];
        assert_eq!(both.clone().map(|digests| Condition::Matches(digests).holds(&one)), [true, false]);
        assert_eq!(both.map(|digests| Condition::Differs(digests).holds(&one)), [false, true]);
        assert!(!Condition::Matches(Vec::new()).holds(&one) && Condition::Differs(Vec::new()).holds(&one));
    }

    #[test]
    fn trivial_condition_needs_no_precondition() {
        assert_eq!(Condition::Differs(Vec::new()).into_precondition(), None);
        assert_eq!(Condition::Matches(Vec::new()).into_precondition(), Some(Precondition::Matches(Vec::new())));
        assert_eq!(Condition::Present.into_precondition(), None);
    }
}
