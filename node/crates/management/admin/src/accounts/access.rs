//! Requires a login, and lists registry accounts and their permissions.

pub mod grants;
pub(crate) mod groups;
pub mod issuers;
pub(crate) mod principals;
mod warnings;

use std::collections::BTreeSet;

use boxed::boxed;
use credentials::Federation;
use state::access::{ALL_CLIENTS, AccessControl, GROUP_PREFIX, Inactivity};
use state::command::{AuthChange, Command};
use state::rows::{Actions, Grant, Principal, TagFilter};
use state::view::View;

use crate::parse::parse_repository;
use crate::runner::RiskKind;
use crate::types::{
    Actions as ApiActions, Grant as ApiGrant, PreviousSecret, Principal as ApiPrincipal, RequireLoginRequest,
    RequireLoginResponse, ShowAccessRequest, ShowAccessResponse,
};
use crate::{Action, CliCommand, Context, Error, Mutation, Operation, Plan, Services};

#[boxed]
impl Mutation<RequireLoginResponse> for RequireLoginRequest {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        caller.authorize(Operation::RequireLogin)
    }

    async fn plan(&self, context: &Context) -> Result<Plan<RequireLoginResponse>, Error> {
        if self.required && context.services().metadata.keys().is_none() {
            let message = "this cluster does not use mTLS, so anyone who can reach a node could bypass the login";
            return Err(Error::precondition(message, "create a cluster without peer.insecure"));
        }
        let access = context.access();
        let (action, command) =
            if self.required { (Action::Enable, "access require-login") } else { (Action::Disable, "access open") };
        let mut plan = Plan::new(action, "the login", CliCommand::new(command))
            .unchanged_if(access.is_login_required == self.required, "the login");
        if access.is_login_required && !self.required {
            let warning = warnings::exposure(&context.services().metadata, "", ALL_CLIENTS).await?;
            plan = plan.risk(RiskKind::OpensAccess, [warning]);
        }
        let counts = RequireLoginResponse {
            principals: access.account_count() as u64,
            grants: access.grant_count() as u64,
            ..Default::default()
        };
        Ok(plan.proposing(Command::Auth(AuthChange::RequireLogin(self.required))).returning(counts))
    }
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

pub fn actions_to_api(Actions { pull, push, delete, admin, scan, bypass, report }: Actions) -> ApiActions {
    ApiActions { pull, push, delete, admin, scan, bypass, report }
}

fn grant_to_api(prefix: &str, grantee: &str, actions: Actions, tags: Vec<String>) -> ApiGrant {
    let actions = Some(actions_to_api(actions));
    ApiGrant { prefix: prefix.to_owned(), grantee: grantee.to_owned(), actions, tags, ..ApiGrant::default() }
}

/// A disabled robot keeps its lifetime, which a renewal and a settings file compare with the new one.
fn left_ms(access: &AccessControl, account: &Principal) -> Option<u64> {
    if account.is_disabled && !account.is_user() {
        return account.expires_ms.map(|end| end.saturating_sub(access.now_ms()));
    }
    access.remaining_ms(account)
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
        left_ms: left_ms(access, principal),
        by: principal.actor.clone(),
        issuer,
        audience,
        claims,
        is_disabled: principal.is_disabled,
        namespace: principal.namespace().unwrap_or_default().to_owned(),
        team_groups: principal.team_groups.clone(),
        inactive: inactive.to_owned(),
        ..ApiPrincipal::default()
    }
}

/// When a robot last logged in, and its previous secret if that still works.
pub(crate) fn robot_use(
    services: &Services,
    view: &View,
    access: &AccessControl,
    name: &str,
) -> Result<(Option<u64>, Option<PreviousSecret>), Error> {
    let mut uses = view.robot_uses(name)?;
    services.registry.add_robot_logins(name, &mut uses);
    let previous = access.previous_secret(name).map(|secret| PreviousSecret {
        expires_in_ms: secret.until_ms.saturating_sub(access.now_ms()),
        last_used_ms: uses.last_ms_of(secret),
    });
    Ok((uses.last_ms(), previous))
}

fn add_robot_use(services: &Services, access: &AccessControl, accounts: &mut [ApiPrincipal]) -> Result<(), Error> {
    let view = services.metadata.local_view()?;
    for robot in accounts.iter_mut().filter(|account| account.is_robot) {
        (robot.last_used_ms, robot.previous_secret) = robot_use(services, &view, access, &robot.name)?;
        robot.lifetime_ms = view.robot_lifetime_ms(&robot.name)?;
        // The CLI of 853f3a62 refuses an overlap without this.
        robot.supports_overlap = true;
    }
    Ok(())
}

/// The operators' groups, those from single sign-on, and the team groups.
pub fn groups_of(account: &Principal) -> impl Iterator<Item = &str> {
    account.all_groups().chain(account.team_groups.iter().map(String::as_str))
}

type Principals<'a> = Box<dyn Iterator<Item = &'a Principal> + 'a>;
type Grants<'a> = Box<dyn Iterator<Item = (&'a str, &'a str, &'a Grant)> + 'a>;

/// The sorted principals and grants from about the cursor `after` on. With `only`, that account and the grants that
/// apply to it.
fn select<'a>(access: &'a AccessControl, only: Option<&str>, after: &str) -> (Principals<'a>, Grants<'a>) {
    let Some(only) = only else {
        let principals: Principals<'a> = match after.strip_prefix("2 ") {
            Some(_) => Box::new(std::iter::empty()),
            None => Box::new(access.principals_from(after.strip_prefix("1 ").unwrap_or_default())),
        };
        let (prefix, grantee) = after.strip_prefix("2 ").and_then(|grant| grant.split_once(' ')).unwrap_or_default();
        return (principals, Box::new(access.grants_from(prefix, grantee)));
    };
    let account = access.account(only);
    let groups = account.into_iter().flat_map(groups_of).map(|group| format!("{GROUP_PREFIX}{group}"));
    let mut grants = Vec::new();
    for grantee in BTreeSet::from_iter(groups.chain([only.to_owned(), ALL_CLIENTS.to_owned()])) {
        // This borrows the grantee's name from `access`.
        grants.extend(access.grants_of(&grantee).filter_map(|(prefix, _)| access.grants_from(prefix, &grantee).next()));
    }
    grants.sort_by_key(|(prefix, grantee, _)| (*prefix, *grantee));
    (Box::new(account.into_iter()), Box::new(grants.into_iter()))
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
    let (principals, grants) = select(&access, only.as_deref(), after.as_deref().unwrap_or_default());
    let mut page =
        ShowAccessResponse { login_required: access.is_login_required, allowed, ..ShowAccessResponse::default() };
    let (mut bytes, mut last) = (0, String::new());
    // Cursors sort in the order of the listing: principals first, then grants by prefix and grantee.
    let mut admit = |cursor: String, size: usize, page: &mut ShowAccessResponse| {
        let Some(after) = &after else { return true };
        if cursor <= *after {
            return false;
        }
        if bytes >= PAGE_BYTES {
            page.next = std::mem::take(&mut last);
            return false;
        }
        (bytes, last) = (bytes + size + cursor.len(), cursor);
        true
    };
    for entry in principals {
        if !page.next.is_empty() {
            break;
        }
        let size = entry.credential.len() + entry.actor.len() + groups_of(entry).map(str::len).sum::<usize>();
        if admit(format!("1 {}", entry.name), size, &mut page) {
            page.principals.push(principal_to_api(&access, entry));
        }
    }
    for (prefix, grantee, grant) in grants {
        if !page.next.is_empty() {
            break;
        }
        if admit(format!("2 {prefix} {grantee}"), grant.tags.iter().map(String::len).sum(), &mut page) {
            page.grants.push(ApiGrant {
                unclaimed: access.is_unclaimed(grantee),
                limited_by_owner: access.is_limited_by_owner(prefix, grantee, grant.actions),
                ..grant_to_api(prefix, grantee, grant.actions, grant.tags.clone())
            });
        }
    }
    add_robot_use(services, &access, &mut page.principals)?;
    Ok(page)
}

#[cfg(test)]
mod tests {
    use kv::database::Database;
    use state::command::SetPrincipal;

    use super::*;
    use crate::policies::policy::tests::new_cluster;

    #[test]
    fn selection_starts_at_its_cursor_or_has_only_what_applies_to_one_account() {
        let mut changes = Vec::new();
        for name in ["ci", "deploy"] {
            let groups = Some([format!("{name}s")].into());
            let credential = Some("sha256:00".to_owned() + name);
            let robot = SetPrincipal { name: name.to_owned(), credential, groups, ..SetPrincipal::default() };
            changes.push(AuthChange::SetPrincipal(robot));
        }
        for (prefix, grantee) in [("b", "*"), ("a", "deploy"), ("a", "ci"), ("", "@cis"), ("a/b", "@deploys")] {
            let grant = Some(Grant { actions: Actions::PULL, tags: Vec::new() });
            changes.push(AuthChange::Grant { prefix: prefix.to_owned(), grantee: grantee.to_owned(), grant });
        }
        let database = Database::in_memory(&[state::TABLE]).unwrap();
        let commands = Vec::from_iter(changes.into_iter().map(Command::Auth));
        let access = new_cluster(&database).after(&commands).unwrap().unwrap().access().unwrap();
        let selected = |only: Option<&str>, after: &str| {
            let (principals, grants) = select(&access, only, after);
            let grants = grants.map(|(prefix, grantee, _)| format!("{prefix}={grantee}"));
            Vec::from_iter(principals.map(|account| account.name.clone()).chain(grants)).join(" ")
        };
        assert_eq!(selected(None, "1 d"), "deploy =@cis a=ci a=deploy a/b=@deploys b=*");
        assert_eq!(selected(None, "2 a d"), "a=deploy a/b=@deploys b=*");
        assert_eq!(selected(Some("ci"), ""), "ci =@cis a=ci b=*");
        assert_eq!(selected(Some("@deploys"), ""), "a/b=@deploys b=*");
        assert_eq!(Vec::from_iter(access.groups_from("cis")), ["cis", "deploys"]);
    }
}
