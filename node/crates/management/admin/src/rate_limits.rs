//! Admin operations for the rate limits of registry clients.

use boxed::boxed;
use consensus::Origin;
use domain::rate_limit::{ANONYMOUS, DEFAULT, RateLimit, is_account, parse_subject};
use policy::rate_limits::{from_message, to_message};
use state::access::{AccessControl, GROUP_PREFIX};
use state::command::{AuthChange, IdentityChange};
use state::outcome::{InvalidCommand, Refusal};

use crate::error::{Error, VERSION_HINT};
use crate::phase::Services;
use crate::types::set_rate_limit_request::Change;
use crate::types::{ListRateLimitsRequest, ListRateLimitsResponse, SetRateLimitRequest, SetRateLimitResponse};

const RULE_HINT: &str = "correct the rule; see docs/operating/rate-limits.md";

#[boxed]
pub async fn set(
    services: &Services,
    origin: Origin,
    request: SetRateLimitRequest,
) -> Result<SetRateLimitResponse, Error> {
    let (subject, limit) = match request.change {
        Some(Change::Set(rule)) => (rule.subject.clone(), Some(from_message(&rule))),
        Some(Change::Remove(subject)) => (subject, None),
        None => return Err(Error::invalid("the request contains no change", VERSION_HINT)),
    };
    parse_subject(&subject).map_err(|reason| Error::invalid(reason, RULE_HINT))?;
    if let Some(limit) = &limit {
        limit.check().map_err(|reason| Error::invalid(reason, RULE_HINT))?;
    } else if is_missing(services, &subject).await? {
        let hint = "run `cluster-cli limit list`; an account can also get its limits from a group or the default";
        return Err(Error::invalid(format!("there is no rate limit for `{subject}`"), hint));
    }
    let change = AuthChange::Identity(IdentityChange::SetRateLimit { subject: subject.clone(), limit });
    let result = services.change_auth(origin, change).await;
    let access = services.metadata.access()?;
    if result == Err(Refusal::Invalid(InvalidCommand::UnknownPrincipal).into()) {
        return Err(unknown_account(&access, &subject));
    }
    let warnings = limit.map(|limit| warnings(&access, &subject, &limit)).unwrap_or_default();
    Ok(SetRateLimitResponse { revision: result?, warnings })
}

/// Asks the leader only if the local state has no such rule, because another region may just have set it.
async fn is_missing(services: &Services, subject: &str) -> Result<bool, Error> {
    if services.metadata.access()?.rate_limits.contains_key(subject) {
        return Ok(false);
    }
    Ok(services.registry.access_linearizable().await.is_some_and(|access| !access.rate_limits.contains_key(subject)))
}

fn unknown_account(access: &AccessControl, name: &str) -> Error {
    let hint = if access.has_group(name) {
        format!("for the group, write `@{name}`")
    } else {
        "run `cluster-cli access show` to list the accounts; the default rule has the subject `*`".to_owned()
    };
    Error::invalid(format!("there is no user or robot `{name:.200}`"), &hint)
}

/// Warnings for a rule that may not do what the operator intended.
fn warnings(access: &AccessControl, subject: &str, limit: &RateLimit) -> Vec<String> {
    let mut warnings = Vec::new();
    if let Some(group) = subject.strip_prefix(GROUP_PREFIX).filter(|group| !access.has_group(group)) {
        warnings.push(format!("the group `{group}` has no members; anyone who is added to it gets this rule"));
    }
    if !access.is_login_required && subject != DEFAULT && subject != ANONYMOUS {
        warnings.push("this registry requires no login, so only the rules for `anonymous` and `*` apply".to_owned());
    }
    if limit.is_unlimited() {
        warnings.push(format!("this rule sets no limit, so it exempts `{subject}` from rate limits"));
    }
    let has_enforced_default = access.rate_limits.get(DEFAULT).is_some_and(|default| !default.is_observed);
    if limit.is_observed && subject != DEFAULT && has_enforced_default {
        warnings.push(format!("while this rule is observed, the default rule does not limit `{subject}` either"));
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
    if client != ANONYMOUS && access.principals().iter().all(|account| account.name != client) {
        let hint = "name a user or robot from `cluster-cli access show`, or `anonymous`";
        return Err(Error::invalid(format!("there is no user or robot `{client:.200}`"), hint));
    }
    let rule = access.rate_limit(is_account(&client).then_some(client.as_str()));
    Ok(ListRateLimitsResponse { limits: Vec::from_iter(rule.map(|(subject, limit)| to_message(subject, limit))) })
}
