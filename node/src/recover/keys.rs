//! The key that opens the cluster's keys in a backup.

use std::path::{Path, PathBuf};

use tls::ClusterKey;

use crate::arguments::BackupKeys;
use crate::output::{CommandResult, fail};
use crate::seal;

pub(crate) enum Key {
    File(PathBuf, Box<ClusterKey>),
    /// `--without-keys`.
    Lost,
    Unset,
}

impl Key {
    pub(crate) fn read(options: &BackupKeys) -> CommandResult<Key> {
        match &options.key_file {
            Some(file) => Key::read_file(file),
            None if options.without_keys => Ok(Key::Lost),
            None => Ok(Key::Unset),
        }
    }

    pub(super) fn read_file(file: &Path) -> CommandResult<Key> {
        let parse = |text: String| ClusterKey::for_backup(&text).map_err(|why| format!("{}: {why}", file.display()));
        let key = seal::read_file(file).and_then(parse).map_err(|error| fail(error, "pass the backup's key file"))?;
        Ok(Key::File(file.to_owned(), Box::new(key)))
    }

    /// Returns the keys to restore. `sealed` is the key section of an intact backup.
    pub(super) fn open(&self, sealed: Option<&[u8]>) -> Result<Vec<ClusterKey>, String> {
        match (self, sealed) {
            (Key::File(file, key), Some(sealed)) => key
                .open_backup_section(sealed)
                .ok_or_else(|| format!("its keys do not decrypt with {}", file.display())),
            (Key::File(..), None) => Err("it holds no keys; try it without --key-file".to_owned()),
            (Key::Unset, Some(_)) => {
                Err("it holds encrypted keys; add --key-file FILE, or --without-keys if that file is lost".to_owned())
            }
            (Key::Unset | Key::Lost, _) => Ok(Vec::new()),
        }
    }
}
