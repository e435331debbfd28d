//! Replaces an imported bcrypt hash with an Argon2id hash after a successful login.

use std::sync::Arc;

use credentials::{StoredCredential, hash_password};
use runtime::{TaskKind, Tasks};
use state::command::AuthChange;
use state::rows::Principal;
use tokio::sync::Semaphore;

const CONCURRENT_MAX: usize = 2;

pub(crate) struct Rehasher {
    registry: registry::Handle,
    tasks: Tasks,
    permits: Arc<Semaphore>,
}

impl Rehasher {
    pub(crate) fn new(registry: registry::Handle, tasks: Tasks) -> Rehasher {
        Rehasher { registry, tasks, permits: Arc::new(Semaphore::new(CONCURRENT_MAX)) }
    }

    /// Never delays the login. If the hash cannot be replaced now, a later login does it.
    pub(crate) fn on_login(&self, account: &Principal, password: &str) {
        if !StoredCredential(&account.credential).should_rehash(password)
            || self.registry.time_without_quorum().is_some()
        {
            return;
        }
        let Ok(permit) = self.permits.clone().try_acquire_owned() else { return };
        let (name, before) = (account.name.clone(), account.credential.clone());
        let (registry, password) = (self.registry.clone(), password.to_owned());
        self.tasks.spawn(TaskKind::Worker, "password rehash", async move {
            let Ok(after) = runtime::spawn_blocking(move || hash_password(&password)).await else { return };
            let change = AuthChange::RehashPassword { name, before, after };
            if let Err(error) = registry.metadata().change_permissions(consensus::Origin::system(), change).await {
                tracing::debug!(%error, "failed to replace an imported password hash");
            }
            drop(permit);
        });
    }
}
