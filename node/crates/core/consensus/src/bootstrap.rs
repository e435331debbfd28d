//! Initializes, joins and starts a node. Submodules also provide backup and the offline tools: recover, restore,
//! compact and dump.

mod adopt;
#[cfg(feature = "simulated")]
mod applied_index;
mod backup;
mod backup_file;
mod compact;
mod crash_marker;
mod dump;
mod fetch_state;
mod files;
mod genesis;
mod identity_file;
mod intent;
mod join_request;
mod leftover;
mod merges;
mod migrate;
mod publish_ca;
mod recover;
mod replay;
mod start;
mod start_raft;
mod unconfirmed;
mod version;

use std::path::Path;

use domain::{
    ClusterId, Durability, Incarnation, MemberId, MemberName, NodeId, RegionId, RegionName, StoreApplicant,
    StoreIdentity,
};
use identity::Keys;
use runtime::{Tasks, ThreadPool};
use state::FORMAT_LEVEL_MIN;
use state::command::NewNode;
use state::view::View;
use tls::{KeyError, NodeName};

pub use self::adopt::adopt_store;
#[cfg(feature = "simulated")]
pub use self::applied_index::applied_index;
pub use self::backup::Backup;
pub use self::backup_file::{BackupState, read_sealed_keys};
pub use self::compact::{CompactedFile, compact};
pub use self::crash_marker::record_panic;
pub use self::dump::{LogPayload, LogRecord, dump};
use self::identity_file::IdentityFile;
pub use self::intent::has_unfinished_init;
use self::leftover::LeftoverFiles;
pub use self::recover::{
    BACKUP_TRAILER_BYTES, CheckCluster, PrepareState, RecoveryReport, ResetReport, has_siblings, read_peer_addresses,
    recover, reset, restore,
};
pub use self::unconfirmed::UnconfirmedMarker;
use crate::model::Config;
use crate::propose::Proposer;
use crate::read::Reader;

/// A node whose Raft instance and background tasks are running.
pub(crate) struct RunningNode {
    pub(crate) proposer: Proposer,
    pub(crate) reader: Reader,
}

/// A failure to initialize, join or start a node.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file is missing or belongs to another cluster, node, store or incarnation. `detail` includes the remedy.
    #[error("{detail}")]
    Identity { detail: String },
    /// The node is already a member. Exit code 4.
    #[error("this node already belongs to cluster {cluster} as node {node}")]
    AlreadyMember { cluster: ClusterId, node: NodeId },
    /// No peer responded, or none could commit. Exit code 3.
    #[error("{detail}")]
    Unavailable { detail: String },
    /// The peer does not know the join token. Exit code 3.
    #[error("{detail}")]
    TokenRejected { detail: String },
    /// The cluster refused the request. Exit code 1.
    #[error("{detail}")]
    Refused { detail: String },
    /// A storage operation failed.
    #[error("{detail}")]
    Storage { detail: String },
    /// During this start, a storage thread panicked or a write needed a corrupt page. Exit code 75.
    #[error(
        "crashed while accessing the Raft log or state ({detail}); the next start will check both files for corruption"
    )]
    SuspectedCorruption { detail: String },
}

/// Formats the blob store for a cluster and member, and returns its identity. A store already formatted for them is
/// unchanged.
pub type FormatStore = Box<dyn FnOnce(ClusterId, StoreApplicant) -> Result<StoreIdentity, String> + Send>;

/// Starts an existing node, or returns `None` if there is no identity file. `store` describes the blob store found on
/// disk.
pub(crate) async fn open(
    mut config: Config,
    store: Option<StoreIdentity>,
    tasks: Tasks,
) -> Result<Option<RunningNode>, Error> {
    migrate::resume(&config.data)?;
    let Some(identity) = identity_file::read(&config.data)? else {
        if let Some(found) = LeftoverFiles::find(&config)? {
            found.ensure_not_member(&config.data)?;
        }
        return Ok(None);
    };
    // A crash right after writing the identity leaves the intent files behind. If the identity were lost later, they
    // would make this node look uninitialized.
    intent::clear(&config.data);
    config.bucket = store.and_then(|store| store.bucket);
    let store = store.map(|store| store.id);
    if store != Some(identity.store) {
        let found = store.map_or("none".to_owned(), |store| store.to_string());
        let expected = identity.store;

        let detail = format!(
            "the blob store has id {found}, but this node's identity file expects {expected}; mount the right disk, \
             or correct storage.blobs. If that disk or its STORE file is lost, run `longshore-node store adopt --yes` \
             with this configuration, which keeps the metadata and deletes no blob"
        );
        return Err(Error::Identity { detail });
    }
    let (data, had_crash_marker) = (config.data.clone(), crash_marker::exists(&config.data));
    let keys = files::load_keys(&config, &identity)?;
    match start::start(config, identity, keys, start::StartMode::Existing, tasks).await {
        // A restart helps only if this start has not already checked both files.
        Err(error) if !had_crash_marker && crash_marker::exists(&data) => {
            Err(Error::SuspectedCorruption { detail: error.to_string() })
        }
        started => started.map(Some),
    }
}

/// Creates a cluster with this node as node 1 of member 1. Safe to retry after a crash, because the identity file is
/// written last.
pub(crate) async fn init(
    mut config: Config,
    node: NewNode,
    durability: Durability,
    format: FormatStore,
    tasks: Tasks,
) -> Result<RunningNode, Error> {
    ensure_not_member(&config)?;
    let leftover = LeftoverFiles::find(&config)?;
    if let Some(leftover) = &leftover {
        leftover.ensure_not_member(&config.data)?;
        leftover.ensure_not_from_join(&config.data)?;
    }
    let cluster = intent::cluster_id(&config.data, &node, durability, leftover.is_some())?;
    let member = MemberId(1);
    let applicant = StoreApplicant { member, has_siblings: false, stores: Vec::new() };
    let store = format_store(format, cluster, applicant).await?;
    config.bucket = store.bucket;
    let identity = IdentityFile {
        cluster,
        incarnation: Incarnation(1),
        node: NodeId(1),
        member,
        member_name: node.member.clone(),
        region: RegionId(1),
        region_name: node.region.clone(),
        store: store.id,
    };
    if let Some(leftover) = leftover {
        leftover.ensure_same_identity(&identity)?;
    }
    let keys = if config.insecure { None } else { Some(load_or_generate_keys(&config, node_name(&identity))?) };
    let certificate = keys.as_ref().map(|keys| keys.id().as_bytes().to_vec()).unwrap_or_default();
    let mode = start::StartMode::Genesis(NewNode { certificate, ..node }, durability);
    let handle = start::start(config.clone(), identity.clone(), keys, mode, tasks).await?;
    identity_file::write(&config.data, &identity)?;
    intent::clear(&config.data);
    tracing::info!(
        cluster = %identity.cluster,
        region = %identity.region_name,
        member = %identity.member_name,
        "cluster initialized"
    );
    Ok(handle)
}

/// See [`crate::Handle::join`].
pub(crate) async fn join(
    mut config: Config,
    peer: String,
    node: NewNode,
    replace: Option<NodeId>,
    format: FormatStore,
    tasks: Tasks,
) -> Result<RunningNode, Error> {
    ensure_not_member(&config)?;
    if config.token.is_none() && !config.insecure {
        let detail = "a join token is required; create one with `cluster-cli token create --join`".to_owned();
        return Err(Error::Refused { detail });
    }
    let leftover = LeftoverFiles::find(&config)?;
    if let Some(leftover) = &leftover {
        leftover.ensure_not_member(&config.data)?;
        leftover.ensure_not_from_init()?;
    }
    let attempt = intent::join_attempt_id(&config.data)?;
    let node_key = if config.token.is_some() { Some(intent::join_key(&config.secrets())?) } else { None };
    let request = join_request::JoinRequest { node: &node, replace, attempt, node_key: node_key.as_ref() };
    let admission = join_request::send(&config, &peer, request).await?;
    if let Some(leftover) = &leftover {
        leftover.ensure_same_cluster(admission.cluster)?;
    }
    let member = admission.applicant.member;
    let store = format_store(format, admission.cluster, admission.applicant).await?;
    config.bucket = store.bucket;
    let identity = IdentityFile {
        cluster: admission.cluster,
        incarnation: admission.incarnation,
        node: admission.node,
        member,
        member_name: node.member,
        region: admission.region,
        region_name: node.region,
        store: store.id,
    };
    files::create(&config, &identity)?;
    let keys = match node_key.zip(admission.credentials) {
        Some((node_key, credentials)) => {
            let keys = Keys::from_join(node_name(&identity), node_key, &credentials).map_err(key_error)?;
            keys.write(&config.secrets()).map_err(files::storage_error)?;
            Some(keys)
        }
        None => None,
    };
    UnconfirmedMarker::new(&config.data).create().map_err(files::storage_error)?;
    identity_file::write(&config.data, &identity)?;
    intent::clear(&config.data);
    tracing::info!(
        cluster = %identity.cluster,
        node = identity.node.0,
        region = %identity.region_name,
        member = %identity.member_name,
        "joining cluster"
    );
    start::start(config, identity, keys, start::StartMode::Existing, tasks).await
}

/// Runs `format` on its own thread, because the blob store may be a slow remote bucket.
async fn format_store(
    format: FormatStore,
    cluster: ClusterId,
    applicant: StoreApplicant,
) -> Result<StoreIdentity, Error> {
    let result =
        ThreadPool::new("format", 1).start(move || format(cluster, applicant)).await.map_err(files::storage_error)?;
    result.map_err(|detail| Error::Storage { detail })
}

fn store_applicant(view: &View, member: MemberId) -> Result<StoreApplicant, Error> {
    let has_siblings = !view.siblings(member).map_err(files::storage_error)?.is_empty();
    Ok(StoreApplicant { member, has_siblings, stores: view.stores_by_member().map_err(files::storage_error)? })
}

/// The node that a data directory belongs to, with the names that it needs to rejoin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalNode {
    pub cluster: ClusterId,
    pub incarnation: Incarnation,
    pub node: NodeId,
    pub region: RegionName,
    pub member: MemberName,
}

/// Returns the member that a data directory belongs to, or `None` if it is uninitialized. The node may be running.
pub fn read_member_id(data: &Path) -> Result<Option<MemberId>, Error> {
    Ok(identity_file::read(data)?.map(|identity| identity.member))
}

/// Returns `None` if the data directory is uninitialized. Blocking.
pub fn read_local_node(data: &Path) -> Result<Option<LocalNode>, Error> {
    let Some(identity) = identity_file::read(data)? else { return Ok(None) };
    let IdentityFile { cluster, incarnation, node, region_name: region, member_name: member, .. } = identity;
    Ok(Some(LocalNode { cluster, incarnation, node, region, member }))
}

fn node_name(identity: &IdentityFile) -> NodeName {
    NodeName { cluster: identity.cluster, incarnation: identity.incarnation, node: identity.node }
}

fn key_error(error: KeyError) -> Error {
    Error::Storage { detail: format!("cannot use this node's keys: {error}") }
}

/// Generates the keys of a new cluster, or reuses those of an interrupted `init`.
fn load_or_generate_keys(config: &Config, name: NodeName) -> Result<Keys, Error> {
    if let Some(keys) = Keys::read(&config.secrets()).map_err(files::storage_error)?.filter(|keys| keys.name() == name)
    {
        return Ok(keys);
    }
    std::fs::create_dir_all(&config.data).map_err(files::storage_error)?;
    let keys = Keys::for_new_cluster(name).map_err(key_error)?;
    keys.write(&config.secrets()).map_err(files::storage_error)?;
    Ok(keys)
}

fn ensure_not_member(config: &Config) -> Result<(), Error> {
    match identity_file::read(&config.data)? {
        Some(identity) => Err(Error::AlreadyMember { cluster: identity.cluster, node: identity.node }),
        None => Ok(()),
    }
}

/// Refuses a limit that would keep the cluster from ever taking a write.
pub(crate) fn check_level_limit(config: &Config) -> Result<(), Error> {
    if config.format_level_max >= FORMAT_LEVEL_MIN {
        return Ok(());
    }
    let detail = format!(
        "raft.format_level_max is {}, but this release needs format level {FORMAT_LEVEL_MIN}; remove the key",
        config.format_level_max
    );
    Err(Error::Refused { detail })
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use super::*;
    use crate::model::Profile;
    use crate::tests::single_node::first_node;

    /// The blob store is already formatted for the first attempt's cluster id, so a retry must reuse that id.
    #[tokio::test]
    async fn init_interrupted_after_format_reuses_cluster_id() {
        let dir = tempfile::tempdir().expect("folder");
        let data = dir.path().join("data");
        let config = Config { data, peer_address: "127.0.0.1:7001".to_owned(), ..Config::for_tests(Profile::Lan) };
        let seen = Arc::new(Mutex::new(Vec::new()));
        for _ in 0..2 {
            let node = first_node(&config);
            let seen = seen.clone();
            let format: FormatStore = Box::new(move |cluster, _| {
                seen.lock().expect("no panic").push(cluster);
                Err("stopped here".to_owned())
            });
            let result = init(config.clone(), node, Durability::Majority, format, Tasks::new()).await;
            assert!(matches!(result, Err(Error::Storage { .. })), "init should fail at the format step");
        }
        let seen = seen.lock().expect("no panic").clone();
        assert_eq!(seen.len(), 2);
        assert_eq!(seen[0], seen[1], "both attempts should use the same cluster id");
    }
}
