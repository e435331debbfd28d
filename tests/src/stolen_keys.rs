//! Reads the keys from a test node's data directory, to check what a stolen disk would give access to.

use std::fs;
use std::path::Path;

use domain::digest::decode_hex_bytes;
use tls::{Key, NodeName, PeerCredentials, TrustAnchor};

use crate::peer_caller::{Caller, Code};

/// The keys of a node.
#[derive(Clone, Debug)]
pub struct StolenKeys {
    /// The node's private key.
    pub key: Key,
    /// The node's certificate, in DER.
    pub certificate: Vec<u8>,
    /// The CA that issued the certificate.
    pub ca: TrustAnchor,
    /// The key that seals the cluster's secrets.
    pub cluster_key: Vec<u8>,
}

impl StolenKeys {
    /// Returns `None` if the directory holds no member keys.
    pub fn from_data_dir(data: &Path) -> Option<StolenKeys> {
        let text = fs::read_to_string(data.join("keys")).ok()?;
        let field = |name: &str| {
            let line = text.lines().find_map(|line| line.strip_prefix(&format!("{name} = ")))?;
            decode_hex_bytes(line)
        };
        Some(StolenKeys {
            key: Key::from_der(&field("key")?).ok()?,
            certificate: field("certificate")?,
            ca: TrustAnchor::from_der(&field("authority")?).ok()?,
            cluster_key: field("cluster_key")?,
        })
    }

    /// The node identity in the certificate, if the CA issued it.
    pub fn name(&self) -> Option<NodeName> {
        self.ca.verify_node(&self.certificate)
    }

    /// Connects to node `other` at `address` with these keys, and runs [`Caller::probe_services`]. Returns `None` if
    /// the connection fails.
    pub async fn probe_services(&self, address: &str, other: &StolenKeys) -> Option<[Code; 4]> {
        let identity = PeerCredentials::for_node(&self.key, &self.certificate, &self.ca);
        let caller = Caller::try_connect_as(address, &identity, &other.ca).await.ok()?;
        Some(caller.probe_services(&other.name()?).await)
    }
}
