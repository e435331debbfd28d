//! Tells an authenticated client why it was refused, and who can change that.

use domain::role::{robot_owner, team_name};
use domain::{Rejection, RepositoryName};
use state::access::{AccessControl, Inactivity};
use state::rows::{Actions, Permissions, Principal, TagFilter};

/// The most globs of one list that a message names.
const GLOBS_NAMED_MAX: usize = 8;

/// Names the account and the one permission that it lacks, or else its tag limits. The text does not depend on whether
/// the repository exists.
pub fn describe_denial(
    access: &AccessControl,
    account: Option<&str>,
    repository: &RepositoryName,
    needed: Actions,
) -> Rejection {
    let subject = account.map_or_else(|| "an anonymous client".to_owned(), |name| format!("`{name}`"));
    let granted = access.permissions(account, repository);
    let problem = describe_shortfall(&granted, needed);
    let remedy = match account.and_then(|name| access.owner_of(name)) {
        Some(owner) => format!("the robot and its user `{owner}` both need the grant"),
        None => "ask an admin of the namespace or an operator".to_owned(),
    };
    let check = if granted.actions.push || !needed.push { "" } else { "check its name; if that is right, " };
    Rejection::new(format!("{subject} {problem}"), format!("{check}{remedy}"))
}

fn describe_shortfall(granted: &Permissions, needed: Actions) -> String {
    // Push includes pull, so a client that has neither lacks only push.
    let checks = [
        ("push", needed.push && !granted.actions.push),
        ("delete", needed.delete && !granted.actions.delete),
        ("pull", needed.pull && !granted.actions.pull),
    ];
    if let Some((action, _)) = checks.into_iter().find(|(_, is_missing)| *is_missing) {
        return format!("does not have permission to {action} in this repository");
    }
    let (action, filter) = if needed.push { ("push", &granted.push_tags) } else { ("delete", &granted.delete_tags) };
    if filter.0.is_empty() {
        return format!("was denied permission to {action}");
    }
    format!("may {action} only tags that match {} in this repository", describe_filter(filter))
}

fn describe_filter(filter: &TagFilter) -> String {
    let describe_list = |globs: &Vec<String>| {
        let mut named: Vec<String> = globs.iter().take(GLOBS_NAMED_MAX).map(|glob| format!("`{glob}`")).collect();
        named.extend((globs.len() > GLOBS_NAMED_MAX).then(|| format!("{} more", globs.len() - GLOBS_NAMED_MAX)));
        named.join(" or ")
    };
    filter.0.iter().map(describe_list).collect::<Vec<_>>().join(", and also ")
}

/// Why an account cannot log in. Only a client that has proved its secret may be told.
pub(crate) fn describe_inactivity(account: &Principal, inactivity: Inactivity) -> String {
    let name = &account.name;
    match inactivity {
        Inactivity::Disabled if account.is_user() => {
            format!("the user `{name}` is disabled; ask an operator to enable it")
        }
        Inactivity::Disabled => format!("the robot `{name}` is disabled; ask {} to enable it", describe_manager(name)),
        Inactivity::Expired if account.is_user() => {
            format!("the user `{name}` has expired; ask an operator to renew it")
        }
        Inactivity::Expired => format!("the robot `{name}` has expired; {}", describe_renewal(name)),
        Inactivity::OwnerInactive => format!(
            "the robot `{name}` is inactive, because its user `{}` is disabled, has expired or has not logged in for \
             too long; the user must log in to the console again, or ask an operator",
            account.owner().unwrap_or_default()
        ),
        Inactivity::IssuerNotApproved => {
            format!("the identity provider of the robot `{name}` is no longer approved; ask an operator to approve it")
        }
    }
}

fn describe_manager(robot: &str) -> String {
    match (team_name(robot), robot_owner(robot)) {
        (Some((namespace, _)), _) => format!("an admin of `{namespace}` or an operator"),
        (None, Some(owner)) => format!("its user `{owner}` or an operator"),
        (None, None) => "an operator".to_owned(),
    }
}

fn describe_renewal(robot: &str) -> String {
    match (team_name(robot), robot_owner(robot)) {
        (Some((namespace, _)), _) => format!(
            "an admin of `{namespace}` can renew it in the console, at /console/namespace/robots?name={namespace}"
        ),
        (None, Some(owner)) => format!("its user `{owner}` can renew it in the console, at /console/account"),
        (None, None) => "an operator can renew it in the console, at /console/admin/people?tab=robots".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PUSH: Actions = Actions { pull: true, ..Actions::PUSH };

    fn granted(actions: Actions) -> Permissions {
        Permissions { actions, ..Permissions::default() }
    }

    #[test]
    fn denial_names_only_the_missing_permission() {
        for (actions, needed, missing) in [
            (Actions::PULL, PUSH, "push"),
            (Actions::NONE, PUSH, "push"),
            (Actions::PUSH, PUSH, "pull"),
            (PUSH, Actions::DELETE, "delete"),
        ] {
            let expected = format!("does not have permission to {missing} in this repository");
            assert_eq!(describe_shortfall(&granted(actions), needed), expected);
        }
    }

    #[test]
    fn denial_names_the_tag_limits_of_a_robot_and_its_owner() {
        let lists = vec![vec!["v*".to_owned(), "latest".to_owned()], vec!["*-rc".to_owned()]];
        let limited = Permissions { push_tags: TagFilter(lists), ..granted(PUSH) };
        let expected = "may push only tags that match `v*` or `latest`, and also `*-rc` in this repository";
        assert_eq!(describe_shortfall(&limited, PUSH), expected);
    }

    #[test]
    fn each_kind_of_robot_is_renewed_in_its_own_place() {
        for (robot, page) in
            [("payments/ci", "namespace/robots?name=payments"), ("ada+ci", "account"), ("ci", "people?tab=robots")]
        {
            assert!(describe_renewal(robot).ends_with(page), "{robot}");
        }
    }
}
