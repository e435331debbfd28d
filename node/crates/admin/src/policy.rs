//! Admin operations that set, list and dry-run repository policies.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use consensus::{Origin, ProposeError, ReadConsistency};
use domain::{Digest, Durability, RegionId, RepositoryName};
use runtime::clock::{self, Instant};
use serde::{Deserialize, Serialize};
use state::command::{Command, Inherit, SetPolicy};
use state::outcome::{InvalidCommand, Refusal};
use state::rows::{Placement, Region, RetentionRow};
use state::view::{Error as StateError, View};

use crate::error::Error;
use crate::paging::{decode_cursor, keep_page};
use crate::parse::{parse_durability, parse_repository};
use crate::phase::Services;
use crate::retention;
use crate::types::{
    Globs, PlacementRegions, Policy, PreviewPolicyRequest, PreviewPolicyResponse, RegionPreview, SetPolicyRequest,
    SetPolicyResponse, ShowPoliciesRequest, ShowPoliciesResponse,
};

/// Time budget of one dry-run request.
const BATCH_DURATION: Duration = Duration::from_secs(1);
/// Links read per state view.
const PAGE_SIZE: usize = 500;
/// Maximum number of images listed per response, and of prefixes listed by `status`.
const LISTED_MAX: usize = 20;

/// Resolves region names. An empty list means every region.
fn parse_placement(view: &View, requested: PlacementRegions) -> Result<Placement, Error> {
    let regions = view.regions()?;
    let id = |name: &String| {
        let region = regions.iter().find(|region| region.name.as_str() == name);
        region.map(|region| region.id).ok_or_else(|| Error::unknown_region(name))
    };
    let assigned: BTreeSet<RegionId> = requested.regions.iter().map(id).collect::<Result<_, _>>()?;
    Ok(if assigned.is_empty() { Placement::Everywhere } else { Placement::Regions(assigned) })
}

/// The region names of a placement. Empty for `Placement::Everywhere`.
fn region_names(regions: &[Region], placement: &Placement) -> Vec<String> {
    let Placement::Regions(assigned) = placement else { return Vec::new() };
    let name = |id: &RegionId| {
        let region = regions.iter().find(|region| region.id == *id);
        region.map_or_else(|| format!("region {id} (removed)"), |region| region.name.to_string())
    };
    assigned.iter().map(name).collect()
}

fn check_trash_period(period_ms: Option<u64>) -> Result<Option<u64>, Error> {
    if period_ms.is_some_and(|period_ms| period_ms > 0 && !(1_000..=365 * 86_400_000).contains(&period_ms)) {
        return Err(Error::invalid(
            "the trash period must be between 1s and 365d",
            "use a period such as 7d, or `off`",
        ));
    }
    Ok(period_ms)
}

fn parse_inherit(request: &SetPolicyRequest) -> Result<Inherit, Error> {
    let mut inherit = Inherit::default();
    for name in &request.inherit {
        match name.as_str() {
            "placement" if request.placement.is_none() => inherit.placement = true,
            "retention" if request.retention.is_none() => inherit.retention = true,
            "trash" if request.trash_ms.is_none() => inherit.trash = true,
            "schema1" if request.schema1.is_none() => inherit.schema1 = true,
            _ => {
                let hint = "inherit placement, retention, trash or schema1, and do not set it in the same request";
                return Err(Error::invalid(format!("cannot inherit `{name:.100}`"), hint));
            }
        }
    }
    Ok(inherit)
}

pub async fn set(services: &Services, origin: Origin, request: SetPolicyRequest) -> Result<SetPolicyResponse, Error> {
    let (trash_ms, inherit) = (check_trash_period(request.trash_ms)?, parse_inherit(&request)?);
    #[rustfmt::skip]
    let SetPolicyRequest {
        prefix, durability, sparse, immutable_tags, gc_grace_ms, placement: requested, quota, retention, remove, ..
    } = request;
    let durability = durability.as_deref().map(parse_durability).transpose()?;
    let immutable_tags = immutable_tags.map(|Globs { globs }| globs);
    let (quota, retention) = (quota.map(retention::quota_from_api), retention.map(retention::rule_from_api));
    let view = services.metadata.local_view()?;
    let placement = requested.map(|requested| parse_placement(&view, requested)).transpose()?;
    if remove && (prefix.is_empty() || view.policies()?.iter().all(|(existing, _)| *existing != prefix)) {
        let message = format!("`{prefix}` has no policy of its own that can be removed");
        return Err(Error::invalid(message, "run `cluster-cli policy show` to list the policies"));
    }
    drop(view);
    let change = SetPolicy {
        prefix,
        durability,
        sparse,
        immutable_tags,
        gc_grace_ms,
        placement,
        quota,
        retention,
        remove,
        trash_ms,
        inherit,
        schema1: request.schema1,
        strict_residency: None,
    };
    let applied = services.metadata.propose(origin, Command::SetPolicy(change.clone())).await;
    let revision = applied.map_err(|error| explain_refusal(services, error, &change))?.revision.0;
    Ok(SetPolicyResponse { revision })
}

fn explain_refusal(services: &Services, error: ProposeError, change: &SetPolicy) -> Error {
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

/// Warns about placements that decommissions have reduced to a single replica.
pub(crate) fn single_replica_warnings(view: &View) -> Result<Vec<String>, StateError> {
    let (regions, domains) = (view.regions()?, view.failure_domains()?);
    let stays = |region: &&Region| region.state != state::rows::RegionState::Leaving && region.decommission.is_none();
    let warning = |(prefix, placement): (String, Placement)| {
        let Placement::Regions(assigned) = placement else { return None };
        let remaining: Vec<&Region> =
            regions.iter().filter(stays).filter(|region| assigned.contains(&region.id)).collect();
        let is_reduced = remaining.len() < assigned.len() && domains.count(remaining.iter().map(|row| row.id)) == 1;
        let only = remaining.first().filter(|_| is_reduced)?;
        Some(format!(
            "`{prefix}` has only one replica, in {}, because other regions of its placement have left; add one with: \
             cluster-cli policy set '{prefix}' --placement {0},REGION",
            only.name
        ))
    };
    let mut warnings: Vec<String> = view.placements()?.into_iter().filter_map(warning).collect();
    if warnings.len() > LISTED_MAX {
        let more = warnings.drain(LISTED_MAX..).count();
        warnings.push(format!("{more} more prefixes have only one replica; see `cluster-cli policy show`"));
    }
    Ok(warnings)
}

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
    let mut rows = match name {
        None => view.policies()?,
        Some(name) => vec![view.policy(name)?],
    };
    let next = keep_page(&mut rows, from, |(prefix, _)| prefix);
    let moving = view.placement_move()?.map(|moving| moving.prefix);
    let mut placements: BTreeMap<String, Placement> = view.placements()?.into_iter().collect();
    if view.is_inheriting_placement()? {
        placements.retain(|prefix, _| Some(prefix) != moving.as_ref());
    }
    let with_trash = |quota: &(String, state::rows::QuotaRow)| {
        let trash_bytes = view.trash_usage_under(&quota.0)?.iter().map(|(_, usage)| usage.bytes).sum();
        Ok(retention::quota_to_api(quota.clone(), trash_bytes))
    };
    let gc_grace_ms = view.meta()?.map(|meta| meta.gc_grace_ms);
    let regions = view.regions()?;
    let quotas = name.map_or_else(|| view.quotas(), |name| view.quotas_of(name))?;
    let retentions: BTreeMap<String, RetentionRow> = view.retentions()?.into_iter().collect();
    let schema1: BTreeMap<String, bool> = view.schema1_policies()?.into_iter().collect();
    let show = |(prefix, policy): (String, state::rows::Policy)| {
        let state::rows::Policy { durability, sparse, immutable_tags } = policy;
        // For a single repository, the placement may come from a longer prefix than the rest of the policy.
        let path = name.map_or(prefix.as_str(), RepositoryName::as_str);
        let placement = state::rows::Policy::prefixes(path).find_map(|prefix| placements.get_key_value(prefix));
        let (trash_prefix, trash_ms) = view.trash_period(path)?;
        let quotas = quotas.iter().filter(|(quota_prefix, _)| name.is_some() || *quota_prefix == prefix);
        let quotas = quotas.map(with_trash).collect::<Result<_, StateError>>()?;
        let retention = match name {
            None => retentions.get_key_value(&prefix),
            Some(_) => state::rows::Policy::prefixes(path).find_map(|prefix| retentions.get_key_value(prefix)),
        };
        Ok(Policy {
            durability: durability.to_string(),
            sparse,
            immutable_tags,
            gc_grace_ms: gc_grace_ms.filter(|_| prefix.is_empty()),
            regions: placement.map(|(_, placement)| region_names(&regions, placement)).unwrap_or_default(),
            quotas,
            retention: retention.map(|(_, row)| retention::rule_to_api(row.retention.clone())),
            retention_prefix: retention.map(|(prefix, _)| prefix.clone()).unwrap_or_default(),
            placement_prefix: placement.map(|(prefix, _)| prefix.clone()).unwrap_or_default(),
            trash_ms,
            trash_prefix,
            schema1: if name.is_some() { Some(view.accepts_schema1(path)?) } else { schema1.get(path).copied() },
            prefix,
        })
    };
    let policies = rows.into_iter().map(show).collect::<Result<_, StateError>>()?;
    Ok(ShowPoliciesResponse { revision: view.revision().0, policies, moving, next, next_retention_ms: None })
}

/// Where a dry run resumes. Opaque to the client.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Cursor {
    /// The repository being scanned.
    repository: Option<String>,
    /// The last link counted. `None` moves on to the next repository.
    after: Option<String>,
}

/// The repositories to scan, and the proposed policy.
struct Scope {
    prefix: String,
    /// Also scan the repositories under `prefix`.
    below: bool,
    placement: Option<Placement>,
    durability: Option<Durability>,
}

pub async fn dry_run(services: &Services, request: PreviewPolicyRequest) -> Result<PreviewPolicyResponse, Error> {
    let PreviewPolicyRequest { prefix, below, placement: requested, durability, after } = request;
    if !prefix.is_empty() || !below {
        parse_repository(&prefix)?;
    }
    let view = services.metadata.local_view()?;
    let placement = requested.map(|requested| parse_placement(&view, requested)).transpose()?;
    drop(view);
    let durability = durability.as_deref().map(parse_durability).transpose()?;
    let scope = Scope { prefix, below, placement, durability };
    let cursor = decode_cursor(&after)?;
    let (metadata, deadline) = (services.metadata.clone(), clock::now() + BATCH_DURATION);
    Ok(tokio::task::spawn_blocking(move || scan_batch(|| metadata.local_view(), &scope, cursor, deadline)).await??)
}

/// Scans from the cursor until the deadline, and always at least one page. The response's `next` is empty when the scan
/// is complete.
fn scan_batch(
    read: impl Fn() -> Result<View, StateError>,
    scope: &Scope,
    mut cursor: Cursor,
    deadline: Instant,
) -> Result<PreviewPolicyResponse, StateError> {
    let mut totals = ScanTotals::default();
    loop {
        // Open a new view for each page, because a long-lived view pins pages of the state file.
        let view = read()?;
        totals.response.revision = view.revision().0;
        let resumed = cursor.repository.as_deref().filter(|_| cursor.after.is_some());
        let repository = match resumed.map(RepositoryName::parse) {
            Some(resumed) => resumed.ok(),
            None => view
                .next_repository_under(&scope.prefix, cursor.repository.as_deref())?
                .filter(|next| scope.below || next.as_str() == scope.prefix),
        };
        let Some(repository) = repository else { return Ok(totals.finish(&view.regions()?, None)) };
        let after = cursor.after.as_deref().and_then(|after| Digest::parse(after).ok());
        totals.response.repositories += u64::from(after.is_none());
        let page = view.links(&repository, after.as_ref(), PAGE_SIZE)?;
        for (digest, _) in page.iter().filter(|(_, link)| link.present) {
            totals.add_link(&view, scope, &repository, digest)?;
        }
        let last = page.last().filter(|_| page.len() == PAGE_SIZE).map(|(digest, _)| digest.to_string());
        cursor = Cursor { repository: Some(repository.to_string()), after: last };
        if clock::now() >= deadline {
            return Ok(totals.finish(&view.regions()?, Some(&cursor)));
        }
    }
}

#[derive(Default)]
struct ScanTotals {
    response: PreviewPolicyResponse,
    regions: BTreeMap<RegionId, RegionPreview>,
}

impl ScanTotals {
    fn finish(mut self, regions: &[Region], next: Option<&Cursor>) -> PreviewPolicyResponse {
        let with_name = |region: &Region| {
            let totals = self.regions.remove(&region.id).unwrap_or_default();
            RegionPreview { region: region.name.to_string(), ..totals }
        };
        self.response.regions = regions.iter().map(with_name).collect();
        self.response.next = next.and_then(|next| serde_json::to_vec(next).ok()).unwrap_or_default().into();
        self.response
    }

    /// Counts a linked blob according to where the proposed policy would store it.
    fn add_link(
        &mut self,
        view: &View,
        scope: &Scope,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<(), StateError> {
        let Some(blob) = view.blob(digest)? else { return Ok(()) };
        let (_, current) = view.placement(repository)?;
        let placement = scope.placement.as_ref().unwrap_or(&current);
        let assigned = view.targets_with_placement(repository, digest, placement)?;
        let holders: BTreeSet<RegionId> = view.holders(digest)?.iter().map(|holder| holder.region).collect();
        self.response.blobs += 1;
        self.response.bytes += blob.size;
        let (mut ready, mut held) = (Vec::new(), Vec::new());
        for region in view.regions()? {
            let totals = self.regions.entry(region.id).or_default();
            let (is_assigned, holds) = (assigned.contains(&region.id), holders.contains(&region.id));
            totals.keeps = placement.includes(region.id) && !region.witness;
            let (blobs, bytes) = match (is_assigned, holds) {
                (true, false) => (&mut totals.copy_blobs, &mut totals.copy_bytes),
                (false, true) => (&mut totals.drop_blobs, &mut totals.drop_bytes),
                (true, true) => (&mut totals.held_blobs, &mut totals.held_bytes),
                (false, false) => continue,
            };
            *blobs += 1;
            *bytes += blob.size;
            if totals.keeps && region.counts_for_durability() {
                ready.push(region.id);
                held.extend(holds.then_some(region.id));
            }
        }
        let durability = match scope.durability {
            Some(durability) => durability,
            None => view.policy(repository)?.1.durability,
        };
        let domains = view.failure_domains()?;
        if domains.count(held) < durability.required_replicas(domains.count(ready)) {
            self.response.below_blobs += 1;
            self.response.below_bytes += blob.size;
            self.list_images(view, repository, digest)?;
        }
        Ok(())
    }

    /// Lists images that contain an under-replicated blob.
    fn list_images(&mut self, view: &View, repository: &RepositoryName, digest: &Digest) -> Result<(), StateError> {
        let below = &mut self.response.below;
        for manifest in view.parents(repository, digest, 2)? {
            let tag = view.tags_of(repository, &manifest, 1)?.pop();
            let name = tag.map_or_else(|| format!("{repository}@{manifest}"), |tag| format!("{repository}:{tag}"));
            if below.len() < LISTED_MAX && !below.contains(&name) {
                below.push(name);
            }
        }
        Ok(())
    }
}
