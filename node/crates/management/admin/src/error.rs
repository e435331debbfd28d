//! The error of all admin operations, and the kind and hint that each underlying error gets.

use consensus::{ProposeError, ReadError, TransferError, bootstrap};
use domain::Rejection;
use registry::manifest::PutError;
use registry::{WriteFault, history};
use serde::Serialize;
use state::outcome::{GroupingRefusal, InvalidCommand, Refusal, RemoteRefusal};
use state::view::View;

pub(crate) const STATUS_HINT: &str = "run `cluster-cli status` to see regions and nodes";
pub(crate) const LEADER_HINT: &str = "check the current leader with `cluster-cli status --verbose`, then retry";
const UNCHANGED_HINT: &str = "nothing was changed; retry once a majority of the regions is up";
pub(crate) const VERSION_HINT: &str = "use a cluster-cli of the same version as the node";
pub(crate) const REGIONS_HINT: &str = "run `cluster-cli regions` to list the regions";

/// Why an operation failed. The serialized names are stable codes, and each adapter maps them to its own statuses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ErrorKind {
    InvalidArgument,
    NotFound,
    /// The result would be too large.
    OutOfRange,
    /// The cluster's state does not allow the request, or it would break a guarantee.
    FailedPrecondition,
    /// The resource does not have the version that the request expects.
    PreconditionFailed,
    Unauthenticated,
    PermissionDenied,
    /// A rate or concurrency limit was reached. A retry may help.
    ResourceExhausted,
    /// A retry may help.
    Unavailable,
    /// The change may or may not have been applied.
    OutcomeUnknown,
    /// Any other refusal.
    Aborted,
    Internal,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    #[serde(rename = "code")]
    pub kind: ErrorKind,
    /// What failed and why.
    pub message: String,
    /// What to do next. May be empty.
    pub hint: String,
}

impl Error {
    pub fn new(kind: ErrorKind, message: impl ToString, hint: &str) -> Error {
        Error { kind, message: message.to_string(), hint: hint.to_owned() }
    }

    pub fn invalid(message: impl ToString, hint: &str) -> Error {
        Error::new(ErrorKind::InvalidArgument, message, hint)
    }

    pub(crate) fn precondition(message: impl ToString, hint: &str) -> Error {
        Error::new(ErrorKind::FailedPrecondition, message, hint)
    }

    pub(crate) fn unavailable(message: impl ToString, hint: &str) -> Error {
        Error::new(ErrorKind::Unavailable, message, hint)
    }

    /// Rewords the error for a node with siblings, where a majority of the regions is not a quorum.
    pub fn with_voting_nodes(self) -> Error {
        let reword = |text: &str| text.replace("a majority of the regions", "a majority of the voting nodes");
        Error { kind: self.kind, message: reword(&self.message), hint: reword(&self.hint) }
    }

    pub(crate) fn unknown_region(name: &str) -> Error {
        Error::invalid(format!("there is no region `{name}` in this cluster"), REGIONS_HINT)
    }

    /// Converts a failed proposal, and names the region or member that a stored refusal has only the id of.
    pub(crate) fn with_names(cause: ProposeError, view: &View) -> Error {
        let ProposeError::Refused(refusal) = cause else { return cause.into() };
        let Refusal::Invalid(invalid) = &refusal else { return refusal.into() };
        let in_region = || Some(invalid.describe("region", &view.member(invalid.member()?).ok()??.region_name));
        let message = view.describe_sibling_refusal(&refusal).or_else(in_region).unwrap_or_else(|| refusal.to_string());
        Error { message, ..refusal.into() }
    }
}

impl From<Rejection> for Error {
    fn from(rejection: Rejection) -> Error {
        Error::invalid(rejection.reason, &rejection.remedy)
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Error {
        let (kind, hint) = match &refusal {
            Refusal::Invalid(reason) => (invalid_command_kind(reason), invalid_command_hint(reason)),
            Refusal::LastReplicas { .. } => (
                ErrorKind::FailedPrecondition,
                "wait until other regions hold these blobs (`cluster-cli status`), then retry; --force discards them",
            ),
            Refusal::Uninitialized | Refusal::AlreadyInitialized => {
                (ErrorKind::FailedPrecondition, "run `cluster-cli status` to see the cluster's state")
            }
            Refusal::LevelNotActive { .. } => (
                ErrorKind::FailedPrecondition,
                "see the versions with `cluster-cli status --verbose`, and upgrade the older nodes",
            ),
            Refusal::TooOld | Refusal::NotYetDurable { .. } => (ErrorKind::Unavailable, "retry"),
            Refusal::Precondition { .. } => {
                let message = "the resource has changed since it was read";
                return Error::new(ErrorKind::PreconditionFailed, message, "read it again, then repeat the change");
            }
            Refusal::Remote(reason) => (remote_refusal_kind(reason), ""),
            Refusal::Gated(_) => (ErrorKind::FailedPrecondition, ""),
            Refusal::Denied => (ErrorKind::PermissionDenied, "ask an operator for the permission"),
            _ => (ErrorKind::Aborted, ""),
        };
        Error::new(kind, refusal, hint)
    }
}

fn remote_refusal_kind(reason: &RemoteRefusal) -> ErrorKind {
    match reason {
        RemoteRefusal::NotFound(_) => ErrorKind::NotFound,
        RemoteRefusal::InvalidName
        | RemoteRefusal::InvalidFilter
        | RemoteRefusal::InvalidPrefix
        | RemoteRefusal::ZeroLimit => ErrorKind::InvalidArgument,
        _ => ErrorKind::FailedPrecondition,
    }
}

fn invalid_command_kind(reason: &InvalidCommand) -> ErrorKind {
    match reason {
        InvalidCommand::MoveInProgress { .. } | InvalidCommand::CertificateConflict => ErrorKind::Unavailable,
        InvalidCommand::Team(state::outcome::TeamRefusal::PasswordConflict) => ErrorKind::Aborted,
        InvalidCommand::Gate(
            state::outcome::GateError::UnknownSigner { .. }
            | state::outcome::GateError::UnknownGate
            | state::outcome::GateError::UnknownOverride,
        ) => ErrorKind::NotFound,
        InvalidCommand::Grouping(GroupingRefusal::TokenUses { .. } | GroupingRefusal::SameRegion { .. }) => {
            ErrorKind::InvalidArgument
        }
        InvalidCommand::Grouping(_)
        | InvalidCommand::EmptyPlacement { .. }
        | InvalidCommand::NotEnoughRegions { .. }
        | InvalidCommand::UnknownToken
        | InvalidCommand::TokenExpired
        | InvalidCommand::TokenScopeMismatch
        | InvalidCommand::UnknownOperator => ErrorKind::FailedPrecondition,
        _ => ErrorKind::InvalidArgument,
    }
}

fn invalid_command_hint(reason: &InvalidCommand) -> &'static str {
    match reason {
        InvalidCommand::UnknownRegion(_) => REGIONS_HINT,
        InvalidCommand::UnknownNode(_) | InvalidCommand::StateTransition { .. } | InvalidCommand::NotLeaving(_) => {
            STATUS_HINT
        }
        InvalidCommand::Leaving(_) | InvalidCommand::DecommissionInProgress(_) => {
            "follow the decommission with `cluster-cli status`"
        }
        InvalidCommand::LastReadyMember(_) => "start or join another region, and wait until it is ready",
        InvalidCommand::WitnessConflict(_) => "choose regions that store blobs; `cluster-cli regions` marks witnesses",
        InvalidCommand::MoveInProgress { .. } => {
            "retry once `cluster-cli policy show` reports that the placement change has finished"
        }
        InvalidCommand::EmptyPlacement { .. } => {
            "assign other regions with `cluster-cli policy set PREFIX --placement …` first, or use --force"
        }
        InvalidCommand::NotEnoughRegions { .. } => {
            "lower the durability with `cluster-cli policy set PREFIX --durability …` (see `policy show`), or use \
             --force"
        }
        InvalidCommand::TooMany { .. } => "request less, or remove entries that are no longer needed",
        InvalidCommand::Prefix => "a prefix consists of complete lowercase path components, such as team/api",
        InvalidCommand::Glob { .. } => "a glob looks like v* or 1.?",
        InvalidCommand::GraceNotGlobal => "run `cluster-cli policy set '' --gc-grace DURATION`",
        InvalidCommand::GraceTooShort { .. } => "choose a grace period that is longer than your slowest push",
        InvalidCommand::ZeroRetention => "see the retention options in `cluster-cli policy set --help`",
        InvalidCommand::UnknownToken | InvalidCommand::TokenExpired | InvalidCommand::TokenScopeMismatch => {
            "get a new token with `cluster-cli token create --join` or `cluster-cli operator invite NAME`"
        }
        InvalidCommand::Lifetime { .. } => "choose a lifetime within that range",
        InvalidCommand::OperatorName => "use letters, digits and . _ - @",
        InvalidCommand::UnknownOperator => "run `cluster-cli operator list` to list the operators",
        InvalidCommand::UnknownIssuer => "run `cluster-cli sso list` to list the issuers",
        InvalidCommand::UnknownPrincipal | InvalidCommand::AccountConflict => {
            "run `cluster-cli access show` to list users and robots"
        }
        InvalidCommand::Grantee => "use a user or robot name, `@GROUP`, or `*` for all clients",
        InvalidCommand::DnsName => "use a name such as registry.example.com",
        InvalidCommand::CertificateConflict => "retry",
        InvalidCommand::UnknownWebhook => "run `cluster-cli webhook list` to list the webhooks",
        InvalidCommand::WebhookName => "use a name such as deploy-prod",
        InvalidCommand::WebhookConflict => "`cluster-cli webhook add --replace` replaces it",
        // The rest state their remedy, or are refusals of commands that only nodes propose.
        _ => "",
    }
}

impl From<bootstrap::Error> for Error {
    fn from(error: bootstrap::Error) -> Error {
        let message = error.to_string();
        match error {
            bootstrap::Error::Identity { .. } => {
                Error::new(ErrorKind::Internal, message, "see docs/operating/troubleshooting.md")
            }
            bootstrap::Error::AlreadyMember { .. } => Error::precondition(
                message,
                "run `cluster-cli status` to see its cluster, or select another node with --node",
            ),
            bootstrap::Error::Unavailable { .. } => {
                let hint =
                    "check the peer address of the existing member, and retry once a majority of the regions is up";
                Error::unavailable(message, hint)
            }
            bootstrap::Error::TokenRejected { .. } => {
                Error::unavailable(message, "run `cluster-cli token create --join` against a member")
            }
            bootstrap::Error::Refused { .. } => Error::new(ErrorKind::Aborted, message, STATUS_HINT),
            bootstrap::Error::Storage { .. } | bootstrap::Error::SuspectedCorruption { .. } => {
                Error::new(ErrorKind::Internal, message, "check the disk and the node's log, then retry")
            }
        }
    }
}

impl From<ProposeError> for Error {
    fn from(error: ProposeError) -> Error {
        let message = error.to_string();
        match error {
            ProposeError::Refused(refusal) => Error::from(refusal),
            ProposeError::Busy => Error::new(ErrorKind::ResourceExhausted, message, "retry in a few seconds"),
            ProposeError::Unavailable { .. } => Error::unavailable(message, UNCHANGED_HINT),
            ProposeError::Unknown => Error::new(
                ErrorKind::OutcomeUnknown,
                message,
                "check `cluster-cli status`, then retry; repeating the command is safe",
            ),
        }
    }
}

impl From<TransferError> for Error {
    fn from(error: TransferError) -> Error {
        let message = error.to_string();
        match error {
            TransferError::NotVoter(_) => {
                Error::precondition(message, "choose a node in a ready region: `cluster-cli status --verbose`")
            }
            TransferError::Ineligible(_) => {
                Error::precondition(message, "choose a region that is not leaving: `cluster-cli regions`")
            }
            TransferError::Unreachable(_) => Error::unavailable(message, "start that node, or choose another one"),
            TransferError::NoQuorum => Error::unavailable(message, "retry once a majority of the regions is up"),
            TransferError::NoCandidate => Error::unavailable(message, "start or join another region first"),
            TransferError::NotLeader(_) | TransferError::TimedOut(_) => Error::unavailable(message, LEADER_HINT),
        }
    }
}

impl From<history::Error> for Error {
    fn from(error: history::Error) -> Error {
        let message = error.to_string();
        let history_hint = "check the tag's history with `cluster-cli tags history`";
        match error {
            history::Error::Unknown { .. } => Error::invalid(message, "check the repository and tag names"),
            history::Error::NoTarget(_) => Error::invalid(message, history_hint),
            history::Error::ManifestDeleted { .. } => Error::precondition(
                message,
                "restore the image with `cluster-cli trash restore`, push it again, or choose another revision",
            ),
            history::Error::Put(PutError::Precondition { .. }) => {
                Error::unavailable("the tag was changed concurrently", history_hint)
            }
            history::Error::Put(PutError::Write(WriteFault::ReadOnly { .. })) => {
                Error::precondition(message, "change the tag in the source registry")
            }
            history::Error::Put(PutError::Immutable { .. } | PutError::Schema1 { .. }) => {
                Error::precondition(message, "see the policy with `cluster-cli policy show`")
            }
            history::Error::Put(PutError::Gated(denial)) => Refusal::Gated(denial).into(),
            history::Error::Put(PutError::TooManyTags { .. }) => {
                Error::precondition(message, "delete some tags of that manifest, then retry")
            }
            history::Error::Put(PutError::Missing { .. }) => {
                Error::precondition(message, "push the missing content again, or choose another revision")
            }
            history::Error::Put(PutError::Size { .. }) => {
                Error::precondition(message, "clients could not pull that manifest; choose another revision")
            }
            history::Error::Put(PutError::Write(WriteFault::OutcomeUnknown | WriteFault::NotYetDurable { .. })) => {
                Error::new(ErrorKind::OutcomeUnknown, message, "check `cluster-cli tags history` before retrying")
            }
            history::Error::Put(
                PutError::NotDurable(_) | PutError::Replicating(_) | PutError::Write(_) | PutError::Read(_),
            ) => Error::unavailable(message, UNCHANGED_HINT),
            history::Error::Put(PutError::Invalid(_) | PutError::Digest { .. }) => {
                Error::new(ErrorKind::Internal, message, "check the stored manifests with `cluster-cli verify`")
            }
            history::Error::Read(_) => Error::unavailable(message, UNCHANGED_HINT),
        }
    }
}

impl From<ReadError> for Error {
    fn from(error: ReadError) -> Error {
        let message = error.to_string();
        match error {
            ReadError::Unavailable { .. } => Error::unavailable(message, "retry once a majority of the regions is up"),
            ReadError::State(_) => Error::new(ErrorKind::Internal, message, "check the node's log and disk"),
        }
    }
}

impl From<state::view::Error> for Error {
    fn from(error: state::view::Error) -> Error {
        Error::new(ErrorKind::Internal, error, "check the node's log and disk")
    }
}

impl From<tokio::task::JoinError> for Error {
    fn from(error: tokio::task::JoinError) -> Error {
        Error::new(ErrorKind::Internal, format!("the scan was interrupted: {error}"), "check the node's log")
    }
}

#[cfg(test)]
mod tests {
    use domain::MemberId;

    use super::*;
    use crate::replica_scan::tests::fixture_with_blobs;

    #[test]
    fn refusal_names_the_region_or_member_if_known() {
        let mut fixture = fixture_with_blobs(0);
        fixture.join("tokyo", "tokyo");
        fixture.join("paris", "paris-2");
        let view = fixture.view().unwrap();
        let cause = |id| ProposeError::Refused(InvalidCommand::Leaving(MemberId(id)).into());
        let messages = [2, 3, 4].map(|id| Error::with_names(cause(id), &view).message);
        assert_eq!(messages, ["region tokyo is leaving", "member paris-2 is leaving", "region 4 is leaving"]);
    }

    #[test]
    fn quorum_of_siblings_is_counted_in_nodes() {
        let error = Error::from(TransferError::NoQuorum).with_voting_nodes();
        assert_eq!(error.hint, "retry once a majority of the voting nodes is up");
        assert!(!error.message.contains("regions"), "{error}");
    }

    #[test]
    fn hint_fits_refusal() {
        for (reason, subject) in [
            (InvalidCommand::Prefix, "prefix"),
            (InvalidCommand::Glob { position: 1 }, "glob"),
            (InvalidCommand::DnsName, "example.com"),
            (InvalidCommand::Lifetime { at_most_ms: 5 }, "lifetime"),
        ] {
            let error = Error::from(Refusal::Invalid(reason));
            assert!(error.hint.contains(subject) && error.kind == ErrorKind::InvalidArgument, "{error:?}");
        }
    }

    #[test]
    fn serializes_with_stable_code() {
        let json = serde_json::to_string(&Error::invalid("bad", "fix it")).unwrap();
        assert_eq!(json, r#"{"code":"invalid_argument","message":"bad","hint":"fix it"}"#);
    }
}
