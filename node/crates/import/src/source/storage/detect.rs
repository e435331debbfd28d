//! Recognizes what a directory, tar file or bucket holds.

use std::sync::Arc;

use archive::layout::{INDEX_FILE, MARKER_FILE, VERSION_FILE};
use archive::storage::{REPOSITORIES, ROOTS};
use archive::tree::Tree;

use super::distribution::Distribution;
use super::files::{Files, Medium};
use super::layout::Layout;
use crate::source::{Source, SourceError};

/// Files that identify something which cannot be imported.
const UNSUPPORTED: [(&str, &str); 4] = [
    (MARKER_FILE, "is an unfinished export; run the same `cluster-cli export` again, or copy all of it"),
    (VERSION_FILE, "is an OCI layout without index.json; copy all of it"),
    (
        "manifest.json",
        "has the format of an older `docker save` or of skopeo's dir:; convert it with `skopeo copy SOURCE oci:DIR:TAG`",
    ),
    (
        "docker/registry/lockfiles/database-in-use",
        "belongs to a GitLab registry that keeps its tags in a database; import from the registry's URL",
    ),
];

pub(super) async fn detect(medium: Medium, location: &str, repository: &str) -> Result<Arc<dyn Source>, SourceError> {
    let is_tar = matches!(&medium, Medium::Local(tree) if matches!(**tree, Tree::Tar(..)));
    let top = Files { medium, root: String::new() };
    // A listing comes first, because a bucket explains why it refuses one, but not why it refuses a HEAD.
    let wrapper = match top.subdirectories("").await?.as_slice() {
        [only] if is_tar => Some(top.below(&format!("{}/", only.name))),
        _ => None,
    };
    for files in [top].into_iter().chain(wrapper) {
        if files.has(INDEX_FILE).await? {
            return Ok(Arc::new(Layout::open(files, repository.to_owned()).await?));
        }
        for (path, problem) in UNSUPPORTED {
            if files.has(path).await? {
                return Err(SourceError::Permanent(format!("{location} {problem}")));
            }
        }
        for root in ROOTS {
            if files.subdirectories(root).await?.iter().any(|directory| directory.name == REPOSITORIES) {
                return Ok(Arc::new(Distribution(files.below(root))));
            }
        }
    }
    Err(SourceError::Permanent(format!(
        "{location} is neither an OCI layout nor the storage of a registry; name the directory that contains \
         index.json or docker/registry/v2"
    )))
}
