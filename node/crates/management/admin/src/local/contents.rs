//! Parses what is inside an image, and keeps the results. Anyone who may push chooses the input.
//!
//! ```text
//! cache            runs each read once, in the background
//! config, source   the config blob; links to the source repository and the commit
//! ```

pub(crate) mod cache;
pub(crate) mod config;
pub(crate) mod source;

pub use cache::Cache;
