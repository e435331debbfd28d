//! The settings from which a client is built.

use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::egress::Egress;

/// A remote registry's settings that are not secret.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Endpoint {
    pub url: String,
    /// The only token realm that may receive the password; with a final `/`, any realm below it. If empty, only the
    /// registry itself may.
    pub realm: String,
    pub username: String,
    /// The name of one of [`NodeSettings::credential_helpers`], or empty.
    pub credential_helper: String,
    pub egress: Egress,
}

/// Stored as encrypted JSON, so the field names must never change.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Secrets {
    pub password: String,
    /// Certificates (PEM) to trust in addition to the system's, which a registry's CDN may need.
    pub ca_bundle: String,
}

/// The settings that a node applies to every remote registry.
#[derive(Clone, Debug)]
pub struct NodeSettings {
    /// The Docker credential helpers that this node may run: names such as `ecr-login`, or absolute paths.
    pub credential_helpers: Vec<String>,
    /// The `Via` header, by which a cluster recognizes its own requests. Empty sends none.
    pub via: String,
    /// The time for a response's headers, for a small body, and for each 32 KiB of a blob.
    pub timeout: Duration,
}

impl Default for NodeSettings {
    fn default() -> Self {
        NodeSettings { credential_helpers: Vec::new(), via: String::new(), timeout: Duration::from_secs(30) }
    }
}

impl NodeSettings {
    /// The program of a listed helper. Replicated state names a helper, but can never choose another program.
    pub(crate) fn helper_program(&self, name: &str) -> Option<PathBuf> {
        fn short_name(entry: &str) -> &str {
            entry.rsplit('/').next().unwrap_or_default().trim_start_matches("docker-credential-")
        }
        let entry = self.credential_helpers.iter().find(|entry| short_name(entry) == short_name(name))?;
        Some(if entry.contains('/') { entry.into() } else { format!("docker-credential-{}", short_name(entry)).into() })
    }
}
