//! Layer 0: replaces a small file atomically and durably. All calls block.
//!
//! After a crash or a power loss, the file has either its old or its new content.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use tempfile::{Builder, NamedTempFile};

/// Replaces the file at `path` with one that only its owner can read.
pub fn write(path: &Path, content: impl AsRef<[u8]>) -> io::Result<()> {
    StagedFile::create(path)?.commit(content.as_ref())
}

/// A temporary file next to its destination. Dropping it leaves the destination unchanged.
pub struct StagedFile {
    temporary: NamedTempFile,
    destination: PathBuf,
}

impl StagedFile {
    /// The file has mode 0600.
    pub fn create(destination: &Path) -> io::Result<StagedFile> {
        // tempfile's own constructor hides the operating system's error code.
        let open = |path: &Path| File::options().write(true).create_new(true).mode(0o600).open(path);
        let temporary = Builder::new().make_in(directory_of(destination), open)?;
        Ok(StagedFile { temporary, destination: destination.to_owned() })
    }

    /// For changing the owner or the mode before the file appears.
    pub fn as_file(&self) -> &File {
        self.temporary.as_file()
    }

    pub fn commit(self, content: &[u8]) -> io::Result<()> {
        self.as_file().write_all(content)?;
        self.as_file().sync_all()?;
        self.temporary.persist(&self.destination)?;
        File::open(directory_of(&self.destination))?.sync_all()
    }
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn replaced_file_is_private() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        fs::write(&path, "old").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        write(&path, "new").unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "new");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn abandoned_file_leaves_nothing() {
        let directory = tempfile::tempdir().unwrap();
        drop(StagedFile::create(&directory.path().join("key")).unwrap());
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    }

    #[test]
    fn bare_name_is_in_the_working_directory() {
        assert_eq!(directory_of(Path::new("token")), Path::new("."));
    }
}
