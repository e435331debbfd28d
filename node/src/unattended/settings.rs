//! Applies `bootstrap.settings_file` by running `cluster-cli apply` on the node's admin socket.

use std::process::Stdio;
use std::time::{Duration, SystemTime};

use admin::Services;
use consensus::ReadConsistency;
use itertools::Itertools as _;
use runtime::{Backoff, clock};
use tokio::process::Command;

use super::POLL_INTERVAL;
use crate::config::{Config, describe_io_error};
use crate::server::socket_path;

/// Each placement change can wait ten minutes. An interrupted run is safe to repeat.
const RUN_TIMEOUT: Duration = Duration::from_secs(3600);
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(60);

pub(super) async fn apply(config: &Config, timeout: Duration) -> Result<(), String> {
    let Some(file) = &config.bootstrap.settings_file else { return Ok(()) };
    let program = std::env::current_exe().map_err(|error| error.to_string())?.with_file_name("cluster-cli");
    let mut command = Command::new(&program);
    command.args(["apply", "--yes", "--file"]).arg(file).args(config.bootstrap.settings_prune.then_some("--prune"));
    command.arg("--endpoint").arg(format!("unix:{}", socket_path(config).display()));
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true);
    let failed = |error: std::io::Error| format!("cannot run {}: {}", program.display(), describe_io_error(&error));
    let child = command.spawn().map_err(failed)?;
    let output = tokio::time::timeout(timeout, child.wait_with_output()).await;
    let output = output.map_err(|_| "`cluster-cli apply` timed out")?.map_err(failed)?;
    if output.status.success() {
        return Ok(());
    }
    let text = String::from_utf8_lossy(&output.stderr);
    // Warnings precede the error.
    let cause = text[text.find("error").unwrap_or(0)..].split_whitespace().join(" ");
    Err(format!("`cluster-cli apply -f {}` failed: {cause:.1000}", file.display()))
}

/// Applies the file at startup, after each change, and again after a failure.
pub(super) async fn follow(config: &Config, services: &Services) {
    let Some(file) = &config.bootstrap.settings_file else { return };
    let mut backoff = Backoff::new(POLL_INTERVAL, RETRY_INTERVAL_MAX);
    loop {
        // A node that is still catching up would compare the file with outdated settings.
        while services.metadata.view(ReadConsistency::Linearizable, None).await.is_err() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let applied = file_version(file).await;
        let error = apply(config, RUN_TIMEOUT).await.err();
        let retry_at = error.is_some().then(|| clock::now() + backoff.next_delay());
        let previous = std::mem::replace(&mut *services.checks.settings_error.lock(), error.clone());
        match error {
            None => {
                backoff.reset();
                tracing::info!(file = %file.display(), "settings applied");
            }
            Some(reason) if previous.as_ref() != Some(&reason) => {
                tracing::warn!(code = "settings_not_applied", reason, "failed to apply the settings; will retry");
            }
            Some(_) => {}
        }
        while file_version(file).await == applied && retry_at.is_none_or(|at| clock::now() < at) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

async fn file_version(file: &std::path::Path) -> Option<(SystemTime, u64)> {
    let metadata = tokio::fs::metadata(file).await.ok()?;
    Some((metadata.modified().ok()?, metadata.len()))
}
