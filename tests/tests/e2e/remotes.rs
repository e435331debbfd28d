//! Other registries: caches, imports, exports, mirrors and edge sites.

mod archives;
mod cache_lifecycle;
mod cold_blobs;
mod edge_sites;
mod import;
mod mirror_names;
mod outdated_sender;
mod pull_through;
mod push_replication;
mod referrers_tags;
mod registry_profiles;
mod remote_connections;
pub(crate) mod sites;
