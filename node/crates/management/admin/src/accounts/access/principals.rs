//! Creates, changes, disables and deletes users and robots.

use std::collections::BTreeSet;

use auth::account::ROBOT_TTL_S_MAX;
use boxed::boxed;
use credentials::{Federation, StoredCredential};
use domain::role::{RESERVED_NAMES, USER_NAME_RULE, is_operator_name, is_user_name, is_user_robot_name};
use domain::text::shell_word;
use domain::token::{OIDC_PREFIX, ROBOT_HASH_PREFIX};
use domain::units::exact_duration;
use health::units::count;
use itertools::Itertools;
use state::access::AccessControl;
use state::command::{AuthChange, Command, NO_EXPIRY, SetPrincipal, TeamChange};
use state::outcome::{InvalidCommand, Refusal};
use state::rows::Principal;
use state::{Resource, SAFE_DEFAULTS_LEVEL};

use super::warnings;
use crate::error::{Remedy, Step, VERSION_HINT};
use crate::runner::{WarningCode, non_empty};
use crate::types::{RemovePrincipalRequest, SetPrincipalRequest, SetPrincipalResponse, SetUserDisabledRequest};
use crate::{Action, CliCommand, Context, Detail, Error, Mutation, Operation, Plan, Settings};

/// Operators manage all accounts, a user their own robots, and a namespace's admins its team robots.
fn authorize(caller: &Context, name: &str, operation: Operation) -> Result<(), Error> {
    if let Some(namespace) = caller.namespace_of(name) {
        caller.authorize_namespace(namespace, operation)
    } else if caller.may(operation) || caller.owns(name) {
        Ok(())
    } else {
        let message = "only its user or an account with the role `operate` may change a robot";
        Err(caller.denied(message, "name your own robots USER+NAME, and those of your team NAMESPACE/NAME"))
    }
}

#[boxed]
impl Mutation<SetPrincipalResponse> for SetPrincipalRequest {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        if non_empty(&self.kept).is_some_and(|kept| StoredCredential(kept).is_slow_to_verify()) {
            return caller.authorize(Operation::SetPrincipal);
        }
        authorize(caller, &self.name, Operation::SetPrincipal)?;
        let ttl_ms = self.ttl_ms.or(self.is_new.then_some(NO_EXPIRY));
        if ttl_ms > Some(ROBOT_TTL_S_MAX * 1000) && !caller.may(Operation::SetPrincipal) {
            let message = format!("your robots may live for at most {}", exact_duration(ROBOT_TTL_S_MAX * 1000));
            return Err(caller.denied(message, "choose a shorter lifetime"));
        }
        // Only operators assign groups. A namespace's admins may also choose how its robots log in.
        let needs_role =
            self.groups.is_some() || (self.kept.starts_with(OIDC_PREFIX) && caller.namespace_of(&self.name).is_none());
        if needs_role { caller.authorize(Operation::SetPrincipal) } else { Ok(()) }
    }

    fn resource(&self, _: &Context) -> Option<Resource> {
        Some(Resource::Principal(self.name.clone()))
    }

    async fn plan(&self, context: &Context) -> Result<Plan<SetPrincipalResponse>, Error> {
        let set = validate(context, self.clone())?;
        let before = context.access().account(&self.name);
        let old = before.map(|account| account.groups.clone()).unwrap_or_default();
        let groups = set.groups.as_ref().unwrap_or(&old);
        let is_user = before.map_or(StoredCredential(&self.kept).is_slow_to_verify(), Principal::is_user);
        let mut plan =
            if is_user { describe_user(self, before, groups) } else { describe_robot(context, self, groups) };
        plan = warn_about_overlap(plan, context.access(), self);
        let stays_disabled = !is_user && self.ttl_ms.is_some() && before.is_some_and(|robot| robot.is_disabled);
        plan = plan.warn(WarningCode::NoEffect, stays_disabled.then_some("the robot stays disabled"));
        for group in old.symmetric_difference(groups) {
            plan = warnings::of_group(plan, context.access(), group, |user| user == self.name);
        }
        let plan = plan.proposing(Command::Auth(AuthChange::SetPrincipal(set))).rate_limited();
        // Another region may create the same name at the same time.
        let plan = if self.is_new { plan.pinned() } else { plan };
        Ok(plan.returning(SetPrincipalResponse { revision: 0, service: context.services().registry.service() }))
    }
}

fn validate(context: &Context, request: SetPrincipalRequest) -> Result<SetPrincipal, Error> {
    let SetPrincipalRequest { name, is_new, kept: credential, groups, ttl_ms, overlap_ms } = request;
    let credential = (!credential.is_empty()).then_some(credential);
    if credential.as_ref().is_some_and(|credential| !StoredCredential(credential).is_valid()) {
        let message =
            "invalid credential: expected an argon2id hash, a robot secret, or an https:// issuer URL with claims";
        return Err(Error::invalid(message, VERSION_HINT));
    }
    if let Some(login) = credential.as_deref().and_then(Federation::decode) {
        crate::accounts::trust::check_claims(&login.issuer, login.claims.keys())?;
    }
    let has_password = credential.as_ref().is_some_and(|credential| StoredCredential(credential).is_slow_to_verify());
    if has_password && !is_operator_name(&name) {
        if !is_user_name(&name) {
            return Err(Error::invalid("invalid name for a user", format!("use {USER_NAME_RULE}")));
        }
    } else if is_user_robot_name(&name)
        && credential.as_ref().is_some_and(|credential| !credential.starts_with(ROBOT_HASH_PREFIX))
    {
        let hint = Step::Secret.by("`cluster-cli robot create`, without --issuer");
        return Err(Error::invalid("a user's robot can only authenticate with a secret", hint));
    }
    let access = context.access();
    let is_team_robot = !has_password && access.namespace_of(&name).is_some();
    match (is_new, access.account(&name).is_some()) {
        (true, true) => {
            let hint = Step::Renew
                .by("to change it: `cluster-cli user passwd`, `cluster-cli user groups`, `cluster-cli robot renew`");
            return Err(Error::precondition(format!("`{name}` already exists"), hint));
        }
        (false, false) => return Err(Refusal::Invalid(InvalidCommand::UnknownPrincipal).into()),
        _ => {}
    }
    check_identity(access, &name, credential.as_deref(), is_new)?;
    credential.iter().try_for_each(|credential| check_secret_is_new(context, &name, credential))?;
    // A team robot is in no group of the operators, so an empty list changes nothing.
    let groups = groups.filter(|groups| !is_team_robot || !groups.names.is_empty());
    let groups = groups.map(|groups| groups.names.into_iter().collect());
    Ok(SetPrincipal { name, credential, groups, ttl_ms, overlap_ms })
}

/// A settings file may still name a secret that was replaced because it had leaked.
fn check_secret_is_new(context: &Context, name: &str, credential: &str) -> Result<(), Error> {
    let account = context.access().account(name);
    let previous = account.and_then(|account| account.previous_secret.as_ref());
    let is_old = previous.is_some_and(|previous| previous.credential == credential)
        || context.view().is_secret_retired(credential)?;
    if is_old && account.is_none_or(|account| account.credential != credential) {
        let message = format!("the secret for `{name}` was replaced or removed earlier, and cannot be used again");
        let hint = "put the current secret or a new one in `secret_env` or `secret_file`, or remove that key";
        return Err(Error::precondition(message, hint));
    }
    Ok(())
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
        return Err(Error::precondition(format!("`{name}` logs in through single sign-on"), Remedy::command(hint)));
    }
    let (kind, command) = match before.map(Principal::is_user) {
        Some(true) if !is_user => ("a user, not a robot", "user passwd"),
        Some(false) if is_user => ("a robot, not a user", "robot renew"),
        _ => return Ok(()),
    };
    let hint = Remedy::command(format!("cluster-cli {command} {}", shell_word(name)));
    Err(Error::precondition(format!("`{name}` is {kind}"), hint))
}

fn groups_command(name: &str, groups: &BTreeSet<String>) -> CliCommand {
    groups.iter().fold(CliCommand::new("user groups").arg(name), CliCommand::arg)
}

fn describe_user(request: &SetPrincipalRequest, before: Option<&Principal>, groups: &BTreeSet<String>) -> Plan {
    let name = &request.name;
    let old = before.map(|user| Settings::default().with("groups", &user.groups));
    let mut details = Settings::default().with("groups", groups).diff(old.as_ref());
    let passwd = CliCommand::new("user passwd").arg(name);
    let command = match before {
        None => CliCommand::new("user create").arg(name).options("--group", groups),
        Some(_) if request.kept.is_empty() => groups_command(name, groups),
        Some(_) if details.is_empty() => passwd,
        Some(_) => passwd.and(groups_command(name, groups)),
    };
    if before.is_some() && !request.kept.is_empty() {
        details.extend(["Change the password", "End all sessions"].map(|line| Detail::Effect(line.to_owned())));
    }
    Plan::put(before.is_some(), &format!("the user {name}"), details, command)
}

fn login_settings(credential: &str) -> Settings {
    let federation = Federation::decode(credential);
    let federation = federation.as_ref();
    let claims = federation.into_iter().flat_map(|login| &login.claims).map(|(name, value)| format!("{name}={value}"));
    Settings::default()
        .with("issuer", federation.map(|login| &login.issuer))
        .with("audience", federation.map(|login| &login.audience).filter(|audience| !audience.is_empty()))
        .with("claim", claims)
}

/// True if the request replaces a robot's secret that has not expired.
fn has_secret_to_keep(access: &AccessControl, request: &SetPrincipalRequest) -> bool {
    let robot = access.account(&request.name).filter(|robot| robot.credential.starts_with(ROBOT_HASH_PREFIX));
    !request.kept.is_empty() && robot.is_some_and(|robot| robot.expires_ms.is_none_or(|end| access.now_ms() < end))
}

fn warn_about_overlap(plan: Plan, access: &AccessControl, request: &SetPrincipalRequest) -> Plan {
    let is_useless = request.overlap_ms > 0 && !has_secret_to_keep(access, request);
    let ends_earlier = !request.kept.is_empty() && access.previous_secret(&request.name).is_some();
    plan.warn(WarningCode::NoEffect, is_useless.then_some("the overlap has no effect: no valid secret is replaced"))
        .warn(WarningCode::Availability, ends_earlier.then_some("this ends the overlap of the last renewal"))
}

fn describe_robot(context: &Context, request: &SetPrincipalRequest, groups: &BTreeSet<String>) -> Plan {
    let SetPrincipalRequest { name, kept, ttl_ms, .. } = request;
    let subject = format!("the robot {name}");
    let lifetime = |ms: Option<u64>| ms.filter(|ms| *ms != NO_EXPIRY).map(exact_duration);
    let Some(before) = context.access().account(name) else {
        let settings = login_settings(kept).with("group", groups).with("ttl", lifetime(*ttl_ms));
        let command = settings.append_to(CliCommand::new("robot create").arg(name));
        return Plan::put(false, &subject, settings.diff(None), command);
    };
    let login = login_settings(non_empty(kept).unwrap_or(&before.credential));
    let left_ms = ttl_ms.or(super::left_ms(context.access(), before));
    let renew = login.append_to(CliCommand::new("robot renew").arg(name).options("--ttl", lifetime(left_ms)));
    let old = login_settings(&before.credential).with("group", &before.groups);
    let mut cleared = login.cleared(Some(&old));
    cleared.retain(|setting| *setting != "claim");
    let mut details = login.with("group", groups).diff(Some(&old));
    let overlap = (request.overlap_ms > 0).then(|| exact_duration(request.overlap_ms));
    let renew = renew.options("--overlap", &overlap).clearing(&cleared);
    if let Some(period) = overlap.filter(|_| has_secret_to_keep(context.access(), request)) {
        details.push(Detail::Effect(format!("The current secret keeps working for {period}")));
    } else if kept.starts_with(ROBOT_HASH_PREFIX) {
        details.push(Detail::Effect("The current secret stops working immediately".to_owned()));
    }
    if ttl_ms.is_some() {
        let period = lifetime(*ttl_ms).unwrap_or_else(|| "good".to_owned());
        return Plan::new(Action::Renew, format!("{subject} for {period}"), renew).details(details);
    }
    let command = match before.namespace() {
        _ if kept.is_empty() => groups_command(name, groups),
        Some(_) => renew,
        None => renew.and(groups_command(name, groups)),
    };
    let expired = (left_ms == Some(0)).then_some("the robot has expired; renew it");
    Plan::put(true, &subject, details, command).warn(WarningCode::NoEffect, expired)
}

#[boxed]
impl Mutation for RemovePrincipalRequest {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        authorize(caller, &self.name, Operation::RemovePrincipal)
    }

    fn resource(&self, _: &Context) -> Option<Resource> {
        Some(Resource::Principal(self.name.clone()))
    }

    async fn plan(&self, context: &Context) -> Result<Plan, Error> {
        let name = &self.name;
        let access = context.access();
        let kind = if access.account(name).is_some_and(Principal::is_user) { "user" } else { "robot" };
        let robots = Vec::from_iter(access.robots_of(name).map(|robot| &robot.name));
        let grants: usize = robots.iter().chain([&name]).map(|grantee| access.grants_of(grantee).count()).sum();
        let command = CliCommand::new(kind).flag("remove").arg(name);
        let plan = Plan::new(Action::Delete, format!("the {kind} {name}"), command)
            .effects(robots.iter().map(|robot| format!("Delete the robot {robot}")))
            .effects((grants > 0).then(|| format!("Revoke {}", count(grants as u64, "grant"))))
            .proposing(Command::Auth(AuthChange::RemovePrincipal { name: name.clone() }));
        let lost = (!robots.is_empty()).then(|| format!("their robots are deleted too: {}", robots.iter().join(", ")));
        Ok(warnings::of_lost_account(plan, context, name).warn(WarningCode::DataLoss, lost).rate_limited())
    }
}

#[boxed]
impl Mutation for SetUserDisabledRequest {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        if self.is_robot {
            authorize(caller, &self.name, Operation::SetUserDisabled)
        } else {
            caller.authorize(Operation::SetUserDisabled)
        }
    }

    fn resource(&self, _: &Context) -> Option<Resource> {
        Some(Resource::Principal(self.name.clone()))
    }

    async fn plan(&self, context: &Context) -> Result<Plan, Error> {
        let SetUserDisabledRequest { name, is_disabled, is_robot } = self.clone();
        let account = context.access().account(&name);
        let (action, verb) = if is_disabled { (Action::Disable, "disable") } else { (Action::Enable, "enable") };
        let (kind, other) = if is_robot { ("robot", "user") } else { ("user", "robot") };
        if account.is_some_and(|account| account.is_user() == is_robot) {
            let hint = Remedy::command(format!("cluster-cli {other} {verb} {}", shell_word(&name)));
            return Err(Error::precondition(format!("`{name}` is a {other}, not a {kind}"), hint));
        }
        let is_self_disabled = context.view().is_self_disabled(&name)?;
        if let Some(robot) = account.filter(|_| is_robot) {
            check_robot_switch(context, robot, is_disabled, is_self_disabled)?;
        }
        let effect = match (is_robot, is_disabled) {
            (true, true) => "End the tokens and transfers of the robot",
            (true, false) => "Let the robot log in again",
            (false, true) => "End the sessions, tokens and transfers of the user and their robots",
            (false, false) => "Let the user and their robots log in again",
        };
        let subject = format!("the {kind} {name}");
        let mut plan = Plan::new(action, &subject, CliCommand::new(kind).flag(verb).arg(&name)).effects([effect]);
        if is_disabled {
            plan = warnings::of_lost_account(plan, context, &name);
        }
        // Afterwards, only an operator can enable the robot.
        let takes_over = is_self_disabled && context.may(Operation::SetUserDisabled);
        let is_unchanged = !takes_over && account.is_some_and(|account| account.is_disabled == is_disabled);
        let command = Command::Team(TeamChange::SetDisabled { name, is_disabled });
        Ok(plan.unchanged_if(is_unchanged, &subject).proposing(command).rate_limited())
    }
}

fn check_robot_switch(
    context: &Context,
    robot: &Principal,
    disable: bool,
    is_self_disabled: bool,
) -> Result<(), Error> {
    let active = context.view().meta()?.map_or(0, |meta| meta.format_level);
    if disable && active < SAFE_DEFAULTS_LEVEL {
        return Err(Refusal::LevelNotActive { needed: SAFE_DEFAULTS_LEVEL, active }.into());
    }
    if !disable && robot.is_disabled && !is_self_disabled && !context.may(Operation::SetUserDisabled) {
        let message = format!("an operator has disabled the robot `{}`", robot.name);
        return Err(context.denied(message, "ask an operator to enable it"));
    }
    Ok(())
}
