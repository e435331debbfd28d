//! Layer 1: checks the registry's name as a client meets it: the delegation, the name servers and the registry's port.
//!
//! `cluster-cli dns check` runs these checks from the operator's machine. The nodes run them for `status`, `doctor` and
//! the console, and before they order a certificate.
//!
//! ```text
//! schedule         when a node checks, and when it forgets its results
//! findings         what the answers and the probes mean for clients and for a CA
//! report           the results of a check
//! delegation       compares what the parent zone says with the cluster's name servers
//! parent           finds the parent zone's servers, and asks them
//! probe            connects to a member's name server and registry
//! client           a minimal DNS client
//! record           the records that the parent zone needs
//! ```

mod client;
mod delegation;
pub mod findings;
mod parent;
mod probe;
mod record;
pub mod report;
pub mod schedule;

pub use client::{NameServer, Response, new_message, parse_name};
pub use delegation::{Assessment, Delegation, Fault, Server, Zone, is_private};
pub use parent::{Referral, ask_parent, find_parents, is_within, probe_through_resolvers, system_resolvers};
pub use probe::{has_route, probe_name_server, probe_registry};
pub use record::{DELEGATION_TTL_S, Record, delegation_records};
