//! The effects of a change that need consent, and the test of whether consent covers a plan.

use std::collections::BTreeSet;
use std::fmt::Display;

use domain::Algorithm;
use itertools::Itertools as _;
use proto::admin::Risk;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RiskKind {
    DeletesImages,
    EndsProtection,
    /// Clients can do more without a login.
    OpensAccess,
    /// A cache serves more of another registry.
    WidensUpstream,
    /// Clients can no longer reach the registry, push or pull.
    LocksOut,
    /// Something other than images is lost, such as records, settings or a region.
    Irreversible,
    /// The node that would make the change cannot tell.
    Unknown,
}

/// Each kind, its name in responses, and what it says of a change.
const KINDS: [(RiskKind, &str, &str); 7] = [
    (RiskKind::DeletesImages, "deletes_images", "deletes images"),
    (RiskKind::EndsProtection, "ends_protection", "ends a protection"),
    (RiskKind::OpensAccess, "opens_access", "gives access to anonymous clients"),
    (RiskKind::WidensUpstream, "widens_upstream", "serves more of an upstream"),
    (RiskKind::LocksOut, "locks_out", "can lock clients out"),
    (RiskKind::Irreversible, "irreversible", "cannot be undone"),
    (RiskKind::Unknown, "unknown", "may delete images or end a protection"),
];

impl RiskKind {
    /// Consent to this risk covers only the same text.
    pub fn of(self, text: impl Into<String>) -> Risk {
        let text = text.into();
        self.of_each(text.clone(), [text])
    }

    /// Consent to this risk covers any later one of this kind that has no other `items`, whatever its text.
    pub fn of_each(self, text: impl Into<String>, items: impl IntoIterator<Item: Display>) -> Risk {
        let (_, kind, _) = KINDS[self as usize];
        let key = |item| {
            let digest = Algorithm::Sha256.digest(format!("{kind} {item}").as_bytes());
            u64::from_be_bytes(digest.raw().first_chunk().copied().unwrap_or_default())
        };
        let keys = items.into_iter().map(key).unique().collect();
        Risk { kind: kind.to_owned(), text: text.into(), keys, name_to_type: String::new() }
    }
}

pub fn keys(risks: &[Risk]) -> impl Iterator<Item = u64> {
    risks.iter().flat_map(|risk| &risk.keys).copied()
}

/// The risks that have a key outside `accepted`.
pub fn unaccepted<'a>(risks: &'a [Risk], accepted: &BTreeSet<u64>) -> Vec<&'a Risk> {
    risks.iter().filter(|risk| !risk.keys.iter().all(|key| accepted.contains(key))).collect()
}

/// What follows "this change", such as "deletes images and ends a protection".
pub fn describe<'a>(risks: impl IntoIterator<Item = &'a Risk>) -> String {
    let phrase = |risk: &Risk| {
        let known = KINDS.into_iter().find(|(_, name, _)| *name == risk.kind);
        known.unwrap_or(KINDS[RiskKind::Unknown as usize]).2
    };
    risks.into_iter().map(phrase).unique().join(" and ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_has_the_order_of_the_kinds() {
        assert!(KINDS.iter().enumerate().all(|(position, (kind, ..))| *kind as usize == position));
    }

    #[test]
    fn consent_covers_a_smaller_plan_but_not_a_larger_or_different_one() {
        let deleting = |tags: &[&str]| RiskKind::DeletesImages.of_each(format!("{} tags", tags.len()), tags);
        let accepted = keys(&[deleting(&["v1", "v2"])]).collect();
        let is_covered = |risk: Risk| unaccepted(&[risk], &accepted).is_empty();
        assert!(is_covered(deleting(&["v2", "v1"])) && is_covered(deleting(&["v2"])));
        assert!(!is_covered(deleting(&["v1", "v2", "v3"])) && !is_covered(deleting(&["v1", "v3"])));
        assert!(!is_covered(RiskKind::EndsProtection.of("v1")));
    }
}
