//! Warns about settings that are valid, but have no effect where they are set.

use policy::{ExpiryRule, PolicySettings, ancestors, describe_prefix, is_within};
use state::rows::PolicyLayer;
use state::view::{Error, View};

use crate::visibility::Visibility;

/// `named` are the values that a change sets on `prefix`, and `view` is the state after it.
pub(super) fn warnings(
    view: &View,
    prefix: &str,
    named: &PolicySettings,
    visibility: &Visibility,
) -> Result<Vec<String>, Error> {
    let mut found = under_quotas(view, prefix, named, visibility)?;
    let expires_tags =
        |rules: &policy::RetentionRules| rules.last.is_some() || rules.pushed_ms.or(rules.pulled_ms).is_some();
    let rules = view.deletion_rules(prefix)?;
    let selects_all =
        |globs: Vec<String>| globs.iter().any(|glob| glob == "*") && !globs.iter().any(|glob| glob.starts_with('!'));
    if named.retention.as_ref().is_some_and(expires_tags)
        && (selects_all(rules.immutable.to_vec()) || selects_all(rules.matching.to_vec()))
    {
        found.push("retention has no effect on tags, because `*` keeps all of them".to_owned());
    }
    found.extend(expiry_limits(view, prefix, named.expire.as_deref().unwrap_or_default())?);
    if named.scan == Some(true) && view.scan_database()?.active.is_none() {
        found.push("scanning has no effect until an advisory database is active".to_owned());
    }
    if named.scan == Some(false) && view.is_scanning(prefix)? {
        found.push("turning scanning off has no effect while a gate or a team policy scans".to_owned());
    }
    Ok(found.iter().map(|text| format!("{}: {text}", describe_prefix(prefix))).collect())
}

/// Says where holds, protected names and the retention of other authors take precedence over new expiry rules.
fn expiry_limits(view: &View, prefix: &str, named: &[ExpiryRule]) -> Result<Vec<String>, Error> {
    if named.is_empty() {
        return Ok(Vec::new());
    }
    let layers = PolicyLayer::resolve(&view.policy_layers(prefix)?);
    if let Some(hold) = layers.iter().find(|layer| layer.is_hold()) {
        return Ok(vec![format!("expiry has no effect, because `retention none` on `{}` is a hold", hold.prefix)]);
    }
    let rules = view.deletion_rules(prefix)?;
    let pinned = named.iter().filter(|rule| rules.is_pinned(&rule.pattern));
    let mut found =
        Vec::from_iter(pinned.map(|rule| {
            format!("`{rule}` does not delete tags that are immutable or that retention's `matching` keeps")
        }));
    if rules.expiry.iter().any(|expiry| expiry.prefix == prefix && expiry.minimum_retention.can_expire()) {
        found.push("expiry does not delete what the retention rules of operators or of another team keep".to_owned());
    }
    Ok(found)
}

/// The settings of operators that a team policy on the same prefix or on a parent exceeds.
pub(super) fn under_teams(view: &View, prefix: &str, named: &PolicySettings) -> Result<Vec<String>, Error> {
    let rules = view.deletion_rules(prefix)?;
    let mut found = Vec::new();
    for team in view.policy_layers(prefix)?.iter().filter(|layer| layer.is_team) {
        let own = &team.settings;
        for (setting, is_exceeded) in [
            ("trash", named.trash_ms.is_some_and(|ms| ms < rules.trash_ms) && own.trash_ms == Some(rules.trash_ms)),
            ("immutable-tags", named.immutable_tags.is_some() && !own.immutable_tags.is_empty()),
            ("retention", named.retention.is_some() && own.retention.is_some()),
            ("expire", named.expire.is_some() && !own.expire.is_empty()),
        ] {
            let warning = format!("`{setting}` of the team policy for `{}` applies too", team.prefix);
            found.extend(is_exceeded.then_some(warning));
        }
    }
    Ok(found)
}

fn under_quotas(
    view: &View,
    prefix: &str,
    named: &PolicySettings,
    visibility: &Visibility,
) -> Result<Vec<String>, Error> {
    let cache = view.upstreams()?.into_iter().find(|cache| is_within(prefix, &cache.prefix));
    let applies = |above: &&str| cache.as_ref().is_none_or(|cache| is_within(above, &cache.prefix));
    let own = named.quota.unwrap_or_default();
    let mut found = Vec::new();
    for above in ancestors(prefix).filter(applies).filter(|above| visibility.covers(above)) {
        let Some(quota) = view.stored_policy(above)?.and_then(|stored| stored.quota) else { continue };
        let size_limit = named.retention.as_ref().and_then(|rules| rules.size_bytes);
        for (what, asked, allowed) in [
            // Eviction starts only above its limit, so an equal quota prevents it too.
            ("the size limit", size_limit.map(|bytes| bytes.saturating_add(1)), quota.allowed.bytes),
            ("the quota on bytes", own.bytes, quota.allowed.bytes),
            ("the quota on manifests", own.manifests, quota.allowed.manifests),
            ("the quota on tags", own.tags, quota.allowed.tags),
            ("the quota on repositories", own.repositories, quota.allowed.repositories),
        ] {
            if allowed.is_some() && asked > allowed {
                let scope = describe_prefix(above);
                found.push(format!("{what} has no effect on pushes, because the quota of {scope} refuses them first"));
            }
        }
    }
    Ok(found)
}

/// The settings of operators that a cache ignores. Those for all repositories are meant for pushed images anyway.
pub(super) fn in_caches(view: &View, prefix: &str, named: &PolicySettings) -> Result<Vec<String>, Error> {
    let mut found = Vec::new();
    for cache in view.upstreams()? {
        let is_inside = is_within(prefix, &cache.prefix);
        let is_above = !is_inside && !prefix.is_empty() && is_within(&cache.prefix, prefix);
        let not_inherited = "it applies there only if it is set on the cache's own prefix";
        for (setting, is_ignored, reason) in [
            ("trash", (is_inside || is_above) && named.trash_ms > Some(0), "a deleted image is fetched again instead"),
            ("sparse", is_inside && named.sparse == Some(false), "it stores a manifest before its layers"),
            ("quota", is_above && named.quota.is_some_and(|quota| !quota.entries().is_empty()), not_inherited),
            ("retention", is_above && named.retention.iter().any(|rules| !rules.entries().is_empty()), not_inherited),
            ("expire", is_above && named.expire.iter().any(|rules| !rules.is_empty()), not_inherited),
            ("immutable-tags", is_above && named.immutable_tags.iter().any(|globs| !globs.is_empty()), not_inherited),
            ("durability", is_above && named.durability.iter().any(|level| level != "local"), not_inherited),
        ] {
            let warning = format!("`{setting}` has no effect on the cache `{}`: {reason}", cache.prefix);
            found.extend(is_ignored.then_some(warning));
        }
    }
    Ok(found)
}
