//! The keys to a bucket, from a file. It is read again while they are used, so that new ones need no restart.

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::future::{Future, ready};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use object_store::CredentialProvider;
use object_store::aws::AwsCredential;
use object_store::azure::{AzureAccessKey, AzureCredential};
use runtime::clock::{self, Instant};

/// How long what was read is used.
const READ_EVERY: Duration = Duration::from_secs(2);

/// Lines `name = value` of a file; others count for nothing.
pub(super) struct Fields {
    file: String,
    fields: BTreeMap<String, String>,
}

impl Fields {
    pub(super) fn read(file: &Path) -> Result<Fields, String> {
        let shown = file.display().to_string();
        let text = fs::read_to_string(file).map_err(|error| format!("{shown}: {error}"))?;
        let lines = text.lines().filter_map(|line| line.split_once('='));
        let fields = lines.map(|(name, value)| (name.trim().to_owned(), value.trim().to_owned())).collect();
        Ok(Fields { file: shown, fields })
    }

    pub(super) fn get(&self, name: &str) -> Result<String, String> {
        self.fields.get(name).cloned().ok_or_else(|| format!("{} has no line `{name} = …`", self.file))
    }

    pub(super) fn of_s3(&self) -> Result<AwsCredential, String> {
        let (key_id, secret_key) = (self.get("aws_access_key_id")?, self.get("aws_secret_access_key")?);
        Ok(AwsCredential { key_id, secret_key, token: self.get("aws_session_token").ok() })
    }

    pub(super) fn of_azure(&self) -> Result<AzureCredential, String> {
        let key = AzureAccessKey::try_new(&self.get("key")?).map_err(|error| format!("{}: {error}", self.file))?;
        Ok(AzureCredential::AccessKey(key))
    }
}

/// What a file said lately.
pub(super) struct Keys<T> {
    file: PathBuf,
    parse: fn(&Fields) -> Result<T, String>,
    /// With when it was read.
    known: Mutex<(Arc<T>, Instant)>,
}

impl<T> Keys<T> {
    /// Errors: what is wrong with the file, in words.
    pub(super) fn read(file: &Path, parse: fn(&Fields) -> Result<T, String>) -> Result<Arc<Keys<T>>, String> {
        let known = Mutex::new((Arc::new(parse(&Fields::read(file)?)?), clock::now()));
        Ok(Arc::new(Keys { file: file.to_path_buf(), parse, known }))
    }

    fn at(&self, now: Instant) -> Arc<T> {
        let (keys, read) = &mut *self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if now >= *read + READ_EVERY {
            *read = now;
            // A file that is being replaced, or is gone, takes no keys away: the store says when they are no good.
            if let Ok(fresh) = Fields::read(&self.file).and_then(|fields| (self.parse)(&fields)) {
                *keys = Arc::new(fresh);
            }
        }
        Arc::clone(keys)
    }
}

impl<T> fmt::Debug for Keys<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the keys in {}", self.file.display())
    }
}

impl<T: Send + Sync> CredentialProvider for Keys<T> {
    type Credential = T;

    fn get_credential<'keys, 'answer>(
        &'keys self,
    ) -> Pin<Box<dyn Future<Output = object_store::Result<Arc<T>>> + Send + 'answer>>
    where
        'keys: 'answer,
        Self: 'answer,
    {
        Box::pin(ready(Ok(self.at(clock::now()))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_keys_are_taken_and_half_a_file_is_not() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("keys");
        let write = |id: &str| fs::write(&file, format!("aws_access_key_id = {id}\naws_secret_access_key = s\n"));
        write("old").unwrap();
        let keys = Keys::read(&file, Fields::of_s3).unwrap();
        let began = clock::now();
        fs::write(&file, "aws_access_key_id = half").unwrap();
        assert_eq!(keys.at(began + READ_EVERY).key_id, "old");
        write("new").unwrap();
        assert_eq!(keys.at(began + READ_EVERY).key_id, "old", "it is not read for each request");
        assert_eq!(keys.at(began + 2 * READ_EVERY).key_id, "new");
    }
}
