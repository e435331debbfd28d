//! Layer 8: identifies this build. The crate changes with every commit, so only the two programs import it.

use std::sync::LazyLock;

pub const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// The abbreviated commit id, or "unknown" for a build outside a checkout without `SOURCE_COMMIT`.
pub const COMMIT: &str = env!("BUILT_COMMIT");

/// A copy of `state::FORMAT_LEVEL` for `cluster-cli`, which cannot import it. The node compiles only if they are equal.
pub const FORMAT_LEVEL: u32 = 21;

/// The format level of the oldest release whose nodes `cluster-cli` can use.
pub const FORMAT_LEVEL_MIN: u32 = 20;

/// The text of `--version`.
pub fn summary() -> &'static str {
    static SUMMARY: LazyLock<String> =
        LazyLock::new(|| format!("{RELEASE} (commit {COMMIT}, format level {FORMAT_LEVEL})"));
    &SUMMARY
}
