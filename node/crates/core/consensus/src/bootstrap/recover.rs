//! Disaster recovery: rebuilds a cluster from one surviving node (`recover`) or from a backup (`restore`).
//!
//! The node becomes the only voter of a new incarnation, which permanently rejects the old nodes to prevent split
//! brain. Its first command after startup, [`state::Command::Recover`], records this in the state. Every step is safe
//! to repeat: the identity file is written last, and the node cannot start before that.

mod selection;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::Path;
use std::sync::atomic::AtomicU64;

use domain::{ClusterId, Incarnation, MemberName, NodeId, RegionName, Revision};
use identity::{Keys, contains_key};
use kv::database::{CommitMode, Database};
use openraft::impls::BasicNode;
use runtime::clock;
use state::view::{Freshness, View};
use state::{Batch, rows};
use tls::ClusterKey;

use self::selection::{foreign_store_error, select_member};
use super::backup_file::{Trailer, read_verified_trailer};
use super::compact::{ensure_stopped, lock_databases};
use super::files::{log_path, open_log, open_state, read_identity_header, state_path, storage_error};
use super::identity_file::{self, IdentityFile};
use super::leftover::LeftoverFiles;
use super::{Error, FormatStore, LocalNode, ensure_not_member, key_error, node_name, read_local_node, store_applicant};
use crate::log;
use crate::model::{Config, DivergenceStatus, ignore_not_found};
use crate::network::address_book;
use crate::network::read_lease::{LEASE_MAX, extend_for_drift};
use crate::raft::types::{Entry, Membership, StoredMembership};
use crate::raft::wire;
use crate::state_machine::{self, StateFile, write_identity_header};

const APPLY_BATCH_ENTRIES: usize = 64;
/// Length of the BLAKE3 hash that follows the snapshot in a backup.
pub const BACKUP_TRAILER_BYTES: u64 = 32;

/// The result of [`recover`] or [`restore`].
#[derive(Clone, Debug)]
pub struct RecoveryReport {
    pub cluster: ClusterId,
    /// The new incarnation.
    pub incarnation: Incarnation,
    /// The surviving node.
    pub node: NodeId,
    pub region: RegionName,
    pub member: MemberName,
    /// The last revision that was preserved.
    pub revision: Revision,
    /// Number of applied entries that were not known to be committed. Their writes may or may not have been
    /// acknowledged.
    pub uncommitted_entries: u64,
    /// The first unreadable log entry. It and all later entries are lost.
    pub first_corrupt: Option<Revision>,
    /// The other members, which have to rejoin, each with the last peer address of its node.
    pub others: Vec<(rows::Member, String)>,
    /// The cluster has certificates, so a node needs a token to join.
    pub has_certificates: bool,
    /// The cluster keys are lost, and with them every sealed secret.
    pub has_lost_keys: bool,
}

/// Reads and changes the state before the new incarnation can start. It runs again if the command is repeated.
pub type PrepareState<'a> = &'a mut dyn FnMut(&View, &mut Batch) -> Result<(), Box<dyn std::error::Error>>;

/// Gets the cluster of a backup and the peer addresses of its nodes. An error stops the restore.
pub type CheckCluster<'a> = &'a dyn Fn(ClusterId, BTreeMap<NodeId, String>) -> Result<(), String>;

/// Makes this stopped node the only voter of a new incarnation. Blocking.
///
/// Fails with `Identity` if the node is uninitialized, removed or diverged, and with `Storage` if its files are in use
/// or the disk fails.
pub fn recover(config: &Config, prepare: PrepareState<'_>) -> Result<RecoveryReport, Error> {
    let Some(identity) = identity_file::read(&config.data)? else {
        let detail = format!("{} is not the data directory of a cluster member", config.data.display());
        return Err(Error::Identity { detail });
    };
    let [(state, _), (file, _)] = lock_databases(config)?;
    // This node may have backed another one's read lease until it stopped, and will now commit without that node.
    std::thread::sleep(extend_for_drift(LEASE_MAX));
    let next = match pending_identity(&state, &identity)? {
        Some(next) => next,
        None => IdentityFile { incarnation: next_incarnation(config, identity.incarnation), ..identity.clone() },
    };
    let (uncommitted_entries, first_corrupt) = apply_log(config, &identity, &state, &file)?;
    write_identity_header(&state, &next.identity_header()).map_err(storage_error)?;
    let recovered = start_incarnation(config, &state, &file, &next, Vec::new(), prepare)?;
    Ok(RecoveryReport { uncommitted_entries, first_corrupt, ..recovered })
}

/// Whether the member of a stopped node has siblings that have not been removed. Blocking.
pub fn has_siblings(config: &Config) -> Result<bool, Error> {
    let Some(identity) = identity_file::read(&config.data)? else { return Ok(false) };
    let [(state, _), _log] = lock_databases(config)?;
    let view = View::new(state.read().map_err(storage_error)?, Revision(0), Freshness::Local);
    let siblings = view.siblings(identity.member).map_err(storage_error)?;
    Ok(siblings.iter().any(|sibling| sibling.state != rows::MemberState::Leaving))
}

/// The peer addresses that a stopped node knows, including its own. Its state may be corrupt. Blocking.
pub fn read_peer_addresses(config: &Config) -> Result<BTreeMap<NodeId, String>, Error> {
    ensure_stopped(config)?;
    let saved = address_book::read(&config.data);
    if !saved.is_empty() {
        return Ok(saved);
    }
    let Ok([(state, _), _log]) = lock_databases(config) else { return Ok(saved) };
    let nodes = state.read().ok().and_then(|rows| View::new(rows, Revision(0), Freshness::Local).nodes().ok());
    Ok(peer_addresses(&nodes.unwrap_or_default()))
}

fn peer_addresses(nodes: &[rows::Node]) -> BTreeMap<NodeId, String> {
    nodes.iter().filter(|node| !node.removed).map(|node| (node.id, node.peer_address.clone())).collect()
}

/// Uses Unix time in seconds, so that two recoveries get different incarnations even from the same backup.
fn next_incarnation(config: &Config, before: Incarnation) -> Incarnation {
    let seconds = u32::try_from(clock::wall_ms() / 1000).unwrap_or(u32::MAX);
    Incarnation(seconds.max(before.0.max(config.store_incarnation).saturating_add(1)))
}

/// Returns the identity that an interrupted recovery had started to write.
fn pending_identity(state: &Database, identity: &IdentityFile) -> Result<Option<IdentityFile>, Error> {
    let header = read_identity_header(state, "stamp")?.unwrap_or_default();
    if header == identity.identity_header() {
        return Ok(None);
    }
    let incarnation = std::str::from_utf8(&header).ok().and_then(|header| header.split('.').nth(1)?.parse().ok());
    let next = IdentityFile { incarnation: Incarnation(incarnation.unwrap_or(0)), ..identity.clone() };
    if next.identity_header() == header && next.incarnation > identity.incarnation {
        return Ok(Some(next));
    }
    Err(Error::Identity {
        detail: "the state file does not match the node, store or cluster in the identity file".into(),
    })
}

/// Applies the entire log, because entries past the known commit index may hold acknowledged writes. Returns the number
/// of such entries, and the first unreadable index.
fn apply_log(
    config: &Config,
    identity: &IdentityFile,
    state: &Database,
    file: &Database,
) -> Result<(u64, Option<Revision>), Error> {
    let local_ids = (identity.node, identity.member, identity.store);
    let (path, header) = (state_path(config), identity.identity_header());
    let state =
        StateFile::new(path, config.state_cache_bytes, state.clone(), local_ids, header).map_err(storage_error)?;
    if let Some(removal) = *state.removal.borrow() {
        return Err(Error::Identity { detail: removal.describe(identity.node) });
    }
    if !matches!(*state.divergence_status.borrow(), DivergenceStatus::InSync) {
        let detail = "this node's state has diverged; recover from another node".to_owned();
        return Err(Error::Identity { detail });
    }
    let (first, committed) = (state.next_index().map_err(storage_error)?, log::committed(file).map_err(storage_error)?);
    let purged = log::purged(file).map_err(storage_error)?;
    if let Some(purged) = purged.filter(|purged| first <= *purged) {
        let detail = format!("the log is purged through entry {purged}, but the state needs entry {first} next");
        return Err(Error::Identity { detail });
    }
    let (mut next, mut first_corrupt, mut failed) = (first, None, None);
    let mut batch: Vec<Entry> = Vec::new();
    log::for_each_entry(file, first, |index, entry| {
        let Some(entry) = entry.filter(|_| index == next) else {
            first_corrupt = Some(Revision(next));
            return false;
        };
        next += 1;
        batch.push(entry);
        if batch.len() == APPLY_BATCH_ENTRIES {
            failed = state.apply(&std::mem::take(&mut batch)).err();
        }
        failed.is_none()
    })
    .map_err(storage_error)?;
    if let Some(error) = failed {
        return Err(storage_error(error));
    }
    state.apply(&batch).map_err(storage_error)?;
    // The recovery resets the log, which has the only copy of the skipped entries.
    if state.is_suspended() {
        let detail = "this node's state is corrupt, so its log cannot be applied; recover from another node, or \
                      restore a backup";
        return Err(Error::Identity { detail: detail.to_owned() });
    }
    state.sync().map_err(storage_error)?;
    Ok((next.saturating_sub(first.max(committed + 1)), first_corrupt))
}

/// Makes this node the only voter and resets the log to the state's last entry. The state must already have the new
/// identity header.
fn start_incarnation(
    config: &Config,
    state: &Database,
    file: &Database,
    next: &IdentityFile,
    cluster_keys: Vec<ClusterKey>,
    prepare: PrepareState<'_>,
) -> Result<RecoveryReport, Error> {
    let meta = StateFile::read_meta(&state.read().map_err(storage_error)?).map_err(storage_error)?;
    let Some(last) = meta.last_log_id else {
        let detail = "this node has never applied a log entry, so it has no state to recover".to_owned();
        return Err(Error::Identity { detail });
    };
    let me = next.node.0;
    let nodes = BTreeMap::from([(me, BasicNode::new(&config.peer_address))]);
    let membership = Membership::new(vec![BTreeSet::from([me])], nodes).map_err(storage_error)?;
    let view = View::new(state.read().map_err(storage_error)?, Revision(last.index), Freshness::Local);
    let mut batch = Batch::begin(state).map_err(storage_error)?;
    prepare(&view, &mut batch).map_err(|error| Error::Storage { detail: error.to_string() })?;
    batch
        .set_membership(&wire::encode_stored_membership(&StoredMembership::new(Some(last), membership)))
        .and_then(|()| batch.mark_restore_point(next.incarnation.0, Revision(last.index)))
        .and_then(|()| batch.commit(CommitMode::Durable))
        .map_err(storage_error)?;
    log::reset_after(file, last, next.node, &next.identity_header()).map_err(storage_error)?;
    let has_lost_keys = write_keys(config, &view, next, cluster_keys)?;
    super::UnconfirmedMarker::new(&config.data).create().map_err(storage_error)?;
    // The log may have held a merge that the identity file does not show yet.
    let next = match view.member(next.member).map_err(storage_error)? {
        Some(row) => IdentityFile { region: row.region, region_name: row.region_name, ..next.clone() },
        None => next.clone(),
    };
    identity_file::write(&config.data, &next)?;
    let nodes = view.nodes().map_err(storage_error)?;
    let others = view.members().map_err(storage_error)?.into_iter().filter_map(|member| {
        let address = nodes.iter().rfind(|node| node.member == member.id)?.peer_address.clone();
        (member.id != next.member && member.state != rows::MemberState::Leaving).then_some((member, address))
    });
    Ok(RecoveryReport {
        cluster: next.cluster,
        incarnation: next.incarnation,
        node: next.node,
        region: next.region_name.clone(),
        member: next.member_name.clone(),
        revision: Revision(last.index),
        uncommitted_entries: 0,
        first_corrupt: None,
        others: others.collect(),
        has_certificates: view.ca().map_err(storage_error)?.is_some(),
        has_lost_keys,
    })
}

/// Writes the keys of the new incarnation. A node without its own key file generates a new CA, which the cluster adopts
/// after startup. Returns true if the cluster keys are lost.
fn write_keys(config: &Config, view: &View, next: &IdentityFile, cluster_keys: Vec<ClusterKey>) -> Result<bool, Error> {
    let Some(ca) = view.ca().map_err(storage_error)? else { return Ok(false) };
    let (name, row) = (node_name(next), view.node(next.node).map_err(storage_error)?);
    let is_own = |keys: &Keys| row.as_ref().is_some_and(|row| contains_key(&row.certificate, keys.id()));
    let keys = match Keys::read(&config.secrets()).map_err(storage_error)?.filter(|keys| keys.can_unseal_ca(&ca)) {
        Some(keys) if is_own(&keys) => keys.reissue(name, &ca),
        Some(keys) => Keys::from_backup(name, &ca, keys.cluster_keys()),
        None => Keys::from_backup(name, &ca, cluster_keys),
    };
    let keys = keys.map_err(key_error)?;
    keys.write(&config.secrets()).map_err(storage_error)?;
    Ok(!keys.can_unseal_ca(&ca))
}

/// Rebuilds a cluster from a backup, as the node of a member of `region`. `member` may be omitted if only one has a
/// node, or if it has the region's name. Keeps an existing blob store of the same cluster. Blocking.
///
/// `open_keys` receives the backup's encrypted keys, if any, and returns the keys to restore. `check` runs before the
/// blob store is touched.
///
/// Fails with `AlreadyMember` or `Identity` if the data directory already holds a node, with `Refused` if the backup is
/// corrupt or lacks the member, and with `Storage` if the disk fails.
pub fn restore(
    config: &Config,
    backup: &Path,
    (region, member): (&RegionName, Option<&MemberName>),
    check: CheckCluster<'_>,
    format: FormatStore,
    open_keys: impl FnOnce(Option<&[u8]>) -> Result<Vec<ClusterKey>, String>,
    prepare: PrepareState<'_>,
) -> Result<RecoveryReport, Error> {
    ensure_not_member(config)?;
    let refused = |detail: String| Error::Refused { detail: format!("{}: {detail}", backup.display()) };
    let Trailer { state_bytes, hash, sealed_keys } =
        read_verified_trailer(backup).map_err(|error| refused(error.to_string()))?;
    let cluster_keys = open_keys(sealed_keys.as_deref()).map_err(refused)?;
    let marker = config.data.join(RESTORE_MARKER);
    if !marker.exists()
        && let Some(found) = LeftoverFiles::find(config)?
    {
        found.ensure_not_member(&config.data)?;
    }
    std::fs::create_dir_all(&config.data).map_err(storage_error)?;
    identity_file::write_synced(&config.data, RESTORE_MARKER, "a backup is being restored\n")?;
    for path in [state_path(config), log_path(config)] {
        ignore_not_found(std::fs::remove_file(&path)).map_err(storage_error)?;
    }
    state_machine::build_state_file(backup, state_bytes, hash, &state_path(config), &AtomicU64::new(0))
        .map_err(|error| refused(error.to_string()))?;
    let state = open_state(config)?;
    let view = View::new(state.read().map_err(storage_error)?, Revision(0), Freshness::Local);
    let meta =
        view.meta().map_err(storage_error)?.ok_or_else(|| refused("the backup holds no initialized cluster".into()))?;
    let nodes = view.nodes().map_err(storage_error)?;
    let regions = view.regions().map_err(storage_error)?;
    let (row, node) = select_member(&regions, &nodes, region, member).map_err(refused)?;
    if let Err(detail) = check(meta.cluster, peer_addresses(&nodes)) {
        // The directory must still be able to join the cluster.
        [state_path(config), marker].iter().try_for_each(std::fs::remove_file).map_err(storage_error)?;
        return Err(Error::Refused { detail });
    }
    let applicant = store_applicant(&view, row.id)?;
    let store = format(meta.cluster, applicant).map_err(|detail| Error::Storage { detail })?.id;
    if let Some(other) = view.store(store).map_err(storage_error)?.filter(|store| store.member != row.id) {
        let owner = view.member(other.member).map_err(storage_error)?;
        return Err(Error::Identity { detail: foreign_store_error(&row, owner.as_ref()) });
    }
    drop(view);
    let next = IdentityFile {
        cluster: meta.cluster,
        incarnation: next_incarnation(config, Incarnation(meta.incarnation)),
        node,
        member: row.id,
        member_name: row.name,
        region: row.region,
        region_name: row.region_name,
        store,
    };
    write_identity_header(&state, &next.identity_header()).map_err(storage_error)?;
    let restored = start_incarnation(config, &state, &open_log(config)?, &next, cluster_keys, prepare)?;
    std::fs::remove_file(&marker).map_err(storage_error)?;
    Ok(restored)
}

/// Marks a restore in progress, so that a retry may overwrite its files.
const RESTORE_MARKER: &str = "restoring";

/// The identity moves last. After an interruption, startup then reports which file is missing.
const METADATA_FILES: &[&str] =
    &["birth", "join", "join.key", "snapshots", "raft.redb", "state.redb", "keys", "identity"];

/// The result of [`reset`].
#[derive(Clone, Debug)]
pub struct ResetReport {
    /// The directory that the metadata was moved to.
    pub folder: std::path::PathBuf,
    /// `None` if the identity file was unreadable.
    pub former: Option<LocalNode>,
    /// The node knew no peer, so there may be no cluster to rejoin.
    pub was_alone: bool,
}

/// Moves a stopped node's identity, keys, log and state into a subdirectory, so that the node can rejoin. Keeps its
/// blobs. Blocking.
pub fn reset(config: &Config) -> Result<ResetReport, Error> {
    let former = read_local_node(&config.data).ok().flatten();
    if !METADATA_FILES.iter().any(|name| config.data.join(name).exists()) {
        let detail = format!("{} has no metadata to reset", config.data.display());
        return Err(Error::Identity { detail });
    }
    ensure_stopped(config)?;
    let was_alone = address_book::read(&config.data).len() == 1;
    let mut candidates =
        (clock::wall_ms() / 1000..u64::MAX).map(|seconds| config.data.join(format!("before-{seconds}")));
    let dir = candidates.find(|dir| !dir.exists()).expect("a directory has fewer entries");
    std::fs::create_dir(&dir).map_err(storage_error)?;

    for name in METADATA_FILES {
        ignore_not_found(std::fs::rename(config.data.join(name), dir.join(name))).map_err(storage_error)?;
    }
    File::open(&config.data).and_then(|dir| dir.sync_all()).map_err(storage_error)?;
    Ok(ResetReport { folder: dir, former, was_alone })
}

#[cfg(test)]
mod tests;
