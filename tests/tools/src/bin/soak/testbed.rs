//! The nodes and the servers around them, and the faults that they can have.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tempfile::TempDir;
use tests::bucket::MinioServer;
use tests::cluster::{Cluster, HttpTransport, Options, Region, WAIT_TIMEOUT};
use tests::config::quoted;
use tests::environment::isolate;
use tests::receiver::{Reaction, Receiver, WebhookRequest};
use tests::source_registry::SourceRegistry;
use tests::{logs, wait};
use tokio::process::Command;

use crate::load::Load;
use crate::plan::{self, BUCKET_REGION, CACHE_FLAGS, GC_GRACE, LAYOUT, MIRRORED, REGIONS, UPLOAD_EXPIRY};

const BUCKET: &str = "registry";

/// A `usize` is a node's index in the layout.
#[derive(Clone, Copy)]
pub(crate) enum Fault {
    Kill(usize),
    Restart(usize),
    Pause(usize),
    Partition(usize),
    LeaderTransfer(usize),
    BucketOutage,
    UpstreamOutage,
    MirrorOutage,
    ReceiverOutage,
}

impl Fault {
    /// The kind of fault, and the name of its node or server.
    pub(crate) fn describe(self) -> (&'static str, &'static str) {
        match self {
            Fault::Kill(node) => ("SIGKILL", LAYOUT[node].name),
            Fault::Restart(node) => ("Graceful restart", LAYOUT[node].name),
            Fault::Pause(node) => ("SIGSTOP", LAYOUT[node].name),
            Fault::Partition(node) => ("Network partition", LAYOUT[node].name),
            Fault::LeaderTransfer(node) => ("Leadership transfer", LAYOUT[node].region),
            Fault::BucketOutage => ("Outage", "bucket"),
            Fault::UpstreamOutage => ("Outage", "upstream"),
            Fault::MirrorOutage => ("Outage", "mirror target"),
            Fault::ReceiverOutage => ("Outage", "webhook receiver"),
        }
    }
}

/// The state of the webhook receiver. It keeps only digests, because a run has too many requests to record.
#[derive(Default)]
pub(crate) struct Deliveries {
    is_down: bool,
    /// The digests of all `tag-moved` events.
    pub(crate) digests: BTreeSet<String>,
}

impl Deliveries {
    fn receive(&mut self, request: &WebhookRequest) -> Reaction {
        if self.is_down {
            return Reaction::Reset;
        }
        let event = request.json()["data"].take();
        if event["kind"] == "tag-moved" {
            self.digests.extend(event["digest"].as_str().map(str::to_owned));
        }
        Reaction::Discard
    }
}

/// Dropping it stops all processes.
pub(crate) struct Testbed {
    pub(crate) cluster: Cluster,
    pub(crate) minio: MinioServer,
    pub(crate) mirror_target: SourceRegistry,
    pub(crate) load: Arc<Load>,
    /// The nodes that start with the programs in `previous`.
    pub(crate) old_nodes: Range<usize>,
    previous: PathBuf,
    /// The node that a fault keeps down.
    stopped: Option<usize>,
    receiver: Receiver,
    deliveries: Arc<Mutex<Deliveries>>,
    _bucket_directory: TempDir,
}

impl Testbed {
    pub(crate) async fn start(previous: PathBuf) -> Testbed {
        let bucket_directory = TempDir::with_prefix("longshore-bucket-").expect("a temporary directory");
        let minio = MinioServer::start_or_skip(bucket_directory.path(), &[BUCKET]).expect("MinIO is installed");
        let options = Options {
            profile: "auto",
            transport: HttpTransport::Https,
            login: true,
            layout: LAYOUT.to_vec(),
            meshed: true,
            settings: vec![("upload.expiry", quoted(UPLOAD_EXPIRY))],
            region_settings: BTreeMap::from([(BUCKET_REGION, minio.settings(BUCKET, BUCKET_REGION))]),
            allowed: vec![logs::ANY_CODE],
            first_binary: Some(previous.join("longshore-node")),
            ..Options::default()
        };
        let cluster = Cluster::start_with_spare(REGIONS, LAYOUT.len() - REGIONS, options).await;
        let deliveries = Arc::new(Mutex::new(Deliveries::default()));
        let receiver = Receiver::plain([127, 0, 0, 1].into()).await;
        let shared = Arc::clone(&deliveries);
        receiver.set_behaviour(move |request| shared.lock().unwrap_or_else(PoisonError::into_inner).receive(request));
        let addresses = cluster.regions.iter().map(Region::registry).collect();
        let testbed = Testbed {
            cluster,
            minio,
            mirror_target: SourceRegistry::in_memory().await,
            load: Arc::new(Load::new(addresses, SourceRegistry::in_memory().await)),
            old_nodes: 0..REGIONS,
            previous,
            stopped: None,
            receiver,
            deliveries,
            _bucket_directory: bucket_directory,
        };
        testbed.configure().await;
        testbed
    }

    /// Uses the `cluster-cli` of the previous release, so that the upgrade finds the settings that it writes.
    async fn configure(&self) {
        let node = &self.cluster.regions[0];
        wait::until("the grace period", WAIT_TIMEOUT, || async { node.admin().await?.set_grace(GC_GRACE).await }).await;
        let upstream = &self.load.upstream;
        let target = &self.mirror_target;
        let features = [
            format!("webhook allow --http --network 127.0.0.1 --port {}", self.receiver.port),
            format!("webhook create all {}/events", self.receiver.url),
            format!("upstream create hub --url {} {CACHE_FLAGS} {}", upstream.url(), upstream.allow_flags()),
            format!("mirror create {MIRRORED} {} --prune {}", target.url(), target.allow_flags()),
        ];
        for command in plan::limit_commands().into_iter().chain(features) {
            let mut cli = Command::new(self.previous.join("cluster-cli"));
            isolate(cli.as_std_mut()).env("LONGSHORE_HOME", self.cluster.directory().join("home"));
            cli.args(command.split(' ')).args(["--endpoint", &node.endpoint()]).stdin(Stdio::null());
            let output = cli.output().await.expect("the previous cluster-cli runs");
            assert!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
        }
    }

    pub(crate) fn deliveries(&self) -> MutexGuard<'_, Deliveries> {
        self.deliveries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reports the nodes that have exited by themselves, and starts every node that should run.
    pub(crate) fn supervise(&mut self) {
        for node in (0..self.load.joined()).filter(|node| Some(*node) != self.stopped) {
            let region = &mut self.cluster.regions[node];
            if region.is_running() {
                let Some(status) = region.process_mut().exit_status() else { continue };
                let text = format!("{status}; its log ends with:\n{}", logs::tail(&region.log()));
                self.load.journal.violation(&format!("exit of {}", region.name), &text);
                drop(self.cluster.take_process(node));
            }
            if self.old_nodes.contains(&node) {
                self.cluster.regions[node].start_binary(&self.previous.join("longshore-node"), &[]);
            } else {
                self.cluster.restart(node);
            }
        }
    }

    pub(crate) async fn inject(&mut self, fault: Fault) {
        self.supervise();
        match fault {
            Fault::Kill(node) => {
                self.stopped = Some(node);
                self.cluster.kill(node);
            }
            Fault::Restart(node) => {
                self.stopped = Some(node);
                self.cluster.stop(node).await;
            }
            Fault::Pause(node) => self.cluster.regions[node].process().pause(),
            Fault::Partition(node) => self.cluster.partition(node),
            Fault::LeaderTransfer(node) => {
                let region = &self.cluster.regions[node];
                wait::until("a leadership transfer", WAIT_TIMEOUT, || async {
                    region.admin().await?.transfer_leader(region.member.region).await
                })
                .await;
            }
            Fault::BucketOutage => self.minio.kill(),
            Fault::UpstreamOutage => self.load.upstream.set_down(true),
            Fault::MirrorOutage => self.mirror_target.set_down(true),
            Fault::ReceiverOutage => self.deliveries().is_down = true,
        }
    }

    /// Ends a fault, and waits until every node accepts pushes.
    pub(crate) async fn heal(&mut self, fault: Fault) {
        match fault {
            Fault::Kill(_) | Fault::Restart(_) => self.stopped = None,
            Fault::Pause(node) => self.cluster.regions[node].process().resume(),
            Fault::Partition(node) => self.cluster.heal(node),
            Fault::LeaderTransfer(_) => {}
            Fault::BucketOutage => self.minio.restart(),
            Fault::UpstreamOutage => self.load.upstream.set_down(false),
            Fault::MirrorOutage => self.mirror_target.set_down(false),
            Fault::ReceiverOutage => self.deliveries().is_down = false,
        }
        self.supervise();
        self.cluster.await_ready().await;
    }

    pub(crate) fn copy_logs(&self, directory: &Path) -> std::io::Result<()> {
        for region in self.cluster.regions.iter().filter(|region| region.log().exists()) {
            std::fs::copy(region.log(), directory.join(format!("{}.log", region.name)))?;
        }
        Ok(())
    }
}
