//! `longshore-node backup list` and `backup fetch`. They need the `backup` keys, but no running node or cluster.

use std::fs;
use std::path::Path;

use itertools::Itertools as _;

use super::destination::Destination;
use super::directory::create_private;
use super::name::Entry;
use super::plan;
use super::worker::{describe, open};
use crate::config::{Config, describe_io_error};
use crate::output::{CommandResult, fail, print};

fn open_and_list(config: &Config) -> CommandResult<(Box<dyn Destination>, Vec<Entry>)> {
    let failed = |error| fail(describe(config, "list", &error), "check the [backup] section of the configuration");
    let destination = open(config).map_err(failed)?;
    let entries = destination.list().map_err(failed)?;
    Ok((destination, entries))
}

/// Prints one name per line, oldest first.
pub(crate) fn list(config: &Config) -> CommandResult {
    let (_, entries) = open_and_list(config)?;
    let names =
        plan::verified(&entries).sorted_by_key(|name| (name.series.incarnation, name.unix_seconds, name.sequence));
    if names.len() == 0 {
        eprintln!("the destination holds no backups");
    }
    names.for_each(|name| print(&format!("{name}\n")));
    Ok(())
}

/// Copies the named backup, or the newest, to a new file.
pub(crate) fn fetch(config: &Config, name: Option<&str>, output: &Path) -> CommandResult {
    let (destination, entries) = open_and_list(config)?;
    let chosen = match name {
        Some(name) => plan::verified(&entries).find(|found| found.to_string() == name).ok_or("none has that name"),
        None => plan::newest(&entries),
    };
    let name = chosen.map_err(|reason| {
        let message = describe(config, "choose a backup in", &std::io::Error::other(reason));
        fail(message, "run `longshore-node backup list`, and pass one of its lines with --name")
    })?;
    let path = domain::text::escape(&output.display().to_string()).into_owned();
    let mut file = create_private(output).map_err(|error| {
        fail(format!("cannot create {path}: {}", describe_io_error(&error)), "choose a different file name")
    })?;
    let entry = Entry { name: name.clone(), is_partial: false };
    destination.copy_to(&entry, &mut file).and_then(|()| file.sync_all()).map_err(|error| {
        drop(fs::remove_file(output));
        fail(describe(config, "copy the backup from", &error), "run the command again; no file was written")
    })?;
    print(&format!("copied {name} to {path}\n"));
    Ok(())
}
