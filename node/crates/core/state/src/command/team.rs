//! Commands for namespaces that their teams manage, and for accounts (format level 14 and later).

use std::collections::BTreeSet;

use domain::RepositoryName;

use super::details::{Details, describe_expiry, prefix_or_all, retention_details};
use crate::rows::{RefusedPush, TeamPolicy};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TeamChange {
    /// Replaces the members of the group `NAMESPACE/NAME`. Without members, deletes the group and its grants.
    SetGroup { name: String, members: BTreeSet<String> },
    /// Replaces the team's policy for a prefix. The default value deletes it.
    SetPolicy { prefix: String, policy: TeamPolicy },
    /// Replaces the description of a repository. An empty text deletes it.
    SetDescription { repository: RepositoryName, text: String },
    /// Lets the teams under a prefix use the CI identities of an issuer, or withdraws that approval.
    ApproveIssuer { url: String, prefix: String, is_approved: bool },
    /// Ends or restores the access of a user and the user's robots or, since format level 21, of one robot. Their
    /// grants and groups stay.
    SetDisabled { name: String, is_disabled: bool },
    /// Replaces a user's password hash, if it still equals `before`. Ends the user's sessions and tokens.
    ChangePassword { name: String, before: String, after: String },
    /// Records the pushes that a node has refused.
    RecordRefusals(Vec<RefusedPush>),
    /// Records a namespace. With `keeps_trash`, it ends a removal that only waits for its trash to expire.
    CreateNamespace { name: RepositoryName, keeps_trash: bool },
    /// Starts to remove everything under a prefix. A `trash_ms` of 0 is permanent, also for an earlier removal.
    RemoveNamespace { name: RepositoryName, trash_ms: u64 },
    /// Removes the next settings of a removed namespace. The leader proposes it.
    AdvanceRemoval(RepositoryName),
}

impl TeamChange {
    pub(crate) fn is_audited(&self) -> bool {
        !matches!(self, Self::RecordRefusals(_) | Self::AdvanceRemoval(_))
    }

    /// The action, target and details, without secrets. Audit records store them, so they must not change.
    pub(crate) fn describe(&self) -> (&'static str, &str, Details) {
        match self {
            Self::SetGroup { name, members } if members.is_empty() => ("group.remove", name, vec![]),
            Self::SetGroup { name, members } => {
                let members = Vec::from_iter(members.iter().map(String::as_str));
                ("group.set", name, vec![("members", members.join(" "))])
            }
            Self::SetPolicy { prefix, policy } if *policy == TeamPolicy::default() => {
                ("team.policy.remove", prefix, vec![])
            }
            Self::SetPolicy { prefix, policy } => ("team.policy.set", prefix, policy_details(policy)),
            Self::SetDescription { repository, text } if text.is_empty() => {
                ("description.remove", repository.as_str(), vec![])
            }
            Self::SetDescription { repository, text } => {
                ("description.set", repository.as_str(), vec![("bytes", text.len().to_string())])
            }
            Self::ApproveIssuer { url, prefix, is_approved } => {
                let action = if *is_approved { "issuer.approve" } else { "issuer.withdraw" };
                (action, prefix_or_all(prefix), vec![("url", url.clone())])
            }
            Self::SetDisabled { name, is_disabled: true } => ("user.disable", name, vec![]),
            Self::SetDisabled { name, is_disabled: false } => ("user.enable", name, vec![]),
            Self::ChangePassword { name, .. } => ("user.password", name, vec![]),
            Self::CreateNamespace { name, keeps_trash } => {
                ("namespace.create", name.as_str(), Vec::from_iter(keeps_trash.then(|| ("trash", "kept".to_owned()))))
            }
            Self::RemoveNamespace { name, trash_ms } => {
                ("namespace.remove", name.as_str(), vec![("trash-ms", trash_ms.to_string())])
            }
            Self::AdvanceRemoval(name) => ("namespace.advance", name.as_str(), vec![]),
            Self::RecordRefusals(pushes) => ("refusals.record", "", vec![("pushes", pushes.len().to_string())]),
        }
    }
}

/// Uses the names of the details of `policy.set`.
fn policy_details(policy: &TeamPolicy) -> Details {
    let mut details = Details::new();
    details.extend((!policy.immutable_tags.is_empty()).then(|| ("immutable-tags", policy.immutable_tags.join(" "))));
    details.extend(policy.trash_ms.map(|period_ms| ("trash-ms", period_ms.to_string())));
    details.extend(policy.scan.then(|| ("scan", "true".to_owned())));
    details.extend(policy.retention.iter().flat_map(retention_details));
    details.extend((!policy.expire.is_empty()).then(|| ("expire", describe_expiry(&policy.expire))));
    details
}
