//! The warnings that follow from the policies alone, without a look at any image.

use itertools::Itertools as _;

use crate::settings::Setting;
use crate::tree::{EffectivePolicy, Policies};

/// With fewer regions, the durability levels cannot be told apart.
const COMPARED_REGIONS_MIN: usize = 3;
const OVERRIDES_LISTED_MAX: usize = 50;

pub fn describe_prefix(prefix: &str) -> String {
    if prefix.is_empty() { "all repositories".to_owned() } else { format!("`{prefix}`") }
}

pub fn describe_shorter_trash(new_period_ms: u64) -> &'static str {
    match new_period_ms {
        0 => "the trash is turned off, so later deletions cannot be undone",
        _ => "the trash period is shortened, so there is less time to undo later deletions",
    }
}

/// The protections that a change ends. `regions` is the number of regions that store blobs.
pub fn lost_protections(before: &Policies, after: &Policies, regions: usize) -> Vec<String> {
    let mut warnings = Vec::new();
    for prefix in before.prefixes_with(after) {
        let [old, new] = [before, after].map(|all| all.effective(prefix));
        // A prefix that only follows its parent is covered by the parent's warning.
        let sets = |setting| before.sets(prefix, setting) || after.sets(prefix, setting);
        let mut warn = |text: &str| warnings.push(format!("{}: {text}", describe_prefix(prefix)));
        for glob in unprotected_globs(&old, &new).into_iter().filter(|_| sets(Setting::ImmutableTags)) {
            warn(&format!("tags that match `{glob}` lose their protection, so clients and retention may delete them"));
        }
        for glob in unkept_globs(&old, &new).into_iter().filter(|_| sets(Setting::Retention)) {
            warn(&format!("retention no longer keeps the tags that match `{glob}`, so it may delete them"));
        }
        if sets(Setting::Trash) && new.trash_ms < old.trash_ms {
            warn(describe_shorter_trash(new.trash_ms));
        }
        if sets(Setting::Scan) && old.scan && !new.scan {
            warn("scanning is turned off, so new images and new vulnerabilities go unnoticed");
        }
        if sets(Setting::Durability) && is_less_durable(&new, &old, regions) {
            warn(&format!("durability falls from {} to {}", old.durability, new.durability));
        }
        if sets(Setting::Placement) && new.is_stored_outside(&old) {
            let added = new.placement.iter().filter(|region| !old.is_stored_in(region)).join(", ");
            let added = if added.is_empty() { "every region" } else { &added };
            warn(&format!("layers that were placed only in {} are copied to {added}", old.placement.join(", ")));
        }
        if sets(Setting::Placement) || sets(Setting::Residency) {
            if old.is_resident() && !new.is_resident() {
                warn("strict residency ends, so any region may store and serve the layers");
            } else if new.strict_residency && !old.strict_residency && !new.is_resident() {
                warn("strict residency has no effect here, because the placement is every region");
            }
        }
    }
    warnings
}

/// Names the policies that keep their own value of a setting that changes above them.
pub fn overrides(before: &Policies, after: &Policies) -> Vec<String> {
    let mut found = Vec::new();
    for (prefix, own) in after.own.iter().filter(|(prefix, _)| before.own.contains_key(*prefix)) {
        let previous = before.resolved(prefix);
        let [old, new] = [before, after].map(|all| all.inherited(prefix));
        let is_kept = |setting: Setting| own.has(setting) && !own.differs(&previous, &[setting]);
        let is_override =
            |setting: &Setting| is_kept(*setting) && new.differs(&old, &[*setting]) && new.differs(own, &[*setting]);
        found.extend(Setting::inheritable().filter(is_override).map(|setting| (setting, prefix)));
    }
    let warning = |setting: Setting| {
        let mut prefixes = found.iter().filter(|(kept, _)| *kept == setting).map(|(_, prefix)| describe_prefix(prefix));
        let mut names = prefixes.by_ref().take(OVERRIDES_LISTED_MAX).join(", ");
        if let more @ 1.. = prefixes.count() {
            names += &format!(" and {more} more");
        }
        let setting = setting.name().replace('-', " ");
        (!names.is_empty())
            .then(|| format!("these policies keep their own {setting} and do not follow the change: {names}"))
    };
    Setting::inheritable().filter_map(warning).collect()
}

/// One warning, with its repair, for each policy that protects less than its parent.
pub fn weaker_policies(policies: &Policies, regions: usize) -> Vec<String> {
    let prefixes = policies.own.keys().filter(|prefix| !prefix.is_empty());
    prefixes.filter_map(|prefix| describe_weakness(policies, prefix, regions)).collect()
}

fn describe_weakness(policies: &Policies, prefix: &str, regions: usize) -> Option<String> {
    let resolved = policies.resolved(prefix);
    let inherited = policies.inherited(prefix);
    let [own, parent] = [&resolved, &inherited].map(|settings| EffectivePolicy::from(settings.clone()));
    let is_weaker = |setting: &Setting| match setting {
        Setting::Durability => is_less_durable(&own, &parent, regions),
        Setting::ImmutableTags => !unprotected_globs(&parent, &own).is_empty(),
        // The default period is no minimum.
        Setting::Trash => own.trash_ms < parent.trash_ms && policies.inherits_trash(prefix),
        Setting::Residency => parent.is_resident() && !own.strict_residency,
        Setting::Placement => parent.is_resident() && own.is_stored_outside(&parent),
        _ => false,
    };
    let mut weaker: Vec<Setting> = Setting::inheritable().filter(is_weaker).collect();
    let compare = |setting: &Setting| {
        Some(format!("{} {} instead of {}", setting.name(), resolved.text(*setting)?, inherited.text(*setting)?))
    };
    let differences = weaker.iter().filter_map(compare).join(", ");
    let mut repair = format!("cluster-cli policy set {prefix}");
    if weaker.contains(&Setting::ImmutableTags) && !unprotected_globs(&own, &parent).is_empty() {
        // Inheriting would end the protection of other tags, so combine the lists.
        weaker.retain(|setting| *setting != Setting::ImmutableTags);
        let is_in_both = |glob| own.immutable_tags.contains(glob) && parent.immutable_tags.contains(glob);
        let globs = parent.immutable_tags.iter().chain(&own.immutable_tags).unique();
        let globs = globs.filter(|glob| !glob.starts_with('!') || is_in_both(*glob));
        repair.extend(globs.map(|glob| format!(" --immutable-tags='{glob}'")));
    }
    if !weaker.is_empty() {
        repair += &format!(" --inherit {}", weaker.iter().map(|setting| setting.name()).join(","));
    }
    (!differences.is_empty()).then(|| {
        format!("the policy of `{prefix}` is weaker than its parent ({differences}); if unintended, run: {repair}")
    })
}

fn is_less_durable(policy: &EffectivePolicy, other: &EffectivePolicy, regions: usize) -> bool {
    let regions = if policy.placement.is_empty() { regions } else { policy.placement.len() };
    let regions = regions.max(COMPARED_REGIONS_MIN) as u32;
    policy.durability().required_replicas(regions) < other.durability().required_replicas(regions)
}

/// Globs of tags that `old` protects and `new` may not. Errs towards naming a glob.
fn unprotected_globs<'a>(old: &'a EffectivePolicy, new: &'a EffectivePolicy) -> Vec<&'a str> {
    dropped_globs(&old.immutable_tags, &new.immutable_tags)
}

/// Globs of tags that `old` keeps by their name, and that the retention of `new` may delete.
fn unkept_globs<'a>(old: &'a EffectivePolicy, new: &'a EffectivePolicy) -> Vec<&'a str> {
    let rules = &new.retention;
    if rules.last.is_none() && rules.pushed_ms.or(rules.pulled_ms).or(rules.size_bytes).is_none() {
        return Vec::new();
    }
    let mut globs = dropped_globs(&old.retention.matching, &rules.matching);
    globs.retain(|glob| !dropped_globs(&[(*glob).to_owned()], &new.immutable_tags).is_empty());
    globs
}

/// Globs of tags that the list `old` selects and `new` may not. Errs towards naming a glob.
pub fn dropped_globs<'a>(old: &'a [String], new: &'a [String]) -> Vec<&'a str> {
    let is_covered = |glob: &str, list: &[String]| {
        let mut same_kind = list.iter().filter(|wider| wider.starts_with('!') == glob.starts_with('!'));
        same_kind.any(|wider| wider == glob || wider.strip_suffix('*').is_some_and(|stem| glob.starts_with(stem)))
    };
    let was_protected = |glob: &&str| {
        old.iter().any(|other| stem(other).starts_with(stem(glob)) || stem(glob).starts_with(stem(other)))
    };
    let dropped = old.iter().map(String::as_str).filter(|glob| !glob.starts_with('!') && !is_covered(glob, new));
    let excluded = new.iter().filter(|glob| !is_covered(glob, old)).filter_map(|glob| glob.strip_prefix('!'));
    dropped.chain(excluded.filter(was_protected)).sorted().dedup().collect()
}

/// The part of a glob before its first wildcard.
fn stem(glob: &str) -> &str {
    glob.split(['*', '?']).next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::PolicySettings;

    fn with_globs(parent: &str, child: &str) -> Policies {
        let mut policies = Policies::default();
        for (prefix, globs) in [("a", parent), ("a/b", child)] {
            let immutable_tags = Some(globs.split_whitespace().map(str::to_owned).collect());
            policies.replace(prefix, PolicySettings { immutable_tags, ..PolicySettings::default() });
        }
        policies
    }

    #[test]
    fn wider_glob_is_not_weaker() {
        for (parent, child) in [("v1*", "v*"), ("v*", "* !latest"), ("* !rc*", "* !rc1"), ("", "v* !v0")] {
            assert_eq!(weaker_policies(&with_globs(parent, child), 3), [""; 0]);
        }
    }

    #[test]
    fn repair_never_ends_a_protection() {
        for (child, repair) in [
            ("", "--inherit immutable-tags"),
            ("v* !v0", "--inherit immutable-tags"),
            ("rc*", "--immutable-tags='v*' --immutable-tags='rc*'"),
        ] {
            let warnings = weaker_policies(&with_globs("v*", child), 3);
            assert!(warnings[0].ends_with(&format!("cluster-cli policy set a/b {repair}")), "{warnings:?}");
        }
    }

    #[test]
    fn default_trash_period_is_a_protection_but_no_minimum() {
        let before = Policies { default_trash_ms: 7, ..Policies::default() };
        let mut after = before.clone();
        after.replace("a", PolicySettings { trash_ms: Some(0), ..PolicySettings::default() });
        assert_eq!(lost_protections(&before, &after, 3).len(), 1);
        assert_eq!(weaker_policies(&after, 3), [""; 0]);
        after.replace("", PolicySettings { trash_ms: Some(7), ..PolicySettings::default() });
        assert_eq!(weaker_policies(&after, 3).len(), 1);
    }

    #[test]
    fn dropping_a_matching_glob_ends_a_protection_if_retention_still_deletes_tags() {
        let policies = |rules: &str, immutable: &str| {
            let mut policies = Policies::default();
            let retention = Some(crate::RetentionRules::parse(rules).unwrap());
            let immutable_tags = Some(immutable.split_whitespace().map(str::to_owned).collect());
            policies.replace("a", PolicySettings { retention, immutable_tags, ..PolicySettings::default() });
            policies
        };
        let before = policies("last=5,matching=v*", "");
        for (rules, immutable, lost) in [
            ("last=6", "", 1),
            ("size=1GB,matching=v1*", "", 1),
            ("last=6,matching=*", "", 0),
            ("last=6", "v*", 0),
            ("untagged=7d", "", 0),
        ] {
            assert_eq!(lost_protections(&before, &policies(rules, immutable), 3).len(), lost, "{rules}");
        }
    }

    #[test]
    fn cache_is_not_compared_with_its_parent() {
        let policies = Policies { caches: ["a/b".to_owned()].into(), ..with_globs("v*", "") };
        assert_eq!(weaker_policies(&policies, 3), [""; 0]);
    }
}
