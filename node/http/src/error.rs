//! Maps errors to OCI error responses: a status, an error code and an actionable message.
//!
//! The matches have no `_` arm, so a new error variant does not compile until it has a mapping.

use axum::body::Body;
use derive_more::with_trait::Display;
use domain::{Digest, Revision, content_range};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, header};
use itertools::Itertools as _;
use registry::manifest::{GetError, PutError};
use registry::{QuotaExceeded, ReadFault, WriteFault, blob, listing, manifest, upload};
use replication::handle::FetchError;
use serde_json::{Value, json};
use state::access::{AccessControl, covers};
use state::outcome::{BlockDenial, GateCause, GateDenial};
use state::rows::PushRefusalCause;

use super::header_names::{self, OUTCOME, REVISION};

pub(super) type HttpResult = Result<Response<Body>, ApiError>;

/// OCI error codes. 4xx responses use only those in the specification, and 5xx responses use the last two.
///
/// Source: OCI distribution-spec, "Error Codes".
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq)]
#[display(rename_all = "SCREAMING_SNAKE_CASE")]
pub(super) enum Code {
    BlobUnknown,
    BlobUploadInvalid,
    BlobUploadUnknown,
    DigestInvalid,
    ManifestBlobUnknown,
    ManifestInvalid,
    ManifestUnknown,
    NameInvalid,
    NameUnknown,
    SizeInvalid,
    Denied,
    Unauthorized,
    Unsupported,
    #[display("TOOMANYREQUESTS")]
    TooManyRequests,
    Unknown,
    Unavailable,
}

/// One element of the `errors` array.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Entry {
    message: String,
    detail: Value,
}

/// The limit that caused a 429 response. It is displayed as its metric label.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq)]
#[display(rename_all = "lowercase")]
pub enum Overload {
    /// Active requests.
    Requests,
    /// Waiting requests.
    Waiters,
    /// Buffered manifest bytes.
    Manifests,
    /// Upload sessions.
    Uploads,
    /// Raft proposals.
    Writes,
    /// Fetches from other regions.
    Fetches,
    /// Login attempts.
    Logins,
    /// Bytes that other regions still need before a manifest is durable.
    Replication,
    /// The rate limit of the client's identity.
    #[display("rate_limit")]
    RateLimit,
}

/// The errors that get more detail on their way to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    Blocked,
    DeniedByApply,
    Immutable,
    NoGrant,
    NotStarted,
}

/// An error response.
#[derive(Clone, Debug)]
pub(super) struct ApiError {
    pub(super) cause: Option<Cause>,
    /// The message for a reader without a role, if the usual one names `cluster-cli`.
    pub(super) message_without_cli: Option<Box<str>>,
    pub(super) overload: Option<Overload>,
    status: StatusCode,
    code: Code,
    entries: Vec<Entry>,
    headers: Vec<(HeaderName, HeaderValue)>,
    /// Kept out of [`ApiError::message`], which is stored for other readers.
    quota: Option<Box<QuotaExceeded>>,
    shows_quota_usage: bool,
}

/// Default value of `Retry-After`.
pub const RETRY_AFTER_S: u16 = 2;
/// `Retry-After` while blobs are still replicating.
const RETRY_AFTER_REPLICATION_S: u16 = 5;

impl ApiError {
    pub(super) fn new(status: StatusCode, code: Code, message: impl Display) -> Self {
        let entries = vec![Entry { message: domain::text::shorten(&message.to_string()), detail: Value::Null }];
        ApiError {
            cause: None,
            message_without_cli: None,
            overload: None,
            status,
            code,
            entries,
            headers: Vec::new(),
            quota: None,
            shows_quota_usage: false,
        }
    }

    pub(super) fn bad_request(code: Code, message: impl Display) -> Self {
        ApiError::new(StatusCode::BAD_REQUEST, code, message)
    }

    /// 400 for a request that no more specific code describes.
    pub(super) fn unsupported(message: impl Display) -> Self {
        ApiError::bad_request(Code::Unsupported, message)
    }

    pub(super) fn denied(message: impl Display) -> Self {
        ApiError::new(StatusCode::FORBIDDEN, Code::Denied, message)
    }

    /// 403, with the cause `blocked`, by which caches and mirrors recognize it.
    pub(super) fn blocked(denial: &BlockDenial) -> Self {
        let mut detail = json!({ "digest": denial.digest.to_string(), "causes": [{ "cause": "blocked" }] });
        if let Some(layer) = denial.layer {
            detail["layer"] = layer.to_string().into();
        }
        ApiError { cause: Some(Cause::Blocked), ..ApiError::denied(denial).with_detail(detail) }
    }

    /// 403, with the code of each cause as detail.
    pub(super) fn gated(denial: &GateDenial) -> Self {
        if let Some(block) = denial.as_block() {
            return ApiError::blocked(&block);
        }
        let causes = denial.reasons.iter().map(|(prefix, cause)| json!({ "gate": prefix, "cause": cause.code() }));
        let detail = json!({ "digest": denial.digest.to_string(), "causes": Vec::from_iter(causes) });
        // The command that waits for a scan stays, because no operator could help with that.
        let is_pending = matches!(denial.reasons.first(), Some((_, GateCause::ScanPending { .. })));
        ApiError::denied(denial).with_detail(detail).or_without_cli(denial.without_cli().filter(|_| !is_pending))
    }

    fn not_found(code: Code, message: impl Display) -> Self {
        ApiError::new(StatusCode::NOT_FOUND, code, message)
    }

    pub(super) fn unknown_path(path: &str) -> Self {
        ApiError::not_found(Code::Unsupported, format_args!("`{path:.200}` is not a registry endpoint"))
    }

    pub(super) fn wrong_method(method: &Method, allowed: &[Method]) -> Self {
        let list = allowed.iter().map(Method::as_str).join(", ");
        let truncated: String = method.as_str().chars().take(20).collect();
        let message = format!("method {truncated} is not allowed here; allowed: {list}");
        let failure = ApiError::new(StatusCode::METHOD_NOT_ALLOWED, Code::Unsupported, message);
        failure.with_header(header::ALLOW, &list)
    }

    pub(super) fn too_many(overload: Overload, message: impl Display) -> Self {
        let failure = ApiError::new(StatusCode::TOO_MANY_REQUESTS, Code::TooManyRequests, message);
        ApiError { overload: Some(overload), ..failure.retry_after(1) }
    }

    /// 412, with the current digest as detail.
    pub(super) fn precondition(message: impl Display, current: Option<Digest>) -> Self {
        let detail = json!({ "current": current.map(|digest| digest.to_string()) });
        ApiError::new(StatusCode::PRECONDITION_FAILED, Code::Denied, message).with_detail(detail)
    }

    pub(super) fn unavailable(message: impl Display) -> Self {
        ApiError::new(StatusCode::SERVICE_UNAVAILABLE, Code::Unavailable, message).retry_after(RETRY_AFTER_S)
    }

    pub(super) fn not_started() -> Self {
        let message = "this node is still starting or is not in a cluster yet; retry shortly";
        ApiError { cause: Some(Cause::NotStarted), ..ApiError::unavailable(message) }
    }

    /// 500. Also logs the error.
    pub(super) fn internal(error: &dyn Display) -> Self {
        tracing::error!(code = "internal_error", %error, "request failed with an internal error");
        ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, Code::Unknown, error)
    }

    /// A bearer challenge points to the token endpoint at `origin`. Source: distribution's "Token Authentication
    /// Specification", RFC 6750 §3.
    pub(super) fn from_auth(error: auth::Error, origin: &str, service: &str) -> Self {
        use auth::Error;
        let unauthorized = || ApiError::new(StatusCode::UNAUTHORIZED, Code::Unauthorized, &error);
        let challenge = |scope: &str, error: &str| {
            let mut value = format!("Bearer realm=\"{origin}/token\",service=\"{service}\"");
            for (name, text) in [("scope", scope), ("error", error)] {
                if !text.is_empty() {
                    value.push_str(&format!(",{name}=\"{text}\""));
                }
            }
            unauthorized().with_header(header::WWW_AUTHENTICATE, &value)
        };
        match &error {
            Error::LoginRequired { scope, .. } => challenge(scope, ""),
            Error::InvalidCredentials { scope, .. } => challenge(scope, "invalid_token"),
            Error::InsufficientScope { scope } => challenge(scope, "insufficient_scope"),
            Error::LoginFailed(_) => unauthorized(),
            Error::AccountInactive(_) => challenge("", ""),
            Error::PasswordRequired => unauthorized().with_header(header::WWW_AUTHENTICATE, "Basic realm=\"registry\""),
            Error::AccountsDisabled => ApiError::new(StatusCode::CONFLICT, Code::Unsupported, &error),
            Error::Denied(_) => ApiError { cause: Some(Cause::NoGrant), ..ApiError::denied(&error) },
            Error::InvalidRequest(_) => ApiError::unsupported(&error),
            Error::TooManyLogins(_) => ApiError::too_many(Overload::Logins, &error),
            Error::TooManyChanges => ApiError::too_many(Overload::Writes, &error),
            Error::Unavailable(_) => ApiError::unavailable(&error),
            Error::Read(fault) => fault.clone().into(),
            Error::Write(fault) => fault.clone().into(),
            Error::Internal(_) => ApiError::internal(&error),
        }
    }

    /// Turns a 401 into a 403 with the same challenge.
    pub(super) fn challenge_with_forbidden(mut self) -> Self {
        if self.status == StatusCode::UNAUTHORIZED {
            self.status = StatusCode::FORBIDDEN;
        }
        self
    }

    pub(super) fn message(&self) -> &str {
        self.entries.first().map_or("", |entry| &entry.message)
    }

    /// The message for the list of refused pushes. Others read that list too, so it never has a quota's figures.
    pub(super) fn refusal_reason(&self) -> String {
        match &self.quota {
            Some(exceeded) if self.shows_quota_usage => exceeded.describe_with_cause(),
            _ => self.message().to_owned(),
        }
    }

    /// The status and code, if the error is a refusal. A challenge, a broken connection, a lost race and overload do
    /// not: the client tries again.
    pub(super) fn as_refusal(&self) -> Option<(StatusCode, Code)> {
        let is_refusal = match self.status {
            StatusCode::UNAUTHORIZED | StatusCode::REQUEST_TIMEOUT | StatusCode::PRECONDITION_FAILED => false,
            StatusCode::TOO_MANY_REQUESTS => self.overload == Some(Overload::RateLimit),
            _ if matches!(self.code, Code::BlobUploadInvalid | Code::BlobUploadUnknown | Code::Unauthorized) => false,
            status => status.is_client_error(),
        };
        is_refusal.then_some((self.status, self.code))
    }

    pub(super) fn refusal_cause(&self) -> Option<PushRefusalCause> {
        match self.cause {
            Some(Cause::DeniedByApply | Cause::NoGrant) => Some(PushRefusalCause::Permission),
            Some(Cause::Immutable) => Some(PushRefusalCause::Immutable),
            Some(Cause::Blocked) => Some(PushRefusalCause::Blocked),
            Some(Cause::NotStarted) | None => self.quota.as_ref().map(|_| PushRefusalCause::Quota),
        }
    }

    pub(super) fn or_without_cli(self, message: Option<String>) -> Self {
        Self { message_without_cli: message.map(|message| domain::text::shorten(&message).into()), ..self }
    }

    pub(super) fn with_message(mut self, message: impl Display) -> Self {
        for entry in &mut self.entries {
            entry.message = message.to_string();
        }
        self
    }

    /// Sets or replaces a header. An invalid value is ignored.
    pub(super) fn with_header(mut self, name: HeaderName, value: &str) -> Self {
        if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
            self.headers.retain(|(set, _)| *set != name);
            self.headers.push((name, value));
        }
        self
    }

    /// Lets a quota refusal show the usage and the limit, if the client may see everything that the quota covers.
    pub(super) fn with_quota_usage(mut self, client: &auth::Client, access: &AccessControl) -> Self {
        let Some(exceeded) = &self.quota else { return self };
        let sees_all = client.is_unrestricted() || client.name().and_then(|name| access.role(name)).is_some();
        let may_pull = access.readable_prefixes(client.name()).iter().any(|above| covers(above, &exceeded.prefix));
        // Security control: quota-refusal-figures
        self.shows_quota_usage = sees_all || may_pull;
        self
    }

    fn write_quota_usage(&mut self) {
        let Some(exceeded) = self.quota.take().filter(|_| self.shows_quota_usage) else { return };
        for entry in &mut self.entries {
            entry.message = exceeded.describe_with_usage();
            entry.detail["used"] = exceeded.used.into();
            entry.detail["allowed"] = exceeded.allowed.into();
        }
    }

    fn retry_after(self, seconds: u16) -> Self {
        self.with_header(header::RETRY_AFTER, &seconds.to_string())
    }

    /// Adds the revision of the linearizable read that found the resource missing.
    fn with_revision(self, revision: Revision) -> Self {
        self.with_header(header_names::REVISION, &revision.to_string())
    }

    fn with_detail(mut self, detail: Value) -> Self {
        for entry in &mut self.entries {
            entry.detail = detail.clone();
        }
        self
    }

    /// The connection layer strips the body for HEAD requests.
    pub(super) fn into_response(self) -> Response<Body> {
        let (status, overload) = (self.status, self.overload);
        let (headers, body) = self.into_parts();
        let mut response = Response::new(Body::from(body));
        if let Some(overload) = overload {
            response.extensions_mut().insert(overload);
        }
        *response.status_mut() = status;
        *response.headers_mut() = headers;
        response
    }

    /// The response's headers and body.
    pub(super) fn into_parts(mut self) -> (HeaderMap, String) {
        self.write_quota_usage();
        let code = self.code.to_string();
        let id = runtime::correlation::current();
        let entry = |Entry { mut message, detail }: Entry| {
            // An operator investigating a server error often has only the message that the client printed.
            if self.status.is_server_error()
                && let Some(id) = &id
            {
                message.push_str(&format!(" (request {id})"));
            }
            let request_id = id.as_ref().map(ToString::to_string);
            json!({ "code": code, "message": message, "detail": detail, "request_id": request_id })
        };
        let errors: Vec<Value> = self.entries.into_iter().map(entry).collect();
        let body = json!({ "errors": errors }).to_string();
        let mut headers: HeaderMap = self.headers.into_iter().collect();
        headers.insert(header_names::API_VERSION, header_names::API_VERSION_VALUE);
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        headers.insert(header::CONTENT_LENGTH, HeaderValue::from(body.len()));
        (headers, body)
    }
}

impl From<ReadFault> for ApiError {
    fn from(fault: ReadFault) -> Self {
        match &fault {
            ReadFault::Unavailable(_) => ApiError::unavailable(&fault),
            ReadFault::Internal { .. } => {
                tracing::error!(code = "request_storage_failed", error = %fault, "request failed: local storage error");
                ApiError::unavailable(&fault)
            }
        }
    }
}

impl From<WriteFault> for ApiError {
    fn from(fault: WriteFault) -> Self {
        match &fault {
            WriteFault::Busy => ApiError::too_many(Overload::Writes, &fault),
            WriteFault::Unavailable(_) => ApiError::unavailable(&fault),
            WriteFault::OutcomeUnknown => {
                ApiError::new(StatusCode::GATEWAY_TIMEOUT, Code::Unknown, &fault).with_header(OUTCOME, "unknown")
            }
            WriteFault::NotYetDurable { revision, .. } => {
                ApiError::new(StatusCode::GATEWAY_TIMEOUT, Code::Unknown, &fault)
                    .with_header(OUTCOME, "applied")
                    .with_header(REVISION, &revision.to_string())
            }
            WriteFault::Quota(exceeded) => {
                let QuotaExceeded { prefix, resource, requested, .. } = exceeded.as_ref();
                let detail = json!({ "prefix": prefix, "bounds": resource.to_string(), "asked": requested });
                ApiError { quota: Some(exceeded.clone()), ..ApiError::denied(&fault).with_detail(detail) }
            }
            WriteFault::Denied => ApiError { cause: Some(Cause::DeniedByApply), ..ApiError::denied(&fault) },
            WriteFault::ReadOnly { without_cli, .. } => ApiError::denied(&fault).or_without_cli(without_cli.clone()),
            WriteFault::Internal { .. } => ApiError::internal(&fault),
        }
    }
}

impl From<FetchError> for ApiError {
    fn from(error: FetchError) -> Self {
        let detail = |digest: &Digest| json!({ "digest": digest.to_string() });
        match &error {
            FetchError::NoHolder { digest } => {
                let message = format!("{error}: no active region has a replica; push the blob again to restore it");
                ApiError::unavailable(message).with_detail(detail(digest))
            }
            FetchError::Busy { digest, .. } => {
                ApiError::too_many(Overload::Fetches, &error).with_detail(detail(digest))
            }
            FetchError::Unreachable { digest, .. } | FetchError::Local { digest, .. } => {
                ApiError::unavailable(&error).with_detail(detail(digest))
            }
        }
    }
}

impl From<blob::ReadError> for ApiError {
    fn from(error: blob::ReadError) -> Self {
        match error {
            blob::ReadError::Unknown { digest, revision, .. } => ApiError::not_found(Code::BlobUnknown, &error)
                .with_detail(json!({ "digest": digest.to_string() }))
                .with_revision(revision),
            blob::ReadError::Fetch(error) => error.into(),
            blob::ReadError::Read(fault) => fault.into(),
        }
    }
}

impl From<blob::DeleteError> for ApiError {
    fn from(error: blob::DeleteError) -> Self {
        match error {
            blob::DeleteError::Unknown { .. } => ApiError::not_found(Code::BlobUnknown, &error),
            blob::DeleteError::Referenced { .. } => {
                let failure = ApiError::new(StatusCode::METHOD_NOT_ALLOWED, Code::Denied, &error);
                failure.with_header(header::ALLOW, "GET, HEAD")
            }
            blob::DeleteError::Precondition { current } => ApiError::precondition(&error, Some(current)),
            blob::DeleteError::Write(fault) => fault.into(),
            blob::DeleteError::Read(fault) => fault.into(),
        }
    }
}

impl From<upload::Error> for ApiError {
    fn from(error: upload::Error) -> Self {
        use upload::Error;
        match error {
            Error::Unknown | Error::Ended { .. } => ApiError::not_found(Code::BlobUploadUnknown, &error),
            Error::Offset { .. } => ApiError::new(StatusCode::RANGE_NOT_SATISFIABLE, Code::BlobUploadInvalid, &error),
            Error::Busy { .. } | Error::Moved | Error::Full { .. } | Error::OwnerUnreachable { .. } => {
                ApiError::unavailable(&error)
            }
            Error::Body { .. } | Error::Preempted => ApiError::bad_request(Code::BlobUploadInvalid, &error),
            Error::Length { .. } => ApiError::bad_request(Code::SizeInvalid, &error),
            Error::TooLarge => ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, Code::SizeInvalid, &error),
            Error::Digest(ref mismatch) => {
                let detail =
                    json!({ "expected": mismatch.expected.to_string(), "actual": mismatch.actual.to_string() });
                ApiError::bad_request(Code::DigestInvalid, &error).with_detail(detail)
            }
            Error::TooMany => ApiError::too_many(Overload::Uploads, &error),
            Error::Storage { .. } => {
                tracing::error!(code = "upload_failed", %error, "upload failed");
                ApiError::unavailable(&error)
            }
            Error::Write(fault) => fault.into(),
            Error::Read(fault) => fault.into(),
        }
    }
}

impl From<content_range::Error> for ApiError {
    fn from(error: content_range::Error) -> Self {
        ApiError::bad_request(Code::BlobUploadInvalid, error)
    }
}

impl From<GetError> for ApiError {
    fn from(error: GetError) -> Self {
        match error {
            GetError::UnknownRepository { revision, .. } => {
                ApiError::not_found(Code::NameUnknown, &error).with_revision(revision)
            }
            GetError::Unknown { ref reference, revision, .. } => ApiError::not_found(Code::ManifestUnknown, &error)
                .with_detail(json!({ "reference": reference.to_string() }))
                .with_revision(revision),
            GetError::Read(fault) => fault.into(),
        }
    }
}

impl From<PutError> for ApiError {
    fn from(error: PutError) -> Self {
        match error {
            PutError::Invalid(error) => error.into(),
            PutError::Digest { .. } => ApiError::bad_request(Code::DigestInvalid, &error),
            PutError::Missing { ref repository, ref digests } => {
                let entry = |digest: &Digest| Entry {
                    message: format!(
                        "`{digest}` is not in `{repository}`; push it before the manifest that references it"
                    ),
                    detail: json!({ "digest": digest.to_string() }),
                };
                let entries = digests.iter().map(entry).collect();
                ApiError { entries, ..ApiError::bad_request(Code::ManifestBlobUnknown, "") }
            }
            PutError::Schema1 { .. } => {
                ApiError::bad_request(Code::ManifestInvalid, &error).or_without_cli(error.without_cli())
            }
            PutError::Size { digest, stated, held } => {
                let detail = json!({ "digest": digest.to_string(), "stated": stated, "held": held });
                ApiError::bad_request(Code::ManifestInvalid, &error).with_detail(detail)
            }
            PutError::Precondition { current } => ApiError::precondition(&error, current),
            PutError::Immutable { .. } => ApiError { cause: Some(Cause::Immutable), ..ApiError::denied(&error) },
            PutError::TooManyTags { .. } | PutError::Deployed(_) => ApiError::denied(&error),
            PutError::Gated(denial) => ApiError::gated(&denial),
            PutError::Blocked(denial) => ApiError::blocked(&denial),
            PutError::NotDurable(_) => ApiError::unavailable(&error).retry_after(RETRY_AFTER_REPLICATION_S),
            PutError::Replicating(_) => ApiError::too_many(Overload::Replication, &error),
            PutError::Write(fault) => fault.into(),
            PutError::Read(fault) => fault.into(),
        }
    }
}

impl From<domain::manifest::Error> for ApiError {
    fn from(error: domain::manifest::Error) -> Self {
        use domain::manifest::Error;
        match &error {
            Error::TooLarge { .. } => ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, Code::ManifestInvalid, &error),
            Error::NoType
            | Error::UnsupportedType { .. }
            | Error::TypeMismatch { .. }
            | Error::Json { .. }
            | Error::Schema1
            | Error::SchemaVersion { .. }
            | Error::MissingField { .. }
            | Error::Ambiguous { .. }
            | Error::TooManyChildren
            | Error::TooManyEntries { .. }
            | Error::DescriptorSize { .. }
            | Error::ArtifactType { .. }
            | Error::SizeMismatch { .. }
            | Error::Digest(_) => ApiError::bad_request(Code::ManifestInvalid, &error),
        }
    }
}

impl From<manifest::DeleteError> for ApiError {
    fn from(error: manifest::DeleteError) -> Self {
        match error {
            manifest::DeleteError::UnknownRepository { .. } => ApiError::not_found(Code::NameUnknown, &error),
            manifest::DeleteError::Unknown { .. } => ApiError::not_found(Code::ManifestUnknown, &error),
            manifest::DeleteError::Immutable { .. } | manifest::DeleteError::Deployed(_) => ApiError::denied(&error),
            manifest::DeleteError::Precondition { current } => ApiError::precondition(&error, Some(current)),
            manifest::DeleteError::Write(fault) => fault.into(),
            manifest::DeleteError::Read(fault) => fault.into(),
        }
    }
}

impl From<listing::Error> for ApiError {
    fn from(error: listing::Error) -> Self {
        match error {
            listing::Error::UnknownRepository { revision, .. } => {
                ApiError::not_found(Code::NameUnknown, &error).with_revision(revision)
            }
            listing::Error::Read(fault) => fault.into(),
        }
    }
}

mod upstream;

#[cfg(test)]
mod tests;
