//! Rules that delete tags by their name and by the time since their last push or use.

use super::retention::Retention;
use crate::glob;

/// Deletes the matching tags that were neither pushed nor used for `age_ms` of cluster time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpiryRule {
    /// A tag glob.
    pub pattern: String,
    pub age_ms: u64,
}

impl ExpiryRule {
    pub fn matches(&self, tag: &str) -> bool {
        glob::matches(&self.pattern, tag)
    }
}

/// An expiry rule as it applies to one repository.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EffectiveExpiry {
    /// The prefix that sets the rule.
    pub prefix: String,
    pub rule: ExpiryRule,
    /// The counts and ages in the retention policies of other authors. The rule deletes nothing that they keep.
    pub minimum_retention: Retention,
}
