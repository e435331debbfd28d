//! Reports each upstream's settings and size, and this node's activity.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use boxed::boxed;
use proto::admin::{UpstreamActivity, UpstreamStatus};
use state::rows::Upstream;
use state::{View, view};

use super::Handle;
use crate::health::FailureKind;
use crate::settings::Settings;
use crate::source::Remote;

/// The pause after a measurement is this multiple of its duration, so a small cache is measured more often.
const PAUSE_FACTOR: u32 = 100;
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// The multiple that applies beyond `PAUSE_MAX`. It limits a very large cache to a tenth of one core.
const PAUSE_FACTOR_MIN: u32 = 9;
/// How long a request waits for current sizes.
const REFRESH_WAIT_MAX: Duration = Duration::from_secs(2);

impl Handle {
    /// All upstreams, or only `name`. The sizes are those of the last [`Handle::refresh_usage`].
    pub fn statuses(&self, view: &View, name: Option<&str>) -> Result<Vec<UpstreamStatus>, view::Error> {
        let remotes = self.sources.upstreams().unwrap_or_default();
        let names = self.names.current()?;
        let status = |row: Upstream| {
            let is_own_alias = |label: &String| names.by_alias(&format!("{label}.")) == names.by_ns(&row.name);
            let remote = remotes.iter().find(|remote| remote.name == row.name);
            let usage = self.usage.lock().get(&row.prefix).copied().unwrap_or_default();
            UpstreamStatus {
                remote: Some(remotes::summary(&row.remote)),
                settings: Some(Settings::decode(&row.settings).into_message(&row)),
                state: remote.map_or("ok", |remote| state(remote)).to_owned(),
                alias: names.aliases().into_iter().find(is_own_alias).unwrap_or_default(),
                repositories: usage.repositories,
                cached_bytes: usage.bytes,
                activity: Some(remote.map(|remote| activity(remote)).unwrap_or_default()),
                name: row.name,
            }
        };
        Ok(view.upstreams()?.into_iter().filter(|row| name.is_none_or(|name| row.name == name)).map(status).collect())
    }

    /// Brings the sizes up to date for a request. If that takes too long, the previous sizes stay for now.
    #[boxed]
    pub async fn refresh_usage(&self) {
        tokio::time::timeout(REFRESH_WAIT_MAX, self.measure_usage()).await.ok();
    }

    /// Measures the caches, unless the state is unchanged. After a read error the previous sizes stay.
    async fn measure_usage(&self) {
        let mut measured = Arc::clone(&self.measured).lock_owned().await;
        let Some(view) = self.reads.local_view().ok().filter(|view| view.revision() != *measured) else { return };
        let latest = Arc::clone(&self.usage);
        // The task holds the lock and stores the result, because the caller may stop waiting.
        let run = move || {
            if let Ok(usage) = measure(&view) {
                *latest.lock() = usage;
                *measured = view.revision();
            }
        };
        runtime::spawn_blocking(run).await.ok();
    }

    pub(super) async fn measure_periodically(self) {
        loop {
            let started = runtime::clock::now();
            self.measure_usage().await;
            let took = started.elapsed();
            let pause = (took * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX).max(took * PAUSE_FACTOR_MIN);
            tokio::time::sleep(pause).await;
        }
    }
}

fn measure(view: &View) -> Result<HashMap<String, view::CacheUsage>, view::Error> {
    view.upstreams()?.into_iter().map(|row| view.cache_usage(&row.prefix).map(|usage| (row.prefix, usage))).collect()
}

fn state(remote: &Remote) -> &'static str {
    if remote.client().is_ok_and(|client| client.is_login_rejected()) {
        return "failing";
    }
    match remote.health.lock().condition {
        None => "ok",
        Some(FailureKind::RateLimited) => "rate-limited",
        Some(_) => "failing",
    }
}

fn activity(remote: &Remote) -> UpstreamActivity {
    let (stats, client) = (&remote.stats, remote.client().ok());
    let counters = client.as_ref().map(upstream::Client::counters).unwrap_or_default();
    let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    let health = remote.health.lock();
    let last_failure = health.last_failure.as_ref().map(|(at_ms, failure)| (*at_ms, failure.to_string()));
    let (last_error_ms, last_error) = last_failure.unwrap_or_default();
    UpstreamActivity {
        hits: load(&stats.hits) + load(&stats.blob_hits),
        misses: load(&stats.misses) + load(&stats.blob_misses),
        stale: load(&stats.stale),
        not_stored: load(&stats.not_stored),
        requests: counters.requests,
        errors: load(&stats.errors),
        downloaded_bytes: load(&stats.blob_bytes),
        login_rejected: client.as_ref().is_some_and(upstream::Client::is_login_rejected),
        rate_limit_remaining: client.and_then(|client| client.budget()).map(|budget| budget.remaining),
        last_success_ms: health.last_success_ms,
        last_error_ms,
        last_error,
    }
}
