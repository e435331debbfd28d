//! Hashes passwords, and lets users change their own.

use std::net::Ipv4Addr;
use std::sync::LazyLock;

use auth::rate_limit::RateLimiter;
use boxed::boxed;
use credentials::{PASSWORD_BYTES_MAX, PASSWORD_CHARACTERS_MIN, StoredCredential, check_password, hash_password};
use domain::fair_share;
use schemars::JsonSchema;
use serde::Deserialize;
use state::command::{Command, TeamChange};
use state::rows::Principal;
use tokio::sync::Semaphore;

use crate::{Action, CliCommand, Context, Error, ErrorKind, Mutation, Plan};

/// Per user and minute. Further passwords count as changed, so that dry runs cannot be used to guess the current one.
const MISMATCHES_MAX: u32 = 10;

static MISMATCHES: LazyLock<RateLimiter> = LazyLock::new(|| RateLimiter::new(MISMATCHES_MAX));

/// Each hash takes 19 MiB.
static HASH_PERMITS: Semaphore = Semaphore::const_new(2);

#[derive(Clone, Deserialize, JsonSchema)]
pub struct ChangePassword {
    #[schemars(length(max = 1024))]
    pub current_password: String,
    #[schemars(length(min = PASSWORD_CHARACTERS_MIN, max = PASSWORD_BYTES_MAX), pattern(r"^[^\x00]*$"))]
    pub new_password: String,
}

/// True for a user who logs in with a password, as opposed to single sign-on.
pub(crate) fn has_password(account: &Principal) -> bool {
    account.sso.is_none() && StoredCredential(&account.credential).is_slow_to_verify()
}

/// Ends all sessions and tokens of the caller. Their robots keep working.
#[boxed]
impl Mutation for ChangePassword {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        caller.require_account().map(drop)
    }

    async fn plan(&self, context: &Context) -> Result<Plan, Error> {
        let name = context.require_account()?;
        let from = fair_share::Client::from_address(context.address.parse().unwrap_or(Ipv4Addr::UNSPECIFIED.into()));
        let Some(user) = context.access().account(name).filter(|account| has_password(account)) else {
            let hint = "with single sign-on, change it at your identity provider; a robot's secret is renewed instead";
            return Err(Error::precondition(format!("`{name}` has no password"), hint));
        };
        let confirmed = context.backend().authorizer.confirm_password(user, &self.current_password, &from).await;
        confirmed.map_err(|error| match error {
            auth::Error::Denied(message) => {
                Error::new(ErrorKind::PermissionDenied, message, "enter it again, or ask an operator to reset it")
            }
            other => other.into(),
        })?;
        context.count_change()?;
        let after = hash_if_changed(None, self.new_password.clone()).await?.unwrap_or_default();
        let change = TeamChange::ChangePassword { name: name.to_owned(), before: user.credential.clone(), after };
        let plan =
            Plan::new(Action::Change, format!("the password of {name}"), CliCommand::new("user passwd").arg(name));
        Ok(plan.effects(["End all sessions and tokens"]).proposing(Command::Team(change)))
    }
}

/// Returns `None` if `password` is the user's current one.
pub(crate) async fn hash_if_changed(user: Option<Principal>, password: String) -> Result<Option<String>, Error> {
    check_password(&password)?;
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
