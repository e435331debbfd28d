//! Writes a file that only its owner can read, and that appears complete or not at all.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

use crate::failure::Failure;

const HINT: &str = "pass --output-file with a path in a writable directory";

pub(crate) struct PrivateFile(PathBuf);

impl PrivateFile {
    /// Fails early if `path` cannot be written.
    pub(crate) fn prepare(path: &Path) -> Result<PrivateFile, Failure> {
        // The rename would replace a link or a device, such as /dev/stdout.
        if path.symlink_metadata().is_ok_and(|found| !found.is_file()) {
            return Err(Failure::usage(format!("cannot write {}: it is not a regular file", path.display()), HINT));
        }
        let file = PrivateFile(path.to_owned());
        file.stage().map_err(|error| Failure::io("write", path, &error, HINT))?;
        Ok(file)
    }

    /// Replaces any existing file.
    pub(crate) fn write(&self, bytes: &[u8]) -> Result<(), Failure> {
        let written = self.stage().and_then(|mut staged| {
            staged.write_all(bytes)?;
            staged.as_file().sync_all()?;
            staged.persist(&self.0).map(drop).map_err(|failure| failure.error)
        });
        written.map_err(|error| Failure::io("write", &self.0, &error, HINT))
    }

    /// The file has mode 0600.
    fn stage(&self) -> std::io::Result<NamedTempFile> {
        NamedTempFile::new_in(self.0.parent().unwrap_or(Path::new(".")))
    }
}
