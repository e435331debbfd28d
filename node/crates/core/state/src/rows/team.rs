//! What teams manage in their namespaces, and the pushes that were refused there (format level 14 and later).

use domain::RepositoryName;

use super::expiry::ExpiryRule;
use super::retention::Retention;

/// The settings that a namespace's admins add to the operators' policy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TeamPolicy {
    /// Globs of the tags that cannot be moved or deleted.
    pub immutable_tags: Vec<String>,
    /// How long deleted content can be restored, in cluster time.
    pub trash_ms: Option<u64>,
    pub retention: Option<Retention>,
    /// Scans the images, whatever the operators have set. Since format level 16.
    pub scan: bool,
    /// Since format level 21.
    pub expire: Vec<ExpiryRule>,
}

/// A stored team policy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TeamPolicyRow {
    pub policy: TeamPolicy,
    /// Cluster time since which pulls have been tracked. Earlier pulls are unknown.
    pub pulls_tracked_since_ms: Option<u64>,
    pub authority: Authority,
}

/// For each setting of a team policy, the shortest prefix that the author of its last change administered. The setting
/// overrides the team policies from that prefix down.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Authority {
    pub trash: Option<String>,
    pub retention: Option<String>,
}

/// The text that introduces a repository.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Description {
    /// Markdown.
    pub text: String,
    /// Unix time of the last change.
    pub at_ms: u64,
    /// The actor of the last change, as in the audit log.
    pub actor: String,
}

impl Description {
    /// Part of format level 14.
    pub const BYTES_MAX: usize = 16 * 1024;
}

/// An OIDC issuer whose CI identities can be team robots.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ApprovedIssuer {
    /// Must equal the `iss` claim.
    pub url: String,
    /// The approval covers this namespace and those under it. `""` covers all.
    pub prefix: String,
}

impl ApprovedIssuer {
    /// Part of format level 14.
    pub const URL_BYTES_MAX: usize = 512;

    /// True if this approval lets the namespace use the issuer at `url`.
    pub fn covers(&self, url: &str, namespace: &str) -> bool {
        let rest = namespace.strip_prefix(&self.prefix);
        let is_under = self.prefix.is_empty() || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
        self.url == url && is_under
    }
}

/// One or more equal pushes that the registry refused. From format level 21, they can also be pulls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RefusedPush {
    pub repository: RepositoryName,
    /// A tag or digest. Empty for a blob upload.
    pub reference: String,
    /// Empty for an anonymous client.
    pub account: String,
    /// The name of a [`PushRefusalCause`], after `pull:` for a pull. `apply` only stores that name, so a new cause
    /// needs no format level.
    pub cause_name: String,
    /// The name of the region that received the push.
    pub region: String,
    /// The HTTP status.
    pub status: u32,
    /// The OCI error code, such as `DENIED`.
    pub code: String,
    /// The message that the client received.
    pub reason: String,
    /// Unix time of the latest attempt.
    pub at_ms: u64,
    /// The number of attempts.
    pub count: u64,
}

impl RefusedPush {
    /// Part of format level 14.
    pub const REASON_BYTES_MAX: usize = 1024;

    const PULL: &str = "pull:";

    pub fn into_pull(self) -> RefusedPush {
        RefusedPush { cause_name: [Self::PULL, &self.cause_name].concat(), ..self }
    }

    pub fn is_pull(&self) -> bool {
        self.cause_name.starts_with(Self::PULL)
    }

    /// `None` for any other cause, and for a push that an earlier release refused.
    pub fn cause(&self) -> Option<PushRefusalCause> {
        let known = [
            PushRefusalCause::Permission,
            PushRefusalCause::Quota,
            PushRefusalCause::Immutable,
            PushRefusalCause::Blocked,
        ];
        known.into_iter().find(|cause| cause.to_string() == self.cause_name.trim_start_matches(Self::PULL))
    }
}

/// The causes that decide who may read a refusal, and which advice they get. It is displayed as its stored name.
#[derive(Clone, Copy, Debug, derive_more::Display, PartialEq, Eq)]
#[display(rename_all = "lowercase")]
pub enum PushRefusalCause {
    Permission,
    Quota,
    Immutable,
    Blocked,
}
