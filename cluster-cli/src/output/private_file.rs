//! Writes a file that only its owner can read, and that appears complete or not at all.

use std::path::{Path, PathBuf};

use atomic_file::StagedFile;

use crate::failure::Failure;

const HINT: &str = "pass --output with a path in a writable directory";

pub(crate) struct PrivateFile(PathBuf);

impl PrivateFile {
    /// Fails early if `path` cannot be written.
    pub(crate) fn prepare(path: &Path) -> Result<PrivateFile, Failure> {
        // The rename would replace a link or a device, such as /dev/stdout.
        if path.symlink_metadata().is_ok_and(|found| !found.is_file()) {
            return Err(Failure::usage(format!("cannot write {}: it is not a regular file", path.display()), HINT));
        }
        StagedFile::create(path).map_err(|error| Failure::io("write", path, &error, HINT))?;
        Ok(PrivateFile(path.to_owned()))
    }

    /// Replaces any existing file.
    pub(crate) fn write(&self, bytes: &[u8]) -> Result<(), Failure> {
        atomic_file::write(&self.0, bytes).map_err(|error| Failure::io("write", &self.0, &error, HINT))
    }
}
