//! Recognizes what a directory, tar file or bucket holds.

use archive::docker::MANIFEST_FILE;
use archive::layout::{INDEX_FILE, MARKER_FILE, VERSION_FILE};
use archive::storage::{REPOSITORIES, ROOTS};
use archive::tree::Tree;

use super::distribution::Distribution;
use super::files::{Files, Medium};
use super::layout::Layout;
use crate::failure::Failure;
use crate::source::Source;

/// Levels of directories that a tar file may have around its content.
const WRAPPERS_MAX: usize = 8;
/// Files that identify something which cannot be imported.
const UNSUPPORTED: [(&str, &str); 3] = [
    (MARKER_FILE, "is an unfinished export; run the same `cluster-cli export` again, or copy all of it"),
    (VERSION_FILE, "is an OCI layout without index.json; copy all of it"),
    (
        "docker/registry/lockfiles/database-in-use",
        "belongs to a GitLab registry that keeps its tags in a database; import from the registry's URL",
    ),
];

pub(super) async fn detect(medium: Medium, location: &str, repository: &str) -> Result<Box<dyn Source>, Failure> {
    let is_tar = matches!(&medium, Medium::Local(tree) if matches!(**tree, Tree::Tar(..)));
    let mut files = Files { medium, root: String::new() };
    for _ in 0..=WRAPPERS_MAX {
        // A listing comes first, because a bucket explains why it refuses one, but not why it refuses a HEAD.
        let directories = files.subdirectories("").await?;
        if files.has(INDEX_FILE).await? || files.has(MANIFEST_FILE).await? {
            return Ok(Box::new(Layout::open(files, repository.to_owned()).await?));
        }
        for (path, problem) in UNSUPPORTED {
            if files.has(path).await? {
                return Err(Failure::Permanent(format!("{location} {problem}")));
            }
        }
        for root in ROOTS {
            if files.subdirectories(root).await?.iter().any(|directory| directory.name == REPOSITORIES) {
                return Ok(Box::new(Distribution(files.below(root))));
            }
        }
        match directories.as_slice() {
            [only] if is_tar => files = files.below(&format!("{}/", only.name)),
            _ => break,
        }
    }
    Err(Failure::Permanent(format!(
        "{location} is neither an OCI layout, the output of `docker save`, nor the storage of a registry; name the \
         directory that contains index.json, manifest.json or docker/registry/v2"
    )))
}
