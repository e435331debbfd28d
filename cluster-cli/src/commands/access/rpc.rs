//! Admin API calls for users, robots and grants.

use std::ops::Not;

use domain::RepositoryName;
use proto::admin::{Grant, PreviousSecret, Principal, SetPrincipalRequest, SetPrincipalResponse, ShowAccessRequest};
use serde::Serialize;

use super::permissions::permission_names;
use crate::{Client, Endpoints, Failure, READ, WRITE};

/// A user or a robot.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct AccountInfo {
    pub(crate) name: String,
    pub(crate) is_robot: bool,
    /// The OIDC issuer, if the account authenticates with OIDC tokens.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) issuer: Option<String>,
    pub(crate) groups: Vec<String>,
    /// Time until the account expires. `None` if it never expires.
    pub(crate) left_ms: Option<u64>,
    pub(crate) by: String,
    /// The highest role of the account and its groups.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) role: String,
    /// The name of the issuer, if the user logs in through single sign-on.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) sso_issuer: String,
    /// The groups that the issuer gave at the last login.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) sso_groups: Vec<String>,
    /// The groups that teams have assigned, as `NAMESPACE/NAME`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) team_groups: Vec<String>,
    /// The namespace of a team robot.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) namespace: String,
    #[serde(skip_serializing_if = "Not::not")]
    pub(crate) is_disabled: bool,
    /// Why the account cannot log in: `expired`, `disabled`, `owner_inactive` or `issuer_not_approved`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) inactive: String,
    /// When a robot last logged in, as Unix time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) last_used_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) previous_secret: Option<PreviousSecret>,
}

impl AccountInfo {
    pub(crate) fn all_groups(&self) -> impl Iterator<Item = &str> {
        let mapped = self.sso_groups.iter().filter(|group| !self.groups.contains(group));
        self.groups.iter().chain(mapped).chain(&self.team_groups).map(String::as_str)
    }

    /// Why the account cannot log in, in words.
    pub(crate) fn inactivity(&self) -> Option<String> {
        match self.inactive.as_str() {
            "" => None,
            "owner_inactive" => Some("its user is inactive".to_owned()),
            "issuer_not_approved" => Some("identity provider not approved".to_owned()),
            other => Some(other.replace('_', " ")),
        }
    }
}

/// A grantee's permissions on a prefix or a repository.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct GrantInfo {
    pub(crate) who: String,
    pub(crate) prefix: String,
    /// Any of `pull`, `push`, `delete`, `admin`, `report`, `scan` and `bypass`.
    pub(crate) rights: Vec<&'static str>,
    /// Tag globs that restrict the grant. Empty means all tags.
    pub(crate) tags: Vec<String>,
    /// No account or group has the grantee's name.
    #[serde(skip_serializing_if = "Not::not")]
    pub(crate) unclaimed: bool,
    /// The grantee is a user's robot, and the user lacks some of the permissions.
    #[serde(skip_serializing_if = "Not::not")]
    pub(crate) limited_by_owner: bool,
}

/// The registry's accounts and grants.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct AccessOverview {
    /// If false, all clients have full access.
    pub(crate) login_required: bool,
    pub(crate) principals: Vec<AccountInfo>,
    pub(crate) grants: Vec<GrantInfo>,
    /// Effective permissions on the repository in the request, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) allowed: Option<GrantInfo>,
}

fn grant_from_wire(grant: Grant) -> GrantInfo {
    let Grant { prefix, grantee, actions, tags, unclaimed, limited_by_owner } = grant;
    let permissions = permission_names(actions.unwrap_or_default());
    GrantInfo { who: grantee, prefix, rights: permissions, tags, unclaimed, limited_by_owner }
}

fn account_from_wire(account: Principal) -> AccountInfo {
    AccountInfo {
        name: account.name,
        is_robot: account.is_robot,
        issuer: Some(account.issuer).filter(|issuer| !issuer.is_empty()),
        groups: account.groups,
        left_ms: account.left_ms,
        by: account.by,
        role: account.role,
        sso_issuer: account.sso_issuer,
        sso_groups: account.sso_groups,
        team_groups: account.team_groups,
        namespace: account.namespace,
        is_disabled: account.is_disabled,
        inactive: account.inactive,
        last_used_ms: account.last_used_ms,
        previous_secret: account.previous_secret,
    }
}

/// Creates or updates a user or robot. `kept` is the credential in its stored form, never the plaintext secret.
pub(crate) async fn set_principal(
    endpoints: &Endpoints,
    request: &SetPrincipalRequest,
) -> Result<SetPrincipalResponse, Failure> {
    endpoints.call(WRITE, request, Client::set_principal).await
}

/// Returns a user or robot as the node describes it.
pub(crate) async fn find_account(endpoints: &Endpoints, name: &str) -> Result<Option<Principal>, Failure> {
    let request = ShowAccessRequest { only: Some(name.to_owned()), after: Some(String::new()), ..Default::default() };
    // The account is on the first page, before its grants.
    let page = endpoints.call(READ, &request, Client::show_access).await?;
    Ok(page.principals.into_iter().find(|account| account.name == name))
}

/// Returns one user, robot or grantee, and the grants that apply to it.
pub(crate) async fn access_for(endpoints: &Endpoints, name: &str) -> Result<AccessOverview, Failure> {
    read_access(endpoints, ShowAccessRequest { only: Some(name.to_owned()), ..ShowAccessRequest::default() }).await
}

/// Returns all accounts and grants. With `filter`, returns one account and its effective permissions on a
/// repository.
pub(crate) async fn fetch_access(
    endpoints: &Endpoints,
    filter: Option<(&str, &RepositoryName)>,
) -> Result<AccessOverview, Failure> {
    let (name, repository) = filter.map_or(("", String::new()), |(name, repository)| (name, repository.to_string()));
    let only = filter.map(|_| name.to_owned());
    read_access(endpoints, ShowAccessRequest { repository, name: name.to_owned(), after: None, only }).await
}

/// Fetches and merges all pages.
async fn read_access(endpoints: &Endpoints, request: ShowAccessRequest) -> Result<AccessOverview, Failure> {
    let fetch_page = async |after: String| {
        let request = ShowAccessRequest { after: Some(after.clone()), ..request.clone() };
        endpoints.call(READ, &request, Client::show_access).await
    };
    let mut merged = fetch_page(String::new()).await?;
    while !merged.next.is_empty() {
        let next_page = fetch_page(std::mem::take(&mut merged.next)).await?;
        merged.principals.extend(next_page.principals);
        merged.grants.extend(next_page.grants);
        merged.next = next_page.next;
    }
    Ok(AccessOverview {
        login_required: merged.login_required,
        principals: merged.principals.into_iter().map(account_from_wire).collect(),
        grants: merged.grants.into_iter().map(grant_from_wire).collect(),
        allowed: merged.allowed.map(grant_from_wire),
    })
}
