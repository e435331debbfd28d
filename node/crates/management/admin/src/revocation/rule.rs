//! Decides which commands take access away.
//!
//! A removal counts even if there is nothing left to remove, so that repeating it cannot report a false success. Rules
//! for pushes do not count: `apply` enforces them, and a node without a quorum takes no push.

use state::View;
use state::access::AccessControl;
use state::command::{AuthChange, Command, GateChange, IdentityChange, ScanChange, SetPrincipal, TeamChange};
use state::rows::{Gate, Grant};
use state::view::Error;

pub(super) fn takes_access_away(command: &Command, before: &View) -> Result<bool, Error> {
    Ok(match command {
        Command::Auth(AuthChange::BindOidc { name, .. }) => {
            before.oidc_binding(name)?.is_some() || before.operators()?.iter().any(|operator| operator.name == *name)
        }
        Command::Auth(change) => is_auth_revocation(change, &before.access()?),
        Command::Team(change) => is_team_revocation(change, &before.access()?),
        Command::Gate(GateChange::SetBlock { reason, .. }) => reason.is_some(),
        Command::Gate(GateChange::SetGate { gate, .. }) => gate.as_ref().is_some_and(refuses_pulls),
        Command::Gate(GateChange::SetSigner { name, .. }) => {
            before.signer(name)?.is_some() && before.has_enforcing_pull_gate()?
        }
        Command::Gate(GateChange::RemoveOverride { .. }) => before.has_enforcing_pull_gate()?,
        Command::Scan(ScanChange::SetExceptions { remove, .. }) => {
            !remove.is_empty() && before.has_enforcing_pull_gate()?
        }
        _ => false,
    })
}

fn refuses_pulls(gate: &Gate) -> bool {
    gate.pulls && !gate.observe
}

fn is_auth_revocation(change: &AuthChange, access: &AccessControl) -> bool {
    match change {
        AuthChange::RemovePrincipal { .. }
        | AuthChange::RemoveOperator { .. }
        | AuthChange::RevokeToken { .. }
        | AuthChange::RotateSecrets => true,
        AuthChange::RequireLogin(is_required) => *is_required,
        AuthChange::SetPrincipal(set) => narrows_account(set, access),
        AuthChange::Grant { prefix, grantee, grant } => narrows_grant(access.grant(prefix, grantee), grant.as_ref()),
        AuthChange::Identity(change) => is_identity_revocation(change, access),
        _ => false,
    }
}

fn narrows_account(set: &SetPrincipal, access: &AccessControl) -> bool {
    let Some(before) = access.account(&set.name) else { return false };
    set.credential.as_ref().is_some_and(|credential| *credential != before.credential)
        || set.groups.as_ref().is_some_and(|groups| !groups.is_superset(&before.groups))
        || set.ttl_ms.is_some_and(|ttl_ms| ttl_ms < access.remaining_ms(before).unwrap_or(u64::MAX))
}

/// A grant without tags covers all of them.
fn narrows_grant(before: Option<&Grant>, after: Option<&Grant>) -> bool {
    let Some(after) = after.filter(|grant| !grant.actions.is_empty()) else { return true };
    before.is_some_and(|before| {
        let keeps_tags = !before.tags.is_empty() && before.tags.iter().all(|glob| after.tags.contains(glob));
        !(after.actions.with_implied().includes(before.actions) && (after.tags.is_empty() || keeps_tags))
    })
}

fn is_identity_revocation(change: &IdentityChange, access: &AccessControl) -> bool {
    match change {
        IdentityChange::RemoveIssuer { .. }
        | IdentityChange::Unlink { .. }
        | IdentityChange::LogOut { .. }
        | IdentityChange::EndSession { .. } => true,
        IdentityChange::SetRole { grantee, role } => role.is_none() || role.as_ref() < access.roles.get(grantee),
        IdentityChange::SetGroup { group, replace, add, remove } => {
            !remove.is_empty() || *replace && access.members_of(group).any(|member| !add.contains(&member.name))
        }
        IdentityChange::SetIssuer { name, .. } => access.issuers.get(name).is_some(),
        // The link replaces a password, or another link.
        IdentityChange::Link(link) => access.account(&link.name).is_some(),
        _ => false,
    }
}

fn is_team_revocation(change: &TeamChange, access: &AccessControl) -> bool {
    match change {
        TeamChange::ChangePassword { .. } | TeamChange::RemoveNamespace { .. } => true,
        TeamChange::SetDisabled { is_disabled, .. } => *is_disabled,
        TeamChange::ApproveIssuer { is_approved, .. } => !is_approved,
        TeamChange::SetGroup { name, members } => {
            members.is_empty() || access.team_groups.get(name).into_iter().flatten().any(|it| !members.contains(it))
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use state::rows::Actions;

    use super::*;

    fn grant(actions: Actions, tags: &[&str]) -> Grant {
        Grant { actions, tags: tags.iter().map(|glob| (*glob).to_owned()).collect() }
    }

    #[test]
    fn grant_is_narrowed_by_fewer_actions_or_fewer_tags() {
        let push = |tags| grant(Actions::PUSH.union(Actions::PULL), tags);
        for (before, after, expected) in [
            (None, push(&[]), false),
            (None, grant(Actions::NONE, &[]), true),
            (Some(grant(Actions::PULL, &[])), push(&[]), false),
            (Some(push(&[])), grant(Actions::PULL, &[]), true),
            (Some(push(&[])), push(&["v*"]), true),
            (Some(push(&["v*", "rc*"])), push(&["v*"]), true),
            (Some(push(&["v*"])), push(&["v*", "rc*"]), false),
            (Some(push(&["v*"])), push(&[]), false),
        ] {
            assert_eq!(narrows_grant(before.as_ref(), Some(&after)), expected, "{before:?} {after:?}");
        }
    }
}
