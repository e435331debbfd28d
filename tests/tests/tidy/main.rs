//! Checks the structure of the repository from `cargo metadata` and the sources: layers, import cycles, and which crate
//! may use which library.
//!
//! Each check returns its findings as text, so that one run reports all of them.

use std::fs;
use std::path::{Path, PathBuf};

use cargo_metadata::{Metadata, MetadataCommand, Package};

mod conventions;
mod futures;
mod layers;
mod libraries;
mod links;
mod manual;
mod module_graph;
mod portability;
mod tiers;
mod workspace;

/// Git-ignored directories created by builds and by `cluster-cli dev`.
const IGNORED_DIRECTORIES: &[&str] = &["target", "longshore-dev"];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate is inside the workspace").to_path_buf()
}

fn metadata() -> Metadata {
    MetadataCommand::new()
        .manifest_path(root().join("Cargo.toml"))
        .no_deps()
        .other_options(vec!["--offline".to_owned()])
        .exec()
        .expect("cargo metadata succeeds")
}

fn assert_tidy(findings: &[String]) {
    assert!(findings.is_empty(), "{} findings:\n  {}", findings.len(), findings.join("\n  "));
}

fn members(metadata: &Metadata) -> Vec<&Package> {
    metadata.workspace_packages()
}

/// The repository's files, without build output, as pairs of relative and absolute path.
fn sources() -> Vec<(String, PathBuf)> {
    let root = root();
    let mut files = Vec::new();
    let mut open = vec![root.clone()];
    while let Some(folder) = open.pop() {
        for entry in fs::read_dir(&folder).expect("folders of the repository are readable") {
            let path = entry.expect("entries of the repository are readable").path();
            let name = path.file_name().expect("an entry has a name").to_string_lossy().into_owned();
            if name == ".git" || name == "node_modules" || IGNORED_DIRECTORIES.contains(&name.as_str()) {
                continue;
            }
            if path.is_dir() {
                open.push(path);
            } else {
                let relative = path.strip_prefix(&root).expect("found below the root").to_string_lossy().into_owned();
                files.push((relative, path));
            }
        }
    }
    files.sort();
    files
}

fn read(path: &Path) -> String {
    String::from_utf8_lossy(&fs::read(path).expect("files of the repository are readable")).into_owned()
}
