//! Helpers for the tests of every crate. Product crates use this crate only as a dev-dependency.

pub mod golden;
pub mod ports;
pub mod skip;

// Cargo.toml names these only to enable their features.
use {proptest as _, serde_json as _, tokio as _};

/// True in continuous integration, where a test may neither skip silently nor rewrite its fixture.
fn is_ci() -> bool {
    std::env::var("CI").is_ok_and(|value| !["", "0", "false"].contains(&value.to_lowercase().as_str()))
}
