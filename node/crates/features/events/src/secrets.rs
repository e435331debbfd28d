//! Webhook settings that are encrypted at rest. They never appear as plaintext in the Raft log, the state, snapshots or
//! backups.

use serde::{Deserialize, Serialize};

/// The URL and credentials of a receiver. Stored as encrypted JSON, so the field names must never change.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Secrets {
    /// Secret because the path or query often contains a token.
    pub(crate) url: String,
    /// Custom request headers, as name and value.
    pub(crate) headers: Vec<(String, String)>,
    /// Signing secrets, newest first. There are two during a rotation.
    pub(crate) keys: Vec<String>,
    /// CA bundle (PEM) for verifying the receiver. Empty means the system trust store.
    pub(crate) authorities: String,
}

/// Binds a ciphertext to one webhook, so that it cannot be decrypted as another webhook's secrets.
pub fn sealing_context(name: &str) -> String {
    format!("webhook {name}")
}

impl Secrets {
    /// Returns `None` if the cluster has no encryption key.
    pub(crate) fn seal(&self, security: &consensus::Security, name: &str) -> Option<Vec<u8>> {
        security.sealer()?.seal(&sealing_context(name), &serde_json::to_vec(self).ok()?)
    }

    /// Returns `None` if this node lacks the key that sealed the secrets.
    pub(crate) fn unseal(security: &consensus::Security, name: &str, sealed: &[u8]) -> Option<Secrets> {
        serde_json::from_slice(&security.sealer()?.open(&sealing_context(name), sealed)?).ok()
    }
}
