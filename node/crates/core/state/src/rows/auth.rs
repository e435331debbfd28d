//! The cluster CA, operators, OIDC bindings, and join and enrollment tokens.

use domain::{InvitationId, KeyId, RegionName, Revision, Role};

/// The CA that signs node certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CaRow {
    /// The CA certificate in DER format.
    pub certificate: Vec<u8>,
    /// The CA's private key, sealed with the cluster key.
    pub sealed_key: Vec<u8>,
}

/// A key that authenticates a cluster operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operator {
    pub key: KeyId,
    pub name: String,
    pub role: Role,
    /// Unix time at which the key was added.
    pub at_ms: u64,
    /// The actor that added the key.
    pub actor: String,
    /// Expiry in cluster time, if the key belongs to an OIDC session.
    pub until_ms: Option<u64>,
}

/// Binds an OIDC identity to an operator role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OidcBinding {
    pub name: String,
    pub role: Role,
    /// The issuer and required claims.
    pub oidc_config: String,
    /// Hash of the secret that the operator also needs to register a session key.
    pub secret_hash: InvitationId,
    /// Revision at which the binding was set.
    pub since: Revision,
    /// Unix time at which the binding was set.
    pub at_ms: u64,
    /// The actor that set the binding.
    pub actor: String,
}

/// The action that a token authorizes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenPurpose {
    /// Joins a node to this region, or to any region if `None`.
    Join(Option<RegionName>),
    /// Joins `uses` more nodes to this region, and replaces none. Requires format level 14.
    JoinMany { region: RegionName, uses: u32 },
    /// Enrolls an operator.
    Enroll { name: String, role: Role },
}

/// A token for nodes to join, or for an operator to enroll.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdmissionToken {
    /// Hash of the token's secret.
    pub id: InvitationId,
    pub purpose: TokenPurpose,
    /// Expiry in cluster time.
    pub expires_ms: u64,
    /// The actor that created the token.
    pub actor: String,
}
