//! A cluster with TLS and login, a remote registry and a webhook receiver. Proxies count connections and add delay.
//!
//! A near cluster is one node. A distant one has two regions, and the clients use the follower. The clients, the leader
//! and the remote registry are then each one round trip away from it.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use tempfile::TempDir;
use tests::client::Client;
use tests::cluster::{self, Cluster, HttpTransport, Region, WAIT_TIMEOUT};
use tests::config::quoted;
use tests::console::Visitor;
use tests::proxy::Proxy;
use tests::receiver::Receiver;
use tests::signing::SigningKey;
use tests::source_registry::SourceRegistry;
use tests::{certificate, wait};
use tokio::time::Instant;

use super::bystander::Bystander;
use super::cli::Cli;
use super::results::Cost;
use super::template::Values;
use crate::backups::await_backup;
use crate::options::Distance;
use crate::tools::{self, cpu_time};

const ROUND_TRIP: Duration = Duration::from_millis(150);
/// The highest format level of the previous release.
const PREVIOUS_FORMAT_LEVEL: u64 = 20;
/// Has the role `operate`, and may pull, push, delete and report everywhere.
const ROBOT: &str = "bench";
/// Annotations of 100 bytes each, which make an object of 100 kB.
const ANNOTATIONS: usize = 1000;

pub(super) struct Testbed {
    pub(super) cluster: Cluster,
    pub(super) remote: SourceRegistry,
    /// Uses the leader's admin socket.
    pub(super) local_cli: Cli,
    pub(super) is_previous_release: bool,
    /// At a distance, its wait would only show the round trips.
    pub(super) bystander: Option<Bystander>,
    distance: Distance,
    /// The nodes may import from this directory.
    files: TempDir,
    secret: String,
    receiver: Receiver,
    peer_proxy: Proxy,
    registry_proxy: Proxy,
    remote_proxy: Proxy,
}

/// Totals since the cluster has started.
pub(super) struct Counters {
    /// Of all nodes.
    pub(super) cpu: Duration,
    /// Includes the ticks of cluster time.
    pub(super) log_entries: u64,
    /// From the clients to their node. Those that a command opens to the other node are not counted.
    pub(super) connections: u64,
}

async fn proxy_to(target: String) -> Result<Proxy, String> {
    let proxy = Proxy::listen().await.map_err(|error| format!("cannot start a proxy: {error}"))?;
    proxy.set_target(target);
    Ok(proxy)
}

impl Testbed {
    /// There is no delay before [`Testbed::add_delays`], which keeps the setup short.
    pub(super) async fn start(distance: Distance) -> Result<Testbed, String> {
        let regions = if distance == Distance::Far { 2 } else { 1 };
        let files = tools::scratch_directory()?;
        let options = cluster::Options {
            transport: HttpTransport::Https,
            meshed: regions > 1,
            settings: vec![
                // The harness's scan worker has no TLS.
                ("http.plain", "true".to_owned()),
                ("import.directories", format!("[{}]", quoted(files.path().display()))),
            ],
            ..cluster::Options::default()
        };
        let mut cluster = Cluster::start(regions, options).await;
        if regions > 1 {
            cluster.make_leader(0).await;
        }
        let is_previous_release = cluster.await_newest_level().await <= PREVIOUS_FORMAT_LEVEL;
        // `Options::login` blocks the thread, which would delay the measurements of other clusters.
        let local_cli = Cli::new(cluster.directory().join("local"), Some(cluster.regions[0].endpoint()));
        let secret = local_cli.run(&format!("robot create {ROBOT}")).await?.text.trim().to_owned();
        local_cli.run(&format!("grant {ROBOT} all,report /")).await?;
        local_cli.run(&format!("role set {ROBOT} operate")).await?;
        local_cli.run("access require-login").await?;
        cluster.regions.iter_mut().for_each(|region| region.login = Some(format!("{ROBOT}:{secret}")));
        let bystander = match distance {
            Distance::Near => Some(Bystander::start(cluster.at(0)).await?),
            Distance::Far => None,
        };
        let remote = SourceRegistry::in_memory().await;
        let peer_proxy = proxy_to(cluster.regions[regions - 1].peer.to_string()).await?;
        let registry_proxy = proxy_to(cluster.regions[regions - 1].http.to_string()).await?;
        let remote_proxy = proxy_to(remote.address()).await?;
        let receiver = Receiver::plain([127, 0, 0, 1].into()).await;
        Ok(Testbed {
            cluster,
            remote,
            local_cli,
            is_previous_release,
            bystander,
            distance,
            files,
            secret,
            receiver,
            peer_proxy,
            registry_proxy,
            remote_proxy,
        })
    }

    pub(super) async fn add_delays(&self) {
        if self.distance == Distance::Far {
            self.cluster.await_empty_backlog(WAIT_TIMEOUT).await;
            self.cluster.links().delay_all(ROUND_TRIP);
            for proxy in [&self.peer_proxy, &self.registry_proxy, &self.remote_proxy] {
                proxy.delay(ROUND_TRIP / 2);
            }
        }
    }

    /// Restarts the clients' node with a destination for backups, after which it takes one immediately.
    pub(super) async fn take_first_backup(&mut self) -> Result<Cost, String> {
        let index = self.cluster.regions.len() - 1;
        let destination = self.cluster.directory().join("backups");
        self.cluster.configure(index, &[("backup.directory", quoted(destination.display()))]);
        let entries_before = self.leader().status().await?.applied;
        self.cluster.kill(index);
        let cpu_before = self.cpu()?;
        let started = Instant::now();
        self.cluster.restart(index);
        self.cluster.await_ready().await;
        await_backup(&self.cluster.regions[index], 0).await?;
        let time = started.elapsed();
        let after = self.counters_after().await?;
        let cost = Cost {
            time,
            cpu: after.cpu - cpu_before,
            log_entries: after.log_entries.saturating_sub(entries_before),
            connections: 0,
            node_peak_bytes: self.cluster.regions[index].process().peak(),
            cli_peak_bytes: 0,
            other_wait: None,
        };
        if self.distance == Distance::Far {
            self.cluster.make_leader(0).await;
        }
        Ok(cost)
    }

    /// Writes a file that is deleted with the cluster.
    pub(super) fn write(&self, name: &str, text: &str) -> Result<PathBuf, String> {
        let path = self.files.path().join(name);
        fs::write(&path, text).map_err(|error| format!("cannot write {}: {error}", path.display()))?;
        Ok(path)
    }

    /// The placeholders that all interfaces share.
    pub(super) fn values(&self, items: usize) -> Result<Values, String> {
        let public_key = self.write("signer.pub", &SigningKey::generate().public_pem())?;
        let annotations = (0..ANNOTATIONS).map(|number| format!(r#""example.com/{number:04}":"{number:078}""#));
        Ok(Values::new(items)
            .with("$remote", format!("http://{}", self.remote_proxy.address()))
            .with("$receiver", &self.receiver.url)
            .with("$port", self.receiver.port)
            .with("$public_key", public_key.display())
            .with("$annotations", Vec::from_iter(annotations).join(",")))
    }

    pub(super) async fn log_in_with_key(&self) -> Result<Cli, String> {
        let token = self.local_cli.run("operator invite owner --role own").await?.text;
        let cli = Cli::new(self.cluster.directory().join("key"), None);
        cli.run(&format!("login {} {token}", self.peer_proxy.address())).await?;
        Ok(cli)
    }

    pub(super) async fn log_in_with_account(&self) -> Result<Cli, String> {
        let secret = self.write("secret", &self.secret)?;
        let ca = self.write("ca.crt", &certificate::shared().certificate)?;
        let files = format!("--password-file {} --ca-file {}", secret.display(), ca.display());
        let cli = Cli::new(self.cluster.directory().join("account"), None);
        self.settle().await?;
        cli.run(&format!("login https://{} --username {ROBOT} {files}", self.registry_address())).await?;
        Ok(cli)
    }

    fn registry_address(&self) -> SocketAddr {
        self.registry_proxy.address()
    }

    fn leader(&self) -> &Region {
        &self.cluster.regions[0]
    }

    /// A client of the leader, without a proxy.
    pub(super) fn local_client(&self) -> Client {
        Client::new(self.leader().registry())
    }

    /// A client that has no connection yet.
    pub(super) fn client(&self) -> Client {
        Client::new(format!("https://{ROBOT}:{}@{}", self.secret, self.registry_address()))
    }

    pub(super) fn visitor(&self) -> Visitor {
        Visitor::with_client(self.client().logged_out(), &format!("{ROBOT}:{}", self.secret))
    }

    /// Waits until every node has applied what the leader has applied now.
    pub(super) async fn settle(&self) -> Result<(), String> {
        let revision = self.leader().status().await?.applied;
        for region in &self.cluster.regions[1..] {
            let has_applied = || async {
                let applied = region.status().await?.applied;
                if applied >= revision { Ok(()) } else { Err(format!("{} is behind the leader", region.name)) }
            };
            wait::try_until(WAIT_TIMEOUT, has_applied).await?;
        }
        Ok(())
    }

    /// Starts a measurement. The request for the log's length comes first, so that its CPU time does not count.
    pub(super) async fn counters_before(&self) -> Result<Counters, String> {
        let log_entries = self.leader().status().await?.applied;
        self.cluster.regions.iter().for_each(|region| region.process().reset_peak());
        Ok(Counters { cpu: self.cpu()?, log_entries, connections: self.connections() })
    }

    pub(super) async fn counters_after(&self) -> Result<Counters, String> {
        let cpu = self.cpu()?;
        Ok(Counters { cpu, log_entries: self.leader().status().await?.applied, connections: self.connections() })
    }

    /// The highest resident memory of any node since [`Testbed::counters_before`].
    pub(super) fn peak_bytes(&self) -> u64 {
        self.cluster.regions.iter().map(|region| region.process().peak()).max().unwrap_or(0)
    }

    fn cpu(&self) -> Result<Duration, String> {
        let running = self.cluster.regions.iter().filter(|region| region.is_running());
        let times = running.map(|region| cpu_time(region.process().id()));
        times.sum::<std::io::Result<Duration>>().map_err(|error| format!("cannot read a node's CPU time: {error}"))
    }

    fn connections(&self) -> u64 {
        self.peer_proxy.connections() + self.registry_proxy.connections()
    }
}
