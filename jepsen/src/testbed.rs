//! The testbed of a run: real nodes, their disks, and the simulated network between them.
//!
//! ```text
//! Testbed ─┬─ Member ─┬─ Namespace   network namespace, with a client link that is never partitioned
//!          │          ├─ Volume      one disk for the log, one for blobs
//!          │          └─ Cgroup      CPU and I/O limits
//!          ├─ Store                  object store, in scenarios with buckets
//!          ├─ Wan ────── Links       routes every packet between members
//!          └─ CleanupLog             host changes to undo, even after a crash
//! ```

mod cgroup;
mod cleanup;
mod clock;
mod member;
mod namespace;
mod packet;
mod raft_logs;
mod store;
mod volume;
mod wan;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use domain::injected::Bug;
use futures_util::future::join_all;
use tempfile::TempDir;
use tests::admin::{ClusterStatus, MemberSummary, NodeStatus};
use tests::peer_caller::Code;
use tests::process::Process;
use tests::stolen_keys::StolenKeys;
use tokio::sync::Mutex;
use tokio::time::Instant;

pub(crate) use self::member::{Member, Node};
pub(crate) use self::namespace::HARNESS_ADDRESS;
pub(crate) use self::store::Store;
pub(crate) use self::volume::{Ballast, Volume};
pub(crate) use self::wan::ImpairmentGuard;

use self::cleanup::{CleanupGuard, CleanupLog, Resource};
use self::member::NodeSettings;
use self::wan::Wan;
use crate::fault::FaultSpec;
use crate::invariant::Invariant;
use crate::journal_writer::JournalWriter;
use crate::layout::Layout;
use crate::link::Links;
use crate::scenario::Scenario;
use crate::tool;

/// The default timeout for waiting on a condition. It allows for slow machines.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit for a backfill that keeps making progress.
const BACKFILL_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Host setup shared by all testbeds of this process.
#[derive(Debug)]
pub(crate) struct Host {
    cleanup_log: CleanupLog,
}

impl Host {
    /// Moves the harness into its own network namespace and cleans up after crashed runs. An error names the missing
    /// capability.
    pub(crate) fn prepare() -> Result<Host, String> {
        if !rustix::process::geteuid().is_root() {
            return Err("creating network namespaces and mounting disks requires root".to_owned());
        }
        if !Path::new("/dev/net/tun").exists() {
            return Err("the simulated network requires /dev/net/tun".to_owned());
        }
        namespace::enter_private_namespace()?;
        Ok(Host { cleanup_log: CleanupLog::open()? })
    }
}

/// The members and their network. Dropping it kills the nodes and removes all their resources.
pub(crate) struct Testbed {
    /// In join order.
    pub(crate) members: Vec<Member>,
    pub(crate) layout: Layout,
    pub(crate) wan: Wan,
    /// The object store, if the scenario uses buckets.
    pub(crate) store: Option<Store>,
    pub(crate) recorder: JournalWriter,
    pub(crate) shortest_round_trip: Duration,
    /// The clocks of this many members, from the first, run fast.
    pub(crate) fast_clocks: usize,
    /// Number of blobs corrupted or deleted so far.
    pub(crate) lost_blobs: AtomicUsize,
    /// The keys of nodes that were removed or replaced.
    pub(crate) removed_keys: Mutex<Vec<StolenKeys>>,
    _images: TempDir,
    _cleanup: CleanupGuard,
}

impl Testbed {
    /// Creates the testbed without starting any node. Logs and configuration files go to `folder`.
    pub(crate) fn create(
        host: &Host,
        scenario: &Scenario,
        injected_bug: Option<Bug>,
        folder: &Path,
        recorder: JournalWriter,
    ) -> Result<Testbed, String> {
        let images =
            tempfile::Builder::new().prefix("longshore-jepsen-").tempdir().map_err(|error| error.to_string())?;
        let cleanup = host.cleanup_log.register(Resource::Folder(images.path().to_owned()))?;
        let common = NodeSettings {
            profile: scenario.profile,
            has_fake_clock: scenario.kinds.contains(&FaultSpec::ClockSkew),
            fast_clocks: scenario.fast_clocks,
            has_dns: scenario.has_dns(),
            settings: scenario.settings,
            injected_bug,
            images: images.path(),
            folder,
        };
        let (mut members, mut devices) = (Vec::new(), Vec::new());
        for (number, identity) in (1..).zip(scenario.layout().identities()) {
            let (member, device) = Member::create(&host.cleanup_log, identity, number, &common)?;
            members.push(member);
            devices.push(device);
        }
        let open = || Store::open(&host.cleanup_log, &images.path().join("store"), scenario, recorder.seed());
        let store = scenario.has_buckets.then(open).transpose()?;
        for (number, member) in members.iter_mut().enumerate() {
            let bucket = store.as_ref().map(|store| store.settings(number, member.identity.region)).unwrap_or_default();
            member.configure(&common, &bucket)?;
        }
        let links = Links::new(members.len(), recorder.seed(), |pair| scenario.link(pair));
        Ok(Testbed {
            members,
            layout: scenario.layout(),
            wan: Wan::start(devices, links)?,
            store,
            recorder,
            shortest_round_trip: scenario.shortest_round_trip(),
            fast_clocks: scenario.fast_clocks,
            lost_blobs: AtomicUsize::new(0),
            removed_keys: Mutex::default(),
            _images: images,
            _cleanup: cleanup,
        })
    }

    /// Records which of `kinds` this machine cannot inject, so that the result does not depend on whether the seed
    /// draws them.
    pub(crate) async fn record_unsupported_faults(&self, kinds: &[FaultSpec]) {
        for member in &self.members {
            let node = member.node.lock().await;
            for kind in kinds {
                let supported = match kind {
                    FaultSpec::ClockSkew => member.set_clock(0),
                    FaultSpec::CpuStarvation => node.cpu_cgroup.check_exists(),
                    FaultSpec::DiskSlow(_) => node.io_cgroup.check_exists(),
                    _ => Ok(()),
                };
                if let Err(reason) = supported {
                    self.recorder.record_unsupported(*kind, &reason);
                }
            }
        }
    }

    /// Starts all nodes, forms a cluster and waits until every member is ready.
    pub(crate) async fn bootstrap(&self) -> Result<(), String> {
        self.form_cluster(self.members.len()).await?;
        // A member neither votes nor counts towards durability until it is ready.
        self.await_full_replication().await
    }

    /// Starts all nodes, and forms a cluster of the first `count`.
    pub(crate) async fn form_cluster(&self, count: usize) -> Result<(), String> {
        for member in &self.members {
            member.start(&mut *member.node.lock().await)?;
        }
        let (first, others) = self.members[..count].split_first().ok_or("there are no members")?;
        let initialized = tool::until(WAIT_TIMEOUT, || async {
            let mut admin = first.admin().await?;
            let status = admin.node_status().await?;
            if status.is_member { Ok(status.node) } else { admin.init_as(first.identity, "majority").await }
        });
        let id = initialized.await.map_err(|error| format!("{} failed to create the cluster: {error}", first.name))?;
        first.node.lock().await.id = id;
        for member in others {
            self.join(member, &mut *member.node.lock().await).await?;
        }
        Ok(())
    }

    /// Joins a running node, replacing the member's previous node if it had one.
    pub(crate) async fn join(&self, member: &Member, node: &mut Node) -> Result<(), String> {
        let old = (node.id > 0).then_some(node.id);
        let others: Vec<&Member> = self.members.iter().filter(|other| other.name != member.name).collect();
        let attempts = AtomicUsize::new(0);
        let joined = tool::until(WAIT_TIMEOUT, || async {
            let mut admin = member.admin().await?;
            let status = admin.node_status().await?;
            if status.is_member {
                return Ok(status.node);
            }
            // Try the others in turn, because any of them may be down.
            let contact = others[attempts.fetch_add(1, Ordering::Relaxed) % others.len()];
            let token = contact.admin().await?.create_join_token(member.identity.region).await?;
            admin.join_as(&contact.peer.to_string(), member.identity, old, &token).await
        });
        node.id = joined.await.map_err(|error| format!("{} failed to join: {error}", member.name))?;
        Ok(())
    }

    /// The cluster status from the first member that responds.
    pub(crate) async fn cluster_status(&self) -> Result<ClusterStatus, String> {
        let mut last_error = "there are no members".to_owned();
        for member in &self.members {
            match async { member.admin().await?.cluster_status().await }.await {
                Ok(status) => return Ok(status),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    /// The indexes of the voters. Waits for any fault that controls a node.
    pub(crate) async fn voters(&self) -> Result<BTreeSet<usize>, String> {
        self.voters_in(&self.cluster_status().await?).await
    }

    async fn voters_in(&self, status: &ClusterStatus) -> Result<BTreeSet<usize>, String> {
        let mut nodes = Vec::new();
        for member in &self.members {
            nodes.push(member.node.lock().await.id);
        }
        let index = |voter: &u64| {
            nodes.iter().position(|node| node == voter).ok_or_else(|| format!("the former node {voter} still votes"))
        };
        status.voters.iter().map(index).collect()
    }

    /// Waits until every member is ready and has all blobs that existed when the call started, and the votes are spread
    /// over the regions. Fails after [`WAIT_TIMEOUT`] without progress, or after [`BACKFILL_TIMEOUT`] in total.
    pub(crate) async fn await_full_replication(&self) -> Result<(), String> {
        let begin = Instant::now();
        let (mut last_progress, mut before) = (begin, u64::MAX);
        loop {
            let (remaining, missing) = match tokio::time::timeout(WAIT_TIMEOUT, self.outstanding_work(begin)).await {
                Ok(Ok(None)) => return Ok(()),
                Ok(Ok(Some(work))) => work,
                Ok(Err(error)) => (u64::MAX, error),
                Err(_) => (u64::MAX, "no member is reachable".to_owned()),
            };
            if remaining < before {
                last_progress = Instant::now();
            }
            before = remaining;
            if last_progress.elapsed() >= WAIT_TIMEOUT || begin.elapsed() >= BACKFILL_TIMEOUT {
                return Err(format!("after {} s: {missing}", begin.elapsed().as_secs()));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The amount of outstanding work and its description, or `None` if replication is complete.
    async fn outstanding_work(&self, begin: Instant) -> Result<Option<(u64, String)>, String> {
        let status = self.cluster_status().await?;
        // Lag is measured in cluster time, which stops during elections. Double it as a margin.
        let is_behind = |row: &&MemberSummary| !row.is_ready || row.backlog_blobs > 0 && row.lag * 2 >= begin.elapsed();
        let behind: Vec<_> = status.regions.iter().flat_map(|region| &region.members).filter(is_behind).collect();
        if !behind.is_empty() {
            let remaining = behind.iter().map(|row| row.backlog_blobs + 1).sum();
            return Ok(Some((remaining, format!("{behind:?}"))));
        }
        let spread = self.voters_in(&status).await.and_then(|voters| self.layout.check_voters(&voters));
        Ok(spread.err().map(|reason| (1, reason)))
    }

    /// The one member that data-destroying faults target. With a shared bucket, it is the second member that uses it.
    pub(crate) fn data_loss_victim(&self) -> usize {
        if self.store.as_ref().is_some_and(|store| store.is_shared) { 1 } else { self.members.len() - 1 }
    }

    /// The directory of each member's blob store.
    pub(crate) async fn stores(&self) -> Vec<PathBuf> {
        let mut stores = Vec::new();
        for member in &self.members {
            let on_disk = member.node.lock().await.blobs.data();
            stores.push(self.store.as_ref().map_or(on_disk, |store| store.objects(member.identity.region)));
        }
        stores
    }

    /// The index of the leader. If several members claim leadership, the highest term wins.
    pub(crate) async fn leader(&self) -> Option<usize> {
        let statuses = join_all(self.members.iter().map(Member::status)).await;
        let leads = |(index, response): (usize, Result<NodeStatus, String>)| {
            response.ok().filter(|status| status.is_leader && status.has_quorum).map(|status| (status.term, index))
        };
        statuses.into_iter().enumerate().filter_map(leads).max().map(|(_, index)| index)
    }

    /// Waits until every node has joined and has a quorum, and records a finding for each that times out.
    pub(crate) async fn await_recovery(&self) {
        let all = self.members.iter().map(|member| tool::until(WAIT_TIMEOUT, || member.check_recovered()));
        for (member, result) in self.members.iter().zip(join_all(all).await) {
            if let Err(error) = result {
                self.recorder.record_liveness_violation(member.name, format!("the node did not recover: {error}"));
            }
        }
    }

    /// Checks that every member rejects the keys of removed nodes.
    pub(crate) async fn verify_removed_nodes_rejected(&self) {
        let removed_keys = std::mem::take(&mut *self.removed_keys.lock().await);
        for member in &self.members {
            let Some(current) = StolenKeys::from_data_dir(&member.node.lock().await.log.data()) else { continue };
            for old in &removed_keys {
                let address = member.direct_peer_address();
                let refused = tool::until(WAIT_TIMEOUT, || async {
                    let codes =
                        old.probe_services(&address, &current).await.ok_or("cannot connect to the peer listener")?;
                    let is_refused = |code: &Code| [Code::PermissionDenied, Code::Unauthenticated].contains(code);
                    if codes.iter().all(is_refused) { Ok(()) } else { Err(format!("the RPCs returned {codes:?}")) }
                });
                if let Err(error) = refused.await {
                    let name = old.name().map(|name| name.node.to_string()).unwrap_or_default();
                    self.recorder.record_violation(
                        Invariant::Authorization,
                        member.name,
                        format!("removed node {name} is not rejected: {error}"),
                    );
                    return;
                }
            }
        }
    }

    /// Restarts nodes that have exited, like an init system. Skips nodes that a fault has locked. Never returns.
    pub(crate) async fn supervise(&self) {
        loop {
            for member in &self.members {
                let Ok(mut node) = member.node.try_lock() else { continue };
                if let Some(status) = node.process.as_mut().and_then(Process::exit_status) {
                    self.recorder.record_exit(member.name, status);
                    node.process = None;
                }
                if let Err(error) = member.start(&mut node) {
                    self.recorder.record_liveness_violation(member.name, format!("cannot start the node: {error}"));
                }
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}
