//! Checks the repository's root, and the manifests of its crates.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use crate::{IGNORED_DIRECTORIES, assert_tidy, members, metadata, read, root};

/// The entries allowed in the repository root, in addition to dotfiles.
const TOP_LEVEL: &[&str] = &[
    "Cargo.toml",
    "Cargo.lock",
    "proto",
    "node",
    "cluster-cli",
    "config",
    "tests",
    "jepsen",
    "docs",
    "README.md",
    "LICENSE",
];

#[test]
fn repository_root_has_only_allowed_entries() {
    let mut findings = Vec::new();
    for entry in fs::read_dir(root()).expect("the root is readable") {
        let name = entry.expect("entries of the root are readable").file_name().to_string_lossy().into_owned();
        let listed = TOP_LEVEL.contains(&name.as_str()) || IGNORED_DIRECTORIES.contains(&name.as_str());
        if !listed && !name.starts_with('.') {
            findings.push(format!("unexpected top-level entry {name}; allowed: {TOP_LEVEL:?}"));
        }
        if name.starts_with("rust-toolchain") {
            findings.push(format!("{name}: specify the toolchain only with rust-version"));
        }
    }
    assert_tidy(&findings);
}

#[test]
fn crates_inherit_versions_and_lints() {
    let mut findings = Vec::new();
    for package in members(&metadata()) {
        let manifest: toml::Table =
            toml::from_str(&read(package.manifest_path.as_std_path())).expect("the manifest is TOML");
        let inherits = manifest.get("lints").and_then(|lints| lints.get("workspace")).and_then(toml::Value::as_bool);
        if matches!(package.name.as_str(), "allocator" | "resumable-hash") {
            // Cargo cannot override one inherited lint, so a crate with unsafe code repeats the others.
            let workspace: toml::Table =
                toml::from_str(&read(&root().join("Cargo.toml"))).expect("the manifest is TOML");
            let mut expected = workspace["workspace"]["lints"].clone();
            expected["rust"]["unsafe_code"] = "deny".into();
            if manifest.get("lints") != Some(&expected) {
                findings.push(format!("the lints of {} must be {expected}", package.name));
            }
        } else if inherits != Some(true) {
            findings.push(format!("{} does not inherit the workspace's lints", package.name));
        }
        for table in ["dependencies", "dev-dependencies", "build-dependencies"] {
            let Some(dependencies) = manifest.get(table).and_then(toml::Value::as_table) else { continue };
            for (name, value) in dependencies {
                if value.get("workspace").and_then(toml::Value::as_bool) != Some(true) {
                    findings.push(format!("{}: {table}.{name} does not take its version from the root", package.name));
                }
            }
        }
        if package.rust_version.is_none() {
            findings.push(format!("{} has no rust-version", package.name));
        }
    }
    assert_tidy(&findings);
}

/// Each package with its features, when the workspace is resolved with the given kinds of dependency.
fn resolved_features(edges: &str) -> BTreeSet<String> {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.current_dir(root()).args(["tree", "--offline", "--workspace", "--prefix", "none"]);
    let output = cargo.args(["--edges", edges, "--format", "{p} {f}"]).output().expect("cargo starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let lines = String::from_utf8(output.stdout).expect("cargo prints text");
    lines.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

/// A dev-dependency that adds a feature to a shared library makes cargo compile that library, and all above it, twice.
#[test]
fn dev_dependencies_add_no_features_to_the_product() {
    let (built, tested) = (resolved_features("normal,no-proc-macro"), resolved_features("normal,dev,no-proc-macro"));
    assert!(built.len() > 100, "{built:?}");
    let changed = built
        .difference(&tested)
        .map(|package| format!("tests add features to {package}: enable them in tests/support/Cargo.toml"));
    assert_tidy(&changed.collect::<Vec<_>>());
}
