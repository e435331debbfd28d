//! Authentication, authorization and audit commands (format level 4 and later).

use std::collections::BTreeSet;

use bytes::Bytes;
use domain::{InvitationId, KeyId, NodeId, Revision, Role};

use super::identity::IdentityChange;
use crate::rows::{AuditRetention, Grant, TokenPurpose};

/// A change to credentials, permissions or the audit log. Never contains a plaintext secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthChange {
    /// Installs a new CA for node certificates and stops trusting earlier ones. Proposed by the only node of a new or
    /// restored cluster.
    SetCa {
        /// The CA certificate in DER format.
        certificate: Bytes,
        /// The CA's private key, sealed with the cluster key.
        sealed_key: Bytes,
        /// The proposing node.
        node: NodeId,
        /// The proposing node's key.
        key: KeyId,
    },
    /// Rotates the CA after its key was exposed, for example to a removed node. Requires format level 5.
    ///
    /// Nodes keep their identities, which depend on their own keys. Outstanding tokens are revoked, because they pin
    /// the old CA.
    RotateCa {
        /// The CA certificate in DER format.
        certificate: Bytes,
        /// The CA's private key, sealed with the cluster key.
        sealed_key: Bytes,
        /// Revision of the exposure that this rotation addresses. A node that was removed later may know the new
        /// secrets too.
        exposed_since: Revision,
    },
    /// Marks the cluster's secrets as exposed, so that the leader rotates them as it does after a node removal.
    /// Requires format level 5.
    RotateSecrets,
    /// Creates a token for nodes to join, or for an operator to enroll.
    CreateToken {
        /// Hash of the token's secret.
        token: InvitationId,
        purpose: TokenPurpose,
        /// Lifetime in cluster time.
        ttl_ms: u64,
    },
    /// Revokes an unused token.
    RevokeToken { token: InvitationId },
    /// Registers an operator key.
    AddOperator {
        key: KeyId,
        /// An operator may have several keys.
        name: String,
        role: Role,
    },
    /// Registers an operator key by redeeming an enrollment token.
    Enroll { token: InvitationId, key: KeyId },
    /// Binds an OIDC identity to an operator role, and ends the operator's existing sessions. Requires format level 6.
    BindOidc {
        name: String,
        role: Role,
        /// The issuer and required claims. Opaque to `apply`.
        oidc_config: String,
        /// Hash of a secret that is required at login, so that a stolen OIDC token is not enough to register a key.
        secret_hash: InvitationId,
    },
    /// Starts a session for an operator who has authenticated through OIDC. Requires format level 6.
    LogIn {
        name: String,
        /// Revision of the binding that the login was verified against.
        binding_revision: Revision,
        key: KeyId,
        /// Session lifetime in cluster time.
        ttl_ms: u64,
    },
    /// Revokes all of an operator's keys, sessions and tokens, and the OIDC binding.
    RemoveOperator { name: String },
    /// Turns access control for registry clients on or off. When it is off, every client has all permissions.
    RequireLogin(bool),
    /// Sets the key that signs client tokens, sealed with the cluster key. Removing a node deletes this key, because
    /// that node knows it.
    SetSigningKey(Bytes),
    /// Creates or updates a user or robot.
    SetPrincipal(SetPrincipal),
    /// Replaces a bcrypt hash with a stronger hash of the same password, if it still equals `before`. Sessions and
    /// tokens stay valid. Requires format level 13.
    RehashPassword { name: String, before: String, after: String },
    /// Deletes a user or robot with its grants and its rate limit.
    RemovePrincipal { name: String },
    /// Sets a grantee's permissions under a prefix.
    Grant {
        /// Complete path components, or `""` for all repositories.
        prefix: String,
        /// A principal name, `@group`, or `*` for all clients.
        grantee: String,
        /// `None` revokes the grant.
        grant: Option<Grant>,
    },
    /// Changes roles, groups, sessions, single sign-on or rate limits. Requires format level 11.
    Identity(IdentityChange),
    /// Sets the audit log's retention. Values below the format level's minimum are raised to it.
    SetAuditRetention(AuditRetention),
    /// Audits a node's failed logins. The format level limits the number of accounts, so the proposer aggregates the
    /// rest.
    FailedLogins(Vec<LoginFailures>),
    /// Audits an action that changes no other row. Strings are truncated to the format level's limit.
    AuditOnly {
        /// Such as `metadata.backup`.
        action: String,
        target: String,
    },
}

/// Counts the failed logins of one account.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoginFailures {
    /// Empty for an unknown account, because users sometimes type their password as the name.
    pub name: String,
    /// The client's address.
    pub address: String,
    pub count: u64,
}

/// Creates or updates a user or robot. `None` leaves a field unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SetPrincipal {
    pub name: String,
    /// The password or secret hash, or the OIDC settings. Required for a new principal.
    pub credential: Option<String>,
    pub groups: Option<BTreeSet<String>>,
    /// Time from now until the principal expires, in cluster time.
    pub ttl_ms: Option<u64>,
    /// How long a robot's secret still works after `credential` replaces it. Requires format level 16, unless 0.
    pub overlap_ms: u64,
}
