//! Command-line arguments of `bench`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::target::Target;
use crate::value_parsers::{bytes, duration_ms};

const EXAMPLES: &str = "\
Examples:
  cluster-cli bench push http://127.0.0.1:5001                           64 MiB blobs
  cluster-cli bench push http://127.0.0.1:5001 --size 1MiB --count 256
  cluster-cli bench pull http://127.0.0.1:5001 http://127.0.0.1:5003     spread over two regions
  cluster-cli bench manifests http://127.0.0.1:5001 --count 5000 --json
  cluster-cli bench pull http://ci:SECRET@127.0.0.1:5001                  with credentials
  cluster-cli bench push http://127.0.0.1:5001 --compare-with http://127.0.0.1:5000   compare two registries
  cluster-cli bench pull https://registry.example.com --ca-file registry.crt

Works with any registry that speaks the OCI distribution protocol over HTTP/1.1.
Pushed data is not deleted afterwards.";

/// The benchmark to run.
#[derive(Debug, Subcommand)]
pub(crate) enum BenchCommand {
    /// Measure blob push throughput
    #[command(after_help = EXAMPLES)]
    Push(BlobArgs),
    /// Measure blob pull throughput (pushes the blobs first)
    #[command(after_help = EXAMPLES)]
    Pull(PullArgs),
    /// Measure manifest pushes, then manifest pulls by tag
    #[command(after_help = EXAMPLES)]
    Manifests(ManifestArgs),
}

/// Target and output options shared by all benchmarks.
#[derive(Args, Clone, Debug)]
pub(crate) struct CommonArgs {
    /// Registries to benchmark; connections are spread across them
    #[arg(value_name = "URL", required = true, value_parser = Target::parse)]
    pub(crate) targets: Vec<Target>,
    /// Baseline registry to compare with, measured in alternating rounds
    #[arg(long, value_name = "URL", value_parser = Target::parse)]
    pub(crate) compare_with: Option<Target>,
    /// End each measurement after this time, even if its count is not reached
    #[arg(long, value_name = "DURATION", value_parser = duration_ms, conflicts_with = "compare_with")]
    pub(crate) time_limit: Option<u64>,
    /// Report the CPU time per operation of this local server process (Linux); repeat for several processes
    #[arg(long, value_name = "PID", conflicts_with = "compare_with")]
    pub(crate) server_pid: Vec<u32>,
    /// CA bundle (PEM) for https:// URLs. Default: the system trust store
    #[arg(long = "ca-file", value_name = "FILE")]
    pub(crate) ca: Option<PathBuf>,
    /// Repository to push to
    #[arg(long, value_name = "NAME", default_value = "bench/longshore")]
    pub(crate) repository: String,
    /// Directory in which to measure local disk throughput for comparison
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub(crate) directory: PathBuf,
    /// Skip measuring this machine's hash and disk throughput
    #[arg(long)]
    pub(crate) no_machine: bool,
    /// Print one JSON object per result
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct BlobArgs {
    #[command(flatten)]
    pub(crate) common: CommonArgs,
    /// Size of each blob
    #[arg(long, value_name = "SIZE", default_value = "64MiB", value_parser = parse_size)]
    pub(crate) size: usize,
    /// Number of blobs to transfer
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    pub(crate) count: u64,
    /// Number of concurrent connections
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub(crate) connections: u16,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct PullArgs {
    #[command(flatten)]
    pub(crate) blobs: BlobArgs,
    /// Number of different blobs to push first and then pull in turn
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    pub(crate) distinct: u64,
    /// Verify the digest of every pulled blob, as Docker and containerd do
    #[arg(long)]
    pub(crate) check: bool,
    /// Send HEAD requests instead of downloading the blobs
    #[arg(long, conflicts_with = "check")]
    pub(crate) head: bool,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct ManifestArgs {
    #[command(flatten)]
    pub(crate) common: CommonArgs,
    /// Number of manifests to push
    #[arg(long, value_name = "N", default_value_t = 2000)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    pub(crate) count: u64,
    /// Total number of manifest pulls. Default: one per manifest
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    pub(crate) gets: Option<u64>,
    /// Number of concurrent connections
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub(crate) connections: u16,
}

/// Parses a size from 1 KiB to 8 GiB, such as `64MiB`, `1MB` or `100000`.
fn parse_size(text: &str) -> Result<usize, String> {
    let bytes = text.parse::<u64>().or_else(|_| bytes(text))?;
    let bytes = Some(bytes).filter(|bytes| (1 << 10..=8 << 30).contains(bytes)).and_then(|bytes| bytes.try_into().ok());
    bytes.ok_or_else(|| "expected a size from 1KiB to 8GiB".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_accepts_units_and_enforces_bounds() {
        assert_eq!(parse_size("64MiB"), Ok(64 << 20));
        assert_eq!(parse_size("1MB"), Ok(1_000_000));
        for invalid in ["", "MiB", "64 gigs", "9GiB", "12", "-1MiB"] {
            assert!(parse_size(invalid).is_err(), "{invalid}");
        }
    }
}
