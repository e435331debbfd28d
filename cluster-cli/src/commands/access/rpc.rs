//! Admin API calls for users, robots and grants.

use domain::RepositoryName;
use proto::admin::{
    Grant, Principal, SetPrincipalRequest, SetPrincipalResponse, ShowAccessRequest, ShowAccessResponse,
};

use super::permissions::permission_names;
use crate::output::Json;
use crate::{Client, Endpoints, Failure, READ, WRITE};

pub(crate) fn all_groups(account: &Principal) -> impl Iterator<Item = &str> {
    let mapped = account.sso_groups.iter().filter(|group| !account.groups.contains(group));
    account.groups.iter().chain(mapped).chain(&account.team_groups).map(String::as_str)
}

/// Why the account cannot log in, in words.
pub(crate) fn inactivity(account: &Principal) -> Option<String> {
    match account.inactive.as_str() {
        "" => None,
        "owner_inactive" => Some("its user is inactive".to_owned()),
        "issuer_not_approved" => Some("identity provider not approved".to_owned()),
        other => Some(other.replace('_', " ")),
    }
}

pub(crate) fn rights(grant: &Grant) -> Vec<&'static str> {
    permission_names(grant.actions.unwrap_or_default())
}

pub(crate) fn account_json(account: &Principal) -> Json {
    Json::of(account)
        .omit(&["audience", "claims", "supports_overlap"])
        .omit_if_default(&["issuer", "role", "sso_issuer", "sso_groups", "team_groups", "namespace"])
        .omit_if_default(&["is_disabled", "inactive"])
        .omit_if_null(&["last_used_ms", "previous_secret"])
}

pub(crate) fn grant_json(grant: &Grant) -> Json {
    Json::default()
        .with("who", &grant.grantee)
        .flatten(grant)
        .with("rights", rights(grant))
        .omit(&["grantee", "actions"])
        .omit_if_default(&["unclaimed", "limited_by_owner"])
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
pub(crate) async fn access_for(endpoints: &Endpoints, name: &str) -> Result<ShowAccessResponse, Failure> {
    read_access(endpoints, ShowAccessRequest { only: Some(name.to_owned()), ..ShowAccessRequest::default() }).await
}

/// Returns all accounts and grants. With `filter`, returns one account and its effective permissions on a
/// repository.
pub(crate) async fn fetch_access(
    endpoints: &Endpoints,
    filter: Option<(&str, &RepositoryName)>,
) -> Result<ShowAccessResponse, Failure> {
    let (name, repository) = filter.map_or(("", String::new()), |(name, repository)| (name, repository.to_string()));
    let only = filter.map(|_| name.to_owned());
    read_access(endpoints, ShowAccessRequest { repository, name: name.to_owned(), after: None, only }).await
}

/// Fetches and merges all pages.
async fn read_access(endpoints: &Endpoints, request: ShowAccessRequest) -> Result<ShowAccessResponse, Failure> {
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
    Ok(merged)
}
