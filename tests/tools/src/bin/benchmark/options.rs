//! The command line, and the size of a run.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Parser, ValueEnum, value_parser};
use derive_more::Display;
use serde::Deserialize;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Section {
    /// Every feature through each interface, at two sizes, near and 150 ms away. Always one round
    Features,
    /// Reads, pushes and failover in three distant regions
    WideArea,
    /// Three members in a region: pull bandwidth, traffic between regions, write latency and the loss of a zone
    Members,
    /// How soon a cut-off member is unready, and whether an election makes any member unready
    Readiness,
    /// One region beside CNCF Distribution, zot and nginx: with TLS and login, and with plain HTTP
    OneRegion,
    /// Thousands of slow clients that pull or push at once. Always one round
    Rollout,
    /// The console and the management API on a large registry
    Console,
    /// The CPU time that recording a pull costs
    PullLog,
    /// Only the part of one-region with TLS and login
    Tls,
    /// Only the part of one-region with plain HTTP
    Plain,
    /// Restarts, listings and scans with many images. Always one round
    LargeRegistry,
    /// Tag PUTs and tag GETs under a gate, against ungated ones
    Gates,
    /// Searches by advisory and package in 100,000 scanned images. Always one round
    ScanFind,
    /// Cold and warm pulls through the pull-through cache
    Cache,
    /// An import beside `skopeo sync`, and at ten times the size. Always one round
    Import,
    /// An edge site that follows a central registry over a slow link with cuts. Always one round
    Edge,
    /// Layers of up to 20 GiB, with TLS and login. Needs 45 GiB of disk space
    LargeBlobs,
    /// Pushes and pulls while a bucket throttles 10% of its requests and never answers 1%. Always one round
    UnreliableBucket,
    /// Scheduled backups into MinIO, beside its client mc. Needs 15 GiB of disk space
    Backups,
}

/// How a user calls a feature.
#[derive(Clone, Copy, Debug, Deserialize, Display, PartialEq, Eq, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Interface {
    /// The CLI with an operator's key
    #[display("key")]
    Key,
    /// The CLI with a registry account
    #[display("account")]
    Account,
    /// The management API
    #[display("api")]
    Api,
    /// The console's pages and forms
    #[display("console")]
    Console,
}

/// Where the clients of the features section are.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq, ValueEnum)]
pub(crate) enum Distance {
    /// One node, without any delay
    #[display("near")]
    Near,
    /// 150 ms from a follower, which is as far from the leader and from other registries
    #[display("far")]
    Far,
}

/// A case of the large-blobs section.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Case {
    /// From the last byte to the manifest's 201, in three regions with disks. 1 and 10 GiB
    LastByteDisks,
    /// The same with buckets
    LastByteBuckets,
    /// The time and the local disk space of a push into a bucket, beside Distribution. 20 GiB
    Bucket,
    /// A push and a pull on one node, beside Distribution and zot. 1 GiB, and at most 8 GiB
    OneNode,
}

/// A situation of the rollout section.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Situation {
    /// Plain HTTP without login
    Plain,
    /// TLS, and one password that all clients share
    Tls,
    /// The same with HTTP/2
    Http2,
    /// The blobs are in a bucket
    Bucket,
    /// One of three regions, which does not have the blobs yet
    Region,
    /// The same, but the jobs have default socket buffers and send 1 MiB layers at full speed. Only pushes
    Burst,
    /// A cold pull-through cache. Only pulls
    Cache,
    /// CNCF Distribution with plain HTTP, for comparison
    Distribution,
}

/// A part of the large-registry section that follows the restarts and listings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Part {
    /// The console's main pages
    Console,
    /// A second region joins
    Join,
    /// `cluster-cli verify`
    Verify,
    /// The first region leaves. Includes the join
    Leave,
    /// A retention rule, and garbage collection
    Retention,
}

/// Runs the benchmarks of docs/benchmarks.md on loopback. Prints Markdown tables to stdout, and progress to stderr.
#[derive(Debug, Parser)]
#[command(name = "benchmark")]
pub(crate) struct Options {
    /// The sections to run
    #[arg(value_name = "SECTION")]
    #[arg(default_values = ["wide-area", "members", "one-region", "cache", "import", "edge", "console", "rollout"])]
    pub(crate) sections: Vec<Section>,
    /// A directory with longshore-node and cluster-cli. Only the features section also runs those of the previous
    /// release. Default: build them with `cargo dist`
    #[arg(long, value_name = "DIR", value_parser = programs)]
    pub(crate) programs: Option<PathBuf>,
    /// A directory with another longshore-node, which one-region also measures
    #[arg(long, value_name = "DIR", value_parser = baseline)]
    pub(crate) baseline: Option<PathBuf>,
    /// How often each measurement is repeated, up to 25. Default: 3, or 1 with --quick
    #[arg(long, value_name = "N", value_parser = value_parser!(u8).range(1..=25))]
    rounds: Option<u8>,
    /// Use small samples, to check the setup. The figures are not reliable
    #[arg(long)]
    pub(crate) quick: bool,
    /// Do not install Distribution and crane with Go
    #[arg(long)]
    pub(crate) no_install: bool,
    /// The features of the features section, separated by commas. Default: all
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub(crate) features: Vec<String>,
    /// The interfaces of the features section, separated by commas
    #[arg(long, value_name = "NAME", value_delimiter = ',', default_values = ["key", "account", "api", "console"])]
    pub(crate) interfaces: Vec<Interface>,
    /// The distances of the features section, separated by commas
    #[arg(long, value_name = "NAME", value_delimiter = ',', default_values = ["near", "far"])]
    pub(crate) distances: Vec<Distance>,
    /// Items in the small input of the features section, up to 10000. Default: that of each feature, or 2 with --quick
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(2..=10_000))]
    items: Option<u16>,
    /// The seconds after which the features section cancels an operation, up to 300
    #[arg(long, value_name = "SECONDS", default_value_t = 60, value_parser = value_parser!(u64).range(1..=300))]
    time_limit: u64,
    /// Repositories in the console section, from 1000 to 1000000. Default: 100000, or 1000 with --quick
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(1000..=1_000_000))]
    repositories: Option<u64>,
    /// Images in large-registry and backups, from 100 to 100000000. Default: 30000, or 1000 with --quick
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(100..=100_000_000))]
    images: Option<u64>,
    /// Images in each repository of the large-registry section
    #[arg(long, value_name = "N", default_value_t = 200, value_parser = value_parser!(u64).range(1..))]
    pub(crate) images_per_repository: u64,
    /// The parts of the large-registry section, separated by commas
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    #[arg(default_values = ["console", "join", "verify", "leave", "retention"])]
    pub(crate) parts: Vec<Part>,
    /// Keep a copy of the filled node of the large-registry section here, and start from it if it exists
    #[arg(long, value_name = "DIR")]
    pub(crate) keep: Option<PathBuf>,
    /// The cases of the large-blobs section, separated by commas
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    #[arg(default_values = ["last-byte-disks", "last-byte-buckets", "bucket", "one-node"])]
    pub(crate) cases: Vec<Case>,
    /// The sizes in the large-blobs section, separated by commas. Default: those of each case, or 64MiB with --quick.
    /// The backups section uses the first
    #[arg(long, value_name = "SIZE", value_delimiter = ',', value_parser = blob_size)]
    pub(crate) blob_sizes: Vec<u64>,
    /// The situations of the rollout section, separated by commas
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    #[arg(default_values = ["plain", "tls", "bucket", "region", "burst", "cache", "distribution"])]
    pub(crate) situations: Vec<Situation>,
    /// Machines that pull in the rollout section; 0 skips the pulls. Default: 5000, or 100 with --quick
    #[arg(long, value_name = "N")]
    machines: Option<u16>,
    /// Jobs that push in the rollout section; 0 skips the pushes. Default: 1000, or 20 with --quick
    #[arg(long, value_name = "N")]
    jobs: Option<u16>,
    /// The size of each layer in the rollout section, from 1KiB to 256MiB. Default: 2MiB, or 256KiB with --quick
    #[arg(long, value_name = "SIZE", value_parser = layer_size)]
    layer_size: Option<u64>,
}

impl Options {
    pub(crate) fn rounds(&self) -> usize {
        self.rounds.map_or(if self.quick { 1 } else { 3 }, usize::from)
    }

    pub(crate) fn items(&self) -> Option<usize> {
        self.items.map(usize::from).or(self.quick.then_some(2))
    }

    pub(crate) fn time_limit(&self) -> Duration {
        Duration::from_secs(self.time_limit)
    }

    pub(crate) fn images(&self) -> u64 {
        self.images.unwrap_or(if self.quick { 1000 } else { 30_000 })
    }

    pub(crate) fn repositories(&self) -> u64 {
        self.repositories.unwrap_or(if self.quick { 1000 } else { 100_000 })
    }

    pub(crate) fn machines(&self) -> usize {
        self.machines.map_or(if self.quick { 100 } else { 5000 }, usize::from)
    }

    pub(crate) fn jobs(&self) -> usize {
        self.jobs.map_or(if self.quick { 20 } else { 1000 }, usize::from)
    }

    pub(crate) fn layer_bytes(&self) -> u64 {
        self.layer_size.unwrap_or(if self.quick { 256 << 10 } else { 2 << 20 })
    }

    /// Shortens a measurement in a quick run.
    pub(crate) fn scaled(&self, full: Duration) -> Duration {
        if self.quick { full / 8 } else { full }
    }
}

fn layer_size(text: &str) -> Result<u64, String> {
    let bytes = domain::units::parse_size(text).map_err(|error| error.to_string())?;
    if (1 << 10..=256 << 20).contains(&bytes) { Ok(bytes) } else { Err("use a size from 1KiB to 256MiB".to_owned()) }
}

fn blob_size(text: &str) -> Result<u64, String> {
    let bytes = domain::units::parse_size(text).map_err(|error| error.to_string())?;
    if (1 << 20..=1 << 40).contains(&bytes) { Ok(bytes) } else { Err("use a size from 1MiB to 1TiB".to_owned()) }
}

fn programs(text: &str) -> Result<PathBuf, String> {
    directory_with(text, "longshore-node").and(directory_with(text, "cluster-cli"))
}

fn baseline(text: &str) -> Result<PathBuf, String> {
    directory_with(text, "longshore-node")
}

fn directory_with(text: &str, program: &str) -> Result<PathBuf, String> {
    let directory = Path::new(text).canonicalize().ok().filter(|directory| directory.join(program).is_file());
    directory.ok_or_else(|| format!("it has no {program}; run `cargo dist` and pass target/dist"))
}
