//! Self-service for users. A user manages their own robots, which never have more permissions than the user. The admin
//! of a prefix manages the grants under it. `apply` authorizes each change again.

use boxed::boxed;
use consensus::Origin;
use credentials::new_robot_secret;
use domain::Revision;
use registry::{Handle, WriteFault, permissions};
use serde::{Deserialize, Serialize};
use state::access::AccessControl;
use state::command::{AuthChange, Command, SetPrincipal};
use state::rows::{Actions, Grant, Principal};

use crate::authorizer::{Authorizer, PUSH};
use crate::caller::Caller;
use crate::client::Client;
use crate::error::Error;

const DAY_S: u64 = 86_400;
/// Default and maximum lifetime of a robot.
pub const ROBOT_TTL_S: u64 = 90 * DAY_S;
pub const ROBOT_TTL_S_MAX: u64 = 366 * DAY_S;
const GRANT_DENIED: &str = "you may not change this grant: except for your own robots, that needs `admin` on the \
                            prefix, and `scan`, `bypass` and anonymous writes need an operator; ask an admin of the \
                            namespace or an operator";

/// The JSON form of a grant.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct GrantEntry {
    /// A user or robot name, `@GROUP`, or `*`.
    pub to: String,
    /// A repository prefix.
    pub below: String,
    /// Any of `pull`, `push`, `delete`, `admin`, `report`, `scan` and `bypass`. An empty list revokes the grant.
    pub rights: Vec<String>,
    /// Tag globs. An empty list allows all tags.
    #[serde(default)]
    pub tags: Vec<String>,
    /// True if no account or group has the name in `to`, and the user may know that. Ignored in a request.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unclaimed: bool,
}

impl GrantEntry {
    /// A grant without actions is a revocation.
    pub fn parse(&self) -> Result<Grant, Error> {
        let mut actions = Actions::NONE;
        for permission in &self.rights {
            actions = actions.union(match permission.as_str() {
                "pull" => Actions::PULL,
                "push" => PUSH,
                "delete" => Actions::DELETE,
                "admin" => Actions::ALL,
                // `apply` lets only operators add or remove these. An admin must repeat them to change such a grant.
                "scan" => Actions::SCAN.with_implied(),
                "report" => Actions::REPORT.with_implied(),
                "bypass" => Actions::BYPASS.with_implied(),
                _ => {
                    let message = "`rights` may only contain pull, push, delete, admin, report, scan and bypass";
                    return Err(Error::InvalidRequest(message.to_owned()));
                }
            });
        }
        Ok(Grant { actions, tags: self.tags.clone() })
    }
}

#[derive(Debug, Serialize)]
pub struct Robot {
    pub name: String,
    /// Remaining lifetime. Absent if the robot never expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_s: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
}

#[derive(Debug, Serialize)]
pub struct Account<'a> {
    pub name: &'a str,
    pub groups: Vec<&'a str>,
    /// Prefixes whose grants this user may manage.
    pub administers: Vec<String>,
    pub robots: Vec<Robot>,
    /// Grants to the user, their groups and their robots, and all grants under the prefixes that they administer.
    pub grants: Vec<GrantEntry>,
    /// The value of `last` that gives the next page of grants, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// An authenticated user, as opposed to a robot or an anonymous client.
#[derive(Debug)]
pub struct User(pub(crate) Client);

impl User {
    pub fn client(&self) -> &Client {
        &self.0
    }

    fn name(&self) -> &str {
        self.0.name().unwrap_or_default()
    }
}

impl Authorizer {
    /// Bearer tokens are rejected, because they are only for pushes and pulls.
    #[boxed]
    pub async fn authenticate_user(&self, caller: &Caller<'_>) -> Result<User, Error> {
        let access = &*self.local_permissions().await?;
        if !access.is_login_required {
            return Err(Error::AccountsDisabled);
        }
        let client = match self.authenticator.authenticate_basic(access, caller).await? {
            Some(client) => client,
            // The user may just have been created in another region.
            None => {
                let newer = self.registry.access_linearizable().await.ok_or(Error::PasswordRequired)?;
                self.authenticator.authenticate_basic(&newer, caller).await?.ok_or(Error::PasswordRequired)?
            }
        };
        let name = client.name().ok_or(Error::PasswordRequired)?;
        // Security control: account-api-users-only
        if self.registry.access()?.principal(name).is_some_and(Principal::is_user) {
            caller.record_for_access_log(&client);
            return Ok(User(client));
        }
        Err(Error::Denied("only users with a password have an account".to_owned()))
    }

    /// Counts one change against the user's rate limit. `address` is recorded in the audit log.
    pub fn begin_change<'a>(&'a self, user: &'a User, address: String) -> Result<AccountChange<'a>, Error> {
        let is_allowed = self.change_limiter.try_acquire(user.name().to_owned());
        is_allowed
            .then_some(AccountChange { registry: &self.registry, user, address, applied: None })
            .ok_or(Error::TooManyChanges)
    }
}

/// Makes one change on behalf of a user. Robot names are given without the `USER+` prefix.
pub struct AccountChange<'a> {
    registry: &'a Handle,
    user: &'a User,
    address: String,
    /// The change and its revision, once it is made.
    pub applied: Option<(Command, Revision)>,
}

impl AccountChange<'_> {
    #[boxed]
    pub async fn set_grant(&mut self, entry: GrantEntry) -> Result<Revision, Error> {
        let grant = Some(entry.parse()?).filter(|grant| !grant.actions.is_empty());
        let change = AuthChange::Grant { prefix: entry.below, grantee: entry.to, grant };
        self.propose(change).await.map_err(|error| match error {
            Error::Write(WriteFault::Denied) => Error::Denied(GRANT_DENIED.to_owned()),
            other => other,
        })
    }

    /// Creates a robot, or replaces its secret.
    #[boxed]
    pub async fn set_robot(&mut self, robot: &str, ttl_s: Option<u64>) -> Result<Robot, Error> {
        let name = format!("{}+{robot}", self.user.name());
        let ttl_s = ttl_s.unwrap_or(ROBOT_TTL_S);
        if !(1..=ROBOT_TTL_S_MAX).contains(&ttl_s) {
            return Err(Error::InvalidRequest(format!("ttl_s must be between 1 and {ROBOT_TTL_S_MAX}")));
        }
        let (secret, secret_hash) = new_robot_secret();
        let ttl_ms = Some(ttl_s * 1000);
        let set =
            SetPrincipal { name: name.clone(), credential: Some(secret_hash), groups: None, ttl_ms, overlap_ms: 0 };
        self.propose(AuthChange::SetPrincipal(set)).await?;
        Ok(Robot { name, ttl_s: Some(ttl_s), secret: Some(secret) })
    }

    #[boxed]
    pub async fn remove_robot(&mut self, robot: &str) -> Result<Revision, Error> {
        let name = format!("{}+{robot}", self.user.name());
        self.propose(AuthChange::RemovePrincipal { name }).await
    }

    async fn propose(&mut self, change: AuthChange) -> Result<Revision, Error> {
        let client = self.user.client();
        let origin =
            Origin { address: self.address.clone(), generation: client.generation(), ..Origin::new(client.actor()) };
        let result = self.registry.metadata().change_permissions(origin, change.clone()).await;
        self.applied = result.as_ref().ok().map(|revision| (Command::Auth(change), *revision));
        result.map_err(|error| match error {
            permissions::Error::Invalid(_) => Error::InvalidRequest(error.to_string()),
            permissions::Error::LimitReached { .. } => Error::Denied(error.to_string()),
            permissions::Error::Fault(fault) => fault.into(),
        })
    }
}

/// Describes an account and up to `rows` of its grants. `last` is the prefix and grantee that ended the previous page.
pub fn describe<'a>(access: &'a AccessControl, user: &'a User, last: Option<(&str, &str)>, rows: usize) -> Account<'a> {
    let name = user.name();
    let administers = access.administered_prefixes(name);
    let account = access.principal(name);
    let team_groups = account.into_iter().flat_map(|user| &user.team_groups).map(String::as_str);
    let groups: Vec<&str> = account.into_iter().flat_map(Principal::all_groups).chain(team_groups).collect();
    let robots = access.robots_of(name);
    let now_ms = access.now_ms();
    let remaining_s = |principal: &Principal| principal.expires_ms.map(|end| end.saturating_sub(now_ms) / 1000);
    let is_own = |to: &str| {
        to == name
            || access.owner_of(to) == Some(name)
            || to.strip_prefix('@').is_some_and(|group| groups.contains(&group))
    };
    let is_administered = |below: &str| {
        let ancestors = below.match_indices('/').map(|(at, _)| &below[..at]);
        ancestors.chain(["", below]).any(|prefix| administers.contains(prefix))
    };
    let to_entry = |(below, to, grant): (&str, &str, &Grant)| {
        let actions = match (is_own(to), is_administered(below)) {
            (true, _) => grant.actions,
            (false, true) => access.effective_actions(below, to, grant.actions)?,
            (false, false) => return None,
        };
        Some(GrantEntry {
            to: to.to_owned(),
            below: below.to_owned(),
            rights: actions.names().map(str::to_owned).collect(),
            tags: grant.tags.clone(),
            unclaimed: access.appears_unclaimed(name, to),
        })
    };
    let remaining = access.grants().into_iter().filter(|&(below, to, _)| Some((below, to)) > last);
    let mut visible = remaining.filter_map(to_entry);
    let grants: Vec<_> = visible.by_ref().take(rows).collect();
    let next = visible.next().and(grants.last()).map(|grant| format!("{}:{}", grant.below, grant.to));
    Account {
        name,
        next,
        grants,
        robots: robots
            .map(|principal| Robot { name: principal.name.clone(), ttl_s: remaining_s(principal), secret: None })
            .collect(),
        administers: administers.into_iter().collect(),
        groups,
    }
}
