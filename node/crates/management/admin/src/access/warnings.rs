//! Warnings about changes of access that probably do more, or less, than their author intends.

use std::sync::Arc;

use boxed::boxed;
use domain::RepositoryName;
use health::units::count;
use state::access::{ALL_CLIENTS, AccessControl, GROUP_PREFIX, NETWORK_PREFIX, covers, is_anonymous_grantee};
use state::rows::Grant;
use state::view::{self, View};

use crate::error::Error;

/// Bounds the time that a count of repositories takes.
const REPOSITORIES_MAX: usize = 100_000;
const PAGE_SIZE: usize = 1_000;
/// The namespaces that one change is checked against for the loss of their last admin.
const NAMESPACES_MAX: usize = 100;

/// Describes the effects of a grant. Call it before the change, and show the result only if the change is allowed: it
/// counts the repositories under `prefix`. An empty grant is a revocation.
#[boxed]
pub async fn grant_warnings(
    metadata: &consensus::Handle,
    prefix: &str,
    grantee: &str,
    grant: &Grant,
) -> Result<Vec<String>, Error> {
    let access = metadata.access()?;
    let mut warnings = effect_warnings(metadata, prefix, grantee, grant).await?;
    warnings.extend(grantee_warning(&access, prefix, grantee, grant));
    Ok(warnings)
}

/// The warnings that do not tell which accounts and groups exist.
pub(super) async fn effect_warnings(
    metadata: &consensus::Handle,
    prefix: &str,
    grantee: &str,
    grant: &Grant,
) -> Result<Vec<String>, Error> {
    let access = metadata.access()?;
    let mut warnings = Vec::new();
    if is_anonymous_grantee(grantee) && grant.actions.pull && !access.is_readable_by(grantee, prefix) {
        warnings.push(exposure_warning(metadata, Arc::clone(&access), prefix, grantee).await?);
    }
    if grantee.starts_with(NETWORK_PREFIX) && !grant.actions.is_empty() {
        let public = access.readable_prefixes(None).into_iter().find(|public| covers(public, prefix));
        warnings
            .extend(public.map(|public| format!("the grant to * on `{public}` still allows pulls from every network")));
    }
    if !grant.tags.is_empty() && !grant.actions.push && !grant.actions.delete {
        warnings.push("tags limit only push and delete; every tag can be pulled".to_owned());
    }
    if !grant.actions.admin {
        warnings.extend(last_admin_warnings(&access, [prefix], |on, to, _| on == prefix && to == grantee));
    }
    Ok(warnings)
}

/// Says that a grant reaches no account.
pub(super) fn grantee_warning(access: &AccessControl, prefix: &str, grantee: &str, grant: &Grant) -> Option<String> {
    if grant.actions.is_empty() {
        return None;
    }
    if !access.is_unclaimed(grantee) {
        let owner = access.owner_of(grantee).filter(|_| access.is_limited_by_owner(prefix, grantee, grant.actions))?;
        return Some(format!("the grant counts only where `{owner}`, who owns the robot, has the same permissions"));
    }
    let reason = match grantee.strip_prefix(GROUP_PREFIX) {
        Some(group) => format!("the group `{group}` has no members; anyone who is added to it gets this grant"),
        None if access.has_group(grantee) => {
            format!("there is no user or robot `{grantee}`; for the group, write `@{grantee}`")
        }
        None => format!("there is no user or robot `{grantee}`; anyone who gets that name gets this grant"),
    };
    Some(format!("the grant is unclaimed: {reason}"))
}

/// Names those of `prefixes` that have no admin once the admin grants that `is_lost` selects, by prefix, grantee and
/// user, no longer apply.
pub fn last_admin_warnings<'a>(
    access: &AccessControl,
    prefixes: impl IntoIterator<Item = &'a str>,
    is_lost: impl Fn(&str, &str, &str) -> bool,
) -> Vec<String> {
    let namespaces = prefixes.into_iter().filter(|prefix| !prefix.is_empty()).take(NAMESPACES_MAX);
    namespaces
        .filter(|namespace| access.loses_last_admin(namespace, &is_lost))
        .map(|namespace| format!("this removes the last admin of `{namespace}`; only an operator can then manage it"))
        .collect()
}

/// Says how many repositories under `prefix` become readable by `audience`, which is `*` or a network.
pub(super) async fn exposure_warning(
    metadata: &consensus::Handle,
    access: Arc<AccessControl>,
    prefix: &str,
    audience: &str,
) -> Result<String, Error> {
    let view = metadata.local_view()?;
    let prefix = prefix.to_owned();
    let audience = audience.to_owned();
    let scan = move || -> Result<String, Error> {
        let (names, is_complete) = repositories_under(&view, &prefix)?;
        let exposed = names.iter().filter(|name| !access.is_readable_by(&audience, name.as_str())).count();
        Ok(describe_exposure(exposed as u64, is_complete, &prefix, &audience))
    };
    runtime::spawn_blocking(scan).await?
}

/// The repositories under a prefix, and whether these are all.
fn repositories_under(view: &View, prefix: &str) -> Result<(Vec<RepositoryName>, bool), view::Error> {
    let mut names = Vec::new();
    if let Ok(exact) = RepositoryName::parse(prefix)
        && view.repository(&exact)?.is_some()
    {
        names.push(exact);
    }
    // Names such as `team-b` sort between `team` and `team/`.
    let mut last = if prefix.is_empty() { String::new() } else { format!("{prefix}/") };
    while names.len() < REPOSITORIES_MAX {
        let mut page = view.repositories(Some(&last), PAGE_SIZE)?;
        page.retain(|name| covers(prefix, name.as_str()));
        let Some(end) = page.last() else { return Ok((names, true)) };
        last = end.to_string();
        names.append(&mut page);
    }
    Ok((names, false))
}

fn describe_exposure(repositories: u64, is_complete: bool, prefix: &str, audience: &str) -> String {
    let bound = if is_complete { "" } else { "at least " };
    let verb = if repositories == 1 { "becomes" } else { "become" };
    let from = match audience {
        ALL_CLIENTS => String::new(),
        network => format!(" from {}", network.trim_start_matches(NETWORK_PREFIX)),
    };
    let under = if prefix.is_empty() { String::new() } else { format!(" under `{prefix}`") };
    format!(
        "{bound}{} {verb} readable without a login{from}, as will every repository that is created{under} later",
        count(repositories, "repository")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exposure_names_the_count_the_network_and_the_prefix() {
        let all = describe_exposure(1, true, "", "*");
        assert!(all.starts_with("1 repository becomes readable without a login, as"), "{all}");
        let some = describe_exposure(100_000, false, "team", "net:10.0.0.0/8");
        assert!(some.starts_with("at least 100,000 repositories become readable without a login from 10.0.0.0/8"));
        assert!(some.contains("under `team`"), "{some}");
    }
}
