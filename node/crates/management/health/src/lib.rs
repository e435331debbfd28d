//! Layer 7: the status of a cluster, and what it means. Nothing here does I/O.
//!
//! `cluster-cli status`, the management API and the console all use this crate, so they agree on what is wrong.
//!
//! ```text
//! verdict, remedies                one sentence about the cluster; the next step for each problem
//! problems, wire, places           problems and warnings; conversion from gRPC; locations by name
//! backups                          the age and the gaps of scheduled backups
//! remotes, fault_tolerance         wording for upstreams, imports and mirrors; which failures would stop writes
//! links, pushes, rotation          broken links; what a client gets for a push; where DNS sends clients
//! name                             combines the nodes' checks of the registry's DNS name
//! cluster, images                  status types; the name of an image, and whether it can be pulled
//! leases, units, cloud_regions     read lease states; formatting of figures; locations of cloud regions
//! codes                            the status codes, with their meanings and next steps
//! aggregate                        derives a region's status from its members
//! ```

pub mod aggregate;
pub mod backups;
pub mod cloud_regions;
pub mod cluster;
pub mod codes;
pub mod fault_tolerance;
#[cfg(test)]
mod fixtures;
pub mod images;
pub mod leases;
pub mod links;
pub mod name;
pub mod places;
pub mod problems;
pub mod pushes;
pub mod remedies;
pub mod remotes;
pub mod rotation;
pub mod units;
pub mod verdict;
pub mod wire;
