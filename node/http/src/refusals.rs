//! Records the pushes that are refused, with the message that the client receives. The account and the namespace's
//! admins can read them in the console.

use domain::path::{self, Resource};
use domain::{Digest, RepositoryName, Tag};
use http::request::Parts;
use http::{Method, StatusCode};
use state::rows::RefusedPush;

use super::error::{ApiError, Cause, Code};
use super::names::Mapping;
use super::{AuthenticatedName, HttpState, access, request_source};

fn may_be_push(method: &Method) -> bool {
    [Method::POST, Method::PUT, Method::PATCH].contains(method)
}

/// Lets authentication leave the client's name in the request, as it does for the access log.
pub(super) fn watch(parts: &mut Parts) {
    if may_be_push(&parts.method) || parts.method == Method::HEAD {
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

/// Records an error that refuses the push of a client that has logged in. Returns the error to send.
pub(super) fn review(shared: &HttpState, parts: &Parts, mapping: &Mapping, error: ApiError) -> ApiError {
    let Some(account) = parts.extensions.get().and_then(AuthenticatedName::name) else { return error };
    if parts.method == Method::HEAD && error.cause == Some(Cause::NoGrant) && mapping.local_name().is_none() {
        return review_existence_check(shared, parts, account, &error).unwrap_or(error);
    }
    if let Some((name, reference)) = pushed(&parts.method, parts.uri.path())
        && let Ok(repository) = RepositoryName::parse(mapping.local_name().unwrap_or(&name))
    {
        record(shared, account, repository, reference, &error);
    }
    error
}

/// A push starts with HEAD requests, whose responses cannot carry a reason. A client that has announced a push gets
/// 404 whether or not the content exists, so that it starts an upload and prints why that is refused.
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
    // Helm asks for a digest with a token for pulls. So does a kubelet, but its robot pushes nowhere.
    let is_pusher = grants.account(account)?.is_user() || !grants.writable_prefixes(account).is_empty();
    if is_announced || (is_pusher && Digest::parse(&reference).is_ok()) {
        let reason = auth::describe_denial(&grants, Some(account), &repository, auth::PUSH);
        record(shared, account, repository, String::new(), &error.clone().with_message(reason));
    }
    is_announced.then(|| ApiError::new(StatusCode::NOT_FOUND, code, error.message()))
}

fn record(shared: &HttpState, account: &str, repository: RepositoryName, reference: String, error: &ApiError) {
    let Some((status, code)) = error.as_refusal() else { return };
    shared.refusals.record(RefusedPush {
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
    });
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
