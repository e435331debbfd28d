//! Combines the operators' policy with the policies of teams into the rules that decide what may be deleted.
//!
//! The layers of a repository are ordered: the operators' settings first, whatever their prefix, and then the teams
//! from the shortest prefix to the longest. A layer never removes a protection of an earlier one, unless that is the
//! policy of a team whose namespace the layer's author also administered.

use super::expiry::{EffectiveExpiry, ExpiryRule};
use super::retention::{Retention, RetentionRow};
use super::team::{Authority, TeamPolicy, TeamPolicyRow};
use crate::glob;

/// What operators, or a team, have set on one prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PolicyLayer {
    pub prefix: String,
    pub is_team: bool,
    pub settings: TeamPolicy,
    /// See [`RetentionRow`].
    pub pulls_tracked_since_ms: Option<u64>,
    pub authority: Authority,
}

impl PolicyLayer {
    pub fn of_team(prefix: &str, row: TeamPolicyRow) -> PolicyLayer {
        let TeamPolicyRow { policy, pulls_tracked_since_ms, authority } = row;
        PolicyLayer { prefix: prefix.to_owned(), is_team: true, settings: policy, pulls_tracked_since_ms, authority }
    }

    pub fn of_operators(prefix: &str, settings: TeamPolicy) -> PolicyLayer {
        PolicyLayer { prefix: prefix.to_owned(), settings, ..PolicyLayer::default() }
    }

    /// True if the layer says to keep everything. On the empty prefix, that is only the default.
    pub fn is_hold(&self) -> bool {
        let deletes_nothing = |rules: &Retention| !rules.can_expire() && rules.size_bytes.is_none();
        !self.prefix.is_empty() && self.settings.retention.as_ref().is_some_and(deletes_nothing)
    }

    /// True if the layer keeps content that a size limit would evict, because eviction ignores counts and ages.
    pub fn forbids_size_limits(&self) -> bool {
        self.is_hold() || self.settings.retention.as_ref().is_some_and(Retention::can_expire)
    }

    /// The operators count as one author, whatever the prefix.
    pub fn has_same_author(&self, other: &PolicyLayer) -> bool {
        self.is_team == other.is_team && (!self.is_team || self.prefix == other.prefix)
    }

    /// True if a later layer may override this one's retention.
    pub fn is_retention_open_to(&self, later: &PolicyLayer) -> bool {
        self.is_within(later.authority.retention.as_deref())
    }

    /// Both prefixes belong to the same name, so their lengths order them.
    fn is_within(&self, authority: Option<&str>) -> bool {
        self.is_team && authority.is_some_and(|prefix| prefix.len() <= self.prefix.len())
    }

    /// Adopts the lower values of a later layer, as far as that may override this one.
    pub fn yield_to(&mut self, later: &PolicyLayer) {
        if self.is_within(later.authority.trash.as_deref()) {
            lower(&mut self.settings.trash_ms, later.settings.trash_ms);
        }
        let Some(asked) = later.settings.retention.as_ref().filter(|_| self.is_retention_open_to(later)) else {
            return;
        };
        // A hold ends. If `asked` is a hold too, that one applies.
        self.settings.retention.take_if(|own| *own == Retention::default());
        let Some(own) = &mut self.settings.retention else { return };
        if asked.pulled_ms.is_some() && asked.pulled_ms < own.pulled_ms {
            // Pulls that were recorded for a longer period are not precise enough.
            self.pulls_tracked_since_ms = later.pulls_tracked_since_ms;
        }
        lower(&mut own.last, asked.last);
        lower(&mut own.pushed_ms, asked.pushed_ms);
        lower(&mut own.pulled_ms, asked.pulled_ms);
        lower(&mut own.untagged_ms, asked.untagged_ms);
    }

    /// Lets each layer yield to those after it.
    pub fn resolve(layers: &[PolicyLayer]) -> Vec<PolicyLayer> {
        let mut resolved: Vec<PolicyLayer> = Vec::new();
        for layer in layers {
            for earlier in &mut resolved {
                earlier.yield_to(layer);
            }
            resolved.push(layer.clone());
        }
        resolved
    }
}

/// One list of globs for each layer, with the layer's prefix. An exclusion applies only to its own list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TagGlobs(Vec<(String, Vec<String>)>);

impl TagGlobs {
    fn add(&mut self, prefix: &str, globs: &[String]) {
        if !globs.is_empty() {
            self.0.push((prefix.to_owned(), globs.to_vec()));
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn selects(&self, tag: &str) -> bool {
        self.source(tag).is_some()
    }

    /// The prefix of the first layer that selects the tag.
    pub fn source(&self, tag: &str) -> Option<&str> {
        self.0.iter().find(|(_, globs)| glob::selects(globs, tag)).map(|(prefix, _)| prefix.as_str())
    }

    /// Like [`TagGlobs::selects`], but ignores the glob `*`.
    pub(crate) fn selects_explicitly(&self, tag: &str) -> bool {
        let explicit = |globs: &[String]| Vec::from_iter(globs.iter().filter(|glob| *glob != "*").cloned());
        self.0.iter().any(|(_, globs)| glob::selects(&explicit(globs), tag))
    }

    /// All globs in one list, for display. Leaves out an exclusion of tags that another layer selects.
    pub fn to_vec(&self) -> Vec<String> {
        let mut all: Vec<String> = Vec::new();
        for (_, globs) in &self.0 {
            let is_overruled = |glob: &str| glob.strip_prefix('!').is_some_and(|excluded| self.selects(excluded));
            let added = Vec::from_iter(globs.iter().filter(|glob| !all.contains(glob) && !is_overruled(glob)).cloned());
            all.extend(added);
        }
        all
    }
}

/// The effective rules of a repository or prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeletionRules {
    pub immutable: TagGlobs,
    /// 0 means that deletions are permanent.
    pub trash_ms: u64,
    /// Its `matching` and `size_bytes` only summarize the two fields below.
    pub retention: RetentionRow,
    /// The tags that neither retention nor eviction deletes.
    pub matching: TagGlobs,
    /// Each limit covers all repositories that have it with the same prefix.
    pub size_limits: Vec<(String, u64)>,
    /// The prefix whose scan covers the repository.
    pub retention_prefix: String,
    /// The shortest `pulled` period of any layer. Pulls are recorded for it even while another layer keeps more, so
    /// that the record is complete when that layer is removed.
    pub pull_window_ms: Option<u64>,
    /// The same for `pulled` and `untagged` together.
    pub use_window_ms: Option<u64>,
    /// The expiry rules of all layers. Empty under a hold.
    pub expiry: Vec<EffectiveExpiry>,
}

impl DeletionRules {
    /// A tag is kept if any layer keeps it. A rule that a layer leaves out is decided by the others.
    pub fn combine(layers: &[PolicyLayer]) -> DeletionRules {
        let layers = PolicyLayer::resolve(layers);
        let mut rules = DeletionRules::default();
        for PolicyLayer { prefix, settings, .. } in &layers {
            rules.immutable.add(prefix, &settings.immutable_tags);
            rules.trash_ms = rules.trash_ms.max(settings.trash_ms.unwrap_or(0));
        }
        let is_held = layers.iter().any(PolicyLayer::is_hold);
        for (position, layer) in layers.iter().enumerate() {
            let Some(own) = &layer.settings.retention else { continue };
            rules.matching.add(&layer.prefix, &own.matching);
            rules.pull_window_ms = lowest(rules.pull_window_ms, own.pulled_ms);
            rules.use_window_ms = lowest(rules.use_window_ms, lowest(own.pulled_ms, own.untagged_ms));
            if !rules.retention.retention.can_expire() {
                rules.retention_prefix.clone_from(&layer.prefix);
            }
            let mut binding = layers[..position].iter().filter(|earlier| !earlier.is_retention_open_to(layer));
            // Security control: team-size-limit-yields
            if !binding.any(PolicyLayer::forbids_size_limits) {
                rules.size_limits.extend(own.size_bytes.map(|bytes| (layer.prefix.clone(), bytes)));
            }
            // Security control: retention-hold
            if !is_held {
                rules.add_keep_rules(own, layer.pulls_tracked_since_ms);
            }
        }
        if !is_held {
            rules.expiry = layers.iter().flat_map(|layer| effective_expiry(layer, &layers)).collect();
        }
        rules.retention.retention.matching = rules.matching.to_vec();
        rules.retention.retention.size_bytes = rules.size_limits.iter().map(|(_, bytes)| *bytes).min();
        rules
    }

    fn add_keep_rules(&mut self, own: &Retention, tracked_since_ms: Option<u64>) {
        let RetentionRow { retention: kept, pulls_tracked_since_ms } = &mut self.retention;
        kept.keep_at_least(own);
        *pulls_tracked_since_ms = lowest(*pulls_tracked_since_ms, tracked_since_ms);
    }

    /// True if the tag's name keeps it from retention and eviction.
    pub fn is_pinned(&self, tag: &str) -> bool {
        self.immutable.selects(tag) || self.matching.selects(tag)
    }

    /// The longest age among the expiry rules that match the tag.
    pub fn expiry_age_ms(&self, tag: &str) -> Option<u64> {
        self.expiry.iter().filter(|expiry| expiry.rule.matches(tag)).map(|expiry| expiry.rule.age_ms).max()
    }

    /// The prefix whose scan covers the repository. `None` if no rule deletes by count or age.
    pub fn scan_prefix(&self) -> Option<&str> {
        if self.retention.retention.can_expire() {
            return Some(&self.retention_prefix);
        }
        self.expiry.first().map(|expiry| expiry.prefix.as_str())
    }
}

/// The expiry rules of `layer`, which yield to the retention of the other authors among `layers`.
fn effective_expiry(layer: &PolicyLayer, layers: &[PolicyLayer]) -> Vec<EffectiveExpiry> {
    let mut minimum_retention = Retention::default();
    let others = layers.iter().filter(|other| !other.has_same_author(layer));
    for retention in others.flat_map(|other| &other.settings.retention) {
        minimum_retention.keep_at_least(retention);
    }
    let with_minimum = |rule: &ExpiryRule| EffectiveExpiry {
        prefix: layer.prefix.clone(),
        rule: rule.clone(),
        minimum_retention: minimum_retention.clone(),
    };
    layer.settings.expire.iter().map(with_minimum).collect()
}

/// Lowers a value that is set.
fn lower<T: Copy + Ord>(value: &mut Option<T>, asked: Option<T>) {
    if asked.is_some() {
        *value = asked.min(*value);
    }
}

fn lowest(left: Option<u64>, right: Option<u64>) -> Option<u64> {
    left.into_iter().chain(right).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layer(prefix: &str, retention: Retention) -> PolicyLayer {
        PolicyLayer::of_operators(prefix, TeamPolicy { retention: Some(retention), ..TeamPolicy::default() })
    }

    fn last(count: u32) -> Retention {
        Retention { last: Some(count), ..Retention::default() }
    }

    fn size(bytes: u64) -> Retention {
        Retention { size_bytes: Some(bytes), ..Retention::default() }
    }

    fn combined(layers: &[PolicyLayer]) -> Retention {
        DeletionRules::combine(layers).retention.retention
    }

    #[test]
    fn keep_rules_of_earlier_layers_are_minimums() {
        let pushed = Retention { pushed_ms: Some(9), ..last(5) };
        assert_eq!(combined(&[layer("", last(50)), layer("a", pushed)]), Retention { pushed_ms: Some(9), ..last(50) });
        assert_eq!(combined(&[layer("", last(5)), layer("a", last(50))]), last(50));
    }

    #[test]
    fn untagged_rule_leaves_tags_to_later_layers() {
        let untagged = Retention { untagged_ms: Some(7), ..Retention::default() };
        let rules = DeletionRules::combine(&[layer("", untagged), layer("a", last(20))]);
        assert_eq!(rules.retention.retention, Retention { untagged_ms: Some(7), ..last(20) });
        assert_eq!(rules.retention_prefix, "");
    }

    #[test]
    fn keeping_everything_is_a_hold_except_on_the_empty_prefix() {
        let team = layer("a", Retention { size_bytes: Some(1), ..last(1) });
        assert_eq!(combined(&[layer("a/b", Retention::default()), team.clone()]), Retention::default());
        let rules = DeletionRules::combine(&[layer("", Retention::default()), team]);
        assert_eq!(rules.retention.retention, Retention { size_bytes: Some(1), ..last(1) });
        assert_eq!(rules.retention_prefix, "a");
    }

    #[test]
    fn size_limit_applies_unless_an_earlier_layer_keeps_by_count_or_age() {
        let limits = |layers: &[PolicyLayer]| DeletionRules::combine(layers).size_limits;
        let outer = (String::new(), 9);
        assert_eq!(limits(&[layer("", size(9)), layer("a", size(1))]), [outer.clone(), ("a".to_owned(), 1)]);
        assert_eq!(limits(&[layer("", size(9)), layer("a", Retention::default())]), [outer]);
        assert!(limits(&[layer("", last(9)), layer("a", size(1))]).is_empty());
    }

    /// A team policy whose author administered `authority`.
    fn team(prefix: &str, authority: &str, retention: Retention) -> PolicyLayer {
        let authority = Authority { trash: None, retention: Some(authority.to_owned()) };
        PolicyLayer { is_team: true, authority, ..layer(prefix, retention) }
    }

    #[test]
    fn team_overrides_only_the_teams_that_its_author_administered() {
        for (parent, authority, own, expected) in [
            (team("a", "a", last(20)), "a", last(5), last(5)),
            (team("a", "a", last(20)), "a/b", last(5), last(20)),
            (layer("a", last(20)), "", last(5), last(20)),
            (team("a", "a", Retention::default()), "a", last(5), last(5)),
            (team("a", "a", Retention::default()), "a/b", last(5), Retention::default()),
            (layer("a", Retention::default()), "", last(5), Retention::default()),
            (team("a", "a", last(20)), "a", size(1), Retention { size_bytes: Some(1), ..last(20) }),
            (layer("a", last(20)), "", size(1), last(20)),
        ] {
            let layers = [parent, team("a/b", authority, own)];
            assert_eq!(combined(&layers), expected, "{layers:?}");
        }
    }

    #[test]
    fn overriding_with_a_shorter_pull_period_ignores_earlier_tracking() {
        let pulled = |prefix: &str, period_ms: u64, since_ms: u64| PolicyLayer {
            pulls_tracked_since_ms: Some(since_ms),
            ..team(prefix, "a", Retention { pulled_ms: Some(period_ms), ..Retention::default() })
        };
        let row = DeletionRules::combine(&[pulled("a", 30, 100), pulled("a/b", 1, 200)]).retention;
        assert_eq!((row.retention.pulled_ms, row.pulls_tracked_since_ms), (Some(1), Some(200)));
    }

    #[test]
    fn exclusion_applies_only_to_its_own_layer() {
        let immutable = |prefix: &str, globs: &[&str]| {
            let immutable_tags = globs.iter().map(ToString::to_string).collect();
            PolicyLayer::of_operators(prefix, TeamPolicy { immutable_tags, ..TeamPolicy::default() })
        };
        let rules = DeletionRules::combine(&[immutable("", &["v*"]), immutable("a", &["*", "!v1", "!latest"])]);
        assert_eq!(["v1", "rc", "latest"].map(|tag| rules.immutable.source(tag)), [Some(""), Some("a"), None]);
        assert_eq!(rules.immutable.to_vec(), ["v*", "*", "!latest"]);
    }
}
