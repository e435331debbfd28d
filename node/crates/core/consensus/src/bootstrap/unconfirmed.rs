//! The file that marks a node whose blob store may be older or newer than its metadata.
//!
//! `restore`, `recover` and `join` create it empty. Replication fills it with the files that it must not delete, and
//! removes it when an operator confirms.

use std::path::{Path, PathBuf};
use std::{fs, io};

const NAME: &str = "unconfirmed";

/// All methods block.
pub struct UnconfirmedMarker {
    data: PathBuf,
}

impl UnconfirmedMarker {
    pub(crate) fn new(data: &Path) -> Self {
        UnconfirmedMarker { data: data.to_owned() }
    }

    pub(super) fn create(&self) -> io::Result<()> {
        self.write("")
    }

    pub fn read(&self) -> io::Result<Option<String>> {
        match fs::read_to_string(self.data.join(NAME)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            result => result.map(Some),
        }
    }

    pub fn write(&self, text: &str) -> io::Result<()> {
        atomic_file::write(&self.data.join(NAME), text)
    }

    pub fn remove(&self) -> io::Result<()> {
        crate::model::ignore_not_found(fs::remove_file(self.data.join(NAME)))?;
        fs::File::open(&self.data)?.sync_all()
    }
}
