//! Upstreams, imports, mirrors and the progress of exports.

mod common;
pub mod exports;
pub mod imports;
pub mod mirrors;
pub mod upstreams;

pub use self::common::Versioned;
