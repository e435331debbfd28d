//! The helper's private file of logins and passwords.
//!
//! Readers take no lock. Writers hold one only while they change files, never during a network call.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use crate::address::Origin;
use crate::failure::{Failure, Result};
use crate::files::{self, Mode};

const FILE: &str = "credentials.json";
const LOCK_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Default, Deserialize, Serialize)]
pub(crate) struct Store {
    /// No host belongs to two logins.
    pub(crate) logins: Vec<Login>,
    /// What `docker login` saved, by host. It takes precedence over a login.
    pub(crate) passwords: BTreeMap<String, Password>,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct Password {
    pub(crate) username: String,
    pub(crate) secret: String,
}

/// A single sign-on login to one cluster.
#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct Login {
    /// The address that the user named.
    pub(crate) origin: Origin,
    /// The cluster's other addresses.
    pub(crate) regions: Vec<Origin>,
    /// The cluster's id. Any server can claim it, so it never justifies sending a credential.
    pub(crate) service: String,
    /// The contents of `--ca-file`, or empty.
    pub(crate) ca_pem: String,
    /// The clients' configuration files in which this login maintains entries.
    pub(crate) client_files: BTreeSet<PathBuf>,
    /// `None` after `docker logout`.
    pub(crate) credential: Option<Credential>,
}

/// Times are Unix milliseconds on this machine's clock, which need not agree with the registry's.
#[derive(Clone, Default, Deserialize, Serialize)]
pub(crate) struct Credential {
    pub(crate) username: String,
    pub(crate) secret: String,
    pub(crate) refresh_token: Option<String>,
    pub(crate) issued_at_ms: u64,
    pub(crate) expires_at_ms: u64,
    /// The earliest time for another attempt after a failed renewal.
    pub(crate) retry_at_ms: u64,
    pub(crate) renewal_error: Option<String>,
}

impl Login {
    pub(crate) fn origins(&self) -> impl Iterator<Item = &Origin> {
        std::iter::once(&self.origin).chain(&self.regions)
    }

    pub(crate) fn hosts(&self) -> Vec<&str> {
        self.origins().map(|origin| origin.host.as_str()).collect()
    }

    pub(crate) fn has_host(&self, host: &str) -> bool {
        self.origins().any(|origin| origin.host == host)
    }
}

impl Store {
    pub(crate) fn load() -> Result<Store> {
        let path = path(FILE)?;
        let text = files::read(&path)?;
        if text.is_empty() {
            return Ok(Store::default());
        }
        // The parser's message could quote a secret.
        serde_json::from_str(&text).map_err(|error| {
            let problem = format!("{} is corrupt at line {}", path.display(), error.line());
            Failure::new(problem, "delete the file and log in again")
        })
    }

    pub(crate) fn update<T>(change: impl FnOnce(&mut Store) -> T) -> Result<T> {
        let _lock = files::lock(&path("credentials.lock")?, LOCK_TIMEOUT)?;
        let mut store = Store::load()?;
        let result = change(&mut store);
        files::write_json(&path(FILE)?, &store, Mode::Private)?;
        Ok(result)
    }

    pub(crate) fn login(&self, host: &str) -> Option<&Login> {
        self.logins.iter().find(|login| login.has_host(host))
    }

    pub(crate) fn login_mut(&mut self, host: &str) -> Option<&mut Login> {
        self.logins.iter_mut().find(|login| login.has_host(host))
    }

    pub(crate) fn remove_login(&mut self, host: &str) -> Option<Login> {
        self.logins.extract_if(.., |login| login.has_host(host)).next()
    }
}

/// A path in the helper's part of the directory that `cluster-cli` uses.
pub(crate) fn path(name: &str) -> Result<PathBuf> {
    let home = files::env_path("LONGSHORE_HOME").or_else(|| files::in_config_home("longshore"));
    let missing = || Failure::new("cannot find a home directory", "set LONGSHORE_HOME to a private directory");
    Ok(home.ok_or_else(missing)?.join("credential-helper").join(name))
}

pub(crate) fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_millis() as u64)
}
