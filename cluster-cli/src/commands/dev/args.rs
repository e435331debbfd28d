//! Arguments of `dev`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use domain::Durability;
use domain::limits::MEMBERS_PER_REGION_MAX;

use crate::value_parsers::durability;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub(crate) enum Profile {
    /// Derive the timeouts from measured round trips
    Auto,
    /// For round-trip times of a few milliseconds
    Lan,
    /// For round-trip times of 50 to 250 ms
    Wan,
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  cluster-cli dev                            start or resume three regions, with data in ./longshore-dev
  cluster-cli dev --demo                     also push three images, and pull them from the other regions
  cluster-cli dev --regions 5                start five regions
  cluster-cli dev --regions 1 --members 3    start one region with the members paris-1, paris-2 and paris-3
  cluster-cli dev --ephemeral                delete all data on exit
  cluster-cli dev --scan                     also run a scan worker
  kill -9 PID                                simulate an outage; press Enter to restart the node

The ports go to the members of the first region, then to those of the second, and so on. You can raise --regions and
--members later: existing members keep their names and ports, and new ones get the next ports.")]
pub(crate) struct Dev {
    /// Number of regions
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=7))]
    pub(crate) regions: u16,
    /// Number of members in each region. Each is one node
    #[arg(long, value_name = "N", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=MEMBERS_PER_REGION_MAX as i64))]
    pub(crate) members: u16,
    /// Data directory
    #[arg(long, value_name = "DIR", default_value = "longshore-dev", conflicts_with = "ephemeral")]
    pub(crate) data: PathBuf,
    /// Use a temporary data directory and delete it on exit
    #[arg(long)]
    pub(crate) ephemeral: bool,
    /// Path to longshore-node. Default: the binary next to cluster-cli, or a fresh build under `cargo run`
    #[arg(long, value_name = "FILE")]
    pub(crate) node_binary: Option<PathBuf>,
    /// Raft timing profile
    #[arg(long, value_enum, ignore_case = true, default_value = "auto")]
    pub(crate) profile: Profile,
    /// Regions that must store a push before it is acknowledged: local, majority, all or a number
    #[arg(long, value_name = "LEVEL", default_value = "majority", value_parser = durability)]
    pub(crate) durability: Durability,
    /// Push generated images under demo/ to different regions, and pull them from the others
    #[arg(long)]
    pub(crate) demo: bool,
    /// Allow anonymous pushes and pulls
    #[arg(long)]
    pub(crate) open: bool,
    /// Scan images for vulnerabilities. Needs Trivy
    #[arg(long)]
    pub(crate) scan: bool,
    /// Registry port of the first node. The other nodes use consecutive ports
    #[arg(long, value_name = "PORT", default_value_t = 5001, value_parser = clap::value_parser!(u16).range(1..=65_000))]
    pub(crate) http_port: u16,
    /// Peer port of the first node. The other nodes use consecutive ports
    #[arg(long, value_name = "PORT", default_value_t = 7001, value_parser = clap::value_parser!(u16).range(1..=65_000))]
    pub(crate) peer_port: u16,
}
