//! Redacts and truncates request paths for logs.

use std::sync::Arc;

use domain::path::{self, Path, Resource};
use domain::query::Query;
use http::{Method, Request, Uri};
use runtime::correlation::RequestDetails;

const PATH_BYTES_MAX: usize = 300;
/// Marks a download that another region has redirected, and carries its login.
pub(super) const TICKET_PARAMETER: &str = "ticket";
const UPLOADS: &str = "/blobs/uploads/";

/// Captures the method and URI. They are only formatted if the request logs something.
pub fn log_context<B>(request: &Request<B>) -> Arc<dyn RequestDetails> {
    Arc::new(RequestLine(request.method().clone(), request.uri().clone()))
}

struct RequestLine(Method, Uri);

impl RequestDetails for RequestLine {
    fn method(&self) -> &str {
        self.0.as_str()
    }

    fn path(&self) -> String {
        redacted_path(&self.1)
    }
}

/// The path and query for logging. An upload id grants access to the upload, so it is reduced to the UUID that
/// `cluster-cli uploads` shows.
pub fn redacted_path(uri: &Uri) -> String {
    // The console's queries include the codes of single sign-on.
    let query = uri.query().filter(|_| !uri.path().starts_with("/console/"));
    let query = query.filter(|query| Query::parse(query).get(TICKET_PARAMETER).is_none());
    let query = query.map(|query| format!("?{query}")).unwrap_or_default();
    let path = match path::parse(uri.path()) {
        Some(Path { name: Some(name), resource: Resource::Upload(id) }) => {
            // Security control: upload-id-redacted
            let uuid = id.split('.').next().unwrap_or_default();
            format!("/v2/{name}{UPLOADS}{uuid}")
        }
        _ => uri.path().to_owned(),
    };
    truncate(&format!("{path}{query}"))
}

fn truncate(text: &str) -> String {
    text[..text.floor_char_boundary(PATH_BYTES_MAX)].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn authorization_code_is_redacted() {
        assert_eq!(redacted_path(&Uri::from_static("/console/sso/callback?code=secret")), "/console/sso/callback");
    }

    #[test]
    fn upload_id_is_redacted() {
        let redact = |path: &'static str| redacted_path(&Uri::from_static(path));
        let upload = "/v2/a/b/blobs/uploads/0b5c1f2e-8f3a";
        assert_eq!(redact("/v2/a/b/blobs/uploads/0b5c1f2e-8f3a.1.c2VjcmV0"), upload);
        assert_eq!(redact("/v2/a/b/blobs/uploads/0b5c1f2e-8f3a%2E1.c2VjcmV0"), upload);
        assert_eq!(redact("/v2/a/b/blobs%2Fuploads/0b5c1f2e-8f3a.1.c2VjcmV0"), upload);
        let long = "/v2/x/blobs/uploads/y/blobs/uploads/0b5c";
        assert_eq!(redact("/v2/x/blobs/uploads/y/blobs/uploads/0b5c.1.c2VjcmV0.00"), long);
        assert_eq!(
            redact("/v2/a/b/blobs/uploads/0b5c1f2e-8f3a.1.c2V?digest=sha256:00.1"),
            format!("{upload}?digest=sha256:00.1")
        );
        for same in ["/v2/a/blobs/uploads/", "/v2/a/blobs/uploads/?mount=sha256:00&from=b.c", "/v2/a.b/tags/list?n=1"] {
            assert_eq!(redact(same), same);
        }
    }
}
