//! Timeouts that follow the cluster's round trips, for `raft.profile = "auto"`.
//!
//! `measure` collects round trips and, on the leader, updates the setting. `estimate` decides when. This file
//! puts the setting into effect, and `timers` sends heartbeats and starts elections accordingly.
//!
//! Safety does not depend on nodes changing together, because each heartbeat reply states its own vote lease.

mod estimate;
mod measure;
mod timers;

use std::time::Duration;

use runtime::clock;
use state::rows::TimingSetting;

pub(crate) use self::measure::measure_and_publish;
pub(crate) use self::timers::{run_election_timer, send_heartbeats};
use crate::model::{Config, Profile, Timing, WatchTopic};
use crate::raft_node::RaftNode;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The timing to start with, given the longest vote lease that the previous process may have granted.
pub(crate) fn at_startup(config: &Config, setting: TimingSetting, stored_lease: Duration) -> Timing {
    match (config.profile, setting) {
        // An upgrade may replace a default of `wan`, such as the Helm chart's, without the operator having opted in.
        (Profile::Auto, TimingSetting::Unset) if stored_lease == Timing::WAN.election_max => {
            Timing::WAN.with_overrides(config)
        }
        (Profile::Lan | Profile::Wan, _) | (_, TimingSetting::Unset) => Timing::from_config(config),
        (Profile::Auto, _) => Timing::for_vote_lease(stored_lease).with_overrides(config),
    }
}

/// A node that measures a longer round trip than the setting does not wait for the leader, because the cluster may be
/// unable to commit until its timeouts have grown.
fn target(config: &Config, setting: TimingSetting, measured_ms: u32) -> Timing {
    let round_trip_ms = match setting {
        TimingSetting::Unset => return Timing::from_config(config),
        TimingSetting::Auto { round_trip_ms } => estimate::raised(round_trip_ms, measured_ms).unwrap_or(round_trip_ms),
        TimingSetting::Fixed { round_trip_ms } => round_trip_ms,
    };
    Timing::for_round_trip(round_trip_ms).with_overrides(config)
}

/// Keeps this node's timing in line with the setting. The stored lease duration always covers every unexpired lease:
/// it grows before the timing does, and shrinks after the longer leases have run out.
pub(crate) async fn follow_setting(raft_node: RaftNode) {
    let mut cluster = raft_node.state_file.watch(WatchTopic::Cluster);
    let mut stored = raft_node.timing().election_max;
    let mut changed_at = clock::now();
    loop {
        cluster.mark_unchanged();
        if let Some(setting) = measure::read_setting(&raft_node).await {
            let timing = target(&raft_node.config, setting, raft_node.peers.longest_round_trip_ms());
            let (lease, current) = (timing.election_max, raft_node.timing());
            let may_shrink = lease < stored && timing == current && changed_at.elapsed() > stored;
            if lease > stored || may_shrink {
                // A failed write may have stored either value.
                stored = if raft_node.log.store_vote_lease(lease).await { lease } else { stored.min(lease) };
            }
            if timing != current && lease <= stored {
                raft_node.peers.set_timing(timing);
                changed_at = clock::now();
                tracing::info!(
                    heartbeat_ms = timing.heartbeat.as_millis(),
                    election_timeout_ms = timing.leader_timeout().as_millis(),
                    vote_lease_ms = lease.as_millis(),
                    "Raft timing changed"
                );
            }
        }
        if let Ok(Err(_)) = tokio::time::timeout(RETRY_INTERVAL, cluster.changed()).await {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEAR: TimingSetting = TimingSetting::Auto { round_trip_ms: 0 };

    #[test]
    fn restart_covers_lease_from_before_the_setting_shrank() {
        let stored = Duration::from_millis(2_400);
        assert_eq!(at_startup(&Config::for_tests(Profile::Auto), NEAR, stored).election_max, stored);
    }

    #[test]
    fn upgraded_node_keeps_its_preset() {
        for preset in [Timing::LAN, Timing::WAN] {
            let timing = at_startup(&Config::for_tests(Profile::Auto), TimingSetting::Unset, preset.election_max);
            assert_eq!(Timing { is_adjustable: false, ..timing }, preset);
        }
    }

    #[test]
    fn explicit_profile_ignores_the_setting() {
        let setting = TimingSetting::Fixed { round_trip_ms: 300 };
        for preset in [Timing::LAN, Timing::WAN] {
            assert_eq!(at_startup(&Config::for_tests(preset.profile), setting, Duration::from_secs(2)), preset);
        }
    }

    #[test]
    fn own_measurement_counts_only_in_automatic_mode() {
        let settings = [NEAR, TimingSetting::Fixed { round_trip_ms: 200 }, TimingSetting::Unset];
        let lease_ms = |setting| target(&Config::for_tests(Profile::Auto), setting, 400).election_max.as_millis();
        assert_eq!(settings.map(lease_ms), [2_400, 1_200, 800]);
    }
}
