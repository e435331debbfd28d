//! Layer 0: the domain types shared by all other crates.
//!
//! Digests, names, references, identifiers and manifests are parsed once at the boundary and are valid from then on.
//! This crate does no I/O and reads no clock. It parses only client input: manifests, paths, queries and headers, as
//! defined by the OCI specifications. Keeping the parsers here lets `tests/fuzz` fuzz them without building other
//! crates.
//!
//! ```text
//! rate_limit, site                         rate limits of registry clients; names and states of edge sites
//! bandwidth                                bandwidth limits by weekday and time of day
//! deletion_budget                          how much may be deleted per day
//! rejection                                a reason with its remedy
//! severity                                 severities of vulnerabilities
//! image_name, short_digest                 image names and digests as people type or paste them
//! reference, upload_id, correlation_id     manifest references, upload session ids, request ids
//! token                                    join, enrollment and OIDC login tokens
//! audit, event, calendar                   audit records, event types, timestamps
//! role                                     operator roles, and the names of accounts
//! repository, tag, region, ids             names and identifiers
//! actor, network                           who made a change; CIDR blocks
//! manifest, content_range, durability      manifest parsing, upload chunk ranges, durability policies
//! path, query, range, entity_tag           parsers for request URLs and headers
//! digest, media_type, limits, fair_share   digests, media types, limits, fair sharing of slots
//! units, encoding                          sizes and durations; encodings of text files
//! text                                     reading and escaping user-supplied text
//! injected                                 injected bugs for mutation testing
//! ```

pub mod actor;
pub mod audit;
pub mod bandwidth;
pub mod calendar;
pub mod content_range;
pub mod correlation_id;
pub mod deletion_budget;
pub mod digest;
pub mod durability;
pub mod encoding;
pub mod entity_tag;
pub mod event;
pub mod fair_share;
pub mod ids;
pub mod image_name;
pub mod injected;
pub mod limits;
pub mod manifest;
pub mod media_type;
pub mod network;
pub mod path;
pub mod query;
pub mod range;
pub mod rate_limit;
pub mod reference;
pub mod region;
mod rejection;
pub mod repository;
pub mod role;
pub mod severity;
pub mod short_digest;
pub mod site;
pub mod tag;
pub mod text;
pub mod token;
pub mod units;
pub mod upload_id;

pub use correlation_id::CorrelationId;
pub use digest::{Algorithm, Digest};
pub use durability::Durability;
pub use ids::{
    Blake3Root, Boot, ClusterId, Incarnation, InvitationId, JoinAttemptId, KeyId, MemberId, NodeId, RegionId,
    ReplicaId, RequestId, Revision, StorageKind, StoreApplicant, StoreId, StoreIdentity,
};
pub use network::Network;
pub use range::ByteRange;
pub use reference::Reference;
pub use region::{AvailabilityZone, Coordinates, MemberName, RegionName};
pub use rejection::Rejection;
pub use repository::RepositoryName;
pub use role::Role;
pub use severity::Severity;
pub use short_digest::ShortDigest;
pub use tag::Tag;
pub use token::{Token, TokenKind};
pub use upload_id::UploadId;
