//! Integration tests with several nodes in one process, using real Raft, blob stores and connections.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use blobs::handle::{TenantId, UploadError};
use bytes::Bytes;
use consensus::{Origin, Profile, ReadConsistency, bootstrap};
use domain::{ByteRange, Coordinates, Digest, Durability, MemberName, RegionName, RepositoryName, StorageKind};
use futures_util::{StreamExt, stream};
use replication::handle::DurabilityRequirement;
use runtime::{TaskKind, Tasks, clock};
use state::View;
use state::command::{Command, NewNode, ReplicaRef, SetPolicy};
use state::rows::{MemberState, Placement};
use test_support::ports::Ports;
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;

const LIMIT: Duration = Duration::from_secs(90);

struct Node {
    metadata: consensus::Handle,
    blobs: blobs::Handle,
    replication: replication::Handle,
    tasks: Tasks,
    address: String,
    root: std::path::PathBuf,
    _ports: Ports,
}

fn origin() -> Origin {
    Origin::new("test")
}

fn consensus_config(root: &Path, address: &str) -> consensus::Config {
    consensus::Config {
        data: root.join("metadata"),
        peer_address: address.to_owned(),
        via: BTreeMap::new(),
        // No test waits for an election, and a busy machine must not cause one.
        profile: Profile::Wan,
        strict_wait_ms_max: None,
        failover_wait_ms_max: None,
        read_leases: consensus::LeaseMode::All,
        log_cache_bytes: 4 << 20,
        state_cache_bytes: 16 << 20,
        log_entries_kept: 10_000,
        leader_placement_window: Duration::from_secs(60),
        snapshot_every: 10_000,
        log_bytes_max: 512 << 20,
        store_incarnation: 0,
        insecure: true,
        token: None,
        existing_store: None,
        bucket: None,
        seal_keys: consensus::SealKeys::default(),
        witness: false,
        login: false,
        format_level_max: state::FORMAT_LEVEL,
    }
}

impl Node {
    /// Bootstraps a cluster, or joins the one that `peer` belongs to. A name such as `paris-2` is a member of `paris`.
    async fn start(folder: &Path, name: &str, peer: Option<&str>, config: replication::Config) -> Node {
        let region = name.split('-').next().unwrap();
        let root = folder.join(name);
        std::fs::create_dir_all(&root).unwrap();
        let ports = Ports::reserve(1);
        let listener = TcpListener::bind(ports.address(0)).await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let node = NewNode {
            region: RegionName::parse(region).unwrap(),
            member: MemberName::parse(name).unwrap(),
            zone: None,
            storage: StorageKind::Disk,
            location: Coordinates::default(),
            public_url: format!("http://{region}.example.com"),
            peer_address: address.clone(),
            certificate: Vec::new(),
        };
        let (tasks, raft_config, stored) = (Tasks::new(), consensus_config(&root, &address), root.join("blobs"));
        let formatting = stored.clone();
        let format: bootstrap::FormatStore =
            Box::new(move |cluster, _| match blobs::format(&formatting, cluster, false) {
                Ok(store) => Ok(store.into()),
                Err(error) => Err(error.to_string()),
            });
        let metadata = match peer {
            None => {
                consensus::Handle::init(raft_config, node, Durability::Majority, format, tasks.clone()).await.unwrap()
            }
            Some(peer) => {
                consensus::Handle::join(raft_config, peer.to_owned(), node, None, format, tasks.clone()).await.unwrap()
            }
        };
        let store_config = blobs::Config::new(&stored, metadata.identity().cluster, root.join("index"));
        let blobs = blobs::Handle::open(store_config, tasks.clone()).await.unwrap();
        let replication =
            replication::Handle::start(config, replication::Metadata::from(&metadata), blobs.clone(), tasks.clone());
        let mut routes = tonic::service::RoutesBuilder::default();
        metadata.add_services(&mut routes);
        replication.add_services(&mut routes);
        let stop = tasks.token();
        tasks.spawn(TaskKind::Listener, "peer listener", async move {
            let server = tonic::transport::Server::builder().add_routes(routes.routes());
            let incoming = TcpListenerStream::new(listener);
            tokio::select! {
                () = stop.cancelled() => {}
                result = server.serve_with_incoming(incoming) => result.unwrap(),
            }
        });
        Node { metadata, blobs, replication, tasks, address, root, _ports: ports }
    }

    /// Uploads, stores and records a blob as the registry does.
    async fn push(&self, bytes: &Bytes) -> Digest {
        let repository = RepositoryName::parse("team/app").unwrap();
        let upload = async || {
            let session = self.blobs.create_upload(repository.clone()).await.unwrap();
            let body = bytes.clone();
            let body = stream::once(async move { Ok::<_, std::io::Error>(body) }).boxed();
            self.blobs.append(session, Some(0), Some(bytes.len() as u64), body).await.unwrap();
            session
        };
        let digest = match self.blobs.complete(upload().await, Digest::Sha256([0; 32])).await {
            Err(UploadError::DigestMismatch { actual, .. }) => actual,
            other => panic!("{other:?}"),
        };
        let session = upload().await;
        let (placed, pin) = self.blobs.complete(session, digest).await.unwrap();
        let claim = self.metadata.writes.wait_for_claim().await;
        let (size, root, replica) = (placed.size, placed.root, placed.copy);
        let command = Command::RecordBlob {
            repository: repository.clone(),
            digest,
            size,
            root,
            claim,
            replica,
            is_repair: false,
        };
        self.metadata.propose(origin(), command).await.unwrap();
        drop(pin);
        self.blobs.finish_upload(session).await;
        digest
    }

    async fn read(&self, digest: Digest) -> Vec<u8> {
        let blob =
            self.metadata.view(ReadConsistency::Linearizable, None).await.unwrap().blob(&digest).unwrap().unwrap();
        let range = ByteRange { start: 0, end: blob.size };
        let mut body = self.replication.read(digest, blob, range).await.unwrap();
        let mut bytes = Vec::new();
        while let Some(piece) = body.next().await {
            bytes.extend_from_slice(&piece.unwrap());
        }
        bytes
    }

    /// Waits until the local state satisfies a condition.
    async fn until(&self, description: &str, mut holds: impl FnMut(&View) -> bool) {
        let deadline = clock::now() + LIMIT;
        while !holds(&self.metadata.local_view().unwrap()) {
            assert!(clock::now() < deadline, "timed out waiting until {description}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// The path of this node's recorded replica.
    fn file(&self, digest: &Digest) -> std::path::PathBuf {
        let replica = self.metadata.local_view().unwrap().replica_in(digest, self.blobs.store()).unwrap().unwrap();
        let hex = digest.hex();
        self.root.join("blobs/data/sha256").join(&hex[..3]).join(format!("{hex}-{replica}"))
    }

    /// Narrows the placement to this node's region.
    async fn take_placement(&self) {
        let placement = Some(Placement::Regions([self.metadata.reads.region()].into()));
        let policy = SetPolicy { prefix: "team".to_owned(), placement, ..SetPolicy::default() };
        self.metadata.propose(origin(), Command::SetPolicy(policy)).await.unwrap();
    }

    async fn stop(self) {
        self.tasks.cancel();
        self.metadata.shutdown().await;
        assert!(self.tasks.drain(LIMIT).await, "a task outlives the node");
    }
}

fn content(size: usize, seed: u8) -> Bytes {
    (0..size).map(|at| (at / 4096 + at * usize::from(seed) + usize::from(seed)) as u8).collect()
}

fn folder() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap()
}

fn holders(view: &View, digest: &Digest) -> usize {
    view.holders(digest).unwrap().len()
}

#[tokio::test(flavor = "multi_thread")]
async fn joined_region_backfills_and_counts_towards_durability() {
    let folder = folder();
    let a = Node::start(folder.path(), "paris", None, replication::Config::default()).await;
    let mut pushed = Vec::new();
    for seed in 0..12u8 {
        let size = if seed % 6 == 0 { 3 * 1024 * 1024 + 5 } else { usize::from(seed) * 1000 };
        let bytes = content(size, seed);
        pushed.push((a.push(&bytes).await, bytes));
    }
    let b = Node::start(folder.path(), "tokyo", Some(&a.address), replication::Config::default()).await;
    let tokyo = b.metadata.identity().member;
    let ready = |view: &View| view.member(tokyo).unwrap().is_some_and(|row| row.state == MemberState::Ready);
    b.until("tokyo is ready", ready).await;
    for (digest, bytes) in &pushed {
        assert_eq!(
            holders(&b.metadata.local_view().unwrap(), digest),
            2,
            "{digest} must be replicated before tokyo is ready"
        );
        assert!(b.read(*digest).await == *bytes, "{digest}");
    }
    assert!(b.replication.progress().fetched_blobs >= pushed.len() as u64 - 1, "two test blobs may be identical");

    let late = content(2 * 1024 * 1024, 77);
    let digest = a.push(&late).await;
    assert!(b.read(digest).await == late, "a new blob is readable in any region immediately");
    let deadline = clock::now() + LIMIT;
    let durable_in = async |need| {
        let requirement = DurabilityRequirement::any_regions(need);
        a.replication.await_durable(TenantId::default(), &[digest], requirement, deadline, deadline).await
    };
    assert_eq!(durable_in(2).await, replication::handle::DurabilityStatus::Durable);
    assert_eq!(durable_in(3).await, replication::handle::DurabilityStatus::Stalled, "there are two regions");

    // A replica that is deleted externally is read from a peer, reported lost and refetched.
    let store = b.blobs.store();
    b.until("tokyo has applied its replica report", |view| view.replica_in(&digest, store).unwrap().is_some()).await;
    let gone = b.metadata.local_view().unwrap().replica_in(&digest, store).unwrap().unwrap();
    let hex = digest.hex();
    let file = b.root.join("blobs/data/sha256").join(&hex[..3]).join(format!("{hex}-{gone}"));
    std::fs::remove_file(file).unwrap();
    assert!(b.read(digest).await == late);
    b.until("tokyo holds a new replica", |view| {
        view.replica_in(&digest, store).unwrap().is_some_and(|copy| copy != gone)
    })
    .await;
    b.stop().await;
    a.stop().await;
}

/// A loss report can be wrong, or a crash can prevent reinstatement. The sweep must not delete the only remaining data.
#[tokio::test(flavor = "multi_thread")]
async fn sweep_reinstates_last_replica() {
    let folder = folder();
    let config = replication::Config { sweep_after_ms: 200, ..replication::Config::default() };
    let a = Node::start(folder.path(), "paris", None, config).await;
    let bytes = content(2 * 1024 * 1024, 1);
    let digest = a.push(&bytes).await;
    let store = a.blobs.store();
    let copy = a.metadata.local_view().unwrap().replica_in(&digest, store).unwrap().unwrap();
    let copies = vec![ReplicaRef { digest, replica: copy }];
    let lost = Command::ReplicasLost { claim: a.metadata.writes.wait_for_claim().await, replicas: copies };
    a.metadata.propose(origin(), lost).await.unwrap();
    a.until("the replica is reinstated", |view| view.replica_in(&digest, store).unwrap() == Some(copy)).await;
    assert!(a.read(digest).await == bytes);
    a.stop().await;
}

/// When a disk that was considered lost returns, its blobs must not wait for the hourly sweep.
#[tokio::test(flavor = "multi_thread")]
async fn reconciliation_reinstates_last_replica() {
    let folder = folder();
    let a = Node::start(folder.path(), "paris", None, replication::Config::default()).await;
    let bytes = content(1000, 1);
    let digest = a.push(&bytes).await;
    let store = a.blobs.store();
    let copy = a.metadata.local_view().unwrap().replica_in(&digest, store).unwrap().unwrap();
    let lost = Command::ReplicasLost {
        claim: a.metadata.writes.wait_for_claim().await,
        replicas: vec![ReplicaRef { digest, replica: copy }],
    };
    a.metadata.propose(origin(), lost).await.unwrap();
    a.replication.request_reconcile(false);
    a.until("the replica is reinstated", |view| view.replica_in(&digest, store).unwrap() == Some(copy)).await;
    assert!(a.read(digest).await == bytes);
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unreferenced_blob_is_garbage_collected() {
    let folder = folder();
    let config = replication::Config { collect_every_ms: Some(50), ..replication::Config::default() };
    let a = Node::start(folder.path(), "paris", None, config).await;
    let grace = SetPolicy { gc_grace_ms: Some(3_000), ..SetPolicy::default() };
    a.metadata.propose(origin(), Command::SetPolicy(grace)).await.unwrap();
    let started = clock::now();
    let bytes = content(2 * 1024 * 1024, 1);
    let digest = a.push(&bytes).await;
    assert!(a.read(digest).await == bytes);
    let store = a.blobs.store();
    let deadline = clock::now() + LIMIT;
    // Advance cluster time manually instead of waiting for the leader's ticks.
    while a.metadata.local_view().unwrap().blob(&digest).unwrap().is_some() {
        assert!(clock::now() < deadline, "never collected");
        let tick = Command::Tick { elapsed_ms: 1_000, hash_index: domain::Revision(0), hash: [0; 32] };
        a.metadata.propose(origin(), tick).await.unwrap();
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert!(clock::elapsed_ms(started) >= 3_000, "the grace period must also elapse in real time");
    a.until("the condemned replica is processed", |view| view.condemned(store, 10).unwrap().is_empty()).await;
    assert_eq!(a.blobs.inventory(None, 10).await.unwrap(), [], "the file is deleted");
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn requested_run_on_follower_honours_grace_period() {
    let folder = folder();
    let config = || replication::Config { collect_every_ms: Some(3_600_000), ..replication::Config::default() };
    let a = Node::start(folder.path(), "paris", None, config()).await;
    let b = Node::start(folder.path(), "tokyo", Some(&a.address), config()).await;
    let grace = SetPolicy { gc_grace_ms: Some(2_000), ..SetPolicy::default() };
    a.metadata.propose(origin(), Command::SetPolicy(grace)).await.unwrap();
    let started = clock::now();
    let digest = a.push(&content(1000, 1)).await;
    while a.metadata.local_view().unwrap().blob(&digest).unwrap().is_some() {
        assert!(started.elapsed() < LIMIT, "never collected");
        let tick = Command::Tick { elapsed_ms: 1_000, hash_index: domain::Revision(0), hash: [0; 32] };
        a.metadata.propose(origin(), tick).await.unwrap();
        b.replication.gc_schedule().run_now().await.unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(clock::elapsed_ms(started) >= 2_000, "the grace period must elapse");
    assert!(a.replication.gc_schedule().next_run() > Some(LIMIT), "no scheduled run was due");
    b.stop().await;
    a.stop().await;
}

/// Two regions that both hold `count` blobs.
async fn replicated_pair(folder: &Path, count: usize) -> (Node, Node, Vec<(Digest, Bytes)>) {
    let a = Node::start(folder, "paris", None, replication::Config::default()).await;
    let push = async |number| {
        let bytes = content(1000 + number, 1);
        (a.push(&bytes).await, bytes)
    };
    let pushed = stream::iter(0..count).map(push).buffered(16).collect().await;
    let b = Node::start(folder, "tokyo", Some(&a.address), replication::Config::default()).await;
    let tokyo = b.metadata.identity().member;
    let is_ready = |view: &View| view.member(tokyo).unwrap().is_some_and(|row| row.state == MemberState::Ready);
    a.until("tokyo is ready", is_ready).await;
    b.until("tokyo is ready", is_ready).await;
    (a, b, pushed)
}

/// Deletes a node's first file and overwrites its second, while the metadata still lists both.
fn damage(node: &Node, pushed: &[(Digest, Bytes)]) {
    std::fs::remove_file(node.file(&pushed[0].0)).unwrap();
    std::fs::write(node.file(&pushed[1].0), vec![0; pushed[1].1.len()]).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn narrowed_placement_repairs_its_target_before_deleting() {
    let folder = folder();
    let (a, b, pushed) = replicated_pair(folder.path(), 3).await;
    let surplus: Vec<_> = pushed.iter().map(|(digest, _)| a.file(digest)).collect();
    damage(&b, &pushed);
    b.take_placement().await;
    a.until("paris has deleted its files", |_| !surplus.iter().any(|file| file.exists())).await;
    for (digest, bytes) in &pushed {
        assert!(b.read(*digest).await == *bytes);
    }
    b.stop().await;
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn store_with_paused_repair_confirms_nothing() {
    let folder = folder();
    let (a, b, pushed) = replicated_pair(folder.path(), 13).await;
    for (digest, _) in &pushed[1..] {
        std::fs::remove_file(b.file(digest)).unwrap();
    }
    b.replication.request_reconcile(false);
    b.until("repair is paused", |_| b.replication.progress().confirm_loss).await;
    b.take_placement().await;
    a.until("every deletion is deferred", |_| a.replication.deletion_guard().kept_files().deferred.files == 13).await;
    for (digest, bytes) in &pushed {
        assert!(b.read(*digest).await == *bytes, "a kept replica serves pulls");
    }
    let member = a.metadata.identity().member;
    a.metadata.propose(origin(), Command::RemoveMember { member, force: false }).await.unwrap();
    let stays = |view: &View| view.member(member).unwrap().is_some_and(|row| row.counts_for_durability());
    a.until("the decommission is aborted", stays).await;
    b.replication.request_reconcile(true);
    a.until("paris has released its replicas", |view| view.held_by(a.blobs.store(), None, 1).unwrap().is_empty()).await;
    a.until("nothing is deferred", |_| a.replication.deletion_guard().kept_files().cause.is_none()).await;
    b.stop().await;
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs by area"]
async fn decommission_is_paged_and_repairs_the_remaining_region() {
    let folder = folder();
    let count = domain::limits::DECOMMISSION_BLOBS_MAX + 10;
    let (a, b, pushed) = replicated_pair(folder.path(), count).await;
    damage(&a, &pushed);
    let member = b.metadata.identity().member;
    let digests = pushed.iter().map(|(digest, _)| *digest).collect();
    assert_eq!(
        b.replication.deletion_guard().sole_replicas(member, Vec::new(), digests).await.unwrap(),
        [pushed[0].0].into()
    );
    a.metadata.propose(origin(), Command::RemoveMember { member, force: false }).await.unwrap();
    a.until("tokyo has left", |view| view.member(member).unwrap().is_none()).await;
    b.stop().await;
    for (digest, bytes) in &pushed {
        assert!(a.read(*digest).await == *bytes);
    }
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sweep_adopts_the_file_that_a_stale_row_hides() {
    let folder = folder();
    let config = replication::Config { sweep_after_ms: 50, ..replication::Config::default() };
    let a = Node::start(folder.path(), "paris", None, config).await;
    let bytes = content(1000, 1);
    let digest = a.push(&bytes).await;
    let replica = domain::ReplicaId([7; 16]);
    let recorded = a.file(&digest);
    std::fs::rename(&recorded, recorded.with_file_name(format!("{}-{replica}", digest.hex()))).unwrap();
    a.blobs.rescan().await.unwrap();
    a.until("the file is adopted", |view| view.replica_in(&digest, a.blobs.store()).unwrap() == Some(replica)).await;
    assert!(a.read(digest).await == bytes);
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sweep_keeps_a_file_whose_report_is_pending() {
    let folder = folder();
    let config = replication::Config { sweep_after_ms: 50, ..replication::Config::default() };
    let a = Node::start(folder.path(), "paris", None, config).await;
    let bytes = content(1000, 1);
    let digest = a.push(&bytes).await;
    let store_again = async || {
        let session = a.blobs.create_upload(RepositoryName::parse("team/app").unwrap()).await.unwrap();
        let body = stream::iter([Ok::<_, std::io::Error>(bytes.clone())]).boxed();
        a.blobs.append(session, Some(0), Some(bytes.len() as u64), body).await.unwrap();
        let (placed, pin) = a.blobs.complete(session, digest).await.unwrap();
        a.blobs.finish_upload(session).await;
        (a.file(&digest).with_file_name(format!("{}-{}", digest.hex(), placed.copy)), pin)
    };
    let (pending, pin) = store_again().await;
    let (orphan, _) = store_again().await;
    a.until("the orphan is swept", |_| !orphan.exists()).await;
    assert!(pending.exists());
    drop(pin);
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_files_of_a_crash_are_deleted_and_more_wait_for_a_confirmation() {
    let folder = folder();
    let config = replication::Config { sweep_after_ms: 50, ..replication::Config::default() };
    let a = Node::start(folder.path(), "paris", None, config).await;
    let known = a.push(&content(1000, 1)).await;
    let add_unknown = async |numbers: std::ops::RangeInclusive<u8>| {
        let name = |number: u8| format!("{}{number:061}-{}", &known.hex()[..3], domain::ReplicaId([number; 16]));
        let paths: Vec<_> = numbers.map(|number| a.file(&known).with_file_name(name(number))).collect();
        paths.iter().for_each(|path| std::fs::write(path, "layer").unwrap());
        a.blobs.rescan().await.unwrap();
        paths
    };
    let crashed = add_unknown(1..=10).await;
    a.until("ten files are within the budget", |_| crashed.iter().all(|path| !path.exists())).await;

    let later = add_unknown(11..=13).await;
    a.until("later files are kept", |_| a.replication.deletion_guard().kept_files().unknown.files == 3).await;
    assert!(later.iter().all(|path| path.exists()));
    assert_eq!(a.metadata.unconfirmed_marker().read().unwrap().unwrap().lines().count(), 3);

    a.replication.confirm_restore(false).await.unwrap();
    a.until("confirmed files are deleted", |_| later.iter().all(|path| !path.exists())).await;
    a.stop().await;
}

/// A process that is resumed from a snapshot of its memory finds its own writer id with a later revision.
#[tokio::test(flavor = "multi_thread")]
async fn running_node_stops_deleting_when_its_store_is_ahead() {
    let folder = folder();
    let a = Node::start(folder.path(), "paris", None, replication::Config::default()).await;
    let digest = a.push(&content(1000, 1)).await;
    let path = a.root.join("blobs/WATERMARK");
    a.until("the node is outdated", |_| {
        if let Some(mark) = blobs::Watermark::read_file(&path).unwrap() {
            blobs::Watermark { revision: 1_000_000, ..mark }.write_file(&path).unwrap();
        }
        a.metadata.outdated().is_some()
    })
    .await;
    let copy = a.metadata.local_view().unwrap().replica_in(&digest, a.blobs.store()).unwrap().unwrap();
    assert!(a.blobs.delete_replica(digest, copy).await.is_err());
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn decommission_continues_under_a_new_leader() {
    let folder = folder();
    let (a, b, _) = replicated_pair(folder.path(), 1).await;
    let pause = |paused| Command::SetPaused { member: b.metadata.identity().member, paused };
    b.metadata.propose(origin(), pause(true)).await.unwrap();
    let bytes = content(2000, 1);
    let digest = a.push(&bytes).await;
    let member = a.metadata.identity().member;
    a.metadata.propose(origin(), Command::RemoveMember { member, force: false }).await.unwrap();
    a.until("the last replica blocks", |view| view.decommission_blocker(member, &[]).unwrap() == Some(digest)).await;
    drop(a.metadata.transfer_leadership(Some(b.metadata.identity().node)).await);
    b.until("tokyo leads", |_| b.metadata.quorum().is_leader).await;
    b.metadata.propose(origin(), pause(false)).await.unwrap();
    b.until("paris has left", |view| view.member(member).unwrap().is_none()).await;
    a.stop().await;
    assert!(b.read(digest).await == bytes);
    b.stop().await;
}

/// Waits until the cluster's first node sees that `member` is ready.
async fn until_ready(first: &Node, member: &Node) {
    let id = member.metadata.identity().member;
    first
        .until("it is ready", |view| view.member(id).unwrap().is_some_and(|row| row.state == MemberState::Ready))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_sibling_backfills_within_its_region_and_outlives_the_first_member() {
    let folder = folder();
    let (a, b, pushed) = replicated_pair(folder.path(), 3).await;
    let sibling = Node::start(folder.path(), "tokyo-2", Some(&a.address), replication::Config::default()).await;
    until_ready(&a, &sibling).await;
    let mut sources = sibling.replication.progress().sources;
    sources.retain(|(_, link)| link.bytes > 0);
    assert!(matches!(sources[..], [(node, _)] if node == b.metadata.identity().node), "{sources:?}");

    let member = b.metadata.identity().member;
    a.metadata.propose(origin(), Command::RemoveMember { member, force: false }).await.unwrap();
    a.until("the first member has left", |view| view.member(member).unwrap().is_none()).await;
    b.stop().await;
    for (digest, bytes) in &pushed {
        assert!(std::fs::read(sibling.file(digest)).unwrap() == *bytes);
    }
    sibling.stop().await;
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn push_to_a_single_region_waits_for_a_sibling_but_never_has_two_regions() {
    let folder = folder();
    let a = Node::start(folder.path(), "paris", None, replication::Config::default()).await;
    let mut siblings = Vec::new();
    for name in ["paris-2", "paris-3"] {
        let sibling = Node::start(folder.path(), name, Some(&a.address), replication::Config::default()).await;
        until_ready(&a, &sibling).await;
        let pause = Command::SetPaused { member: sibling.metadata.identity().member, paused: true };
        sibling.metadata.propose(origin(), pause).await.unwrap();
        siblings.push(sibling);
    }
    let digest = a.push(&content(1000, 1)).await;
    let deadline = clock::now() + LIMIT;
    let wait = async |durability| {
        let requirement =
            DurabilityRequirement { allows_stand_ins: false, durability, placement: Placement::Everywhere };
        a.replication.await_durable(TenantId::default(), &[digest], requirement, deadline, deadline).await
    };
    assert_eq!(wait(Durability::Majority).await, replication::handle::DurabilityStatus::Durable);
    a.until("the wait has made a paused sibling fetch it", |view| holders(view, &digest) >= 2).await;
    assert_eq!(wait(Durability::AtLeast(2)).await, replication::handle::DurabilityStatus::Stalled);
    for node in siblings.into_iter().chain([a]) {
        node.stop().await;
    }
}
