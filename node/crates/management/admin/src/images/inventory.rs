//! Lists, measures and searches the repositories, tags and images that a caller may see.
//!
//! Queries read the local state, and ask peers only for the progress of an image that is still replicating. Each module
//! depends only on modules listed below it:
//!
//! ```text
//! image, images, unused          one image; listings of tags and manifests; images that nothing pulls
//! repositories, usage, search    repositories; the prefix tree; search
//! summary, replicas              an image's row in a listing; its state in each region
//! folding, version_order         the tags that only attach signatures; sorting tags as versions
//! contents                       reads config blobs, charts and SBOMs
//! attachments                    signatures, SBOMs and attestations
//! tree, document                 what an image references; the displayed fields of a manifest
//! query                          runs a query on the index and a view of the same revision
//! page                           cursors and other arguments
//! ```

mod attachments;
mod contents;
mod document;
mod folding;
mod image;
mod images;
mod page;
mod query;
mod replicas;
mod repositories;
mod search;
mod summary;
mod tree;
mod unused;
mod usage;
mod version_order;

pub(crate) use contents::read_small_blob;
pub use contents::{PAGE_WAIT, REQUEST_WAIT, add_contents, download_blob};
pub(crate) use document::Outline;
pub use image::image;
pub use images::{TAG_ORDERS, images, tags};
pub use page::QUERY_CHARS_MAX;
pub(crate) use page::parse_prefix;
pub use query::maintain;
pub use repositories::{repositories, repository};
pub use search::{SEARCH_KINDS, search};
pub use unused::unused;
pub use usage::usage;
