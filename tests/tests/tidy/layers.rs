//! Checks the imports between groups, crates and modules.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use cargo_metadata::DependencyKind;

use crate::libraries::{COMMON_LIBRARIES, LIBRARY_USERS};
use crate::{assert_tidy, members, metadata, module_graph, read, root};

/// The folders of `node/crates`, lowest first. A crate may not import from a later group.
const GROUPS: [&str; 4] = ["base", "core", "features", "management"];

/// The layer of each server crate. A crate may import only from strictly lower layers.
const LAYERS: &[(&str, u8)] = &[
    ("domain", 0),
    ("atomic-file", 0),
    ("boxed", 0),
    ("platform", 0),
    ("spinner", 0),
    ("runtime", 1),
    ("kv", 1),
    ("tls", 1),
    ("credentials", 1),
    ("dns", 1),
    ("dns-check", 1),
    ("allocator", 1),
    ("resumable-hash", 1),
    ("signatures", 1),
    ("archive", 1),
    ("scans", 1),
    ("workloads", 1),
    ("upstream", 2),
    ("pull-log", 2),
    ("backup-format", 2),
    ("blobs", 2),
    ("state", 2),
    ("identity", 3),
    ("consensus", 4),
    ("link", 4),
    ("replication", 5),
    ("events", 5),
    ("remotes", 5),
    ("registry", 6),
    ("backup", 6),
    ("auth", 7),
    ("cache", 7),
    ("gates", 7),
    ("import", 7),
    ("mirror", 7),
    ("health", 7),
    ("policy", 7),
    ("setup", 7),
    ("admin", 8),
    ("version", 8),
    ("api", 9),
    ("web", 10),
    ("node-http", 11),
    ("node", 12),
];

/// The lowest layer that may use a wire protocol.
const WIRE_LAYER: u8 = 4;

/// Crates with only logic and encodings. They may use `proto` for on-disk messages, but no async, I/O or logging.
const PURE_CRATES: &[&str] = &["state"];

/// Dependencies that pure crates must not have.
const IMPURE_DEPENDENCIES: &[&str] =
    &["tokio", "tokio-stream", "tokio-util", "futures-util", "tracing", "rustix", "platform", "runtime"];

/// Crates outside the layers, and the workspace crates that each may import.
const UNLAYERED_CRATES: &[(&str, &[&str])] = &[
    ("proto", &["boxed"]),
    (
        "cluster-cli",
        &[
            "proto",
            "health",
            "policy",
            "setup",
            "spinner",
            "dns-check",
            "domain",
            "tls",
            "credentials",
            "workloads",
            "archive",
            "scans",
            "atomic-file",
            "platform",
            "version",
        ],
    ),
    (
        "tests",
        &[
            "proto",
            "signatures",
            "domain",
            "dns",
            "tls",
            "archive",
            "credentials",
            "resumable-hash",
            "scans",
            "upstream",
            "workloads",
            "backup-format",
            "policy",
            "pull-log",
            TEST_SUPPORT,
        ],
    ),
    ("jepsen", &["proto", "domain", "tests", TEST_SUPPORT]),
    ("test-tools", &["domain", "scans", "tests", TEST_SUPPORT]),
    (TEST_SUPPORT, &["platform"]),
];

/// The crate that every crate may have as a dev-dependency.
const TEST_SUPPORT: &str = "test-support";

fn layer(name: &str) -> Option<u8> {
    LAYERS.iter().find(|(listed, _)| *listed == name).map(|(_, layer)| *layer)
}

fn allowed_imports(name: &str) -> Option<&'static [&'static str]> {
    UNLAYERED_CRATES.iter().find(|(listed, _)| *listed == name).map(|(_, allowed)| *allowed)
}

/// Returns a finding if the workspace crate `from` may not import the workspace crate `to`.
fn import_violation(from: &str, to: &str) -> Option<String> {
    if let Some(allowed) = allowed_imports(from) {
        return (!allowed.contains(&to)).then(|| format!("{from} imports {to}, but may import only {allowed:?}"));
    }
    if PURE_CRATES.contains(&from) && IMPURE_DEPENDENCIES.contains(&to) {
        return Some(format!("{from} is a pure crate and must not import {to}"));
    }
    let Some(upper) = layer(from) else {
        return Some(format!("{from} has no layer; add it to LAYERS in tests/tests/tidy/layers.rs"));
    };
    if to == "proto" {
        return (upper < WIRE_LAYER && !PURE_CRATES.contains(&from))
            .then(|| format!("{from} (layer {upper}) imports proto, which requires layer {WIRE_LAYER} or above"));
    }
    match layer(to) {
        Some(lower) if lower < upper => None,
        Some(lower) => Some(format!("{from} (layer {upper}) imports {to} (layer {lower}), which is not lower")),
        None => Some(format!("{from} imports {to}, which has no layer")),
    }
}

/// Returns a finding if `from` may not use the external `library`.
fn library_violation(from: &str, library: &str) -> Option<String> {
    if PURE_CRATES.contains(&from) && IMPURE_DEPENDENCIES.contains(&library) {
        return Some(format!("{from} is a pure crate and must not use {library}"));
    }
    if COMMON_LIBRARIES.contains(&library) {
        return None;
    }
    match LIBRARY_USERS.iter().find(|(listed, _)| *listed == library) {
        Some((_, users)) if users.contains(&from) => None,
        Some((_, users)) => Some(format!("{from} uses {library}, which is allowed only in {users:?}")),
        None => Some(format!("{from} uses {library}; add it to LIBRARY_USERS in tests/tests/tidy/libraries.rs")),
    }
}

#[test]
fn crate_dependencies_follow_layers_and_allowlist() {
    let metadata = metadata();
    let members = members(&metadata);
    let names: BTreeSet<&str> = members.iter().map(|package| package.name.as_str()).collect();
    let mut findings = Vec::new();
    for package in &members {
        for dependency in &package.dependencies {
            // An external library with the same name as a workspace crate is imported under an alias.
            let name = dependency.rename.as_deref().unwrap_or(&dependency.name);
            // The in-process tests of `node` use the clients and mocks of the end-to-end harness.
            let is_test_helper = name == TEST_SUPPORT || (package.name == "node" && name == "tests");
            if is_test_helper && dependency.kind == DependencyKind::Development {
                continue;
            }
            let violation = if names.contains(name) {
                import_violation(&package.name, name)
            } else {
                library_violation(&package.name, name)
            };
            findings.extend(violation);
        }
    }
    assert_tidy(&findings);
    for (name, _) in LAYERS {
        assert!(names.contains(name), "{name} is in LAYERS but not in the workspace");
    }
}

#[test]
fn dependency_rules_detect_violations() {
    assert!(import_violation("kv", "blobs").is_some(), "upward");
    assert!(import_violation("kv", "runtime").is_some(), "sideways");
    assert!(import_violation("blobs", "proto").is_some(), "wire types in a low layer");
    assert!(import_violation("cluster-cli", "consensus").is_some(), "the CLI importing server internals");
    assert!(import_violation("node", TEST_SUPPORT).is_some(), "test helpers in the product");
    assert!(import_violation("registry", "blobs").is_none(), "downward");
    assert!(import_violation("state", "proto").is_none(), "on-disk messages in a pure crate");
    assert!(import_violation("state", "runtime").is_some(), "a clock in a pure crate");
    assert!(library_violation("state", "tokio").is_some(), "async in a pure crate");
    assert!(library_violation("registry", "openraft").is_some(), "a library in the wrong crate");
    assert!(library_violation("domain", "leftpad").is_some(), "an unlisted library");
    assert!(library_violation("kv", "redb").is_none(), "a library in its allowed crate");
}

#[test]
fn modules_follow_layer_diagram_without_cycles() {
    let mut findings = Vec::new();
    for package in members(&metadata()) {
        let sources = package.manifest_path.parent().expect("the manifest has a parent directory").join("src");
        let root_file = if layer(&package.name).is_some() { "lib.rs" } else { "main.rs" };
        let graph = module_graph::ModuleGraph::parse(root_file, &|path| fs::read_to_string(sources.join(path)).ok());
        if let Some(layer) = layer(&package.name)
            && !read(sources.join(root_file).as_std_path()).starts_with(&format!("//! Layer {layer}"))
        {
            findings.push(format!("{}: lib.rs does not begin with `//! Layer {layer}`", package.name));
        }
        findings.extend(graph.findings().iter().map(|finding| format!("{}: {finding}", package.name)));
    }
    assert_tidy(&findings);
}

/// The position in [`GROUPS`] of the crate at this path. Crates outside `node/crates` have none.
fn group(path: &Path) -> Option<usize> {
    let inside = path.strip_prefix(root().join("node/crates")).ok()?;
    let position = GROUPS.iter().position(|group| inside.starts_with(group));
    assert!(position.is_some(), "{} is in none of the groups {GROUPS:?}", path.display());
    position
}

fn imports_higher_group(from: &Path, to: &Path) -> bool {
    group(from).zip(group(to)).is_some_and(|(from, to)| from < to)
}

#[test]
fn no_crate_imports_from_a_higher_group() {
    let metadata = metadata();
    let mut findings = Vec::new();
    for package in members(&metadata) {
        for path in package.dependencies.iter().filter_map(|dependency| dependency.path.as_ref()) {
            if imports_higher_group(package.manifest_path.as_std_path(), path.as_std_path()) {
                findings.push(format!("{} imports {path}, which is in a higher group", package.name));
            }
        }
    }
    assert_tidy(&findings);
    assert!(members(&metadata).iter().any(|package| group(package.manifest_path.as_std_path()).is_some()));
}

#[test]
fn import_from_a_higher_group_is_detected() {
    let crates = root().join("node/crates");
    for (from, to, is_upward) in [
        ("base/kv", "core/state", true),
        ("core/registry", "features/scans", true),
        ("features/cache", "management/policy", true),
        ("core/registry", "core/blobs", false),
        ("features/gates", "core/registry", false),
    ] {
        assert_eq!(imports_higher_group(&crates.join(from), &crates.join(to)), is_upward, "{from} imports {to}");
    }
}
