//! Admin operations that set, list and dry-run repository policies.

pub(crate) mod model;
pub(crate) mod survey;
pub mod team;

use std::collections::BTreeSet;

use boxed::boxed;
use consensus::{ProposeError, ReadConsistency};
use domain::repository::prefix_argument;
use domain::{RegionId, RepositoryName};
use policy::{ExpiryRule, Setting, TeamSettings};
use state::command::SetPolicy;
use state::outcome::{InvalidCommand, Refusal};
use state::rows::{Placement, PolicyLayer, Region};
use state::view::{Error as StateError, View};

pub use self::model::read;
use self::model::{read_with_parents, storage_regions};
pub use self::survey::dry_run;
use crate::paging::{PAGE_ITEMS, keep_page};
use crate::parse::parse_repository;
use crate::policies::retention;
use crate::types::{ExpiryRules, Policy, Problem, ShowPoliciesRequest, ShowPoliciesResponse, TeamPolicy};
use crate::{Error, ProblemCode, Services};

/// Maximum number of prefixes that `status` lists for one kind of warning.
const LISTED_MAX: usize = 20;

/// The region names of a placement. Empty for `Placement::Everywhere`.
fn region_names(regions: &[Region], placement: &Placement) -> Vec<String> {
    let Placement::Regions(assigned) = placement else { return Vec::new() };
    let name = |id: &RegionId| {
        let region = regions.iter().find(|region| region.id == *id);
        region.map_or_else(|| format!("region {id} (removed)"), |region| region.name.to_string())
    };
    assigned.iter().map(name).collect()
}

pub(crate) fn explain_refusal(services: &Services, error: ProposeError, change: &SetPolicy) -> Error {
    match error {
        ProposeError::Refused(Refusal::Invalid(InvalidCommand::NotEnoughRegions { .. })) => {
            Error::invalid(error, "choose a lower --durability, or add regions first")
        }
        ProposeError::Refused(Refusal::Invalid(InvalidCommand::Glob { position })) => {
            // The refusal gives the glob's position, but not which of the two lists it is in.
            let lists = change.immutable_tags.iter().chain(change.retention.iter().map(|rule| &rule.matching));
            let globs: Vec<_> =
                lists.filter_map(|list| list.get((position as usize).wrapping_sub(1))).cloned().collect();
            Error { message: format!("{error}: `{}`", globs.join("` or `")), ..error.into() }
        }
        _ => services.explain(error),
    }
}

/// The warnings about policies in `status`.
pub(crate) fn problems(view: &View) -> Result<Vec<Problem>, StateError> {
    let weaker = policy::weaker_policies(&read(view, &[""])?, storage_regions(view)?);
    let mut problems = Vec::new();
    for (code, mut warnings, others) in [
        (ProblemCode::SingleReplica, single_replica_warnings(view)?, "prefixes have only one replica"),
        (ProblemCode::PolicyWeaker, weaker, "policies are weaker than their parent"),
    ] {
        if warnings.len() > LISTED_MAX {
            let more = warnings.drain(LISTED_MAX..).count();
            warnings.push(format!("{more} more {others}; see `cluster-cli policy show`"));
        }
        problems.extend(warnings.into_iter().map(|text| code.with(text)));
    }
    Ok(problems)
}

/// Warns about placements that decommissions have reduced to a single replica.
fn single_replica_warnings(view: &View) -> Result<Vec<String>, StateError> {
    let (regions, domains) = (view.regions()?, view.failure_domains()?);
    let stays = |region: &&Region| region.is_staying();
    let mut warnings = Vec::from_iter(only_storage_region(regions.iter().filter(stays)));
    for (prefix, placement) in view.placements()? {
        let Placement::Regions(assigned) = placement else { continue };
        let remaining: Vec<&Region> =
            regions.iter().filter(stays).filter(|region| assigned.contains(&region.id)).collect();
        let members = remaining.iter().flat_map(|region| &region.members).map(|member| member.id);
        let is_reduced = remaining.len() < assigned.len() && domains.count(members) == 1;
        let Some(only) = remaining.first().filter(|_| is_reduced) else { continue };
        let name = &only.name;
        let state = if only.members.iter().all(|member| member.wanted_blobs > 0) {
            format!("will have only one replica, once {name} has stored its backlog")
        } else {
            format!("has only one replica, in {name}")
        };
        warnings.push(format!(
            "`{prefix}` {state}, because other regions of its placement have left; add one with: \
             cluster-cli policy set {scope} --placement {name},REGION",
            scope = prefix_argument(&prefix)
        ));
    }
    Ok(warnings)
}

/// Warns if a cluster of several regions stores blobs in only one. Its witness protects the metadata, but no layer.
fn only_storage_region<'a>(regions: impl Iterator<Item = &'a Region>) -> Option<String> {
    let (witnesses, storing): (Vec<&Region>, Vec<&Region>) = regions.partition(|region| region.is_witness());
    let ([_, ..], [only]) = (&witnesses[..], &storing[..]) else { return None };
    let extent = if only.current_members().count() > 1 { "is in only one region" } else { "has only one replica" };
    Some(format!("only {} stores blobs, so every layer that no witness holds {extent}; join another region", only.name))
}

#[boxed]
pub async fn show(services: &Services, request: ShowPoliciesRequest) -> Result<ShowPoliciesResponse, Error> {
    let ShowPoliciesRequest { repository, from } = request;
    let name = (!repository.is_empty()).then(|| parse_repository(&repository)).transpose()?;
    let mut page =
        policies(&services.metadata.view(ReadConsistency::Pull, None).await?, name.as_ref(), from.as_deref())?;
    if from.is_none_or(|from| from.is_empty()) {
        page.next_retention_ms = retention::next_run_ms(services).await;
    }
    Ok(page)
}

pub fn policies(
    view: &View,
    name: Option<&RepositoryName>,
    from: Option<&str>,
) -> Result<ShowPoliciesResponse, StateError> {
    let PolicyPage { prefixes, teams, next } = select_page(view, name, from)?;
    let all = read_with_parents(view, prefixes.iter().map(String::as_str).chain(name.map(RepositoryName::as_str)))?;
    let with_trash = |quota: (String, state::rows::QuotaRow)| -> Result<_, StateError> {
        let trash_bytes = view.trash_bytes_under(&quota.0)?;
        Ok(retention::quota_to_api(quota, trash_bytes))
    };
    let regions = view.regions()?;
    // A cache has no trash, whatever the policies say.
    let is_cached = name.is_some_and(|name| policy::ancestors(name.as_str()).any(|above| all.caches.contains(above)));
    let default_trash_ms = default_trash_of(view, name)?;
    let show = |prefix: &String| -> Result<Policy, StateError> {
        let resolved = all.resolved(prefix);
        let mut sources = all.sources(prefix);
        if is_cached {
            sources.remove(&Setting::Trash.key());
        }
        let source = |setting| all.source(prefix, setting).filter(|source| all.sets(source, setting));
        let is_shown = |setting| name.is_some() || all.sets(prefix, setting);
        let placed = source(Setting::Placement).map(|source| view.stored_policy(source)).transpose()?.flatten();
        let placement = placed.and_then(|stored| stored.placement);
        let retention_prefix = source(Setting::Retention).filter(|_| is_shown(Setting::Retention));
        let expire = source(Setting::Expire).filter(|_| is_shown(Setting::Expire)).and(resolved.expire);
        let quotas = name.map_or_else(|| own_quota(view, prefix), |name| view.quotas_of(name))?;
        Ok(Policy {
            prefix: prefix.clone(),
            durability: resolved.durability.unwrap_or_default(),
            sparse: resolved.sparse.unwrap_or_default(),
            immutable_tags: resolved.immutable_tags.unwrap_or_default(),
            gc_grace_ms: resolved.gc_grace_ms,
            regions: placement.map(|placement| region_names(&regions, &placement)).unwrap_or_default(),
            quotas: quotas.into_iter().map(with_trash).collect::<Result<_, StateError>>()?,
            retention: retention_prefix.and(resolved.retention).map(Into::into),
            retention_prefix: retention_prefix.unwrap_or_default().to_owned(),
            expire: expire.map(|rules| ExpiryRules { rules: ExpiryRule::convert(rules) }),
            placement_prefix: source(Setting::Placement).unwrap_or_default().to_owned(),
            trash_ms: source(Setting::Trash).and(resolved.trash_ms).filter(|_| !is_cached).or(default_trash_ms),
            trash_prefix: source(Setting::Trash).unwrap_or_default().to_owned(),
            schema1: resolved.schema1.filter(|_| is_shown(Setting::Schema1)),
            scan: resolved.scan.filter(|_| is_shown(Setting::Scan)),
            strict_residency: resolved.strict_residency,
            inherited: Setting::inheritable().filter(|setting| !all.sets(prefix, *setting)).map(Setting::key).collect(),
            sources,
        })
    };
    Ok(ShowPoliciesResponse {
        revision: view.revision().0,
        policies: prefixes.iter().map(show).collect::<Result<_, StateError>>()?,
        moving: view.placement_move()?.map(|moving| moving.prefix),
        next,
        next_retention_ms: None,
        caches: all.caches.iter().cloned().collect(),
        default_trash_ms: all.default_trash_ms,
        // Without this, the CLI of 853f3a62 copies inherited values into each policy.
        inherits_all: true,
        supports_expiry: true,
        effective: name.map(|name| effective_if_other(view, name.as_str(), &teams)).transpose()?.flatten(),
        teams: teams.into_iter().map(|layer| team_to_api(layer.prefix, team::to_settings(layer.settings))).collect(),
    })
}

/// The default trash period, if it applies to a single repository. A listing must not show it as a stored setting.
fn default_trash_of(view: &View, name: Option<&RepositoryName>) -> Result<Option<u64>, StateError> {
    let Some(name) = name else { return Ok(None) };
    view.has_default_trash(name.as_str())?.then(|| view.default_trash_ms()).transpose()
}

fn own_quota(view: &View, prefix: &str) -> Result<Vec<(String, state::rows::QuotaRow)>, StateError> {
    let quota = view.stored_policy(prefix)?.and_then(|stored| stored.quota);
    Ok(Vec::from_iter(quota.map(|row| (prefix.to_owned(), row))))
}

struct PolicyPage {
    /// Those with a policy of the operators.
    prefixes: Vec<String>,
    teams: Vec<PolicyLayer>,
    next: String,
}

/// One page of the prefixes that have a policy of operators or of teams. With `name`, only those that apply to it.
fn select_page(view: &View, name: Option<&RepositoryName>, from: Option<&str>) -> Result<PolicyPage, StateError> {
    let (mut prefixes, mut teams) = if let Some(name) = name {
        (vec![view.policy(name)?.0], view.policy_layers(name.as_str())?)
    } else {
        // One more than a page shows where the next one begins.
        let limit = if from.is_some() { PAGE_ITEMS + 1 } else { usize::MAX };
        let first = from.unwrap_or_default();
        let prefixes = view.policy_prefixes_from(false, first)?.take(limit).collect::<Result<Vec<_>, _>>()?;
        let mut teams = Vec::new();
        for prefix in view.policy_prefixes_from(true, first)?.take(limit) {
            teams.extend(view.team_policy(&prefix?)?);
        }
        (prefixes, teams)
    };
    teams.retain(|layer| layer.is_team);
    let all: BTreeSet<String> = prefixes.iter().chain(teams.iter().map(|layer| &layer.prefix)).cloned().collect();
    let mut page = Vec::from_iter(all);
    let next = keep_page(&mut page, from, String::as_str);
    prefixes.retain(|prefix| page.binary_search(prefix).is_ok());
    teams.retain(|layer| page.binary_search(&layer.prefix).is_ok());
    Ok(PolicyPage { prefixes, teams, next })
}

/// `None` if the operators' policy alone says what applies.
fn effective_if_other(view: &View, name: &str, teams: &[PolicyLayer]) -> Result<Option<TeamPolicy>, StateError> {
    let is_other = !teams.is_empty() || view.is_scanning(name)? != view.scan_setting(name)?.1;
    is_other.then(|| effective_to_api(view, name)).transpose()
}

/// What applies on a prefix, from all policies and gates together.
pub(crate) fn effective_to_api(view: &View, prefix: &str) -> Result<TeamPolicy, StateError> {
    Ok(team_to_api(prefix.to_owned(), team::effective(view, prefix)?))
}

fn team_to_api(prefix: String, settings: TeamSettings) -> TeamPolicy {
    let TeamSettings { immutable_tags, trash_ms, retention, expire, scan } = settings;
    let retention = retention.map(Into::into);
    TeamPolicy { prefix, immutable_tags, trash_ms, retention, expire: ExpiryRule::convert(expire), scan }
}

#[cfg(test)]
pub(crate) mod tests;
