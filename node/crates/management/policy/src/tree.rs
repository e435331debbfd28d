//! All policies of a cluster, and how a prefix inherits from its parents.

use std::collections::{BTreeMap, BTreeSet};

use domain::{Durability, RegionName};
use itertools::Itertools as _;
use proto::admin::{Policy, SetPolicyRequest, ShowPoliciesResponse};
use schemars::JsonSchema;
use serde::Serialize;

use crate::expiry::ExpiryRule;
use crate::rules::{QuotaLimits, RetentionRules};
use crate::settings::{PolicySettings, Setting};

/// The prefix itself, and then its parents up to the empty prefix.
pub fn ancestors(prefix: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(prefix), |prefix| {
        (!prefix.is_empty()).then(|| prefix.rsplit_once('/').map_or("", |(parent, _)| parent))
    })
}

/// True if `name` is `prefix` or under it.
pub fn is_within(name: &str, prefix: &str) -> bool {
    ancestors(name).contains(&prefix)
}

/// The settings that apply, whether the prefix sets them or follows a parent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct EffectivePolicy {
    pub durability: String,
    pub sparse: bool,
    pub schema1: bool,
    pub immutable_tags: Vec<String>,
    /// Empty means all regions.
    pub placement: Vec<String>,
    pub strict_residency: bool,
    pub retention: RetentionRules,
    pub expire: Vec<ExpiryRule>,
    pub trash_ms: u64,
    pub scan: bool,
}

impl EffectivePolicy {
    pub fn durability(&self) -> Durability {
        Durability::parse(&self.durability).unwrap_or_default()
    }

    /// Strict residency has no effect without a list of regions.
    pub fn is_resident(&self) -> bool {
        self.strict_residency && !self.placement.is_empty()
    }

    pub fn is_stored_in(&self, region: &str) -> bool {
        self.placement.is_empty() || self.placement.iter().any(|name| name == region)
    }

    /// True if this placement allows a region that the other does not.
    pub fn is_stored_outside(&self, other: &EffectivePolicy) -> bool {
        let is_unlimited = self.placement.is_empty() && !other.placement.is_empty();
        is_unlimited || self.placement.iter().any(|region| !other.is_stored_in(region))
    }
}

impl From<PolicySettings> for EffectivePolicy {
    fn from(settings: PolicySettings) -> Self {
        EffectivePolicy {
            durability: settings.durability.unwrap_or_default(),
            sparse: settings.sparse.unwrap_or_default(),
            schema1: settings.schema1.unwrap_or_default(),
            immutable_tags: settings.immutable_tags.unwrap_or_default(),
            placement: settings.placement.into_iter().flatten().sorted().dedup().collect(),
            strict_residency: settings.strict_residency.unwrap_or_default(),
            retention: settings.retention.unwrap_or_default(),
            expire: settings.expire.into_iter().flatten().sorted().collect(),
            trash_ms: settings.trash_ms.unwrap_or_default(),
            scan: settings.scan.unwrap_or_default(),
        }
    }
}

#[derive(Clone, Debug, Default)]
pub struct Policies {
    /// What each prefix sets itself.
    pub own: BTreeMap<String, PolicySettings>,
    /// The prefixes of pull-through caches.
    pub caches: BTreeSet<String>,
    /// The trash period where no policy sets one.
    pub default_trash_ms: u64,
}

impl Policies {
    /// Reads a listing of all policies.
    pub fn from_listing(listing: &ShowPoliciesResponse) -> Policies {
        Policies {
            own: listing.policies.iter().map(|policy| (policy.prefix.clone(), own_settings(policy.clone()))).collect(),
            caches: listing.caches.iter().cloned().collect(),
            default_trash_ms: listing.default_trash_ms,
        }
    }

    /// The prefixes that have a policy here or in `other`. Parents come before their children.
    pub fn prefixes_with<'a>(&'a self, other: &'a Policies) -> impl Iterator<Item = &'a str> {
        self.own.keys().merge(other.own.keys()).dedup().map(String::as_str)
    }

    /// True if the two differ in what `prefix` sets itself, or in whether it has a policy.
    pub fn differs_at(&self, other: &Policies, prefix: &str) -> bool {
        match (self.own.get(prefix), other.own.get(prefix)) {
            (Some(own), Some(other)) => own.differs(other, &Setting::ALL),
            (own, other) => own.is_some() != other.is_some(),
        }
    }

    pub fn sets(&self, prefix: &str, setting: Setting) -> bool {
        self.own.get(prefix).is_some_and(|own| own.has(setting))
    }

    /// True if a parent has chosen a trash period, or turned the trash off.
    pub(crate) fn inherits_trash(&self, prefix: &str) -> bool {
        ancestors(prefix).skip(1).any(|parent| self.sets(parent, Setting::Trash))
    }

    fn stops_at_cache(&self, prefix: &str, setting: Setting) -> bool {
        let is_for_pushes =
            Setting::COPIED.contains(&setting) || matches!(setting, Setting::Retention | Setting::Expire);
        is_for_pushes && self.caches.contains(prefix)
    }

    /// The policy or cache that decides a setting for a repository or prefix. `None` means the built-in default.
    pub fn source<'a>(&self, name: &'a str, setting: Setting) -> Option<&'a str> {
        ancestors(name).find(|prefix| self.sets(prefix, setting) || self.stops_at_cache(prefix, setting))
    }

    /// The source of each setting that has one, by the setting's key.
    pub fn sources(&self, name: &str) -> BTreeMap<String, String> {
        Setting::inheritable()
            .filter_map(|setting| Some((setting.key(), self.source(name, setting)?.to_owned())))
            .collect()
    }

    /// The value that each inheritable setting has if `prefix` does not set it.
    pub fn inherited(&self, prefix: &str) -> PolicySettings {
        let mut settings =
            ancestors(prefix).nth(1).map_or_else(|| defaults(Durability::default()), |parent| self.resolved(parent));
        for setting in Setting::inheritable().filter(|setting| self.stops_at_cache(prefix, *setting)) {
            settings.copy(setting, &defaults(Durability::Local));
        }
        if !self.inherits_trash(prefix) {
            let is_cached = ancestors(prefix).any(|above| self.caches.contains(above));
            settings.trash_ms = Some(if is_cached { 0 } else { self.default_trash_ms });
        }
        settings
    }

    /// The settings of a repository or prefix, completed with those that it inherits.
    pub fn resolved(&self, name: &str) -> PolicySettings {
        let mut settings = self.own.get(name).cloned().unwrap_or_default();
        settings.fill(Setting::inheritable(), &self.inherited(name));
        settings
    }

    pub fn effective(&self, name: &str) -> EffectivePolicy {
        self.resolved(name).into()
    }

    /// These policies with their own copies of [`Setting::COPIED`], like those stored before format level 14.
    pub fn with_copies(&self) -> Policies {
        let mut copied = self.clone();
        for (prefix, own) in &mut copied.own {
            own.fill(Setting::COPIED, &self.inherited(prefix));
        }
        copied
    }

    /// Replaces all settings of a prefix. The empty prefix keeps the two that cannot be off.
    pub fn replace(&mut self, prefix: &str, mut settings: PolicySettings) {
        if let Some(root) = self.own.get("").filter(|_| prefix.is_empty()) {
            settings.fill([Setting::Durability, Setting::GcGrace], root);
            // Without a parent, a setting that is off equals one that is not set, so keep the stored form.
            let off = self.inherited("");
            for setting in [Setting::Placement, Setting::Retention, Setting::Expire] {
                settings.fill([setting], &off);
                if !root.has(setting) && !settings.differs(&off, &[setting]) {
                    settings.clear(setting);
                }
            }
        }
        self.insert(prefix, settings);
    }

    fn insert(&mut self, prefix: &str, mut settings: PolicySettings) {
        if prefix.is_empty() {
            settings.fill(Setting::COPIED, &self.inherited(prefix));
        }
        settings.quota = settings.quota.filter(|quota| *quota != QuotaLimits::default());
        self.own.insert(prefix.to_owned(), settings);
    }

    /// Does what a cluster does with a valid request, provided that every placement can meet its durability.
    pub fn apply(&mut self, request: &SetPolicyRequest) {
        let old = self.own.remove(&request.prefix).unwrap_or_default();
        if !request.remove {
            let mut new = PolicySettings::from_request(request);
            new.fill(Setting::ALL.into_iter().filter(|setting| !setting.is_inherited_by(request)), &old);
            self.insert(&request.prefix, new);
        }
    }

    /// Gives the request's values to the longer prefixes that have their own. Returns whether any of them changed.
    pub fn apply_below(&mut self, request: &SetPolicyRequest) -> bool {
        let named = PolicySettings::from_request(request);
        let mut is_changed = false;
        let is_below = |prefix: &str| prefix != request.prefix && is_within(prefix, &request.prefix);
        for (_, own) in self.own.iter_mut().filter(|(prefix, _)| is_below(prefix)) {
            for setting in Setting::inheritable() {
                if named.has(setting) && own.has(setting) && own.differs(&named, &[setting]) {
                    own.copy(setting, &named);
                    is_changed = true;
                }
            }
        }
        is_changed
    }
}

fn defaults(durability: Durability) -> PolicySettings {
    PolicySettings {
        durability: Some(durability.to_string()),
        sparse: Some(false),
        schema1: Some(false),
        immutable_tags: Some(Vec::new()),
        placement: Some(Vec::new()),
        strict_residency: Some(false),
        retention: Some(RetentionRules::default()),
        expire: Some(Vec::new()),
        trash_ms: Some(0),
        scan: Some(false),
        quota: None,
        gc_grace_ms: None,
    }
}

fn own_settings(policy: Policy) -> PolicySettings {
    let is_own = |setting: Setting| !policy.inherited.contains(&setting.key());
    // A placement keeps listing a region that has left, under a description instead of a name.
    let regions = policy.regions.into_iter().filter(|region| RegionName::parse(region).is_ok());
    PolicySettings {
        durability: is_own(Setting::Durability).then_some(policy.durability),
        sparse: is_own(Setting::Sparse).then_some(policy.sparse),
        schema1: policy.schema1,
        immutable_tags: is_own(Setting::ImmutableTags).then_some(policy.immutable_tags),
        placement: (policy.placement_prefix == policy.prefix).then(|| regions.collect()),
        strict_residency: policy.strict_residency.filter(|_| is_own(Setting::Residency)),
        quota: policy.quotas.first().and_then(|quota| quota.allowed).map(Into::into),
        retention: policy.retention.map(|rules| RetentionRules::from(rules).without_unused_globs()),
        expire: policy.expire.map(|list| ExpiryRule::convert(list.rules)),
        trash_ms: policy.trash_ms.filter(|_| policy.trash_prefix == policy.prefix),
        scan: policy.scan,
        gc_grace_ms: policy.gc_grace_ms,
    }
}
