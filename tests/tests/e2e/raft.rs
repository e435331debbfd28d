//! Consensus: consistency, leadership, leases and snapshots.

mod consensus;
mod cross_region_consistency;
mod derived_timing;
mod latency_commands;
mod leader_failover;
mod leader_placement;
mod linearizability;
mod network_partition;
mod outdated_state;
mod quorum;
mod read_leases;
mod snapshots;
mod state_determinism;
