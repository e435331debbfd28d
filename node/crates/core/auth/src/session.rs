//! Sessions of the console and the credential helper. A session is a signed token, so starting one needs no quorum and
//! every region accepts it. Only an early end is replicated.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use consensus::Origin;
use credentials::Signer;
use domain::Revision;
use parking_lot::Mutex;
use registry::{Handle, permissions};
use runtime::{TaskKind, Tasks, clock, random};
use serde::{Deserialize, Serialize};
use state::access::AccessControl;
use state::command::{AuthChange, IdentityChange};
use state::rows::EndedSessions;
use tokio::sync::{Semaphore, oneshot};

use crate::client::Client;
use crate::denial::describe_inactivity;
use crate::error::Error;
use crate::rate_limit::RateLimiter;

/// How long a login waits for the signing key, which is missing for a moment after `init` and after a node's removal.
const KEY_WAIT_MAX: Duration = Duration::from_secs(3);
/// How long a logout waits for its replication, which then continues in the background.
const REPLICATION_WAIT_MAX: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Logouts that may wait for a quorum. Further ones take effect only on this node.
const PENDING_MAX: usize = 1024;

/// The value of a cookie, and how long the browser should keep it.
pub struct CookieValue {
    pub value: String,
    pub lifetime: Duration,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum SessionKind {
    /// A cookie, which is never valid under `/v2`.
    Console,
    /// A password from `docker-credential-longshore`.
    Helper,
}

impl SessionKind {
    /// Also selects the key, so that neither kind passes for the other.
    pub(crate) fn prefix(self) -> &'static str {
        match self {
            SessionKind::Console => "lsw1-",
            SessionKind::Helper => "lss1-",
        }
    }
}

/// Includes the start of the encoded JSON, so that a password which shares the prefix is still treated as one.
pub(crate) fn is_helper_secret(secret: &str) -> bool {
    secret.strip_prefix(SessionKind::Helper.prefix()).is_some_and(|signed| signed.starts_with("eyJpZCI6"))
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Session {
    pub(crate) id: u64,
    pub(crate) name: String,
    pub(crate) generation: u64,
    /// Unix time.
    pub(crate) expires_ms: u64,
    /// The registry's address, as the user gave it to the credential helper.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) host: String,
}

impl Session {
    pub(crate) fn new(name: &str, generation: Revision, ttl_ms: u64) -> Session {
        let now_ms = clock::wall_ms();
        let id = now_ms << 16 | u64::from(u16::from_be_bytes(random::bytes()));
        let expires_ms = now_ms.saturating_add(ttl_ms);
        Session { id, name: name.to_owned(), generation: generation.0, expires_ms, host: String::new() }
    }

    pub(crate) fn client(&self) -> Client {
        Client::Authenticated { name: self.name.clone(), generation: Revision(self.generation), token: None }
    }

    /// True if the account may have been created or changed in a region that is ahead of this one.
    pub(crate) fn may_be_newer_than(&self, access: &AccessControl) -> bool {
        access.principal(&self.name).is_none_or(|account| account.generation.0 < self.generation)
    }

    fn is_expired(&self) -> bool {
        self.expires_ms <= clock::wall_ms()
    }

    pub(crate) fn encode(&self, kind: SessionKind, signer: &Signer) -> String {
        let signed = signer.derive(kind.prefix()).sign(&serde_json::to_vec(self).unwrap_or_default());
        format!("{}{signed}", kind.prefix())
    }
}

pub(crate) struct Sessions {
    registry: Handle,
    /// A cluster without mTLS has no shared secret, so its sessions are valid only in one process.
    process_signer: Signer,
    /// By account, the sessions that ended here but are not replicated yet.
    unreplicated: Mutex<HashMap<String, EndedSessions>>,
    pending: Arc<Semaphore>,
    limiter: RateLimiter,
    tasks: Tasks,
}

impl Sessions {
    pub(crate) fn new(registry: Handle, tasks: Tasks) -> Sessions {
        Sessions {
            registry,
            process_signer: Signer::new(&random::bytes::<32>(), "sessions"),
            unreplicated: Mutex::default(),
            pending: Arc::new(Semaphore::new(PENDING_MAX)),
            limiter: RateLimiter::for_changes(),
            tasks,
        }
    }

    pub(crate) async fn signer(&self) -> Result<Signer, Error> {
        match self.registry.sealer() {
            Some(_) => Ok(self.registry.wait_for_token_signer(KEY_WAIT_MAX).await?),
            None => Ok(self.process_signer.clone()),
        }
    }

    /// Checks only the signature.
    pub(crate) fn decode(&self, kind: SessionKind, token: &str) -> Option<Session> {
        let signed = token.strip_prefix(kind.prefix())?;
        let signer = self.registry.token_signer().unwrap_or_else(|_| self.process_signer.clone());
        serde_json::from_slice(&signer.derive(kind.prefix()).verify(signed)?).ok()
    }

    pub(crate) fn is_active(&self, access: &AccessControl, session: &Session) -> bool {
        !session.is_expired() && !self.is_revoked(access, session)
    }

    /// True after a logout, a new secret, or the account's removal or expiry.
    pub(crate) fn is_revoked(&self, access: &AccessControl, session: &Session) -> bool {
        !access.is_current(&session.name, Revision(session.generation))
            || access.has_session_ended(&session.name, session.id)
            || self.unreplicated.lock().get(&session.name).is_some_and(|ended| ended.contains(session.id))
    }

    /// Verifies a password from the credential helper. The error names the command that gets a new one.
    pub(crate) fn verify_helper_secret(&self, access: &AccessControl, secret: &str) -> Result<Client, Error> {
        let session = self.decode(SessionKind::Helper, secret);
        if let Some(account) = session.as_ref().and_then(|session| access.account(&session.name))
            && let Some(inactivity) = access.inactivity(&account.name)
        {
            return Err(Error::AccountInactive(describe_inactivity(account, inactivity)));
        }
        let (reason, host) = match &session {
            Some(session) if self.is_active(access, session) => return Ok(session.client()),
            Some(session) if session.is_expired() => ("has expired", session.host.as_str()),
            Some(session) => ("was revoked", session.host.as_str()),
            None => ("is invalid, or the cluster's keys were rotated", "REGISTRY"),
        };
        Err(Error::invalid_credentials(format!("your login {reason}; run `docker-credential-longshore login {host}`")))
    }

    /// Ends a session here immediately, and in other regions when there is a quorum. Returns false if it is known to
    /// have ended before.
    pub(crate) async fn end(&self, session: &Session) -> bool {
        let Ok(access) = self.registry.access() else { return false };
        // Repeating a logout must not write to the log.
        if self.is_revoked(&access, session) {
            return false;
        }
        {
            let mut unreplicated = self.unreplicated.lock();
            unreplicated.retain(|name, ended| access.principal(name).is_some() && !access.includes_ended(name, ended));
            if !unreplicated.entry(session.name.clone()).or_default().insert(session.id) {
                return false;
            }
        }
        let Ok(permit) = self.pending.clone().try_acquire_owned() else { return true };
        let change = IdentityChange::EndSession { name: session.name.clone(), session: session.id };
        let (registry, shutdown, (sender, replicated)) =
            (self.registry.clone(), self.tasks.token(), oneshot::channel());
        self.tasks.spawn(TaskKind::Worker, "replicate a logout", async move {
            let _permit = permit;
            if let Some(is_first) = shutdown.run_until_cancelled(replicate(&registry, change)).await {
                sender.send(is_first).ok();
            }
        });
        self.registry.time_without_quorum().is_some()
            || !matches!(tokio::time::timeout(REPLICATION_WAIT_MAX, replicated).await, Ok(Ok(false)))
    }

    /// Limits an account's logins, and with them the log entries that its logouts cause.
    pub(crate) fn count_login(&self, name: &str) -> Result<(), Error> {
        let is_allowed = self.limiter.try_acquire(name.to_owned());
        is_allowed
            .then_some(())
            .ok_or(Error::TooManyLogins("this account has logged in too often; try again in a minute"))
    }
}

/// Retries until the cluster has decided. Returns false if it refused the change.
async fn replicate(registry: &Handle, change: IdentityChange) -> bool {
    loop {
        match registry.metadata().change_permissions(Origin::system(), AuthChange::Identity(change.clone())).await {
            Err(permissions::Error::Fault(_)) => tokio::time::sleep(RETRY_INTERVAL).await,
            decided => return decided.is_ok(),
        }
    }
}
