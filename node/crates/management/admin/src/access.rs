//! Admin operations for registry users, robots and their permissions.

mod groups;
pub mod issuers;
mod warnings;

use boxed::boxed;
use consensus::Origin;
use credentials::{Federation, StoredCredential};
use domain::role::{RESERVED_NAMES, USER_NAME_RULE, is_operator_name, is_user_name, is_user_robot_name};
use domain::text::shell_word;
use domain::token::{OIDC_PREFIX, ROBOT_HASH_PREFIX};
use state::access::{
    ALL_CLIENTS, AccessControl, GROUP_PREFIX, Inactivity, NETWORK_PREFIX, allows_anonymous_writes, client_name, covers,
};
use state::command::{AuthChange, NO_EXPIRY, SetPrincipal};
use state::outcome::{InvalidCommand, Refusal};
use state::rows::{Actions, Grant, Principal, TagFilter};
use state::{
    AUDIT_LEVEL, Condition, IDENTITY_LEVEL, MANAGEMENT_LEVEL, REMOTE_LEVEL, Resource, SAFETY_LEVEL, TEAMS_LEVEL,
};

pub use self::groups::set_group;
pub use self::warnings::{grant_warnings, last_admin_warnings};
use crate::error::{Error, ErrorKind, VERSION_HINT};
use crate::parse::parse_repository;
use crate::phase::Services;
use crate::types::{
    Actions as ApiActions, Grant as ApiGrant, Principal as ApiPrincipal, RemovePrincipalRequest,
    RemovePrincipalResponse, RequireLoginRequest, RequireLoginResponse, SetGrantRequest, SetGrantResponse,
    SetPrincipalRequest, SetPrincipalResponse, ShowAccessRequest, ShowAccessResponse,
};

/// Turns authentication for the registry on or off.
#[boxed]
pub async fn require_login(
    services: &Services,
    origin: Origin,
    request: RequireLoginRequest,
) -> Result<RequireLoginResponse, Error> {
    let RequireLoginRequest { required } = request;
    if required && services.metadata.keys().is_none() {
        let message = "this cluster does not use mTLS, so anyone who can reach a node could bypass the login";
        return Err(Error::precondition(message, "create a cluster without peer.insecure"));
    }
    let before = services.metadata.access()?;
    let mut warnings = Vec::new();
    if before.is_login_required && !required {
        warnings.push(warnings::exposure_warning(&services.metadata, before, "", ALL_CLIENTS).await?);
    }
    let revision = services.change_auth(origin, AuthChange::RequireLogin(required)).await?;
    let access = services.metadata.access()?;
    let (principals, grants) = (access.principals().len() as u64, access.grants().len() as u64);
    Ok(RequireLoginResponse { revision, principals, grants, warnings })
}

/// Rejects a feature that nodes running an older release would misinterpret.
fn require_format_level(services: &Services, needed: u32) -> Result<(), Error> {
    let active = services.metadata.format_level();
    if active >= needed { Ok(()) } else { Err(Refusal::LevelNotActive { needed, active }.into()) }
}

#[boxed]
pub async fn set_principal(
    services: &Services,
    mut origin: Origin,
    request: SetPrincipalRequest,
) -> Result<SetPrincipalResponse, Error> {
    let SetPrincipalRequest { name, is_new, kept: credential, groups, ttl_ms } = request;
    let credential = (!credential.is_empty()).then_some(credential);
    if credential.as_ref().is_some_and(|credential| !StoredCredential(credential).is_valid()) {
        let message =
            "invalid credential: expected an argon2id hash, a robot secret, or an https:// OIDC issuer with claims";
        return Err(Error::invalid(message, VERSION_HINT));
    }
    if credential.as_ref().is_some_and(|credential| credential.starts_with(OIDC_PREFIX)) {
        require_format_level(services, AUDIT_LEVEL)?;
    }
    let has_password = credential.as_ref().is_some_and(|credential| StoredCredential(credential).is_slow_to_verify());
    if has_password && !is_operator_name(&name) {
        if !is_user_name(&name) {
            return Err(Error::invalid("invalid name for a user", &format!("use {USER_NAME_RULE}")));
        }
        require_format_level(services, SAFETY_LEVEL)?;
    } else if is_user_robot_name(&name) {
        require_format_level(services, IDENTITY_LEVEL)?;
        if credential.as_ref().is_some_and(|credential| !credential.starts_with(ROBOT_HASH_PREFIX)) {
            let hint = "`cluster-cli robot create`, without --issuer";
            return Err(Error::invalid("a user's robot can only authenticate with a secret", hint));
        }
    }
    let access = services.metadata.access()?;
    let is_team_robot = !has_password && access.namespace_of(&name).is_some();
    if is_team_robot {
        require_format_level(services, TEAMS_LEVEL)?;
    }
    match (is_new, access.account(&name).is_some()) {
        (true, true) => {
            let hint = "to change it: `cluster-cli user passwd`, `cluster-cli user groups`, `cluster-cli robot renew`";
            return Err(Error::precondition(format!("`{name}` already exists"), hint));
        }
        (false, false) => return Err(Refusal::Invalid(InvalidCommand::UnknownPrincipal).into()),
        _ => {}
    }
    check_identity(&access, &name, credential.as_deref(), is_new)?;
    if ttl_ms == Some(NO_EXPIRY) {
        require_format_level(services, MANAGEMENT_LEVEL)?;
    }
    if is_new && services.metadata.format_level() >= MANAGEMENT_LEVEL {
        // Another region may create the same name at the same time.
        origin.condition.get_or_insert(Condition { resource: Resource::Principal(name.clone()), version: None });
    }
    // A team robot is in no group of the operators, so an empty list changes nothing.
    let groups = groups.filter(|groups| !is_team_robot || !groups.names.is_empty());
    let groups = groups.map(|groups| groups.names.into_iter().collect());
    let change = AuthChange::SetPrincipal(SetPrincipal { name, credential, groups, ttl_ms });
    let revision = services.change_auth(origin, change).await?;
    Ok(SetPrincipalResponse { revision, service: services.registry.service() })
}

/// Refuses a name that could pass for the cluster itself, and a secret that would turn a user into a robot or the
/// reverse.
fn check_identity(access: &AccessControl, name: &str, credential: Option<&str>, is_new: bool) -> Result<(), Error> {
    let Some(is_user) = credential.map(|credential| StoredCredential(credential).is_slow_to_verify()) else {
        return Ok(());
    };
    if is_new && RESERVED_NAMES.contains(&name) {
        return Err(Error::invalid(format!("`{name}` is reserved for the cluster itself"), "choose another name"));
    }
    let before = access.account(name);
    if before.is_some_and(|principal| principal.sso.is_some()) {
        let hint = format!("to use a password instead, first run `cluster-cli sso unlink {}`", shell_word(name));
        return Err(Error::precondition(format!("`{name}` logs in through single sign-on"), &hint));
    }
    let (kind, command) = match before.map(Principal::is_user) {
        Some(true) if !is_user => ("a user, not a robot", "user passwd"),
        Some(false) if is_user => ("a robot, not a user", "robot renew"),
        _ => return Ok(()),
    };
    Err(Error::precondition(format!("`{name}` is {kind}"), &format!("cluster-cli {command} {}", shell_word(name))))
}

#[boxed]
pub async fn remove_principal(
    services: &Services,
    origin: Origin,
    request: RemovePrincipalRequest,
) -> Result<RemovePrincipalResponse, Error> {
    let RemovePrincipalRequest { name } = request;
    Ok(RemovePrincipalResponse { revision: services.change_auth(origin, AuthChange::RemovePrincipal { name }).await? })
}

#[boxed]
pub async fn set_grant(
    services: &Services,
    origin: Origin,
    is_owner: bool,
    request: SetGrantRequest,
) -> Result<SetGrantResponse, Error> {
    let SetGrantRequest { prefix, grantee, actions, tags } = request;
    let ApiActions { pull, push, delete, admin, scan, bypass } = actions.unwrap_or_default();
    let access = services.metadata.access()?;
    if access.namespace_of(&grantee).is_some() {
        require_format_level(services, TEAMS_LEVEL)?;
    } else if is_user_robot_name(&grantee) {
        require_format_level(services, IDENTITY_LEVEL)?;
    } else if is_user_name(&grantee) && !is_operator_name(&grantee) {
        require_format_level(services, SAFETY_LEVEL)?;
    }
    if let Some(text) = grantee.strip_prefix(NETWORK_PREFIX) {
        require_format_level(services, REMOTE_LEVEL)?;
        let hint = "use a grantee such as net:10.0.0.0/8";
        let network = text.parse::<domain::Network>().map_err(|error| Error::invalid(error.to_string(), hint))?;
        if network.to_string() != text {
            return Err(Error::invalid(format!("this network must be written as {network}"), hint));
        }
        if push || delete || admin || scan || bypass || !tags.is_empty() {
            let message = "a network can only be granted pull, for all tags";
            return Err(Error::invalid(message, "grant other permissions to a user, robot or group"));
        }
    }
    let grant = Grant { actions: Actions { pull, push, delete, admin, scan, bypass }, tags };
    if admin && !grant.tags.is_empty() {
        let message = "--tags cannot limit `admin`, because an admin can grant any tag";
        return Err(Error::invalid(message, "grant push or delete with --tags, or admin without it"));
    }
    if !is_owner && allows_anonymous_writes(&grantee, grant.actions) {
        let message = "letting clients write without a login needs the role `own`";
        let hint = "ask an owner of the cluster, or grant to a user, robot or group";
        return Err(Error::new(ErrorKind::PermissionDenied, message, hint));
    }
    let mut warnings = warnings::effect_warnings(&services.metadata, &prefix, &grantee, &grant).await?;
    if may_look_up(&access, &origin, &grantee) {
        warnings.extend(warnings::grantee_warning(&access, &prefix, &grantee, &grant));
    }
    let revision = services.change_auth(origin, AuthChange::Grant { prefix, grantee, grant: Some(grant) }).await?;
    Ok(SetGrantResponse { revision, warnings })
}

/// True if the response may tell whether the grantee exists. A dry run is neither audited nor rate limited, so it tells
/// a user without a role only about their own robots and those of their namespaces.
fn may_look_up(access: &AccessControl, origin: &Origin, grantee: &str) -> bool {
    let Some(caller) = client_name(&origin.actor).filter(|_| origin.is_dry_run) else { return true };
    let is_administered =
        |namespace: &str| access.administered_prefixes(caller).iter().any(|prefix| covers(prefix, namespace));
    access.role(caller).is_some()
        || access.owner_of(grantee) == Some(caller)
        || access.namespace_of(grantee).is_some_and(is_administered)
}

/// Approximate size limit of a page of principals and grants.
const PAGE_BYTES: usize = 1024 * 1024;
/// Maximum number of tag globs listed for one client.
const GLOBS_SHOWN_MAX: usize = 1_000;

/// Lists the alternative globs that a tag must match, truncated if there are too many. `a&b` means that both must
/// match.
fn list_tag_globs(tags: TagFilter) -> Vec<String> {
    let count = tags.0.iter().map(Vec::len).fold(1, usize::saturating_mul);
    if count <= GLOBS_SHOWN_MAX {
        return tags.into_patterns();
    }
    let mut listed =
        TagFilter(tags.0.iter().map(|globs| globs.iter().take(GLOBS_SHOWN_MAX.isqrt()).cloned().collect()).collect())
            .into_patterns();
    listed.push(format!("({} more)", count.saturating_sub(listed.len())));
    listed
}

pub fn actions_to_api(Actions { pull, push, delete, admin, scan, bypass }: Actions) -> ApiActions {
    ApiActions { pull, push, delete, admin, scan, bypass }
}

fn grant_to_api(prefix: &str, grantee: &str, actions: Actions, tags: Vec<String>) -> ApiGrant {
    let actions = Some(actions_to_api(actions));
    ApiGrant { prefix: prefix.to_owned(), grantee: grantee.to_owned(), actions, tags, ..ApiGrant::default() }
}

fn principal_to_api(access: &AccessControl, principal: &Principal) -> ApiPrincipal {
    let inactive = match access.inactivity(&principal.name) {
        None => "",
        Some(Inactivity::Expired) => "expired",
        Some(Inactivity::Disabled) => "disabled",
        Some(Inactivity::OwnerInactive) => "owner_inactive",
        Some(Inactivity::IssuerNotApproved) => "issuer_not_approved",
    };
    let login = Federation::decode(&principal.credential);
    let (issuer, audience, claims) =
        login.map(|login| (login.issuer, login.audience, login.claims)).unwrap_or_default();
    ApiPrincipal {
        name: principal.name.clone(),
        is_robot: !principal.is_user(),
        role: access.role(&principal.name).map(|role| role.to_string()).unwrap_or_default(),
        sso_issuer: principal.sso.as_ref().map(|user| user.issuer.clone()).unwrap_or_default(),
        sso_groups: principal.sso.as_ref().map(|user| user.groups.clone()).unwrap_or_default(),
        groups: principal.groups.iter().cloned().collect(),
        left_ms: access.remaining_ms(principal),
        by: principal.actor.clone(),
        issuer,
        audience,
        claims,
        is_disabled: principal.is_disabled,
        namespace: principal.namespace().unwrap_or_default().to_owned(),
        team_groups: principal.team_groups.clone(),
        inactive: inactive.to_owned(),
    }
}

/// The operators' groups, those from single sign-on, and the team groups.
pub fn groups_of(account: &Principal) -> impl Iterator<Item = &str> {
    account.all_groups().chain(account.team_groups.iter().map(String::as_str))
}

/// Lists principals and grants and, if requested, one client's effective permissions in a repository.
pub fn show(services: &Services, request: ShowAccessRequest) -> Result<ShowAccessResponse, Error> {
    let ShowAccessRequest { repository, name, after, only } = request;
    let access = services.metadata.access()?;
    let allowed = if repository.is_empty() {
        None
    } else {
        let parsed = parse_repository(&repository)?;
        let allowed = access.permissions(Some(name.as_str()).filter(|name| !name.is_empty()), &parsed);
        Some(grant_to_api(&repository, &name, allowed.actions, list_tag_globs(allowed.push_tags)))
    };
    let mut principals = access.principals();
    principals.retain(|principal| only.as_ref().is_none_or(|only| principal.name == *only));
    let in_group = |grantee: &str| {
        grantee
            .strip_prefix(GROUP_PREFIX)
            .is_some_and(|group| principals.iter().any(|member| groups_of(member).any(|name| name == group)))
    };
    let applies =
        |grantee: &str| only.as_ref().is_none_or(|only| grantee == only || grantee == ALL_CLIENTS || in_group(grantee));
    let mut page =
        ShowAccessResponse { login_required: access.is_login_required, allowed, ..ShowAccessResponse::default() };
    let (mut bytes, mut last) = (0, String::new());
    // Cursors sort in the order of the listing: principals first, then grants by prefix and grantee.
    let mut admit = |cursor: String, size: usize, page: &mut ShowAccessResponse| {
        let Some(after) = &after else { return true };
        if cursor <= *after || !page.next.is_empty() {
            return false;
        }
        if bytes >= PAGE_BYTES {
            page.next = std::mem::take(&mut last);
            return false;
        }
        (bytes, last) = (bytes + size + cursor.len(), cursor);
        true
    };
    for entry in &principals {
        let size = entry.credential.len() + entry.actor.len() + groups_of(entry).map(str::len).sum::<usize>();
        if admit(format!("1 {}", entry.name), size, &mut page) {
            page.principals.push(principal_to_api(&access, entry));
        }
    }
    for (prefix, grantee, grant) in access.grants().into_iter().filter(|(_, grantee, _)| applies(grantee)) {
        if admit(format!("2 {prefix} {grantee}"), grant.tags.iter().map(String::len).sum(), &mut page) {
            page.grants.push(ApiGrant {
                unclaimed: access.is_unclaimed(grantee),
                limited_by_owner: access.is_limited_by_owner(prefix, grantee, grant.actions),
                ..grant_to_api(prefix, grantee, grant.actions, grant.tags.clone())
            });
        }
    }
    Ok(page)
}
