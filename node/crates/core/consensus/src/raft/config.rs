//! Builds openraft's configuration.

use std::sync::Arc;
use std::time::Duration;

use domain::limits;
use openraft::SnapshotPolicy;

use crate::model::Timing;

/// Automatic snapshots and purges are disabled, because `maintenance` triggers both.
pub(crate) fn raft_config(timing: &Timing, cluster: String) -> Result<Arc<openraft::Config>, openraft::ConfigError> {
    let ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let (heartbeat_interval, election_timeout_min) = if timing.is_adjustable {
        // With openraft's timers off, these are only the deadlines of heartbeats and votes. They are as long as it
        // permits, so that a leader can still be elected after round trips have jumped.
        (ms(timing.raft_lease()) - 2, ms(timing.raft_lease()) - 1)
    } else {
        (ms(timing.heartbeat), ms(timing.election_min))
    };
    let config = openraft::Config {
        cluster_name: cluster,
        heartbeat_interval,
        election_timeout_min,
        election_timeout_max: ms(timing.raft_lease()),
        enable_heartbeat: !timing.is_adjustable,
        // `step_down` turns elections on. A sole voter would campaign immediately, and on a full disk its vote would
        // block the start.
        enable_elect: false,
        enable_pre_vote: Some(true),
        // A leader replicates entries before it has persisted them. If it resumed its term after a crash, it could
        // reuse log ids that a follower already holds, and the logs would diverge.
        enable_leader_restore: Some(false),
        // A follower that was rolled back must get its entries again. `RollbackGuard` withholds its vote until then.
        allow_log_reversion: Some(true),
        max_payload_entries: limits::BATCH_ENTRIES_MAX as u64,
        max_append_entries: Some(limits::BATCH_ENTRIES_MAX as u64 * 4),
        api_channel_size: Some(4096),
        api_batch_capacity: Some(1024),
        notification_channel_size: Some(4096),
        // Together with the limit on in-flight proposal bytes, this bounds the state machine's queue.
        state_machine_channel_size: Some(64),
        install_snapshot_timeout: 15 * 60 * 1000,
        snapshot_policy: SnapshotPolicy::Never,
        // Disables automatic purging, which could remove entries that a snapshot transfer or lagging peer needs.
        max_in_snapshot_log_to_keep: u64::MAX,
        replication_lag_threshold: 30_000,
        backoff: Some("300ms".to_owned()),
        ..openraft::Config::default()
    };
    Ok(Arc::new(config.validate()?))
}
