//! Robots: accounts for automation. Operators manage all of them, a user those named `USER+NAME`, and a namespace's
//! admins its team robots, which are named `NAMESPACE/NAME`.

mod first_grant;
mod login;

use std::collections::BTreeMap;

use auth::account::ROBOT_TTL_S;
use boxed::boxed;
use credentials::new_robot_secret;
use domain::limits::REPOSITORY_NAME_BYTES_MAX;
use domain::role::{robot_owner, team_name};
use itertools::Itertools;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use state::Resource;
use state::access::{Inactivity, covers};
use state::command::NO_EXPIRY;
use state::rows::Principal;

use self::first_grant::FirstGrant;
pub use self::login::RobotLogin;
use crate::accounts::access::robot_use;
use crate::runner::Precondition;
use crate::syntax::{GLOB, NAME, ROBOT, team_namespace};
use crate::types::{
    Groups, PreviousSecret, RemovePrincipalRequest, SetPrincipalRequest, SetUserDisabledRequest, WarningCode,
};
use crate::{Change, Context, Error, Listing, Operation, Page};

/// The default lifetime of a robot that has no owner.
const TTL_MS: u64 = 365 * 86_400_000;
const TTL_MS_MIN: u64 = 1000;

#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Robot {
    pub name: String,
    /// The user whose permissions limit those of the robot.
    pub owner: Option<String>,
    /// The namespace of a team robot.
    pub namespace: Option<String>,
    /// The groups that operators have assigned.
    pub groups: Vec<String>,
    pub team_groups: Vec<String>,
    /// `view` or `operate`, held directly or through a group.
    pub role: Option<String>,
    pub federation: Option<Federation>,
    /// True if a team robot cannot log in, because an operator has withdrawn the approval of its identity provider.
    pub issuer_withdrawn: bool,
    /// A disabled robot cannot log in. Its secret, grants and groups stay.
    pub disabled: bool,
    /// 0 once the robot has expired. Null if it never expires.
    pub expires_in_ms: Option<u64>,
    /// The lifetime that the robot was last given. Null if it never expires, or that is not known.
    pub lifetime_ms: Option<u64>,
    /// When the robot last logged in, to within about ten minutes. Null if no login is recorded.
    pub last_used_ms: Option<u64>,
    /// Set while the overlap of a renewal lasts.
    pub previous_secret: Option<PreviousSecret>,
    pub changed_by: String,
    pub etag: Option<String>,
}

/// Lets a robot log in with the ID tokens of a CI system instead of a secret.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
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
        let hint = "use an https:// issuer URL and 1 to 32 claims that are not empty, in at most 8 KiB";
        credentials::Federation::decode(&encoded)
            .ok_or_else(|| Error::precondition("this federation is not allowed", hint))?;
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
    /// Disables or enables an existing robot. Absent keeps its state.
    pub disabled: Option<bool>,
}

#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
pub struct RenewRobot {
    #[schemars(pattern(ROBOT.pattern), length(max = REPOSITORY_NAME_BYTES_MAX))]
    pub robot: String,
    /// The lifetime from now on: by default the robot's `lifetime_ms`, or else as for a new robot.
    #[schemars(range(min = TTL_MS_MIN))]
    pub ttl_ms: Option<u64>,
    /// How long the current secret keeps working. By default, it stops immediately.
    pub overlap_ms: Option<u64>,
}

fn describe(context: &Context, robot: &Principal) -> Result<Robot, Error> {
    let now_ms = context.view().cluster_time_ms()?;
    let inactivity = context.viewer().access().inactivity(&robot.name);
    let (last_used_ms, previous_secret) = robot_use(context.services(), context.view(), context.access(), &robot.name)?;
    Ok(Robot {
        name: robot.name.clone(),
        owner: robot.owner().map(str::to_owned),
        namespace: robot.namespace().map(str::to_owned),
        groups: robot.groups.iter().cloned().collect(),
        team_groups: robot.team_groups.clone(),
        role: context.access().role(&robot.name).map(|role| role.to_string()),
        federation: Federation::of(robot),
        issuer_withdrawn: matches!(inactivity, Some(Inactivity::IssuerNotApproved)),
        disabled: robot.is_disabled,
        expires_in_ms: robot.expires_ms.map(|end| end.saturating_sub(now_ms)),
        lifetime_ms: context.view().robot_lifetime_ms(&robot.name)?.filter(|_| robot.expires_ms.is_some()),
        last_used_ms,
        previous_secret,
        changed_by: robot.actor.clone(),
        etag: context.etag(&Resource::Principal(robot.name.clone()))?,
    })
}

/// True for the name of a team robot in one of the caller's namespaces.
fn is_administered(context: &Context, robot: &str) -> bool {
    team_name(robot).is_some_and(|(namespace, _)| context.administers(namespace))
}

fn is_visible(context: &Context, account: &Principal) -> bool {
    let is_self = context.viewer().name() == Some(&account.name);
    // Security control: robot-visibility
    let is_managed = context.owns(&account.name) || is_administered(context, &account.name);
    !account.is_user() && (context.may(Operation::ShowAccess) || is_self || is_managed)
}

fn find<'a>(context: &'a Context, name: &str) -> Result<&'a Principal, Error> {
    let robot = context.access().account(name).filter(|account| is_visible(context, account));
    robot.ok_or_else(|| Error::not_found(format!("there is no robot `{name}`"), "list the robots to check the name"))
}

#[boxed]
pub async fn list(context: &Context, ListRobots { owner, listing }: ListRobots) -> Result<Page<Robot>, Error> {
    context.require_account()?;
    let scan = move |context: &Context| {
        let accounts = context.viewer().access().principals_from(listing.start());
        let robots = accounts.filter(|account| is_visible(context, account));
        let robots = robots.filter(|robot| owner.is_none() || robot.owner() == owner.as_deref());
        listing.page(robots, |robot| robot.name.clone()).try_map(|robot| describe(context, robot))
    };
    context.blocking(scan).await
}

/// One page of the team robots in and under a namespace. The caller must be allowed to read the namespace.
pub(super) fn page_in(context: &Context, namespace: &str, listing: &Listing) -> Result<Page<Robot>, Error> {
    let accounts = context.viewer().access().principals_from(listing.start());
    let robots = accounts.filter(|account| account.namespace().is_some_and(|home| covers(namespace, home)));
    listing.page(robots, |robot| robot.name.clone()).try_map(|robot| describe(context, robot))
}

#[boxed]
pub async fn get(context: &Context, RobotName { robot }: RobotName) -> Result<Robot, Error> {
    context.require_account()?;
    describe(context, find(context, &robot)?)
}

fn check_name(robot: &str) -> Result<(), Error> {
    ROBOT.check(robot).and(team_namespace(robot).map(drop))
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

fn lifetime_ms(robot: &str, requested: Option<u64>) -> Result<u64, Error> {
    match requested.unwrap_or(if robot_owner(robot).is_some() { ROBOT_TTL_S * 1000 } else { TTL_MS }) {
        ..TTL_MS_MIN => Err(Error::invalid("the lifetime is too short", "choose at least one second")),

        ttl_ms => Ok(ttl_ms),
    }
}

#[boxed]
pub async fn put(context: &Context, input: PutRobot) -> Result<Change<RobotLogin>, Error> {
    check_name(&input.robot)?;
    let mut request = SetPrincipalRequest { name: input.robot.clone(), ..Default::default() };
    let mut write = context.begin(&request).await?;
    input.groups.iter().flatten().try_for_each(|group| NAME.check(group))?;
    let before = write.access().account(&input.robot);
    if before.is_some_and(Principal::is_user) {
        return Err(Error::precondition(format!("`{}` is a user, not a robot", input.robot), "choose another name"));
    }
    if before.is_none() && input.disabled == Some(true) {
        let message = format!("there is no robot `{}` to disable", input.robot);
        return Err(Error::precondition(message, "list the robots to check the name"));
    }
    let grant = FirstGrant::check(context, &input).await?;
    let PutRobot { robot, ttl_ms, groups, federation, disabled, .. } = input;
    // A client may send back what it has read, so only what differs goes into the request.
    let federation = federation.filter(|login| before.and_then(Federation::of).as_ref() != Some(login));
    let groups = groups.filter(|names| names.iter().sorted().dedup().ne(before.iter().flat_map(|robot| &robot.groups)));
    let (secret, hash) = (before.is_none() && federation.is_none()).then(new_robot_secret).unzip();
    request.is_new = before.is_none();
    request.kept = federation.clone().map(Federation::encode).transpose()?.or(hash).unwrap_or_default();
    request.groups = groups.map(|names| Groups { names });
    request.ttl_ms = request.is_new.then(|| lifetime_ms(&robot, ttl_ms)).transpose()?;
    let mut change = write.run(&request).await?.map(|_| robot_login(context, &robot, secret, federation));
    if ttl_ms.is_some() && !request.is_new {
        change.warn(WarningCode::NoEffect, ["an existing robot keeps its lifetime until it is renewed"]);
    }
    if let Some(is_disabled) = disabled.filter(|_| !request.is_new) {
        let switch = SetUserDisabledRequest { name: robot, is_disabled, is_robot: true };
        let switched = if change.changed {
            context.clone().with_precondition(Precondition::default()).run(&switch).await?
        } else {
            write.run(&switch).await?
        };
        change = change.then(switched);
    }
    match grant {
        Some(grant) => grant.store(change).await,
        None => Ok(change),
    }
}

/// A robot with a federation only gets a new lifetime.
#[boxed]
pub async fn renew(context: &Context, input: RenewRobot) -> Result<Change<RobotLogin>, Error> {
    let RenewRobot { robot, ttl_ms, overlap_ms } = input;
    check_name(&robot)?;
    let request = SetPrincipalRequest {
        name: robot.clone(),
        ttl_ms: Some(lifetime_ms(&robot, ttl_ms)?),
        overlap_ms: overlap_ms.unwrap_or_default(),
        ..Default::default()
    };
    let mut write = context.begin(&request).await?;
    let stored = find(&write, &robot)?;
    let kept_ms = if stored.expires_ms.is_some() { write.view().robot_lifetime_ms(&robot)? } else { Some(NO_EXPIRY) };
    let request = SetPrincipalRequest { ttl_ms: ttl_ms.or(kept_ms).or(request.ttl_ms), ..request };
    let federation = Federation::of(stored);
    let (secret, hash) = federation.is_none().then(new_robot_secret).unzip();
    let change = write.run(&SetPrincipalRequest { kept: hash.unwrap_or_default(), ..request }).await?;
    Ok(change.map(|_| robot_login(context, &robot, secret, federation)))
}

#[boxed]
pub async fn delete(context: &Context, RobotName { robot }: RobotName) -> Result<Change, Error> {
    check_name(&robot)?;
    let request = RemovePrincipalRequest { name: robot };
    let mut write = context.begin(&request).await?;
    find(&write, &request.name)?;
    write.run(&request).await
}
