//! The command line, and the size of a run.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Parser, ValueEnum, value_parser};

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Section {
    /// Reads, pushes and failover in three distant regions
    WideArea,
    /// One region beside CNCF Distribution, zot and nginx
    OneRegion,
    /// The console and the management API on a large registry
    Console,
    /// The cost of TLS and authentication
    Tls,
    /// Cold and warm pulls through the pull-through cache
    Cache,
    /// An import beside `skopeo sync`, and at ten times the size. Always one round
    Import,
}

/// Runs the benchmarks of docs/benchmarks.md on loopback. Prints Markdown tables to stdout, and progress to stderr.
#[derive(Debug, Parser)]
#[command(name = "benchmark")]
pub(crate) struct Options {
    /// The sections to run
    #[arg(value_name = "SECTION", default_values = ["wide-area", "one-region", "cache", "import", "console"])]
    pub(crate) sections: Vec<Section>,
    /// A directory with longshore-node and cluster-cli of this version. Default: build them with `cargo dist`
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
    /// Repositories in the console section, from 1000 to 1000000. Default: 100000, or 1000 with --quick
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(1000..=1_000_000))]
    repositories: Option<u64>,
}

impl Options {
    pub(crate) fn rounds(&self) -> usize {
        self.rounds.map_or(if self.quick { 1 } else { 3 }, usize::from)
    }

    pub(crate) fn repositories(&self) -> u64 {
        self.repositories.unwrap_or(if self.quick { 1000 } else { 100_000 })
    }

    /// Shortens a measurement in a quick run.
    pub(crate) fn scaled(&self, full: Duration) -> Duration {
        if self.quick { full / 8 } else { full }
    }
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
