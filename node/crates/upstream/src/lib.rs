//! Layer 2: a client for other registries, used by the pull-through cache, imports and push replication.
//!
//! A remote registry is untrusted: every response has a size limit and a deadline, content is checked against its
//! digest, and every address that the registry names must pass the address rules.
//!
//! ```text
//! referrers              the referrers API and its fallback tag
//! listing, push          paged tag and repository lists; uploads and deletions
//! manifest, blob         verified downloads
//! client                 authenticated requests
//! auth                   challenges and bearer tokens
//! transport, login       requests and redirects; passwords and credential helpers
//! response               bounded bodies and error statuses
//! endpoint, usage        settings; counters and the rate-limit budget
//! egress, well_known     address rules; the addresses of public registries
//! parse                  parsers for everything that a registry sends (no I/O)
//! error                  the error type
//! ```

mod auth;
mod blob;
mod client;
mod egress;
mod endpoint;
mod error;
mod listing;
mod login;
mod manifest;
pub mod parse;
mod push;
mod referrers;
mod response;
mod transport;
mod usage;
mod well_known;

pub use blob::{BLOB_BYTES_MAX, Blob};
pub use client::Client;
pub use egress::Egress;
pub use endpoint::{Endpoint, NodeSettings, Secrets};
pub use error::{Error, ErrorKind};
pub use listing::{Catalog, Pages};
pub use manifest::{Manifest, ManifestHead};
pub use parse::Descriptor;
pub use push::Upload;
pub use referrers::referrers_tag;
pub use usage::{Budget, Counters};
pub use well_known::{is_docker_hub, well_known_url};

#[cfg(test)]
mod tests;
