//! Persists the random ids of an `init` or `join` before they are used, so that a retry reuses them.
//!
//! `join` generates a join attempt id, for which the cluster allocates a node id. A retry gets the same node id, unless
//! the data directory was emptied in between.
//!
//! `init` generates a cluster id and formats the blob store with it. A retry with a new id would find a store that
//! belongs to a nonexistent cluster. The names, zone and durability are saved too, because the first log entry fixes
//! them.

use std::io::ErrorKind;
use std::path::Path;

use domain::{ClusterId, Durability, JoinAttemptId};
use identity::SecretFiles;
use state::command::NewNode;
use tls::Key;

use super::{Error, identity_file};
use crate::model::{ignore_not_found, reset_step};

const INIT_FILE: &str = "birth";
const JOIN_FILE: &str = "join";
const JOIN_KEY_FILE: &str = "join.key";

/// True if `data` holds an unfinished `init`.
pub fn has_unfinished_init(data: &Path) -> bool {
    data.join(INIT_FILE).exists()
}

/// Returns the cluster id of an unfinished `init`, or generates and persists one. `has_files` means that the log
/// already carries the id. The names, zone and durability must then match the first attempt.
pub(super) fn cluster_id(
    data: &Path,
    node: &NewNode,
    durability: Durability,
    has_files: bool,
) -> Result<ClusterId, Error> {
    let path = data.join(INIT_FILE);
    let settings = init_settings(node, durability);
    let cluster = match std::fs::read_to_string(&path) {
        Ok(text) => {
            let (id, saved_settings) = text.split_once('\n').unwrap_or((&text, ""));
            let cluster = ClusterId::from_hex(id).ok_or_else(|| corrupt(&path, "was never initialized"))?;
            if saved_settings == settings {
                return Ok(cluster);
            }
            if has_files {
                let saved_settings = saved_settings.trim_end().replace('\n', ", ");
                return Err(Error::Identity {
                    detail: format!(
                        "an interrupted init created cluster {cluster} with {saved_settings}; retry with the same \
                         settings, or stop the node and {}",
                        reset_step()
                    ),
                });
            }
            cluster
        }
        Err(error) if error.kind() == ErrorKind::NotFound => {
            std::fs::create_dir_all(data).map_err(|error| identity_file::io_error(data, &error))?;
            runtime::random::cluster_id()
        }
        Err(error) => return Err(identity_file::io_error(&path, &error)),
    };
    identity_file::write_synced(data, INIT_FILE, &format!("{cluster}\n{settings}"))?;
    Ok(cluster)
}

/// Omits a default member name and zone, so that the file of an earlier release still matches.
fn init_settings(node: &NewNode, durability: Durability) -> String {
    let mut settings = format!("region = {}\ndurability = {durability}\n", node.region);
    if node.member != node.region.default_member() {
        settings += &format!("member = {}\n", node.member);
    }
    if let Some(zone) = &node.zone {
        settings += &format!("zone = {zone}\n");
    }
    settings
}

/// Returns the attempt id of an unfinished `join`, or generates and persists one.
pub(super) fn join_attempt_id(data: &Path) -> Result<JoinAttemptId, Error> {
    let path = data.join(JOIN_FILE);
    match std::fs::read_to_string(&path) {
        Ok(text) => JoinAttemptId::from_hex(text.trim_end()).ok_or_else(|| corrupt(&path, "never joined")),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            std::fs::create_dir_all(data).map_err(|error| identity_file::io_error(data, &error))?;
            let attempt = runtime::random::join_attempt_id();
            identity_file::write_synced(data, JOIN_FILE, &format!("{attempt}\n"))?;
            Ok(attempt)
        }
        Err(error) => Err(identity_file::io_error(&path, &error)),
    }
}

/// Returns the node key of an unfinished `join`, or generates and persists one. The cluster identifies the node by this
/// key.
pub(super) fn join_key(files: &SecretFiles) -> Result<Key, Error> {
    let path = files.dir.join(JOIN_KEY_FILE);
    let read = files.read(JOIN_KEY_FILE).map_err(|error| identity_file::io_error(&path, &error))?;
    if let Some(text) = read {
        return Key::from_pem(&text).map_err(|_| corrupt(&path, "never joined"));
    }
    let key = Key::generate();
    files.write(JOIN_KEY_FILE, &key.to_pem()).map_err(|error| identity_file::io_error(&path, &error))?;
    Ok(key)
}

fn corrupt(path: &Path, status: &str) -> Error {
    let detail = format!("{} is corrupt; this node {status}, so stop it, {}, and retry", path.display(), reset_step());
    Error::Identity { detail }
}

/// Removes the intent files. Call it after the identity file is written.
pub(super) fn clear(data: &Path) {
    for name in [INIT_FILE, JOIN_FILE, JOIN_KEY_FILE] {
        if let Err(error) = ignore_not_found(std::fs::remove_file(data.join(name))) {
            tracing::debug!(name, %error, "failed to remove bootstrap intent file");
        }
    }
}

#[cfg(test)]
mod tests {
    use domain::{AvailabilityZone, MemberName, RegionName};

    use super::*;
    use crate::model::{Config, Profile};
    use crate::tests::single_node::first_node;

    fn node_in(region: &str) -> NewNode {
        let region = RegionName::parse(region).expect("valid");
        NewNode { member: region.default_member(), region, ..first_node(&Config::for_tests(Profile::Lan)) }
    }

    #[test]
    fn init_retry_requires_same_member_and_zone() {
        let dir = tempfile::tempdir().expect("folder");
        let cluster = ClusterId([1; 16]);
        let earlier_release = format!("{cluster}\nregion = paris\ndurability = majority\n");
        std::fs::write(dir.path().join(INIT_FILE), earlier_release).expect("writes");
        let retry = |node: &NewNode| cluster_id(dir.path(), node, Durability::Majority, true).ok();
        let plain = node_in("paris");
        assert_eq!(retry(&plain), Some(cluster));
        assert_eq!(retry(&NewNode { member: MemberName::parse("paris-1").expect("valid"), ..plain.clone() }), None);
        assert_eq!(retry(&NewNode { zone: AvailabilityZone::parse("a").ok(), ..plain }), None);
    }

    #[test]
    fn join_retry_reuses_attempt_id_until_cleared() {
        let dir = tempfile::tempdir().expect("folder");
        let data = dir.path().join("data");
        let first_id = join_attempt_id(&data).expect("begins");
        assert_eq!(join_attempt_id(&data).expect("retry"), first_id);
        clear(&data);
        assert_ne!(join_attempt_id(&data).expect("new attempt"), first_id);
    }

    #[test]
    fn init_retry_requires_same_region_and_durability() {
        let dir = tempfile::tempdir().expect("folder");
        let init =
            |region: &str, durability, has_files| cluster_id(dir.path(), &node_in(region), durability, has_files);
        let first_id = init("paris", Durability::Local, false).expect("begins");
        // Only the id is in use so far, so a mistyped region can still be corrected.
        assert_eq!(init("tokyo", Durability::Majority, false).expect("corrected retry"), first_id);
        assert_eq!(init("tokyo", Durability::Majority, true).expect("retry"), first_id);
        for (region, durability) in [("paris", Durability::Majority), ("tokyo", Durability::Local)] {
            let refused = init(region, durability, true);
            let Err(Error::Identity { detail }) = refused else {
                panic!("expected an identity error, got {refused:?}")
            };
            assert!(detail.contains("region = tokyo, durability = majority"), "{detail}");
        }
    }
}
