//! The settings that a team adds to the operators' policy. The state machine combines the two.

use proto::admin::{SetPolicyRequest, TeamPolicy};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::expiry::ExpiryRule;
use crate::rules::{GLOB_PATTERN, RetentionRules};
use crate::settings::{PolicySettings, Setting};

/// What a team can set. Where several policies have a setting, the stronger protection applies.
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
    /// The tags that are deleted once they are no longer pushed or used, unless another policy keeps them.
    #[serde(default)]
    #[schemars(length(max = 16))]
    pub expire: Vec<ExpiryRule>,
    /// Scan the images for vulnerabilities, even where operators do not.
    #[serde(default)]
    pub scan: bool,
}

impl TeamSettings {
    pub const SETTINGS: [Setting; 5] =
        [Setting::ImmutableTags, Setting::Trash, Setting::Retention, Setting::Expire, Setting::Scan];

    /// Changes the settings that the request names.
    pub fn apply(&mut self, request: &SetPolicyRequest) {
        let mut settings = PolicySettings::from_request(request);
        let kept = Self::SETTINGS.into_iter().filter(|setting| !request.remove && !setting.is_inherited_by(request));
        settings.fill(kept, &PolicySettings::from(self.clone()));
        self.immutable_tags = settings.immutable_tags.unwrap_or_default();
        self.trash_ms = settings.trash_ms;
        self.retention = settings.retention;
        self.expire = settings.expire.unwrap_or_default();
        self.scan = settings.scan.unwrap_or_default();
    }
}

impl From<TeamSettings> for PolicySettings {
    fn from(TeamSettings { immutable_tags, trash_ms, retention, expire, scan }: TeamSettings) -> Self {
        let immutable_tags = (!immutable_tags.is_empty()).then_some(immutable_tags);
        let expire = (!expire.is_empty()).then_some(expire);
        let scan = scan.then_some(true);
        PolicySettings { immutable_tags, trash_ms, retention, expire, scan, ..PolicySettings::default() }
    }
}

impl From<TeamPolicy> for TeamSettings {
    fn from(TeamPolicy { immutable_tags, trash_ms, retention, expire, scan, .. }: TeamPolicy) -> Self {
        let retention = retention.map(Into::into);
        TeamSettings { immutable_tags, trash_ms, retention, expire: ExpiryRule::convert(expire), scan }
    }
}
