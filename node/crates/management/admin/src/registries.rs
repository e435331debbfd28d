//! Exchanges images with other registries, edge sites and files.

pub mod export;
pub mod remotes;
pub mod reseal;
pub mod sites;
