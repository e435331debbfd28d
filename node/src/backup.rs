//! Starts the scheduled backups of the `backup` crate, and has the commands that read their destination.

mod check;
mod commands;

use std::sync::Arc;

use admin::Services;
use admin::phase::PhaseCell;
use admin::readiness::{HealthSnapshot, Lifecycle};
use backup::{Disks, Eligibility, Host, Settings};
use bytes::Bytes;
use runtime::Tasks;
use state::rows::MemberState;
use tls::ClusterKey;

use crate::config::Config;

pub(crate) use check::check;
pub(crate) use commands::{fetch, list};

/// Starts the schedule on the current runtime, if a destination is configured.
pub(crate) fn start(
    config: Arc<Config>,
    phase: PhaseCell,
    limits: node_http::Limits,
    services: &Services,
    tasks: &Tasks,
) {
    let Some(location) = config.backup.location() else { return };
    let settings = Settings {
        location,
        disks: Disks { data: config.storage.data.clone(), blobs: config.blobs_directory(), reserve: config.reserve() },
        interval: config.backup.interval.0,
        keep: config.backup.keep.0,
        timeout: config.backup.timeout.0,
        stores_blobs: config.backup.blobs,
    };
    let host = Arc::new(Node { config, phase, limits });
    let status = Arc::clone(&services.backups.status);
    backup::start(settings, services.metadata.clone(), services.replication.clone(), host, status, tasks);
}

struct Node {
    config: Arc<Config>,
    phase: PhaseCell,
    limits: node_http::Limits,
}

impl Host for Node {
    fn eligibility(&self) -> Eligibility {
        eligibility(&HealthSnapshot::gather(&self.phase.get()))
    }

    fn is_serving_clients(&self) -> bool {
        self.limits.is_serving_clients()
    }

    fn check_location(&self) -> Result<(), String> {
        self.config.backup_overlap(true).map_or(Ok(()), |problem| Err(format!("backup.directory {problem}")))
    }

    fn read_key(&self) -> Result<Option<ClusterKey>, String> {
        self.config.backup.read_key().map_err(|reason| format!("{reason}; correct backup.key_file"))
    }

    fn cluster_keys(&self) -> Result<Vec<Bytes>, String> {
        let services = self.phase.get().services().ok_or("this node is not an active member")?;
        admin::cluster::backup::cluster_keys(&services).map_err(|error| format!("cannot use backup.key_file: {error}"))
    }
}

fn eligibility(health: &HealthSnapshot) -> Eligibility {
    if health.lifecycle != Lifecycle::Member || health.is_leaving || health.removed.is_some() {
        Eligibility::Inactive
    } else if health.state_corrupt
        || health.outdated.is_some()
        || health.diverged.is_some()
        || health.diverged_without_majority.is_some()
    {
        Eligibility::Untrusted
    } else if matches!(health.member, None | Some(MemberState::Joining)) {
        Eligibility::Inactive
    } else {
        Eligibility::Eligible
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_member_with_trusted_state_is_eligible() {
        let member =
            || HealthSnapshot { lifecycle: Lifecycle::Member, member: Some(MemberState::Ready), ..<_>::default() };
        for (health, expected) in [
            (HealthSnapshot { cordoned: true, ..member() }, Eligibility::Eligible),
            (HealthSnapshot { member: Some(MemberState::Joining), ..member() }, Eligibility::Inactive),
            (HealthSnapshot { is_leaving: true, ..member() }, Eligibility::Inactive),
            (HealthSnapshot { removed: Some(String::new()), ..member() }, Eligibility::Inactive),
            (HealthSnapshot { state_corrupt: true, ..member() }, Eligibility::Untrusted),
            (HealthSnapshot { diverged: Some(String::new()), ..member() }, Eligibility::Untrusted),
            (HealthSnapshot { diverged_without_majority: Some(String::new()), ..member() }, Eligibility::Untrusted),
        ] {
            assert_eq!(eligibility(&health), expected, "{health:?}");
        }
    }
}
