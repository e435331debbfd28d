//! Paths in the storage of CNCF distribution, relative to `docker/registry/v2/`.

use domain::{Algorithm, Digest, RepositoryName, Tag};

/// Where `repositories/` may be, relative to the location that an operator names.
pub const ROOTS: [&str; 4] = ["docker/registry/v2/", "registry/v2/", "v2/", ""];
pub const REPOSITORIES: &str = "repositories";
/// A directory that has this subdirectory is a repository. It may contain further repositories.
pub const MANIFESTS: &str = "_manifests";
pub const LINK_BYTES_MAX: u64 = 1024;

pub fn blob(digest: &Digest) -> String {
    let hex = digest.hex();
    format!("blobs/{}/{}/{hex}/data", digest.algorithm().name(), &hex[..2])
}

pub fn tags(repository: &RepositoryName) -> String {
    format!("{REPOSITORIES}/{repository}/{MANIFESTS}/tags")
}

pub fn tag_link(repository: &RepositoryName, tag: &Tag) -> String {
    format!("{}/{tag}/current/link", tags(repository))
}

pub fn revisions(repository: &RepositoryName, algorithm: Algorithm) -> String {
    format!("{REPOSITORIES}/{repository}/{MANIFESTS}/revisions/{}", algorithm.name())
}

/// Deleting a manifest removes this file, but not its directory.
pub fn revision_link(repository: &RepositoryName, digest: &Digest) -> String {
    format!("{}/{}/link", revisions(repository, digest.algorithm()), digest.hex())
}

/// The link holds the digest under which the bytes are stored, which is SHA-256 even if `digest` is not.
pub fn layer_link(repository: &RepositoryName, digest: &Digest) -> String {
    format!("{REPOSITORIES}/{repository}/_layers/{}/{}/link", digest.algorithm().name(), digest.hex())
}

pub fn parse_link(content: &[u8]) -> Option<Digest> {
    Digest::parse(str::from_utf8(content.trim_ascii()).ok()?).ok()
}
