//! The state that the clients share, and the clients that only read.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use http::Method;
use tests::content::Random;
use tests::registry::Registry;
use tests::source_registry::SourceRegistry;
use tokio::task::JoinSet;
use tokio::time::{Instant, Interval, MissedTickBehavior};

use crate::journal::{Journal, Operation};
use crate::plan::{CACHED, LAYOUT, REGIONS, REPOSITORIES};
use crate::tag::{Kind, Tag};

const KEPT_TAGS: usize = 3;
const EXPIRING_TAGS: usize = 6;
const READERS_PER_NODE: u32 = 3;
/// Reads that follow each other without a pause, which saves timer wake-ups.
const BATCH_SIZE: u32 = 4;
/// After this time, a reader opens a new connection and fetches new tokens.
const SESSION_LIFETIME: Duration = Duration::from_secs(20);

pub(crate) struct Load {
    pub(crate) journal: Journal,
    pub(crate) tags: Vec<Tag>,
    /// A client of each node of the layout. These use Basic authentication, and the readers use tokens.
    pub(crate) nodes: Vec<Registry>,
    pub(crate) upstream: SourceRegistry,
    addresses: Vec<String>,
    acknowledged: Mutex<Vec<String>>,
    joined: AtomicUsize,
    is_over: AtomicBool,
}

impl Load {
    pub(crate) fn new(addresses: Vec<String>, upstream: SourceRegistry) -> Load {
        let mut tags = vec![Tag::new(CACHED, "latest".to_owned(), Kind::Cached)];
        for repository in REPOSITORIES {
            tags.extend((0..KEPT_TAGS).map(|index| Tag::new(repository, format!("v{index}"), Kind::Kept)));
            tags.extend((0..EXPIRING_TAGS).map(|index| Tag::new(repository, format!("ci-{index}"), Kind::Expiring)));
        }
        Load {
            journal: Journal::start(),
            tags,
            nodes: addresses.iter().cloned().map(Registry::at).collect(),
            upstream,
            addresses,
            acknowledged: Mutex::default(),
            joined: AtomicUsize::new(REGIONS),
            is_over: AtomicBool::new(false),
        }
    }

    pub(crate) fn cached_tag(&self) -> &Tag {
        &self.tags[0]
    }

    /// The manifest digests of all acknowledged pushes.
    pub(crate) fn acknowledged(&self) -> MutexGuard<'_, Vec<String>> {
        self.acknowledged.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Clients use this many nodes, from the start of the layout.
    pub(crate) fn joined(&self) -> usize {
        self.joined.load(Ordering::Relaxed)
    }

    pub(crate) fn add_node(&self) {
        self.joined.fetch_add(1, Ordering::Relaxed);
    }

    /// Each client finishes its operation, and then returns.
    pub(crate) fn stop(&self) {
        self.is_over.store(true, Ordering::Relaxed);
    }

    /// Waits for the next tick. Returns false once the load has stopped.
    pub(crate) async fn tick(&self, ticks: &mut Interval) -> bool {
        ticks.tick().await;
        !self.is_over.load(Ordering::Relaxed)
    }
}

/// A client that was delayed does not catch up, so a fault is not followed by a burst.
pub(crate) fn ticks(period: Duration) -> Interval {
    let mut ticks = tokio::time::interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}

pub(crate) fn random_index(random: &mut Random, len: usize) -> usize {
    random.below(len as u64) as usize
}

/// Each reader stays with one node, so that a frozen node delays no other node's readers.
pub(crate) fn start_readers(load: &Arc<Load>, reads_per_second: u32, random: &mut Random, clients: &mut JoinSet<()>) {
    let reads_per_period = BATCH_SIZE * READERS_PER_NODE * LAYOUT.len() as u32;
    let period = Duration::from_secs(1) * reads_per_period / reads_per_second;
    for node in 0..LAYOUT.len() {
        for _ in 0..READERS_PER_NODE {
            clients.spawn(read_tags(Arc::clone(load), node, period, Random::new(random.next())));
        }
    }
}

async fn read_tags(load: Arc<Load>, node: usize, period: Duration, mut random: Random) {
    let mut ticks = ticks(period);
    let mut registry = Registry::at(load.addresses[node].clone()).with_tokens();
    let mut session_began = Instant::now();
    while load.tick(&mut ticks).await {
        if node >= load.joined() {
            continue;
        }
        if session_began.elapsed() > SESSION_LIFETIME {
            registry = Registry::at(load.addresses[node].clone()).with_tokens();
            session_began = Instant::now();
        }
        for _ in 0..BATCH_SIZE {
            let tag = &load.tags[random_index(&mut random, load.tags.len())];
            let operation = if tag.kind == Kind::Cached { Operation::CacheRead } else { Operation::Read };
            let method = if random.below(2) == 0 { Method::GET } else { Method::HEAD };
            let result = tag.read(&registry, method).await;
            if !load.journal.record(operation, LAYOUT[node].name, result.map(|reading| reading.is_stale)) {
                break;
            }
        }
    }
}
