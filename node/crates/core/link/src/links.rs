//! The table of a node's links.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use domain::NodeId;
use parking_lot::Mutex;
use runtime::{TaskKind, Tasks, clock};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio_util::sync::DropGuard;

use crate::activity::Priority;
use crate::driver;
use crate::link::{Link, LinkStatus, Network, Shared};
use crate::transfer::{CallKind, Transfer};

/// How often the table follows the cluster's membership.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

struct Entry {
    link: Arc<Link>,
    _driver: DropGuard,
}

/// Cheap to clone.
#[derive(Clone)]
pub struct Links {
    pub(crate) shared: Arc<Shared>,
    table: Arc<Mutex<BTreeMap<NodeId, Entry>>>,
    runtime: Handle,
}

impl Links {
    /// Opens a link to every peer, so that no transfer waits for handshakes. Links run on the current runtime.
    pub fn start(network: Box<dyn Network>, tasks: &Tasks) -> Links {
        let shared = Shared {
            network,
            tasks: tasks.clone(),
            inbox: Mutex::default(),
            announcement: watch::Sender::default(),
            busy_links: Mutex::default(),
            received_bytes: Mutex::default(),
        };
        let links = Links { shared: Arc::new(shared), table: Arc::default(), runtime: Handle::current() };
        let worker = links.clone();
        tasks.supervise("links", move || worker.clone().follow_membership());
        links
    }

    async fn follow_membership(self) {
        let stop = self.shared.tasks.token();
        while !stop.is_cancelled() {
            let peers = self.shared.network.peers();
            // A node that has just joined can call before this one has applied its membership.
            let is_used = |entry: &Entry| entry.link.state.lock().outbox.has_streams();
            self.table.lock().retain(|node, entry| peers.contains(node) || is_used(entry));
            peers.into_iter().for_each(|node| drop(self.get(node)));
            self.shared.inbox.lock().expire(clock::now());
            stop.run_until_cancelled(tokio::time::sleep(REFRESH_INTERVAL)).await;
        }
    }

    pub(crate) fn get(&self, node: NodeId) -> Arc<Link> {
        let open = || {
            let link = Arc::new(Link::new(node, self.shared.clone()));
            let stop = self.shared.tasks.token().child_token();
            let driving = stop.clone().run_until_cancelled_owned(driver::run(link.clone()));
            let _entered = self.runtime.enter();
            self.shared.tasks.spawn(TaskKind::Transfer, "link", async { driving.await.unwrap_or(()) });
            Entry { link, _driver: stop.drop_guard() }
        };
        self.table.lock().entry(node).or_insert_with(open).link.clone()
    }

    /// The channel for a call that moves blob data. `None` for an unknown node.
    pub fn transfer(&self, node: NodeId, kind: CallKind, priority: Priority) -> Option<Transfer> {
        Transfer::new(self.get(node), kind, priority)
    }

    pub fn status(&self, node: NodeId) -> LinkStatus {
        self.table.lock().get(&node).map(|entry| entry.link.status()).unwrap_or_default()
    }

    /// The bytes that transfers have brought from each peer, whichever side began them. They include the few bytes that
    /// frame each message.
    pub fn received_bytes(&self) -> BTreeMap<NodeId, u64> {
        self.shared.received_bytes.lock().clone()
    }

    /// Tells the peers this node's limit, in bytes per second, so that they prefer other receivers.
    pub fn announce_bandwidth_limit(&self, limit: Option<u64>) {
        let limit = limit.filter(|limit| *limit > 0);
        self.shared.announcement.send_if_modified(|own| std::mem::replace(&mut own.bandwidth_limit, limit) != limit);
    }

    /// Tells the peers in which order they should pass on the blobs that this node receives from clients.
    pub fn announce_chain(&self, chain: &[NodeId]) {
        self.shared.announcement.send_if_modified(|own| std::mem::replace(&mut own.chain, chain.to_vec()) != chain);
    }

    /// The order that a peer has last announced. Empty if it has not.
    pub fn chain_of(&self, node: NodeId) -> Vec<NodeId> {
        self.table.lock().get(&node).map(|entry| entry.link.state.lock().announced.chain.clone()).unwrap_or_default()
    }
}
