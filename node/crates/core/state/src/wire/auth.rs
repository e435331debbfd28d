//! Converts authentication, authorization and certificate commands to and from protobuf.

use domain::{InvitationId, KeyId, NodeId, Revision, Role};
use proto::log::{self, trust::Kind};

use super::Error;
use super::fields::{array, id, read_region_name, required};
use super::identity::{identity_change, read_identity_change};
use crate::command::{AuthChange, LoginFailures, SetPrincipal};
use crate::rows::{Actions, AuditRetention, Certificate, Grant, TokenPurpose};

pub(super) fn auth_change(value: &AuthChange) -> log::Trust {
    let kind = match value {
        AuthChange::SetCa { certificate, sealed_key, node, key } => Kind::SetAuthority(log::SetAuthority {
            certificate: certificate.clone(),
            sealed_key: sealed_key.clone(),
            node: node.0,
            key: id(key.as_bytes()),
        }),
        AuthChange::Identity(change) => Kind::Identity(identity_change(change)),
        AuthChange::RotateSecrets => Kind::RenewSecrets(true),
        AuthChange::RehashPassword { name, before, after } => rehash(name, before, after),
        AuthChange::AuditOnly { action, target } => {
            Kind::Note(log::Note { action: action.clone(), target: target.clone() })
        }
        AuthChange::RotateCa { certificate, sealed_key, exposed_since } => {
            Kind::ReplaceAuthority(log::ReplaceAuthority {
                certificate: certificate.clone(),
                sealed_key: sealed_key.clone(),
                known_since: exposed_since.0,
            })
        }
        AuthChange::CreateToken { token, purpose, ttl_ms } => Kind::Invite(invite(token, purpose, *ttl_ms)),
        AuthChange::RevokeToken { token } => Kind::Uninvite(id(token.as_bytes())),
        AuthChange::AddOperator { key, name, role } => Kind::AddOperator(log::AddOperator {
            key: id(key.as_bytes()),
            name: name.clone(),
            role: wire_role(*role).into(),
        }),
        AuthChange::Enroll { token, key } => {
            Kind::Enrol(log::Enrol { invitation: id(token.as_bytes()), key: id(key.as_bytes()) })
        }
        AuthChange::BindOidc { name, role, oidc_config: credential, secret_hash } => Kind::Appoint(log::Appoint {
            name: name.clone(),
            role: wire_role(*role).into(),
            kept: credential.clone(),
            pass: id(secret_hash.as_bytes()),
        }),
        AuthChange::LogIn { name, binding_revision, key, ttl_ms } => Kind::LogIn(log::LogIn {
            name: name.clone(),
            appointed: binding_revision.0,
            key: id(key.as_bytes()),
            ttl_ms: *ttl_ms,
        }),
        AuthChange::RemoveOperator { name } => Kind::RemoveOperator(name.clone()),
        AuthChange::RequireLogin(required) => Kind::RequireLogin(*required),
        AuthChange::SetSigningKey(sealed) => Kind::SetSigning(sealed.clone()),
        AuthChange::SetPrincipal(SetPrincipal { name, credential, groups, ttl_ms, overlap_ms }) => {
            Kind::SetPrincipal(log::SetPrincipal {
                name: name.clone(),
                kept: credential.clone(),
                groups: groups.as_ref().map(|groups| log::Names { names: groups.iter().cloned().collect() }),
                ttl_ms: *ttl_ms,
                overlap_ms: *overlap_ms,
            })
        }
        AuthChange::RemovePrincipal { name } => Kind::RemovePrincipal(name.clone()),
        AuthChange::Grant { prefix, grantee, grant } => set_grant(prefix, grantee, grant.clone().unwrap_or_default()),
        AuthChange::SetAuditRetention(AuditRetention { records, age_ms }) => {
            Kind::KeepAudit(log::KeepAudit { records: *records, age_ms: *age_ms })
        }
        AuthChange::FailedLogins(failures) => Kind::FailedLogins(failed_logins(failures)),
    };
    log::Trust { kind: Some(kind) }
}

fn set_grant(prefix: &str, grantee: &str, grant: Grant) -> Kind {
    let Grant { actions: Actions { pull, push, delete, admin, scan, bypass, report }, tags } = grant;
    let (prefix, grantee) = (prefix.into(), grantee.into());
    Kind::Grant(log::SetGrant { prefix, grantee, pull, push, delete, tags, admin, scan, bypass, report })
}

fn rehash(name: &str, before: &str, after: &str) -> Kind {
    Kind::RehashPassword(log::RehashPassword { name: name.into(), before: before.into(), after: after.into() })
}

fn failed_logins(failures: &[LoginFailures]) -> log::FailedLogins {
    let convert = |LoginFailures { name, address, count }: &LoginFailures| log::LoginFailures {
        name: name.clone(),
        address: address.clone(),
        count: *count,
    };
    log::FailedLogins { accounts: failures.iter().map(convert).collect() }
}

fn invite(token: &InvitationId, purpose: &TokenPurpose, ttl_ms: u64) -> log::Invite {
    let (role, name, uses) = match purpose {
        TokenPurpose::Join(region) => (None, region.as_ref().map(ToString::to_string).unwrap_or_default(), None),
        TokenPurpose::JoinMany { region, uses } => (None, region.to_string(), Some(*uses)),
        TokenPurpose::Enroll { name, role } => (Some(wire_role(*role).into()), name.clone(), None),
    };
    log::Invite { invitation: id(token.as_bytes()), ttl_ms, role, name, uses }
}

fn read_invite(message: log::Invite) -> Result<AuthChange, Error> {
    let log::Invite { invitation: token, ttl_ms, role, name, uses } = message;
    let purpose = match (role, uses) {
        (Some(role), _) => TokenPurpose::Enroll { name, role: read_role(role)? },
        (None, Some(uses)) => TokenPurpose::JoinMany { region: read_region_name(&name)?, uses },
        (None, None) if name.is_empty() => TokenPurpose::Join(None),
        (None, None) => TokenPurpose::Join(Some(read_region_name(&name)?)),
    };
    Ok(AuthChange::CreateToken { token: InvitationId(array(&token, "invitation")?), purpose, ttl_ms })
}

pub(super) fn read_auth_change(log::Trust { kind }: log::Trust) -> Result<AuthChange, Error> {
    // Protobuf skips unknown fields, so a variant from a newer release decodes as `None`.
    Ok(match kind.ok_or(Error::NewerRelease)? {
        Kind::SetAuthority(log::SetAuthority { certificate, sealed_key, node, key }) => {
            AuthChange::SetCa { certificate, sealed_key, node: NodeId(node), key: KeyId(array(&key, "key")?) }
        }
        Kind::Invite(message) => read_invite(message)?,
        Kind::Uninvite(token) => AuthChange::RevokeToken { token: InvitationId(array(&token, "invitation")?) },
        Kind::AddOperator(log::AddOperator { key, name, role }) => {
            AuthChange::AddOperator { key: KeyId(array(&key, "key")?), name, role: read_role(role)? }
        }
        Kind::Enrol(log::Enrol { invitation: token, key }) => {
            AuthChange::Enroll { token: InvitationId(array(&token, "invitation")?), key: KeyId(array(&key, "key")?) }
        }
        Kind::Appoint(log::Appoint { name, role, kept, pass }) => AuthChange::BindOidc {
            name,
            role: read_role(role)?,
            oidc_config: kept,
            secret_hash: InvitationId(array(&pass, "pass")?),
        },
        Kind::LogIn(log::LogIn { name, appointed, key, ttl_ms }) => {
            AuthChange::LogIn { name, binding_revision: Revision(appointed), key: KeyId(array(&key, "key")?), ttl_ms }
        }
        Kind::RemoveOperator(name) => AuthChange::RemoveOperator { name },
        Kind::SetSigning(sealed) => AuthChange::SetSigningKey(sealed),
        Kind::RequireLogin(required) => AuthChange::RequireLogin(required),
        Kind::SetPrincipal(log::SetPrincipal { name, kept: credential, groups, ttl_ms, overlap_ms }) => {
            let groups = groups.map(|log::Names { names }| names.into_iter().collect());
            AuthChange::SetPrincipal(SetPrincipal { name, credential, groups, ttl_ms, overlap_ms })
        }
        Kind::RemovePrincipal(name) => AuthChange::RemovePrincipal { name },
        Kind::Grant(log::SetGrant { prefix, grantee, pull, push, delete, tags, admin, scan, bypass, report }) => {
            let grant = Grant { actions: Actions { pull, push, delete, admin, scan, bypass, report }, tags };
            AuthChange::Grant { prefix, grantee, grant: Some(grant).filter(|grant| !grant.actions.is_empty()) }
        }
        Kind::Identity(change) => AuthChange::Identity(read_identity_change(change)?),
        Kind::RenewSecrets(_) => AuthChange::RotateSecrets,
        Kind::RehashPassword(log::RehashPassword { name, before, after }) => {
            AuthChange::RehashPassword { name, before, after }
        }
        Kind::Note(log::Note { action, target }) => AuthChange::AuditOnly { action, target },
        Kind::ReplaceAuthority(log::ReplaceAuthority { certificate, sealed_key, known_since: exposed_since }) => {
            AuthChange::RotateCa { certificate, sealed_key, exposed_since: Revision(exposed_since) }
        }
        Kind::KeepAudit(log::KeepAudit { records, age_ms }) => {
            AuthChange::SetAuditRetention(AuditRetention { records, age_ms })
        }
        Kind::FailedLogins(log::FailedLogins { accounts }) => {
            let convert = |log::LoginFailures { name, address, count }| LoginFailures { name, address, count };
            AuthChange::FailedLogins(accounts.into_iter().map(convert).collect())
        }
    })
}

pub(super) fn read_token(raw: Option<bytes::Bytes>) -> Result<Option<InvitationId>, Error> {
    raw.map(|raw| array(&raw, "invitation").map(InvitationId)).transpose()
}

fn wire_role(role: Role) -> log::Role {
    match role {
        Role::View => log::Role::View,
        Role::Operate => log::Role::Operate,
        Role::Own => log::Role::Own,
    }
}

fn read_role(value: i32) -> Result<Role, Error> {
    match log::Role::try_from(value) {
        Ok(log::Role::View) => Ok(Role::View),
        Ok(log::Role::Operate) => Ok(Role::Operate),
        Ok(log::Role::Own) => Ok(Role::Own),
        Ok(log::Role::Unspecified) | Err(_) => required(None, "role"),
    }
}

pub(super) fn certificate(row: &Certificate) -> log::SetCertificate {
    let Certificate { changed, chain, sealed, directory, is_due, failures, failure } = row.clone();
    log::SetCertificate { changed: changed.0, chain, sealed: sealed.into(), directory, is_due, failures, failure }
}

pub(super) fn read_certificate(message: log::SetCertificate) -> Certificate {
    let log::SetCertificate { changed, chain, sealed, directory, is_due, failures, failure } = message;
    Certificate { changed: Revision(changed), chain, sealed: sealed.into(), directory, is_due, failures, failure }
}
