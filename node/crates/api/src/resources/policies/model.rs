//! The JSON form of policies, and how it is read from the state.

use std::collections::BTreeMap;

use domain::units::{exact_duration, exact_size};
use itertools::Itertools as _;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::rows::{self, Placement};
use state::{Resource, View};

use crate::context::Context;
use crate::error::Error;
use crate::settings::Settings;
use crate::syntax::{POLICY_GLOB, REGION};

/// The settings of a prefix. A PUT replaces all of them.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct PolicySettings {
    /// How many regions must store a push before it is acknowledged. Null copies the parent's value.
    #[schemars(extend("enum" = ["local", "majority", "all", "1", "2", "3", "4", "5", "6", "7", null]))]
    pub durability: Option<String>,
    /// Accept manifests that reference missing content. Null copies the parent's value.
    pub sparse: Option<bool>,
    /// Whether Docker schema 1 manifests are accepted. Null follows the parent, or refuses them.
    pub schema1: Option<bool>,
    /// Globs of tags that cannot be moved or deleted. Null copies the parent's value.
    #[schemars(length(max = 16), inner(pattern(POLICY_GLOB.pattern)))]
    pub immutable_tags: Option<Vec<String>>,
    /// The regions that store the blobs. Empty means all regions. Null follows the parent.
    #[schemars(inner(pattern(REGION.pattern)))]
    pub placement: Option<Vec<String>>,
    /// Limits for all repositories under the prefix together. The quotas of parents also apply.
    pub quota: Option<QuotaLimits>,
    /// Tags that match no rule are deleted. Without rules, everything is kept. Null follows the parent.
    pub retention: Option<RetentionRules>,
    /// For how long deleted images can be restored: 1 second to 365 days, or 0 for no trash. Null follows the parent.
    pub trash_ms: Option<u64>,
    /// For how long unreferenced blobs are kept. Only the empty prefix has it. Null keeps the current value.
    pub gc_grace_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct QuotaLimits {
    /// Shared content counts once per repository.
    pub bytes: Option<u64>,
    pub manifests: Option<u64>,
    pub tags: Option<u64>,
    pub repositories: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RetentionRules {
    /// Keep this many of the newest tags.
    #[schemars(range(min = 1, max = 1000))]
    pub last: Option<u32>,
    /// Keep tags that were pushed within this time.
    #[schemars(range(min = 1))]
    pub pushed_ms: Option<u64>,
    /// Keep images that were pulled within this time.
    #[schemars(range(min = 1))]
    pub pulled_ms: Option<u64>,
    /// Keep tags that match these globs.
    #[serde(default)]
    #[schemars(length(max = 16), inner(pattern(POLICY_GLOB.pattern)))]
    pub matching: Vec<String>,
    /// Delete untagged, unreferenced manifests after this time.
    #[schemars(range(min = 1))]
    pub untagged_ms: Option<u64>,
    /// Permanently delete the least recently pulled images while the namespace exceeds this size.
    #[schemars(range(min = 1))]
    pub size_bytes: Option<u64>,
}

/// What counts against a quota.
#[derive(Clone, Copy, Debug, Serialize, JsonSchema)]
pub struct PolicyUsage {
    pub bytes: u64,
    pub manifests: u64,
    pub tags: u64,
    pub repositories: u64,
    /// Content from before the quota was set is still being counted.
    pub counting: bool,
}

/// The settings that apply, whether the prefix sets them or follows a parent.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct EffectivePolicy {
    /// Empty means all regions.
    pub placement: Vec<String>,
    pub retention: RetentionRules,
    pub trash_ms: u64,
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Policy {
    /// Empty for the registry's default policy.
    pub prefix: String,
    #[serde(flatten)]
    pub settings: PolicySettings,
    pub effective: EffectivePolicy,
    /// Null without a quota.
    pub usage: Option<PolicyUsage>,
    /// A change of this placement is still being applied.
    pub moving: bool,
    pub etag: Option<String>,
}

impl From<RetentionRules> for admin::types::Retention {
    fn from(RetentionRules { last, pushed_ms, pulled_ms, matching, untagged_ms, size_bytes }: RetentionRules) -> Self {
        Self { last, pushed_ms, pulled_ms, matching, untagged_ms, size_bytes }
    }
}

impl From<QuotaLimits> for admin::types::Quota {
    fn from(QuotaLimits { bytes, manifests, tags, repositories }: QuotaLimits) -> Self {
        Self { bytes, manifests, tags, repositories }
    }
}

fn list_or(empty: &str, mut parts: impl Iterator<Item: std::fmt::Display>) -> String {
    Some(parts.join(",")).filter(|text| !text.is_empty()).unwrap_or_else(|| empty.to_owned())
}

impl QuotaLimits {
    fn to_option(self) -> String {
        let counts = [("manifests", self.manifests), ("tags", self.tags), ("repositories", self.repositories)];
        let counts = counts.into_iter().filter_map(|(name, limit)| Some(format!("{name}={}", limit?)));
        list_or("none", self.bytes.map(exact_size).into_iter().chain(counts))
    }
}

impl RetentionRules {
    fn to_option(&self) -> String {
        let periods = [("pushed", self.pushed_ms), ("pulled", self.pulled_ms), ("untagged", self.untagged_ms)];
        let periods = periods.into_iter().filter_map(|(name, ms)| Some(format!("{name}={}", exact_duration(ms?))));
        let size = self.size_bytes.map(|bytes| format!("size={}", exact_size(bytes)));
        let globs = self.matching.iter().map(|glob| format!("matching={glob}"));
        list_or("none", self.last.iter().map(|last| format!("last={last}")).chain(periods).chain(size).chain(globs))
    }
}

impl PolicySettings {
    pub(super) fn to_options(&self) -> Settings {
        let cleared = self.immutable_tags.as_ref().filter(|globs| globs.is_empty()).map(|_| String::new());
        Settings::default()
            .with("durability", &self.durability)
            .with("schema1", self.schema1.map(|is_accepted| if is_accepted { "accept" } else { "refuse" }))
            .with("sparse", self.sparse.map(|is_accepted| if is_accepted { "accept" } else { "refuse" }))
            .with("immutable-tags", self.immutable_tags.iter().flatten().chain(&cleared))
            .with("placement", self.placement.as_ref().map(|regions| list_or("everywhere", regions.iter())))
            .with("quota", self.quota.map(QuotaLimits::to_option))
            .with("retention", self.retention.as_ref().map(RetentionRules::to_option))
            .with("trash", self.trash_ms.map(|ms| if ms == 0 { "off".to_owned() } else { exact_duration(ms) }))
            .with("gc-grace", self.gc_grace_ms.map(exact_duration))
    }

    /// Gives equal settings the same form. The empty prefix has no parent to follow, so it gets the defaults.
    pub(super) fn normalized(mut self, prefix: &str) -> PolicySettings {
        if prefix.is_empty() {
            self.placement.get_or_insert_default();
            self.retention.get_or_insert_default();
            self.trash_ms.get_or_insert_default();
        }
        self.placement = self.placement.map(|regions| regions.into_iter().sorted().dedup().collect());
        self.quota = self.quota.filter(|quota| *quota != QuotaLimits::default());
        self
    }
}

/// The rows that make up all policies, by prefix.
pub(super) struct PolicyRows {
    pub(super) policies: BTreeMap<String, rows::Policy>,
    placements: BTreeMap<String, Vec<String>>,
    quotas: BTreeMap<String, rows::QuotaRow>,
    retentions: BTreeMap<String, RetentionRules>,
}

fn nearest<T: Clone + Default>(rows: &BTreeMap<String, T>, prefix: &str) -> T {
    rows::Policy::prefixes(prefix).find_map(|above| rows.get(above)).cloned().unwrap_or_default()
}

impl PolicyRows {
    pub(super) fn read(view: &View) -> Result<PolicyRows, Error> {
        let regions = view.regions()?;
        let names = |(prefix, placement): (String, Placement)| {
            let listed = regions.iter().filter(|row| placement != Placement::Everywhere && placement.includes(row.id));
            (prefix, listed.map(|region| region.name.to_string()).sorted().collect())
        };
        let rules = |(prefix, row): (String, rows::RetentionRow)| {
            let rows::Retention { last, pushed_ms, pulled_ms, matching, untagged_ms, size_bytes } = row.retention;
            (prefix, RetentionRules { last, pushed_ms, pulled_ms, matching, untagged_ms, size_bytes })
        };
        Ok(PolicyRows {
            policies: view.policies()?.into_iter().collect(),
            placements: view.placements()?.into_iter().map(names).collect(),
            quotas: view.quotas()?.into_iter().collect(),
            retentions: view.retentions()?.into_iter().map(rules).collect(),
        })
    }

    /// The policy of the nearest prefix above `prefix`. The empty prefix is its own parent.
    pub(super) fn parent(&self, context: &Context, prefix: &str) -> Result<Policy, Error> {
        let parent =
            rows::Policy::prefixes(prefix).find(|above| *above != prefix && self.policies.contains_key(*above));
        self.describe(context, parent.unwrap_or_default())
    }

    pub(super) fn describe(&self, context: &Context, prefix: &str) -> Result<Policy, Error> {
        let unknown =
            || Error::not_found(format!("`{prefix}` has no policy of its own"), "list the policies to see its parents");
        let (row, quota, view) =
            (self.policies.get(prefix).ok_or_else(unknown)?, self.quotas.get(prefix), context.view());
        let (trash_prefix, trash_ms) = view.trash_period(prefix)?;
        let limits =
            |rows::Quota { bytes, manifests, tags, repositories }| QuotaLimits { bytes, manifests, tags, repositories };
        let settings = PolicySettings {
            durability: Some(row.durability.to_string()),
            schema1: view.schema1_policies()?.into_iter().find_map(|(own, value)| (own == prefix).then_some(value)),
            sparse: Some(row.sparse),
            immutable_tags: Some(row.immutable_tags.clone()),
            placement: self.placements.get(prefix).cloned(),
            quota: quota.map(|row| limits(row.allowed)),
            retention: self.retentions.get(prefix).cloned(),
            trash_ms: trash_ms.filter(|_| trash_prefix == prefix),
            gc_grace_ms: view.meta()?.filter(|_| prefix.is_empty()).map(|meta| meta.gc_grace_ms),
        };
        Ok(Policy {
            prefix: prefix.to_owned(),
            settings: settings.normalized(prefix),
            effective: EffectivePolicy {
                placement: nearest(&self.placements, prefix),
                retention: nearest(&self.retentions, prefix),
                trash_ms: trash_ms.unwrap_or_default(),
            },
            usage: quota.map(|row| {
                let rows::Usage { bytes, manifests, tags, repositories } = row.used;
                PolicyUsage { bytes, manifests, tags, repositories, counting: row.cursor.is_some() }
            }),
            moving: view.placement_move()?.is_some_and(|moving| moving.prefix == prefix),
            etag: context.etag(&Resource::Policy(prefix.to_owned()))?,
        })
    }
}
