//! Migrates a data directory from the legacy format, which release cc11a46 writes.
//!
//! The new files are built in `migration/`. Moving the old state to `before-migration/` is the commit point. After a
//! crash before it, the old release can still run on the directory, so the next start builds everything again. After
//! it, the next start finishes the moves.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use domain::Incarnation;
use kv::database::{Builder, Database};
use runtime::ThreadPool;
use state::level::MIGRATED_INCARNATION;

use super::Error;
use super::identity_file::{self, IdentityFile};
use crate::log::{self, layout};
use crate::state_machine::{self, LOCAL_TABLE, write_identity_header};

const STAGING: &str = "migration";
const BACKUP: &str = "before-migration";
const STATE: &str = "state.redb";
const LOG: &str = "raft.redb";
const IDENTITY: &str = "identity";
const CACHE_BYTES: usize = 8 << 20;

/// Replaces the old files by converted ones, and returns the new identity.
pub(super) async fn run(
    data: &Path,
    old: IdentityFile,
    log: Database,
    state: Result<Database, String>,
) -> Result<IdentityFile, Error> {
    tracing::info!(path = %data.display(), "migrating the data of an older release");
    let new = IdentityFile { incarnation: Incarnation(MIGRATED_INCARNATION), ..old };
    let staging = {
        let (data, new) = (data.to_owned(), new.clone());
        move || {
            let mut old = [log, state?];
            stage(&data, &new, &mut old).map(|()| old).map_err(|error| error.to_string())
        }
    };
    let staged = ThreadPool::new("migration", 1).start(staging).await.unwrap_or_else(|lost| Err(lost.to_string()));
    // The old files stay locked until they are moved, which keeps a second process out.
    let _locked = staged.map_err(|reason| {
        // Frees the space. If this fails, the next attempt does it.
        prepare_directories(data).ok();
        let detail = format!(
            "cannot migrate {}: {reason}. The old data is unchanged. The migration needs free space for a copy of \
             {STATE} and {LOG}. If they cannot be read, {}",
            data.display(),
            new.rejoin_hint()
        );
        Error::Storage { detail }
    })?;
    install(data)?;
    Ok(new)
}

fn stage(data: &Path, new: &IdentityFile, [log, state]: &mut [Database; 2]) -> Result<(), Box<dyn std::error::Error>> {
    let staging = prepare_directories(data)?;
    // Legacy entries have no checksums. Verify the file first, or the new checksums would hide existing corruption.
    log.check()?;
    let mut target = Builder::create(&staging.join(LOG), CACHE_BYTES, layout::TABLES)?;
    log::migrate::convert(log, &new.identity_header(), &mut target)?;
    target.finish()?;

    let rows = state.read()?;
    let mut target = Builder::create(&staging.join(STATE), CACHE_BYTES, state_machine::TABLES)?;
    state::migrate::convert_state(&rows, new.cluster, &mut target)?;
    // Preserve the removal and divergence markers.
    for marker in rows.scan_all(LOCAL_TABLE)? {
        let (key, value) = marker?;
        target.push(LOCAL_TABLE, key, value)?;
    }
    write_identity_header(&target.finish()?, &new.identity_header())?;

    identity_file::write_synced(&data.join(BACKUP), IDENTITY, &fs::read_to_string(data.join(IDENTITY))?)?;
    Ok(identity_file::write(&staging, new)?)
}

/// Discards an earlier attempt, and returns the empty staging directory.
fn prepare_directories(data: &Path) -> io::Result<PathBuf> {
    let staging = data.join(STAGING);
    // Remove the identity first: without the state beside it, it would look like a committed migration.
    if staging.join(IDENTITY).try_exists()? {
        fs::remove_file(staging.join(IDENTITY))?;
        sync(&staging)?;
    }
    for stale in [&staging, &data.join("snapshots")] {
        if stale.try_exists()? {
            fs::remove_dir_all(stale)?;
        }
    }
    for name in [STAGING, BACKUP] {
        DirBuilder::new().recursive(true).mode(0o700).create(data.join(name))?;
    }
    sync(data)?;
    Ok(staging)
}

/// True between the commit point and the last move.
pub(super) fn is_interrupted(data: &Path) -> bool {
    let staging = data.join(STAGING);
    staging.join(IDENTITY).exists() && !(data.join(STATE).exists() && staging.join(STATE).exists())
}

/// Finishes a migration that was interrupted after its commit point.
pub(super) fn resume(data: &Path) -> Result<(), Error> {
    if is_interrupted(data) { install(data) } else { Ok(()) }
}

fn install(data: &Path) -> Result<(), Error> {
    let (staging, backup) = (data.join(STAGING), data.join(BACKUP));
    let rename = |name, from: &Path, to: &Path| {
        fs::rename(from.join(name), to.join(name))?;
        sync(to).and_then(|()| sync(from))
    };
    let moves = || {
        for name in [STATE, LOG] {
            if staging.join(name).try_exists()? {
                if data.join(name).try_exists()? {
                    rename(name, data, &backup)?;
                }
                rename(name, &staging, data)?;
            }
        }
        rename(IDENTITY, &staging, data)?;
        fs::remove_dir_all(&staging)
    };
    moves().map_err(|error| Error::Storage {
        detail: format!("cannot finish migrating {}: {error}. Start the node again to continue", data.display()),
    })?;
    tracing::info!(old_files = %backup.display(), "migration finished; the old files can be deleted");
    Ok(())
}

fn sync(directory: &Path) -> io::Result<()> {
    fs::File::open(directory)?.sync_all()
}
