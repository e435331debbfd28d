//! Admin operations for join tokens, operator enrollment and OIDC role bindings.

use std::time::Duration;

use boxed::boxed;
use bytes::Bytes;
use consensus::{Origin, ReadConsistency};
use credentials::Federation;
use domain::{InvitationId, KeyId, RegionName, Role};
use state::command::AuthChange;
use state::outcome::InvalidCommand;
use state::rows::{self, AdmissionToken, OidcBinding, Operator, TokenPurpose};
use state::view::{Error as StateError, View};
use tls::{Caller, verify_token_proof};

use crate::error::VERSION_HINT;
use crate::types::{
    BindOidcRequest, BindOidcResponse, CreateTokenRequest, CreateTokenResponse, EnrolRequest, EnrolResponse,
    OidcBinding as ApiOidcBinding, Operator as ApiOperator, PendingToken as ApiPendingToken, RemoveOperatorRequest,
    RemoveOperatorResponse, RevokeTokenRequest, RevokeTokenResponse, RotateSecretsResponse, ShowTrustResponse,
    TrustAnchors,
};
use crate::{Error, ErrorKind, Services, revocation};

/// Lifetime of an operator's OIDC login, in cluster time. Covers a working day.
const SESSION_MS: u64 = 12 * 3_600_000;
/// Longer than an election with the `wan` profile and the rotation after it.
const ROTATION_WAIT_MAX: Duration = Duration::from_secs(10);

/// Verifies the ID tokens with which operators log in.
#[boxed]
pub trait IdTokenVerifier: Sync {
    /// Counts a login attempt. Returns `false` if `name` has made too many.
    fn admit_login(&self, name: &str) -> bool;
    /// Whether `token` satisfies `login`. Fails if the issuer's keys are unavailable.
    async fn verify_token(&self, name: &str, login: &Federation, audience: &str, token: &str) -> Result<bool, String>;
}

fn mtls_required() -> Error {
    let hint = "certificates, tokens and operators require a cluster created without peer.insecure";
    Error::precondition("this cluster does not use mTLS: anyone who can reach a node has full access", hint)
}

/// Refuses required claims with which any customer of a public identity provider could log in.
pub(crate) fn check_claims<'a>(issuer: &str, required: impl IntoIterator<Item = &'a String>) -> Result<(), Error> {
    let Some(missing) = credentials::missing_customer_claims(issuer, required) else { return Ok(()) };
    let message = format!("anyone with an account at {issuer} can get a token with these claims");
    Err(Error::invalid(message, format!("also require one of these claims: {}", missing.join(", "))))
}

fn parse_role(text: &str) -> Result<Role, Error> {
    Role::parse(text).ok_or_else(|| Error::invalid(format!("unknown role `{text}`"), "use view, operate or own"))
}

/// Registers a join or enrollment token by its id. Only the caller knows the secret.
#[boxed]
pub async fn create_token(
    services: &Services,
    origin: Origin,
    request: CreateTokenRequest,
) -> Result<CreateTokenResponse, Error> {
    let CreateTokenRequest { invitation: token_id, ttl_ms, role, name, uses } = request;
    let keys = services.metadata.keys().ok_or_else(mtls_required)?;
    let malformed = || Error::invalid("the token id must be 32 bytes long", VERSION_HINT);
    let token_id = InvitationId::from_slice(&token_id).ok_or_else(malformed)?;
    let purpose = parse_purpose(&role, name, uses)?;
    wait_for_ca_rotation(services).await;
    let revision = services.change_auth(origin, AuthChange::CreateToken { token: token_id, purpose, ttl_ms }).await?;
    let local_node = services.metadata.local_view().and_then(|view| view.node(services.metadata.identity().node));
    let peer_address = local_node?.map(|row| row.peer_address).unwrap_or_default();
    let authority = keys.anchor().key_id().as_bytes().to_vec().into();
    Ok(CreateTokenResponse { revision, authority, peer_address, uses })
}

/// `name` is the operator's if there is a role, and otherwise the region's. `apply` checks the limit on `uses`.
fn parse_purpose(role: &str, name: String, uses: u32) -> Result<TokenPurpose, Error> {
    if uses > 0 && (name.is_empty() || !role.is_empty()) {
        let hint = "run `cluster-cli token create --join --region REGION --uses N`";
        return Err(Error::invalid("only a join token for one region can have a number of uses", hint));
    }
    if !role.is_empty() {
        return Ok(TokenPurpose::Enroll { name, role: parse_role(role)? });
    }
    if name.is_empty() {
        return Ok(TokenPurpose::Join(None));
    }
    let region = RegionName::parse(&name).map_err(|error| Error::invalid(error, "use a region name such as tokyo"))?;
    Ok(if uses == 0 { TokenPurpose::Join(Some(region)) } else { TokenPurpose::JoinMany { region, uses } })
}

/// Waits briefly for the key rotation that follows a recovery or a removal, because it would invalidate a new token.
async fn wait_for_ca_rotation(services: &Services) {
    let waiting = async {
        while services.metadata.is_ca_rotation_pending().unwrap_or(false) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(ROTATION_WAIT_MAX, waiting).await.ok();
}

/// Revokes the token identified by a unique id prefix.
#[boxed]
pub async fn revoke_token(
    services: &Services,
    origin: Origin,
    request: RevokeTokenRequest,
) -> Result<RevokeTokenResponse, Error> {
    let RevokeTokenRequest { id } = request;
    let all = services.metadata.local_view()?.tokens()?;
    let mut matching = all.iter().filter(|token| !id.is_empty() && token.id.to_string().starts_with(&id));
    let hint = "run `cluster-cli token list` to list the tokens";
    let token_id = match (matching.next(), matching.next()) {
        (Some(one), None) => one.id,
        (None, _) => return Err(Error::invalid(format!("there is no token `{id}`"), hint)),
        (Some(_), Some(_)) => return Err(Error::invalid(format!("several token ids start with `{id}`"), hint)),
    };
    let change = AuthChange::RevokeToken { token: token_id };
    let (revision, unapplied) = revocation::change_auth(services, origin, change).await?;
    Ok(RevokeTokenResponse { revision, unapplied })
}

/// Registers the caller's key as an operator, using an enrollment token or an OIDC login.
#[boxed]
pub async fn enrol(
    services: &Services,
    oidc: &dyn IdTokenVerifier,
    caller: Option<Caller>,
    request: EnrolRequest,
) -> Result<EnrolResponse, Error> {
    let EnrolRequest { invitation: proof, name, id_token } = request;
    services.metadata.keys().ok_or_else(mtls_required)?;
    let holder = caller.and_then(|caller| caller.public_key);
    let holder = holder.ok_or_else(|| {
        Error::new(ErrorKind::Unauthenticated, "no client key was presented", "use `cluster-cli login`")
    })?;
    let key = holder.id();
    if id_token.is_empty() {
        enrol_with_token(services, &proof, key).await?;
    } else {
        enrol_with_oidc(services, oidc, name, &proof, &id_token, key).await?;
    }
    let view = services.metadata.local_view()?;
    let (now_ms, operator) = (view.cluster_time_ms()?, view.operator(key)?);
    let left_ms = operator.as_ref().and_then(|operator| operator.until_ms).map(|until| until.saturating_sub(now_ms));
    let (name, role) = operator.map(|operator| (operator.name, operator.role.to_string())).unwrap_or_default();
    let anchors = trust_anchors(services, &view)?;
    let cluster = services.metadata.identity().cluster.to_string();
    Ok(EnrolResponse { name, role, authority: anchors.authority.clone(), believed: Some(anchors), cluster, left_ms })
}

async fn enrol_with_token(services: &Services, proof: &[u8], key: KeyId) -> Result<u64, Error> {
    let hint = "get a new token with `cluster-cli operator invite NAME`";
    let invalid_token = || Error::precondition(InvalidCommand::UnknownToken.to_string(), hint);
    let token_id = verify_token_proof(proof, key).ok_or_else(invalid_token)?;
    // Check the token before proposing, so that unauthenticated callers cannot write to the Raft log.
    let view = services.metadata.view(ReadConsistency::Linearizable, None).await;
    let view = view.map_err(|error| Error::unavailable(error, "retry"))?;
    view.token_purpose(token_id)?.ok_or_else(invalid_token)?;
    drop(view);
    let origin = Origin::new(format!("key {}", &key.to_string()[..12]));
    services.change_auth(origin, AuthChange::Enroll { token: token_id, key }).await
}

/// Logs in an operator who has an OIDC role binding. The ID token must match the binding, and `proof` must tie `key` to
/// the binding's secret. A stolen ID token therefore cannot register another key.
async fn enrol_with_oidc(
    services: &Services,
    oidc: &dyn IdTokenVerifier,
    name: String,
    proof: &[u8],
    token: &str,
    key: KeyId,
) -> Result<u64, Error> {
    let binding = services.metadata.local_view()?.oidc_binding(&name)?;
    let hint = "create a role binding with `cluster-cli operator bind`; if it was just created, retry";
    let unknown =
        || Error::new(ErrorKind::PermissionDenied, "the token does not match an OIDC role binding for that name", hint);
    let binding = binding.filter(|row| verify_token_proof(proof, key) == Some(row.secret_hash)).ok_or_else(unknown)?;
    if !oidc.admit_login(&name) {
        return Err(Error::new(ErrorKind::ResourceExhausted, "too many login attempts", "retry in a minute"));
    }
    let federation = Federation::decode(&binding.oidc_config).ok_or_else(unknown)?;
    let checked = oidc.verify_token(&name, &federation, &services.registry.service(), token).await;
    if !checked.map_err(|issuer_error| Error::unavailable(issuer_error, "retry"))? {
        return Err(unknown());
    }
    let (origin, ttl_ms) = (Origin::new(&name), SESSION_MS);
    services.change_auth(origin, AuthChange::LogIn { name, binding_revision: binding.since, key, ttl_ms }).await
}

/// Binds an OIDC identity to an operator name and role.
#[boxed]
pub async fn bind_oidc(
    services: &Services,
    origin: Origin,
    request: BindOidcRequest,
) -> Result<BindOidcResponse, Error> {
    let BindOidcRequest { name, role, kept: credential, pass: secret_hash } = request;
    let keys = services.metadata.keys().ok_or_else(mtls_required)?;
    let Some(login) = Federation::decode(&credential).filter(|login| !login.audience.is_empty()) else {
        let hint = "pass --issuer https://…, --client-id, and --claim values that uniquely identify the operator";
        return Err(Error::invalid("issuer URL, client id and claims are required", hint));
    };
    check_claims(&login.issuer, login.claims.keys())?;
    let malformed = || Error::invalid("the login token id must be 32 bytes long", VERSION_HINT);
    let secret_hash = InvitationId::from_slice(&secret_hash).ok_or_else(malformed)?;
    let change = AuthChange::BindOidc { name, role: parse_role(&role)?, oidc_config: credential, secret_hash };
    let (revision, unapplied) = revocation::change_auth(services, origin, change).await?;
    Ok(BindOidcResponse { revision, unapplied, authority: keys.anchor().key_id().as_bytes().to_vec().into() })
}

/// The CA certificate and node keys with which clients verify this cluster, and the peer addresses.
pub(crate) fn trust_anchors(services: &Services, view: &View) -> Result<TrustAnchors, StateError> {
    let Some(keys) = services.metadata.keys() else { return Ok(TrustAnchors::default()) };
    let nodes: Vec<rows::Node> = view.nodes()?.into_iter().filter(|node| !node.removed).collect();
    // The CLI ignores a report without nodes. It would otherwise trust a drill in place of the real cluster.
    let nodes = if tls::drill::is_active() { Vec::new() } else { nodes };
    let node_keys = nodes.iter().flat_map(|node| KeyId::decode_list(&node.certificate));
    Ok(TrustAnchors {
        authority: keys.anchor().der().to_vec().into(),
        keys: node_keys.map(|key| Bytes::copy_from_slice(key.as_bytes())).collect(),
        peers: nodes.into_iter().map(|node| node.peer_address).collect(),
    })
}

/// Makes the caller of `init` the owner of the new cluster.
#[boxed]
pub async fn add_first_operator(services: &Services, name: &str, key: &[u8]) -> Result<TrustAnchors, Error> {
    if services.metadata.keys().is_none() {
        return Ok(TrustAnchors::default());
    }
    if let Some(key) = KeyId::from_slice(key) {
        let origin = Origin::new(name);
        services.change_auth(origin, AuthChange::AddOperator { key, name: name.to_owned(), role: Role::Own }).await?;
    }
    let view = services.metadata.local_view()?;
    trust_anchors(services, &view).map_err(Error::from)
}

#[boxed]
pub async fn remove_operator(
    services: &Services,
    origin: Origin,
    request: RemoveOperatorRequest,
) -> Result<RemoveOperatorResponse, Error> {
    let RemoveOperatorRequest { name } = request;
    let (revision, unapplied) = revocation::change_auth(services, origin, AuthChange::RemoveOperator { name }).await?;
    Ok(RemoveOperatorResponse { revision, unapplied })
}

/// Lists operators, OIDC role bindings and unexpired tokens.
pub fn show(services: &Services) -> Result<ShowTrustResponse, Error> {
    let view = services.metadata.local_view()?;
    let (now_ms, operators) = (view.cluster_time_ms()?, view.operators()?);
    let (tokens, bindings, anchors) = (view.tokens()?, view.oidc_bindings()?, trust_anchors(services, &view)?);
    let operator = |Operator { key, name, role, at_ms, actor, until_ms }: Operator| ApiOperator {
        name,
        role: role.to_string(),
        key: key.to_string(),
        at_ms,
        by: actor,
        left_ms: until_ms.map(|until| until.saturating_sub(now_ms)),
    };
    let binding = |OidcBinding { name, role, oidc_config: credential, at_ms, actor, .. }: OidcBinding| ApiOidcBinding {
        name,
        role: role.to_string(),
        issuer: Federation::decode(&credential).map(|login| login.issuer).unwrap_or_default(),
        at_ms,
        by: actor,
    };
    let token = |AdmissionToken { id, purpose, expires_ms, actor }: AdmissionToken| {
        let uses_left = if let TokenPurpose::JoinMany { uses, .. } = purpose { uses } else { 0 };
        let (role, name) = match purpose {
            TokenPurpose::Join(region) => (String::new(), region.map(|region| region.to_string()).unwrap_or_default()),
            TokenPurpose::JoinMany { region, .. } => (String::new(), region.to_string()),
            TokenPurpose::Enroll { name, role } => (role.to_string(), name),
        };
        let left_ms = expires_ms.saturating_sub(now_ms);
        ApiPendingToken { id: id.to_string(), role, name, left_ms, by: actor, uses_left }
    };
    let is_active = |row: &Operator| row.until_ms.is_none_or(|until| until > now_ms);
    Ok(ShowTrustResponse {
        has_certificates: services.metadata.keys().is_some(),
        believed: Some(anchors),
        operators: operators.into_iter().filter(is_active).map(operator).collect(),
        appointments: bindings.into_iter().map(binding).collect(),
        invitations: tokens.into_iter().filter(|row| row.expires_ms > now_ms).map(token).collect(),
    })
}

/// Rotates the CA, the cluster key and the token signing secret.
#[boxed]
pub async fn rotate_secrets(services: &Services, origin: Origin) -> Result<RotateSecretsResponse, Error> {
    let (revision, unapplied) = revocation::change_auth(services, origin, AuthChange::RotateSecrets).await?;
    Ok(RotateSecretsResponse { revision, unapplied })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_with_uses_is_bound_to_a_region() {
        let purpose = |role: &str, name: &str, uses| parse_purpose(role, name.to_owned(), uses);
        assert!(matches!(purpose("", "paris", 1), Ok(TokenPurpose::JoinMany { uses: 1, .. })));
        assert!(matches!(purpose("", "paris", 0), Ok(TokenPurpose::Join(Some(_)))));
        assert!(purpose("", "", 2).is_err());
        assert!(purpose("own", "alice", 2).is_err());
    }
}
