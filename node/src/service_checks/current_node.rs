//! While this node may be stale, looks for a current one in all regions.
//!
//! Without any answer the node stays ready, because no better one may exist.

use std::sync::Arc;
use std::time::Duration;

use admin::Services;
use admin::local::service::Search;
use admin::phase::Phase;
use admin::readiness::{HealthSnapshot, ServiceLevel};
use domain::MemberId;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use runtime::clock;

use super::reports::{Alternative, INTERVAL, Reports, query, read_alternatives};
use crate::config::Config;

/// A new TLS connection and its request take three round trips, of up to 500 ms each.
const ROUND_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn watch(services: &Arc<Services>, config: &Config) {
    let phase = Phase::Member(Arc::clone(services));
    let mut reports = Reports::default();
    loop {
        let started = clock::now();
        let health = HealthSnapshot::gather(&phase);
        let (has_found, is_confirming) = if health.may_be_stale() && health.removed.is_none() {
            let answers = ask(services, config, &read_alternatives(services, &health, true)).await;
            let is_answered = answers.iter().any(|(_, level)| level.is_current());
            let has_found = reports.record_round(answers, clock::now()).is_current();
            (has_found, is_answered && !has_found)
        } else {
            reports = Reports::default();
            (false, false)
        };
        if !is_confirming {
            services.checks.search.send_replace(Some(Search { started, has_found }));
        }
        tokio::time::sleep_until(started + INTERVAL).await;
    }
}

/// Stops at the first node that is current, so that a silent one delays nothing.
async fn ask(services: &Services, config: &Config, all: &[Alternative]) -> Vec<(MemberId, ServiceLevel)> {
    let mut queries = FuturesUnordered::new();
    for target in all {
        queries.push(query(services, config, target, all, ROUND_TIMEOUT));
    }
    let mut answers = Vec::new();
    while let Some(answer) = queries.next().await {
        answers.extend(answer);
        if answer.is_some_and(|(_, level)| level.is_current()) {
            break;
        }
    }
    answers
}
