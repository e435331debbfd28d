//! Reads bucket credentials from a file, and reloads it periodically so that rotation needs no restart.

use std::future::ready;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use domain::encoding::read_text;
use futures_util::future::BoxFuture;
use object_store::CredentialProvider;
use parking_lot::Mutex;
use runtime::clock::{self, Instant};

use super::profile::{Profile, ProfileChoice};

const RELOAD_INTERVAL: Duration = Duration::from_secs(2);
/// The largest credentials file.
const FILE_KIB_MAX: u64 = 1024;

type Parser<T> = fn(&Profile) -> Result<T, String>;

pub(super) fn read_file(file: &Path) -> io::Result<String> {
    read_text(fs::File::open(file)?, FILE_KIB_MAX)
}

pub(super) fn read_profile<T>(file: &Path, choice: &ProfileChoice, parse: Parser<T>) -> Result<T, String> {
    let text = read_file(file).map_err(|error| error.to_string());
    text.and_then(|text| parse(&Profile::parse(&text, choice)?))
        .map_err(|reason| format!("{}: {reason}", file.display()))
}

/// A credential provider backed by a file.
#[derive(derive_more::Debug)]
#[debug("credentials from {}", file.display())]
pub(super) struct FileCredentials<T> {
    file: PathBuf,
    choice: ProfileChoice,
    parse: Parser<T>,
    /// The credentials, the time of the last reload attempt, and the number of consecutive failures.
    cached: Mutex<(Arc<T>, Instant, u64)>,
}

impl<T> FileCredentials<T> {
    /// Fails if the file is unreadable or invalid.
    pub(super) fn read(file: &Path, choice: ProfileChoice, parse: Parser<T>) -> Result<Arc<Self>, String> {
        let cached = Mutex::new((Arc::new(read_profile(file, &choice, parse)?), clock::now(), 0));
        Ok(Arc::new(FileCredentials { file: file.to_path_buf(), choice, parse, cached }))
    }

    fn get_at(&self, now: Instant) -> Arc<T> {
        let (keys, last_reload, failures) = &mut *self.cached.lock();
        if now >= *last_reload + RELOAD_INTERVAL {
            *last_reload = now;
            match read_profile(&self.file, &self.choice, self.parse) {
                Ok(fresh) => (*keys, *failures) = (Arc::new(fresh), 0),
                Err(error) => {
                    *failures += 1;
                    // One failure is normal while the file is being replaced.
                    if *failures == 2 {
                        tracing::warn!(
                            code = "bucket_credentials_unreadable",
                            error,
                            "cannot reload the bucket's credentials; using the previous ones"
                        );
                    }
                }
            }
        }
        Arc::clone(keys)
    }
}

impl<T: Send + Sync> CredentialProvider for FileCredentials<T> {
    type Credential = T;

    fn get_credential<'keys, 'future>(&'keys self) -> BoxFuture<'future, object_store::Result<Arc<T>>>
    where
        'keys: 'future,
        Self: 'future,
    {
        Box::pin(ready(Ok(self.get_at(clock::now()))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reload_accepts_new_keys_and_ignores_partial_file() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("keys");
        let write = |id: &str| fs::write(&file, format!("aws_access_key_id = {id}\naws_secret_access_key = s\n"));
        write("old").unwrap();
        let key_id =
            |profile: &Profile| profile.require("aws_secret_access_key").and(profile.require("aws_access_key_id"));
        let keys = FileCredentials::read(&file, ProfileChoice::default(), key_id).unwrap();
        let started = clock::now();
        fs::write(&file, "aws_access_key_id = half").unwrap();
        assert_eq!(keys.get_at(started + RELOAD_INTERVAL).as_str(), "old");
        write("new").unwrap();
        assert_eq!(
            keys.get_at(started + RELOAD_INTERVAL).as_str(),
            "old",
            "the file is not reloaded for every request"
        );
        assert_eq!(keys.get_at(started + 2 * RELOAD_INTERVAL).as_str(), "new");
    }
}
