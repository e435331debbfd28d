//! Loads the GeoIP database in `dns.countries`, and reloads it when the file changes.

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::DnsServer;
use crate::config::read_countries;

const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Polls the file. An unusable version is logged once, and the previous database stays in use.
pub(super) async fn watch_file(dns_server: DnsServer, path: PathBuf) {
    let mut last_version = None;
    loop {
        let version =
            tokio::fs::metadata(&path).await.ok().map(|file| (file.ino(), file.len(), file.ctime(), file.ctime_nsec()));
        if last_version.replace(version) != Some(version) {
            let path = path.clone();
            let read = runtime::spawn_blocking(move || read_countries(&path)).await;
            match read.unwrap_or_else(|error| Err(error.to_string())) {
                Ok(prefix_map) => {
                    dns_server.0.countries.set(Arc::new(prefix_map));
                    dns_server.0.view_outdated.notify_one();
                    tracing::info!("GeoIP database loaded");
                }
                Err(error) => tracing::warn!(
                    code = "country_table_reload_failed",
                    %error,
                    "failed to load the GeoIP database; keeping the previous one"
                ),
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
