//! Checks the structure of the repository from `cargo metadata` and the sources: layers, import cycles, and which crate
//! may use which library.
//!
//! Each check returns its findings as text, so that one run reports all of them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use cargo_metadata::{DependencyKind, Metadata, MetadataCommand, Package};

mod futures;
mod links;
mod module_graph;

/// The layer of each server crate. A crate may import only from strictly lower layers.
const LAYERS: &[(&str, u8)] = &[
    ("domain", 0),
    ("atomic-file", 0),
    ("boxed", 0),
    ("runtime", 1),
    ("kv", 1),
    ("tls", 1),
    ("credentials", 1),
    ("dns", 1),
    ("allocator", 1),
    ("signatures", 1),
    ("archive", 1),
    ("scans", 1),
    ("upstream", 2),
    ("blobs", 2),
    ("state", 2),
    ("identity", 3),
    ("consensus", 4),
    ("replication", 5),
    ("events", 5),
    ("registry", 6),
    ("auth", 7),
    ("cache", 7),
    ("import", 7),
    ("mirror", 7),
    ("health", 7),
    ("policy", 7),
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
    &["tokio", "tokio-stream", "tokio-util", "futures-util", "tracing", "rustix", "runtime"];

/// Crates outside the layers, and the workspace crates that each may import.
const UNLAYERED_CRATES: &[(&str, &[&str])] = &[
    ("proto", &["boxed"]),
    (
        "cluster-cli",
        &["proto", "health", "policy", "domain", "tls", "credentials", "archive", "scans", "atomic-file", "version"],
    ),
    (
        "tests",
        &["proto", "signatures", "domain", "dns", "tls", "archive", "credentials", "scans", "upstream", TEST_SUPPORT],
    ),
    ("jepsen", &["proto", "domain", "tests", TEST_SUPPORT]),
    ("test-tools", &["domain", "scans", "tests", TEST_SUPPORT]),
    (TEST_SUPPORT, &[]),
];

/// The crate that every crate may have as a dev-dependency.
const TEST_SUPPORT: &str = "test-support";

/// General-purpose libraries that any crate may use.
const COMMON_LIBRARIES: &[&str] = &[
    "bytes",
    "futures-util",
    "http",
    "http-body",
    "http-body-util",
    "proptest",
    "rustix",
    "parking_lot",
    "itertools",
    "derive_more",
    "serde",
    "serde_json",
    "tempfile",
    "thiserror",
    "tokio",
    "tokio-stream",
    "tokio-util",
    "tracing",
];

/// Every other external library, and the crates that may use it. Add new dependencies here.
const LIBRARY_USERS: &[(&str, &[&str])] = &[
    ("anstyle", &["cluster-cli"]),
    ("argon2", &["credentials"]),
    ("axum", &["api", "web", "node-http", "node"]),
    ("base64", &["api", "blobs", "credentials", "tests", "proto"]),
    (
        "blake3",
        &[
            "domain",
            "dns",
            "kv",
            "blobs",
            "state",
            "consensus",
            "events",
            "cluster-cli",
            "tests",
            "identity",
            "node",
            "api",
            "web",
        ],
    ),
    ("bcrypt", &["credentials"]),
    ("bytesize", &["domain"]),
    ("cargo_metadata", &["tests"]),
    ("clap", &["node", "cluster-cli", "jepsen", "tests", "test-tools"]),
    ("clap_complete", &["node", "cluster-cli"]),
    ("clap_mangen", &["node", "cluster-cli"]),
    ("comfy-table", &["cluster-cli"]),
    ("cookie", &["api", "web"]),
    ("crc-fast", &["blobs"]),
    ("data-encoding", &["domain", "registry"]),
    ("dns-wire", &["dns", "cluster-cli", "tests"]),
    ("flate2", &["scans", "archive", "node-http", "cluster-cli", "tests", "test-tools"]),
    ("ruzstd", &["archive"]),
    ("getrandom", &["runtime"]),
    ("httparse", &["tests"]),
    ("httpdate", &["tls"]),
    ("humantime", &["scans", "domain", "node"]),
    ("hyper", &["node-http", "node", "tests"]),
    ("hyper-util", &["tls", "node-http", "node", "tests"]),
    ("indicatif", &["cluster-cli"]),
    ("instant-acme", &["node"]),
    ("ipnet", &["node-http", "node", "domain"]),
    ("libmimalloc-sys", &["allocator"]),
    ("libtest-mimic", &["tests"]),
    ("lz4_flex", &["consensus"]),
    ("maud", &["web"]),
    ("maxminddb", &["dns"]),
    ("md-5", &["blobs"]),
    ("mimalloc", &["allocator"]),
    ("object_store", &["blobs"]),
    ("openraft", &["consensus"]),
    ("opentelemetry", &["runtime", "node"]),
    ("opentelemetry-proto", &["node", "tests"]),
    ("opentelemetry_sdk", &["node"]),
    ("percent-encoding", &["scans", "domain", "api"]),
    ("prometheus-client", &["node"]),
    ("prost", &["proto", "state", "consensus", "replication", "node", "tests"]),
    ("protox", &["proto"]),
    ("prost-build", &["proto"]),
    ("quote", &["boxed"]),
    ("pulldown-cmark", &["web"]),
    ("quick-xml", &["blobs"]),
    ("rcgen", &["tls", "tests"]),
    ("redb", &["kv"]),
    ("reqwest", &["tls"]),
    (
        "ring",
        &[
            "signatures",
            "upstream",
            "archive",
            "domain",
            "blobs",
            "dns",
            "registry",
            "tls",
            "credentials",
            "cluster-cli",
            "tests",
        ],
    ),
    ("rpassword", &["cluster-cli"]),
    ("rustls", &["tls"]),
    ("rustls-native-certs", &["tls"]),
    ("schemars", &["scans", "proto", "health", "policy", "auth", "admin", "api"]),
    ("sd-notify", &["node"]),
    ("serde_urlencoded", &["web", "tests"]),
    ("shlex", &["api", "web"]),
    ("sigstore-verify", &["signatures"]),
    ("sled", &["kv"]),
    ("socket2", &["node-http", "tests"]),
    ("syn", &["boxed"]),
    ("tappers", &["jepsen"]),
    ("tar", &["archive", "cluster-cli", "tests"]),
    ("thread-priority", &["runtime"]),
    ("tokio-rustls", &["tls"]),
    ("toml", &["cluster-cli", "node", "tests"]),
    ("tonic", &["proto", "consensus", "replication", "registry", "cache", "node", "cluster-cli", "tests", "admin"]),
    ("tonic-prost", &["proto"]),
    ("tonic-prost-build", &["proto"]),
    ("tower", &["node-http", "node"]),
    ("tower-service", &["tls"]),
    ("tracing-subscriber", &["node"]),
    ("twox-hash", &["kv"]),
    ("uuid", &["domain"]),
    ("x509-parser", &["tls"]),
    ("zeroize", &["tls"]),
];

/// Library paths, and the file path prefixes under which they may appear.
const RESTRICTED_PATHS: &[(&str, &[&str])] = &[
    ("openraft::", &["node/crates/core/consensus/"]),
    ("task::spawn_blocking", &["node/crates/base/runtime/", "cluster-cli/", "jepsen/"]),
    ("redb::", &["node/crates/base/kv/src/database"]),
    ("sled::", &["node/crates/base/kv/src/cache"]),
    ("object_store::", &["node/crates/core/blobs/"]),
    (
        "axum::",
        &["node/crates/management/api/", "node/crates/management/web/", "node/http/", "node/src/", "node/tests/"],
    ),
    (
        "hyper::server",
        &[
            "node/http/",
            "tests/src/balancer",
            "tests/src/bucket/",
            "tests/src/receiver",
            "tests/src/source_registry/",
            "tests/tests/e2e/access/credential_helper/",
            "tests/tests/e2e/observability/traces/",
        ],
    ),
    ("hyper_util::server", &["node/http/"]),
    ("instant_acme::", &["node/src/cluster_cert/acme.rs"]),
    ("prometheus_client::", &["node/src/"]),
    ("tracing_subscriber::", &["node/src/"]),
];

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
        return Some(format!("{from} has no layer; add it to LAYERS in tests/tests/tidy/main.rs"));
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
        None => Some(format!("{from} uses {library}; add it to LIBRARY_USERS in tests/tests/tidy/main.rs")),
    }
}

fn assert_tidy(findings: &[String]) {
    assert!(findings.is_empty(), "{} findings:\n  {}", findings.len(), findings.join("\n  "));
}

fn members(metadata: &Metadata) -> Vec<&Package> {
    metadata.workspace_packages()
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
            if name == TEST_SUPPORT && dependency.kind == DependencyKind::Development {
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

/// Strips a trailing `//` comment.
fn strip_comment(line: &str) -> &str {
    line.split("//").next().unwrap_or_default()
}

/// True if `line` contains `path`, other than as the suffix of a longer name.
fn uses_path(line: &str, path: &str) -> bool {
    let line = strip_comment(line);
    line.match_indices(path).any(|(at, _)| {
        let before = line[..at].chars().next_back();
        !before.is_some_and(|char| char.is_alphanumeric() || char == '_' || char == '"')
    })
}

#[test]
fn restricted_paths_appear_only_in_allowed_files() {
    let mut findings = Vec::new();
    for (relative, path) in sources().iter().filter(|(relative, _)| relative.ends_with(".rs")) {
        let text = read(path);
        for (number, line) in text.lines().enumerate() {
            for (library, prefixes) in RESTRICTED_PATHS {
                if uses_path(line, library) && !prefixes.iter().any(|prefix| relative.starts_with(prefix)) {
                    findings.push(format!("{relative}:{}: {library} is allowed only in {prefixes:?}", number + 1));
                }
            }
        }
    }
    assert_tidy(&findings);
}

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
        if package.name.as_str() == "allocator" {
            // Cargo cannot override one inherited lint, so the only crate with unsafe code repeats the others.
            let workspace: toml::Table =
                toml::from_str(&read(&root().join("Cargo.toml"))).expect("the manifest is TOML");
            let mut expected = workspace["workspace"]["lints"].clone();
            expected["rust"]["unsafe_code"] = "deny".into();
            if manifest.get("lints") != Some(&expected) {
                findings.push(format!("the lints of allocator must be {expected}"));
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

#[test]
fn every_warning_and_error_in_the_log_has_a_code() {
    let mut findings = Vec::new();
    for (relative, path) in sources().iter().filter(|(name, _)| name.starts_with("node/") && name.ends_with(".rs")) {
        let text = read(path);
        for (at, call) in text.match_indices("warn!(").chain(text.match_indices("error!(")) {
            let is_log_call = !text[..at].ends_with(|char: char| char.is_alphanumeric() || char == '_');
            if is_log_call && !text[at + call.len()..].trim_start().starts_with("code = \"") {
                findings.push(format!("{relative}:{}: the first field is not `code`", text[..at].lines().count()));
            }
        }
    }
    assert_tidy(&findings);
}

#[test]
fn every_source_file_has_header() {
    let mut findings = Vec::new();
    for (relative, path) in sources().iter().filter(|(relative, _)| relative.ends_with(".rs")) {
        let text = read(path);
        if !text.starts_with("//!") {
            findings.push(format!("{relative} does not begin with a `//!` header"));
        }
    }
    assert_tidy(&findings);
}

/// The `file:line` of every line of Rust for which `is_wrong` is true, followed by `advice`.
fn find_lines(is_wrong: impl Fn(&str) -> bool, advice: &str) -> Vec<String> {
    let mut findings = Vec::new();
    for (relative, path) in sources().iter().filter(|(relative, _)| relative.ends_with(".rs")) {
        let text = read(path);
        let wrong = (1..).zip(text.lines()).filter(|(_, line)| is_wrong(line));
        findings.extend(wrong.map(|(number, _)| format!("{relative}:{number}: {advice}")));
    }
    findings
}

#[test]
fn no_module_has_a_path_attribute() {
    let has_path = |line: &str| line.trim_start().starts_with("#[path");
    assert_tidy(&find_lines(has_path, "remove #[path] and move the file to its default location"));
}

/// rustfmt does not wrap comments.
#[test]
fn comments_fit_the_line_width() {
    let is_comment = |line: &str| line.trim_start().starts_with("//") || line.contains(" // ");
    assert_tidy(&find_lines(|line| is_comment(line) && line.chars().count() > 120, "wrap the comment at 120 columns"));
}

/// The maximum number of call sites per injected bug.
const HOOKS_MAX: usize = 2;

#[test]
fn injected_bugs_have_few_hooks_and_are_off_by_default() {
    let files = sources();
    let is_product = |relative: &str| relative.starts_with("node/") && relative.ends_with(".rs");
    let is_definition = |relative: &str| relative.ends_with("/injected.rs") || relative == "node/src/injected_bug.rs";
    let definition = read(&root().join("node/crates/base/domain/src/injected.rs"));
    let names = definition.split("\nbugs! {").nth(1).and_then(|rest| rest.split("\n}").next()).unwrap_or_default();
    let names = names.lines().filter_map(|line| line.trim().strip_suffix(',')).filter(|line| !line.starts_with('/'));
    let mut hooks: BTreeMap<String, usize> = names.map(|name| (format!("is_active(Bug::{name})"), 0)).collect();
    assert!(hooks.len() > 10, "failed to parse the list of injected bugs: {hooks:?}");
    let mut findings = Vec::new();
    for (relative, path) in files.iter().filter(|(relative, _)| is_product(relative) && !is_definition(relative)) {
        let text = read(path);
        hooks.iter_mut().for_each(|(hook, count)| *count += text.matches(hook.as_str()).count());
        if text.matches("Bug::").count() != text.matches("is_active(Bug::").count() {
            findings.push(format!("{relative} uses an injected bug outside `if is_active(…)`"));
        }
    }
    let wrong = hooks.iter().filter(|(_, count)| !(1..=HOOKS_MAX).contains(*count));
    findings.extend(wrong.map(|(hook, count)| format!("{hook} has {count} call sites; 1 to {HOOKS_MAX} are allowed")));
    for package in members(&metadata()) {
        let enables_bugs = |features: &[String]| features.iter().any(|feature| feature.ends_with("planted"));
        if package.dependencies.iter().any(|dependency| enables_bugs(&dependency.features))
            || package.features.get("default").is_some_and(|features| enables_bugs(features))
        {
            findings.push(format!("{} enables injected bugs", package.name));
        }
    }
    assert_tidy(&findings);
}
