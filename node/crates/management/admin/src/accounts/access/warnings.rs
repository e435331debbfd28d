//! Warnings about changes of access that probably do more, or less, than their author intends.

use domain::RepositoryName;
use health::units::count;
use state::access::{ALL_CLIENTS, AccessControl, GROUP_PREFIX, NETWORK_PREFIX, covers};
use state::view::{self, View};

use crate::types::WarningCode;
use crate::{Context, Error, Plan};

/// Bounds the time that a count of repositories takes.
const REPOSITORIES_MAX: usize = 100_000;
const PAGE_SIZE: usize = 1_000;
/// The namespaces that one change is checked against for the loss of their last admin.
const NAMESPACES_MAX: usize = 100;

/// Names those of `prefixes` that have no admin once the admin grants that `is_lost` selects, by prefix, grantee and
/// user, no longer apply.
pub(super) fn last_admin<'a>(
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
pub(super) async fn exposure(metadata: &consensus::Handle, prefix: &str, audience: &str) -> Result<String, Error> {
    let prefix = prefix.to_owned();
    let audience = audience.to_owned();
    let view = metadata.local_view()?;
    let access = metadata.access()?;
    let scan = move || {
        let (names, is_complete) = repositories_under(&view, &prefix)?;
        let exposed = names.iter().filter(|name| !access.is_readable_by(&audience, name.as_str())).count();
        Ok(describe_exposure(exposed as u64, is_complete, &prefix, &audience))
    };
    runtime::spawn_blocking(scan).await?
}

/// Adds what follows when the accounts that `is_leaving` selects leave a group, and others join it.
pub(super) fn of_group(plan: Plan, access: &AccessControl, group: &str, is_leaving: impl Fn(&str) -> bool) -> Plan {
    let grantee = format!("{GROUP_PREFIX}{group}");
    let stays_through_sso = |name: &str| {
        let sso = access.principal(name).and_then(|user| user.sso.as_ref());
        sso.is_some_and(|sso| sso.groups.iter().any(|it| it == group))
    };
    let administered = access.grants_of(&grantee).filter(|(_, grant)| grant.actions.admin).map(|(prefix, _)| prefix);
    let orphaned =
        last_admin(access, administered, |_, to, user| to == grantee && is_leaving(user) && !stays_through_sso(user));
    let role = access.roles.get(&grantee).map(|role| format!("accounts in the group `{group}` hold the role `{role}`"));
    plan.warn(WarningCode::Role, role).warn(WarningCode::LastAdmin, orphaned)
}

/// Adds what follows when an account is deleted or disabled.
pub(super) fn of_lost_account(plan: Plan, context: &Context, name: &str) -> Plan {
    let administered = context.access().administered_prefixes(name);
    let orphaned = last_admin(context.access(), administered.iter().map(String::as_str), |_, _, user| user == name);
    let own = (context.viewer().name() == Some(name)).then_some("this is the account that you are logged in with");
    plan.warn(WarningCode::OwnAccount, own).warn(WarningCode::LastAdmin, orphaned)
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
    let exposed = count(repositories, "repository");
    format!(
        "{bound}{exposed} {verb} readable without a login{from}, as will every repository that is created{under} later"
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
