//! Checks third-party dependencies for RustSec advisories, licence compatibility, and duplicate versions of large
//! crates.
//!
//! cargo-deny is not used because it reads advisories only from a git clone. Offline machines have a plain copy.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use cargo_metadata::MetadataCommand;
use cargo_metadata::semver::{Version, VersionReq};
use test_support::skip::{Requirement, skip};

/// Accepted advisories, with the reason and the date of the decision.
const ACCEPTED: &[(&str, &str)] = &[
    ("RUSTSEC-2025-0057", "fxhash, via sled: unmaintained, but only a few lines of code; 2026-12-22"),
    ("RUSTSEC-2024-0384", "instant, via sled: unmaintained, but wraps std's clock on all our platforms; 2026-12-22"),
];

/// Licences that require at most attribution.
const LICENCES: &[&str] =
    &["MIT", "Apache-2.0", "BSD-3-Clause", "ISC", "Unicode-3.0", "Unlicense", "Zlib", "CC0-1.0", "MIT-0"];

/// Crates for which a second version would duplicate a lot of code or global state.
const SINGLE_VERSION_CRATES: &[&str] = &[
    "axum",
    "h2",
    "http",
    "hyper",
    "mimalloc",
    "object_store",
    "openraft",
    "prost",
    "redb",
    "ring",
    "rustls",
    "sled",
    "tokio",
    "tonic",
    "tower",
    "tracing",
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Every crate and its versions, from all lock files.
fn locked_versions() -> BTreeMap<String, BTreeSet<Version>> {
    let mut versions: BTreeMap<String, BTreeSet<Version>> = BTreeMap::new();
    for file in ["Cargo.lock", "tests/simulation/Cargo.lock", "tests/fuzz/Cargo.lock"] {
        let text = fs::read_to_string(root().join(file)).unwrap_or_else(|error| panic!("{file}: {error}"));
        let lock: toml::Table = toml::from_str(&text).expect("the lock file is TOML");
        for package in lock["package"].as_array().expect("a list of packages") {
            let field = |name: &str| package.get(name).and_then(toml::Value::as_str);
            // Packages without a source belong to this repository.
            if let (Some(name), Some(version), Some(_)) = (field("name"), field("version"), field("source")) {
                versions.entry(name.to_owned()).or_default().insert(Version::parse(version).expect("a version"));
            }
        }
    }
    versions
}

struct Advisory {
    id: String,
    unaffected: Vec<VersionReq>,
}

/// Parses a RustSec advisory. Returns `None` if it was withdrawn.
fn parse_advisory(text: &str) -> Option<Advisory> {
    let front_matter =
        text.split("```toml").nth(1).and_then(|rest| rest.split("```").next()).expect("the advisory has front matter");
    let front_matter: toml::Table = toml::from_str(front_matter).expect("the front matter is TOML");
    let advisory = front_matter["advisory"].as_table().expect("an [advisory] table");
    if advisory.contains_key("withdrawn") {
        return None;
    }
    let versions =
        |name: &str| front_matter.get("versions").and_then(|all| all.get(name)).and_then(toml::Value::as_array);
    let all = ["patched", "unaffected"].into_iter().filter_map(versions).flatten().filter_map(toml::Value::as_str);
    let unaffected =
        all.map(|text| VersionReq::parse(text).unwrap_or_else(|error| panic!("{text}: {error}"))).collect();
    Some(Advisory { id: advisory["id"].as_str().expect("the advisory has an id").to_owned(), unaffected })
}

#[test]
fn advisory_version_ranges_are_parsed() {
    let text =
        "```toml\n[advisory]\nid = \"RUSTSEC-1\"\n[versions]\npatched = [\">= 1.2, < 1.3\", \">= 1.4\"]\n```\n# Text";
    let advisory = parse_advisory(text).expect("the advisory is not withdrawn");
    let is_affected = |version: &str| {
        let version = Version::parse(version).expect("a version");
        !advisory.unaffected.iter().any(|unaffected| unaffected.matches(&version))
    };
    assert_eq!(["1.1.0", "1.2.5", "1.3.0", "1.4.0"].map(is_affected), [true, false, true, false]);
    assert!(parse_advisory(&text.replace("[versions]", "withdrawn = \"2025-01-01\"\n[versions]")).is_none());
}

/// `LONGSHORE_ADVISORIES` points to a checkout of the database, as for `cargo audit --db`.
#[test]
fn dependencies_have_no_unaccepted_advisories() {
    let configured = std::env::var_os("LONGSHORE_ADVISORIES").map(PathBuf::from);
    let crates = configured.unwrap_or_else(|| root().join("../shared/advisory-db")).join("crates");
    if !crates.is_dir() {
        return skip(
            Requirement::AdvisoryDatabase,
            "advisories were not checked; set LONGSHORE_ADVISORIES to a checkout of the RustSec database",
        );
    }
    let (mut checked, mut applicable) = (0, BTreeMap::new());
    for (name, versions) in locked_versions() {
        for file in fs::read_dir(crates.join(&name)).into_iter().flatten().flatten() {
            let text = fs::read_to_string(file.path()).expect("an advisory can be read");
            let Some(Advisory { id, unaffected }) = parse_advisory(&text) else { continue };
            checked += 1;
            let affected =
                versions.iter().filter(|version| !unaffected.iter().any(|unaffected| unaffected.matches(version)));
            let affected: Vec<String> = affected.map(|version| format!("{name} {version}")).collect();
            if !affected.is_empty() {
                applicable.insert(id, affected.join(", "));
            }
        }
    }
    println!("checked {checked} advisories for our dependencies");
    assert!(checked > 10, "{} is not an advisory database", crates.display());
    let accepted: BTreeSet<&str> = ACCEPTED.iter().map(|(id, _)| *id).collect();
    let new: Vec<_> = applicable.iter().filter(|(id, _)| !accepted.contains(id.as_str())).collect();
    assert!(new.is_empty(), "upgrade these crates, or add the advisories to ACCEPTED with a reason: {new:?}");
    let obsolete: Vec<_> = accepted.iter().filter(|id| !applicable.contains_key(**id)).collect();
    assert!(obsolete.is_empty(), "remove these obsolete entries from ACCEPTED: {obsolete:?}");
}

/// True if the SPDX expression can be satisfied with `LICENCES`.
fn is_allowed_licence(licence: &str) -> bool {
    let plain = licence.replace(['(', ')'], "").replace('/', " OR ");
    plain.split(" AND ").all(|part| part.split(" OR ").any(|one| LICENCES.contains(&one.trim())))
}

#[test]
fn dependency_licences_are_permissive() {
    assert!(
        is_allowed_licence("(MIT OR GPL-3.0) AND ISC")
            && is_allowed_licence("Unlicense/MIT")
            && !is_allowed_licence("GPL-3.0")
            && !is_allowed_licence("MIT AND AGPL-3.0")
    );
    let output = Command::new("rustc").arg("-vV").output().expect("rustc runs");
    let output = String::from_utf8_lossy(&output.stdout).into_owned();
    let host = output.lines().find_map(|line| line.strip_prefix("host: ")).expect("rustc prints its host triple");
    let options = ["--offline", "--filter-platform", host].map(str::to_owned).to_vec();
    let metadata = MetadataCommand::new().manifest_path(root().join("Cargo.toml")).other_options(options).exec();
    let packages = metadata.expect("cargo metadata succeeds").packages;
    assert!(packages.len() > 100);
    let disallowed = packages.iter().filter(|package| !package.license.as_deref().is_some_and(is_allowed_licence));
    let disallowed: Vec<String> =
        disallowed.map(|package| format!("{}: {:?}", package.name, package.license)).collect();
    assert!(disallowed.is_empty(), "{disallowed:#?}");
}

#[test]
fn large_crates_have_one_version() {
    let locked = locked_versions();
    for name in SINGLE_VERSION_CRATES {
        let versions = locked
            .get(*name)
            .unwrap_or_else(|| panic!("{name} is no longer a dependency; remove it from SINGLE_VERSION_CRATES"));
        assert_eq!(versions.len(), 1, "{name}: {versions:?}");
    }
}
