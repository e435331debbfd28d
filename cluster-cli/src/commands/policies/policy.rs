//! `policy`: sets, removes, shows and explains repository policies, such as durability, placement, quota and retention.

pub(crate) mod args;
pub(crate) mod placement;
pub(crate) mod rpc;

use std::collections::BTreeMap;

use domain::RepositoryName;
use domain::units::{exact_size, parse_size};
use itertools::Itertools as _;
use policy::{EVERYWHERE, ExpiryRule, PolicySettings, Setting, Stage};
use proto::admin::{
    self, Policy, PreviewChangeRequest, PreviewChangeResponse, Quota, QuotaInForce, Retention, SetPolicyRequest,
    ShowPoliciesResponse, SurveyPolicyRequest, TeamPolicy,
};
use serde_json::json;

use self::args::{Admission, PolicyCommand, PolicyRemove, PolicySet};
use self::placement::{placement_report, render_scan, scan_json};
use self::rpc::{acts_for_team, fetch_policies, group_teams, policies_json, set_policies, set_policy};
use crate::client::consent;
use crate::commands::policies::gc::describe_next_run;
use crate::commands::policies::preview::{self, Review};
use crate::output::{self, Cell, errln, out, outln, table, units};
use crate::{CommonArgs, Endpoints, Failure};

pub(crate) async fn run(command: PolicyCommand) -> Result<(), Failure> {
    match command {
        PolicyCommand::Set(options) => set(*options).await,
        PolicyCommand::Remove(options) => remove(options).await,
        PolicyCommand::Show { repository, common } => show(repository, common).await,
        PolicyCommand::Explain { repository, common } => explain(repository, common).await,
    }
}

async fn set(options: PolicySet) -> Result<(), Failure> {
    let PolicySet { prefix, recursive, review, common, .. } = options;
    let expire = options.expire.as_deref().map(ExpiryRule::parse_list).transpose();
    let hint = "for example: --expire 'pr-*=7d' --expire 'main-*=90d'";
    let named = PolicySettings {
        durability: options.durability.map(|durability| durability.to_string()),
        sparse: options.sparse.map(|rule| rule == Admission::Accept),
        schema1: options.schema1.map(|rule| rule == Admission::Accept),
        // An empty glob on the command line clears the list.
        immutable_tags: options.immutable_tags.map(|globs| globs.into_iter().filter(|glob| !glob.is_empty()).collect()),
        placement: options.placement.map(|regions| regions.into_iter().filter(|name| name != EVERYWHERE).collect()),
        strict_residency: options.residency.map(|mode| mode.eq_ignore_ascii_case("strict")),
        quota: options.quota,
        retention: options.retention,
        expire: expire.map_err(|reason| Failure::usage(format!("--expire: {reason}"), hint))?,
        trash_ms: options.trash,
        scan: options.scan.map(|mode| mode.eq_ignore_ascii_case("on")),
        gc_grace_ms: options.gc_grace,
    };
    let team = options.team || means_team(&common.endpoints).await?;
    let request = SetPolicyRequest { inherit: options.inherit, team, ..named.into_request(&prefix) };
    if team && recursive {
        return Err(Failure::usage("--recursive needs the role `operate`", "set each team policy separately"));
    }
    if team {
        return change(&common, review, vec![(0, request)]).await;
    }
    let current = policy::Policies::from_listing(&fetch_policies(&common.endpoints, None).await?);
    let mut wanted = current.clone();
    wanted.apply(&request);
    let is_overridden = wanted.apply_below(&request);
    let requests =
        if recursive && is_overridden { policy::plan_in_stages(&current, &wanted) } else { vec![(0, request)] };
    change(&common, review, requests).await?;
    if is_overridden && !recursive {
        errln!("next: longer prefixes have their own values; to change them too, rerun with --recursive");
    }
    Ok(())
}

/// An account without a role can only mean a team's policy. The node then names what it lacks for that.
async fn means_team(endpoints: &Endpoints) -> Result<bool, Failure> {
    Ok(endpoints.lacks_role().await? || acts_for_team(endpoints).await?)
}

async fn remove(PolicyRemove { prefix, team, review, common }: PolicyRemove) -> Result<(), Failure> {
    let team = team || means_team(&common.endpoints).await?;
    change(&common, review, vec![(0, SetPolicyRequest { prefix, remove: true, team, ..Default::default() })]).await
}

/// Previews the requests together, and then sends them stage by stage.
async fn change(common: &CommonArgs, review: Review, staged: Vec<(Stage, SetPolicyRequest)>) -> Result<(), Failure> {
    let CommonArgs { endpoints, output } = common;
    let requests = Vec::from_iter(staged.iter().map(|(_, request)| request.clone()));
    let all = PreviewChangeRequest { policies: requests.clone(), ..Default::default() };
    let preview = preview::fetch(endpoints, &all).await?;
    for request in requests.iter().filter(|_| review.dry_run && !output.json) {
        outln!("{} would change to: {}", describe_target(request), describe_result(request, &preview));
    }
    review.present(common, &preview)?;
    if review.dry_run {
        if !output.json {
            print_replicas(preview);
        }
        return Ok(());
    }
    if consent::obtain(&preview::risks(&preview))? && requests.len() > 1 {
        preview::confirm_again(endpoints, &all).await?;
    }
    let print = |request: &SetPolicyRequest, revision: u64| {
        let summary =
            if request.remove { "policy removed".to_owned() } else { describe_result(request, &preview) + "," };
        let text = format!("{}: {summary} as of revision {}\n", describe_target(request), units::thousands(revision));
        let effective = preview.effective.iter().find(|effective| effective.prefix == request.prefix);
        let mut result = json!({ "prefix": request.prefix, "revision": revision, "warnings": preview.warnings });
        result["effective"] = json!(effective);
        output.print(&result, |_| text)
    };
    match requests.as_slice() {
        [request] => print(request, set_policy(endpoints, request).await?)?,
        _ => send_stages(&endpoints.with_consent(), staged, print).await?,
    }
    if requests.iter().any(|request| request.placement.is_some()) && !output.json {
        outln!("existing blobs are moved in the background; run `cluster-cli status` to see the backlog");
    }
    Ok(())
}

/// Prints every change that was made, and starts no stage after a failure.
async fn send_stages(
    endpoints: &Endpoints,
    staged: Vec<(Stage, SetPolicyRequest)>,
    print: impl Fn(&SetPolicyRequest, u64) -> Result<(), Failure>,
) -> Result<(), Failure> {
    for requests in BTreeMap::from_iter(staged.into_iter().into_group_map()).into_values() {
        let mut first_failure = None;
        let mut report = |position: usize, result: Result<u64, Failure>| {
            if let Err(failure) = result.and_then(|revision| print(&requests[position], revision)) {
                first_failure.get_or_insert(failure);
            }
        };
        set_policies(endpoints, &requests, &mut report).await;
        first_failure.map_or(Ok(()), Err)?;
    }
    Ok(())
}

/// Prints the replicas of each region.
fn print_replicas(preview: PreviewChangeResponse) {
    for effect in preview.effects {
        if let Some(replicas) = effect.replicas {
            out!("\n{}", render_scan(&describe_prefix(&effect.prefix), &replicas, output::should_use_colour()));
        }
    }
}

async fn explain(repository: RepositoryName, common: CommonArgs) -> Result<(), Failure> {
    // The survey needs more permissions than the policy, so its denial comes first.
    let request = SurveyPolicyRequest { prefix: repository.to_string(), ..Default::default() };
    let scan = placement_report(&common.endpoints, request).await?;
    let policies = fetch_policies(&common.endpoints, Some(&repository)).await?.policies;
    let title = policies.first().map(|policy| {
        let regions = if policy.regions.is_empty() { "every region".to_owned() } else { policy.regions.join(", ") };
        let policy_scope = describe_prefix(policy.sources.get("durability").unwrap_or(&policy.prefix));
        let only = if policy.strict_residency() { " (strict residency)" } else { "" };
        format!(
            "{repository} is stored in {regions}{only}; durability {} (policy for {policy_scope})",
            policy.durability
        )
    });
    common
        .output
        .print(&scan_json(&scan), |colour| render_scan(&title.unwrap_or_else(|| repository.to_string()), &scan, colour))
}

fn describe_target(change: &SetPolicyRequest) -> String {
    format!("{}{}", describe_prefix(&change.prefix), if change.team { " (team policy)" } else { "" })
}

/// Like [`describe_change`], with the values that are in effect where other policies or gates add to the request's.
fn describe_result(change: &SetPolicyRequest, preview: &PreviewChangeResponse) -> String {
    let asked = describe_change(change);
    let Some(effective) = preview.effective.iter().find(|effective| effective.prefix == change.prefix) else {
        return asked;
    };
    let mut result = change.clone();
    result.scan = change.scan.and(Some(effective.scan));
    result.trash_ms = change.trash_ms.and(effective.trash_ms);
    result.retention = result.retention.and(effective.retention.clone());
    result.immutable_tags.iter_mut().for_each(|list| list.globs.clone_from(&effective.immutable_tags));
    result.expire.iter_mut().for_each(|list| list.rules.clone_from(&effective.expire));
    match describe_change(&result) {
        actual if actual == asked => asked,
        actual => format!("{actual} (other policies or gates decide this too)"),
    }
}

fn describe_change(change: &SetPolicyRequest) -> String {
    if change.remove {
        return "no policy of its own".to_owned();
    }
    let SetPolicyRequest { durability, sparse, immutable_tags, gc_grace_ms, placement, quota, retention, .. } = change;
    let durability = durability.as_ref().map(|durability| format!("durability {durability}"));
    let sparse = sparse.map(|sparse| format!("sparse manifests {}", if sparse { "accepted" } else { "refused" }));
    let immutable = immutable_tags.as_ref().map(|list| match list.globs.as_slice() {
        [] => "no immutable tags".to_owned(),
        globs => format!("immutable tags {}", globs.join(" ")),
    });
    let grace = gc_grace_ms.map(|ms| format!("GC grace period {}", units::duration_ms(ms)));
    let placement = placement.as_ref().map(|list| match list.regions.as_slice() {
        [] => "stored in every region".to_owned(),
        regions => format!("stored in {}", regions.join(", ")),
    });
    let quota = quota.as_ref().map(describe_quota);
    let retention = retention.as_ref().map(describe_retention);
    let expire = change.expire.as_ref().map(|list| describe_expiry(&list.rules));
    let trash = change.trash_ms.map(describe_trash);
    let inherit = (!change.inherit.is_empty()).then(|| format!("inherited {}", change.inherit.join(" and ")));
    let schema1 = change.schema1.map(describe_schema1);
    let residency =
        PolicySettings::from_request(change).text(Setting::Residency).map(|mode| format!("residency {mode}"));
    let scan = change.scan.map(describe_scanning);
    [
        durability, sparse, schema1, immutable, grace, placement, residency, quota, retention, expire, trash, scan,
        inherit,
    ]
    .into_iter()
    .flatten()
    .join(", ")
}

fn describe_schema1(accepts: bool) -> String {
    format!("schema 1 manifests {}", if accepts { "accepted" } else { "refused" })
}

fn describe_scanning(is_on: bool) -> String {
    format!("vulnerability scanning {}", if is_on { "on" } else { "off" })
}

/// Renders a setting that is off by default. Returns an empty string if no prefix turns it on.
fn switch_table(
    policies: &[Policy],
    heading: &str,
    value: fn(&Policy) -> Option<bool>,
    describe: fn(bool) -> String,
    colour: bool,
) -> String {
    if policies.iter().all(|policy| value(policy) != Some(true)) {
        return String::new();
    }
    let row = |policy: &Policy| Some(vec![describe_prefix(&policy.prefix).into(), describe(value(policy)?).into()]);
    table::section(&[heading, ""], policies.iter().filter_map(row), colour)
}

fn describe_trash(period_ms: u64) -> String {
    if period_ms == 0 {
        "trash off".to_owned()
    } else {
        format!("deleted images kept for {}", units::duration_ms(period_ms))
    }
}

/// Renders trash periods, beginning with the default where it applies. Returns an empty string if there are none.
fn trash_table(list: &ShowPoliciesResponse, is_single: bool, colour: bool) -> String {
    let is_chosen = |policy: &&Policy| policy.sources.contains_key(&Setting::Trash.key());
    let mut rows = Vec::new();
    if let Some(first) = list.policies.first().filter(|first| !is_chosen(first)) {
        let default_ms = if is_single { first.trash_ms.unwrap_or(0) } else { list.default_trash_ms };
        rows.extend((default_ms > 0).then(|| vec!["by default".into(), describe_trash(default_ms).into()]));
    }
    let chosen = list.policies.iter().filter(is_chosen);
    let periods = chosen.filter_map(|policy| Some((&policy.trash_prefix, policy.trash_ms?))).unique();
    rows.extend(periods.map(|(prefix, ms)| vec![describe_prefix(prefix).into(), describe_trash(ms).into()]));
    table::section(&["TRASH", ""], rows, colour)
}

/// A limit is never rounded, so `10GiB` stays as it was entered.
fn describe_limit(bytes: u64) -> String {
    let rounded = units::bytes(bytes);
    if parse_size(&rounded) == Ok(bytes) { rounded } else { exact_size(bytes) }
}

fn describe_quota(quota: &Quota) -> String {
    let Quota { bytes, manifests, tags, repositories } = quota;
    let bytes = bytes.map(describe_limit);
    let manifests = manifests.map(|count| units::count(count, "manifest"));
    let tags = tags.map(|count| units::count(count, "tag"));
    let repositories = repositories.map(|count| units::count(count, "repository"));
    let limits: Vec<String> = [bytes, manifests, tags, repositories].into_iter().flatten().collect();
    if limits.is_empty() { "no quota".to_owned() } else { format!("at most {}", limits.join(", ")) }
}

fn describe_retention(retention: &Retention) -> String {
    let Retention { last, pushed_ms, pulled_ms, matching, untagged_ms, size_bytes } = retention;
    let last = last.map(|last| format!("the newest {last}"));
    let pushed = pushed_ms.map(|ms| format!("pushed within {}", units::duration_ms(ms)));
    let pulled = pulled_ms.map(|ms| format!("pulled within {}", units::duration_ms(ms)));
    let matching = matching.iter().map(|glob| format!("`{glob}`"));
    let rules: Vec<String> = [last, pushed, pulled].into_iter().flatten().chain(matching).collect();
    let tags = if rules.is_empty() { "keep all tags".to_owned() } else { format!("keep tags: {}", rules.join(", ")) };
    let untagged = untagged_ms.map(|ms| format!("keep untagged manifests for {}", units::duration_ms(ms)));
    let size =
        size_bytes.map(|bytes| format!("evict the least recently pulled images above {}", describe_limit(bytes)));
    let tags = (!rules.is_empty() || size.is_none()).then_some(tags);
    [tags, untagged, size].into_iter().flatten().collect::<Vec<_>>().join("; ")
}

fn describe_expiry(rules: &[admin::ExpiryRule]) -> String {
    let describe = |rule: &admin::ExpiryRule| format!("`{}` after {}", rule.pattern, units::duration_ms(rule.age_ms));
    if rules.is_empty() {
        return "no tags expire".to_owned();
    }
    format!("expire unused tags: {}", rules.iter().map(describe).join(", "))
}

/// Renders expiry rules. Returns an empty string if there are none.
fn expiry_table(policies: &[Policy], colour: bool) -> String {
    let row = |policy: &Policy| {
        let source = policy.sources.get(&Setting::Expire.key())?;
        Some(vec![describe_prefix(source).into(), describe_expiry(&policy.expire.as_ref()?.rules).into()])
    };
    table::section(&["EXPIRY", ""], policies.iter().filter_map(row), colour)
}

/// Renders quotas and their usage. Returns an empty string if there are no quotas.
fn quotas_table(policies: &[Policy], colour: bool) -> String {
    let usage_cell = |used: String, allowed: Option<String>| match allowed {
        None => Cell::number(used),
        Some(allowed) => Cell::number(format!("{used} of {allowed}")),
    };
    let row = |QuotaInForce { prefix, allowed, used, counting, trash_bytes }: &QuotaInForce| {
        let allowed = allowed.unwrap_or_default();
        let used = used.unwrap_or_default();
        let name = describe_prefix(prefix);
        vec![
            if *counting { format!("{name} (being counted)") } else { name }.into(),
            usage_cell(units::bytes(used.bytes), allowed.bytes.map(describe_limit)),
            usage_cell(units::thousands(used.manifests), allowed.manifests.map(units::thousands)),
            usage_cell(units::thousands(used.tags), allowed.tags.map(units::thousands)),
            usage_cell(units::thousands(used.repositories), allowed.repositories.map(units::thousands)),
            Cell::number(units::bytes(*trash_bytes)),
        ]
    };
    let rows = policies.iter().flat_map(|policy| &policy.quotas).map(row);
    table::section(&["QUOTAS", "SIZE", "MANIFESTS", "TAGS", "REPOSITORIES", "IN TRASH"], rows, colour)
}

/// Renders retention rules. Returns an empty string if there are none.
fn retentions_table(policies: &[Policy], colour: bool) -> String {
    let row = |policy: &Policy| {
        let retention = describe_retention(policy.retention.as_ref()?);
        Some(vec![describe_prefix(&policy.retention_prefix).into(), retention.into()])
    };
    table::section(&["RETENTION", ""], policies.iter().filter_map(row), colour)
}

/// Renders what teams have set in addition. Returns an empty string if they have set nothing.
fn teams_table(list: &ShowPoliciesResponse, colour: bool) -> String {
    let row = |TeamPolicy { prefix, immutable_tags, trash_ms, retention, expire, scan }: &TeamPolicy| {
        let expire = (!expire.is_empty()).then(|| describe_expiry(expire));
        let scan = scan.then(|| describe_scanning(true));
        let immutable = (!immutable_tags.is_empty()).then(|| format!("immutable tags {}", immutable_tags.join(" ")));
        let settings =
            [immutable, trash_ms.map(describe_trash), retention.as_ref().map(describe_retention), expire, scan];
        vec![describe_prefix(prefix).into(), settings.into_iter().flatten().join("; ").into()]
    };
    table::section(&["SET BY TEAMS", ""], group_teams(list).into_values().flatten().map(row), colour)
}

fn effective_table(effective: &TeamPolicy, colour: bool) -> String {
    let TeamPolicy { immutable_tags, trash_ms, retention, expire, scan, .. } = effective;
    let immutable = if immutable_tags.is_empty() { units::DASH.to_owned() } else { immutable_tags.join(" ") };
    let mut rows = vec![("immutable tags", immutable), ("trash", describe_trash(trash_ms.unwrap_or(0)))];
    rows.extend(retention.iter().map(|retention| ("retention", describe_retention(retention))));
    rows.extend((!expire.is_empty()).then(|| ("expiry", describe_expiry(expire))));
    rows.push(("scanning", describe_scanning(*scan)));
    let rows = rows.into_iter().map(|(setting, value)| vec![Cell::from(setting), Cell::from(value)]);
    table::section(&["IN EFFECT", ""], rows, colour)
}

async fn show(repository: Option<RepositoryName>, CommonArgs { endpoints, output }: CommonArgs) -> Result<(), Failure> {
    let list = fetch_policies(&endpoints, repository.as_ref()).await?;
    output.print_each(policies_json(&list), |colour| render(&list, repository.is_some(), colour))
}

fn render(list: &ShowPoliciesResponse, with_sources: bool, colour: bool) -> String {
    let ShowPoliciesResponse { policies, effective, moving, next_retention_ms, .. } = list;
    let mut page =
        policies_table(policies, colour) + &quotas_table(policies, colour) + &retentions_table(policies, colour);
    page += &expiry_table(policies, colour);
    page += &switch_table(policies, "SCHEMA 1", |policy| policy.schema1, describe_schema1, colour);
    page += &switch_table(policies, "SCANNING", |policy| policy.scan, describe_scanning, colour);
    page += &trash_table(list, with_sources, colour);
    page += &teams_table(list, colour);
    page.extend(effective.iter().map(|effective| effective_table(effective, colour)));
    page.extend(with_sources.then(|| sources_table(policies, colour)));
    page.extend(moving.iter().map(|it| format!("  a placement change for {} is in progress\n", describe_prefix(it))));
    page + &describe_next_run(*next_retention_ms) + "\n"
}

/// Says where the values of each policy come from. A setting that is not listed has its default.
fn sources_table(policies: &[Policy], colour: bool) -> String {
    let mut rows = Vec::new();
    for policy in policies.iter().filter(|policy| !policy.prefix.is_empty()) {
        for source in policy.sources.values().sorted().dedup().collect_vec().into_iter().rev() {
            let settings = Setting::inheritable().filter(|setting| policy.sources.get(&setting.key()) == Some(source));
            let origin = if *source == policy.prefix {
                "set here".to_owned()
            } else {
                format!("inherited from {}", describe_prefix(source))
            };
            rows.push(vec![
                describe_prefix(&policy.prefix).into(),
                origin.into(),
                settings.map(Setting::name).join(", ").into(),
            ]);
        }
    }
    table::section(&["SOURCES", "", ""], rows, colour)
}

fn describe_prefix(prefix: &str) -> String {
    if prefix.is_empty() { "all repositories".to_owned() } else { format!("{prefix}/…") }
}

fn policies_table(policies: &[Policy], colour: bool) -> String {
    let row = |policy: &Policy| {
        let sparse = if policy.sparse { "accept" } else { "refuse" };
        let immutable =
            if policy.immutable_tags.is_empty() { units::DASH.to_owned() } else { policy.immutable_tags.join(" ") };
        let residency = if policy.strict_residency() { " (strict residency)" } else { "" };
        let grace = policy.gc_grace_ms.map_or(units::DASH.to_owned(), units::duration_ms);
        vec![
            describe_prefix(&policy.prefix).into(),
            policy.durability.clone().into(),
            sparse.into(),
            immutable.into(),
            grace.into(),
            if policy.regions.is_empty() { EVERYWHERE.to_owned() } else { policy.regions.join(" ") + residency }.into(),
        ]
    };
    let heading = ["REPOSITORIES", "DURABILITY", "SPARSE", "IMMUTABLE TAGS", "GC GRACE", "PLACEMENT"];
    table::render(&heading, policies.iter().map(row), colour)
}

#[cfg(test)]
mod tests {

    use policy::{QuotaLimits, RetentionRules};
    use proto::admin::Usage;

    use super::*;

    #[test]
    fn summary_lists_every_changed_setting() {
        let durability = Some("all".to_owned());
        let change = PolicySettings {
            durability,
            sparse: Some(false),
            immutable_tags: Some(vec!["v*".to_owned()]),
            gc_grace_ms: Some(86_400_000),
            placement: Some(vec!["paris".to_owned(), "oslo".to_owned()]),
            quota: Some(QuotaLimits { bytes: Some(10 << 30), manifests: None, tags: Some(1), repositories: None }),
            retention: RetentionRules::parse("last=10,untagged=7d").ok(),
            ..PolicySettings::default()
        };
        let expected = "durability all, sparse manifests refused, immutable tags v*, GC grace period 24 h, \
             stored in paris, oslo, at most 10GiB, 1 tag, keep tags: the newest 10; keep untagged manifests for 7 d";
        assert_eq!(describe_change(&change.into_request("")), expected);
        let none = PolicySettings { immutable_tags: Some(Vec::new()), ..PolicySettings::default() };
        assert_eq!(describe_change(&none.into_request("")), "no immutable tags");
    }

    #[test]
    fn policies_are_listed_by_prefix() {
        let policy = |prefix: &str, durability: &str| Policy {
            prefix: prefix.to_owned(),
            durability: durability.to_owned(),
            sparse: false,
            immutable_tags: vec![],
            gc_grace_ms: prefix.is_empty().then_some(86_400_000),
            regions: if prefix.is_empty() { vec![] } else { vec!["oslo".to_owned()] },
            quotas: vec![],
            retention: None,
            trash_ms: None,
            schema1: None,
            ..Policy::default()
        };
        let expected = "
  REPOSITORIES      DURABILITY  SPARSE  IMMUTABLE TAGS  GC GRACE  PLACEMENT
  all repositories  majority    refuse  –               24 h      everywhere
  team/…            all         refuse  –               –         oslo
";
        let policies = [policy("", "majority"), policy("team", "all")];
        assert_eq!(String::from("\n") + &policies_table(&policies, false), expected);
        assert_eq!(quotas_table(&policies, false), "");
    }

    #[test]
    fn quotas_are_listed_under_their_own_prefix() {
        let used = Usage { bytes: 2_000, manifests: 3, tags: 1, repositories: 1 };
        let quota = |prefix: &str, bytes, counting| {
            let allowed = Quota { bytes, tags: Some(9), ..Quota::default() };
            QuotaInForce {
                prefix: prefix.to_owned(),
                allowed: Some(allowed),
                used: Some(used),
                counting,
                trash_bytes: 5_000,
            }
        };
        let policy = Policy {
            prefix: "team/app".to_owned(),
            durability: "all".to_owned(),
            sparse: false,
            immutable_tags: vec![],
            gc_grace_ms: None,
            quotas: vec![quota("team", Some(1_000_000), false), quota("", None, true)],
            retention: Some(Retention { last: Some(2), ..Retention::default() }),
            trash_ms: None,
            schema1: None,
            ..Policy::default()
        };
        let expected = "
  QUOTAS                                          SIZE  MANIFESTS    TAGS  REPOSITORIES  IN TRASH
  team/…                            2.00 kB of 1.00 MB          3  1 of 9             1   5.00 kB
  all repositories (being counted)             2.00 kB          3  1 of 9             1   5.00 kB
";
        assert_eq!(quotas_table(std::slice::from_ref(&policy), false), expected);
        assert!(retentions_table(&[policy], false).contains("all repositories  keep tags: the newest 2"));
    }
}
