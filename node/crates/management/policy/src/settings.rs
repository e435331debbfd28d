//! The settings of one prefix, their text form, and their form in the admin API.

use domain::Rejection;
use domain::units::exact_duration;
use itertools::Itertools as _;
use proto::admin::{ExpiryRules, Globs, Places, SetPolicyRequest};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::expiry::ExpiryRule;
use crate::rules::{GLOB_PATTERN, QuotaLimits, RetentionRules, TRASH_PERIODS_MS};

/// The text for an empty placement, which means all regions.
pub const EVERYWHERE: &str = "everywhere";
/// A region name, for the OpenAPI document.
pub const REGION_PATTERN: &str = "^[a-z0-9]([a-z0-9-]{0,30}[a-z0-9])?$";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setting {
    Durability,
    Schema1,
    Sparse,
    ImmutableTags,
    Placement,
    Residency,
    Quota,
    Retention,
    Expire,
    Trash,
    Scan,
    GcGrace,
}

impl Setting {
    pub const ALL: [Setting; 12] = [
        Setting::Durability,
        Setting::Schema1,
        Setting::Sparse,
        Setting::ImmutableTags,
        Setting::Placement,
        Setting::Residency,
        Setting::Quota,
        Setting::Retention,
        Setting::Expire,
        Setting::Trash,
        Setting::Scan,
        Setting::GcGrace,
    ];
    /// A policy from before format level 14 has its own copy of these. A cache does not inherit them.
    pub const COPIED: [Setting; 3] = [Setting::Durability, Setting::Sparse, Setting::ImmutableTags];
    /// Together, these decide which images are deleted, and whether that can be undone.
    pub const DELETION: [Setting; 4] = [Setting::Retention, Setting::Expire, Setting::ImmutableTags, Setting::Trash];
    /// Together, these decide where blobs are stored.
    pub const STORAGE: [Setting; 3] = [Setting::Placement, Setting::Durability, Setting::Residency];

    /// The settings that a prefix can take from its parent.
    pub fn inheritable() -> impl Iterator<Item = Setting> {
        Setting::ALL.into_iter().filter(|setting| !matches!(setting, Setting::Quota | Setting::GcGrace))
    }

    /// The option of `policy set`, without dashes in front.
    pub fn name(self) -> &'static str {
        match self {
            Setting::Durability => "durability",
            Setting::Schema1 => "schema1",
            Setting::Sparse => "sparse",
            Setting::ImmutableTags => "immutable-tags",
            Setting::Placement => "placement",
            Setting::Residency => "residency",
            Setting::Quota => "quota",
            Setting::Retention => "retention",
            Setting::Expire => "expire",
            Setting::Trash => "trash",
            Setting::Scan => "scan",
            Setting::GcGrace => "gc-grace",
        }
    }

    /// The key in a settings file and in JSON.
    pub fn key(self) -> String {
        self.name().replace('-', "_")
    }

    pub fn is_inherited_by(self, request: &SetPolicyRequest) -> bool {
        request.inherit.iter().any(|name| name == self.name())
    }
}

/// The settings of a prefix. A PUT replaces all of them.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct PolicySettings {
    /// How many regions must store a push before it is acknowledged. Null follows the parent.
    #[schemars(extend("enum" = ["local", "majority", "all", "1", "2", "3", "4", "5", "6", "7", null]))]
    pub durability: Option<String>,
    /// Accept manifests that reference missing content. Null follows the parent.
    pub sparse: Option<bool>,
    /// Whether Docker schema 1 manifests are accepted. Null follows the parent, or refuses them.
    pub schema1: Option<bool>,
    /// Globs of tags that cannot be moved or deleted. Null follows the parent.
    #[schemars(length(max = 16), inner(pattern(GLOB_PATTERN)))]
    pub immutable_tags: Option<Vec<String>>,
    /// The regions that store the blobs. Empty means all regions. Null follows the parent.
    #[schemars(inner(pattern(REGION_PATTERN)))]
    pub placement: Option<Vec<String>>,
    /// Keep layers from being stored in or passing through regions outside the placement. Null follows the parent.
    pub strict_residency: Option<bool>,
    /// Limits for all repositories under the prefix together. The quotas of parents also apply.
    pub quota: Option<QuotaLimits>,
    /// Tags that match no rule are deleted. Without rules, everything is kept. Null follows the parent.
    pub retention: Option<RetentionRules>,
    /// The tags that are deleted once they are no longer pushed or used. Null follows the parent.
    #[schemars(length(max = 16))]
    pub expire: Option<Vec<ExpiryRule>>,
    /// For how long deleted images can be restored: 1 second to 365 days, or 0 for no trash. Null follows the parent.
    pub trash_ms: Option<u64>,
    /// Scan the images for vulnerabilities. Null follows the parent, or does not scan.
    pub scan: Option<bool>,
    /// For how long unreferenced blobs are kept. Only the empty prefix has it. Null keeps the current value.
    pub gc_grace_ms: Option<u64>,
}

impl PolicySettings {
    /// Refuses values that the text form, and therefore a settings file, could not state. A node checks every change
    /// with this, whatever the front end.
    pub fn check(&self) -> Result<(), Rejection> {
        if self.trash_ms.is_some_and(|period_ms| period_ms > 0 && !TRASH_PERIODS_MS.contains(&period_ms)) {
            let reason = "the trash period must be between 1s and 365d";
            return Err(Rejection::new(reason, "use a period such as 7d, or `off`"));
        }
        ExpiryRule::check_list(self.expire.as_deref().unwrap_or_default())?;
        self.retention.as_ref().map_or(Ok(()), RetentionRules::check)
    }

    /// The values of the setting's option, or none if it is not set. Equal settings have equal values.
    pub fn values(&self, setting: Setting) -> Vec<String> {
        let admission = |is_accepted| if is_accepted { "accept" } else { "refuse" }.to_owned();
        let regions = |names: &Vec<String>| {
            if names.is_empty() { EVERYWHERE.to_owned() } else { names.iter().sorted().dedup().join(",") }
        };
        Vec::from_iter(match setting {
            Setting::Durability => self.durability.clone(),
            Setting::Schema1 => self.schema1.map(admission),
            Setting::Sparse => self.sparse.map(admission),
            Setting::ImmutableTags if self.immutable_tags == Some(Vec::new()) => Some(String::new()),
            Setting::ImmutableTags => return self.immutable_tags.iter().flatten().cloned().sorted().dedup().collect(),
            Setting::Placement => self.placement.as_ref().map(regions),
            Setting::Residency => {
                self.strict_residency.map(|is_strict| if is_strict { "strict" } else { "off" }.to_owned())
            }
            Setting::Quota => self.quota.map(|quota| quota.to_string()),
            Setting::Retention => self.retention.as_ref().map(ToString::to_string),
            Setting::Expire if self.expire == Some(Vec::new()) => Some("none".to_owned()),
            Setting::Expire => return self.expire.iter().flatten().sorted().map(ToString::to_string).collect(),
            Setting::Trash => self.trash_ms.map(|ms| if ms == 0 { "off".to_owned() } else { exact_duration(ms) }),
            Setting::Scan => self.scan.map(|is_on| if is_on { "on" } else { "off" }.to_owned()),
            Setting::GcGrace => self.gc_grace_ms.map(exact_duration),
        })
    }

    /// The value of a setting in one line.
    pub fn text(&self, setting: Setting) -> Option<String> {
        let values = self.values(setting);
        Some(if values.first()?.is_empty() { "none".to_owned() } else { values.join(" ") })
    }

    pub fn has(&self, setting: Setting) -> bool {
        !self.values(setting).is_empty()
    }

    /// True if any of `settings` has another value in `other`.
    pub fn differs(&self, other: &PolicySettings, settings: &[Setting]) -> bool {
        settings.iter().any(|setting| self.values(*setting) != other.values(*setting))
    }

    pub fn copy(&mut self, setting: Setting, from: &PolicySettings) {
        match setting {
            Setting::Durability => self.durability.clone_from(&from.durability),
            Setting::Schema1 => self.schema1 = from.schema1,
            Setting::Sparse => self.sparse = from.sparse,
            Setting::ImmutableTags => self.immutable_tags.clone_from(&from.immutable_tags),
            Setting::Placement => self.placement.clone_from(&from.placement),
            Setting::Residency => self.strict_residency = from.strict_residency,
            Setting::Quota => self.quota = from.quota,
            Setting::Retention => self.retention.clone_from(&from.retention),
            Setting::Expire => self.expire.clone_from(&from.expire),
            Setting::Trash => self.trash_ms = from.trash_ms,
            Setting::Scan => self.scan = from.scan,
            Setting::GcGrace => self.gc_grace_ms = from.gc_grace_ms,
        }
    }

    pub fn clear(&mut self, setting: Setting) {
        self.copy(setting, &PolicySettings::default());
    }

    /// Copies those of `settings` that are not set.
    pub fn fill(&mut self, settings: impl IntoIterator<Item = Setting>, from: &PolicySettings) {
        for setting in settings {
            if !self.has(setting) {
                self.copy(setting, from);
            }
        }
    }

    /// The values that a request sets.
    pub fn from_request(request: &SetPolicyRequest) -> PolicySettings {
        let request = request.clone();
        PolicySettings {
            durability: request.durability,
            sparse: request.sparse,
            schema1: request.schema1,
            immutable_tags: request.immutable_tags.map(|list| list.globs),
            placement: request.placement.map(|list| list.regions),
            strict_residency: request.strict_residency,
            quota: request.quota.map(Into::into),
            retention: request.retention.map(Into::into),
            expire: request.expire.map(|list| ExpiryRule::convert(list.rules)),
            trash_ms: request.trash_ms,
            scan: request.scan,
            gc_grace_ms: request.gc_grace_ms,
        }
    }

    /// The request that sets these values, and leaves the others unchanged.
    pub fn into_request(self, prefix: &str) -> SetPolicyRequest {
        SetPolicyRequest {
            prefix: prefix.to_owned(),
            durability: self.durability,
            sparse: self.sparse,
            schema1: self.schema1,
            immutable_tags: self.immutable_tags.map(|globs| Globs { globs }),
            placement: self.placement.map(|regions| Places { regions }),
            strict_residency: self.strict_residency,
            quota: self.quota.map(Into::into),
            retention: self.retention.map(Into::into),
            expire: self.expire.map(|rules| ExpiryRules { rules: ExpiryRule::convert(rules) }),
            trash_ms: self.trash_ms,
            scan: self.scan,
            gc_grace_ms: self.gc_grace_ms,
            ..SetPolicyRequest::default()
        }
    }

    /// The request that turns these settings into `wanted`. It names only what differs, because even an unchanged
    /// placement is refused while another prefix is moving.
    pub fn request_to(&self, wanted: &PolicySettings, prefix: &str) -> SetPolicyRequest {
        let mut changed = PolicySettings::default();
        let mut inherit = Vec::new();
        for setting in Setting::ALL.into_iter().filter(|setting| self.differs(wanted, &[*setting])) {
            match setting {
                _ if wanted.has(setting) => changed.copy(setting, wanted),
                Setting::Quota => changed.quota = Some(QuotaLimits::default()),
                _ => inherit.push(setting.name().to_owned()),
            }
        }
        inherit.sort();
        SetPolicyRequest { inherit, ..changed.into_request(prefix) }
    }
}
