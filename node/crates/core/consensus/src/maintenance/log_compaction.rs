//! The log compaction task.

use std::time::Duration;

use domain::NodeId;
use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;

use super::purge::{LogStatus, PurgePlan};
use crate::raft::types::LogId;
use crate::raft_node::RaftNode;

/// A peer that is catching up holds back the purge until it has been silent for this long.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Takes snapshots and purges the entries that they cover. Runs on every node.
pub(crate) async fn maintain_log(raft_node: RaftNode) {
    // The target of the last forced purge. openraft may have deferred it for a lagging peer.
    let mut forced_index = 0;
    while raft_node.sleep(Duration::from_secs(1)).await {
        if raft_node.removal().is_some() {
            return;
        }
        let free_space = raft_node.log.free_space.clone();
        // Snapshots and purges both write to disk, so they wait for free space.
        if raft_node.log.threads.start(move || free_space.check_full()).await.unwrap_or(false) {
            continue;
        }
        let config = &raft_node.config;
        let (applied, purged, snapshot) = {
            let metrics = raft_node.raft.metrics();
            let metrics = metrics.borrow_watched();
            let index = |id: &Option<LogId>| id.as_ref().map_or(0, |id| id.index);
            (index(&metrics.last_applied), index(&metrics.purged), index(&metrics.snapshot))
        };
        let log = LogStatus {
            applied,
            purged,
            snapshot,
            is_too_big: raft_node.log.bytes() > config.log_bytes_max,
            unrepaired_index: raft_node.log.repair.unrepaired_index(),
            transfer_index: raft_node.spools.purge_limit(),
            catch_up_index: catch_up_index(&raft_node, purged.max(applied.saturating_sub(config.log_entries_kept))),
            is_awaiting_repair: raft_node.is_awaiting_repair(),
        };
        let PurgePlan { build, purge, force } = PurgePlan::new(&log, config.log_entries_kept, config.snapshot_every);
        if force && let Some(upto) = purge {
            if forced_index > purged {
                tracing::warn!(
                    code = "log_size_limit_reached",
                    log_index = upto,
                    reason = if log.is_too_big { "the log is too large" } else { "a log entry is corrupt" },
                    "forcing a log purge; lagging peers will need a snapshot"
                );
                raft_node.peers.purge_index().send_replace(upto);
            }
            raft_node.spools.record_purge(upto);
            forced_index = upto;
        }
        let trigger = raft_node.raft.trigger();
        for step in [
            if build { trigger.snapshot().await } else { Ok(()) },
            if let Some(upto) = purge { trigger.purge_log(upto).await } else { Ok(()) },
        ] {
            if let Err(error) = step {
                tracing::warn!(code = "log_purge_failed", %error, "failed to purge the log");
            }
        }
    }
}

/// The position of the slowest responsive peer that has not reached `caught_up` since it was offered a snapshot.
fn catch_up_index(raft_node: &RaftNode, caught_up: u64) -> Option<u64> {
    let metrics = raft_node.raft.metrics();
    let metrics = metrics.borrow_watched();
    // `None` unless this node replicates to the peer.
    let matched = |node: &NodeId| Some(metrics.replication.as_ref()?.get(&node.0)?.as_ref().map_or(0, |id| id.index));
    let silence = |node: &NodeId| Some(metrics.heartbeat.as_ref()?.get(&node.0)?.as_ref()?.elapsed());
    let mut recipients = raft_node.spools.recipients.lock();
    recipients.retain(|node| matched(node).is_some_and(|index| index < caught_up));
    recipients.iter().filter(|node| silence(node).is_some_and(|time| time < SILENCE_MAX)).filter_map(matched).min()
}
