//! Opens the log, replays it into the state and starts openraft.

use std::sync::Arc;
use std::time::Duration;

use domain::NodeId;
use futures_util::StreamExt;
use kv::database::Database;
use openraft::storage::RaftLogStorage;
use state::view::Freshness;

use super::files::storage_error;
use super::identity_file::IdentityFile;
use super::{Error, replay};
use crate::log::{EntryFetcher, LogRepair, LogStore, PeerEntry, set_vote_lease_duration, stored_vote_lease};
use crate::model::{ChannelClass, Config, FreeSpace, LeaseMode};
use crate::network::calls;
use crate::network::peers::Peers;
use crate::network::transport::NetworkFactory;
use crate::raft::config::raft_config;
use crate::state_machine::{Raft, SpoolManager, StateFile, StateMachine};

/// Timeout for fetching one log entry, of up to 4 MiB, from a peer.
const ENTRY_FETCH_TIMEOUT: Duration = Duration::from_secs(10);

/// `is_received` means that the state was just fetched from a peer, so the log may not line up with it.
pub(super) async fn start(
    config: &Config,
    identity: &IdentityFile,
    log: Database,
    spools: &Arc<SpoolManager>,
    peers: &Peers,
    is_received: bool,
) -> Result<(Raft, LogStore), Error> {
    let file = &spools.file;
    let to_start_error = |failure| replay::startup_error(failure, config, identity);
    // Log repair may need the peers before Raft is running and can supply their addresses.
    for node in file.view(Freshness::Local).and_then(|view| view.nodes()).map_err(storage_error)? {
        peers.add_address(node.id, &node.peer_address);
    }
    let settings = file.view(Freshness::Local).and_then(|view| view.consensus_settings()).map_err(storage_error)?;
    let stored_lease = stored_vote_lease(&log).map_err(|error| to_start_error(error.into()))?;
    let timing = crate::timing::at_startup(config, settings.timing, stored_lease);
    peers.set_timing(timing);
    set_vote_lease_duration(&log, timing.election_max).await.map_err(|error| to_start_error(error.into()))?;
    // The previous process may have backed a read lease just before it stopped.
    peers.read_leases().record_vote_lease(timing.election_max);
    if config.read_leases != LeaseMode::All {
        drop(peers.read_leases().decline());
    }
    let repair = LogRepair::new(Some(config.data.join("damaged")), entry_fetcher(peers.clone(), identity.node));
    let free_space = FreeSpace::new(config.data.clone(), config.state_cache_bytes);
    let mut log = LogStore::open(log, repair, free_space).map_err(|error| to_start_error(error.into()))?;
    let applied = || {
        StateFile::read_meta(&file.read().map_err(storage_error)?).map(|meta| meta.last_log_id).map_err(storage_error)
    };
    if let Some(applied) = applied()?.filter(|_| is_received) {
        log.align_with_state(applied).await.map_err(storage_error)?;
    }
    replay::run(&log, file).await.map_err(to_start_error)?;
    log.advance_committed(applied()?);
    log.repair_tail().await.map_err(|error| to_start_error(error.into()))?;
    let raft_config = raft_config(&timing, identity.cluster.to_string()).map_err(storage_error)?;
    let new_raft = async || {
        let factory = NetworkFactory { peers: peers.clone() };
        let machine = StateMachine::new(file.clone(), spools.clone());
        Raft::new(identity.node.0, raft_config.clone(), factory, log.clone(), machine).await.map_err(storage_error)
    };
    let result = new_raft().await;
    let raft = match (result, applied()?) {
        // A corrupt entry that no peer can supply may be purged if it is already applied.
        (Err(_), Some(applied)) if (1..=applied.index).contains(&log.repair.unrepaired_index()) => {
            file.sync_off_thread().await.map_err(storage_error)?;
            log.clone().purge(applied).await.map_err(storage_error)?;
            new_raft().await?
        }
        (result, _) => result?,
    };
    Ok((raft, log))
}

/// Returns a fetcher that requests a log entry from each peer in turn.
fn entry_fetcher(peers: Peers, me: NodeId) -> EntryFetcher {
    Box::new(move |index| {
        let peers = peers.clone();
        let others = futures_util::stream::iter(peers.node_ids()).filter(move |node| std::future::ready(*node != me));
        let entries = others.filter_map(move |node| {
            let client = peers.client(node, ChannelClass::Raft);
            async move {
                let request = calls::fetch_entry(client?, index);
                let (entry, is_committed) =
                    calls::within(ENTRY_FETCH_TIMEOUT, node, "fetch log entry", request).await??;
                Some(PeerEntry { entry, is_committed })
            }
        });
        entries.boxed()
    })
}
