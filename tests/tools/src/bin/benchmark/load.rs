//! Generates load with `cluster-cli bench`, which fails on any wrong response.

use std::path::PathBuf;
use std::time::Duration;

use serde::Deserialize;
use tests::cluster::{HttpTransport, Region};
use tokio::process::Command;

use crate::options::Options;
use crate::tools::{self, COMMAND_TIMEOUT};

/// A time limit gives slow and fast servers runs of the same length.
const TIME_LIMIT: Duration = Duration::from_millis(1500);

/// A running server, as the client sees it.
pub(crate) struct Target {
    pub(crate) url: String,
    pub(crate) pids: Vec<u32>,
    pub(crate) certificate: Option<PathBuf>,
}

impl From<&Region> for Target {
    fn from(region: &Region) -> Target {
        let is_plain = region.transport == HttpTransport::Plain;
        Target {
            url: if is_plain { format!("http://{}", region.registry()) } else { region.registry() },
            pids: vec![region.process().id()],
            certificate: (!is_plain).then(|| region.data().with_file_name("registry.crt")),
        }
    }
}

#[derive(Clone, Copy, Debug, Deserialize)]
pub(crate) struct Sample {
    pub(crate) per_second: f64,
    pub(crate) server_cpu_ms: f64,
}

/// Returns one sample, or two for `manifests`: the PUTs and the GETs.
pub(crate) async fn run(options: &Options, target: &Target, arguments: &str) -> Result<Vec<Sample>, String> {
    run_for(options.scaled(TIME_LIMIT), target, arguments).await
}

pub(crate) async fn run_for(time_limit: Duration, target: &Target, arguments: &str) -> Result<Vec<Sample>, String> {
    let mut cli = Command::from(tests::binaries::cli());
    cli.arg("bench").args(arguments.split(' ')).args([&target.url, "--no-machine", "--json"]);
    cli.arg(format!("--time-limit={}ms", time_limit.as_millis()));
    cli.args(target.pids.iter().map(|pid| format!("--server-pid={pid}")));
    if let Some(certificate) = &target.certificate {
        cli.arg("--ca-file").arg(certificate);
    }
    let (stdout, _) = tools::run(&mut cli, COMMAND_TIMEOUT).await?;
    let parse = |line| serde_json::from_str(line).map_err(|error| format!("cannot parse the result {line}: {error}"));
    stdout.lines().map(parse).collect()
}

/// The settings of a new installation, where the test harness has others that affect speed.
pub(crate) fn default_cluster() -> tests::cluster::Options {
    let settings = vec![("storage.prefixes_max", tests::config::quoted("2s"))];
    tests::cluster::Options { profile: "auto", settings, ..Default::default() }
}
