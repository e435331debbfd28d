//! Replication, placement and routing between regions.

pub(crate) mod availability;
mod broken_links;
mod bulk_round_trips;
pub(crate) mod deletion_guard;
mod distant_links;
mod dns_name;
pub(crate) mod geo_dns;
mod push_round_trips;
mod relay_chain;
mod replication;
mod residency;
mod slow_links;
mod stand_ins;
mod transfer_progress;
mod wan_latency;
