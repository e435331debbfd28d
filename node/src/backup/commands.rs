//! `longshore-node backup list` and `backup fetch`. They need the `backup` keys, but no running node or cluster.

use std::fs::{self, File};
use std::io::{self, Seek as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::process::ExitCode;

use backup::{Destination, Location, StoredBackup};
use domain::ClusterId;
use domain::text::escape;

use crate::config::{Config, describe_io_error};
use crate::output::{CommandResult, fail, note, print};

const CONFIG_HINT: &str = "check the [backup] section of the configuration";

pub(super) struct Listing {
    pub(super) location: Location,
    pub(super) destination: Destination,
    backups: Vec<StoredBackup>,
}

impl Listing {
    pub(super) fn read(config: &Config) -> CommandResult<Listing> {
        let unset = || fail("neither backup.directory nor backup.bucket is set", CONFIG_HINT);
        let location = config.backup.location().ok_or_else(unset)?;
        let failed = |error: io::Error| fail(location.describe("list", &error), CONFIG_HINT);
        let destination = Destination::open(&location).map_err(failed)?;
        let backups = destination.backups().map_err(failed)?;
        Ok(Listing { location, destination, backups })
    }

    /// Leaves out the other clusters that share the destination.
    pub(super) fn keep_cluster(&mut self, cluster: ClusterId) -> CommandResult {
        self.backups.retain(|backup| backup.name.as_ref().is_some_and(|name| name.series.cluster == cluster));
        if self.backups.is_empty() {
            let message = format!("{} holds no backup of this node's cluster", self.location);
            return Err(fail(message, "`cluster-cli status` says why; to check another cluster's backup, add --name"));
        }
        Ok(())
    }

    /// The named backup, or all of them, newest first. The result is never empty.
    pub(super) fn candidates(&self, name: Option<&str>) -> CommandResult<Vec<&StoredBackup>> {
        let named = |name| self.backups.iter().find(|backup| backup.file == name).ok_or("none has that name");
        let chosen = match name {
            Some(name) => named(name).map(|backup| vec![backup]),
            None => backup::newest_first(&self.backups),
        };
        chosen.map_err(|reason| {
            let message = self.location.describe("choose a backup in", &io::Error::other(reason));
            fail(message, "run `longshore-node backup list`, and pass one of its lines with --name")
        })
    }
}

/// Prints one name per line, oldest first.
pub(crate) fn list(config: &Config) -> CommandResult {
    let Listing { backups, .. } = Listing::read(config)?;
    if backups.is_empty() {
        note("the destination holds no backups");
    }
    for backup in &backups {
        print(&format!("{}\n", escape(&backup.file)));
    }
    Ok(())
}

/// Copies the metadata of the named backup, or of the newest intact one, to a new file.
pub(crate) fn fetch(config: &Config, name: Option<&str>, output: &Path) -> CommandResult {
    let listing = Listing::read(config)?;
    let candidates = listing.candidates(name)?;
    let path = escape(&output.display().to_string()).into_owned();
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(output).map_err(|error| {
        fail(format!("cannot create {path}: {}", describe_io_error(&error)), "choose a different file name")
    })?;
    let copied = copy_first_intact(&listing, &candidates, &mut file).inspect_err(|_| drop(fs::remove_file(output)))?;
    print(&format!("copied {} to {path}\n", escape(copied)));
    Ok(())
}

fn copy_first_intact<'a>(
    listing: &Listing,
    candidates: &[&'a StoredBackup],
    file: &mut File,
) -> Result<&'a str, ExitCode> {
    for (position, backup) in candidates.iter().copied().enumerate() {
        let mut copy = || {
            file.set_len(0)?;
            file.rewind()?;
            listing.destination.copy_to(backup, &mut *file)?;
            file.sync_all()
        };
        let Err(error) = copy() else { return Ok(&backup.file) };
        let message = listing.location.describe(&format!("copy {} from", escape(&backup.file)), &error);
        if error.kind() != io::ErrorKind::InvalidData {
            return Err(fail(message, "run the command again; no file was written"));
        }
        if position + 1 == candidates.len() {
            return Err(fail(message, "choose another backup or destination; no file was written"));
        }
        note(&format!("warning: {message}; trying the one before it"));
    }
    Err(ExitCode::FAILURE)
}
