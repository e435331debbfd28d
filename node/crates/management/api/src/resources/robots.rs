//! Robots: accounts for automation. Operators manage all of them, a user those named `USER+NAME`, and a namespace's
//! admins its team robots, which are named `NAMESPACE/NAME`.

mod first_grant;
mod login;

use std::collections::BTreeMap;

use admin::operation::Operation;
use auth::account::{ROBOT_TTL_S, ROBOT_TTL_S_MAX};
use boxed::boxed;
use credentials::new_robot_secret;
use domain::limits::REPOSITORY_NAME_BYTES_MAX;
use domain::role::{robot_owner, team_name};
use domain::units::exact_duration;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::Resource;
use state::access::{Inactivity, covers};
use state::rows::Principal;

use self::first_grant::FirstGrant;
pub use self::login::RobotLogin;
use super::accounts;
use crate::change::{Change, Write};
use crate::cli_command::CliCommand;
use crate::context::Context;
use crate::error::Error;
use crate::paging::{Listing, Page};
use crate::route::{Access, Route};
use crate::settings::Settings;
use crate::syntax::{GLOB, NAME, ROBOT, team_namespace};

/// The default lifetime of a robot that has no owner.
const TTL_MS: u64 = 365 * 86_400_000;
const TTL_MS_MIN: u64 = 1000;

pub(crate) fn routes() -> Vec<Route> {
    let routes = [
        Route::get("/robots", "listRobots", "List robots", list),
        Route::get("/robots/{robot}", "getRobot", "Show a robot", get),
        Route::put("/robots/{robot}", "putRobot", "Create or update a robot", put),
        Route::delete("/robots/{robot}", "deleteRobot", "Delete a robot and its grants", delete),
        Route::post("/robots/{robot}/renew", "renewRobot", "Replace a robot's secret and lifetime", renew),
    ];
    routes.map(|route| route.needs(Access::Account)).into()
}

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Robot {
    pub name: String,
    /// The user whose permissions limit those of the robot.
    pub owner: Option<String>,
    /// The namespace of a team robot. The robot has no permissions outside it.
    pub namespace: Option<String>,
    /// The groups that operators have assigned.
    pub groups: Vec<String>,
    pub team_groups: Vec<String>,
    /// `view` or `operate`, held directly or through a group.
    pub role: Option<String>,
    pub federation: Option<Federation>,
    /// True if a team robot cannot log in, because an operator has withdrawn the approval of its issuer.
    pub issuer_withdrawn: bool,
    /// 0 once the robot has expired. Null if it never expires.
    pub expires_in_ms: Option<u64>,
    pub changed_by: String,
    pub etag: Option<String>,
}

/// Lets a robot log in with the ID tokens of a CI system instead of a secret.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Federation {
    /// An https:// URL. For a team robot, an operator must have approved it.
    pub issuer: String,
    /// Empty stands for the cluster's service name.
    #[serde(default)]
    pub audience: String,
    /// 1 to 32 claims that a token must all match.
    pub claims: BTreeMap<String, String>,
}

impl Federation {
    fn of(robot: &Principal) -> Option<Federation> {
        let credentials::Federation { issuer, audience, claims } = credentials::Federation::decode(&robot.credential)?;
        Some(Federation { issuer, audience, claims })
    }

    fn encode(self) -> Result<String, Error> {
        let Federation { issuer, audience, claims } = self;
        let encoded = credentials::Federation { issuer, audience, claims }.encode();
        let hint = "use an https:// issuer and 1 to 32 claims that are not empty, in at most 8 KiB";
        credentials::Federation::decode(&encoded)
            .ok_or_else(|| Error::conflict("this federation is not allowed", hint))?;
        Ok(encoded)
    }
}

#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
pub struct ListRobots {
    /// Only the robots of this user.
    pub owner: Option<String>,
    #[serde(flatten)]
    pub listing: Listing,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
pub struct RobotName {
    #[schemars(pattern(ROBOT.pattern), length(max = REPOSITORY_NAME_BYTES_MAX))]
    pub robot: String,
}

#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
pub struct PutRobot {
    #[schemars(pattern(ROBOT.pattern), length(max = REPOSITORY_NAME_BYTES_MAX))]
    pub robot: String,
    /// The lifetime of a new robot: by default 365 days, or 90 for a user's robot. Only a renewal changes it later.
    #[schemars(range(min = TTL_MS_MIN))]
    pub ttl_ms: Option<u64>,
    /// All groups of the robot. Absent keeps the current ones.
    #[schemars(length(max = 64), inner(pattern(NAME.pattern)))]
    pub groups: Option<Vec<String>>,
    /// Absent keeps the way in which the robot logs in. A new robot then gets a secret.
    pub federation: Option<Federation>,
    /// Also grants these permissions to the robot. Empty leaves its grants as they are.
    #[serde(default)]
    #[schemars(extend("items" = { "type": "string", "enum": ["pull", "push", "delete", "admin"] }))]
    pub permissions: Vec<String>,
    /// The prefix of that grant. For a team robot, the default is its namespace.
    pub prefix: Option<String>,
    /// Globs that limit which tags that grant lets the robot push and delete. Empty allows all tags.
    #[serde(default)]
    #[schemars(length(max = 16), inner(pattern(GLOB.pattern)))]
    pub tags: Vec<String>,
}

#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
pub struct RenewRobot {
    #[schemars(pattern(ROBOT.pattern), length(max = REPOSITORY_NAME_BYTES_MAX))]
    pub robot: String,
    /// The lifetime from now on: by default 365 days, or 90 for a user's robot.
    #[schemars(range(min = TTL_MS_MIN))]
    pub ttl_ms: Option<u64>,
}

fn describe(context: &Context, robot: &Principal) -> Result<Robot, Error> {
    let now_ms = context.view().cluster_time_ms()?;
    let inactivity = context.viewer().access().inactivity(&robot.name);
    Ok(Robot {
        name: robot.name.clone(),
        owner: robot.owner().map(str::to_owned),
        namespace: robot.namespace().map(str::to_owned),
        groups: robot.groups.iter().cloned().collect(),
        team_groups: robot.team_groups.clone(),
        role: accounts::role(context, &robot.name),
        federation: Federation::of(robot),
        issuer_withdrawn: matches!(inactivity, Some(Inactivity::IssuerNotApproved)),
        expires_in_ms: robot.expires_ms.map(|end| end.saturating_sub(now_ms)),
        changed_by: robot.actor.clone(),
        etag: context.etag(&Resource::Principal(robot.name.clone()))?,
    })
}

fn is_own(context: &Context, robot: &str) -> bool {
    context.viewer().is_user() && context.viewer().access().owner_of(robot) == context.viewer().name()
}

/// True for the name of a team robot in one of the caller's namespaces.
fn is_administered(context: &Context, robot: &str) -> bool {
    team_name(robot).is_some_and(|(namespace, _)| context.administers(namespace))
}

fn is_visible(context: &Context, account: &Principal) -> bool {
    let is_self = context.viewer().name() == Some(&account.name);
    // Security control: robot-visibility
    let is_managed = is_own(context, &account.name) || is_administered(context, &account.name);
    !account.is_user() && (context.may(Operation::ShowAccess) || is_self || is_managed)
}

fn find<'a>(context: &'a Context, name: &str) -> Result<&'a Principal, Error> {
    let robot = accounts::find(context, name).filter(|account| is_visible(context, account));
    robot.ok_or_else(|| Error::not_found(format!("there is no robot `{name}`"), "list the robots to check the name"))
}

#[boxed]
pub async fn list(context: &Context, ListRobots { owner, listing }: ListRobots) -> Result<Page<Robot>, Error> {
    context.require_account()?;
    let scan = move |context: &Context| {
        let robots = context.viewer().access().principals().into_iter().filter(|account| is_visible(context, account));
        let robots = robots.filter(|robot| owner.is_none() || robot.owner() == owner.as_deref());
        listing.page(robots, |robot| robot.name.clone()).try_map(|robot| describe(context, robot))
    };
    context.blocking(scan).await
}

/// One page of the team robots in and under a namespace. The caller must be allowed to read the namespace.
pub(super) fn page_in(context: &Context, namespace: &str, listing: &Listing) -> Result<Page<Robot>, Error> {
    let accounts = context.viewer().access().principals().into_iter();
    let robots = accounts.filter(|account| account.namespace().is_some_and(|home| covers(namespace, home)));
    listing.page(robots, |robot| robot.name.clone()).try_map(|robot| describe(context, robot))
}

#[boxed]
pub async fn get(context: &Context, RobotName { robot }: RobotName) -> Result<Robot, Error> {
    context.require_account()?;
    describe(context, find(context, &robot)?)
}

async fn begin(context: &Context, operation: Operation, robot: &str) -> Result<Write, Error> {
    ROBOT.check(robot)?;
    if let Some(namespace) = team_namespace(robot)? {
        context.authorize_namespace(namespace, operation)?;
    } else if !context.may(operation) && !is_own(context, robot) {
        let message = "only its owner or an account with the role `operate` may change a robot";
        return Err(context.denied(message, "name your own robots USER+NAME, and those of your team NAMESPACE/NAME"));
    }
    context.begin(Some(Resource::Principal(robot.to_owned()))).await
}

/// Only operators assign groups. A namespace's admins may also choose how its robots log in.
fn authorize_settings(context: &Context, robot: &str, has_groups: bool) -> Result<(), Error> {
    if !has_groups && is_administered(context, robot) { Ok(()) } else { context.authorize(Operation::SetPrincipal) }
}

/// How a robot logs in after a change that gave it `secret` or `federation`.
fn robot_login(context: &Context, robot: &str, secret: Option<String>, federation: Option<Federation>) -> RobotLogin {
    match (secret, federation) {
        _ if context.is_dry_run() => RobotLogin::default(),
        (Some(secret), _) => RobotLogin::with_secret(context.host(), robot, secret),
        (None, Some(Federation { audience, .. })) => {
            let audience = if audience.is_empty() { context.services().registry.service() } else { audience };
            RobotLogin::with_id_token(context.host(), robot, audience)
        }
        (None, None) => RobotLogin::default(),
    }
}

fn lifetime_ms(context: &Context, robot: &str, requested: Option<u64>) -> Result<u64, Error> {
    match requested.unwrap_or(if robot_owner(robot).is_some() { ROBOT_TTL_S * 1000 } else { TTL_MS }) {
        ..TTL_MS_MIN => Err(Error::invalid("the lifetime is too short", "choose at least one second")),
        ttl_ms if ttl_ms > ROBOT_TTL_S_MAX * 1000 && !context.may(Operation::SetPrincipal) => {
            let message = format!("your robots may live for at most {}", exact_duration(ROBOT_TTL_S_MAX * 1000));
            Err(context.denied(message, "choose a shorter lifetime"))
        }
        ttl_ms => Ok(ttl_ms),
    }
}

fn login_settings(federation: Option<&Federation>) -> Settings {
    let claims = federation.into_iter().flat_map(|login| &login.claims).map(|(name, value)| format!("{name}={value}"));
    Settings::default()
        .with("issuer", federation.map(|login| &login.issuer))
        .with("audience", federation.map(|login| &login.audience).filter(|audience| !audience.is_empty()))
        .with("claim", claims)
}

#[boxed]
pub async fn put(context: &Context, input: PutRobot) -> Result<Change<RobotLogin>, Error> {
    let write = begin(context, Operation::SetPrincipal, &input.robot).await?;
    input.groups.iter().flatten().try_for_each(|group| NAME.check(group))?;
    let before = accounts::find(&write, &input.robot);
    if before.is_some_and(Principal::is_user) {
        return Err(Error::conflict(format!("`{}` is a user, not a robot", input.robot), "choose another name"));
    }
    let grant = FirstGrant::check(context, &input).await?;
    let mut change = match before {
        None => create(&write, input).await?,
        Some(before) => update(&write, describe(&write, before)?, input).await?,
    };
    if let Some(grant) = grant {
        grant.store(&mut change).await?;
    }
    Ok(change)
}

async fn create(write: &Write, input: PutRobot) -> Result<Change<RobotLogin>, Error> {
    let PutRobot { robot, ttl_ms, groups, federation, .. } = input;
    let (ttl_ms, groups) = (lifetime_ms(write, &robot, ttl_ms)?, groups.filter(|groups| !groups.is_empty()));
    if groups.is_some() || federation.is_some() {
        authorize_settings(write, &robot, groups.is_some())?;
    }
    let settings = login_settings(federation.as_ref())
        .with("group", groups.iter().flatten())
        .with("ttl", [exact_duration(ttl_ms)]);
    let (secret, hash) = federation.is_none().then(new_robot_secret).unzip();
    let credential = federation.clone().map(Federation::encode).transpose()?.or(hash);
    let revision = accounts::store(write, &robot, credential, groups, Some(ttl_ms)).await?;
    let command = settings.append_to(CliCommand::new("robot create").arg(&robot));
    Ok(write
        .stored(revision, &format!("the robot {robot}"), command)?
        .with_details(settings.diff(None))
        .with_result(robot_login(write, &robot, secret, federation)))
}

async fn update(write: &Write, before: Robot, input: PutRobot) -> Result<Change<RobotLogin>, Error> {
    let PutRobot { robot, ttl_ms, groups, federation, .. } = input;
    let old = login_settings(before.federation.as_ref()).with("group", &before.groups);
    let federation = federation.filter(|login| !login_settings(Some(login)).diff(Some(&old)).is_empty());
    let (login, groups) =
        (login_settings(federation.as_ref().or(before.federation.as_ref())), groups.unwrap_or(before.groups));
    let mut command = accounts::groups_command(&robot, &groups);
    if federation.is_some() {
        let renew =
            CliCommand::new("robot renew").arg(&robot).options("--ttl", before.expires_in_ms.map(exact_duration));
        let renew = login.append_to(renew);
        command = if before.namespace.is_some() { renew } else { renew.and(command) };
    }
    let (details, subject) = (login.with("group", &groups).diff(Some(&old)), format!("the robot {robot}"));
    let warning = match before.expires_in_ms {
        Some(0) => Some("the robot has expired; renew it"),
        _ => ttl_ms.map(|_| "an existing robot keeps its lifetime until it is renewed"),
    };
    let warnings = Vec::from_iter(warning.map(str::to_owned));
    if details.is_empty() {
        return Ok(write.kept(&subject, command).with_warnings(warnings).with_result(RobotLogin::default()));
    }
    authorize_settings(write, &robot, !groups.is_empty())?;
    let credential = federation.clone().map(Federation::encode).transpose()?;
    let revision = accounts::store(write, &robot, credential, Some(groups), None).await?;
    let change = write.stored(revision, &subject, command)?.with_details(details).with_warnings(warnings);
    Ok(change.with_result(robot_login(write, &robot, None, federation)))
}

/// A robot with a federation only gets a new lifetime.
#[boxed]
pub async fn renew(context: &Context, RenewRobot { robot, ttl_ms }: RenewRobot) -> Result<Change<RobotLogin>, Error> {
    let write = begin(context, Operation::SetPrincipal, &robot).await?;
    let (federation, ttl_ms) = (Federation::of(find(&write, &robot)?), lifetime_ms(&write, &robot, ttl_ms)?);
    let (secret, hash) = federation.is_none().then(new_robot_secret).unzip();
    let details = Vec::from_iter(hash.as_ref().map(|_| "The current secret stops working immediately".to_owned()));
    let revision = accounts::store(&write, &robot, hash, None, Some(ttl_ms)).await?;
    let command = CliCommand::new("robot renew").arg(&robot).option("--ttl", exact_duration(ttl_ms));
    let summary = format!("Renew the robot {robot} for {}", exact_duration(ttl_ms));
    let change = write.changed(revision, summary, login_settings(federation.as_ref()).append_to(command))?;
    Ok(change.with_details(details).with_result(robot_login(&write, &robot, secret, federation)))
}

#[boxed]
pub async fn delete(context: &Context, RobotName { robot }: RobotName) -> Result<Change, Error> {
    let write = begin(context, Operation::RemovePrincipal, &robot).await?;
    find(&write, &robot)?;
    accounts::remove(&write, "robot", &robot).await
}
