//! Creates a cluster, but only with the operator's permission and if no listed peer already has one.
//!
//! The configuration outlives a lost volume, so the permission must not: it is a file that the node deletes, or a
//! deadline. A deadline allows several attempts, which is why the configuration accepts it only with peers.

use std::fs::{self, File};
use std::path::Path;
use std::sync::Arc;

use consensus::bootstrap;
use domain::calendar::format_utc;
use futures_util::future::join_all;
use state::command::NewNode;

use super::{Obstacle, REPLACE_HINT};
use crate::config::{Config, describe_io_error};
use crate::peer_probe::is_uninitialized;
use crate::server::Server;

/// A more distant deadline would permit new clusters almost indefinitely.
const DEADLINE_MS_MAX: u64 = 24 * 60 * 60 * 1000;

pub(super) async fn attempt(server: &Arc<Server>, node: &NewNode) -> Result<(), Obstacle> {
    let config = server.config();
    let keys = &config.bootstrap;
    let peers = config.bootstrap_peers().into_iter();
    let answers = join_all(peers.map(|peer| async move { (peer, is_uninitialized(peer).await) })).await;
    let has_file = keys.init_file.as_deref().is_some_and(Path::is_file);
    // An interrupted attempt has already used up the permission.
    let is_permitted = has_file || bootstrap::has_unfinished_init(&config.storage.data);
    decide(&answers, is_permitted, keys.init_before.map(|time| time.0), runtime::clock::wall_ms())?;
    delete_file(&config).map_err(Obstacle::Blocked)?;
    // Without mTLS between nodes, a registry login would protect little.
    let requires_login = !config.peer.insecure;
    let initialized = server.init(node.clone(), keys.durability, requires_login).await;
    initialized.map_err(|error| Obstacle::Blocked(error.to_string()))
}

/// `answers` says for each peer whether it is uninitialized, or why it did not answer.
fn decide(
    answers: &[(&str, Result<bool, String>)],
    is_permitted: bool,
    deadline_ms: Option<u64>,
    now_ms: u64,
) -> Result<(), Obstacle> {
    let blocked = |reason: &str| Err(Obstacle::Blocked(format!("{reason}. {REPLACE_HINT}, or restore a backup")));
    if let Some((peer, _)) = answers.iter().find(|(_, answer)| *answer == Ok(false)) {
        return blocked(&format!("{peer} already belongs to a cluster"));
    }
    match deadline_ms {
        _ if is_permitted => {}
        None => return blocked("a new cluster needs an existing bootstrap.init_file, or bootstrap.init_before"),
        Some(deadline) if deadline <= now_ms => {
            return blocked(&format!("bootstrap.init_before passed at {}", format_utc(deadline)));
        }
        Some(deadline) if deadline - now_ms > DEADLINE_MS_MAX => {
            let reason = "bootstrap.init_before is more than 24 hours ahead; set an earlier time and restart the node";
            return Err(Obstacle::Blocked(reason.to_owned()));
        }
        Some(_) => {}
    }
    match answers.iter().find_map(|(peer, answer)| Some((peer, answer.as_ref().err()?))) {
        Some((peer, cause)) => Err(Obstacle::Waiting(format!("{peer} must confirm that it has no cluster: {cause}"))),
        None => Ok(()),
    }
}

/// Deletes `bootstrap.init_file` if it exists.
pub(super) fn delete_file(config: &Config) -> Result<(), String> {
    let Some(file) = config.bootstrap.init_file.as_deref().filter(|file| file.is_file()) else { return Ok(()) };
    delete_durably(file).map_err(|error| {
        let (file, error) = (file.display(), describe_io_error(&error));
        format!("cannot delete {file}: {error}; put it in a directory that the node can write")
    })
}

fn delete_durably(file: &Path) -> std::io::Result<()> {
    let file = std::path::absolute(file)?;
    let directory = File::open(file.parent().unwrap_or(&file))?;
    fs::remove_file(&file)?;
    directory.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_000_000;

    #[test]
    fn deadline_permits_only_during_the_day_before_it() {
        let is_allowed = |deadline| decide(&[("a:1", Ok(true))], false, deadline, NOW).is_ok();
        assert!(is_allowed(Some(NOW + 1)) && is_allowed(Some(NOW + DEADLINE_MS_MAX)));
        assert!(!is_allowed(None) && !is_allowed(Some(NOW)) && !is_allowed(Some(NOW + DEADLINE_MS_MAX + 1)));
    }

    #[test]
    fn one_member_overrides_any_permission() {
        let answers = [("a:1", Err("timed out".to_owned())), ("b:1", Ok(true)), ("c:1", Ok(false))];
        let decision = decide(&answers, true, Some(NOW + 1), NOW);
        assert!(matches!(decision, Err(Obstacle::Blocked(reason)) if reason.starts_with("c:1 already belongs")));
    }

    #[test]
    fn silent_peer_is_not_taken_for_a_new_one() {
        let answers = [("a:1", Ok(true)), ("b:1", Err("timed out".to_owned()))];
        assert!(matches!(decide(&answers, true, Some(NOW + 1), NOW), Err(Obstacle::Waiting(_))));
    }
}
