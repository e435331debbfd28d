//! Error types shared by several registry operations.

use consensus::ProposeError;
use domain::{MemberName, Revision};
use state::outcome::{InvalidCommand, QuotaCause, QuotaResource, Refusal, RemoteRefusal, TeamRefusal};
use state::view::{self, Freshness, View};

/// The revision that a response reflects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AsOf {
    pub revision: Revision,
    /// No quorum confirmed that this is the latest revision, so the response carries a stale warning.
    pub stale: bool,
}

impl AsOf {
    pub fn from_view(view: &View) -> Self {
        AsOf { revision: view.revision(), stale: view.freshness() == Freshness::Stale }
    }

    /// For a write that was applied at `revision`.
    pub fn at(revision: Revision) -> Self {
        AsOf { revision, stale: false }
    }
}

/// The reason that a member temporarily cannot serve a request. The request changed nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unavailable {
    /// The responding member.
    pub member: MemberName,
    /// The member is alone in its region and has its name, so the message speaks of regions.
    pub is_plain: bool,
    /// The member cannot reach a quorum.
    pub is_partitioned: bool,
    /// The cause, shown to the client.
    pub detail: String,
}

/// A failed metadata read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadFault {
    /// The required consistency is temporarily unavailable. HTTP 503.
    #[error("{}", .0.read_message())]
    Unavailable(Unavailable),
    /// A disk error or corruption. Other members can serve the request until this node repairs itself or restarts. HTTP
    /// 503.
    #[error("the region's state cannot be read; retry, or use another region ({detail})")]
    Internal { detail: String },
}

/// A metadata write that failed or has an unknown outcome.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriteFault {
    /// The write was not applied. HTTP 429.
    #[error("too many writes are in flight, retry in a moment")]
    Busy,
    /// The write was definitely not applied. HTTP 503.
    #[error("{}", .0.write_message())]
    Unavailable(Unavailable),
    /// The write may have been applied, or may be applied later. HTTP 504.
    #[error("the outcome of the write is not known yet; sending it again is safe")]
    OutcomeUnknown,
    /// The write was applied but does not meet the durability policy yet. HTTP 504, retryable.
    #[error(
        "the write is applied, and durable in {have} of the {need} regions that the repository requires; it is safe \
         to retry, and the retry waits for the remaining regions"
    )]
    NotYetDurable {
        revision: Revision,
        /// Regions in which the write is durable.
        have: u32,
        /// Regions that the policy requires.
        need: u32,
    },
    /// The write would exceed a quota and was not applied. HTTP 403.
    #[error(transparent)]
    Quota(Box<QuotaExceeded>),
    /// The client lacks permission, possibly because it was just revoked. The write was not applied. HTTP 403.
    #[error("permission denied for this operation")]
    Denied,
    /// The repository belongs to a pull-through cache, or to an import before its cut-over, or strict residency keeps
    /// its blobs out of this region. HTTP 403.
    #[error("{detail}")]
    ReadOnly { detail: String, without_cli: Option<String> },
    /// Refused for a reason that no client can cause. HTTP 500.
    #[error("the write was refused: {detail}")]
    Internal { detail: String },
}

/// The message leaves out the usage and the limit, which may cover repositories that its reader cannot see.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.describe(public_advice(self.resource, self.cause)))]
pub struct QuotaExceeded {
    /// The repository prefix that the quota applies to.
    pub prefix: String,
    pub resource: QuotaResource,
    pub used: u64,
    /// The amount that the write would add.
    pub requested: u64,
    pub allowed: u64,
    pub cause: QuotaCause,
}

impl QuotaExceeded {
    fn describe(&self, advice: &str) -> String {
        let scope = describe_scope(&self.prefix);
        let requested = format_amount(self.resource, self.requested);
        format!("the quota of {scope} on {} would be exceeded (this needs {requested} more); {advice}", self.resource)
    }

    /// The message with the advice for its cause, and without figures.
    pub fn describe_with_cause(&self) -> String {
        self.describe(self.resource.advice_for(self.cause))
    }

    /// The message for a reader who may see everything under the prefix.
    pub fn describe_with_usage(&self) -> String {
        let scope = describe_scope(&self.prefix);
        let limit = format_limit(self.resource, self.allowed);
        let [used, requested] = [self.used, self.requested].map(|count| format_amount(self.resource, count));
        let advice = self.resource.advice_for(self.cause);
        format!("the quota of {scope} is {limit}: {used} are in use, and this needs {requested} more; {advice}")
    }
}

/// Most causes reveal the limit. A full disk is named to everyone, because deleting images would not help.
fn public_advice(resource: QuotaResource, cause: QuotaCause) -> &'static str {
    if cause == QuotaCause::Disk { resource.advice_for(cause) } else { resource.advice() }
}

fn describe_scope(prefix: &str) -> String {
    if prefix.is_empty() { "the whole registry".to_owned() } else { format!("`{prefix}`") }
}

fn format_limit(what: QuotaResource, allowed: u64) -> String {
    if what == QuotaResource::Bytes { format_amount(what, allowed) } else { format!("{allowed} {what}") }
}

/// Formats a byte count with a decimal unit and one fractional digit, and other counts as plain numbers.
fn format_amount(what: QuotaResource, count: u64) -> String {
    let units = [("TB", 1_000_000_000_000), ("GB", 1_000_000_000), ("MB", 1_000_000), ("kB", 1_000)];
    match units.into_iter().find(|(_, unit)| what == QuotaResource::Bytes && count >= *unit) {
        Some((name, unit)) => format!("{}.{} {name}", count / unit, count % unit / (unit / 10)),
        None => count.to_string(),
    }
}

impl Unavailable {
    fn write_message(&self) -> String {
        let (subject, detail) = (self.subject(), &self.detail);
        let pulls = if self.is_partitioned { "pulls work; " } else { "" };
        let unit = self.unit();
        format!("{subject} cannot accept a push or delete now; {pulls}retry, or use another {unit} ({detail})")
    }

    fn read_message(&self) -> String {
        let (subject, detail) = (self.subject(), &self.detail);
        let unit = self.unit();
        format!("{subject} cannot confirm that its data is current; retry, or use another {unit} ({detail})")
    }

    fn subject(&self) -> String {
        if self.is_partitioned {
            format!("{} is cut off from the other {}s and", self.member, self.unit())
        } else {
            self.member.to_string()
        }
    }

    fn unit(&self) -> &'static str {
        if self.is_plain { "region" } else { "node" }
    }
}

impl WriteFault {
    /// Converts a refusal for which the operation has no specific error.
    pub(crate) fn from_refusal(refusal: &Refusal, context: &Unavailable) -> Self {
        let detail = refusal.to_string();
        match refusal {
            Refusal::Uninitialized
            | Refusal::AlreadyInitialized
            | Refusal::LevelNotActive { .. }
            | Refusal::TooOld
            | Refusal::Fenced
            | Refusal::NotYetDurable { .. } => WriteFault::Unavailable(Unavailable { detail, ..context.clone() }),
            Refusal::Invalid(InvalidCommand::Team(TeamRefusal::Removed { .. }))
            | Refusal::Remote(
                RemoteRefusal::CacheReadOnly { .. }
                | RemoteRefusal::ImportReadOnly { .. }
                | RemoteRefusal::Purging { .. },
            ) => WriteFault::ReadOnly { detail, without_cli: refusal.without_cli() },
            Refusal::Denied => WriteFault::Denied,
            &Refusal::QuotaExceeded { ref prefix, resource, used, requested, allowed } => {
                let prefix = prefix.clone();
                let cause = if requested > allowed { QuotaCause::TooLarge } else { QuotaCause::Images };
                WriteFault::Quota(Box::new(QuotaExceeded { prefix, resource, used, requested, allowed, cause }))
            }
            Refusal::UnknownRepository
            | Refusal::UnknownManifest
            | Refusal::UnknownDigests { .. }
            | Refusal::SizeMismatch { .. }
            | Refusal::Precondition { .. }
            | Refusal::Immutable { .. }
            | Refusal::Gated(_)
            | Refusal::Blocked(_)
            | Refusal::Deployed { .. }
            | Refusal::Referenced
            | Refusal::LastReplicas { .. }
            | Refusal::Remote(_)
            | Refusal::Invalid(_) => WriteFault::Internal { detail },
        }
    }
}

impl From<view::Error> for ReadFault {
    fn from(error: view::Error) -> Self {
        ReadFault::Internal { detail: error.detail }
    }
}

/// Returns the state machine's refusal for the caller to interpret, and any other failure as an error.
pub(crate) fn extract_refusal(error: ProposeError, context: &Unavailable) -> Result<Refusal, WriteFault> {
    match error {
        ProposeError::Refused(refusal) => Ok(refusal),
        ProposeError::Busy => Err(WriteFault::Busy),
        ProposeError::Unavailable { detail } => Err(WriteFault::Unavailable(Unavailable { detail, ..context.clone() })),
        ProposeError::Unknown => Err(WriteFault::OutcomeUnknown),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quota_error_shows_usage_and_limit_only_on_request() {
        let exceeded = QuotaExceeded {
            prefix: "team".to_owned(),
            resource: QuotaResource::Bytes,
            used: 99_950_000_000,
            requested: 52_428_800,
            allowed: 100_000_000_000,
            cause: QuotaCause::Images,
        };
        let expected = "the quota of `team` is 100.0 GB: 99.9 GB are in use, and this needs 52.4 MB more";
        assert_eq!(exceeded.describe_with_usage(), format!("{expected}; {}", QuotaResource::Bytes.advice()));
        assert!(exceeded.to_string().contains("52.4 MB") && !exceeded.to_string().contains("GB"), "{exceeded}");
        let tags = QuotaExceeded {
            prefix: String::new(),
            resource: QuotaResource::Tags,
            used: 9,
            requested: 2,
            allowed: 10,
            ..exceeded
        };
        let expected = "the quota of the whole registry is 10 tags: 9 are in use, and this needs 2 more";
        assert_eq!(tags.describe_with_usage(), format!("{expected}; {}", QuotaResource::Tags.advice()));
    }
}
