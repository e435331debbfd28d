//! The log compaction task.

use std::time::Duration;

use domain::NodeId;
use openraft::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;

use super::purge::{LogStatus, PurgePlan};
use crate::member::Member;
use crate::raft::types::LogId;

/// A peer that is catching up holds back the purge until it has been silent for this long.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Takes snapshots and purges the entries that they cover. Runs on every node.
pub(crate) async fn maintain_log(member: Member) {
    // The target of the last forced purge. openraft may have deferred it for a lagging peer.
    let mut forced_index = 0;
    while member.sleep(Duration::from_secs(1)).await {
        if member.removal().is_some() {
            return;
        }
        let free_space = member.log.free_space.clone();
        // Snapshots and purges both write to disk, so they wait for free space.
        if member.log.threads.start(move || free_space.check_full()).await.unwrap_or(false) {
            continue;
        }
        let config = &member.config;
        let (applied, purged, snapshot) = {
            let metrics = member.raft.metrics();
            let metrics = metrics.borrow_watched();
            let index = |id: &Option<LogId>| id.as_ref().map_or(0, |id| id.index);
            (index(&metrics.last_applied), index(&metrics.purged), index(&metrics.snapshot))
        };
        let log = LogStatus {
            applied,
            purged,
            snapshot,
            is_too_big: member.log.bytes() > config.log_bytes_max,
            unrepaired_index: member.log.repair.unrepaired_index(),
            transfer_index: member.spools.purge_limit(),
            catch_up_index: catch_up_index(&member, purged.max(applied.saturating_sub(config.log_entries_kept))),
            is_awaiting_repair: member.is_awaiting_repair(),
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
                member.peers.purge_index().send_replace(upto);
            }
            member.spools.record_purge(upto);
            forced_index = upto;
        }
        let trigger = member.raft.trigger();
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
fn catch_up_index(member: &Member, caught_up: u64) -> Option<u64> {
    let metrics = member.raft.metrics();
    let metrics = metrics.borrow_watched();
    // `None` unless this node replicates to the peer.
    let matched = |node: &NodeId| Some(metrics.replication.as_ref()?.get(&node.0)?.as_ref().map_or(0, |id| id.index));
    let silence = |node: &NodeId| Some(metrics.heartbeat.as_ref()?.get(&node.0)?.as_ref()?.elapsed());
    let mut recipients = member.spools.recipients.lock();
    recipients.retain(|node| matched(node).is_some_and(|index| index < caught_up));
    recipients.iter().filter(|node| silence(node).is_some_and(|time| time < SILENCE_MAX)).filter_map(matched).min()
}
