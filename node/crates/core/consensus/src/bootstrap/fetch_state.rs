//! Replaces an unreadable state file with a peer's state before Raft starts.
//!
//! The log, including the vote and all acknowledged entries, is preserved. If a corrupt file can still be opened,
//! `repair` handles it while the node runs.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use domain::NodeId;
use kv::database::Database;
use proto::raft as pb;
use runtime::{Backoff, Tasks, ThreadPool, clock};

use super::Error;
use super::files::{open_state, state_path};
use super::identity_file::IdentityFile;
use crate::log;
use crate::model::{ChannelClass, Config, node_command};
use crate::network::peers::Peers;
use crate::network::{address_book, calls};
use crate::state_machine::{self, TABLES, TempStateFile, quarantine, write_identity_header};

/// How long to keep trying peers before startup fails.
const FETCH_TIMEOUT: Duration = Duration::from_secs(60);
/// Initial and maximum delay between rounds.
const RETRY_BACKOFF: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(5));
/// How long a peer may send nothing. It sends empty chunks while it writes a snapshot, and then verifies its hash with
/// the voters.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct FetchContext<'a> {
    pub(super) config: &'a Config,
    pub(super) identity: &'a IdentityFile,
    pub(super) peers: &'a Peers,
    /// The local log, which must continue from the fetched state without a gap.
    pub(super) log: &'a Database,
}

/// Fetches a peer's state and installs it. The corrupt file is quarantined.
pub(super) async fn replace_from_peers(
    context: &FetchContext<'_>,
    corruption: &str,
    tasks: &Tasks,
) -> Result<Database, Error> {
    let FetchContext { config, identity, peers, .. } = *context;
    let path = state_path(config);
    for (node, address) in address_book::read(&config.data) {
        peers.add_address(node, &address);
    }
    let others: Vec<NodeId> = peers.node_ids().into_iter().filter(|node| *node != identity.node).collect();
    if others.is_empty() {
        let detail = format!(
            "{} is corrupt ({corruption}), and this node knows no peer that could supply its state; run \
             {}, and then restore a backup or join the other regions again",
            path.display(),
            node_command("reset --yes")
        );
        return Err(Error::Unavailable { detail });
    }
    tracing::info!("fetching the state from a peer");
    let (started, token) = (clock::now(), tasks.token());
    let mut backoff = Backoff::new(RETRY_BACKOFF.0, RETRY_BACKOFF.1);
    let mut failures = BTreeMap::new();
    while started.elapsed() < FETCH_TIMEOUT && !token.is_cancelled() {
        for node in &others {
            let fetched = tokio::select! {
                fetched = fetch(context, *node) => fetched,
                () = token.cancelled() => break,
            };
            match fetched {
                Ok(()) => {
                    tracing::info!(peer = %node, "replaced corrupt state with a peer's state");
                    return open_state(config);
                }
                Err(reason) => failures.insert(*node, reason),
            };
        }
        token.run_until_cancelled(tokio::time::sleep(backoff.next_delay())).await;
    }
    let details: String = failures.iter().map(|(node, reason)| format!("; node {node}: {reason}")).collect();
    Err(Error::Unavailable {
        detail: format!(
            "{} is corrupt ({corruption}), and no peer could supply its state{details}; start another region's node \
             and try again, or {}",
            path.display(),
            identity.rejoin_hint()
        ),
    })
}

/// Downloads and installs the state of one peer.
async fn fetch(context: &FetchContext<'_>, node: NodeId) -> Result<(), String> {
    let FetchContext { config, identity, peers, log, .. } = *context;
    let dir = config.data.join("snapshots");
    // After a crash, the next start removes every file with `.state` in its name.
    let target = TempStateFile(dir.join("lost.state"));
    let part = TempStateFile(dir.join("lost.state.part"));
    let client = peers.client(node, ChannelClass::Bulk).ok_or("address unknown")?;
    let response = tokio::time::timeout(IDLE_TIMEOUT, calls::fetch_state(client, identity.node)).await;
    let mut chunks = response.map_err(|_| "request timed out")?.map_err(|status| status.message().to_owned())?;
    let threads = ThreadPool::new("state-fetch", 1);
    let mut head: Option<pb::SnapshotHead> = None;
    let mut length = 0;
    loop {
        let next = tokio::time::timeout(IDLE_TIMEOUT, chunks.message()).await;
        let next = next.map_err(|_| "transfer stalled")?.map_err(|status| status.message().to_owned())?;
        let Some(pb::SnapshotChunk { head: first, offset, data }) = next else { break };
        if let Some(first) = first {
            let index = first.last.as_ref().map_or(0, |last| last.index);
            let needed = log::purged(log).map_err(|error| error.to_string())?.unwrap_or(0);
            if index < needed {
                return Err(format!("its state ends at index {index}, but the local log is purged through {needed}"));
            }
            head = Some(first);
        }
        if offset != length {
            return Err("a snapshot chunk is missing".to_owned());
        }
        length += data.len() as u64;
        let path = part.0.clone();
        threads.start(move || append(&path, offset, &data)).await.map_err(error_text)?.map_err(error_text)?;
    }
    let head = head.filter(|head| head.bytes == length).ok_or("the snapshot is truncated")?;
    let hash: [u8; 32] = head.blake3.as_ref().try_into().map_err(|_| "the snapshot has no hash")?;
    let (header, data, path) = (identity.identity_header(), config.data.clone(), state_path(config));
    let build_and_install = move || -> io::Result<()> {
        state_machine::build_state_file(&part.0, u64::MAX, hash, &target.0, &AtomicU64::new(0))?;
        // Write the identity header before the rename, or a crash could leave a state file that the next start rejects.
        write_identity_header(&Database::open_verified(&target.0, 0, TABLES).map_err(io::Error::other)?, &header)?;
        quarantine(&path, &data);
        fs::rename(&target.0, &path)?;
        fs::File::open(&data)?.sync_all()
    };
    threads.start(build_and_install).await.map_err(error_text)?.map_err(error_text)
}

fn error_text(error: impl ToString) -> String {
    error.to_string()
}

/// Appends a chunk. The chunk at offset 0 creates the file. Blocking.
fn append(path: &Path, offset: u64, data: &[u8]) -> io::Result<()> {
    if offset == 0 {
        fs::create_dir_all(path.parent().unwrap_or(Path::new(".")))?;
        return fs::File::create(path)?.write_all(data);
    }
    fs::File::options().append(true).open(path)?.write_all(data)
}
