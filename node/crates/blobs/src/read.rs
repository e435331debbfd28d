//! Verified reads of replicas, for clients and peers.

mod bucket_cache;
mod reader;
mod replica;

use std::sync::Arc;

use domain::limits::HASH_CHUNK_BYTES;

use crate::buffers::BufferPool;
use crate::store::{Config, Store};
use reader::ReadBudget;
pub use reader::ReadReservation;
pub(crate) use reader::{read, stream};
pub(crate) use replica::{OpenReplica, load_chunk_hashes};

/// The memory budget for peer reads. Beyond it, readers get small slices.
const PEER_READ_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Separate memory budgets for client and peer reads.
#[derive(Clone)]
pub(crate) struct ReadBudgets {
    pub(crate) clients: Arc<ReadBudget>,
    pub(crate) peers: Arc<ReadBudget>,
}

impl ReadBudgets {
    pub(crate) fn new(store: &Store, config: &Config) -> Self {
        let is_cached = config.bucket_cached && config.bucket.is_some();
        let clients = ReadBudget::new(config.client_read_bytes_max, BufferPool::new(HASH_CHUNK_BYTES), is_cached);
        let peers = ReadBudget::new(PEER_READ_BYTES_MAX, Arc::clone(&store.blocks), false);
        ReadBudgets { clients: Arc::new(clients), peers: Arc::new(peers) }
    }
}
