//! Regions with default settings, on hosts with the TCP defaults of Debian and Ubuntu.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use tempfile::TempDir;
use tests::operator::Operator;
use tests::registry::Registry;
use tokio::time::Instant;

use crate::journal::Journal;
use crate::journal_writer::JournalWriter;
use crate::link::Link;
use crate::runner::runs_dir;
use crate::scenario::Scenario;
use crate::testbed::{Host, Member, Testbed};
use crate::tool;

pub(crate) const MIB: u64 = 1 << 20;
pub(crate) const TIMEOUT: Duration = Duration::from_mins(30);

/// The network between two regions. Each direction has this bandwidth and this loss.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Path {
    pub(crate) mbit: u64,
    pub(crate) round_trip_ms: u64,
    pub(crate) loss_percent: f64,
    pub(crate) queue_ms: u64,
}

impl Path {
    pub(crate) const fn new(mbit: u64, round_trip_ms: u64, loss_percent: f64) -> Path {
        Path { mbit, round_trip_ms, loss_percent, queue_ms: 50 }
    }

    pub(crate) fn link(self) -> Link {
        Link {
            delay_us: self.round_trip_ms * 500,
            loss_ppm: (self.loss_percent * 10_000.0).round() as u64,
            rate: self.mbit * 125_000,
            queue_ms: Some(self.queue_ms),
            ..Link::default()
        }
    }
}

impl FromStr for Path {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Path, Self::Err> {
        let parse = || {
            let mut fields = text.splitn(3, ',');
            Some(Path::new(fields.next()?.parse().ok()?, fields.next()?.parse().ok()?, fields.next()?.parse().ok()?))
        };
        let path = parse().filter(|path| (0.0..100.0).contains(&path.loss_percent));
        path.ok_or("expected Mbit/s, a round trip in ms and a loss in percent, such as 500,150,0.1")
    }
}

impl fmt::Display for Path {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} Mbit/s, {} ms, {}% loss", self.mbit, self.round_trip_ms, self.loss_percent)
    }
}

pub(crate) fn mbit(bytes: u64, took: Duration) -> f64 {
    bytes as f64 / 125_000.0 / took.as_secs_f64()
}

pub(crate) async fn time<T>(work: impl Future<Output = Result<T, String>>) -> Result<Duration, String> {
    let started = Instant::now();
    work.await.map(|_| started.elapsed())
}

pub(crate) fn scratch_directory() -> Result<TempDir, String> {
    tempfile::tempdir().map_err(|error| format!("cannot create a temporary directory: {error}"))
}

pub(crate) struct Regions {
    pub(crate) testbed: Testbed,
}

impl Regions {
    /// Creates hosts whose default is CUBIC, and starts no node.
    pub(crate) fn create(host: &Host, count: usize, path: Path) -> Result<Regions, String> {
        Regions::create_for(host, Scenario::wide_area(count), path)
    }

    pub(crate) fn create_for(host: &Host, scenario: Scenario, path: Path) -> Result<Regions, String> {
        let logs = runs_dir().join(format!("links-{}", std::process::id()));
        std::fs::create_dir_all(&logs).map_err(|error| format!("{}: {error}", logs.display()))?;
        let recorder = JournalWriter::start(Journal { scenario: "links".to_owned(), ..Journal::default() });
        // An edge site reaches the registry through the simulated network.
        let scenario = Scenario { settings: &[("http.listen", "\"0.0.0.0:5000\"")], ..scenario };
        let testbed = Testbed::create(host, &scenario, None, &logs, recorder)?;
        testbed.wan.set_baseline(|_| path.link());
        testbed.members.iter().try_for_each(|member| member.set_tcp_defaults("cubic"))?;
        let regions = Regions { testbed };
        for index in 0..regions.testbed.members.len() {
            regions.configure(index, "http", &format!("public_url = \"http://{}\"", regions.member(index).http))?;
        }
        Ok(regions)
    }

    pub(crate) async fn start(host: &Host, count: usize, path: Path) -> Result<Regions, String> {
        let regions = Regions::create(host, count, path)?;
        regions.form_cluster(count).await?;
        Ok(regions)
    }

    /// Lets the last region join as a witness.
    pub(crate) fn with_witness(mut self) -> Regions {
        self.testbed.members.last_mut().into_iter().for_each(|member| member.identity.is_witness = true);
        self
    }

    /// Imitates kernels without BBR.
    pub(crate) fn forbid_bbr(&self) -> Result<(), String> {
        self.testbed.members.iter().try_for_each(|member| member.set_tcp_defaults("lock cubic"))
    }

    /// Adds a setting to a node that has not started.
    pub(crate) fn configure(&self, index: usize, section: &str, line: &str) -> Result<(), String> {
        let file = self.member(index).config();
        let text = std::fs::read_to_string(file).map_err(|error| error.to_string())?;
        let heading = format!("[{section}]\n");
        let (before, after) = text.split_once(&heading).unwrap_or((&text, ""));
        std::fs::write(file, format!("{before}{heading}{line}\n{after}")).map_err(|error| error.to_string())
    }

    /// The first `count` regions become a cluster, which the first one leads.
    pub(crate) async fn form_cluster(&self, count: usize) -> Result<(), String> {
        self.testbed.form_cluster(count).await?;
        self.cli(0, &format!("leader pin {}", self.member(0).identity.region)).await?;
        tool::until(Duration::from_mins(2), || async {
            let status = self.testbed.cluster_status().await?;
            let mut is_ready = status.regions.iter().flat_map(|region| &region.members).all(|member| member.is_ready);
            let members = &self.testbed.members[..count];
            // A node's status lists no link to a witness.
            let sources = members.iter().filter(|member| !member.identity.is_witness).count();
            for member in members {
                is_ready &= member.status().await?.measured_peers + 1 >= sources;
            }
            if is_ready { Ok(()) } else { Err("a region is not ready".to_owned()) }
        })
        .await
    }

    pub(crate) fn member(&self, index: usize) -> &Member {
        &self.testbed.members[index]
    }

    pub(crate) fn registry(&self, index: usize) -> Registry {
        Registry::at(self.member(index).http.to_string())
    }

    /// The name under which a client in a region pushes or pulls the tag `v1`.
    pub(crate) fn reference(&self, index: usize, repository: &str) -> String {
        format!("{}/{repository}:v1", self.member(index).http)
    }

    pub(crate) async fn cli(&self, index: usize, command: &str) -> Result<(), String> {
        Operator(self.member(index).endpoint()).try_run(command).await.map(drop)
    }

    /// Keeps a repository in the first region, so that a pull elsewhere is cold.
    pub(crate) async fn keep_local(&self, repository: &str) -> Result<(), String> {
        self.cli(0, &format!("policy set {repository} --durability local --placement {} --yes", self.member(0).name))
            .await
    }

    /// Waits until a region has stored `count` blobs from the others.
    pub(crate) async fn await_blobs(&self, index: usize, count: u64) -> Result<(), String> {
        tool::until(TIMEOUT, || async {
            let stored = self.member(index).status().await?.fetched_blobs;
            if stored >= count { Ok(()) } else { Err(format!("{stored} of {count} blobs have arrived")) }
        })
        .await
    }
}
