//! The log compaction task.

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;

use super::purge::{LogStatus, PurgePlan};
use crate::member::Member;
use crate::raft::types::LogId;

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
