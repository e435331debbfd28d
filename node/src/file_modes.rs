//! Sets file permissions so that other local users cannot read metadata or blobs.

use std::fs::{self, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use rustix::fs::Mode;

/// The entries of the data directory and the blob store that hold registry content. The two directories keep their own
/// modes, because they may be mount points or shared with other programs.
const DATA_ENTRIES: [&str; 6] = ["raft.redb", "state.redb", "index", "snapshots", "damaged", "before-"];
const STORE_ENTRIES: [&str; 6] = ["data", "staging", "cache", "quarantine", "suspect", "OPENED"];
const OTHERS: u32 = 0o007;

/// Makes every file that this process creates private to its user.
pub(crate) fn set_umask() {
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
}

/// Removes the access of "others" from existing files. Group access stays, because an operator may have granted it.
pub(crate) fn restrict_existing(data: &Path, store: &Path) {
    for (directory, names) in [(data, DATA_ENTRIES), (store, STORE_ENTRIES)] {
        let is_listed = |name: &str| names.contains(&name.trim_end_matches(|char: char| char.is_ascii_digit()));
        let entries = fs::read_dir(directory).into_iter().flatten().flatten();
        for path in entries.filter(|entry| entry.file_name().to_str().is_some_and(is_listed)).map(|entry| entry.path())
        {
            let restricted = fs::metadata(&path).and_then(|metadata| match metadata.permissions().mode() {
                mode if mode & OTHERS == 0 => Ok(()),
                mode => fs::set_permissions(&path, Permissions::from_mode(mode & !OTHERS)),
            });
            if let Some(error) = restricted.err().filter(|error| error.kind() != ErrorKind::NotFound) {
                let path = path.display();
                tracing::warn!(code = "file_world_readable", %path, %error, "cannot restrict access to stored data");
            }
        }
    }
}
