//! Finds and loads the backups of this cluster at the node's own backup destination.
//!
//! A request names a backup as `backup:TIME`. The job stores `DESTINATION#FILE@MILLISECONDS` instead, so that every
//! pass reads the same one. A loaded backup is kept for a short time, because the dry run, the start and the pass all
//! open it.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use backup::{Destination, Location, Pin, StoredBackup};
use consensus::bootstrap::BackupState;
use domain::ClusterId;
use domain::calendar::{format_utc, parse_past_time};
use parking_lot::Mutex;
use runtime::clock::{self, Instant};

use super::backup_source::LoadedBackup;
use crate::failure::Failure;

pub(crate) const REQUEST_PREFIX: &str = "backup:";
const PIN_RENEWAL: Duration = Duration::from_hours(1);
const DOWNLOAD_FILE: &str = "import.backup";
const STATE_FILE: &str = "import.redb";

struct Entry {
    loaded: Arc<LoadedBackup>,
    /// Keeps the backup from expiring. `None` if the destination refuses it.
    pin: Option<Pin>,
    renewed_at: Instant,
    /// No source has used it since the last call of [`Backups::release_idle`].
    is_idle: bool,
}

/// Every method that returns a result blocks.
pub(super) struct Backups {
    scratch: PathBuf,
    pub(super) destination: Mutex<Option<Location>>,
    /// Held while a backup is loaded, because all use the same scratch files.
    entries: Mutex<Vec<Entry>>,
}

fn failed(location: &Location, error: &io::Error) -> Failure {
    Failure::Transient(format!("cannot read the backups in {location}: {error}"))
}

impl Backups {
    pub(super) fn new(scratch: PathBuf) -> Backups {
        Backups { scratch, destination: Mutex::default(), entries: Mutex::default() }
    }

    /// The file and the time that a job's source names, if that is a backup at this node's destination.
    pub(super) fn parse(&self, source: &str) -> Option<(String, u64)> {
        let destination = self.destination.lock().as_ref()?.to_string();
        let (file, at_ms) = source.strip_prefix(&destination)?.strip_prefix('#')?.rsplit_once('@')?;
        Some((file.to_owned(), at_ms.parse().ok()?))
    }

    fn list(&self, cluster: ClusterId) -> Result<(Location, Destination, Vec<StoredBackup>), Failure> {
        let unset = "this node has no backup destination; pass a node that takes backups as --endpoint";
        let location = self.destination.lock().clone().ok_or_else(|| Failure::Permanent(unset.to_owned()))?;
        let destination = Destination::open(&location).map_err(|error| failed(&location, &error))?;
        let mut backups = destination.backups().map_err(|error| failed(&location, &error))?;
        // Other clusters may share the destination, and their images are not this cluster's to read.
        backups.retain(|backup| backup.name.as_ref().is_some_and(|name| name.series.cluster == cluster));
        Ok((location, destination, backups))
    }

    /// The source for the newest intact backup that is not later than `time`. An empty time means that of the newest.
    pub(super) fn choose(&self, cluster: ClusterId, time: &str) -> Result<String, Failure> {
        let at_ms = (!time.is_empty()).then(|| parse_past_time(time, clock::wall_ms())).transpose();
        let at_ms = at_ms.map_err(|expected| Failure::Permanent(format!("the time is invalid: {expected}")))?;
        let (location, destination, backups) = self.list(cluster)?;
        for backup in backups.iter().rev().filter(|backup| backup.is_taken_by(at_ms)) {
            match self.load(&location, &destination, backup) {
                Err(error) if matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::NotFound) => {}
                Err(error) => return Err(failed(&location, &error)),
                Ok(loaded) => return Ok(format!("{}@{}", loaded.location, at_ms.unwrap_or(loaded.taken_ms))),
            }
        }
        let oldest =
            backups.iter().filter(|backup| !backup.is_taken_by(at_ms)).filter_map(StoredBackup::taken_ms).min();
        Err(Failure::Permanent(match oldest {
            Some(ms) => format!("{location} has no intact backup from then; the next is of {} UTC", format_utc(ms)),
            None => format!("{location} has no intact backup of this cluster"),
        }))
    }

    pub(super) fn open(&self, cluster: ClusterId, file: &str) -> Result<Arc<LoadedBackup>, Failure> {
        let (location, destination, backups) = self.list(cluster)?;
        let Some(backup) = backups.iter().find(|backup| backup.file == file) else {
            return Err(Failure::Permanent(format!("{location} has no such backup of this cluster")));
        };
        self.load(&location, &destination, backup).map_err(|error| failed(&location, &error))
    }

    fn load(&self, at: &Location, destination: &Destination, backup: &StoredBackup) -> io::Result<Arc<LoadedBackup>> {
        let location = format!("{at}#{}", backup.file);
        let mut entries = self.entries.lock();
        if let Some(entry) = entries.iter_mut().find(|entry| entry.loaded.location == location) {
            entry.is_idle = false;
            return Ok(entry.loaded.clone());
        }
        let state = self.download(destination, backup)?;
        let pin = match destination.pin(backup) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Err(error),
            pin => pin.ok(),
        };
        let taken_ms = backup.taken_ms().unwrap_or(0);
        let loaded = Arc::new(LoadedBackup { location, taken_ms, destination: destination.clone(), state });
        entries.push(Entry { loaded: loaded.clone(), pin, renewed_at: clock::now(), is_idle: false });
        Ok(loaded)
    }

    fn download(&self, destination: &Destination, backup: &StoredBackup) -> io::Result<BackupState> {
        BackupState::require_space(&self.scratch, backup.bytes)?;
        let path = self.scratch.join(DOWNLOAD_FILE);
        let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&path)?;
        let copied = destination.copy_to(backup, &mut file);
        let state = copied.and_then(|()| BackupState::load(&path, &self.scratch.join(STATE_FILE)));
        fs::remove_file(&path)?;
        state
    }

    /// Frees the backups that were unused from the last call until now, and renews the pins of the others. Blocks.
    pub(super) fn release_idle(&self) {
        let mut entries = self.entries.lock();
        for pin in entries.extract_if(.., |entry| entry.is_idle).filter_map(|entry| entry.pin) {
            pin.release();
        }
        for entry in entries.iter_mut() {
            entry.is_idle = Arc::strong_count(&entry.loaded) == 1;
            if entry.renewed_at.elapsed() >= PIN_RENEWAL && entry.pin.as_mut().is_none_or(|pin| pin.renew().is_ok()) {
                entry.renewed_at = clock::now();
            }
        }
    }
}
