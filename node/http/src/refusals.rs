//! Records the pushes that are refused, with the message that the client receives. The account and the namespace's
//! admins can read them in the console.

use domain::path::{self, Resource};
use domain::{Digest, RepositoryName, Tag};
use http::Method;
use http::request::Parts;
use state::rows::RefusedPush;

use super::error::ApiError;
use super::names::Mapping;
use super::{AuthenticatedName, HttpState};

fn may_be_push(method: &Method) -> bool {
    [Method::POST, Method::PUT, Method::PATCH].contains(method)
}

/// Lets authentication leave the client's name in the request, as it does for the access log.
pub(super) fn watch(parts: &mut Parts) {
    if may_be_push(&parts.method) {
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

/// Does nothing for other requests and errors, or for a client that has not logged in.
pub(super) fn record(shared: &HttpState, parts: &Parts, mapping: &Mapping, error: &ApiError) {
    let Some((status, code)) = error.as_refusal() else { return };
    let Some(account) = parts.extensions.get().and_then(AuthenticatedName::name) else { return };
    let Some((name, reference)) = pushed(&parts.method, parts.uri.path()) else { return };
    let Ok(repository) = RepositoryName::parse(mapping.local_name().unwrap_or(&name)) else { return };
    shared.refusals.record(RefusedPush {
        repository,
        reference,
        account: account.to_owned(),
        // Only the access log and the audit log keep addresses.
        address: String::new(),
        region: shared.registry.region().to_string(),
        status: status.as_u16().into(),
        code: code.to_string(),
        reason: error.message().to_owned(),
        at_ms: runtime::clock::wall_ms(),
        count: 1,
    });
}

#[cfg(test)]
mod tests {
    use http::StatusCode;

    use super::*;
    use crate::error::{Code, Overload};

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
