//! Users: people who log in with a password or through single sign-on.

use std::net::Ipv4Addr;
use std::sync::LazyLock;

use admin::error::ErrorKind;
use admin::operation::Operation;
use admin::types::SetUserDisabledRequest;
use auth::rate_limit::RateLimiter;
use boxed::boxed;
use credentials::{StoredCredential, hash_password};
use domain::fair_share;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::Resource;
use state::outcome::Refusal;
use state::rows::Principal;
use tokio::sync::Semaphore;

use super::accounts;
use crate::change::{Change, Write};
use crate::cli_command::CliCommand;
use crate::context::Context;
use crate::error::{Code, Error};
use crate::paging::{Listing, Page};
use crate::route::{Access, Route};
use crate::settings::Settings;
use crate::syntax::{NAME, USER};

const PASSWORD_CHARACTERS_MIN: usize = 8;
const PASSWORD_CHARACTERS_MAX: usize = 256;
/// Per user and minute. Further passwords count as changed, so that dry runs cannot be used to guess the current one.
const MISMATCHES_MAX: u32 = 10;

static MISMATCHES: LazyLock<RateLimiter> = LazyLock::new(|| RateLimiter::new(MISMATCHES_MAX));
/// Each hash takes 19 MiB.
static HASH_PERMITS: Semaphore = Semaphore::const_new(2);

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/users", "listUsers", "List users", list).needs(Operation::ShowAccess),
        Route::get("/users/{user}", "getUser", "Show a user", get).needs(Access::Account),
        Route::put("/users/{user}", "putUser", "Create or update a user", put).needs(Operation::SetPrincipal),
        Route::delete("/users/{user}", "deleteUser", "Delete a user with their robots and grants", delete)
            .needs(Operation::RemovePrincipal),
        Route::post("/whoami/password", "changePassword", "Change the caller's password", change_password)
            .needs(Access::Account),
    ]
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct User {
    pub name: String,
    /// The groups that operators have assigned.
    pub groups: Vec<String>,
    /// `view` or `operate`, held directly or through a group.
    pub role: Option<String>,
    /// The single sign-on issuer through which the user logs in.
    pub sso_issuer: Option<String>,
    /// The groups that the issuer gave the user at their last login.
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
    #[schemars(length(min = PASSWORD_CHARACTERS_MIN, max = PASSWORD_CHARACTERS_MAX))]
    pub password: Option<String>,
    /// All groups of the user. Absent keeps the current ones.
    #[schemars(length(max = 64), inner(pattern(NAME.pattern)))]
    pub groups: Option<Vec<String>>,
    /// True ends all access of the user and their robots at once. Absent keeps the current value.
    pub disabled: Option<bool>,
}

#[derive(Clone, Deserialize, JsonSchema)]
pub struct ChangePassword {
    #[schemars(length(max = 1024))]
    pub current_password: String,
    #[schemars(length(min = PASSWORD_CHARACTERS_MIN, max = PASSWORD_CHARACTERS_MAX))]
    pub new_password: String,
}

fn describe(context: &Context, user: &Principal) -> Result<User, Error> {
    Ok(User {
        name: user.name.clone(),
        groups: user.groups.iter().cloned().collect(),
        role: accounts::role(context, &user.name),
        sso_issuer: user.sso.as_ref().map(|sso| sso.issuer.clone()),
        sso_groups: user.sso.iter().flat_map(|sso| sso.groups.iter().cloned()).collect(),
        disabled: user.is_disabled,
        changed_by: user.actor.clone(),
        etag: context.etag(&Resource::Principal(user.name.clone()))?,
    })
}

fn find<'a>(context: &'a Context, name: &str) -> Result<&'a Principal, Error> {
    let user = accounts::find(context, name).filter(|account| account.is_user());
    user.ok_or_else(|| Error::not_found(format!("there is no user `{name}`"), "list the users to check the name"))
}

#[boxed]
pub async fn list(context: &Context, input: Listing) -> Result<Page<User>, Error> {
    context.authorize(Operation::ShowAccess)?;
    let scan = move |context: &Context| {
        let users = context.viewer().access().principals().into_iter().filter(|account| account.is_user());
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
    let write = context.begin(Some(Resource::Principal(user.clone()))).await?;
    let before = accounts::find(&write, &user);
    if before.is_some_and(|account| !account.is_user()) {
        return Err(Error::conflict(format!("`{user}` is a robot, not a user"), "choose another name"));
    }
    let Some(is_disabled) = disabled.filter(|wanted| *wanted != before.is_some_and(|user| user.is_disabled)) else {
        return store(&write, user, password, groups).await;
    };
    let active = write.services().metadata.format_level();
    if active < state::TEAMS_LEVEL {
        return Err(write.refused(Refusal::LevelNotActive { needed: state::TEAMS_LEVEL, active }.into()));
    }
    let stored = store(&write, user.clone(), password, groups).await?;
    set_disabled(&write, &user, is_disabled, stored).await
}

/// Adds its step to `stored`, which reports what the same request has changed before.
async fn set_disabled(write: &Write, user: &str, is_disabled: bool, stored: Change) -> Result<Change, Error> {
    let (verb, subcommand, effect) = if is_disabled {
        ("Disable", "user disable", "End the sessions, tokens and transfers of the user and their robots")
    } else {
        ("Enable", "user enable", "Let the user and their robots log in again")
    };
    let mut origin = write.origin();
    origin.condition = origin.condition.take().filter(|_| !stored.changed);
    let revision = if write.is_dry_run() && stored.created {
        0
    } else {
        let request = SetUserDisabledRequest { name: user.to_owned(), is_disabled };
        let result = admin::users::set_disabled(write.services(), origin, request).await;
        result.map_err(|error| write.refused(error))?.revision
    };
    let mut change =
        write.changed(revision, format!("{verb} the user {user}"), CliCommand::new(subcommand).arg(user))?;
    if stored.changed {
        let command = format!("{} && {}", stored.command, change.command);
        change = Change { revision: change.revision, etag: change.etag, command, ..stored };
    }
    change.details.push(effect.to_owned());
    if is_disabled && write.viewer().name() == Some(user) {
        change.warnings.push("this is the account that you are logged in with".to_owned());
    }
    Ok(change)
}

async fn store(
    write: &Write,
    user: String,
    password: Option<String>,
    groups: Option<Vec<String>>,
) -> Result<Change, Error> {
    let before = accounts::find(write, &user);
    let credential = match password {
        Some(password) => hash_if_changed(before.cloned(), password).await?,
        None if before.is_some() => None,
        None => return Err(Error::conflict(format!("there is no user `{user}` yet"), "set a password to create one")),
    };
    let groups = groups.unwrap_or_else(|| before.iter().flat_map(|user| user.groups.iter().cloned()).collect());
    let old = before.map(|user| Settings::default().with("groups", &user.groups));
    let mut details = Settings::default().with("groups", &groups).diff(old.as_ref());
    let (passwd, set_groups) = (CliCommand::new("user passwd").arg(&user), accounts::groups_command(&user, &groups));
    let command = match (before, &credential) {
        (None, _) => CliCommand::new("user add").arg(&user).options("--group", &groups),
        (Some(_), None) => set_groups,
        (Some(_), Some(_)) if details.is_empty() => passwd,
        (Some(_), Some(_)) => passwd.and(set_groups),
    };
    let subject = format!("the user {user}");
    details.extend(before.and(credential.as_ref()).map(|_| "Change the password, and end all sessions".to_owned()));
    if before.is_some() && details.is_empty() {
        return Ok(write.kept(&subject, command));
    }
    let revision = accounts::store(write, &user, credential, Some(groups), None).await?;
    Ok(write.stored(revision, &subject, command)?.with_details(details))
}

/// True for a user who logs in with a password, as opposed to single sign-on.
pub fn has_password(account: &Principal) -> bool {
    account.sso.is_none() && StoredCredential(&account.credential).is_slow_to_verify()
}

/// Ends all sessions and tokens of the caller. Their robots keep working.
#[boxed]
pub async fn change_password(context: &Context, input: ChangePassword) -> Result<Change, Error> {
    let name = context.require_account()?;
    let from = fair_share::Client::from_address(context.address.parse().unwrap_or(Ipv4Addr::UNSPECIFIED.into()));
    // The login of this very request may replace an imported hash in the background.
    let mut may_retry = true;
    loop {
        let write = context.begin(None).await?;
        let Some(user) = accounts::find(&write, name).filter(|account| has_password(account)) else {
            let hint = "with single sign-on, change it at your identity provider; a robot's secret is renewed instead";
            return Err(Error::conflict(format!("`{name}` has no password"), hint));
        };
        let confirmed = write.backend().authorizer.confirm_password(user, &input.current_password, &from).await;
        confirmed.map_err(|error| match error {
            auth::Error::Denied(message) => {
                Error::new(Code::PermissionDenied, message, "enter it again, or ask an operator to reset it")
            }
            other => other.into(),
        })?;
        write.count_access_change()?;
        let after = hash_if_changed(None, input.new_password.clone()).await?.unwrap_or_default();
        match admin::users::change_password(write.services(), write.origin(), user, after).await {
            Ok(revision) => {
                let command = CliCommand::new("user passwd").arg(name);
                let change = write.changed(revision, format!("Change the password of {name}"), command)?;
                return Ok(change.with_details(vec!["End all sessions and tokens".to_owned()]));
            }
            Err(error) if error.kind == ErrorKind::Aborted && may_retry => may_retry = false,
            Err(error) => return Err(write.refused(error)),
        }
    }
}

/// Returns `None` if `password` is the user's current one.
async fn hash_if_changed(user: Option<Principal>, password: String) -> Result<Option<String>, Error> {
    if !(PASSWORD_CHARACTERS_MIN..=PASSWORD_CHARACTERS_MAX).contains(&password.chars().count()) {
        let hint = format!("use {PASSWORD_CHARACTERS_MIN} to {PASSWORD_CHARACTERS_MAX} characters");
        return Err(Error::invalid("the password is too short or too long", &hint));
    }
    let permit = HASH_PERMITS.acquire().await.map_err(Error::internal)?;
    let hash = move || {
        let _permit = permit;
        if let Some(user) = user.filter(|user| !MISMATCHES.is_exhausted(&user.name)) {
            if StoredCredential(&user.credential).matches_secret(&password) {
                return None;
            }
            MISMATCHES.try_acquire(user.name);
        }
        Some(hash_password(&password))
    };
    Ok(runtime::spawn_blocking(hash).await?)
}

#[boxed]
pub async fn delete(context: &Context, UserName { user }: UserName) -> Result<Change, Error> {
    context.authorize(Operation::RemovePrincipal)?;
    USER.check(&user)?;
    let write = context.begin(Some(Resource::Principal(user.clone()))).await?;
    find(&write, &user)?;
    accounts::remove(&write, "user", &user).await
}
