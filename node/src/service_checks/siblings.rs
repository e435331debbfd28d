//! While this node is degraded, finds out whether a sibling can serve clients better.
//!
//! Without any answer the node stays ready, because it may be the last of its region.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use admin::Services;
use admin::phase::Phase;
use admin::readiness::{HealthSnapshot, ServiceLevel};
use futures_util::future::join_all;
use runtime::clock;

use super::reports::{INTERVAL, Reports, query, read_alternatives};
use crate::config::Config;

const ROUND_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn watch(services: &Arc<Services>, config: &Config) {
    let phase = Phase::Member(Arc::clone(services));
    let mut reports = Reports::default();
    loop {
        let next_round = clock::now() + INTERVAL;
        let health = HealthSnapshot::gather(&phase);
        services.checks.sheds_clients.store(health.should_shed_clients(), Ordering::Relaxed);
        let best = if health.confirmed_level() == ServiceLevel::Full || health.cordoned || health.removed.is_some() {
            reports = Reports::default();
            ServiceLevel::None
        } else {
            let all = read_alternatives(services, &health, health.outdated.is_some());
            let answers = join_all(all.iter().map(|target| query(services, config, target, &all, ROUND_TIMEOUT))).await;
            reports.record_round(answers.into_iter().flatten(), clock::now())
        };
        *services.checks.best_alternative.lock() = best;
        tokio::time::sleep_until(next_round).await;
    }
}
