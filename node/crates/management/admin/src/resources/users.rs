//! Users: people who log in with a password or through single sign-on.

pub use crate::accounts::passwords::ChangePassword;
use boxed::boxed;
use credentials::{PASSWORD_BYTES_MAX, PASSWORD_CHARACTERS_MIN, check_password};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::Resource;
use state::rows::Principal;

use crate::accounts::passwords::hash_if_changed;
use crate::runner::{Mutation as _, Precondition};
use crate::syntax::{NAME, USER};
use crate::types::{Groups, RemovePrincipalRequest, SetPrincipalRequest, SetUserDisabledRequest};
use crate::{Change, Context, Error, ErrorKind, Listing, Operation, Page};

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct User {
    pub name: String,
    /// The groups that operators have assigned.
    pub groups: Vec<String>,
    /// `view` or `operate`, held directly or through a group.
    pub role: Option<String>,
    /// The identity provider through which the user logs in.
    pub sso_issuer: Option<String>,
    /// The groups that the identity provider gave the user at their last login.
    pub sso_groups: Vec<String>,
    /// A disabled user and their robots cannot log in. Their grants and groups stay.
    pub disabled: bool,
    pub changed_by: String,
    pub etag: Option<String>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct UserName {
    #[schemars(pattern(USER.pattern))]
    pub user: String,
}

#[derive(Clone, Default, Deserialize, JsonSchema)]
pub struct PutUser {
    #[schemars(pattern(USER.pattern))]
    pub user: String,
    /// Required for a new user. A different password ends the user's sessions. Absent keeps the current one.
    #[schemars(length(min = PASSWORD_CHARACTERS_MIN, max = PASSWORD_BYTES_MAX), pattern(r"^[^\x00]*$"))]
    pub password: Option<String>,
    /// All groups of the user. Absent keeps the current ones.
    #[schemars(length(max = 64), inner(pattern(NAME.pattern)))]
    pub groups: Option<Vec<String>>,
    /// True ends all access of the user and their robots at once. Absent keeps the current value.
    pub disabled: Option<bool>,
}

fn describe(context: &Context, user: &Principal) -> Result<User, Error> {
    Ok(User {
        name: user.name.clone(),
        groups: user.groups.iter().cloned().collect(),
        role: context.access().role(&user.name).map(|role| role.to_string()),
        sso_issuer: user.sso.as_ref().map(|sso| sso.issuer.clone()),
        sso_groups: user.sso.iter().flat_map(|sso| sso.groups.iter().cloned()).collect(),
        disabled: user.is_disabled,
        changed_by: user.actor.clone(),
        etag: context.etag(&Resource::Principal(user.name.clone()))?,
    })
}

fn find<'a>(context: &'a Context, name: &str) -> Result<&'a Principal, Error> {
    let user = context.access().account(name).filter(|account| account.is_user());
    user.ok_or_else(|| Error::not_found(format!("there is no user `{name}`"), "list the users to check the name"))
}

#[boxed]
pub async fn list(context: &Context, input: Listing) -> Result<Page<User>, Error> {
    context.authorize(Operation::ShowAccess)?;
    let scan = move |context: &Context| {
        let users = context.viewer().access().principals_from(input.start()).filter(|account| account.is_user());
        input.page(users, |user| user.name.clone()).try_map(|user| describe(context, user))
    };
    context.blocking(scan).await
}

/// Without a role, users see only themselves.
#[boxed]
pub async fn get(context: &Context, UserName { user }: UserName) -> Result<User, Error> {
    if context.require_account()? != user {
        context.authorize(Operation::ShowAccess)?;
    }
    describe(context, find(context, &user)?)
}

#[boxed]
pub async fn put(context: &Context, PutUser { user, password, groups, disabled }: PutUser) -> Result<Change, Error> {
    context.authorize(Operation::SetPrincipal)?;
    USER.check(&user)?;
    groups.iter().flatten().try_for_each(|name| NAME.check(name))?;
    let mut request =
        SetPrincipalRequest { name: user.clone(), groups: groups.map(|names| Groups { names }), ..Default::default() };
    let mut write = context.begin(&request).await?;
    let before = write.access().account(&user).cloned();
    if before.as_ref().is_some_and(|account| !account.is_user()) {
        return Err(Error::precondition(format!("`{user}` is a robot, not a user"), "choose another name"));
    }
    let disabled = disabled.filter(|wanted| *wanted != before.as_ref().is_some_and(|user| user.is_disabled));
    request.is_new = before.is_none();
    if let Some(password) = password {
        request.kept = hash_if_changed(before, password).await?.unwrap_or_default();
    } else if request.is_new {
        return Err(Error::precondition(format!("there is no user `{user}` yet"), "set a password to create one"));
    }
    let stored = write.run(&request).await?.map(drop);
    let Some(is_disabled) = disabled else { return Ok(stored) };
    let request = SetUserDisabledRequest { name: user, is_disabled, is_robot: false };
    let disabled = match stored.changed {
        false => write.run(&request).await?,
        // The user does not exist, so `apply` would refuse.
        true if stored.dry_run && stored.created => request.plan(&write).await?.change,
        true => context.clone().with_precondition(Precondition::default()).run(&request).await?,
    };
    Ok(stored.then(disabled))
}

/// Ends all sessions and tokens of the caller. Their robots keep working.
#[boxed]
pub async fn change_password(context: &Context, input: ChangePassword) -> Result<Change, Error> {
    check_password(&input.new_password)?;
    match context.run(&input).await {
        // The login of this very request may have replaced an imported hash in the background.
        Err(error) if error.kind == ErrorKind::Aborted => context.run(&input).await,
        result => result,
    }
}

#[boxed]
pub async fn delete(context: &Context, UserName { user }: UserName) -> Result<Change, Error> {
    context.authorize(Operation::RemovePrincipal)?;
    USER.check(&user)?;
    let request = RemovePrincipalRequest { name: user };
    let mut write = context.begin(&request).await?;
    find(&write, &request.name)?;
    write.run(&request).await
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum AccountKind {
    PasswordUser,
    SsoUser,

    Robot,
}

/// `None` if the account does not exist. Without a role, callers learn this only about themselves.
pub fn kind_of(context: &Context, name: &str) -> Option<AccountKind> {
    let is_visible = context.may(Operation::ShowAccess) || context.viewer().name() == Some(name);
    Some(match context.access().account(name).filter(|_| is_visible)? {
        account if crate::accounts::passwords::has_password(account) => AccountKind::PasswordUser,
        account if account.sso.is_some() => AccountKind::SsoUser,
        _ => AccountKind::Robot,
    })
}
