//! Inspects a data directory that has a log or state but no identity file.
//!
//! The files come from an interrupted bootstrap, or from a member that lost its identity file. A member's files hold
//! votes and acknowledged entries, so they are never reused.

use std::path::Path;

use domain::ClusterId;
use state::view::View;

use super::files::{log_path, open_log, open_state, read_identity_header, state_path, storage_error};
use super::identity_file::IdentityFile;
use super::{Error, intent};
use crate::log::layout::{METADATA, has_raft_data};
use crate::model::{Config, rejoin_hint, reset_step};

/// A log or state file that already has an identity header.
#[derive(Debug)]
pub(super) struct LeftoverFiles {
    /// `cluster.incarnation.node.store`.
    header: Vec<u8>,
    /// True if the files hold a vote, a log entry or applied state.
    has_raft_data: bool,
    /// Name of the file that the header was read from.
    file: &'static str,
}

impl LeftoverFiles {
    /// Returns `None` if no file in the data directory has an identity header.
    pub(super) fn find(config: &Config) -> Result<Option<Self>, Error> {
        let mut leftover = None;
        if state_path(config).exists() {
            let state = open_state(config)?;
            let applied = View::last_applied(&state.read().map_err(storage_error)?).map_err(storage_error)?;
            let header = read_identity_header(&state, "stamp")?;
            leftover =
                header.map(|header| LeftoverFiles { header, has_raft_data: applied.is_some(), file: "state.redb" });
        }
        if log_path(config).exists() {
            let log = open_log(config)?;
            if let Some(header) = read_identity_header(&log, METADATA)? {
                let has_raft_data = has_raft_data(&log).map_err(storage_error)?;
                let state_used = leftover.is_some_and(|state| state.has_raft_data);
                leftover =
                    Some(LeftoverFiles { header, has_raft_data: has_raft_data || state_used, file: "raft.redb" });
            }
        }
        Ok(leftover)
    }

    /// Returns a field of the header: 0 is the cluster, 2 the node.
    fn header_field(&self, position: usize) -> Option<&str> {
        std::str::from_utf8(&self.header).ok()?.split('.').nth(position)
    }

    fn describe_owner(&self) -> String {
        let node = self.header_field(2).unwrap_or("(unknown)");
        let cluster = self.header_field(0).unwrap_or("(unknown)");
        format!("node {node} of cluster {cluster}")
    }

    /// Fails if the files belong to a member that lost its identity file. An interrupted `init` may continue.
    pub(super) fn ensure_not_member(&self, data: &Path) -> Result<(), Error> {
        if !self.has_raft_data || intent::has_unfinished_init(data) {
            return Ok(());
        }
        let remedy = rejoin_hint(self.header_field(2).unwrap_or("NODE"), None);
        Err(Error::Identity {
            detail: format!(
                "{} is missing, but {} holds Raft data of {}; restore the identity file, or {remedy}",
                data.join("identity").display(),
                self.file,
                self.describe_owner()
            ),
        })
    }

    /// For `join`: fails if an interrupted `init` has already written Raft data.
    pub(super) fn ensure_not_from_init(&self) -> Result<(), Error> {
        if self.has_raft_data { Err(self.unfinished_error()) } else { Ok(()) }
    }

    /// For `init`: fails if the files come from an interrupted `join`.
    pub(super) fn ensure_not_from_join(&self, data: &Path) -> Result<(), Error> {
        if intent::has_unfinished_init(data) { Ok(()) } else { Err(self.unfinished_error()) }
    }

    /// For `join`: fails if the files belong to another cluster. Files of the same cluster hold no Raft data yet, so a
    /// retry may reuse them under a different node id.
    pub(super) fn ensure_same_cluster(&self, cluster: ClusterId) -> Result<(), Error> {
        let owner = self.header_field(0).and_then(ClusterId::from_hex);
        if owner == Some(cluster) { Ok(()) } else { Err(self.unfinished_error()) }
    }

    /// For `init`: fails unless the files match the `identity` being created.
    pub(super) fn ensure_same_identity(&self, identity: &IdentityFile) -> Result<(), Error> {
        if self.header == identity.identity_header() { Ok(()) } else { Err(self.unfinished_error()) }
    }

    fn unfinished_error(&self) -> Error {
        let owner = self.describe_owner();
        Error::Identity {
            detail: format!(
                "the data directory holds an unfinished init or join as {owner}; stop the node, and {}",
                reset_step()
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use domain::{Durability, Incarnation, MemberId, MemberName, NodeId, RegionId, RegionName, StoreId};
    use runtime::Tasks;

    use super::super::{FormatStore, files, identity_file, init, open};
    use super::*;
    use crate::tests::single_node::{first_node, stopped_single_node};
    use crate::{Handle, OpenOutcome, Profile};

    const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);

    async fn try_init(config: &Config) -> Result<(), Error> {
        let format: FormatStore = Box::new(|_, _| Ok(StoreId([1; 16]).into()));
        init(config.clone(), first_node(config), Durability::Local, format, Tasks::new()).await.map(drop)
    }

    fn identity_error(result: Result<(), Error>) -> String {
        match result {
            Err(Error::Identity { detail }) => detail,
            other => panic!("expected an identity error, got {other:?}"),
        }
    }

    /// Retries until the previous run's tasks have released the file locks.
    async fn reopen(config: &Config, tasks: &Tasks) -> Result<OpenOutcome, Error> {
        let deadline = runtime::clock::now() + TIMEOUT;
        loop {
            match Handle::open(config.clone(), Some(StoreId([1; 16]).into()), tasks.clone()).await {
                Err(Error::Storage { .. }) if runtime::clock::now() < deadline => tokio::task::yield_now().await,
                opened => return opened,
            }
        }
    }

    #[tokio::test]
    async fn member_without_identity_file_refuses_start_and_init() {
        let dir = tempfile::tempdir().expect("folder");
        let config = stopped_single_node(dir.path()).await;
        // Simulate a crash right after the identity was written. Startup must remove this file, or losing the identity
        // later would look like an interrupted `init`.
        let intent = config.data.join("birth");
        std::fs::write(&intent, "left").expect("writes");
        let tasks = Tasks::new();
        let Ok(OpenOutcome::Member(handle)) = reopen(&config, &tasks).await else {
            panic!("the member should restart")
        };
        assert!(!intent.exists());
        handle.shutdown().await;
        tasks.cancel();
        assert!(tasks.drain(TIMEOUT).await, "all tasks should exit");
        drop(handle);
        std::fs::remove_file(config.data.join("identity")).expect("identity file exists");
        let message = identity_error(reopen(&config, &Tasks::new()).await.map(drop));
        assert!(message.contains("identity is missing") && message.contains("--replace 1 "), "{message}");
        let before = LeftoverFiles::find(&config).expect("reads").expect("has a header").header;
        let message = identity_error(try_init(&config).await);
        assert!(message.contains("identity is missing"), "{message}");
        assert_eq!(
            LeftoverFiles::find(&config).expect("reads").expect("has a header").header,
            before,
            "the header must be unchanged"
        );
    }

    #[tokio::test]
    async fn interrupted_join_starts_unjoined_and_refuses_init() {
        let dir = tempfile::tempdir().expect("folder");
        let config = Config {
            data: dir.path().join("data"),
            peer_address: "127.0.0.1:7001".to_owned(),
            ..Config::for_tests(Profile::Lan)
        };
        let joining = identity_file::IdentityFile {
            cluster: ClusterId([7; 16]),
            incarnation: Incarnation(1),
            node: NodeId(4),
            member: MemberId(4),
            member_name: MemberName::parse("paris").expect("valid"),
            region: RegionId(4),
            region_name: RegionName::parse("paris").expect("valid"),
            store: StoreId([1; 16]),
        };
        files::create(&config, &joining).expect("created");
        let opened = open(config.clone(), None, Tasks::new()).await.expect("the files hold no Raft data");
        assert!(opened.is_none());
        let message = identity_error(try_init(&config).await);
        assert!(message.contains("unfinished init or join as node 4"), "{message}");
        let leftover = LeftoverFiles::find(&config).expect("reads").expect("has a header");
        leftover.ensure_not_from_init().expect("the files hold no Raft data");
        leftover.ensure_same_cluster(joining.cluster).expect("the same join can be retried");
        assert!(leftover.ensure_same_cluster(ClusterId([8; 16])).is_err());
        leftover.ensure_same_identity(&joining).expect("the identity matches");
        assert!(leftover.ensure_same_identity(&identity_file::IdentityFile { node: NodeId(5), ..joining }).is_err());
    }
}
