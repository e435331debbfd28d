//! The settings that a team adds to the operators' policy. The state machine combines the two.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::rules::{GLOB_PATTERN, RetentionRules};
use crate::settings::PolicySettings;

/// The settings that decide what may be deleted. Where several policies have them, the stronger protection applies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TeamSettings {
    /// Globs of tags that cannot be moved or deleted.
    #[serde(default)]
    #[schemars(length(max = 16), inner(pattern(GLOB_PATTERN)))]
    pub immutable_tags: Vec<String>,
    /// For how long deleted images can be restored: 1 second to 365 days, or 0 for no trash. Null adds nothing.
    pub trash_ms: Option<u64>,
    /// Tags that no rule keeps are deleted. Without rules, everything is kept. Null adds nothing.
    pub retention: Option<RetentionRules>,
}

impl From<TeamSettings> for PolicySettings {
    fn from(TeamSettings { immutable_tags, trash_ms, retention }: TeamSettings) -> Self {
        let immutable_tags = (!immutable_tags.is_empty()).then_some(immutable_tags);
        PolicySettings { immutable_tags, trash_ms, retention, ..PolicySettings::default() }
    }
}
