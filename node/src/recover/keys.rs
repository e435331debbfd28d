//! The key that opens the cluster's keys in a backup.

use std::path::{Path, PathBuf};

use tls::ClusterKey;

use crate::arguments::BackupKeys;
use crate::output::{CommandResult, fail};
use crate::seal;

pub(crate) enum Key {
    File(PathBuf, Box<ClusterKey>),
    /// `backup.key_file`, which may be newer than a backup without keys.
    Configured(PathBuf, Box<ClusterKey>),
    /// `--without-keys`.
    Lost,
    Unset,
}

fn read_file(file: &Path) -> CommandResult<Box<ClusterKey>> {
    let parse = |text: String| ClusterKey::for_backup(&text).map_err(|why| format!("{}: {why}", file.display()));
    seal::read_file(file).and_then(parse).map(Box::new).map_err(|error| fail(error, "pass the backup's key file"))
}

impl Key {
    pub(crate) fn read(options: &BackupKeys) -> CommandResult<Key> {
        match &options.key_file {
            Some(file) => Ok(Key::File(file.clone(), read_file(file)?)),
            None if options.without_keys => Ok(Key::Lost),
            None => Ok(Key::Unset),
        }
    }

    pub(super) fn read_configured(file: &Path) -> CommandResult<Key> {
        Ok(Key::Configured(file.to_owned(), read_file(file)?))
    }

    /// Returns the keys to restore. `sealed` is the key section of an intact backup.
    pub(super) fn open(&self, sealed: Option<&[u8]>) -> Result<Vec<ClusterKey>, String> {
        match (self, sealed) {
            (Key::File(file, key) | Key::Configured(file, key), Some(sealed)) => key
                .open_backup_section(sealed)
                .ok_or_else(|| format!("its keys do not decrypt with {}", file.display())),
            (Key::File(..), None) => Err("it holds no keys; try it without --key-file".to_owned()),
            (Key::Unset, Some(_)) => {
                Err("it holds encrypted keys; add --key-file FILE, or --without-keys if that file is lost".to_owned())
            }
            (Key::Unset | Key::Configured(..) | Key::Lost, _) => Ok(Vec::new()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_without_keys_is_refused_only_for_a_key_that_was_passed() {
        let key = || Box::new(ClusterKey::for_backup(&"x".repeat(64)).unwrap());
        assert!(Key::File(PathBuf::new(), key()).open(None).is_err());
        assert!(Key::Configured(PathBuf::new(), key()).open(None).is_ok_and(|keys| keys.is_empty()));
        assert!(Key::Configured(PathBuf::new(), key()).open(Some(b"sealed with another key")).is_err());
    }
}
