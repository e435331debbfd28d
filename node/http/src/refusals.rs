//! Records the pushes and pulls that are refused, with the message that the client receives. Many clients do not print
//! it, so the account and the namespace's admins can read it in the console.

use domain::path::{self, Resource};
use domain::{Digest, Reference, RepositoryName, Tag};
use http::request::Parts;
use http::{Method, StatusCode, header};
use state::rows::RefusedPush;

use super::error::{ApiError, Cause, Code};
use super::names::Mapping;
use super::{AuthenticatedName, HttpState, access, request_source};

fn may_be_push(method: &Method) -> bool {
    [Method::POST, Method::PUT, Method::PATCH].contains(method)
}

fn may_be_pull(method: &Method) -> bool {
    [Method::GET, Method::HEAD].contains(method)
}

/// Lets authentication leave the client's name in the request, as it does for the access log.
pub(super) fn watch(parts: &mut Parts) {
    if may_be_push(&parts.method) || may_be_pull(&parts.method) {
        parts.extensions.get_or_insert_default::<AuthenticatedName>();
    }
}

/// The repository in the path of a push, and the tag or digest if it pushes a manifest under a valid one.
fn pushed(method: &Method, path: &str) -> Option<(String, String)> {
    let path = may_be_push(method).then(|| path::parse(path)).flatten()?;
    let reference = match path.resource {
        Resource::Manifest(reference) if Tag::parse(&reference).is_ok() || Digest::parse(&reference).is_ok() => {
            reference
        }
        Resource::Manifest(_) | Resource::Uploads | Resource::Upload(_) => String::new(),
        _ => return None,
    };
    Some((path.name?, reference))
}

/// The repository in the path of a pull, and the tag or digest if it asks for a manifest. Only a push asks whether a
/// blob exists.
fn pulled(method: &Method, path: &str) -> Option<(String, String)> {
    let path = may_be_pull(method).then(|| path::parse(path)).flatten()?;
    let reference = match path.resource {
        Resource::Manifest(reference) if Reference::parse(&reference).is_ok() => reference,
        Resource::Blob(_) if method == Method::GET => String::new(),
        _ => return None,
    };
    Some((path.name?, reference))
}

/// Records an error that refuses a pull, or the push of a client that has logged in. Returns the error to send.
pub(super) fn review(shared: &HttpState, parts: &Parts, mapping: &Mapping, error: ApiError) -> ApiError {
    let account = parts.extensions.get().and_then(AuthenticatedName::name);
    let local = |name: String| RepositoryName::parse(mapping.local_name().unwrap_or(&name)).ok();
    if let Some(account) = account
        && parts.method == Method::HEAD
        && error.cause == Some(Cause::NoGrant)
        && mapping.local_name().is_none()
        && let Some(error) = review_existence_check(shared, parts, account, &error)
    {
        return error;
    }
    let refusal = if let Some((name, reference)) = pushed(&parts.method, parts.uri.path()) {
        account.zip(local(name)).and_then(|(account, name)| describe(shared, account, name, reference, &error))
    } else if is_refused_pull(&error, account.is_some()) {
        pulled(&parts.method, parts.uri.path())
            .and_then(|(name, reference)| {
                describe(shared, account.unwrap_or_default(), local(name)?, reference, &error)
            })
            .map(RefusedPush::into_pull)
    } else {
        None
    };
    refusal.into_iter().for_each(|refusal| shared.refusals.record(refusal));
    error
}

/// Clients show a missing image well, and look for one before every push. Anonymous clients share one list, which
/// those that exceed a rate limit would fill.
fn is_refused_pull(error: &ApiError, has_account: bool) -> bool {
    error.as_refusal().is_some_and(|(status, _)| {
        status == StatusCode::FORBIDDEN || (has_account && status == StatusCode::TOO_MANY_REQUESTS)
    })
}

/// A push starts with HEAD requests, whose responses cannot carry a reason. A client that has announced a push gets
/// 404 whether or not the content exists, so that it starts an upload and prints why that is refused. `None` if the
/// request does not look like a part of a push.
fn review_existence_check(shared: &HttpState, parts: &Parts, account: &str, error: &ApiError) -> Option<ApiError> {
    let path = path::parse(parts.uri.path())?;
    let repository = RepositoryName::parse(&path.name?).ok()?;
    let (code, reference) = match path.resource {
        Resource::Manifest(reference) => (Code::ManifestUnknown, reference),
        Resource::Blob(digest) => (Code::BlobUnknown, digest),
        _ => return None,
    };
    let grants = shared.registry.access().ok()?;
    let address = request_source::client(&parts.extensions);
    let is_announced = shared.authorizer.was_denied_push(&access::caller(parts, &address), repository.as_str());
    // Helm asks for a digest with a token for pulls, also before it pushes.
    let is_helm = parts.headers.get(header::USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"Helm"));
    let is_pusher = grants.account(account)?.is_user() || !grants.writable_prefixes(account).is_empty();
    let is_push = is_announced || (is_helm && is_pusher && Digest::parse(&reference).is_ok());
    if !is_push {
        return None;
    }
    let denial = error.clone().with_message(auth::describe_denial(&grants, Some(account), &repository, auth::PUSH));
    if let Some(refusal) = describe(shared, account, repository, String::new(), &denial) {
        shared.refusals.record(refusal);
    }
    Some(if is_announced { ApiError::new(StatusCode::NOT_FOUND, code, error.message()) } else { error.clone() })
}

/// `None` for an error that is no refusal.
fn describe(
    shared: &HttpState,
    account: &str,
    repository: RepositoryName,
    reference: String,
    error: &ApiError,
) -> Option<RefusedPush> {
    let (status, code) = error.as_refusal()?;
    Some(RefusedPush {
        repository,
        reference,
        account: account.to_owned(),
        cause_name: error.refusal_cause().map(|cause| cause.to_string()).unwrap_or_default(),
        region: shared.registry.region().to_string(),
        status: status.as_u16().into(),
        code: code.to_string(),
        reason: error.refusal_reason(),
        at_ms: runtime::clock::wall_ms(),
        count: 1,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Overload;

    #[test]
    fn uploads_and_manifest_puts_are_pushes() {
        for (method, path, expected) in [
            (Method::POST, "/v2/team/api/blobs/uploads/", Some("")),
            (Method::PUT, "/v2/team/api/blobs/uploads/id", Some("")),
            (Method::PUT, "/v2/team/api/manifests/v1", Some("v1")),
            (Method::PUT, "/v2/team/api/manifests/-v1", Some("")),
            (Method::GET, "/v2/team/api/manifests/v1", None),
            (Method::DELETE, "/v2/team/api/manifests/v1", None),
            (Method::POST, "/token", None),
        ] {
            let expected = expected.map(|reference| ("team/api".to_owned(), reference.to_owned()));
            assert_eq!(pushed(&method, path), expected, "{method} {path}");
        }
    }

    #[test]
    fn challenges_and_errors_that_clients_retry_are_no_refusals() {
        let is_refusal = |error: ApiError| error.as_refusal().is_some();
        assert!(is_refusal(ApiError::new(StatusCode::FORBIDDEN, Code::Denied, "")));
        assert!(is_refusal(ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, Code::ManifestInvalid, "")));
        assert!(is_refusal(ApiError::bad_request(Code::ManifestBlobUnknown, "")));
        assert!(is_refusal(ApiError::too_many(Overload::RateLimit, "")));
        assert!(!is_refusal(ApiError::new(StatusCode::UNAUTHORIZED, Code::Unauthorized, "")));
        assert!(!is_refusal(ApiError::bad_request(Code::BlobUploadInvalid, "")));
        assert!(!is_refusal(ApiError::too_many(Overload::Replication, "")));
        assert!(!is_refusal(ApiError::precondition("", None)));
        assert!(!is_refusal(ApiError::unavailable("")));
    }
}
