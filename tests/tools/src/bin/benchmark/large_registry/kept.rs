//! Copies a filled data directory, so that later runs can start from the same state.

use std::path::Path;
use std::{fs, io};

/// The destination appears only once it is complete.
pub(super) fn copy(from: &Path, to: &Path) -> Result<(), String> {
    eprintln!("copying {} to {}", from.display(), to.display());
    let partial = to.with_extension("partial");
    let run = || {
        if partial.exists() {
            fs::remove_dir_all(&partial)?;
        }
        copy_tree(from, &partial, &from.join("blobs/data"))?;
        fs::rename(&partial, to)
    };
    run().map_err(|error| format!("cannot copy {} to {}: {error}", from.display(), to.display()))
}

/// Files under `immutable` become hard links if both directories are in one file system.
fn copy_tree(from: &Path, to: &Path, immutable: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    fs::set_permissions(to, fs::metadata(from)?.permissions())?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let source = entry.path();
        let target = to.join(entry.file_name());
        let kind = entry.file_type()?;
        if kind.is_dir() {
            copy_tree(&source, &target, immutable)?;
        } else if kind.is_file() && !(source.starts_with(immutable) && fs::hard_link(&source, &target).is_ok()) {
            fs::copy(&source, &target)?;
        }
    }
    Ok(())
}
