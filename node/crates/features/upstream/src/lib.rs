//! Layer 2: a client for other registries, used by the pull-through cache, imports and push replication.
//!
//! A remote registry is untrusted: every response has a size limit and a deadline, content is checked against its
//! digest, and every address that the registry names must pass the address rules.
//!
//! ```text
//! referrers, feed        the referrers API and its fallback tag; the event feed of another Longshore cluster
//! listing, vendor_api    paged tag and repository lists; a product's own API
//! push, upload           manifest uploads and deletions; blob uploads
//! ranges                 parallel downloads from another Longshore cluster
//! manifest, blob         verified downloads
//! exchange               the login and the retries around each request
//! client                 construction, and checks of the registry's health
//! auth                   challenges and bearer tokens
//! transport, login       requests and redirects; passwords and credential helpers
//! response               bounded bodies and error statuses
//! endpoint, usage        settings; counters and the rate-limit budget
//! slots                  limits the concurrent requests of a mirror
//! throttle, chunking     pauses after a 429; the size of an upload's requests (no I/O)
//! egress, well_known     address rules; the addresses of public registries
//! parse                  parsers for everything that a registry sends (no I/O)
//! error                  the error type
//! ```

mod auth;
mod blob;
mod chunking;
mod client;
mod egress;
mod endpoint;
mod error;
mod exchange;
mod feed;
mod listing;
mod login;
mod manifest;
pub mod parse;
mod push;
mod ranges;
mod referrers;
mod response;
mod slots;
mod throttle;
mod transport;
mod upload;
mod usage;
mod vendor_api;
mod well_known;

pub use blob::{BLOB_BYTES_MAX, Blob};
pub use chunking::UploadLimit;
pub use client::Client;
pub use egress::Egress;
pub use endpoint::{Endpoint, NodeSettings, Secrets};
pub use error::{Error, ErrorKind};
pub use feed::{FeedCursor, FeedEvent, FeedPage, FeedPoll, HistoryCheck, HistoryMark, parse_feed_page};
pub use listing::{Catalog, Pages};
pub use manifest::{Manifest, ManifestHead};
pub use parse::Descriptor;
pub use upload::{BlobReader, Upload};
pub use usage::{Budget, Counters};
pub use well_known::{is_docker_hub, normalize_url, well_known_url};

#[cfg(test)]
mod tests;
