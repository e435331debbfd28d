//! Finds the commit that is being built: `SOURCE_COMMIT` if it is set, otherwise the HEAD of the checkout.

use std::path::Path;
use std::process::Command;

const SHORT_COMMIT_CHARS: usize = 12;

fn main() {
    println!("cargo::rerun-if-env-changed=SOURCE_COMMIT");
    let commit = std::env::var("SOURCE_COMMIT").ok().filter(|commit| !commit.is_empty()).or_else(checkout_head);
    let commit = commit.as_deref().unwrap_or("unknown");
    if commit.len() > 80 || !commit.chars().all(|char| char.is_ascii_alphanumeric() || char == '-') {
        println!("cargo::error=SOURCE_COMMIT must be a commit id, optionally with a suffix such as -dirty");
        return;
    }
    let (id, suffix) = commit.split_at(commit.find('-').unwrap_or(commit.len()));
    println!("cargo::rustc-env=BUILT_COMMIT={id:.SHORT_COMMIT_CHARS$}{suffix}");
}

fn checkout_head() -> Option<String> {
    // An unpacked source archive may be inside an unrelated repository.
    git(&["ls-files", "--error-unmatch", "build.rs"])?;
    let branch = git(&["rev-parse", "--symbolic-full-name", "HEAD"])?;
    for name in ["HEAD", "logs/HEAD", &branch] {
        // Cargo would rerun this script on every build if a watched file were missing.
        if let Some(path) = git(&["rev-parse", "--git-path", name]).filter(|path| Path::new(path).exists()) {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
