//! Regions, members and their status.

pub mod admission;
pub mod backup;
mod dns_effects;
pub mod join;
pub mod kept_files;
pub mod latency;
pub mod leader;
pub mod links;
pub mod merge;
pub mod overview;
mod protections;
pub mod regions;
mod restore;
pub mod status;
pub mod sync;
