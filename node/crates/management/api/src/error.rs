//! The error of every resource function, with its stable code and HTTP status.

use admin::error::ErrorKind;
use domain::text::shorten;
use http::StatusCode;
use registry::{ReadFault, WriteFault};
use schemars::JsonSchema;
use serde::Serialize;

pub(crate) const LOGIN_HINT: &str = "log in, or send the name and secret of a user or robot with Basic authentication";
const RETRY_HINT: &str = "retry, or use another region";
const LOG_HINT: &str = "ask an operator to check the node's log";

/// Why a request failed. Codes are stable, but messages may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "ErrorCode")]
pub enum Code {
    InvalidArgument,
    Unauthenticated,
    PermissionDenied,
    CrossSiteRequest,
    NotFound,
    MethodNotAllowed,
    Conflict,
    PreconditionFailed,
    TooLarge,
    UnsupportedMediaType,
    ResourceExhausted,
    Internal,
    Unavailable,
    OutcomeUnknown,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Error {
    pub code: Code,
    /// What failed and why.
    pub message: String,
    /// What to do next. May be empty.
    pub hint: String,
}

impl Error {
    /// Both texts are cut to a bounded length, because they may quote the request.
    pub fn new(code: Code, message: impl ToString, hint: &str) -> Error {
        Error { code, message: shorten(&message.to_string()), hint: shorten(hint) }
    }

    pub fn invalid(message: impl ToString, hint: &str) -> Error {
        Error::new(Code::InvalidArgument, message, hint)
    }

    pub fn not_found(message: impl ToString, hint: &str) -> Error {
        Error::new(Code::NotFound, message, hint)
    }

    /// The request is well-formed, but the cluster's state or rules do not allow it.
    pub fn conflict(message: impl ToString, hint: &str) -> Error {
        Error::new(Code::Conflict, message, hint)
    }

    pub fn internal(message: impl ToString) -> Error {
        Error::new(Code::Internal, message, LOG_HINT)
    }

    /// The answer for both a missing and a hidden repository.
    pub fn unknown_repository(name: impl std::fmt::Display) -> Error {
        Error::not_found(format!("there is no repository `{name}`"), "check the name, and that you may pull from it")
    }

    pub fn status(&self) -> StatusCode {
        match self.code {
            Code::InvalidArgument => StatusCode::BAD_REQUEST,
            Code::Unauthenticated => StatusCode::UNAUTHORIZED,
            Code::PermissionDenied | Code::CrossSiteRequest => StatusCode::FORBIDDEN,
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::MethodNotAllowed => StatusCode::METHOD_NOT_ALLOWED,
            Code::Conflict => StatusCode::CONFLICT,
            Code::PreconditionFailed => StatusCode::PRECONDITION_FAILED,
            Code::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Code::UnsupportedMediaType => StatusCode::UNSUPPORTED_MEDIA_TYPE,
            Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
            Code::Internal => StatusCode::INTERNAL_SERVER_ERROR,
            Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Code::OutcomeUnknown => StatusCode::GATEWAY_TIMEOUT,
        }
    }
}

impl std::fmt::Display for Error {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.message)
    }
}

impl std::error::Error for Error {}

impl From<admin::error::Error> for Error {
    fn from(error: admin::error::Error) -> Error {
        let code = match error.kind {
            ErrorKind::InvalidArgument => Code::InvalidArgument,
            ErrorKind::NotFound => Code::NotFound,
            ErrorKind::OutOfRange | ErrorKind::FailedPrecondition | ErrorKind::Aborted => Code::Conflict,
            ErrorKind::PreconditionFailed => Code::PreconditionFailed,
            ErrorKind::Unauthenticated => Code::Unauthenticated,
            ErrorKind::PermissionDenied => Code::PermissionDenied,
            ErrorKind::ResourceExhausted => Code::ResourceExhausted,
            ErrorKind::Unavailable => Code::Unavailable,
            ErrorKind::OutcomeUnknown => Code::OutcomeUnknown,
            ErrorKind::Internal => Code::Internal,
        };
        Error::new(code, error.message, &error.hint)
    }
}

impl From<auth::Error> for Error {
    fn from(error: auth::Error) -> Error {
        use auth::Error as Auth;
        let (code, hint) = match error {
            Auth::Read(fault) => return fault.into(),
            Auth::Write(fault) => return fault.into(),
            Auth::AccountsDisabled => (Code::Conflict, "ask an owner of the cluster to require login"),
            Auth::Denied(_) => (Code::PermissionDenied, "ask an operator for access"),
            // The message says who can renew the account.
            Auth::AccountInactive(_) => (Code::Unauthenticated, ""),
            Auth::InvalidRequest(_) => (Code::InvalidArgument, "correct the request"),
            Auth::TooManyLogins(_) | Auth::TooManyChanges => (Code::ResourceExhausted, "retry in a minute"),
            Auth::Unavailable(_) => (Code::Unavailable, RETRY_HINT),
            Auth::Internal(_) => (Code::Internal, LOG_HINT),
            _ => (Code::Unauthenticated, LOGIN_HINT),
        };
        Error::new(code, error, hint)
    }
}

impl From<ReadFault> for Error {
    fn from(fault: ReadFault) -> Error {
        Error::new(Code::Unavailable, fault, RETRY_HINT)
    }
}

impl From<WriteFault> for Error {
    fn from(fault: WriteFault) -> Error {
        let (code, hint) = match fault {
            WriteFault::Busy => (Code::ResourceExhausted, "retry in a few seconds"),
            WriteFault::Unavailable(_) => (Code::Unavailable, RETRY_HINT),
            WriteFault::OutcomeUnknown | WriteFault::NotYetDurable { .. } => {
                (Code::OutcomeUnknown, "read the resource to see whether it has changed")
            }
            WriteFault::ReadOnly { .. } => (Code::PermissionDenied, "make the change in the source registry"),
            WriteFault::Denied => (Code::PermissionDenied, "ask an operator for access"),
            WriteFault::Internal { .. } => (Code::Internal, LOG_HINT),
            // The figures of a quota may include other tenants' repositories.
            WriteFault::Quota(_) => {
                return Error::conflict("the change would exceed a quota", "delete images, or ask for a larger quota");
            }
        };
        Error::new(code, fault, hint)
    }
}

impl From<state::view::Error> for Error {
    fn from(error: state::view::Error) -> Error {
        admin::error::Error::from(error).into()
    }
}

impl From<consensus::ReadError> for Error {
    fn from(error: consensus::ReadError) -> Error {
        admin::error::Error::from(error).into()
    }
}

impl From<tokio::task::JoinError> for Error {
    fn from(error: tokio::task::JoinError) -> Error {
        admin::error::Error::from(error).into()
    }
}
