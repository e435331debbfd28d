//! The error of all admin operations, and the kind and hint that each underlying error gets.

mod remedy;

pub use self::remedy::{Remedy, Step};
use consensus::{ProposeError, ReadError, TransferError, bootstrap};
use domain::text::shorten;
use domain::{Reference, Rejection, RepositoryName};
use registry::manifest::PutError;
use registry::{ReadFault, WriteFault, history};
use state::outcome::{GateError, GroupingRefusal, InvalidCommand, Refusal, RemoteRefusal};
use state::view::View;

pub(crate) const LOGIN_HINT: &str = "log in, or send the name and secret of a user or robot with Basic authentication";
pub(crate) const TAGS_HINT: &str = "check the repository's list of tags";
const HISTORY_HINT: &str = "check the tag's history with `cluster-cli tags history`";
const RETRY_HINT: &str = "retry, or use another region";
const LOG_HINT: &str = "ask an operator to check the node's log";
pub(crate) const STATUS_HINT: Remedy = Remedy::fixed_command("run `cluster-cli status` to see regions and nodes");
pub(crate) const LEADER_HINT: Remedy =
    Remedy::fixed_command("check the current leader with `cluster-cli status --verbose`, then retry");
const UNCHANGED_HINT: &str =
    "nothing was changed; retry once a majority of the voting nodes is up, and any upgrade is complete";
pub(crate) const VERSION_HINT: Remedy = Remedy::fixed_command("use a cluster-cli of the same version as the node");
pub(crate) const REGIONS_HINT: Remedy = Remedy::fixed_command("run `cluster-cli regions` to list the regions");

/// Why an operation failed. Each adapter maps these to its own stable codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
    /// A change names something that does not exist. For gRPC, that is an invalid argument.
    UnknownTarget,
    /// A well-formed change breaks a rule. For gRPC, that is an invalid argument.
    Rejected,
    /// Another change must finish first, in whichever region this one is made.
    Blocked,
    // These concern an HTTP request itself.
    CrossSiteRequest,
    MethodNotAllowed,
    TooLarge,
    UnsupportedMediaType,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub kind: ErrorKind,
    /// What failed and why.
    pub message: String,
    /// The message for a reader without a role, if the usual one names `cluster-cli`.
    pub message_without_cli: Option<Box<str>>,
    pub remedy: Remedy,
    /// Set if the state machine refused a command.
    pub cause: Option<Box<Refusal>>,
    /// The message quotes only input that has been validated, so it needs no shortening.
    pub is_bounded: bool,
}

impl Error {
    pub fn new(kind: ErrorKind, message: impl ToString, remedy: impl Into<Remedy>) -> Error {
        let message = message.to_string();
        Error { kind, message, message_without_cli: None, remedy: remedy.into(), cause: None, is_bounded: false }
    }

    pub(crate) fn or_without_cli(self, message: Option<String>) -> Self {
        Self { message_without_cli: message.map(|message| shorten(&message).into()), ..self }
    }

    /// The remedy in words. May be empty.
    pub fn hint(&self) -> &str {
        let (Remedy::Advice(text) | Remedy::Command { text, .. }) = &self.remedy;
        text
    }

    pub(crate) fn invalid_command(&self) -> Option<&InvalidCommand> {
        match self.cause.as_deref()? {
            Refusal::Invalid(reason) => Some(reason),
            _ => None,
        }
    }

    /// Cuts both texts to a bounded length, because they may quote the request.
    pub fn shortened(self) -> Error {
        let remedy = shorten(self.hint()).into();
        Error { remedy, message: if self.is_bounded { self.message } else { shorten(&self.message) }, ..self }
    }

    /// The error as this viewer should read it.
    pub fn for_viewer(self, viewer: &auth::Viewer) -> Error {
        if viewer.may_be_operator() { self } else { self.without_cli() }
    }

    fn without_cli(mut self) -> Error {
        let remedy = match (self.remedy, self.kind) {
            (advice @ Remedy::Advice(_), _) => advice,
            (Remedy::Command { instead: Some(step), .. }, _) => step.to_string().into(),
            (_, ErrorKind::Unavailable) => "retry later, and tell an operator if this lasts".into(),
            (_, ErrorKind::OutcomeUnknown) => "check the result before you repeat the change".into(),
            _ => "ask an operator".into(),
        };
        Error { remedy, message: self.message_without_cli.take().map_or(self.message, String::from), ..self }
    }

    pub fn not_found(message: impl ToString, remedy: impl Into<Remedy>) -> Error {
        Error::new(ErrorKind::NotFound, message, remedy)
    }

    pub fn internal(message: impl ToString) -> Error {
        Error::new(ErrorKind::Internal, message, LOG_HINT)
    }

    /// The answer for both a missing and a hidden repository.
    pub fn unknown_repository(name: impl std::fmt::Display) -> Error {
        Error::not_found(format!("there is no repository `{name}`"), "check the name, and that you may pull from it")
    }

    pub(crate) fn unknown_image(name: &RepositoryName, reference: &Reference, remedy: impl Into<Remedy>) -> Error {
        Error::not_found(format!("there is no image `{reference}` in repository `{name}`"), remedy)
    }

    /// For a read of content that a block covers.
    pub(crate) fn blocked(denial: &state::outcome::BlockDenial) -> Error {
        Error::new(ErrorKind::PermissionDenied, denial, "")
    }

    pub(crate) fn no_change() -> Error {
        Error::invalid("the request contains no change", VERSION_HINT)
    }

    pub fn invalid(message: impl ToString, remedy: impl Into<Remedy>) -> Error {
        Error::new(ErrorKind::InvalidArgument, message, remedy)
    }

    pub fn precondition(message: impl ToString, remedy: impl Into<Remedy>) -> Error {
        Error::new(ErrorKind::FailedPrecondition, message, remedy)
    }

    pub(crate) fn unavailable(message: impl ToString, remedy: impl Into<Remedy>) -> Error {
        Error::new(ErrorKind::Unavailable, message, remedy)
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
            Refusal::LastReplicas { .. } => {
                let hint = "wait until other regions hold these blobs (`cluster-cli status`), then retry; --force \
                    discards them";
                (ErrorKind::FailedPrecondition, Remedy::command(hint))
            }
            Refusal::Uninitialized | Refusal::AlreadyInitialized => {
                (ErrorKind::FailedPrecondition, Remedy::command("run `cluster-cli status` to see the cluster's state"))
            }
            Refusal::LevelNotActive { .. } => (
                ErrorKind::FailedPrecondition,
                Remedy::command("see the versions with `cluster-cli status --verbose`, and upgrade the older nodes"),
            ),
            Refusal::TooOld | Refusal::NotYetDurable { .. } => (ErrorKind::Unavailable, "retry".into()),
            Refusal::Precondition { .. } => {
                let message = "the resource has changed since it was read";
                return Error::new(ErrorKind::PreconditionFailed, message, "read it again, then repeat the change");
            }
            Refusal::Remote(reason) => (remote_refusal_kind(reason), "".into()),
            Refusal::Gated(_) | Refusal::Blocked(_) | Refusal::Deployed { .. } => {
                (ErrorKind::FailedPrecondition, "".into())
            }
            Refusal::Denied => (ErrorKind::PermissionDenied, "ask an operator for the permission".into()),
            _ => (ErrorKind::Aborted, "".into()),
        };
        let error = Error::new(kind, &refusal, hint).or_without_cli(refusal.without_cli());
        Error { cause: Some(Box::new(refusal)), ..error }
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
        InvalidCommand::MoveInProgress { .. } => ErrorKind::Blocked,
        InvalidCommand::CertificateConflict => ErrorKind::Unavailable,
        InvalidCommand::UnknownWebhook => ErrorKind::UnknownTarget,
        InvalidCommand::Scan(state::outcome::ScanRefusal::UnknownException) => ErrorKind::NotFound,
        InvalidCommand::Team(state::outcome::TeamRefusal::PasswordConflict) => ErrorKind::Aborted,
        InvalidCommand::Gate(GateError::UnknownSigner { .. } | GateError::UnknownGate | GateError::UnknownOverride) => {
            ErrorKind::NotFound
        }
        InvalidCommand::Grouping(GroupingRefusal::TokenUses { .. } | GroupingRefusal::SameRegion { .. }) => {
            ErrorKind::InvalidArgument
        }
        InvalidCommand::Grouping(_)
        | InvalidCommand::Team(state::outcome::TeamRefusal::Removed { .. })
        | InvalidCommand::EmptyPlacement { .. }
        | InvalidCommand::NotEnoughRegions { .. }
        | InvalidCommand::UnknownToken
        | InvalidCommand::TokenExpired
        | InvalidCommand::TokenScopeMismatch
        | InvalidCommand::UnknownOperator => ErrorKind::FailedPrecondition,
        _ => ErrorKind::InvalidArgument,
    }
}

fn invalid_command_hint(reason: &InvalidCommand) -> Remedy {
    match reason {
        InvalidCommand::UnknownRegion(_) => REGIONS_HINT,
        InvalidCommand::UnknownNode(_) | InvalidCommand::StateTransition { .. } | InvalidCommand::NotLeaving(_) => {
            STATUS_HINT
        }
        InvalidCommand::Leaving(_) | InvalidCommand::DecommissionInProgress(_) => {
            Remedy::command("follow the decommission with `cluster-cli status`")
        }
        InvalidCommand::LastReadyMember(_) => "start or join another region, and wait until it is ready".into(),
        InvalidCommand::WitnessConflict(_) => {
            Remedy::command("choose regions that store blobs; `cluster-cli regions` marks witnesses")
        }
        InvalidCommand::MoveInProgress { .. } => {
            Remedy::command("retry once `cluster-cli policy show` reports that the placement change has finished")
        }
        InvalidCommand::EmptyPlacement { .. } => Remedy::command(
            "assign other regions with `cluster-cli policy set PREFIX --placement …` first, or use --force",
        ),
        InvalidCommand::NotEnoughRegions { .. } => Remedy::command(
            "lower the durability with `cluster-cli policy set PREFIX --durability …` (see `policy show`), or use \
             --force",
        ),
        InvalidCommand::TooMany { .. } => "request less, or remove entries that are no longer needed".into(),
        InvalidCommand::Prefix => "a prefix consists of complete lowercase path components, such as team/api".into(),
        InvalidCommand::Glob { .. } => "a glob looks like v* or 1.?".into(),
        InvalidCommand::GraceNotGlobal => Remedy::command("run `cluster-cli policy set / --gc-grace DURATION`"),
        InvalidCommand::GraceTooShort { .. } => "choose a grace period that is longer than your slowest push".into(),
        InvalidCommand::ZeroRetention => {
            Remedy::command("see the retention options in `cluster-cli policy set --help`")
        }
        InvalidCommand::UnknownToken | InvalidCommand::TokenExpired | InvalidCommand::TokenScopeMismatch => {
            Remedy::command(
                "get a new token with `cluster-cli token create --join` or `cluster-cli operator invite NAME`",
            )
        }
        InvalidCommand::Lifetime { .. } => "choose a lifetime within that range".into(),
        InvalidCommand::OperatorName => "use letters, digits and . _ - @".into(),
        InvalidCommand::UnknownOperator => Remedy::command("run `cluster-cli operator list` to list the operators"),
        InvalidCommand::UnknownIssuer => Remedy::command("run `cluster-cli sso list` to list the identity providers"),
        InvalidCommand::UnknownPrincipal | InvalidCommand::AccountConflict => {
            Step::Accounts.by("run `cluster-cli access show` to list users and robots")
        }
        InvalidCommand::Grantee => "use a user or robot name, `@GROUP`, or `*` for all clients".into(),
        InvalidCommand::DnsName => "use a name such as registry.example.com".into(),
        InvalidCommand::CertificateConflict => "retry".into(),
        InvalidCommand::UnknownWebhook => Step::Webhooks.by("run `cluster-cli webhook list` to list the webhooks"),
        InvalidCommand::WebhookName => "use a name such as deploy-prod".into(),
        InvalidCommand::WebhookConflict => Step::Receiver.by("`cluster-cli webhook create --replace` replaces it"),
        InvalidCommand::Team(state::outcome::TeamRefusal::Removed { namespace }) => Remedy::command(format!(
            "to free the name for another team, run `cluster-cli namespace remove {namespace} --purge`; to get the \
             images back, first run `cluster-cli namespace create {namespace} --keep-trash`"
        )),
        // The rest state their remedy, or are refusals of commands that only nodes propose.
        _ => "".into(),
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
                Remedy::command("run `cluster-cli status` to see its cluster, or select another node with --node"),
            ),
            bootstrap::Error::Unavailable { .. } => {
                let hint = "check the peer address of the existing member, and retry once a majority of the voting nodes is up";
                Error::unavailable(message, hint)
            }
            bootstrap::Error::TokenRejected { .. } => {
                Error::unavailable(message, Remedy::command("run `cluster-cli token create --join` against a member"))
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
            ProposeError::Unknown => {
                let hint = Remedy::command("check `cluster-cli status`, then retry; repeating the command is safe");
                Error::new(ErrorKind::OutcomeUnknown, message, hint)
            }
        }
    }
}

impl From<TransferError> for Error {
    fn from(error: TransferError) -> Error {
        let message = error.to_string();
        match error {
            TransferError::NotVoter(_) => Error::precondition(
                message,
                Remedy::command("choose a node in a ready region: `cluster-cli status --verbose`"),
            ),
            TransferError::Ineligible(_) => Error::precondition(
                message,
                Remedy::command("choose a region that is not leaving: `cluster-cli regions`"),
            ),
            TransferError::BrokenLink(_) => Error::precondition(message, "find the link with `cluster-cli doctor`"),
            TransferError::Unreachable(_) => Error::unavailable(message, "start that node, or choose another one"),
            TransferError::NoQuorum => Error::unavailable(message, "retry once a majority of the voting nodes is up"),
            TransferError::NoCandidate => Error::unavailable(message, "start or join another region first"),
            TransferError::NotLeader(_) | TransferError::TimedOut(_) => Error::unavailable(message, LEADER_HINT),
        }
    }
}

impl From<history::Error> for Error {
    fn from(error: history::Error) -> Error {
        let message = error.to_string();
        match error {
            history::Error::Unknown { .. } => Error::invalid(message, "check the repository and tag names"),
            history::Error::NoTarget(_) => Error::invalid(message, Step::History.by(HISTORY_HINT)),
            history::Error::ManifestDeleted { .. } => {
                let hint =
                    "restore the image with `cluster-cli trash restore`, push it again, or choose another revision";
                Error::precondition(message, Step::Restore.by(hint))
            }
            history::Error::Put(cause) => explain_rollback(message, cause),
            history::Error::Read(_) => Error::unavailable(message, UNCHANGED_HINT),
        }
    }
}

/// Explains why a rollback could not move its tag.
fn explain_rollback(message: String, cause: PutError) -> Error {
    match cause {
        PutError::Precondition { .. } => {
            Error::unavailable("the tag was changed concurrently", Step::History.by(HISTORY_HINT))
        }
        PutError::Write(WriteFault::ReadOnly { without_cli, .. }) => {
            Error::precondition(message, "change the tag in the source registry").or_without_cli(without_cli)
        }
        PutError::Immutable { .. } | PutError::Schema1 { .. } => {
            let hint = Step::Policy.by("see the policy with `cluster-cli policy show`");
            Error::precondition(message, hint).or_without_cli(cause.without_cli())
        }
        PutError::Gated(denial) => Refusal::Gated(denial).into(),
        PutError::Blocked(denial) => Refusal::Blocked(denial).into(),
        PutError::Write(fault @ WriteFault::Quota(_)) => fault.into(),
        PutError::Deployed(_) => Error::precondition(message, "choose an image that has layers"),
        PutError::TooManyTags { .. } => Error::precondition(message, "delete some tags of that manifest, then retry"),
        PutError::Missing { .. } => {
            Error::precondition(message, "push the missing content again, or choose another revision")
        }
        PutError::Size { .. } => {
            Error::precondition(message, "clients could not pull that manifest; choose another revision")
        }
        PutError::Write(WriteFault::OutcomeUnknown | WriteFault::NotYetDurable { .. }) => {
            let hint = Step::History.by("check `cluster-cli tags history` before retrying");
            Error::new(ErrorKind::OutcomeUnknown, message, hint)
        }
        PutError::NotDurable(_) | PutError::Replicating(_) | PutError::Write(_) | PutError::Read(_) => {
            Error::unavailable(message, UNCHANGED_HINT)
        }
        PutError::Invalid(_) | PutError::Digest { .. } => {
            let hint = Remedy::command("check the stored manifests with `cluster-cli verify`");
            Error::new(ErrorKind::Internal, message, hint)
        }
    }
}

impl From<ReadError> for Error {
    fn from(error: ReadError) -> Error {
        let message = error.to_string();
        match error {
            ReadError::Unavailable { .. } => {
                Error::unavailable(message, "retry once a majority of the voting nodes is up")
            }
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

impl From<auth::Error> for Error {
    fn from(error: auth::Error) -> Error {
        use auth::Error as Auth;
        let (code, hint) = match error {
            Auth::Read(fault) => return fault.into(),
            Auth::Write(fault) => return fault.into(),
            Auth::AccountsDisabled => (ErrorKind::FailedPrecondition, "ask an owner of the cluster to require login"),
            Auth::Denied(_) => (ErrorKind::PermissionDenied, "ask an operator for access"),
            // The message says who can renew the account.
            Auth::AccountInactive(_) => (ErrorKind::Unauthenticated, ""),
            Auth::InvalidRequest(_) => (ErrorKind::InvalidArgument, "correct the request"),
            Auth::TooManyLogins(_) | Auth::TooManyChanges => (ErrorKind::ResourceExhausted, "retry in a minute"),
            Auth::Unavailable(_) => (ErrorKind::Unavailable, RETRY_HINT),
            Auth::Internal(_) => (ErrorKind::Internal, LOG_HINT),
            _ => (ErrorKind::Unauthenticated, LOGIN_HINT),
        };
        Error::new(code, error, hint)
    }
}

impl From<cache::Error> for Error {
    fn from(error: cache::Error) -> Self {
        use registry::manifest::{GetError, PutError};
        match error {
            cache::Error::Read(fault) | cache::Error::Get(GetError::Read(fault)) => fault.into(),
            cache::Error::Excluded { .. } | cache::Error::Unknown { .. } | cache::Error::Get(_) => {
                Error::not_found(error, "check the name of the image")
            }
            cache::Error::Put(PutError::Gated(denial)) => Refusal::Gated(denial).into(),
            cache::Error::Source(cache::Failure { kind: cache::FailureKind::Permanent, .. }) => {
                Error::precondition(error, "check the image at the other registry")
            }
            _ => Error::unavailable(error, "repeat the request, which skips what was already fetched"),
        }
    }
}

impl From<ReadFault> for Error {
    fn from(fault: ReadFault) -> Error {
        Error::unavailable(fault, RETRY_HINT)
    }
}

impl From<WriteFault> for Error {
    fn from(fault: WriteFault) -> Error {
        let (code, hint) = match fault {
            WriteFault::Busy => (ErrorKind::ResourceExhausted, "retry in a few seconds"),
            WriteFault::Unavailable(_) => (ErrorKind::Unavailable, RETRY_HINT),
            WriteFault::OutcomeUnknown | WriteFault::NotYetDurable { .. } => {
                (ErrorKind::OutcomeUnknown, "read the resource to see whether it has changed")
            }
            WriteFault::ReadOnly { detail, without_cli } => {
                return Error::new(ErrorKind::PermissionDenied, detail, "make the change in the source registry")
                    .or_without_cli(without_cli);
            }
            WriteFault::Denied => (ErrorKind::PermissionDenied, "ask an operator for access"),
            WriteFault::Internal { .. } => (ErrorKind::Internal, LOG_HINT),
            // The figures of a quota may include other tenants' repositories.
            WriteFault::Quota(exceeded) => {
                return Error::precondition("the change would exceed a quota", exceeded.resource.advice());
            }
        };
        Error::new(code, fault, hint)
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
        let error = Error::from(TransferError::NoQuorum);
        assert_eq!(error.hint(), "retry once a majority of the voting nodes is up");
        assert!(!error.message.contains("regions"), "{error}");
    }

    #[test]
    fn reader_without_a_role_gets_a_message_that_names_no_command() {
        let error = Error::from(Refusal::Remote(RemoteRefusal::ImportReadOnly { job: "old".to_owned() }));
        let expected = error.message.replace("run `cluster-cli import cutover old`", "ask an operator");
        assert_eq!(error.without_cli().message, expected);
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
            assert!(error.hint().contains(subject) && error.kind == ErrorKind::InvalidArgument, "{error:?}");
        }
    }

    #[test]
    fn reader_without_a_role_gets_a_step_that_needs_no_cli() {
        let hint = |kind, remedy| Error::new(kind, "failed", remedy).without_cli().hint().to_owned();
        assert_eq!(hint(ErrorKind::NotFound, Step::Trash.by("any wording")), "check what is in the trash");
        assert_eq!(hint(ErrorKind::NotFound, STATUS_HINT), "ask an operator");
        assert_eq!(hint(ErrorKind::Unavailable, STATUS_HINT), "retry later, and tell an operator if this lasts");
        assert_eq!(hint(ErrorKind::NotFound, "check the name".into()), "check the name");
    }
}
