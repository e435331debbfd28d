//! Lists which crates may use each library, and checks which files do.

use crate::{assert_tidy, members, metadata, read, sources};

/// General-purpose libraries that any crate may use.
pub(crate) const COMMON_LIBRARIES: &[&str] = &[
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
pub(crate) const LIBRARY_USERS: &[(&str, &[&str])] = &[
    ("anstyle", &["cluster-cli"]),
    ("argon2", &["credentials"]),
    ("axum", &["api", "web", "node-http", "node"]),
    ("base64", &["admin", "blobs", "credentials", "tests", "proto"]),
    (
        "blake3",
        &[
            "domain",
            "dns",
            "kv",
            "blobs",
            "state",
            "consensus",
            "backup",
            "backup-format",
            "events",
            "cluster-cli",
            "tests",
            "identity",
            "pull-log",
            "setup",
            "node",
            "web",
        ],
    ),
    ("bcrypt", &["credentials"]),
    ("bytesize", &["domain"]),
    ("cargo_metadata", &["tests"]),
    ("clap", &["setup", "node", "cluster-cli", "jepsen", "tests", "test-tools"]),
    ("clap_complete", &["node", "cluster-cli"]),
    ("clap_mangen", &["node", "cluster-cli"]),
    ("cookie", &["api", "web"]),
    ("crc-fast", &["blobs"]),
    ("csv", &["dns"]),
    ("data-encoding", &["domain", "registry"]),
    ("dns-lookup", &["tls"]),
    ("dns-wire", &["dns", "dns-check", "cluster-cli", "tests"]),
    ("encoding_rs", &["domain"]),
    ("flate2", &["scans", "archive", "node-http", "cluster-cli", "tests"]),
    ("ruzstd", &["archive"]),
    ("getrandom", &["runtime"]),
    ("http-auth", &["upstream"]),
    ("httparse", &["tests"]),
    ("httpdate", &["tls"]),
    ("hyper", &["node-http", "node", "tests"]),
    ("hyper-util", &["tls", "node-http", "node", "tests"]),
    ("indicatif", &["cluster-cli", "spinner"]),
    ("instant-acme", &["node"]),
    ("ipnet", &["node-http", "node", "domain"]),
    ("jiff", &["domain"]),
    ("libmimalloc-sys", &["allocator"]),
    ("libtest-mimic", &["tests"]),
    ("lru", &["runtime", "tls"]),
    ("lz4_flex", &["consensus", "pull-log"]),
    ("maud", &["web"]),
    ("maxminddb", &["dns"]),
    ("md-5", &["blobs"]),
    ("mimalloc", &["allocator"]),
    ("nix", &["setup", "node", "node-http", "test-tools"]),
    ("object_store", &["blobs"]),
    ("openraft", &["consensus"]),
    ("opentelemetry", &["runtime", "node"]),
    ("opentelemetry-proto", &["node", "tests"]),
    ("opentelemetry_sdk", &["node"]),
    ("percent-encoding", &["scans", "domain", "api"]),
    ("prometheus-client", &["node"]),
    ("prost", &["proto", "admin", "state", "consensus", "replication", "node", "tests"]),
    ("protox", &["proto"]),
    ("prost-build", &["proto"]),
    ("proxy-header", &["node-http", "tests"]),
    ("quote", &["boxed"]),
    ("pulldown-cmark", &["web"]),
    ("quick-xml", &["blobs"]),
    ("rcgen", &["tls", "tests"]),
    ("redb", &["kv"]),
    (
        "ring",
        &[
            "setup",
            "signatures",
            "upstream",
            "archive",
            "domain",
            "blobs",
            "resumable-hash",
            "dns",
            "dns-check",
            "registry",
            "tls",
            "credentials",
            "cluster-cli",
            "tests",
        ],
    ),
    ("rpassword", &["cluster-cli"]),
    ("rpds", &["state"]),
    ("rustls", &["tls"]),
    ("rustls-native-certs", &["tls"]),
    ("schemars", &["scans", "proto", "health", "policy", "auth", "admin", "api"]),
    ("sd-notify", &["node"]),
    ("serde-saphyr", &["workloads"]),
    ("serde_urlencoded", &["web", "tests"]),
    ("sha2", &["resumable-hash"]),
    ("shlex", &["domain", "admin"]),
    ("sigstore-verify", &["signatures"]),
    ("sled", &["kv"]),
    ("socket2", &["platform", "tls", "node-http", "tests"]),
    ("strsim", &["node"]),
    ("syn", &["boxed"]),
    ("tar", &["archive", "cluster-cli", "tests"]),
    ("thread-priority", &["platform"]),
    ("tokio-rustls", &["tls"]),
    ("toml", &["setup", "cluster-cli", "node", "tests", "test-tools"]),
    (
        "tonic",
        &["proto", "consensus", "link", "replication", "registry", "cache", "node", "cluster-cli", "tests", "admin"],
    ),
    ("tonic-prost", &["proto"]),
    ("tonic-prost-build", &["proto"]),
    ("tonic-types", &["node"]),
    ("tower", &["node-http", "node"]),
    ("tower-service", &["tls"]),
    ("tracing-subscriber", &["node"]),
    ("tun-rs", &["jepsen"]),
    ("twox-hash", &["kv"]),
    ("unicode-width", &["cluster-cli"]),
    ("uuid", &["domain"]),
    ("url", &["tls"]),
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
fn api_and_web_reach_the_state_only_through_admin() {
    let mut findings = Vec::new();
    for package in members(&metadata()).into_iter().filter(|it| ["api", "web"].contains(&it.name.as_str())) {
        let forbidden = package.dependencies.iter().filter(|it| ["state", "consensus"].contains(&it.name.as_str()));
        findings.extend(forbidden.map(|it| format!("{} depends on {}", package.name, it.name)));
    }
    let is_front_end = |file: &str| file.contains("management/api/src/") || file.contains("management/web/src/");
    for (relative, path) in sources().iter().filter(|(file, _)| is_front_end(file) && file.ends_with(".rs")) {
        let text = read(path).replace("Role::View", "");
        let has_own_view = text.contains("struct View ");
        for (number, line) in text.lines().enumerate() {
            let code: String = strip_comment(line).split('"').step_by(2).collect();
            let names_view = !has_own_view && code.split(|c: char| !c.is_alphanumeric()).any(|word| word == "View");
            if names_view || code.contains(".access()") || code.contains(".metadata") {
                findings.push(format!("{relative}:{}: read the state through a query of admin", number + 1));
            }
        }
    }
    assert_tidy(&findings);
}
