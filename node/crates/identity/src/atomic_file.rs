//! Atomic, durable writes of small files.

use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

/// Writes and syncs a temporary file, then renames it into place. Blocking.
pub fn write_synced(dir: &Path, name: &str, text: &str) -> io::Result<()> {
    write(dir, name, text, 0o666)
}

/// Like [`write_synced`], but only the owner can read the file. Blocking.
pub(crate) fn write_secret(dir: &Path, name: &str, text: &str) -> io::Result<()> {
    write(dir, name, text, 0o600)
}

fn write(dir: &Path, name: &str, text: &str, mode: u32) -> io::Result<()> {
    let staged = dir.join(format!("{name}.new"));
    // A leftover temporary file may have the wrong permissions.
    match std::fs::remove_file(&staged) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(&staged)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    std::fs::rename(&staged, dir.join(name))?;
    std::fs::File::open(dir)?.sync_all()
}
