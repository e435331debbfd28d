//! Creates, opens and validates a node's log, state and key files.

use std::io;
use std::path::{Path, PathBuf};

use domain::injected::{Bug, is_active};
use identity::Keys;
use kv::database::{self, CommitMode, Database};

use super::identity_file::IdentityFile;
use super::{Error, crash_marker};
use crate::log::layout::{self, IDENTITY_HEADER, METADATA};
use crate::model::{Config, FreeSpace};
use crate::state_machine::{self, write_identity_header};

/// Minimum state cache size on a full disk. Startup replays changes that were not yet durable, and redb writes to disk
/// once they exceed half of its cache. That half must therefore hold 16 MiB of changes plus one batch.
const FULL_DISK_CACHE_BYTES: usize = 128 << 20;

/// Limit on how much of the state file is prefetched at startup.
const PREFETCH_BYTES_MAX: u64 = 1 << 30;

pub(super) fn storage_error(error: impl ToString) -> Error {
    Error::Storage { detail: error.to_string() }
}

pub(super) fn log_path(config: &Config) -> PathBuf {
    config.data.join("raft.redb")
}

pub(super) fn state_path(config: &Config) -> PathBuf {
    config.data.join("state.redb")
}

pub(super) fn open_log(config: &Config) -> Result<Database, Error> {
    Database::open(&log_path(config), config.log_cache_bytes, layout::TABLES)
        .map_err(|error| file_error(&log_path(config), error))
}

fn try_open_state(config: &Config) -> Result<Database, database::Error> {
    let on_full_disk = if FreeSpace::is_low(&config.data) { FULL_DISK_CACHE_BYTES } else { 0 };
    // Verified pages would hide this bug from the checks.
    let open = if is_active(Bug::TrustState) { Database::open } else { Database::open_verified };
    open(&state_path(config), config.state_cache_bytes.max(on_full_disk), state_machine::TABLES)
}

pub(super) fn file_error(path: &Path, error: impl std::fmt::Display) -> Error {
    Error::Storage { detail: format!("{}: {error}", path.display()) }
}

pub(super) fn open_state(config: &Config) -> Result<Database, Error> {
    try_open_state(config).map_err(|error| file_error(&state_path(config), error))
}

pub(super) fn read_identity_header(database: &Database, table: &str) -> Result<Option<Vec<u8>>, Error> {
    database.read().and_then(|snapshot| snapshot.get(table, IDENTITY_HEADER)).map_err(storage_error)
}

/// Loads the node's keys. They may be absent only if the peer address is loopback or `peer.insecure` is set.
pub(super) fn load_keys(config: &Config, identity: &IdentityFile) -> Result<Option<Keys>, Error> {
    let remedy = format!(
        "restore it. If you have no copy and this is the only node, move any damaged file away and run \
         `longshore-node recover --yes`, which generates new keys and keeps all images. Otherwise {}",
        identity.rejoin_hint()
    );
    let path = config.data.join("keys");
    super::version::ensure_supported(&path)?;
    let keys = Keys::read(&config.secrets()).map_err(|error| {
        let remedy = match error.kind() {
            // The file is intact, so there is no need to rejoin.
            io::ErrorKind::PermissionDenied if error.raw_os_error().is_some() => "make it readable by the node's user",
            io::ErrorKind::PermissionDenied => "provide the key that it was sealed with",
            _ => &remedy,
        };
        Error::Identity { detail: format!("{} cannot be used ({error}); {remedy}", path.display()) }
    })?;
    let Some(keys) = keys else {
        let host = config.peer_address.rsplit_once(':').map_or(config.peer_address.as_str(), |(host, _)| host);
        let host = host.trim_matches(['[', ']']);
        let is_loopback = host == "localhost" || host.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_loopback());
        if is_loopback || config.insecure {
            return Ok(None);
        }
        let detail = format!(
            "{} is missing: {remedy}. A cluster created without certificates needs peer.insecure = true",
            path.display()
        );
        return Err(Error::Identity { detail });
    };
    if keys.name() == super::node_name(identity) {
        return Ok(Some(keys));
    }
    Err(Error::Identity {
        detail: format!("{} does not match the node in the identity file; {remedy}", path.display()),
    })
}

/// Durably creates the log and state with their identity headers. Reuses the files of an interrupted bootstrap.
pub(super) fn create(config: &Config, identity: &IdentityFile) -> Result<(), Error> {
    std::fs::create_dir_all(&config.data).map_err(storage_error)?;
    write_headers(&open_log(config)?, &open_state(config)?, identity)?;
    let sync = || -> io::Result<()> {
        std::fs::File::open(&config.data)?.sync_all()?;
        match config.data.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => std::fs::File::open(parent)?.sync_all(),
            _ => Ok(()),
        }
    };
    sync().map_err(storage_error)
}

pub(super) fn write_headers(log: &Database, state: &Database, identity: &IdentityFile) -> Result<(), Error> {
    let header = identity.identity_header();
    let write = log.write().map_err(storage_error)?;
    write.table(METADATA).and_then(|mut metadata| metadata.put(IDENTITY_HEADER, &header)).map_err(storage_error)?;
    write.commit(CommitMode::Durable).map_err(storage_error)?;
    write_identity_header(state, &header).map_err(storage_error)
}

/// Opens the state and reads the rows that a start needs. The inner error describes corruption.
///
/// Corruption in any other row is found when it is read, and is repaired while the node runs.
async fn probe_state(config: &Config, has_crash_marker: bool) -> Result<Result<Database, String>, Error> {
    let path = state_path(config);
    let opened = if has_crash_marker
        && let Some(corruption) = crash_marker::find_corruption(&path, state_machine::TABLES).await?
    {
        Err(corruption)
    } else {
        let config = config.clone();
        crash_marker::catch_corruption("state-open", &path, move || try_open_state(&config)).await?
    };
    let state = match opened {
        Ok(state) => state,
        Err(corruption) => {
            tracing::error!(code = "state_unreadable", path = %path.display(), corruption, "state file is unreadable");
            return Ok(Err(corruption));
        }
    };
    let probing = move || {
        let rows = state.read()?;
        rows.get("stamp", IDENTITY_HEADER)?;
        state::probe_cluster_rows(&rows)?;
        drop(rows);
        Ok(state)
    };
    let probed = crash_marker::catch_corruption("state-open", &path, probing).await?;
    Ok(probed.inspect_err(|reason| tracing::error!(code = "state_rows_corrupt", %reason, "state is corrupt")))
}

/// Opens and validates a node's log and state. A corrupt state is returned as the inner error, because a peer can
/// replace it.
pub(super) async fn open_and_validate(
    config: &Config,
    identity: &IdentityFile,
) -> Result<(Database, Result<Database, String>), Error> {
    let remedy = format!("restore it, or {}", identity.rejoin_hint());
    for path in [log_path(config), state_path(config)] {
        if !path.exists() {
            let detail =
                format!("{} is missing, and a cluster member cannot start safely without it; {remedy}", path.display());
            return Err(Error::Identity { detail });
        }
    }
    let has_crash_marker = crash_marker::exists(&config.data);
    if has_crash_marker
        && let Some(corruption) = crash_marker::find_corruption(&log_path(config), layout::TABLES).await?
    {
        let detail = format!(
            "{} is corrupt ({corruption}), so this node's vote and acknowledged entries are unknown; {remedy}",
            log_path(config).display()
        );
        return Err(Error::Identity { detail });
    }
    let state = probe_state(config, has_crash_marker).await?;
    let log = open_log(config)?;
    let mut headers = vec![(read_identity_header(&log, METADATA)?, log_path(config))];
    if let Ok(state) = &state {
        headers.push((read_identity_header(state, "stamp")?, state_path(config)));
    }
    for (header, path) in headers {
        if header.as_deref() != Some(identity.identity_header().as_slice()) {
            let detail =
                format!("{} does not match the node, store or cluster in the identity file; {remedy}", path.display());
            return Err(Error::Identity { detail });
        }
    }
    prefetch_state(config);
    Ok((log, state))
}

/// Prefetches the state in the background, because the page cache is empty after a reboot.
fn prefetch_state(config: &Config) {
    let path = state_path(config);
    let reading = async move {
        if let Err(error) = kv::database::read_ahead(&path, PREFETCH_BYTES_MAX) {
            tracing::debug!(path = %path.display(), %error, "failed to prefetch the state file");
        }
    };
    if let Err(error) = runtime::threads::spawn_dedicated("state-ahead", reading) {
        tracing::debug!(%error, "failed to start the state prefetch thread");
    }
}
