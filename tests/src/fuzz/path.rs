//! Checks the request path parser.

use domain::path::{Path, Resource, parse};

use super::{percent_decoded, percent_encoded};

pub fn check(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let parsed = parse(text);
    assert_eq!(parsed, parse(text), "parsing must be deterministic");
    assert_eq!(parsed, oracle(text), "{text:?}");
    if let Some(path) = parsed {
        assert_eq!(parse(&format_path(&path)), Some(path), "round trip");
    }
}

/// The last components select the resource, and the ones before them form the repository name.
///
/// Source: OCI distribution-spec, "Endpoints", and Docker's catalog API.
fn oracle(text: &str) -> Option<Path> {
    let decoded = percent_decoded(text);
    let decoded = String::from_utf8_lossy(&decoded);
    let components: Vec<&str> = decoded.split('/').collect();
    let (name, resource) = match components.as_slice() {
        ["", "v2"] => return Some(Path { name: None, resource: Resource::BaseWithoutSlash }),
        ["", "v2", ""] => return Some(Path { name: None, resource: Resource::Base }),
        ["", "v2", "_catalog"] => return Some(Path { name: None, resource: Resource::Catalog }),
        ["", "v2", name @ .., "tags", "list"] => (name, Resource::Tags),
        ["", "v2", name @ .., "manifests", reference] => (name, Resource::Manifest((*reference).to_owned())),
        ["", "v2", name @ .., "referrers", digest] => (name, Resource::Referrers((*digest).to_owned())),
        ["", "v2", name @ .., "blobs", "uploads"] => (name, Resource::Uploads),
        ["", "v2", name @ .., "blobs", digest] => (name, Resource::Blob((*digest).to_owned())),
        ["", "v2", name @ .., "blobs", "uploads", ""] => (name, Resource::Uploads),
        ["", "v2", name @ .., "blobs", "uploads", id] => (name, Resource::Upload((*id).to_owned())),
        _ => return None,
    };
    (!name.is_empty()).then(|| Path { name: Some(name.join("/")), resource })
}

fn format_path(path: &Path) -> String {
    let name = percent_encoded(path.name.as_deref().unwrap_or_default(), "/");
    let last = |text: &str| percent_encoded(text, "");
    match &path.resource {
        Resource::BaseWithoutSlash => "/v2".to_owned(),
        Resource::Base => "/v2/".to_owned(),
        Resource::Catalog => "/v2/_catalog".to_owned(),
        Resource::Tags => format!("/v2/{name}/tags/list"),
        Resource::Manifest(reference) => format!("/v2/{name}/manifests/{}", last(reference)),
        Resource::Referrers(digest) => format!("/v2/{name}/referrers/{}", last(digest)),
        Resource::Blob(digest) => format!("/v2/{name}/blobs/{}", last(digest)),
        Resource::Uploads => format!("/v2/{name}/blobs/uploads/"),
        Resource::Upload(id) => format!("/v2/{name}/blobs/uploads/{}", last(id)),
    }
}
