//! Replays the committed corpus of every fuzz target, including inputs that once caused crashes.
//!
//! `tests/fuzz/README.md` explains how to add inputs. That crate is outside this workspace, so these tests also check
//! that it has the files for each target.

use std::collections::BTreeSet;
use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use tests::fuzz::TARGETS;

/// Size limits for one target's corpus and for all corpora together.
const CORPUS_BYTES_MAX: u64 = 256 * 1024;
const CORPORA_BYTES_MAX: u64 = 1024 * 1024;

fn fuzz_directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz")
}

/// The file stems in a subdirectory of `tests/fuzz`.
fn file_stems(subdirectory: &str) -> BTreeSet<String> {
    let entries =
        fs::read_dir(fuzz_directory().join(subdirectory)).unwrap_or_else(|error| panic!("{subdirectory}: {error}"));
    let paths = entries.map(|entry| entry.expect("entries are readable").path());
    paths.map(|path| path.file_stem().expect("an entry has a name").to_string_lossy().into_owned()).collect()
}

#[test]
fn binaries_dictionaries_and_corpora_match_targets() {
    let targets: BTreeSet<String> = TARGETS.iter().map(|(name, _)| (*name).to_owned()).collect();
    assert_eq!(targets.len(), TARGETS.len(), "duplicate fuzz target");
    for subdirectory in ["targets", "dictionaries", "corpus"] {
        assert_eq!(
            file_stems(subdirectory),
            targets,
            "tests/fuzz/{subdirectory} does not match the targets in tests/src/fuzz.rs"
        );
    }
    let manifest = fs::read_to_string(fuzz_directory().join("Cargo.toml")).expect("the crate has a manifest");
    let manifest: toml::Table = toml::from_str(&manifest).expect("the manifest is TOML");
    let binaries = manifest["bin"].as_array().expect("the crate has binaries").iter();
    let binaries: BTreeSet<String> =
        binaries.map(|binary| binary["name"].as_str().expect("named").to_owned()).collect();
    assert_eq!(
        binaries, targets,
        "the binaries in tests/fuzz/Cargo.toml do not match the targets in tests/src/fuzz.rs"
    );
}

#[test]
fn every_corpus_input_passes() {
    let mut failed = Vec::new();
    let mut all_bytes = 0;
    for (target, check) in TARGETS {
        let corpus = fuzz_directory().join("corpus").join(target);
        let entries = fs::read_dir(&corpus).unwrap_or_else(|error| panic!("{target} has no corpus: {error}"));
        let mut files: Vec<PathBuf> = entries.map(|entry| entry.expect("entries are readable").path()).collect();
        files.sort();
        assert!(!files.is_empty(), "{target} has an empty corpus");
        let mut bytes = 0;
        for file in &files {
            let input = fs::read(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
            bytes += input.len() as u64;
            if catch_unwind(AssertUnwindSafe(|| check(&input))).is_err() {
                failed.push(format!("{target}: {}", file.display()));
            }
        }
        println!("{target}: {} inputs of {bytes} bytes", files.len());
        assert!(bytes <= CORPUS_BYTES_MAX, "the corpus of {target} has {bytes} bytes, minimise it");
        all_bytes += bytes;
    }
    println!("all targets: {all_bytes} bytes");
    assert!(all_bytes <= CORPORA_BYTES_MAX, "the corpora have {all_bytes} bytes");
    assert!(failed.is_empty(), "{} inputs failed; see the panics above:\n  {}", failed.len(), failed.join("\n  "));
}
