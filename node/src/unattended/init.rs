//! Creates a cluster, but only with the operator's permission and if no listed peer already has one.
//!
//! The configuration outlives a lost volume, so the permission must not: it is a file that the node deletes, an empty
//! cluster record, or a deadline. A deadline allows several attempts, so the configuration accepts it only with peers.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use admin::types::CheckResult;
use consensus::bootstrap;
use domain::calendar::format_utc;
use futures_util::future::join_all;
use serde_json::json;
use state::command::NewNode;

use super::kubernetes::Record;
use super::secret::Secret;
use super::{Obstacle, REPLACE_HINT, blocked, delete_durably, setup};
use crate::config::Config;
use crate::node_admin::doctor;
use crate::peer_probe::{ProbeError, hello, is_uninitialized};
use crate::server::Server;

/// A more distant deadline would permit new clusters almost indefinitely.
const DEADLINE_MS_MAX: u64 = 24 * 60 * 60 * 1000;
/// After a failed installation, Kubernetes corrects one pod and waits until it is ready. That pod must create the
/// cluster alone. The delay lets a restarting member answer, in case the record was deleted.
const SIBLINGS_WAIT: Duration = Duration::from_secs(20);

/// A peer's address, and whether it is uninitialized or why it did not answer.
type Answer<'a> = (&'a str, Result<bool, String>);

pub(super) async fn poll<'a>(server: &Server, peers: &[&'a str], has_secret: bool) -> Vec<Answer<'a>> {
    let config = server.config();
    let trusts_record = has_secret && config.bootstrap.record_url.is_some() && server.started.elapsed() > SIBLINGS_WAIT;
    let mut probes = Vec::new();
    for peer in peers {
        let is_sibling = config.bootstrap.siblings.0.iter().any(|sibling| sibling.0 == *peer);
        probes.push(probe(peer, is_sibling, trusts_record));
    }
    let answers = join_all(probes).await;
    peers.iter().copied().zip(answers).collect()
}

async fn probe(peer: &str, is_sibling: bool, trusts_record: bool) -> Result<bool, String> {
    if is_sibling {
        match hello(peer).await {
            Ok(response) if response.is_same_instance => return Ok(true),
            Ok(_) | Err(ProbeError::Rejected(_)) => {}
            Err(_) if trusts_record => return Ok(true),
            Err(error) => return Err(error.to_string()),
        }
    }
    is_uninitialized(peer).await
}

pub(super) async fn attempt(
    server: &Arc<Server>,
    node: &NewNode,
    answers: &[Answer<'_>],
    has_secret: bool,
) -> Result<(), Obstacle> {
    let config = server.config();
    let keys = &config.bootstrap;
    // If a peer has a cluster, `decide` gives the better advice.
    let has_cluster = answers.iter().any(|(_, answer)| *answer == Ok(false));
    let record = if has_cluster { Ok(None) } else { Record::read(&config).await };
    // Without a secret, the permission is a file or a deadline, which must work without the Kubernetes API.
    let record = if has_secret { record? } else { record.unwrap_or_default() };
    if let Some(record) = &record {
        record.check_vacant(&node.member)?;
    }
    let has_file = keys.init_file.as_deref().is_some_and(Path::is_file);
    // An interrupted attempt has already used up the permission.
    let is_resumed = bootstrap::has_unfinished_init(&config.storage.data);
    let is_permitted = has_file || is_resumed || (has_secret && record.is_some());
    if keys.secret_file.is_some() && !has_secret && !is_permitted && keys.init_before.is_none() {
        return Err(Secret::missing());
    }
    decide(answers, is_permitted, keys.init_before.map(|time| time.0), runtime::clock::wall_ms())?;
    setup::read_password(&config).await?;
    if let Some(record) = &record {
        // A misconfigured node must not hold the claim. A store that any cluster has used fails this check.
        let store = doctor::store::check(server, (!is_resumed).then(runtime::random::cluster_id)).await;
        if store.result() == CheckResult::Failed {
            return Err(blocked(format!("{}; {}. After a data loss, restore a backup", store.message, store.hint)));
        }
        let claim = json!({ "creator": node.member.as_str() });
        record.update(&config, claim).await?;
    }
    setup::begin(&config).map_err(|error| blocked(format!("cannot write to storage.data: {error}")))?;
    delete_file(&config).map_err(Obstacle::Blocked)?;
    // Without mTLS between nodes, a registry login would protect little.
    let requires_login = !config.peer.insecure;
    let initialized = server.init(node.clone(), keys.durability, requires_login).await;
    initialized.map_err(|error| Obstacle::Blocked(error.to_string()))
}

fn decide(answers: &[Answer<'_>], is_permitted: bool, deadline_ms: Option<u64>, now_ms: u64) -> Result<(), Obstacle> {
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
    config.bootstrap.init_file.as_deref().map_or(Ok(()), delete_durably)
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
