//! Reads and sets the policy of a team, and explains where other policies overrule it.

use domain::units::exact_duration;
use itertools::Itertools as _;
use policy::{PolicySettings, Setting, TeamSettings, describe_prefix, is_within};
use state::command::{Command, TeamChange};
use state::glob;
use state::rows::{Authority, ExpiryRule, PolicyLayer, Retention, TeamPolicy, TeamPolicyRow};
use state::view::{Error as StateError, View};

use crate::parse::parse_repository;
use crate::policies::retention::{expiry_from_api, expiry_to_api, rule_from_api, rule_to_api};
use crate::types::SetPolicyRequest;
use crate::{Context, Error, Operation};

/// The prefixes of operators, and of teams, that are listed below a namespace.
const BELOW_MAX: usize = 100;

pub fn to_settings(TeamPolicy { immutable_tags, trash_ms, retention, scan, expire }: TeamPolicy) -> TeamSettings {
    let retention = retention.map(|rules| rule_to_api(rules).into());
    TeamSettings { immutable_tags, trash_ms, retention, expire: expiry_to_api(expire), scan }
}

fn to_row(TeamSettings { immutable_tags, trash_ms, retention, expire, scan }: TeamSettings) -> TeamPolicy {
    let retention = retention.map(|rules| rule_from_api(rules.into()));
    TeamPolicy { immutable_tags, trash_ms, retention, scan, expire: expiry_from_api(expire) }
}

/// What the team has set on exactly this namespace.
pub fn own(view: &View, namespace: &str) -> Result<TeamSettings, StateError> {
    Ok(view.team_policy(namespace)?.map(|layer| to_settings(layer.settings)).unwrap_or_default())
}

/// What applies in the namespace, from all policies together.
pub fn effective(view: &View, namespace: &str) -> Result<TeamSettings, StateError> {
    let rules = view.deletion_rules(namespace)?;
    let expire = rules.expiry.into_iter().map(|expiry| expiry.rule);
    let longest_first = expire.sorted_by_key(|rule| (rule.pattern.clone(), std::cmp::Reverse(rule.age_ms)));
    Ok(to_settings(TeamPolicy {
        immutable_tags: rules.immutable.to_vec(),
        trash_ms: Some(rules.trash_ms),
        retention: Some(rules.retention.retention),
        scan: view.is_scanning(namespace)?,
        expire: longest_first.unique_by(|rule| rule.pattern.clone()).collect(),
    }))
}

/// The settings of operators and of parent teams that apply in the namespace.
pub fn inherited(view: &View, namespace: &str) -> Result<Vec<PolicyLayer>, StateError> {
    let layers = view.policy_layers(namespace)?.into_iter();
    Ok(merge(layers.filter(|layer| !layer.is_team || layer.prefix != namespace)))
}

/// For the removal of a team's policy: says that the operators' nearest policy stays, unless that is only the default.
pub fn operators_policy_stays(view: &View, namespace: &str) -> Result<Option<String>, StateError> {
    for prefix in policy::ancestors(namespace).filter(|prefix| !prefix.is_empty()) {
        if view.stored_policy(prefix)?.is_some() {
            return Ok(Some(format!("the operators' policy for {} stays", describe_prefix(prefix))));
        }
    }
    Ok(None)
}

/// Fails if the namespace has only a policy of the operators, because the caller probably means that one.
pub(crate) fn check_removable(context: &Context, namespace: &str) -> Result<(), Error> {
    let view = context.view();
    match operators_policy_stays(view, namespace)? {
        Some(stays) if view.team_policy(namespace)?.is_none() => {
            let message = format!("nothing was removed, because `{namespace}` has no team policy; {stays}");
            Err(Error::not_found(message, "only an operator can remove the operators' policy"))
        }
        _ => Ok(()),
    }
}

/// The settings of operators and teams on longer prefixes.
pub fn below(view: &View, namespace: &str) -> Result<Vec<PolicyLayer>, StateError> {
    let start = format!("{namespace}/");
    let mut layers = Vec::new();
    for prefix in view.policy_prefixes(&start)?.iter().take(BELOW_MAX) {
        let all = view.policy_layers(prefix)?.into_iter();
        layers.extend(merge(all.filter(|layer| !layer.is_team && layer.prefix == *prefix)));
    }
    layers.extend(view.team_policies(&start)?.into_iter().take(BELOW_MAX));
    Ok(layers)
}

/// Joins the settings that operators have made on the same prefix.
fn merge(layers: impl Iterator<Item = PolicyLayer>) -> Vec<PolicyLayer> {
    let mut merged: Vec<PolicyLayer> = Vec::new();
    for layer in layers {
        let is_same = |other: &PolicyLayer| other.is_team == layer.is_team && other.prefix == layer.prefix;
        let Some(position) = merged.iter().position(is_same) else {
            merged.push(layer);
            continue;
        };
        let settings = &mut merged[position].settings;
        settings.immutable_tags.extend(layer.settings.immutable_tags);
        settings.trash_ms = settings.trash_ms.or(layer.settings.trash_ms);
        settings.retention = settings.retention.take().or(layer.settings.retention);
        settings.expire.extend(layer.settings.expire);
    }
    merged
}

/// The inherited layers, without the values that `own` or a team above it overrides.
fn floors(view: &View, own: &PolicyLayer) -> Result<Vec<PolicyLayer>, StateError> {
    let mut layers = PolicyLayer::resolve(&inherited(view, &own.prefix)?);
    for layer in &mut layers {
        layer.yield_to(own);
    }
    Ok(layers)
}

/// Refuses invalid settings, new values that exceed a ceiling, and those that ask for less protection than an inherited
/// policy gives. A value that is already stored passes, so that the team can still change its other settings.
pub(crate) fn check(context: &Context, namespace: &str, wanted: &TeamSettings) -> Result<(), Error> {
    let view = context.view();
    let asked = PolicySettings::from(wanted.clone());
    asked.check()?;
    if context.acts_for_team()
        && let Some(reason) = exceeded_ceiling(view, namespace, Some(&own(view, namespace)?), wanted)?
    {
        let hint = "leave the setting out, or ask an operator to change that";
        return Err(Error::precondition(format!("a team cannot keep more than it is allowed: {reason}"), hint));
    }
    let is_administered = |prefix: &&str| context.may_in_namespace(prefix, Operation::SetPolicy);
    let administered = policy::ancestors(namespace).take_while(is_administered).last().unwrap_or(namespace);
    let stored = PolicySettings::from(own(view, namespace)?);
    let is_new = |setting: Setting| stored.differs(&asked, &[setting]);
    let authority = Authority { trash: Some(administered.to_owned()), retention: Some(administered.to_owned()) };
    let row = TeamPolicyRow { policy: to_row(wanted.clone()), pulls_tracked_since_ms: None, authority };
    let team = PolicyLayer::of_team(namespace, row);
    let layers = floors(view, &team)?;
    let conflict = layers.iter().flat_map(|layer| conflicts(&team, layer)).find(|(setting, _)| is_new(*setting));
    let Some((_, reason)) = conflict else { return Ok(()) };
    let hint = "ask for at least as much, leave the setting out, or ask whoever manages that policy to change it";
    Err(Error::precondition(format!("a team cannot weaken a protection: {reason}"), hint))
}

/// Says which of the operators' limits a change from `old` to `new` would let the team exceed. Without `old`, says
/// which of them the stored policy `new` exceeds.
pub(crate) fn exceeded_ceiling(
    view: &View,
    namespace: &str,
    old: Option<&TeamSettings>,
    new: &TeamSettings,
) -> Result<Option<String>, Error> {
    let is_stored = old.is_none();
    let old = &old.cloned().unwrap_or_default();
    let asks_longer_trash = new.trash_ms.unwrap_or(0) > old.trash_ms.unwrap_or(0);
    let matching = |settings: &TeamSettings| settings.retention.clone().unwrap_or_default().matching;
    let pins_more =
        selects_more(&old.immutable_tags, &new.immutable_tags) || selects_more(&matching(old), &matching(new));
    for name in std::iter::once(namespace.to_owned()).chain(view.policy_prefixes(&format!("{namespace}/"))?) {
        let (source, period_ms) = view.trash_period(&name)?;
        let is_overruled = is_stored && view.is_trash_forbidden(&name)?;
        let has_longer_trash = asks_longer_trash && !is_overruled;
        // On the empty prefix, `off` is only the default.
        if has_longer_trash && period_ms == Some(0) && !source.is_empty() {
            return Ok(Some(format!("the operators have turned the trash off for `{source}`")));
        }
        let has_size_limit = |layer: &PolicyLayer| {
            !layer.is_team && layer.settings.retention.as_ref().is_some_and(|rules| rules.size_bytes.is_some())
        };
        // Eviction skips protected tags and the trash, so only a quota bounds those.
        if (pins_more || has_longer_trash && new.trash_ms > period_ms)
            && let Some(layer) = view.policy_layers(&name)?.into_iter().find(has_size_limit)
            && view.quotas_of(&parse_repository(&name)?)?.iter().all(|(_, quota)| quota.allowed.bytes.is_none())
        {
            let limit = format!("the operators' size limit for {}", describe_prefix(&layer.prefix));
            return Ok(Some(format!("protected tags and the trash are exempt from {limit}, and there is no quota")));
        }
    }
    Ok(None)
}

/// False if `new` selects no tag that `old` does not.
fn selects_more(old: &[String], new: &[String]) -> bool {
    let drops_exclusion = old.iter().any(|glob| glob.starts_with('!') && !new.contains(glob));
    new.iter().any(|glob| !glob.starts_with('!') && (drops_exclusion || !old.contains(glob)))
}

/// Whether the request is for a team's policy. A team can only mean its own.
pub(crate) fn is_target(context: &Context, request: &SetPolicyRequest) -> bool {
    request.team || context.acts_for_team()
}

/// The operators' settings are checked first, because `admin` would not suffice for them.
pub(crate) fn authorize(context: &Context, request: &SetPolicyRequest, operation: Operation) -> Result<(), Error> {
    if request.prefix.is_empty() {
        context.authorize(operation)?;
    }
    let named = PolicySettings::from_request(request);
    let is_reserved = |setting: &Setting| {
        !TeamSettings::SETTINGS.contains(setting) && (named.has(*setting) || setting.is_inherited_by(request))
    };
    let Some(setting) = Setting::ALL.into_iter().find(is_reserved) else {
        return context.authorize_namespace(&request.prefix, operation);
    };
    let message = format!("`{}` belongs to the operators' policy", setting.name());
    if context.may(Operation::SetPolicy) {
        return Err(Error::invalid(message, "set it without --team"));
    }
    let hint = "a team's policy has only immutable tags, retention, expiry, a trash period and scanning";
    Err(context.denied(format!("{message}, which needs the role `operate`"), hint))
}

/// One sentence for each place where the namespace's team policy does not take effect.
pub fn overruled(view: &View, namespace: &str) -> Result<Vec<String>, StateError> {
    let Some(team) = view.team_policy(namespace)? else { return Ok(Vec::new()) };
    let mut layers = floors(view, &team)?;
    let (teams_below, operators_below): (Vec<_>, Vec<_>) =
        below(view, namespace)?.into_iter().partition(|layer| layer.is_team);
    layers.extend(operators_below);
    let reasons = layers.iter().flat_map(|layer| conflicts(&team, layer));
    let mut warnings = Vec::from_iter(reasons.map(|(_, reason)| format!("{reason}, which takes precedence")));
    if team.settings.trash_ms > Some(0) {
        for name in std::iter::once(namespace.to_owned()).chain(view.policy_prefixes(&format!("{namespace}/"))?) {
            if view.is_trash_forbidden(&name)? {
                warnings.push(format!("the operators have turned the trash off for `{name}`, which takes precedence"));
                break;
            }
        }
    }
    for layer in teams_below.iter().filter(|layer| is_weakened_by(&team, layer)) {
        warnings.push(format!("the team policy for `{}` keeps less, and takes precedence there", layer.prefix));
    }
    for cache in view.upstreams()? {
        if is_within(namespace, &cache.prefix) || is_within(&cache.prefix, namespace) {
            warnings.push(format!("a team's policy does not apply to the pull-through cache `{}`", cache.prefix));
        }
    }
    Ok(warnings)
}

/// True if `later` asks for less than `team` protects, and overrides it.
fn is_weakened_by(team: &PolicyLayer, later: &PolicyLayer) -> bool {
    let mut yielded = team.clone();
    yielded.yield_to(later);
    let without_authority = PolicyLayer { authority: Authority::default(), ..later.clone() };
    conflicts(later, &yielded) != conflicts(&without_authority, team)
}

/// The settings of `team` that ask for less than `layer` protects, each with the reason.
fn conflicts(team: &PolicyLayer, layer: &PolicyLayer) -> Vec<(Setting, String)> {
    let wanted = &team.settings;
    let higher = &layer.settings;
    let mut found = Vec::new();
    if let Some(glob) = overruled_exclusion(&wanted.immutable_tags, &higher.immutable_tags) {
        found.push((Setting::ImmutableTags, format!("`{glob}` excludes tags that are immutable under")));
    }
    if let Some((asked, least)) = shortfall(wanted.trash_ms, higher.trash_ms) {
        let asked = if asked == 0 { "off".to_owned() } else { exact_duration(asked) };
        found.push((Setting::Trash, format!("`trash={asked}` keeps less than `trash={}` in", exact_duration(least))));
    }
    found.extend(retention_conflict(team, layer).map(|reason| (Setting::Retention, reason)));
    found.extend(expiry_conflict(team, layer).map(|reason| (Setting::Expire, reason)));
    let owner = if layer.is_team { "the team policy" } else { "the operators' policy" };
    let source = format!("{owner} for {}", describe_prefix(&layer.prefix));
    found.into_iter().map(|(setting, reason)| (setting, format!("{reason} {source}"))).collect()
}

/// The start of a sentence that ends with the layer's name.
fn retention_conflict(team: &PolicyLayer, layer: &PolicyLayer) -> Option<String> {
    let wanted = team.settings.retention.as_ref()?;
    let higher = layer.settings.retention.as_ref()?;
    if layer.is_hold() && *wanted != Retention::default() {
        return Some("retention would delete images, but everything is kept by".to_owned());
    }
    if layer.forbids_size_limits() && wanted.size_bytes.is_some() && !layer.is_retention_open_to(team) {
        return Some("a size limit would evict images that are kept by".to_owned());
    }
    if let Some((asked, least)) = shortfall(wanted.last, higher.last) {
        return Some(format!("`last={asked}` keeps less than `last={least}` in"));
    }
    for (rule, asked_ms, least_ms) in [
        ("pushed", wanted.pushed_ms, higher.pushed_ms),
        ("pulled", wanted.pulled_ms, higher.pulled_ms),
        ("untagged", wanted.untagged_ms, higher.untagged_ms),
    ] {
        if let Some((asked_ms, least_ms)) = shortfall(asked_ms, least_ms) {
            let [asked, least] = [asked_ms, least_ms].map(exact_duration);
            return Some(format!("`{rule}={asked}` keeps less than `{rule}={least}` in"));
        }
    }
    let glob = overruled_exclusion(&wanted.matching, &higher.matching)?;
    Some(format!("`{glob}` excludes tags that are kept by"))
}

/// Like [`retention_conflict`]. A pattern conflicts only if a longer age applies to all of its tags.
fn expiry_conflict(team: &PolicyLayer, layer: &PolicyLayer) -> Option<String> {
    let wanted = &team.settings.expire;
    if layer.is_hold() && !wanted.is_empty() {
        return Some("expiry would delete images, but everything is kept by".to_owned());
    }
    // A `?` does not match every text that a `*` does.
    let covers = |wider: &ExpiryRule, rule: &ExpiryRule| {
        wider.pattern == rule.pattern || !wider.pattern.contains('?') && wider.matches(&rule.pattern)
    };
    let mut pairs = wanted.iter().cartesian_product(&layer.settings.expire);
    let (asked, least) = pairs.find(|(asked, least)| asked.age_ms < least.age_ms && covers(least, asked))?;
    let [asked, least] = [asked, least].map(|rule| format!("{}={}", rule.pattern, exact_duration(rule.age_ms)));
    Some(format!("`{asked}` keeps less than `{least}` in"))
}

/// Both values, if both are set and `asked` is lower.
fn shortfall<T: Ord>(asked: Option<T>, least: Option<T>) -> Option<(T, T)> {
    asked.zip(least).filter(|(asked, least)| asked < least)
}

/// An exclusion in `wanted` of tags that `higher` selects.
fn overruled_exclusion<'a>(wanted: &'a [String], higher: &[String]) -> Option<&'a String> {
    wanted.iter().find(|text| text.strip_prefix('!').is_some_and(|excluded| glob::selects(higher, excluded)))
}

/// The default settings remove the policy.
pub(crate) fn to_command(namespace: &str, settings: TeamSettings) -> Command {
    Command::Team(TeamChange::SetPolicy { prefix: namespace.to_owned(), policy: to_row(settings) })
}

#[cfg(test)]
mod tests {
    use policy::RetentionRules;

    use super::*;

    fn retention(text: &str) -> TeamPolicy {
        to_row(TeamSettings { retention: RetentionRules::parse(text).ok(), ..TeamSettings::default() })
    }

    fn team(policy: TeamPolicy) -> PolicyLayer {
        PolicyLayer::of_team("a/b", TeamPolicyRow { policy, ..TeamPolicyRow::default() })
    }

    #[test]
    fn retention_conflicts_only_with_what_the_other_policy_keeps() {
        for (prefix, higher, wanted, is_conflict) in [
            ("", "untagged=7d", "last=20", false),
            ("", "untagged=7d", "last=20,untagged=1d", true),
            ("", "untagged=7d", "size=1GB", true),
            ("", "none", "last=1", false),
            ("a", "none", "last=1", true),
            ("a", "none", "none", false),
            ("a", "last=50", "last=20", true),
            ("a", "last=50", "last=50,pushed=1d", false),
            ("a", "last=50", "none", false),
            ("a", "pulled=30d", "pulled=1d", true),
            ("a", "size=9GB,matching=v*", "size=1GB", false),
            ("a", "last=1,matching=v*", "last=1,matching=*,matching=!v1", true),
        ] {
            let found = conflicts(&team(retention(wanted)), &PolicyLayer::of_operators(prefix, retention(higher)));
            assert_eq!(!found.is_empty(), is_conflict, "{wanted} under {higher} on `{prefix}`: {found:?}");
        }
    }

    #[test]
    fn expiry_conflicts_with_a_hold_and_with_a_longer_age_for_all_its_tags() {
        let expiry = |text: &str| {
            let expire = policy::ExpiryRule::parse_list(&[text.to_owned()]).unwrap();
            to_row(TeamSettings { expire, ..TeamSettings::default() })
        };
        for (higher, wanted, is_conflict) in [
            (expiry("pr-*=7d"), "pr-*=1d", true),
            (expiry("pr-*=7d"), "pr-1?=1d", true),
            (expiry("pr-*=7d"), "pr-*=30d,main-*=1d", false),
            (expiry("pr-*=7d"), "*=1d", false),
            (expiry("pr-?=7d"), "pr-*=1d", false),
            (retention("none"), "pr-*=1d", true),
            (retention("last=5"), "pr-*=1d", false),
        ] {
            let found = conflicts(&team(expiry(wanted)), &PolicyLayer::of_operators("a", higher));
            assert_eq!(!found.is_empty(), is_conflict, "{wanted}: {found:?}");
        }
    }

    #[test]
    fn conflict_names_both_values_and_the_policy() {
        let settings = |globs: &[&str], trash_ms| TeamPolicy {
            immutable_tags: globs.iter().map(ToString::to_string).collect(),
            trash_ms: Some(trash_ms),
            ..TeamPolicy::default()
        };
        let higher = PolicyLayer::of_operators("a", settings(&["v*"], 60_000));
        assert!(conflicts(&team(settings(&["*", "!latest"], 60_000)), &higher).is_empty());
        let found = conflicts(&team(settings(&["*", "!v1"], 0)), &higher);
        let reasons = Vec::from_iter(found.into_iter().map(|(_, text)| text));
        let expected = [
            "`!v1` excludes tags that are immutable under the operators' policy for `a`",
            "`trash=off` keeps less than `trash=1min` in the operators' policy for `a`",
        ];
        assert_eq!(reasons, expected);
    }
}
