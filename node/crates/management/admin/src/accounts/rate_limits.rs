//! Admin operations for the rate limits of registry clients.

use boxed::boxed;
use domain::rate_limit::{ANONYMOUS, DEFAULT, RateLimit, is_account, parse_subject};
use policy::rate_limits::{from_message, to_message};
use state::Resource;
use state::access::{AccessControl, GROUP_PREFIX};
use state::command::{AuthChange, Command, IdentityChange};

use crate::types::set_rate_limit_request::Change;
use crate::types::{
    ListRateLimitsRequest, ListRateLimitsResponse, SetRateLimitRequest, SetRateLimitResponse, WarningCode,
};
use crate::{Action, CliCommand, Context, Error, ErrorKind, Mutation, Operation, Plan, Services, Settings};

const RULE_HINT: &str = "correct the rule; see docs/operating/access-control.md#rate-limits";

#[boxed]
impl Mutation<SetRateLimitResponse> for SetRateLimitRequest {
    fn authorize(&self, caller: &Context) -> Result<(), Error> {
        caller.authorize(Operation::SetRateLimit)
    }

    fn resource(&self, _: &Context) -> Option<Resource> {
        Some(Resource::RateLimit(parse(self).ok()?.0))
    }

    async fn plan(&self, context: &Context) -> Result<Plan<SetRateLimitResponse>, Error> {
        let (subject, limit) = parse(self)?;
        let access = context.access();
        let old = access.rate_limits.get(&subject).copied().map(settings);
        let name = format!("the rate limit for {subject}");
        let plan = if let Some(limit) = limit {
            limit.check().map_err(|reason| Error::invalid(reason, RULE_HINT))?;
            if is_account(&subject) && access.account(&subject).is_none() {
                return Err(unknown_account(access, &subject));
            }
            let empty = subject.strip_prefix(GROUP_PREFIX).filter(|group| !access.has_group(group));
            let unclaimed = |group| format!("the group `{group}` is empty; anyone who is added to it gets this rule");
            let command = settings(limit).append_to(CliCommand::new("limit set").arg(&subject));
            let mut cleared = settings(limit).cleared(old.as_ref());
            cleared.retain(|setting| *setting != "unlimited" && !limit.is_unlimited());
            let command = command.clearing(&cleared);
            Plan::put(old.is_some(), &name, settings(limit).diff(old.as_ref()), command)
                .warn(WarningCode::Unclaimed, empty.map(unclaimed))
                .warn(WarningCode::NoEffect, warnings(access, &subject, &limit))
        } else if old.is_some() {
            Plan::new(Action::Remove, name, CliCommand::new("limit remove").arg(&subject))
        } else {
            let hint = "run `cluster-cli limit list`; an account can also get its limits from a group or the default";
            return Err(Error::new(ErrorKind::UnknownTarget, format!("there is no rate limit for `{subject}`"), hint));
        };
        let response = SetRateLimitResponse { limit: limit.map(|it| to_message(&subject, it)), ..Default::default() };
        let command = Command::Auth(AuthChange::Identity(IdentityChange::SetRateLimit { subject, limit }));
        Ok(plan.proposing(command).returning(response))
    }
}

/// The subject, and its limit unless that is removed.
fn parse(request: &SetRateLimitRequest) -> Result<(String, Option<RateLimit>), Error> {
    let (subject, limit) = match &request.change {
        Some(Change::Set(rule)) => (&rule.subject, Some(from_message(rule))),
        Some(Change::Remove(subject)) => (subject, None),
        None => return Err(Error::no_change()),
    };
    Ok((parse_subject(subject).map_err(|reason| Error::invalid(reason, RULE_HINT))?, limit))
}

fn settings(limit: RateLimit) -> Settings {
    let values = limit.options().into_iter().fold(Settings::default(), |all, (name, value)| all.with(name, value));
    values.with_flag("observe", limit.is_observed).with_flag("unlimited", limit.is_unlimited())
}

fn unknown_account(access: &AccessControl, name: &str) -> Error {
    let hint = if access.has_group(name) {
        format!("for the group, write `@{name}`")
    } else {
        "run `cluster-cli access show` to list the accounts; the default rule has the subject `*`".to_owned()
    };
    Error::invalid(format!("there is no user or robot `{name:.200}`"), hint)
}

/// Warnings for a rule that may not do what the operator intended.
fn warnings(access: &AccessControl, subject: &str, limit: &RateLimit) -> Vec<String> {
    let mut warnings = Vec::new();

    if !access.is_login_required && subject != DEFAULT && subject != ANONYMOUS {
        warnings.push("this registry requires no login, so only the rules for `anonymous` and `*` apply".to_owned());
    }
    if limit.is_unlimited() {
        warnings.push(format!("this rule sets no limit, so it exempts `{subject}` from rate limits"));
    }
    warnings
}

pub fn list(services: &Services, request: ListRateLimitsRequest) -> Result<ListRateLimitsResponse, Error> {
    let ListRateLimitsRequest { client } = request;
    let access = services.metadata.access()?;
    if client.is_empty() {
        let limits = access.rate_limits.iter().map(|(subject, limit)| to_message(subject, *limit)).collect();
        return Ok(ListRateLimitsResponse { limits });
    }
    if client != ANONYMOUS && access.account(&client).is_none() {
        let hint = "name a user or robot from `cluster-cli access show`, or `anonymous`";
        return Err(Error::invalid(format!("there is no user or robot `{client:.200}`"), hint));
    }
    let account = is_account(&client).then_some(client.as_str());
    let observed = access.rate_limit(account).filter(|(_, limit)| limit.is_observed);
    let rules = observed.into_iter().chain(access.enforced_rate_limit(account));
    Ok(ListRateLimitsResponse { limits: rules.map(|(subject, limit)| to_message(subject, limit)).collect() })
}
