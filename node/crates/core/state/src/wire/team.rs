//! Converts the commands and refusals of teams to and from protobuf.

use proto::log::team_change::Change;
use proto::log::{self, TeamReason as Reason};

use super::Error;
use super::fields::{invalid_field, read_repository};
use super::retention::{expiry_rules, read_expiry_rules, read_retention, retention};
use crate::command::TeamChange;
use crate::outcome::TeamRefusal;
use crate::rows::{RefusedPush, TeamPolicy};

pub(super) fn change(value: &TeamChange) -> log::TeamChange {
    let change = match value.clone() {
        TeamChange::SetGroup { name, members } => {
            Change::SetGroup(log::SetTeamGroup { name, members: members.into_iter().collect() })
        }
        TeamChange::SetPolicy { prefix, policy } => {
            let TeamPolicy { immutable_tags, trash_ms, retention: rules, scan, expire } = policy;
            let expire = expiry_rules(expire);
            let retention = rules.as_ref().map(retention);
            Change::SetPolicy(log::SetTeamPolicy { prefix, immutable_tags, trash_ms, retention, scan, expire })
        }
        TeamChange::SetDescription { repository, text } => {
            Change::SetDescription(log::SetDescription { repository: repository.to_string(), text })
        }
        TeamChange::ApproveIssuer { url, prefix, is_approved } => {
            Change::ApproveIssuer(log::ApproveIssuer { url, prefix, is_approved })
        }
        TeamChange::SetDisabled { name, is_disabled } => Change::SetDisabled(log::SetDisabled { name, is_disabled }),
        TeamChange::ChangePassword { name, before, after } => {
            Change::ChangePassword(log::ChangePassword { name, before, after })
        }
        TeamChange::CreateNamespace { name, keeps_trash } => {
            Change::CreateNamespace(log::CreateNamespace { name: name.to_string(), keeps_trash })
        }
        TeamChange::RemoveNamespace { name, trash_ms } => {
            Change::RemoveNamespace(log::RemoveNamespace { name: name.to_string(), trash_ms })
        }
        TeamChange::AdvanceRemoval(name) => Change::AdvanceRemoval(name.to_string()),
        TeamChange::RecordRefusals(pushes) => {
            Change::RecordRefusals(log::RefusedPushes { pushes: pushes.into_iter().map(push).collect() })
        }
    };
    log::TeamChange { change: Some(change) }
}

pub(super) fn read_change(message: log::TeamChange) -> Result<TeamChange, Error> {
    Ok(match message.change.ok_or(Error::NewerRelease)? {
        Change::SetGroup(log::SetTeamGroup { name, members }) => {
            TeamChange::SetGroup { name, members: members.into_iter().collect() }
        }
        Change::SetPolicy(log::SetTeamPolicy { prefix, immutable_tags, trash_ms, retention, scan, expire }) => {
            let expire = read_expiry_rules(expire);
            let policy =
                TeamPolicy { immutable_tags, trash_ms, retention: retention.map(read_retention), scan, expire };
            TeamChange::SetPolicy { prefix, policy }
        }
        Change::SetDescription(log::SetDescription { repository, text }) => {
            TeamChange::SetDescription { repository: read_repository(&repository)?, text }
        }
        Change::ApproveIssuer(log::ApproveIssuer { url, prefix, is_approved }) => {
            TeamChange::ApproveIssuer { url, prefix, is_approved }
        }
        Change::SetDisabled(log::SetDisabled { name, is_disabled }) => TeamChange::SetDisabled { name, is_disabled },
        Change::ChangePassword(log::ChangePassword { name, before, after }) => {
            TeamChange::ChangePassword { name, before, after }
        }
        Change::CreateNamespace(log::CreateNamespace { name, keeps_trash }) => {
            TeamChange::CreateNamespace { name: read_repository(&name)?, keeps_trash }
        }
        Change::RemoveNamespace(log::RemoveNamespace { name, trash_ms }) => {
            TeamChange::RemoveNamespace { name: read_repository(&name)?, trash_ms }
        }
        Change::AdvanceRemoval(name) => TeamChange::AdvanceRemoval(read_repository(&name)?),
        Change::RecordRefusals(log::RefusedPushes { pushes }) => {
            TeamChange::RecordRefusals(pushes.into_iter().map(read_push).collect::<Result<_, Error>>()?)
        }
    })
}

fn push(value: RefusedPush) -> log::RefusedPush {
    let RefusedPush { repository, reference, account, cause_name, region, status, code, reason, at_ms, count } = value;
    let repository = repository.to_string();
    log::RefusedPush { repository, reference, account, address: cause_name, region, status, code, reason, at_ms, count }
}

fn read_push(message: log::RefusedPush) -> Result<RefusedPush, Error> {
    let log::RefusedPush { repository, reference, account, address, region, status, code, reason, at_ms, count } =
        message;
    let repository = read_repository(&repository)?;
    Ok(RefusedPush { repository, reference, account, cause_name: address, region, status, code, reason, at_ms, count })
}

pub(super) fn refusal(value: &TeamRefusal) -> log::TeamRefusal {
    let message = |reason: Reason, name: &str| log::TeamRefusal { reason: reason.into(), name: name.to_owned() };
    match value {
        TeamRefusal::Name => message(Reason::Name, ""),
        TeamRefusal::OutsideNamespace { namespace } => message(Reason::OutsideNamespace, namespace),
        TeamRefusal::Member { name } => message(Reason::Member, name),
        TeamRefusal::OperatorGroup => message(Reason::OperatorGroup, ""),
        TeamRefusal::IssuerNotApproved => message(Reason::IssuerNotApproved, ""),
        TeamRefusal::IssuerUrl => message(Reason::IssuerUrl, ""),
        TeamRefusal::NotUser => message(Reason::NotUser, ""),
        TeamRefusal::NoPassword => message(Reason::NoPassword, ""),
        TeamRefusal::PasswordConflict => message(Reason::PasswordConflict, ""),
        TeamRefusal::Removed { namespace } => message(Reason::Removed, namespace),
    }
}

pub(super) fn read_refusal(message: log::TeamRefusal) -> Result<TeamRefusal, Error> {
    let log::TeamRefusal { reason, name } = message;
    Ok(match Reason::try_from(reason).unwrap_or(Reason::Unspecified) {
        Reason::Name => TeamRefusal::Name,
        Reason::OutsideNamespace => TeamRefusal::OutsideNamespace { namespace: name },
        Reason::Member => TeamRefusal::Member { name },
        Reason::OperatorGroup => TeamRefusal::OperatorGroup,
        Reason::IssuerNotApproved => TeamRefusal::IssuerNotApproved,
        Reason::IssuerUrl => TeamRefusal::IssuerUrl,
        Reason::NotUser => TeamRefusal::NotUser,
        Reason::NoPassword => TeamRefusal::NoPassword,
        Reason::PasswordConflict => TeamRefusal::PasswordConflict,
        Reason::Removed => TeamRefusal::Removed { namespace: name },
        Reason::Unspecified => return Err(invalid_field("reason")),
    })
}

#[cfg(test)]
mod tests;
