//! What all flights of a node share.

use std::sync::Arc;

use parking_lot::Mutex;
use runtime::Tasks;
use tokio::sync::Semaphore;

use super::error::Error;
use super::flight::FlightTable;
use super::lease::LeaseTable;
use crate::source::{Source, Sources};

pub(super) struct Context {
    pub(super) sources: Sources,
    pub(super) registry: registry::Handle,
    pub(super) store: blobs::Handle,
    pub(super) reads: consensus::Reads,
    pub(super) peers: consensus::PeerChannels,
    pub(super) tasks: Tasks,
    pub(super) flights: FlightTable,
    /// Used while this node leads.
    pub(super) leases: Mutex<LeaseTable>,
    /// One permit for each unrecorded blob that is kept for further range requests.
    pub(super) lingering: Semaphore,
    /// One permit for each download that is not stored.
    pub(super) proxy_slots: Arc<Semaphore>,
}

pub(super) fn client(source: &Source) -> Result<upstream::Client, Error> {
    source.client().map_err(|failure| Error::unavailable(failure.message))
}
